//! The replica's part in agreeing on a repair: it offers its earlier histories, and lists the keys that it has written
//! since the common offset. `primary/repair.rs` describes the exchange.
//!
//! Invariants
//! - A repair is accepted only after the whole list has been sent on the same connection.
//! - After a repair that could not be loaded, or [`MAX_ATTEMPTS`] that broke off, the replica asks for a full sync.

use tracing::{info, warn};

use super::handshake::Step;
use super::{Action, Link, State};
use crate::cluster::migration::is_note;
use crate::commands::lookup::Commands;
use crate::commands::replication::REPAIR_CAPABILITY;
use crate::journal::history::History;
use crate::journal::stream::Stream;
use crate::journal::written_keys::WrittenKeys;
use crate::resp::write_command;

const MAX_ATTEMPTS: u32 = 5;
/// The blocks of names in one send.
const BLOCKS_PER_SEND: usize = 6;

#[derive(Default)]
enum Stage {
    #[default]
    None,
    Listing {
        keys: Box<WrittenKeys>,
        sent_blocks: usize,
        checksum: crc64fast::Digest,
    },
    Listed,
    /// The snapshot is a repair, after which the node must have `keys` keys.
    Announced {
        keys: u64,
    },
}

#[derive(Default)]
pub(crate) struct Repair {
    offer: Option<String>,
    attempts: u32,
    stage: Stage,
}

impl Repair {
    /// Sets the history of the node's data, or `None` if the node must not be repaired.
    pub(crate) fn set_history(&mut self, history: Option<&History>) {
        let append = |offer, (id, end)| format!("{offer},{id}:{end}");
        self.offer = history.map(|history| history.ancestors().fold(REPAIR_CAPABILITY.to_owned(), append));
    }

    /// Returns the capability to announce.
    pub(super) fn offer(&self) -> Option<&str> {
        self.offer.as_deref().filter(|_| self.attempts < MAX_ATTEMPTS)
    }

    /// Returns the number of the primary's keys, if the incoming snapshot is a repair.
    pub(crate) fn announced_keys(&self) -> Option<u64> {
        if let Stage::Announced { keys } = self.stage { Some(keys) } else { None }
    }

    pub(super) fn on_connect(&mut self) {
        self.stage = Stage::None;
    }

    pub(super) fn on_load_failed(&mut self) {
        self.attempts = MAX_ATTEMPTS;
    }

    pub(super) fn on_in_sync(&mut self) {
        self.attempts = 0;
    }
}

impl Link {
    /// Handles a line about a repair, which precedes the reply to PSYNC. Returns false for any other line.
    pub(super) fn on_repair_line(&mut self, text: &str, now_ms: u64, actions: &mut Vec<Action>) -> bool {
        let Some((word @ ("+DIVERGED" | "+REPAIR"), number)) = text.split_once(' ') else { return false };
        self.enter(State::Handshake(vec![Step::Psync]), now_ms);
        match (word, number.parse(), &self.repair.stage) {
            ("+DIVERGED", Ok(common), Stage::None) if self.position().is_some() && self.repair.offer().is_some() => {
                info!("This node has diverged from the master after offset {common}. Listing the keys written since.");
                let keys = Box::new(WrittenKeys::after(common, is_note));
                self.repair.stage = Stage::Listing { keys, sent_blocks: 0, checksum: crc64fast::Digest::new() };
                self.repair.attempts += 1;
                actions.extend(std::mem::take(&mut self.failover).then_some(Action::Failover { accepted: true }));
            }
            ("+REPAIR", Ok(keys), Stage::Listed) => self.repair.stage = Stage::Announced { keys },
            _ => {
                warn!("Unexpected reply to PSYNC from master: {text}");
                self.fail_attempt(now_ms, actions);
            }
        }
        true
    }

    /// Whether [`Link::list_written_keys`] has work.
    pub(crate) fn is_listing(&self) -> bool {
        matches!(self.repair.stage, Stage::Listing { .. })
    }

    /// Does one step of listing the keys in the node's own `stream`. Returns the bytes to send, which may be none.
    pub(crate) fn list_written_keys(&mut self, stream: &Stream, commands: &Commands, now_ms: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let Stage::Listing { keys, sent_blocks, checksum } = &mut self.repair.stage else { return out };
        if !matches!(self.state, State::Handshake(_)) {
            self.repair.stage = Stage::None;
            return out;
        }
        self.last_io_ms = now_ms;
        let mut write =
            |option: &[u8], value: &[u8]| write_command(&mut out, 3, [b"REPLCONF", option, value].into_iter());
        match keys.step(stream.backlog(), stream.offset(), commands) {
            Ok(false) => {}
            Ok(true) => {
                let blocks = keys.names.blocks();
                for block in blocks[*sent_blocks..].iter().take(BLOCKS_PER_SEND) {
                    write(b"repair-keys", block);
                    checksum.write(block);
                    *sent_blocks += 1;
                }
                if *sent_blocks == blocks.len() {
                    write(b"repair-end", checksum.sum64().to_string().as_bytes());
                    self.repair.stage = Stage::Listed;
                }
            }
            Err(why) => {
                info!("This node cannot be repaired: {why}.");
                write(b"repair-end", b"no");
                self.repair.stage = Stage::None;
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Event, Position, Settings};
    use super::*;

    fn diverged_link() -> Link {
        let settings = Settings { repairs: true, ..Settings::default() };
        let mut link = Link::new("host".into(), 1, settings, Some(Position { id: "a".into(), offset: 9 }), 0);
        link.repair.set_history(Some(&History::new("a".into())));
        link
    }

    /// Connects again, and answers PSYNC with `lines`. Returns whether the link accepts them.
    fn accepts(link: &mut Link, lines: &str) -> bool {
        let mut actions = Vec::new();
        link.connect(0, &mut actions);
        link.handle(Event::Connected, 0, &mut actions);
        link.handle(Event::Input(format!("+PONG\n+OK\n+OK\n+OK\n{lines}\n").as_bytes()), 0, &mut actions);
        !actions.contains(&Action::Close)
    }

    #[test]
    fn a_repair_is_refused_before_the_whole_list_is_sent() {
        for lines in ["+REPAIR 1", "+DIVERGED 1\n+REPAIR 1", "+DIVERGED x", "+DIVERGED 1\n+DIVERGED 1"] {
            assert!(!accepts(&mut diverged_link(), lines), "{lines}");
        }
    }

    #[test]
    fn failed_repairs_are_not_repeated_for_ever() {
        let mut link = diverged_link();
        assert_eq!((0..99).take_while(|_| accepts(&mut link, "+DIVERGED 1")).count(), MAX_ATTEMPTS as usize);
        link.begin_stream(0);
        assert!(accepts(&mut link, "+DIVERGED 1"));
        link.handle(Event::Failed, 0, &mut Vec::new());
        assert_eq!(link.repair.offer(), None);
    }
}
