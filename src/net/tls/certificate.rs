//! Parses the fields of an X.509 certificate (RFC 5280, 4.1) that rustls does not expose. Performs no verification.

use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use rustls::pki_types::{CertificateDer, UnixTime};

const COMMON_NAME: &str = "2.5.4.3";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
/// First bytes of the optional fields `[0]` and `[3]`.
const VERSION_TAG: u8 = 0xa0;
const EXTENSIONS_TAG: u8 = 0xa3;

/// The fields of a certificate, in DER including tag and length.
pub struct Certificate<'a> {
    /// Whether the certificate has neither a version field nor extensions.
    pub is_version_1: bool,
    /// The part that the signature covers.
    pub signed: &'a [u8],
    pub signature_algorithm: &'a [u8],
    /// The signature bits, without tag and length.
    pub signature: &'a [u8],
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
    serial: &'a [u8],
    extensions: Option<&'a [u8]>,
    not_before_s: u64,
    not_after_s: u64,
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let [signed, _, signature] = elements(der)?[..] else { return None };
        let fields = elements(signed)?;
        let has_version = fields.first()?.starts_with(&[VERSION_TAG]);
        let (required, optional) = fields[usize::from(has_version)..].split_first_chunk()?;
        let [serial, signature_algorithm, issuer, validity, subject, public_key] = *required;
        let [not_before, not_after] = elements(validity)?[..] else { return None };
        Some(Certificate {
            is_version_1: !has_version && optional.is_empty(),
            signed,
            signature_algorithm,
            signature: BitStringRef::from_der(signature).ok()?.as_bytes()?,
            issuer,
            subject,
            public_key,
            serial,
            extensions: optional.iter().copied().find(|field| field.starts_with(&[EXTENSIONS_TAG])).and_then(content),
            not_before_s: unix_seconds(not_before)?,
            not_after_s: unix_seconds(not_after)?,
        })
    }

    pub fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&now.as_secs())
    }

    pub fn has_expired(&self) -> bool {
        self.not_after_s < UnixTime::now().as_secs()
    }

    /// Returns whether this certificate may sign other certificates.
    pub fn is_authority(&self) -> bool {
        let flag = || {
            let constraints = values_of(elements(self.extensions?)?, BASIC_CONSTRAINTS).next()?;
            bool::from_der(elements(content(constraints)?)?.first()?).ok()
        };
        flag().unwrap_or(self.is_version_1 && self.issuer == self.subject)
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
        Some(Summary { serial, not_after_s: certificate.not_after_s })
    }
}

/// Returns the first common name in a certificate's subject.
pub fn common_name(der: &[u8]) -> Option<&[u8]> {
    let attributes = elements(Certificate::parse(der)?.subject)?.into_iter().filter_map(elements).flatten().collect();
    let name = AnyRef::from_der(values_of(attributes, COMMON_NAME).next()?).ok()?;
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString);
    is_text.then_some(name.value())
}

/// Returns the URIs among a certificate's subject alternative names.
pub fn uri_names(der: &[u8]) -> Vec<Vec<u8>> {
    let der = CertificateDer::from(der);
    let certificate = webpki::EndEntityCert::try_from(&der);
    certificate.iter().flat_map(|certificate| certificate.valid_uri_names()).map(Vec::from).collect()
}

/// Returns a DER value without its tag and length.
pub fn content(der: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(der).ok().map(AnyRef::value)
}

/// Returns the elements of a SEQUENCE or SET.
pub fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(content(der)?).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.tlv_bytes().ok())).collect()
}

/// Parses a SEQUENCE that begins with an object identifier. Returns the identifier in dotted form, and the last
/// element.
pub fn oid_and_value(der: &[u8]) -> Option<(String, &[u8])> {
    let elements = elements(der)?;
    let id: ObjectIdentifier = Decode::from_der(elements.first()?).ok()?;
    Some((id.to_string(), elements.last()?))
}

fn values_of<'a>(sequences: Vec<&'a [u8]>, wanted: &str) -> impl Iterator<Item = &'a [u8]> {
    sequences.into_iter().filter_map(oid_and_value).filter_map(move |(id, value)| (id == wanted).then_some(value))
}

fn unix_seconds(der: &[u8]) -> Option<u64> {
    let short = UtcTime::from_der(der).map(|time| time.to_unix_duration());
    let time = short.or_else(|_| GeneralizedTime::from_der(der).map(|time| time.to_unix_duration()));
    Some(time.ok()?.as_secs())
}
