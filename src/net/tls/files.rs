//! Loads certificates and private keys from PEM files, such as `tls-cert-file` and `tls-key-file`.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::Read;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyIvInit};
use der::asn1::{AnyRef, OctetStringRef};
use der::{Decode, Sequence};
use pkcs5::AlgorithmIdentifierRef;
use pkcs5::pbes2::{EncryptionScheme, PBES2_OID, PBKDF2_OID, Pbkdf2Prf};
use ring::{digest, pbkdf2};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::certificate::{Certificate, Summary};

/// The size limit for a PEM file. It is many times larger than a bundle of all public CA certificates.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Limits key derivation to a few seconds of work.
const MAX_PBKDF2_ITERATIONS: u32 = 10_000_000;

const ENCRYPTED_LABEL: &str = "ENCRYPTED PRIVATE KEY-----";
const UNSUPPORTED_ENCRYPTION: &str =
    "only PKCS#8 with PBKDF2 and AES-CBC can be decrypted; convert it with 'openssl pkcs8 -topk8 -v2 aes256'";

/// The files of a certificate chain and its private key.
pub struct Identity<'a> {
    pub cert_file: &'a OsStr,
    pub key_file: &'a OsStr,
    pub passphrase: &'a [u8],
}

/// Reads files and keeps a digest of all their contents.
pub(super) struct Files(digest::Context);

impl Files {
    pub(super) fn new() -> Files {
        Files(digest::Context::new(&digest::SHA256))
    }

    pub(super) fn digest(self) -> digest::Digest {
        self.0.finish()
    }

    pub(super) fn identity(&mut self, identity: &Identity<'_>) -> Result<(CertifiedKey, Summary), String> {
        let (cert_file, key_file) = (Path::new(identity.cert_file), Path::new(identity.key_file));
        let chain = self.certificates(cert_file)?;
        let own = chain.first().and_then(|der| Certificate::parse(der).zip(Summary::of(der)));
        let (certificate, summary) = own.ok_or_else(|| load_error_message(cert_file, "it has no valid certificate"))?;
        let key = private_key(&self.read(key_file)?, identity.passphrase)
            .map_err(|reason| load_error_message(key_file, reason))?;
        let key = any_supported_type(&key).map_err(|_| {
            load_error_message(key_file, "the key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        if key.public_key().is_some_and(|public| public.as_ref() != certificate.public_key) {
            return Err(load_error_message(key_file, format!("it is not the key of '{}'", cert_file.display())));
        }
        Ok((CertifiedKey::new(chain, key), summary))
    }

    /// Loads the CA certificates from a file and a directory. Either name may be empty.
    pub(super) fn authorities(&mut self, file: &OsStr, dir: &OsStr) -> Result<Vec<CertificateDer<'static>>, String> {
        let mut paths = if dir.is_empty() { Vec::new() } else { files_with_hashed_names(Path::new(dir))? };
        paths.extend((!file.is_empty()).then(|| file.into()));
        let mut all = Vec::new();
        for path in paths {
            all.extend(self.certificates(&path)?);
        }
        Ok(all)
    }

    fn certificates(&mut self, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
        let pem = self.read(path)?;
        match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(load_error_message(path, "it has no certificate in PEM format")),
            found => found.map_err(|error| load_error_message(path, error)),
        }
    }

    fn read(&mut self, path: &Path) -> Result<String, String> {
        // Accept only regular files. Reading a pipe or a terminal could block forever, which would also block every
        // later configuration or role change.
        if !fs::metadata(path).map_err(|error| load_error_message(path, error))?.is_file() {
            return Err(load_error_message(path, "it is not a regular file"));
        }
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|error| load_error_message(path, error))? as u64 > MAX_FILE_BYTES {
            return Err(load_error_message(path, format!("it is larger than {MAX_FILE_BYTES} bytes")));
        }
        self.0.update(&bytes);
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn load_error_message(path: &Path, reason: impl Display) -> String {
    format!("Failed to load '{}': {reason}", path.display())
}

/// Returns the files with names like `5ed36f99.0`. OpenSSL trusts only these in a CA directory.
fn files_with_hashed_names(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let is_hashed = |(hash, number): (&str, &str)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
    };
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| load_error_message(dir, error))? {
        let entry = entry.map_err(|error| load_error_message(dir, error))?;
        // Skip dangling symbolic links, which remain when a certificate file is deleted.
        if entry.file_name().to_string_lossy().split_once('.').is_some_and(is_hashed) && entry.path().exists() {
            paths.push(entry.path());
        }
    }
    if paths.is_empty() {
        return Err(load_error_message(dir, "it has no certificate under a hashed name; run 'openssl rehash' on it"));
    }
    paths.sort();
    Ok(paths)
}

fn private_key(pem: &str, passphrase: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    if pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(UNSUPPORTED_ENCRYPTION);
    }
    // Relabel an encrypted key as a plain one, because the PEM reader skips sections whose label it does not know.
    let relabelled = pem.replace(ENCRYPTED_LABEL, "PRIVATE KEY-----");
    let key =
        PrivateKeyDer::from_pem_slice(relabelled.as_bytes()).map_err(|_| "it has no private key in PEM format")?;
    if !pem.contains(ENCRYPTED_LABEL) {
        return Ok(key);
    }
    let encrypted = EncryptedKey::parse(key.secret_der()).ok_or(UNSUPPORTED_ENCRYPTION)?;
    let decrypted = match encrypted.cipher {
        EncryptionScheme::Aes128Cbc { iv } => encrypted.decrypt::<cbc::Decryptor<aes::Aes128>>(passphrase, &iv),
        EncryptionScheme::Aes192Cbc { iv } => encrypted.decrypt::<cbc::Decryptor<aes::Aes192>>(passphrase, &iv),
        EncryptionScheme::Aes256Cbc { iv } => encrypted.decrypt::<cbc::Decryptor<aes::Aes256>>(passphrase, &iv),
        _ => return Err(UNSUPPORTED_ENCRYPTION),
    };
    decrypted.ok_or("the key is encrypted, and the passphrase is missing or wrong")
}

// The next three types are declared here because their equivalents in the `pkcs8` and `pkcs5` crates reject salts
// longer than 32 bytes.

/// An encrypted PKCS#8 private key, as defined in RFC 5958, section 3.
#[derive(Sequence)]
struct EncryptedPrivateKeyInfo<'a> {
    scheme: AlgorithmIdentifierRef<'a>,
    data: &'a OctetStringRef,
}

/// The parameters of the PBES2 encryption scheme, as defined in RFC 8018, appendix A.4.
#[derive(Sequence)]
struct Pbes2Params<'a> {
    derivation: AlgorithmIdentifierRef<'a>,
    cipher: AlgorithmIdentifierRef<'a>,
}

/// The parameters of the PBKDF2 key derivation, as defined in RFC 8018, appendix A.2.
#[derive(Sequence)]
struct Pbkdf2Params<'a> {
    salt: &'a OctetStringRef,
    iterations: u32,
    key_length: Option<u32>,
    prf: Option<AlgorithmIdentifierRef<'a>>,
}

/// A private key that is encrypted with PBES2 and PBKDF2.
struct EncryptedKey<'a> {
    hmac: pbkdf2::Algorithm,
    salt: &'a [u8],
    iterations: NonZeroU32,
    cipher: EncryptionScheme,
    data: &'a [u8],
}

impl<'a> EncryptedKey<'a> {
    fn parse(der: &'a [u8]) -> Option<EncryptedKey<'a>> {
        let parameters = |algorithm: AlgorithmIdentifierRef<'a>, wanted| -> Option<AnyRef<'a>> {
            algorithm.parameters.filter(|_| algorithm.oid == wanted)
        };
        let key = EncryptedPrivateKeyInfo::from_der(der).ok()?;
        let scheme: Pbes2Params<'a> = parameters(key.scheme, PBES2_OID)?.decode_as().ok()?;
        let derivation: Pbkdf2Params<'a> = parameters(scheme.derivation, PBKDF2_OID)?.decode_as().ok()?;
        let hmac = match derivation.prf.map(Pbkdf2Prf::try_from).transpose().ok()?.unwrap_or_default() {
            Pbkdf2Prf::HmacWithSha1 => pbkdf2::PBKDF2_HMAC_SHA1,
            Pbkdf2Prf::HmacWithSha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Pbkdf2Prf::HmacWithSha384 => pbkdf2::PBKDF2_HMAC_SHA384,
            Pbkdf2Prf::HmacWithSha512 => pbkdf2::PBKDF2_HMAC_SHA512,
            _ => return None,
        };
        Some(EncryptedKey {
            hmac,
            salt: derivation.salt.as_bytes(),
            iterations: NonZeroU32::new(derivation.iterations).filter(|n| n.get() <= MAX_PBKDF2_ITERATIONS)?,
            cipher: scheme.cipher.try_into().ok()?,
            data: key.data.as_bytes(),
        })
    }

    fn decrypt<C: KeyIvInit + BlockModeDecrypt>(&self, passphrase: &[u8], iv: &[u8]) -> Option<PrivateKeyDer<'static>> {
        let mut key = vec![0; C::key_size()];
        pbkdf2::derive(self.hmac, self.iterations, self.salt, passphrase, &mut key);
        let mut data = self.data.to_vec();
        let plain = C::new_from_slices(&key, iv).ok()?.decrypt_padded::<Pkcs7>(&mut data).ok()?;
        PrivateKeyDer::try_from(plain.to_vec()).ok()
    }
}
