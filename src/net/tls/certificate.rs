//! Parses the fields of an X.509 certificate (RFC 5280, 4.1) that rustls does not expose. Performs no verification.
//!
//! Fields are decoded one at a time, and only when needed. `x509_cert::Certificate` decodes all of them, and rejects
//! certificates that OpenSSL issues and Redis accepts, such as those with a UUID as an object identifier. It also
//! drops the original bytes, which signatures cover.

use der::asn1::{AnyRef, BitStringRef};
use der::oid::AssociatedOid;
use der::oid::db::rfc4519::COMMON_NAME;
use der::{Decode, Reader, SliceReader, Tag, TagNumber, Tagged};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::time::Validity;

const VERSION_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

/// The fields of a certificate, in DER including tag and length.
pub(super) struct Certificate<'a> {
    /// Whether the certificate has neither a version field nor extensions.
    pub is_version_1: bool,
    /// The part of the certificate that the signature covers.
    pub signed: &'a [u8],
    pub signature_algorithm: &'a [u8],
    /// The signature bits, without tag and length.
    pub signature: &'a [u8],
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
    serial: &'a [u8],
    extensions: Option<&'a [u8]>,
    validity: Validity,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let [signed, _, signature] = elements(der)?[..] else { return None };
        let fields = elements(signed)?;
        let has_tag = |field: &[u8], tag| AnyRef::from_der(field).is_ok_and(|field| field.tag() == tag);
        let has_version = has_tag(fields.first()?, VERSION_TAG);
        let (required, optional) = fields[usize::from(has_version)..].split_first_chunk()?;
        let [serial, signature_algorithm, issuer, validity, subject, public_key] = *required;
        Some(Certificate {
            is_version_1: !has_version && optional.is_empty(),
            signed,
            signature_algorithm,
            signature: BitStringRef::from_der(signature).ok()?.as_bytes()?,
            issuer,
            subject,
            public_key,
            serial,
            extensions: optional.iter().copied().find(|field| has_tag(field, EXTENSIONS_TAG)).and_then(content),
            validity: Validity::from_der(validity).ok()?,
        })
    }

    pub(super) fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.validity.not_before.to_unix_duration().as_secs()..=self.not_after_s()).contains(&now.as_secs())
    }

    pub(super) fn has_expired(&self) -> bool {
        self.not_after_s() < UnixTime::now().as_secs()
    }

    /// Returns whether this certificate may sign other certificates.
    pub(super) fn is_authority(&self) -> bool {
        let flag = || {
            let constraints =
                decodable_elements::<Extension>(self.extensions?).find(|e| e.extn_id == BasicConstraints::OID)?;
            // Decode only the CA flag, because decoding all of `BasicConstraints` would fail for a path length above
            // 255.
            bool::from_der(elements(constraints.extn_value.as_bytes())?.first()?).ok()
        };
        flag().unwrap_or(self.is_version_1 && self.issuer == self.subject)
    }

    fn not_after_s(&self) -> u64 {
        self.validity.not_after.to_unix_duration().as_secs()
    }
}

/// The certificate details that INFO reports.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The expiry as Unix time.
    pub not_after_s: u64,
}

impl Summary {
    pub(super) fn of(der: &[u8]) -> Option<Summary> {
        let certificate = Certificate::parse(der)?;
        let serial = content(certificate.serial)?;
        let unsigned = serial.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(serial);
        let serial = unsigned.iter().map(|byte| format!("{byte:02X}")).collect();
        Some(Summary { serial, not_after_s: certificate.not_after_s() })
    }
}

/// Returns the first common name in a certificate's subject.
pub(crate) fn common_name(der: &[u8]) -> Option<Vec<u8>> {
    let subject = elements(Certificate::parse(der)?.subject)?;
    let mut attributes = subject.into_iter().flat_map(decodable_elements::<AttributeTypeAndValue>);
    let name = attributes.find(|attribute| attribute.oid == COMMON_NAME)?.value;
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString);
    is_text.then(|| name.value().to_vec())
}

/// Returns a certificate's DNS names in lower case, or its common name if it has none.
pub(super) fn host_names(der: &[u8]) -> Vec<String> {
    const DNS_NAME_TAG: u8 = 0x82;
    let extensions = Certificate::parse(der).and_then(|certificate| certificate.extensions).unwrap_or_default();
    let alternatives =
        decodable_elements::<Extension>(extensions).find(|extension| extension.extn_id == SubjectAltName::OID);
    let alternatives = alternatives.as_ref().and_then(|extension| elements(extension.extn_value.as_bytes()));
    let dns_names = alternatives.into_iter().flatten().filter(|name| name.first() == Some(&DNS_NAME_TAG));
    let mut names = Vec::from_iter(dns_names.map(|name| content(name).unwrap_or_default().to_vec()));
    if names.is_empty() {
        names.extend(common_name(der));
    }
    names.iter().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect()
}

/// Returns the URIs among a certificate's subject alternative names.
pub(crate) fn uri_names(der: &[u8]) -> Vec<Vec<u8>> {
    let der = CertificateDer::from(der);
    let certificate = webpki::EndEntityCert::try_from(&der);
    certificate.iter().flat_map(|certificate| certificate.valid_uri_names()).map(Vec::from).collect()
}

/// Returns a DER value without its tag and length.
pub(super) fn content(der: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(der).ok().map(AnyRef::value)
}

/// Returns the elements of a SEQUENCE or SET.
fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(content(der)?).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.tlv_bytes().ok())).collect()
}

/// Returns the elements of a SEQUENCE or SET that decode as `T`, and skips the others.
fn decodable_elements<'a, T: Decode<'a>>(der: &'a [u8]) -> impl Iterator<Item = T> {
    elements(der).into_iter().flatten().filter_map(|element| T::from_der(element).ok())
}
