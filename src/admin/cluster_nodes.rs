//! Reads the reply of CLUSTER NODES.

use std::io;

use super::client::{Address, Client, refusal};
use crate::slots::Ranges;

/// One line of the reply.
pub(super) struct Entry {
    pub id: String,
    pub address: Address,
    pub bus_port: u16,
    pub primary: Option<String>,
    pub epoch: u64,
    pub owned: Ranges,
    /// The slots that arrive or leave key by key.
    pub moving: Ranges,
}

impl Entry {
    pub(super) fn has_only(&self, range: (usize, usize)) -> bool {
        self.moving.is_empty() && self.owned.pairs().iter().map(|it| (usize::from(it.0), usize::from(it.1))).eq([range])
    }

    pub(super) fn owns_slots(&self) -> bool {
        self.primary.is_none() && !(self.owned.is_empty() && self.moving.is_empty())
    }
}

/// Returns the node's own entry and the others. Handshakes are skipped, because their IDs are made up.
pub(super) fn read(client: &mut Client) -> io::Result<(Entry, Vec<Entry>)> {
    parse(&String::from_utf8_lossy(&client.fetch("CLUSTER NODES")?)).ok_or(refusal("CLUSTER NODES is malformed"))
}

fn parse(text: &str) -> Option<(Entry, Vec<Entry>)> {
    let (mut myself, mut others) = (None, Vec::new());
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [id, address, flags, primary, _, _, epoch, _, slots @ ..] = words.as_slice() else { return None };
        let mut endpoints = address.split(['@', ',']);
        let (host, port) = endpoints.next()?.rsplit_once(':')?;
        let (moving, owned): (Vec<&str>, _) = slots.iter().partition(|range| range.starts_with('['));
        let entry = Entry {
            id: (*id).to_owned(),
            address: Address { host: host.into(), port: port.parse().ok()? },
            bus_port: endpoints.next()?.parse().ok()?,
            primary: (*primary != "-").then(|| (*primary).to_owned()),
            epoch: epoch.parse().ok()?,
            owned: Ranges::parse(owned)?,
            moving: Ranges::parse(moving.iter().filter_map(|mark| mark[1..].split('-').next()))?,
        };
        if flags.contains("myself") {
            myself = Some(entry);
        } else if !flags.contains("handshake") {
            others.push(entry);
        }
    }
    Some((myself?, others))
}
