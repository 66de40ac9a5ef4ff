//! Parses `redis://[[USER:]PASSWORD@]HOST[:PORT][/DB]`, as redis-cli does. No error quotes any part of a URL.

use std::ffi::OsString;
use std::io;

use super::client::Address;

pub(super) const MISPLACED: &str = "A URL must follow -u";

pub(super) struct Url {
    pub address: Address,
    pub user: Option<String>,
    pub password: Option<Vec<u8>>,
    pub uses_tls: bool,
}

impl Url {
    pub(super) fn parse(text: &str, default_port: u16) -> io::Result<Url> {
        let invalid = || io::Error::other("-u takes redis[s]://[[USER:]PASSWORD@]HOST[:PORT][/DB]. Write % as %25");
        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        let uses_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(invalid()),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let (node, database) = rest.split_once('/').unwrap_or((rest, ""));
        let address = Address::parse(node, default_port).map_err(|_| invalid())?;
        let has_bare_colon = address.host.contains(':') && !node.starts_with('[');
        let has_other_parts = node.contains(['?', '#']) || !database.bytes().all(|byte| byte.is_ascii_digit());
        if address.host.is_empty() || has_bare_colon || has_other_parts {
            return Err(invalid());
        }
        let user = percent_decode(user).and_then(|user| String::from_utf8(user).ok()).ok_or_else(invalid)?;
        let password = percent_decode(password).ok_or_else(invalid)?;
        Ok(Url {
            address,
            user: (!user.is_empty()).then_some(user),
            password: (!password.is_empty()).then_some(password),
            uses_tls,
        })
    }
}

/// Returns the index of a URL among a tool's arguments that is in a place where an error could quote its password.
pub(super) fn misplaced_at(args: &[OsString]) -> Option<usize> {
    let before = args.windows(2).take_while(|pair| pair[1] != "--").position(|pair| {
        let word = pair[1].to_string_lossy();
        word.contains("://") && !word.starts_with('-') && pair[0] != "-u" && pair[0] != "--url"
    });
    before.map(|at| at + 1)
}

fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: Option<u8>| byte.and_then(|byte| char::from(byte).to_digit(16));
    let (mut bytes, mut decoded) = (text.bytes(), Vec::new());
    while let Some(byte) = bytes.next() {
        decoded.push(if byte == b'%' { (digit(bytes.next())? * 16 + digit(bytes.next())?) as u8 } else { byte });
    }
    Some(decoded)
}
