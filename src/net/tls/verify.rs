//! Verifies peer certificates, and requests them from clients (`tls-auth-clients`). A peer is trusted if its chain
//! leads to an authority in `tls-ca-cert-file` or `tls-ca-cert-dir`. As in Redis, the dialled name is not checked, but
//! `tls-expected-peer-name` is.
//!
//! rustls verifies the chain, except for two kinds of certificates that it rejects but that are common with Redis:
//! - a self-signed certificate that is itself among the trusted certificates (`openssl req -x509`)
//! - an X.509 version 1 certificate (`openssl x509 -req` before OpenSSL 3.2) signed directly by an authority without
//!   name constraints

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;

use super::ClientAuth;
use super::certificate::{Certificate, content, host_names};

type SignatureCheckResult = Result<HandshakeSignatureValid, Error>;

#[derive(Debug)]
pub(super) struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    /// The trusted certificates that may sign others. `root_keys` holds their public keys in the same order.
    roots: Arc<RootCertStore>,
    root_keys: Vec<Vec<u8>>,
    /// The verifier for client certificate chains, or `None` if there are no roots.
    client_chains: Option<Arc<dyn ClientCertVerifier>>,
    client_auth: ClientAuth,
    algorithms: WebPkiSupportedAlgorithms,
    /// A peer needs one of these names, unless there is none.
    names: Vec<String>,
}

impl Verifier {
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        client_auth: ClientAuth,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Verifier, String> {
        const INVALID_CA_ERROR: &str = "A certificate of 'tls-ca-cert-file' or 'tls-ca-cert-dir' is invalid";
        let (mut roots, mut root_keys) = (RootCertStore::empty(), Vec::new());
        for der in &trusted {
            let certificate = Certificate::parse(der).ok_or(INVALID_CA_ERROR)?;
            // rustls does not check that a root is a CA or that it is unexpired, so check both here.
            if certificate.is_authority() && !certificate.has_expired() {
                roots.add(der.clone()).map_err(|error| format!("{INVALID_CA_ERROR}: {error}"))?;
                root_keys.push(certificate.public_key.to_vec());
            }
        }
        let roots = Arc::new(roots);
        let build = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let client_chains = (!roots.is_empty()).then(build).transpose().map_err(|error| error.to_string())?;
        let algorithms = provider.signature_verification_algorithms;
        Ok(Verifier { trusted, roots, root_keys, client_chains, client_auth, algorithms, names: Vec::new() })
    }

    pub(super) fn expecting(self, names: &str) -> Verifier {
        Verifier { names: names.split_whitespace().map(str::to_ascii_lowercase).collect(), ..self }
    }

    fn verify_name(&self, der: &CertificateDer<'_>) -> Result<(), Error> {
        let is_expected = |own: &String| self.names.iter().any(|expected| is_match(own, expected));
        if self.names.is_empty() || host_names(der).iter().any(is_expected) {
            return Ok(());
        }
        Err(Error::General("the certificate has none of the names in 'tls-expected-peer-name'".into()))
    }

    /// Verifies the two kinds of certificates that rustls rejects: a self-signed certificate that is itself trusted,
    /// and an X.509 version 1 certificate. Returns `None` for any other kind.
    fn verify_directly(&self, der: &CertificateDer<'_>, now: UnixTime) -> Option<Result<(), Error>> {
        let certificate = Certificate::parse(der)?;
        let is_pinned = certificate.issuer == certificate.subject && self.trusted.iter().any(|own| own == der);
        (is_pinned || certificate.is_version_1).then(|| {
            if !is_pinned && !self.is_signed_by_root(&certificate) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            match certificate.is_valid_at(now) {
                true => Ok(()),
                false if certificate.has_expired() => Err(CertificateError::Expired.into()),
                false => Err(CertificateError::NotValidYet.into()),
            }
        })
    }

    fn is_signed_by_root(&self, certificate: &Certificate<'_>) -> bool {
        let mut algorithms = self.algorithms.all.to_vec();
        algorithms.retain(|known| content(certificate.signature_algorithm) == Some(known.signature_alg_id().as_ref()));
        self.roots.roots.iter().zip(&self.root_keys).any(|(root, key)| {
            content(certificate.issuer) == Some(root.subject.as_ref())
                && root.name_constraints.is_none()
                && is_valid_signature(key, &algorithms, certificate.signed, certificate.signature)
        })
    }

    fn verify_tls12(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        let Some(key) = version_1_key(der) else {
            return crypto::verify_tls12_signature(message, der, signed, &self.algorithms);
        };
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signed.scheme && is_valid_signature(key, algorithms, message, signed.signature())
        });
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        match version_1_key(der) {
            Some(key) => crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms),
            None => crypto::verify_tls13_signature(message, der, signed, &self.algorithms),
        }
    }
}

/// Compares a certificate's name with an expected one. A wildcard stands for one whole label, above at least two others.
fn is_match(own: &str, expected: &str) -> bool {
    if expected.starts_with('.') {
        return own.len() > expected.len() && own.ends_with(expected);
    }
    match own.strip_prefix("*.").filter(|domain| domain.contains('.')) {
        Some(domain) => expected.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => own == expected,
    }
}

fn version_1_key(der: &[u8]) -> Option<&[u8]> {
    Certificate::parse(der).filter(|certificate| certificate.is_version_1).map(|certificate| certificate.public_key)
}

fn is_valid_signature(
    key: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(&SubjectPublicKeyInfoDer::from(key)).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::Off
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    /// Sends no list of acceptable CA names to clients, as in Redis. The names from a whole CA directory would make up
    /// most of a handshake.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_name(der)?;
        if let Some(verdict) = self.verify_directly(der, now) {
            return verdict.map(|()| ClientCertVerified::assertion());
        }
        self.client_chains.as_ref().ok_or(CertificateError::UnknownIssuer)?.verify_client_cert(der, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        self.verify_tls12(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        self.verify_tls13(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_name(der)?;
        let verdict = self.verify_directly(der, now).unwrap_or_else(|| {
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
        });
        verdict.map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        self.verify_tls12(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureCheckResult {
        self.verify_tls13(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label_and_a_leading_dot_any_depth() {
        for (own, expected) in [("a.b.c", "a.b.c"), ("*.b.c", "a.b.c"), ("x.a.b.c", ".b.c"), ("*.b.c", ".b.c")] {
            assert!(is_match(own, expected), "{own} {expected}");
        }
        for (own, expected) in [
            ("*.b.c", "x.a.b.c"),
            ("*.b.c", "b.c"),
            ("*.c", "b.c"),
            ("a*.b.c", "ab.b.c"),
            ("b.c", ".b.c"),
            ("ab.c", ".b.c"),
        ] {
            assert!(!is_match(own, expected), "{own} {expected}");
        }
    }
}
