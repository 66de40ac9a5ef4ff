//! The `group` directive: the group's name and its members' addresses.

use std::net::Ipv6Addr;

use super::fields::{Field, PrimaryAddress};
use super::values::{Reason, Setting};

/// The longest group name, and the longest host name.
const MAX_NAME_BYTES: usize = 255;

/// The value of the `group` directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLine {
    pub name: String,
    /// The members, each in the form of [`PrimaryAddress::to_member`].
    pub addresses: Vec<String>,
}

impl Field for Option<GroupLine> {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { return };
        *self = words
            .split_first()
            .map(|(name, addresses)| GroupLine { name: name.clone(), addresses: addresses.to_vec() });
    }

    fn store(&self) -> Setting {
        Setting::Words(self.iter().flat_map(|line| [&line.name].into_iter().chain(&line.addresses)).cloned().collect())
    }
}

impl PrimaryAddress {
    /// The stand-in for the primary of a member that has none. No connection is made to it.
    pub(crate) fn unknown() -> PrimaryAddress {
        PrimaryAddress { host: "?".to_owned(), port: 0 }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.port == 0 && self.host == "?"
    }

    /// Parses a member's address: `host:port`, or `[address]:port` for IPv6.
    pub(crate) fn of_member(address: &str) -> Option<PrimaryAddress> {
        let (host, port) = address.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let host = match host.strip_prefix('[') {
            Some(inner) => inner.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(),
            None if (1..=MAX_NAME_BYTES).contains(&host.len()) && host.bytes().all(is_name) => {
                host.to_ascii_lowercase()
            }
            None => return None,
        };
        Some(PrimaryAddress { host, port })
    }

    /// Returns the one spelling of this address that members compare.
    pub(crate) fn to_member(&self) -> String {
        let PrimaryAddress { host, port } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{}:{port}", host.to_ascii_lowercase()) }
    }
}

/// Parses `NAME HOST:PORT ...`. An empty value means no group.
pub(super) fn read_group(words: &[String]) -> Result<Setting, Reason> {
    // A quoted value, as in a flag or an environment variable, arrives as one word.
    let mut words = words.iter().flat_map(|word| word.split_whitespace());
    let Some(name) = words.next() else { return Ok(Setting::Words(Vec::new())) };
    if name.len() > MAX_NAME_BYTES || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err("the first argument is the group's name, of letters, digits and '.-_'".into());
    }
    let mut line = vec![name.to_owned()];
    for word in words {
        let address =
            PrimaryAddress::of_member(word).ok_or_else(|| format!("'{word}' is not HOST:PORT or [IPV6]:PORT"))?;
        if line.contains(&address.to_member()) {
            return Err(format!("{word} is listed twice").into());
        }
        line.push(address.to_member());
    }
    match line.len() - 1 {
        3 | 5 => Ok(Setting::Words(line)),
        count => Err(format!("a group needs three or five addresses, not {count}").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<String, Reason> {
        let Setting::Words(words) = read_group(&[line.to_owned()])? else { panic!("a list of words") };
        Ok(words.join(" "))
    }

    #[test]
    fn addresses_get_one_spelling() {
        assert_eq!(read("g Node-A:01 [0::1]:2 10.0.0.1:3"), Ok("g node-a:1 [::1]:2 10.0.0.1:3".to_owned()));
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_cause() {
        for (line, cause) in [
            ("a:1 b:1 c:1", "group's name"),
            ("g a:1 b:1", "not 2"),
            ("g a:1 b:1 c:1 d:1", "not 4"),
            ("g a:1 A:1 c:1", "listed twice"),
            ("g a:1 b c:1", "'b' is not"),
            ("g a:1, b:1, c:1", "'a:1,' is not"),
            ("g a:0 b:1 c:1", "'a:0' is not"),
            ("g ::1:1 b:1 c:1", "[IPV6]"),
        ] {
            assert!(read(line).is_err_and(|reason| reason.contains(cause)), "{line}: {:?}", read(line));
        }
    }
}
