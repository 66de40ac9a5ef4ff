//! Parses and formats nodes.conf, whose line format is shared with CLUSTER NODES. `control/cluster/nodes_file.rs` saves
//! it to disk.
//!
//! Files of Redis 7, Redis 8 and Valkey can be read, and those servers can read Basalt's files. They reject unknown
//! auxiliary fields, so only the fields of Redis 7.2 are written. Host names passed to CLUSTER MEET go into the `vars`
//! line, where unknown entries are skipped.

use super::Cluster;
use super::limits::MAX_EPOCH;
use super::node::{Direction, Health, Node, NodeId, Profile, Role, clean_name};
use super::table::{Key, MYSELF, Table};
use super::views::Views;
use super::wire::{Address, flag};
use crate::config::BUS_PORT_OFFSET;
use crate::slots::SLOTS;

/// The prefix of the variable that holds a node's CLUSTER MEET name. The node ID follows.
const MET_AS: &str = "metAs-";

const FLAG_NAMES: [(u16, &str); 8] = [
    (flag::MYSELF, "myself"),
    (flag::PRIMARY, "master"),
    (flag::REPLICA, "slave"),
    (flag::PFAIL, "fail?"),
    (flag::FAIL, "fail"),
    (flag::HANDSHAKE, "handshake"),
    (flag::NO_ADDRESS, "noaddr"),
    (flag::NO_FAILOVER, "nofailover"),
];

/// The parts of a line that can be resolved only after all nodes are loaded.
struct Relations<'a> {
    flags: u16,
    primary: Option<NodeId>,
    slots: Vec<&'a str>,
}

impl Views<'_> {
    pub(super) fn node_line(&self, key: Key, address: &str) -> String {
        let node = &self.table[key];
        let flags = node.flags() | if key == MYSELF { flag::MYSELF } else { 0 };
        let flags: Vec<&str> = FLAG_NAMES.iter().filter(|(bit, _)| flags & bit != 0).map(|(_, name)| *name).collect();
        let mut line = format!(
            "{} {address} {} {} {} {} {} {}{}",
            node.id,
            flags.join(","),
            node.primary().map_or("-".into(), |primary| self.table[primary].id.to_string()),
            node.ping_sent_ms.unwrap_or(0),
            node.pong_received_ms,
            self.table[self.table.primary_or_self(key)].config_epoch,
            if key == MYSELF || self.is_connected(node) { "connected" } else { "disconnected" },
            node.slots,
        );
        if key == MYSELF {
            for (slot, (direction, other)) in self.open_slots {
                line += &format!(" [{slot}{}{other}]", migration_arrow(*direction));
            }
        }
        line
    }
}

impl Cluster {
    pub(crate) fn nodes_conf(&self) -> String {
        let mut text = String::new();
        let mut vars = format!("vars currentEpoch {} lastVoteEpoch {}", self.current_epoch, self.voter.last_epoch);
        for (key, node) in self.table.members() {
            let Profile { hostname, human_name, .. } = node.profile();
            // The port before the `@` is always the non-TLS port.
            let (port, tls_port) = (self.views().port(node, false), self.views().port(node, true));
            let mut address =
                format!("{}:{port}@{},{hostname},tls-port={tls_port}", node.address.ip, node.address.bus_port);
            if !human_name.is_empty() {
                // Redis rejects a colon in the node name.
                address += &format!(",nodename={}", human_name.replace(':', "_"));
            }
            address += &format!(",shard-id={}", self.table[self.table.primary_or_self(key)].shard);
            text += &self.views().node_line(key, &address);
            text.push('\n');
            if let Some(name) = &node.met_as {
                vars += &format!(" {MET_AS}{} {name}", node.id);
            }
        }
        text + &vars + "\n"
    }

    pub(super) fn load(&mut self, text: &str) -> Result<(), String> {
        let corrupt = |line: &str| {
            format!("corrupted cluster config file, in the line \"{:.200}\"", line.escape_debug().to_string())
        };
        let lines = text.lines().map(|line| line.trim_matches(['\0', ' '])).filter(|line| !line.is_empty());
        let (vars, lines): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with("vars "));
        let mut nodes = Vec::new();
        for line in lines {
            nodes.push((line, self.parse_node(line).ok_or_else(|| corrupt(line))?));
        }
        nodes.retain(|(_, (_, relations))| relations.flags & flag::HANDSHAKE == 0);
        let (mine, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|(_, (_, relations))| relations.flags & flag::MYSELF != 0);
        let Ok([(line, (myself, relations))]) = <[_; 1]>::try_from(mine) else {
            return Err("corrupted cluster config file: exactly one line must have the flag \"myself\"".into());
        };
        self.table = Table::new(myself);
        let mut added = vec![(line, MYSELF, relations)];
        for (line, (node, relations)) in others {
            added.push((line, self.table.add(node).ok_or_else(|| corrupt(line))?, relations));
        }
        for (line, key, relations) in added {
            self.apply_relations(key, &relations).ok_or_else(|| corrupt(line))?;
        }
        vars.into_iter().try_for_each(|line| self.load_vars(line).ok_or_else(|| corrupt(line)))
    }

    fn parse_node<'a>(&self, line: &'a str) -> Option<(Node, Relations<'a>)> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let (&[id, address, flag_names, primary, _ping, _pong, epoch, _link], slots) = words.split_first_chunk()?;
        let mut flags = 0;
        for name in flag_names.split(',') {
            flags |= match name {
                "noflags" => 0,
                "primary" => flag::PRIMARY,
                "replica" => flag::REPLICA,
                _ => FLAG_NAMES.iter().find(|(_, known)| *known == name)?.0,
            };
        }
        let primary =
            if primary == "-" { None } else { Some(NodeId::parse(primary.as_bytes()).filter(|_| primary != id)?) };
        let role = if flags & flag::REPLICA != 0 || primary.is_some() { Role::Replica(None) } else { Role::Primary };
        let mut node = Node::new(NodeId::parse(id.as_bytes())?, role, Address::default(), self.now());
        // The line of a replica has the epoch of its primary.
        node.config_epoch = parse_epoch(epoch).map(|epoch| if primary.is_some() { 0 } else { epoch })?;
        node.is_displaced = flags & flag::NO_ADDRESS != 0 && flags & flag::MYSELF == 0;
        node.no_failover = flags & flag::NO_FAILOVER != 0;
        self.parse_address(address, &mut node)?;
        Some((node, Relations { flags, primary, slots: slots.to_vec() }))
    }

    /// Parses `ip:port[@bus-port][,hostname[,field=value]...]`.
    fn parse_address(&self, text: &str, node: &mut Node) -> Option<()> {
        let mut parts = text.split(',');
        let (ip, ports) = parts.next()?.rsplit_once(':')?;
        let (port, bus_port): (u16, u16) = match ports.split_once('@') {
            Some((port, bus_port)) => (port.parse().ok()?, bus_port.parse().ok()?),
            None => ports.parse().ok().and_then(|port: u16| Some((port, port.checked_add(BUS_PORT_OFFSET)?)))?,
        };
        let mut profile =
            Profile { hostname: clean_name(parts.next().unwrap_or_default().as_bytes()), ..Profile::default() };
        let (mut plain, mut tls) = (None, None);
        for part in parts {
            let (field, value) = part.split_once('=')?;
            match field {
                "shard-id" => node.shard = NodeId::parse(value.as_bytes())?,
                "tcp-port" => plain = Some(value.parse().ok()?),
                "tls-port" => tls = Some(value.parse().ok()?),
                "nodename" => profile.human_name = clean_name(value.as_bytes()),
                "client-ipv4" => profile.client_ipv4 = clean_name(value.as_bytes()),
                "client-ipv6" => profile.client_ipv6 = clean_name(value.as_bytes()),
                "client-tcp-port" => profile.client_port = value.parse().ok()?,
                "client-tls-port" => profile.client_tls_port = value.parse().ok()?,
                "availability-zone" => profile.zone = clean_name(value.as_bytes()),
                // Ignore unknown fields, which a later server version may have written.
                _ => {}
            }
        }
        let (port, second_port) = match (plain, tls) {
            (None, None) => (port, 0),
            _ if self.config.tls_cluster => (tls.unwrap_or(port), plain.unwrap_or(port)),
            _ => (plain.unwrap_or(port), tls.unwrap_or(port)),
        };
        node.address = Address { ip: clean_name(ip.as_bytes()), port, second_port, bus_port };
        node.set_profile(&profile);
        Some(())
    }

    fn apply_relations(&mut self, key: Key, relations: &Relations<'_>) -> Option<()> {
        self.current_epoch = self.current_epoch.max(self.table[key].config_epoch);
        match relations.primary.and_then(|id| self.table.find(&id)) {
            Some(primary) => self.table.set_role(key, Role::Replica(Some(primary))),
            None if key == MYSELF && self.myself().is_replica() => return None,
            None => {}
        }
        if relations.flags & flag::FAIL != 0 && key != MYSELF {
            self.table.set_health(key, Health::Failed { since_ms: self.now() });
        }
        for word in &relations.slots {
            if let Some(open) = word.strip_prefix('[') {
                let direction = if open.contains('>') { Direction::Migrating } else { Direction::Importing };
                let (slot, other) = open.strip_suffix(']')?.split_once(migration_arrow(direction))?;
                let (slot, other) = (parse_slot(slot)?, NodeId::parse(other.as_bytes())?);
                if self.table.find(&other).is_some() {
                    self.open_slots.insert(slot, (direction, other));
                }
                continue;
            }
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            // Valkey can save a demoted primary with the slots that its successor has not claimed yet.
            let owner = Some(key).filter(|key| self.table[*key].is_primary());
            for slot in parse_slot(first)?..=parse_slot(last)? {
                if self.table.owner(slot).is_some() {
                    return None;
                }
                self.table.set_owner(slot, owner);
            }
        }
        Some(())
    }

    fn load_vars(&mut self, line: &str) -> Option<()> {
        let mut words = line.split_ascii_whitespace().skip(1);
        while let Some(name) = words.next() {
            let value = words.next()?;
            if name.eq_ignore_ascii_case("currentEpoch") {
                self.current_epoch = self.current_epoch.max(parse_epoch(value)?);
            } else if name.eq_ignore_ascii_case("lastVoteEpoch") {
                self.voter.last_epoch = parse_epoch(value)?;
            } else if let Some(key) =
                name.strip_prefix(MET_AS).and_then(|id| self.table.find(&NodeId::parse(id.as_bytes())?))
            {
                self.table[key].met_as = Some(clean_name(value.as_bytes()).into());
            }
        }
        Some(())
    }
}

fn migration_arrow(direction: Direction) -> &'static str {
    match direction {
        Direction::Migrating => "->-",
        Direction::Importing => "-<-",
    }
}

fn parse_slot(text: &str) -> Option<u16> {
    text.parse().ok().filter(|slot| *slot < SLOTS)
}

fn parse_epoch(text: &str) -> Option<u64> {
    text.parse().ok().filter(|epoch| *epoch <= MAX_EPOCH)
}
