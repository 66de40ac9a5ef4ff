//! Instance addresses and the host name cache: how configured or reported hosts are compared and announced.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// A host name or IP address, and a port. Port 0 means that the address is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub host: String,
    pub port: u16,
}

const SENTINEL_PORT: u16 = 26379;
/// The longest name that can be resolved.
const MAX_HOST_NAME_BYTES: usize = 255;
/// The maximum number of cached host names that no monitored instance uses. The limit is needed because nodes and other
/// Sentinels can report any number of names.
const MAX_SPARE_NAMES: usize = 1024;

/// Returns whether `text` is syntactically an IP address or host name. Hosts reported by nodes and other Sentinels are
/// written to the configuration file, so they must be validated.
pub(crate) fn is_host(text: &str) -> bool {
    (1..=MAX_HOST_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:%".contains(&byte))
}

impl Address {
    pub(crate) fn new(host: &str, port: u16) -> Address {
        Address { host: host.to_owned(), port }
    }
}

/// Parses the value of `sentinel peers`: `HOST[:PORT]`, separated by commas.
pub(super) fn parse_peers(text: &str) -> Option<Vec<Address>> {
    let parse = |text: &str| {
        let text = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let address = match (text.parse::<SocketAddr>(), text.split_once(':')) {
            (Ok(socket), _) => Address::new(&socket.ip().to_string(), socket.port()),
            (_, Some((host, port))) if text.parse::<IpAddr>().is_err() => Address::new(host, port.parse().ok()?),
            _ => Address::new(text, SENTINEL_PORT),
        };
        (is_host(&address.host) && address.port != 0).then_some(address)
    };
    if text.is_empty() { Some(Vec::new()) } else { text.split(',').map(parse).collect() }
}

pub(super) fn format_peers(peers: &[Address]) -> String {
    peers.iter().map(|peer| join_host_port(&peer.host, peer.port)).collect::<Vec<_>>().join(",")
}

fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Cache of resolved host names. A name that stops resolving keeps its last address, so failovers work without DNS.
#[derive(Debug, Default)]
pub(crate) struct HostNameCache {
    known: BTreeMap<String, IpAddr>,
    /// Whether a host name has resolved to a new address since [`HostNameCache::take_changed`] was last called.
    changed: bool,
    /// `resolve-hostnames`: host names are accepted as well as IP addresses.
    pub resolve: bool,
    /// `announce-hostnames`: announce the host name, if there is one, instead of the IP address.
    pub announce: bool,
}

impl HostNameCache {
    pub(crate) fn learn(&mut self, name: &str, ip: IpAddr) {
        if name.parse::<IpAddr>().is_err() {
            self.changed |= self.known.insert(name.to_ascii_lowercase(), ip) != Some(ip);
        }
    }

    /// Returns whether any name has resolved to a new address since the last call. The saved state holds these
    /// addresses.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn forget(&mut self, name: &str) {
        self.known.remove(&name.to_ascii_lowercase());
    }

    /// Evicts all names except `used` if the cache is over its limit.
    pub(crate) fn trim<'a>(&mut self, used: impl ExactSizeIterator<Item = &'a str>) {
        if self.known.len() > used.len() + MAX_SPARE_NAMES {
            self.known = used.filter_map(|name| self.known.remove_entry(&name.to_ascii_lowercase())).collect();
        }
    }

    /// Returns whether `host` is a name that still needs to be resolved.
    pub(crate) fn is_unknown(&self, host: &str) -> bool {
        self.resolve && !host.is_empty() && self.ip(host).is_none()
    }

    pub(crate) fn ip(&self, host: &str) -> Option<IpAddr> {
        host.parse().ok().or_else(|| self.known.get(&host.to_ascii_lowercase()).copied())
    }

    /// Returns whether `host` is acceptable. Without `resolve-hostnames`, only IP addresses are.
    pub(crate) fn is_allowed(&self, host: &str) -> bool {
        is_host(host) && (self.resolve || host.parse::<IpAddr>().is_ok())
    }

    /// Returns whether two hosts are known to be the same machine.
    pub(crate) fn same_host(&self, one: &str, other: &str) -> bool {
        one.eq_ignore_ascii_case(other) || self.ip(one).is_some_and(|ip| self.ip(other) == Some(ip))
    }

    pub(crate) fn same_address(&self, one: &Address, other: &Address) -> bool {
        one.port == other.port && self.same_host(&one.host, &other.host)
    }

    /// Returns whether two different host names resolve to the same address and port.
    pub(crate) fn names_share_address(&self, one: &Address, other: &Address) -> bool {
        let is_name = |address: &Address| address.host.parse::<IpAddr>().is_err();
        is_name(one) && is_name(other) && !one.host.eq_ignore_ascii_case(&other.host) && self.same_address(one, other)
    }

    /// Returns the host in the form that is announced to clients and peers.
    pub(crate) fn announced_host(&self, address: &Address) -> String {
        match self.ip(&address.host).filter(|_| !self.announce) {
            Some(ip) => ip.to_string(),
            None => address.host.clone(),
        }
    }

    /// Returns the `host:port` name that identifies a replica at this address.
    pub(crate) fn host_port(&self, address: &Address) -> String {
        join_host_port(&self.announced_host(address), address.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_its_address_are_the_same_host() {
        let mut names = HostNameCache { resolve: true, ..HostNameCache::default() };
        assert!(!names.same_host("cache-1", "10.0.0.1") && names.same_host("Cache-1", "cache-1"));
        names.learn("cache-1", "10.0.0.1".parse().unwrap());
        assert!(names.same_host("CACHE-1", "10.0.0.1"));
        let address = Address::new("cache-1", 6379);
        assert_eq!(names.host_port(&address), "10.0.0.1:6379");
        names.announce = true;
        assert_eq!(names.host_port(&address), "cache-1:6379");
        assert_eq!(names.host_port(&Address::new("::1", 7)), "[::1]:7");
    }

    #[test]
    fn the_cache_reports_a_change_only_for_a_new_address() {
        let mut names = HostNameCache::default();
        let changes = ["10.0.0.1", "10.0.0.1", "10.0.0.2"].map(|ip| {
            names.learn("cache-1", ip.parse().unwrap());
            names.take_changed()
        });
        assert_eq!(changes, [true, false, true]);
    }

    #[test]
    fn trimming_keeps_the_names_in_use() {
        let mut names = HostNameCache::default();
        for number in 0..2 * MAX_SPARE_NAMES {
            names.learn(&format!("cache-{number}"), "10.0.0.1".parse().unwrap());
        }
        names.trim(["Cache-7"].into_iter());
        assert_eq!(names.known.keys().collect::<Vec<_>>(), ["cache-7"]);
    }

    #[test]
    fn host_names_are_accepted_only_if_allowed() {
        let mut names = HostNameCache::default();
        assert!(names.is_allowed("::1") && !names.is_allowed("cache-1") && !names.is_allowed(""));
        names.resolve = true;
        assert!(names.is_allowed("cache-1"));
    }
}
