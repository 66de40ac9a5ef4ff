//! Restarts of a simulated replica from its files.

use super::node::{Node, Role, World};
use super::oracle::State;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::replication::replica::link::Position;
use crate::control::replication::replica::stream::Stream;

/// A replica's saved data and position.
#[derive(Clone)]
pub(super) struct Dump {
    data: Vec<State>,
    position: Position,
    database: u16,
}

impl Node {
    /// Saves a replica's data, if no command is in flight and the data has a known replication position.
    pub(super) fn save(&mut self) {
        if self.role == Role::Replica
            && self.applier.is_idle()
            && self.history.is_some()
            && let Some(position) = self.resume()
        {
            self.dump = Some(Dump { data: self.data.clone(), position, database: self.stream.database() });
        }
    }

    /// Starts this new node from a dump, as a replica of `to`.
    pub(super) fn restore(&mut self, dump: Dump, to: usize, world: &mut World) {
        let Dump { data, position: Position { id, offset }, database } = dump.clone();
        self.role = Role::Demoting { to };
        self.drive_primary(PrimaryEvent::Demoted { number: 0 }, world);
        (self.data, self.history, self.dump) = (data, Some(id.clone()), Some(dump));
        self.stream = Stream::new(offset, database);
        self.applier.begin_at(offset);
        self.drive_primary(PrimaryEvent::NewHistory { id, offset }, world);
        self.guard.on_restored_from_files(0, world.now_ms);
        self.follow(to, world);
    }
}
