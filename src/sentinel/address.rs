//! Where instances are: as the operator or a node has named them, and as they are told to others.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// A name or an IP address, and a port. Port 0: it is not known where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

/// The longest name that can be resolved.
const MAX_HOST: usize = 255;
/// Names that are remembered beyond those of the links. Nodes and other Sentinels can tell of any number.
const MAX_SPARE_NAMES: usize = 1024;

/// Whether this can be an address or a name by its letters. Nodes and other Sentinels tell of hosts, which then get into the configuration file.
pub fn is_host(text: &str) -> bool {
    (1..=MAX_HOST).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:%".contains(&byte))
}

impl Address {
    pub fn new(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }
}

/// What host names mean. One that no longer resolves keeps the address that it had, so that a failover goes on without the name service.
#[derive(Debug, Default)]
pub struct Names {
    known: BTreeMap<String, IpAddr>,
    /// An address has changed since [`Names::take_changed`] was called.
    changed: bool,
    /// `resolve-hostnames`: names may be given in place of addresses.
    pub resolve: bool,
    /// `announce-hostnames`: others are told names, where there is one.
    pub announce: bool,
}

impl Names {
    pub fn learn(&mut self, name: &str, ip: IpAddr) {
        if name.parse::<IpAddr>().is_err() {
            self.changed |= self.known.insert(name.to_ascii_lowercase(), ip) != Some(ip);
        }
    }

    /// Whether a name has got a new address since the last call. The saved state holds these addresses.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub fn forget(&mut self, name: &str) {
        self.known.remove(&name.to_ascii_lowercase());
    }

    /// Forgets all names but these, if there are too many.
    pub fn trim<'a>(&mut self, used: impl ExactSizeIterator<Item = &'a str>) {
        if self.known.len() > used.len() + MAX_SPARE_NAMES {
            self.known = used.filter_map(|name| self.known.remove_entry(&name.to_ascii_lowercase())).collect();
        }
    }

    /// Whether it is a name whose address should be asked for.
    pub fn is_unknown(&self, host: &str) -> bool {
        self.resolve && !host.is_empty() && self.ip(host).is_none()
    }

    pub fn ip(&self, host: &str) -> Option<IpAddr> {
        host.parse().ok().or_else(|| self.known.get(&host.to_ascii_lowercase()).copied())
    }

    /// Whether a host may be given: without `resolve-hostnames`, only addresses.
    pub fn may_be(&self, host: &str) -> bool {
        is_host(host) && (self.resolve || host.parse::<IpAddr>().is_ok())
    }

    /// Whether two hosts are the same machine, as far as is known.
    pub fn same_host(&self, one: &str, other: &str) -> bool {
        one.eq_ignore_ascii_case(other) || self.ip(one).is_some_and(|ip| self.ip(other) == Some(ip))
    }

    pub fn same(&self, one: &Address, other: &Address) -> bool {
        one.port == other.port && self.same_host(&one.host, &other.host)
    }

    /// Whether these are two different names for one address and port.
    pub fn collide(&self, one: &Address, other: &Address) -> bool {
        let is_name = |address: &Address| address.host.parse::<IpAddr>().is_err();
        is_name(one) && is_name(other) && !one.host.eq_ignore_ascii_case(&other.host) && self.same(one, other)
    }

    /// The host as others are told of it.
    pub fn shown(&self, address: &Address) -> String {
        match self.ip(&address.host).filter(|_| !self.announce) {
            Some(ip) => ip.to_string(),
            None => address.host.clone(),
        }
    }

    /// The name that a replica at this address goes by.
    pub fn place(&self, address: &Address) -> String {
        let host = self.shown(address);
        if host.contains(':') { format!("[{host}]:{}", address.port) } else { format!("{host}:{}", address.port) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_its_address_are_the_same_host() {
        let mut names = Names { resolve: true, ..Names::default() };
        assert!(!names.same_host("cache-1", "10.0.0.1") && names.same_host("Cache-1", "cache-1"));
        names.learn("cache-1", "10.0.0.1".parse().unwrap());
        assert!(names.same_host("CACHE-1", "10.0.0.1"));
        let address = Address::new("cache-1", 6379);
        assert_eq!(names.place(&address), "10.0.0.1:6379");
        names.announce = true;
        assert_eq!(names.place(&address), "cache-1:6379");
        assert_eq!(names.place(&Address::new("::1", 7)), "[::1]:7");
    }

    #[test]
    fn only_a_new_address_is_a_change() {
        let mut names = Names::default();
        let changes = ["10.0.0.1", "10.0.0.1", "10.0.0.2"].map(|ip| {
            names.learn("cache-1", ip.parse().unwrap());
            names.take_changed()
        });
        assert_eq!(changes, [true, false, true]);
    }

    #[test]
    fn of_too_many_names_those_in_use_are_kept() {
        let mut names = Names::default();
        for number in 0..2 * MAX_SPARE_NAMES {
            names.learn(&format!("cache-{number}"), "10.0.0.1".parse().unwrap());
        }
        names.trim(["Cache-7"].into_iter());
        assert_eq!(names.known.keys().collect::<Vec<_>>(), ["cache-7"]);
    }

    #[test]
    fn names_are_taken_where_they_may_be() {
        let mut names = Names::default();
        assert!(names.may_be("::1") && !names.may_be("cache-1") && !names.may_be(""));
        names.resolve = true;
        assert!(names.may_be("cache-1"));
    }
}
