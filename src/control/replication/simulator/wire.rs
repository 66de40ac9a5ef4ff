//! Simulated connections between nodes: the bytes in flight in each direction, which may be cut at any point.

use std::collections::{BTreeMap, VecDeque};

use crate::commands::replication::ReplicaCapabilities;

/// The bytes in flight in one direction.
#[derive(Default)]
pub(super) struct Pipe {
    pub bytes: VecDeque<u8>,
    /// The connection ends after these bytes.
    pub over: bool,
}

impl Pipe {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if !self.over {
            self.bytes.extend(bytes);
        }
    }

    pub(super) fn has_data_or_eof(&self) -> bool {
        !self.bytes.is_empty() || self.over
    }

    fn break_off(&mut self) {
        self.bytes.clear();
        self.over = true;
    }
}

pub(super) enum Phase {
    Connecting,
    /// The target node is down.
    Refused,
    /// A shard of the primary runs the handshake. Holds the unparsed input and the capabilities announced so far.
    Handshake(Vec<u8>, ReplicaCapabilities),
    /// The connection has been handed to the control executor.
    Joined,
}

pub(super) struct Wire {
    pub replica: usize,
    pub primary: usize,
    pub phase: Phase,
    pub to_primary: Pipe,
    pub to_replica: Pipe,
    /// The rest of the primary's send in flight.
    pub unsent: VecDeque<u8>,
    pub replica_is_open: bool,
    pub primary_is_open: bool,
    pub stalled_until_ms: u64,
}

/// All connections, by their link ID.
#[derive(Default)]
pub(super) struct Wires {
    next: u64,
    pub all: BTreeMap<u64, Wire>,
}

impl Wires {
    pub(super) fn connect(&mut self, replica: usize, primary: usize, is_up: bool) -> u64 {
        let id = self.next;
        self.next += 1;
        let wire = Wire {
            replica,
            primary,
            phase: if is_up { Phase::Connecting } else { Phase::Refused },
            to_primary: Pipe::default(),
            to_replica: Pipe::default(),
            unsent: VecDeque::new(),
            replica_is_open: true,
            primary_is_open: is_up,
            stalled_until_ms: 0,
        };
        self.all.insert(id, wire);
        id
    }

    pub(super) fn close_by_replica(&mut self, id: u64) {
        if let Some(wire) = self.all.get_mut(&id) {
            wire.replica_is_open = false;
            wire.to_replica.break_off();
            wire.to_primary.over = true;
        }
        self.forget(id);
    }

    pub(super) fn close_by_primary(&mut self, id: u64) {
        if let Some(wire) = self.all.get_mut(&id) {
            wire.primary_is_open = false;
            wire.unsent.clear();
            wire.to_primary.break_off();
            wire.to_replica.over = true;
        }
        self.forget(id);
    }

    /// Breaks a connection and drops all bytes in flight.
    pub(super) fn cut(&mut self, id: u64) {
        if let Some(wire) = self.all.get_mut(&id) {
            wire.unsent.clear();
            wire.to_primary.break_off();
            wire.to_replica.break_off();
            if matches!(wire.phase, Phase::Connecting) {
                wire.phase = Phase::Refused;
            }
        }
    }

    /// Cuts all connections of a dead node and closes its ends.
    pub(super) fn on_node_died(&mut self, node: usize) {
        let ends = |wire: &Wire| (wire.replica == node, wire.primary == node);
        let ids: Vec<_> = self.all.iter().filter(|(_, wire)| ends(wire) != (false, false)).map(|(id, _)| *id).collect();
        for id in ids {
            self.cut(id);
            let (replica, primary) = ends(&self.all[&id]);
            if replica {
                self.close_by_replica(id);
            }
            if primary {
                self.close_by_primary(id);
            }
        }
    }

    fn forget(&mut self, id: u64) {
        self.all.retain(|other, wire| *other != id || wire.replica_is_open || wire.primary_is_open);
    }
}
