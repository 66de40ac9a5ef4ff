//! Names and addresses that a node announces. They appear unquoted in `nodes.conf`, in redirections and in the log.
//! Also the names of locales, and the reported version.

use std::net::{Ipv4Addr, Ipv6Addr};

const MAX_NAME_BYTES: usize = 255;
/// The maximum length of an announced address. A cluster bus message has 46 bytes for the address, including its
/// terminating NUL.
const MAX_ADDRESS_BYTES: usize = 45;

#[derive(Clone, Copy, Debug)]
pub enum Name {
    Host,
    /// An IP address or a short host name.
    Address,
    Ipv4,
    Ipv6,
    Label,
    Locale,
    /// Names in certificates, separated by spaces.
    Peers,
    Version,
}

impl Name {
    /// Validates a value. The empty string means "none" and is valid, except as a version.
    pub fn check(self, text: &str) -> Result<(), &'static str> {
        let has_only = |signs: &[u8]| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte));
        match self {
            Name::Version if !is_version(text) => Err("Invalid version"),
            _ if text.is_empty() => Ok(()),
            Name::Host if text.len() > MAX_NAME_BYTES => Err("Hostnames must be less than 256 characters"),
            Name::Host if !has_only(b"-.") => {
                Err("Hostnames may only contain alphanumeric characters, hyphens or dots")
            }
            Name::Address if text.len() > MAX_ADDRESS_BYTES || !has_only(b"-._:") => {
                Err("argument must be an IP address, or a host name of at most 45 characters")
            }
            Name::Ipv4 if text.parse::<Ipv4Addr>().is_err() => Err("Invalid IPv4 address"),
            Name::Ipv6 if text.parse::<Ipv6Addr>().is_err() => Err("Invalid IPv6 address"),
            Name::Label if text.len() > MAX_NAME_BYTES => Err("Announced names must be less than 256 characters"),
            Name::Label if !has_only(b"-._:/") => Err("Announced name contained invalid character"),
            Name::Peers if text.contains(|it: char| it.is_whitespace() && it != ' ') => Err(
                "tls-expected-peer-name must not contain whitespace other than spaces separating names; use an empty \
                 string to disable it",
            ),
            Name::Peers if text.trim().is_empty() => {
                Err("tls-expected-peer-name contains no usable name; use an empty string to disable it")
            }
            Name::Locale if !is_locale(text) || !has_only(b"-._@") => Err("Invalid locale name"),
            _ => Ok(()),
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Name::Host => "a host name",
            Name::Address => "an IP address or a short host name",
            Name::Ipv4 => "an IPv4 address",
            Name::Ipv6 => "an IPv6 address",
            Name::Label => "letters, digits and -._:/",
            Name::Peers => "host names in one pair of quotes",
            Name::Locale => "the name of a locale",
            Name::Version => "x.y.z, with numbers from 0 to 255",
        }
    }
}

/// Returns whether the text begins as the name of a locale does: `language[_TERRITORY][.codeset][@modifier]`.
fn is_locale(text: &str) -> bool {
    let language = text.split(['_', '.', '@']).next().unwrap_or_default();
    let is_code = (2..=3).contains(&language.len()) && language.bytes().all(|byte| byte.is_ascii_lowercase());
    is_code || matches!(language, "C" | "POSIX")
}

/// Returns whether the text is `x.y.z`. Lua's `REDIS_VERSION_NUM` has one byte per number.
fn is_version(text: &str) -> bool {
    let is_number = |part: &str| part.parse::<u8>().is_ok_and(|number| number.to_string() == part);
    text.split('.').count() == 3 && text.split('.').all(is_number)
}
