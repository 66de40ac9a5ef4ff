//! Screens the stream of a Redis or Valkey replica for commands that it lacks.
//!
//! Such a replica skips an unknown command together with its whole MULTI block, and still acknowledges it. Its handshake
//! says little about its commands, so it is asked ([`inquiry`]) when the stream first has one that Redis 7.0 lacks
//! ([`scan`]). A Basalt replica needs none of this, because it stops at such a command.
//!
//! | the replica | is sent | counts for WAIT afterwards |
//! |---|---|---|
//! | has the command | the command | yes |
//! | lacks it | a filler without effect, so that the rest of the block applies | only if the command changes no data |
//! | has not answered | the command | once it answers that it has the command, or with `repl-count-unverified` |
//!
//! Invariants
//! - A filler is one PING or EXISTS of exactly the length that it replaces, so all replicas keep the same offsets.
//! - A link waits for an answer once, for at most [`ANSWER_WAIT_MS`].
//! - A loss outlives its link: only a full sync repairs it.

pub(super) mod inquiry;
mod scan;

use std::collections::VecDeque;
use std::ops::Range;

pub(crate) use scan::CommandSet;
use scan::Need;
use tracing::{info, warn};

use crate::commands::replication::ReplicaCapabilities;
use crate::journal::backlog::Backlog;
use crate::rdb::Dialect;
use crate::resp::Out;

/// How long the stream waits for the first answer. Each further question waits twice as long, without holding the stream.
const ANSWER_WAIT_MS: u64 = 1000;
const MAX_ANSWER_WAIT_MS: u64 = 600_000;
/// The number of disconnected replicas whose losses are remembered.
const MAX_REMEMBERED_LOSSES: usize = 1024;

/// Whether the stream may pass a command of which it is unknown whether the replica has it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hold {
    Unneeded,
    /// The stream stands before such a command.
    Needed,
    /// The replica has been asked.
    Waiting,
    Over,
}

pub(super) struct Screen {
    /// The replica's name for log lines.
    name: String,
    has: CommandSet,
    lacks: CommandSet,
    /// Whether the handshake was that of Redis 8. Unless it answers, any other replica is taken to lack producers.
    is_redis_8: bool,
    /// The commands that were sent although they are in neither set, and the offset of the first.
    doubt: Option<(CommandSet, u64)>,
    /// Whether the operator vouches for the commands in `doubt`.
    counts_unverified: bool,
    /// The offset of the first write that the replica has lost.
    lost_at: Option<u64>,
    /// The commands whose omission has been logged, and those whose loss has been.
    logged: [CommandSet; 2],
    hold: Hold,
    next_question_ms: u64,
    answer_wait_ms: u64,
    /// The offset up to which the stream is sent unchanged.
    cleared_to: u64,
    /// The offsets of the latest command that is replaced.
    replaced: Range<u64>,
}

impl Screen {
    pub(super) fn new(name: String, capabilities: &ReplicaCapabilities, lost_at: Option<u64>) -> Screen {
        let has_field_expiry = capabilities.rdb_channel || capabilities.dialect() == Some(Dialect::Valkey);
        // With a password, Valkey answers no question. Up to version 9 it has no idempotent producers.
        let lacks_producers = !capabilities.frames && capabilities.major_version().is_some_and(|major| major <= 9);
        Screen {
            name,
            has: CommandSet::matching(|name| {
                capabilities.frames || has_field_expiry && matches!(name, "hpexpireat" | "hpersist")
            }),
            lacks: CommandSet::matching(|name| lacks_producers && scan::is_about_producers(name)),
            is_redis_8: capabilities.rdb_channel,
            doubt: None,
            counts_unverified: false,
            lost_at,
            logged: Default::default(),
            hold: Hold::Unneeded,
            next_question_ms: 0,
            answer_wait_ms: ANSWER_WAIT_MS,
            cleared_to: 0,
            replaced: 0..0,
        }
    }

    pub(super) fn set_counts_unverified(&mut self, counts: bool) {
        self.counts_unverified = counts;
    }

    /// Returns the offset of the first write that the replica has lost or may have lost.
    pub(super) fn first_gap(&self) -> Option<u64> {
        let doubted_at = self.doubt.filter(|_| !self.counts_unverified).map(|(_, offset)| offset);
        self.lost_at.into_iter().chain(doubted_at).min()
    }

    /// Appends the replica's form of the stream at `offsets` to `out`. Returns the offset that it has reached.
    pub(super) fn read(&mut self, backlog: &Backlog, offsets: Range<u64>, out: &mut Out) -> u64 {
        let Range { start: mut at, end } = offsets;
        while at < end {
            if at < self.replaced.end {
                let (start, to) = (self.replaced.start, end.min(self.replaced.end));
                write_filler(&mut out.buf, self.replaced.end - start, at - start..to - start);
                at = to;
            } else if at < self.cleared_to {
                at += backlog.read(at, (end.min(self.cleared_to) - at) as usize, out) as u64;
            } else {
                match scan::find(backlog, at..end, self.has) {
                    (command, Some(need)) if command.start == at => {
                        if !self.decide(command, need) {
                            break;
                        }
                    }
                    (command, _) => self.cleared_to = command.start,
                }
            }
        }
        at
    }

    /// Decides what to send for a command that the replica is not known to have. Returns false if the stream must wait.
    fn decide(&mut self, offsets: Range<u64>, Need { command, changes_data }: Need) -> bool {
        let replica = &self.name;
        if self.lacks.includes(command) || self.hold == Hold::Over && !changes_data && !self.is_redis_8 {
            if changes_data {
                self.lost_at.get_or_insert(offsets.start);
            }
            match (self.logged[usize::from(changes_data)].add(command), changes_data) {
                (true, true) => log_loss(replica, command),
                (true, false) => info!("Replica {replica} lacks {command}. It gets streams without their producers."),
                (false, _) => {}
            }
            self.replaced = offsets;
            return true;
        }
        match self.hold {
            Hold::Unneeded => self.hold = Hold::Needed,
            Hold::Needed | Hold::Waiting => {}
            Hold::Over => {
                let is_new = self.doubt.get_or_insert((CommandSet::default(), offsets.start)).0.add(command);
                if is_new && !self.counts_unverified {
                    warn!(
                        "Replica {replica} may lack {command}, and does not answer COMMAND LIST at that address. Until it \
                         does, it does not count for WAIT, WAITAOF or FAILOVER. If it has the command, set \
                         'repl-count-unverified yes'."
                    );
                }
                self.cleared_to = offsets.end;
            }
        }
        self.hold == Hold::Over
    }

    /// Returns whether to ask the replica for its commands now.
    pub(super) fn take_question(&mut self, now_ms: u64) -> bool {
        if now_ms < self.next_question_ms {
            return false;
        }
        let asks = self.hold == Hold::Needed || self.doubt.is_some();
        self.hold = match self.hold {
            Hold::Unneeded => Hold::Unneeded,
            Hold::Needed => Hold::Waiting,
            Hold::Waiting | Hold::Over => Hold::Over,
        };
        if asks {
            self.next_question_ms = now_ms + self.answer_wait_ms;
            self.answer_wait_ms = (self.answer_wait_ms * 2).min(MAX_ANSWER_WAIT_MS);
        }
        asks
    }

    /// Takes the commands that the replica has, or `None` if it did not say.
    pub(super) fn on_answer(&mut self, answer: Option<CommandSet>) {
        self.hold = Hold::Over;
        let Some(has) = answer else { return };
        (self.has, self.lacks) = (has, CommandSet::matching(|_| true).without(has));
        match self.doubt {
            Some((sent, _)) if has.includes(sent) => info!("Replica {} has {sent}.", self.name),
            Some((sent, offset)) => {
                self.lost_at = Some(self.lost_at.map_or(offset, |lost_at| lost_at.min(offset)));
                log_loss(&self.name, sent.without(has));
            }
            None => {}
        }
        self.doubt = None;
    }
}

fn log_loss(replica: &str, commands: CommandSet) {
    warn!(
        "Replica {replica} lacks {commands}, so it has lost a write. It does not count for WAIT, WAITAOF or FAILOVER until \
         its next full synchronization. Upgrade the replica, or keep clients from using that feature."
    );
}

/// Appends the bytes at `part` of a command without effect that is `len` bytes long, at least [`scan::MIN_COMMAND_BYTES`].
fn write_filler(out: &mut Vec<u8>, len: u64, part: Range<u64>) {
    // No PING has the length at which its argument's length gains a digit. A longer name moves these gaps.
    let head = ["*2\r\n$4\r\nPING\r\n$", "*2\r\n$6\r\nEXISTS\r\n$"].into_iter().find_map(|name| {
        let room = len.saturating_sub(name.len() as u64 + 4);
        let digits = |padding: u64| u64::from(padding.max(1).ilog10()) + 1;
        let padding = (room.saturating_sub(digits(room))..room).find(|padding| padding + digits(*padding) == room);
        padding.map(|padding| format!("{name}{padding}\r\n"))
    });
    let head = head.unwrap_or_default();
    out.extend(part.map(|at| match len - at {
        2 => b'\r',
        1 => b'\n',
        _ => head.as_bytes().get(at as usize).copied().unwrap_or(b'.'),
    }));
}

/// The first lost offset of each disconnected replica, by its name.
#[derive(Default)]
pub(super) struct Losses(VecDeque<(String, u64)>);

impl Losses {
    pub(super) fn remember(&mut self, screen: &Screen) {
        let Some(offset) = screen.first_gap() else { return };
        self.take(&screen.name);
        self.0.truncate(MAX_REMEMBERED_LOSSES - 1);
        self.0.push_front((screen.name.clone(), offset));
    }

    pub(super) fn take(&mut self, replica: &str) -> Option<u64> {
        let index = self.0.iter().position(|(name, _)| name == replica)?;
        self.0.remove(index).map(|(_, offset)| offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::reply::{self, Reply};
    use crate::resp::write_command;

    fn encode(lines: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_command(&mut bytes, words.len(), words.into_iter());
        }
        bytes
    }

    fn backlog_of(lines: &[&str]) -> Backlog {
        let mut backlog = Backlog::new(0, 0);
        backlog.append(&encode(lines));
        backlog
    }

    #[test]
    fn there_is_a_filler_of_every_length() {
        for len in (scan::MIN_COMMAND_BYTES..1100).chain(10_010..10_040) {
            let mut out = Vec::new();
            write_filler(&mut out, len, 0..len);
            assert!(matches!(reply::parse(&out), Ok(Some((Reply::Array(_), read))) if read as u64 == len), "{len}");
        }
    }

    #[test]
    fn commands_are_found_wherever_blocks_and_sends_end() {
        for size in 16_280..16_390 {
            let set = format!("SET k {}", "*".repeat(size));
            let backlog = backlog_of(&[&set, "json.DEL k", "SET JSON.DEL v"]);
            let (mut screen, mut out, mut at) =
                (Screen::new(String::new(), &Default::default(), None), Out::default(), 0);
            screen.on_answer(Some(CommandSet::default()));
            while at < backlog.end() {
                at = screen.read(&backlog, at..backlog.end().min(at + 13), &mut out);
            }
            assert!(out.buf == encode(&[&set, "PING .....", "SET JSON.DEL v"]), "{size}");
            assert_eq!(screen.first_gap(), Some(encode(&[&set]).len() as u64));
        }
    }

    #[test]
    fn a_silent_replica_holds_the_stream_once_and_a_late_answer_ends_the_doubt() {
        for has in [true, false] {
            let backlog = backlog_of(&["PING", "JSON.DEL k"]);
            let (mut screen, mut out) = (Screen::new(String::new(), &Default::default(), None), Out::default());
            assert!(!screen.take_question(0));
            let held = screen.read(&backlog, 0..backlog.end(), &mut out);
            assert!(screen.take_question(0) && !screen.take_question(ANSWER_WAIT_MS - 1));
            assert_eq!(screen.read(&backlog, held..backlog.end(), &mut out), held);
            screen.take_question(ANSWER_WAIT_MS);
            screen.read(&backlog, held..backlog.end(), &mut out);
            assert_eq!((&out.buf, screen.first_gap()), (&encode(&["PING", "JSON.DEL k"]), Some(held)));
            assert!(screen.take_question(ANSWER_WAIT_MS));
            screen.on_answer(Some(CommandSet::matching(|_| has)));
            assert_eq!(screen.first_gap().is_none(), has);
            assert!(!screen.take_question(MAX_ANSWER_WAIT_MS));
        }
    }
}
