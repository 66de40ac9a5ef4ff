//! How clients reach a member: by its address in the group, unless `cluster-announce-*` directives say otherwise.

use crate::cluster::node::{Profile, clean_name};
use crate::cluster::wire::Address;
use crate::config::{Config, EndpointType, PrimaryAddress};
use crate::group::wire::{Text, Wire, Words, wire_struct};
use crate::slots::{CoreEndpoint, SLOTS};

/// `None` stands for the host or port of the member's address. Port 0 means that there is none.
struct Announced {
    host: Option<String>,
    port: Option<u16>,
    tls_port: Option<u16>,
    profile: Profile,
}

wire_struct!(Announced { host, port, tls_port, profile });
wire_struct!(Profile {
    hostname,
    human_name,
    client_ipv4,
    client_ipv6,
    client_port,
    client_tls_port,
    zone,
    cores,
    is_volatile
});

impl Wire for CoreEndpoint {
    fn write(&self, out: &mut String) {
        (self.port, (self.slots.start, self.slots.end)).write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<CoreEndpoint> {
        let (port, (start, end)) = Wire::read(words)?;
        (start <= end && end <= SLOTS).then_some(CoreEndpoint { port, slots: start..end })
    }
}

/// Returns the text that this member's beacons and its group's summary carry.
pub(crate) fn encode_profile(config: &Config, cores: Vec<CoreEndpoint>) -> Text {
    let port = |announced: u16, own: u16, is_for_members: bool| match announced {
        0 => (!is_for_members).then_some(own),
        _ => Some(announced),
    };
    let announced = Announced {
        host: Some(config.cluster_announce_ip.clone()).filter(|host| !host.is_empty()),
        port: port(config.cluster_announce_port, config.port, !config.tls_replication),
        tls_port: port(config.cluster_announce_tls_port, config.tls_port, config.tls_replication),
        profile: Profile { cores, ..Profile::announced(config) },
    };
    let mut text = String::new();
    announced.write(&mut text);
    Text::new(&text)
}

/// Returns the address and the attributes of the member at `address`, for this node's table.
pub(super) fn decode_profile(config: &Config, address: &str, text: Option<&Text>) -> (Address, Profile) {
    let own_port = if config.tls_replication { config.tls_port } else { config.port };
    let member = PrimaryAddress::of_member(address).unwrap_or(PrimaryAddress { host: String::new(), port: own_port });
    let read = text.and_then(|text| Announced::read(&mut text.as_str().split_ascii_whitespace()));
    let Announced { host, port, tls_port, mut profile } = read.unwrap_or_else(|| Announced {
        host: None,
        port: config.tls_replication.then_some(0),
        tls_port: (!config.tls_replication).then_some(0),
        profile: Profile::default(),
    });
    let (plain, tls) = (port.unwrap_or(member.port), tls_port.unwrap_or(member.port));
    let (port, second_port) = if config.tls_cluster { (tls, plain) } else { (plain, tls) };
    if profile.hostname.is_empty() && config.cluster_preferred_endpoint_type == EndpointType::Hostname {
        profile.hostname.clone_from(&member.host);
    }
    // There is no bus. Nodes reach each other on the port of their address.
    let ip = clean_name(host.unwrap_or(member.host).as_bytes());
    (Address { ip, port, second_port, bus_port: member.port }, profile)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_address_gives_the_host_name_unless_one_is_announced() {
        for (announced, shown) in [("", "node-1"), ("outside", "outside")] {
            let mut config = Config::default();
            config.cluster_preferred_endpoint_type = EndpointType::Hostname;
            config.cluster_announce_hostname = announced.into();
            let text = encode_profile(&config, Vec::new());
            assert_eq!(decode_profile(&config, "node-1:6379", Some(&text)).1.hostname, shown);
        }
    }
}
