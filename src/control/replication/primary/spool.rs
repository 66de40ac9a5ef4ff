//! The primary's spools, which hold snapshots whose length must be sent before their content.

use std::collections::HashMap;

use super::{Action, Event, LinkId};
use crate::control::Token;
use crate::control::replication::spools::SpoolSignal;
use crate::persistence::spool::{Completion, Spool};
use crate::shard::ShardIo;

/// The open spools, by snapshot ID.
pub(super) struct Spools {
    files: HashMap<u64, Spool<LinkId>>,
    signal: SpoolSignal,
}

impl Spools {
    pub(super) fn new() -> Spools {
        Spools { files: HashMap::new(), signal: SpoolSignal::new(Token::PrimarySpools) }
    }

    /// Carries out an action on a spool. Returns an event with the error if the spool cannot be started.
    pub(super) fn run(&mut self, io: &mut ShardIo, action: Action) -> Option<Event<'static>> {
        match action {
            Action::SpoolOpen { spool } => match self.signal.start_spool(io) {
                Ok(file) => drop(self.files.insert(spool, file)),
                Err(error) => return Some(Event::SpoolWritten { spool, result: Err(error.to_string()) }),
            },
            Action::SpoolWrite { spool, bytes } => self.files.get(&spool)?.append(bytes),
            Action::SpoolRead { spool, link, offset, len } => self.files.get(&spool)?.read(link, offset, len),
            Action::SpoolClose { spool } => drop(self.files.remove(&spool)),
            _ => {}
        }
        None
    }

    /// Takes the completed reads and writes, as events for the state machine.
    pub(super) fn events(&self) -> Vec<Event<'static>> {
        self.signal.reset();
        let events = self.files.iter().flat_map(|(&spool, file)| {
            file.completions().into_iter().map(move |completion| match completion {
                Completion::Appended(result) => Event::SpoolWritten { spool, result },
                Completion::Read(link, result) => Event::SpoolRead { spool, link, result },
            })
        });
        events.collect()
    }
}
