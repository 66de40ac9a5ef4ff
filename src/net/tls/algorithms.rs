//! Maps the OpenSSL names in `tls-protocols`, `tls-ciphers` and `tls-ciphersuites` to rustls algorithms.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite::*, kx_group};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::base::sort::IndirectSort;

/// A cipher suite, its OpenSSL name, and the ciphers(1) keywords that select it in addition to [`COMMON_KEYWORDS`].
struct Cipher(SupportedCipherSuite, &'static str, &'static str);

const COMMON_KEYWORDS: &str = "ALL DEFAULT HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";

#[rustfmt::skip]
static TLS12_CIPHERS: [Cipher; 6] = [
    Cipher(TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384", "ECDSA aECDSA AES AESGCM AES256"),
    Cipher(TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384", "aRSA AES AESGCM AES256"),
    Cipher(TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305", "ECDSA aECDSA CHACHA20"),
    Cipher(TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305", "aRSA CHACHA20"),
    Cipher(TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDSA aECDSA AES AESGCM AES128"),
    Cipher(TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256", "aRSA AES AESGCM AES128"),
];

static TLS13_CIPHERS: [Cipher; 3] = [
    Cipher(TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384", ""),
    Cipher(TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256", ""),
    Cipher(TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256", ""),
];

impl Cipher {
    /// Returns whether `selector`, which is a name or keywords joined by `+`, selects this suite.
    fn matches(&self, selector: &str) -> bool {
        let Cipher(_, name, keywords) = self;
        let has = |word| keywords.split(' ').chain(COMMON_KEYWORDS.split(' ')).any(|known| known == word);
        selector == *name || selector.split('+').all(has)
    }
}

pub(super) fn versions(protocols: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    if protocols.is_empty() {
        return Ok(vec![&TLS13, &TLS12]);
    }
    let version = |word: &str| match word.to_ascii_lowercase().as_str() {
        "tlsv1.2" => Ok(&TLS12),
        "tlsv1.3" => Ok(&TLS13),
        _ => Err(format!("'tls-protocols' names '{word}', but only TLSv1.2 and TLSv1.3 are supported")),
    };
    protocols.split_whitespace().map(version).collect()
}

#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but builds much faster than the provider that has"
)]
pub(super) fn provider(ciphers: &str, ciphersuites: &str) -> Result<CryptoProvider, String> {
    let mut cipher_suites = select_cipher_suites("tls-ciphersuites", ciphersuites, &TLS13_CIPHERS)?;
    cipher_suites.extend(select_cipher_suites("tls-ciphers", ciphers, &TLS12_CIPHERS)?);
    // Do not offer the P-384 key exchange. A rustls server chooses P-384 whenever the client supports it, which costs a
    // millisecond and usually a second round trip.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    Ok(CryptoProvider { cipher_suites, kx_groups, ..ring::default_provider() })
}

/// Evaluates a cipher list. As in OpenSSL, an unknown name selects nothing, and an empty result is an error.
fn select_cipher_suites(directive: &str, list: &str, known: &[Cipher]) -> Result<Vec<SupportedCipherSuite>, String> {
    let list = if list.is_empty() { "DEFAULT".to_owned() } else { list.replace('@', ":@") };
    let mut allowed: Vec<&Cipher> = known.iter().collect();
    let mut chosen: Vec<&Cipher> = Vec::new();
    for rule in list.split([':', ',', ';', ' ']).filter(|rule| !rule.is_empty()) {
        match rule.split_at_checked(1) {
            Some(("!", selector)) => {
                allowed.retain(|cipher| !cipher.matches(selector));
                chosen.retain(|cipher| !cipher.matches(selector));
            }
            Some(("-", selector)) => chosen.retain(|cipher| !cipher.matches(selector)),
            Some(("+", selector)) => chosen.indirect_sort_by_key(|cipher| cipher.matches(selector)),
            Some(("@", "STRENGTH")) => chosen.indirect_sort_by_key(|cipher| cipher.matches("AES128")),
            // Nothing in rustls is below OpenSSL's security level 2, so these levels exclude nothing.
            Some(("@", "SECLEVEL=0" | "SECLEVEL=1" | "SECLEVEL=2")) => {}
            Some(("@", _)) => return Err(format!("'{directive}' has '{rule}', which is not supported")),
            _ => {
                for cipher in &allowed {
                    if cipher.matches(rule) && chosen.iter().all(|other| other.0 != cipher.0) {
                        chosen.push(cipher);
                    }
                }
            }
        }
    }
    if chosen.is_empty() {
        let names: Vec<&str> = known.iter().map(|Cipher(_, name, _)| *name).collect();
        return Err(format!("'{directive}' selects none of the supported ciphers: {}", names.join(":")));
    }
    Ok(chosen.into_iter().map(|Cipher(suite, ..)| *suite).collect())
}
