//! Finds the keys that a stretch of the backlog writes, in steps of bounded work.
//!
//! Invariants
//! - The names cover every key that the stretch changes, or the scan fails. They may cover more.
//!
//! A name stands for its key in every database, so SELECT, MOVE and COPY need no rule. Expiry and eviction are in the
//! stream as commands.

use super::backlog::Backlog;
use super::cursor::Cursor;
use crate::commands::keys::{for_each_key, single_key};
use crate::commands::lookup::Commands;
use crate::commands::{Handler, Server};
use crate::keyspace::{MAX_NAME_BYTES, NameSet};
use crate::resp::{Args, Span};

/// The work of one step, which takes about half a millisecond: the bytes copied, and a fixed cost per argument.
const STEP_COST: usize = 512 << 10;
const ARGUMENT_COST: usize = 64;
/// The most work for one command, which is not divided among steps.
const MAX_COMMAND_COST: usize = 64 << 20;

const UNREADABLE: &str = "the backlog has a command that cannot be read";
const KEYLESS: &str = "a command without keys has changed data";

pub(crate) struct WrittenKeys {
    pub names: NameSet,
    offset: u64,
    /// Whether a PING changes data, because it carries a note.
    is_note: fn(&Args<'_>) -> bool,
}

impl WrittenKeys {
    /// Starts a scan at `offset`, which must lie between two commands.
    pub(crate) fn after(offset: u64, is_note: fn(&Args<'_>) -> bool) -> WrittenKeys {
        WrittenKeys { names: NameSet::new(), offset, is_note }
    }

    /// Returns the offset that the scan has reached.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Scans towards `end`, and returns whether it has got there. The error is a reason for the log.
    pub(crate) fn step(
        &mut self,
        backlog: Option<&Backlog>,
        end: u64,
        commands: &Commands,
    ) -> Result<bool, &'static str> {
        let backlog = backlog.filter(|backlog| (backlog.start()..=backlog.end()).contains(&self.offset));
        let mut cursor = Cursor::new(backlog.ok_or("the backlog is too short")?, self.offset);
        let (mut bytes, mut spans, mut cost) = (Vec::new(), Vec::new(), 0);
        while cursor.offset() < end && cost < STEP_COST {
            cost += read_command(&mut cursor, commands, &mut bytes, &mut spans).ok_or(UNREADABLE)?;
            if !spans.is_empty() {
                self.add_keys(&Args::new(&bytes, &spans, &[]), commands)?;
            }
        }
        self.offset = cursor.offset();
        Ok(self.offset >= end)
    }

    fn add_keys(&mut self, args: &Args<'_>, commands: &Commands) -> Result<(), &'static str> {
        if ["select", "multi", "exec", "replconf", "ping"].iter().any(|name| args.is(0, name)) {
            return if (self.is_note)(args) { Err(KEYLESS) } else { Ok(()) };
        }
        let command = commands.get(commands.lookup(args).ok_or(UNREADABLE)?);
        match command.handler {
            Handler::Data(_) if !command.keys.is_empty() => {
                let mut added = Ok(());
                for_each_key(command, args, |index| added = added.and_then(|()| self.names.insert(args.get(index))))
                    .map_err(|_| UNREADABLE)?;
                added
            }
            // Every snapshot has all function libraries.
            Handler::Server(Server::Function | Server::Script | Server::Publish | Server::Spublish) => Ok(()),
            Handler::Data(_) | Handler::Server(_) | Handler::Container => Err(KEYLESS),
        }
    }
}

/// Reads as much of a command as is needed to find its keys, or one byte of a blank line. Returns the cost.
fn read_command(
    cursor: &mut Cursor<'_>,
    commands: &Commands,
    bytes: &mut Vec<u8>,
    spans: &mut Vec<Span>,
) -> Option<usize> {
    bytes.clear();
    spans.clear();
    let count = match cursor.byte()? {
        b'*' => cursor.number()?,
        b'\r' | b'\n' => 0,
        _ => return None,
    };
    let (mut last_wanted, mut cost) = (count, ARGUMENT_COST);
    for index in 0..count {
        if index > last_wanted {
            cursor.skip_arguments(1)?;
        } else {
            let start = bytes.len();
            cursor.append_argument(bytes, MAX_NAME_BYTES + 1)?;
            spans.push(Span::inline(start, bytes.len() - start));
        }
        if index == 0 {
            last_wanted = commands.find(bytes).and_then(|id| single_key(commands.get(id))).map_or(count, u64::from);
        }
        cost += ARGUMENT_COST;
        if cost + bytes.len() > MAX_COMMAND_COST {
            return None;
        }
    }
    Some(cost + bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::take_name;
    use crate::resp::write_command;

    fn backlog_of(lines: &str) -> Backlog {
        let (mut backlog, mut bytes) = (Backlog::new(0, 0), Vec::new());
        for line in lines.split_terminator(';') {
            write_command(&mut bytes, line.split(' ').count(), line.split(' ').map(str::as_bytes));
        }
        backlog.append(&bytes);
        backlog
    }

    /// Returns the names, joined, and the number of steps.
    fn scan(backlog: &Backlog, from: u64) -> Result<(String, usize), &'static str> {
        let mut keys = WrittenKeys::after(from, |args| args.opt(1) == Some(b"note"));
        let (commands, mut steps) = (Commands::new(), 1);
        while !keys.step(Some(backlog), backlog.end(), &commands)? {
            steps += 1;
        }
        let blocks = keys.names.blocks().concat();
        let mut rest = &blocks[..];
        Ok((std::iter::from_fn(|| take_name(&mut rest)).map(String::from_utf8_lossy).collect(), steps))
    }

    #[test]
    fn the_keys_of_all_writes_are_found() {
        let long = "v".repeat(40_000);
        let lines = format!(
            "SELECT 3;SET a {long};MULTI;MSET b {long} c 1;MOVE d 1;EXEC;COPY a e DB 2;SORT a BY w* STORE f;PING;\
             XGROUP CREATE g x 0;ZUNIONSTORE h 1 a;UNLINK i j;GEORADIUS a 0 0 1 m STORE k;PUBLISH x y;FUNCTION FLUSH;\
             REPLCONF GETACK *;BITOP NOT l a;RENAME m n;JSON.MSET o $ 1 p $ 1"
        );
        assert_eq!(scan(&backlog_of(&lines), 0), Ok(("abcdefghijklmnop".into(), 1)));
    }

    #[test]
    fn a_change_that_names_no_key_ends_the_scan() {
        for line in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "EVAL x 1 a", "PING note", "CLUSTER FLUSHSLOT 1"] {
            assert_eq!(scan(&backlog_of(line), 0), Err(KEYLESS), "{line}");
        }
        for line in ["NEWCOMMAND a", "SET", &format!("DEL {}", "k".repeat(3 * MAX_NAME_BYTES))] {
            assert!(scan(&backlog_of(line), 0).is_err());
        }
        for from in [1, 1000] {
            assert!(scan(&backlog_of("DEL a"), from).is_err());
        }
    }

    #[test]
    fn the_work_of_a_step_is_limited() {
        assert_eq!(scan(&backlog_of(&"INCR a;".repeat(STEP_COST / ARGUMENT_COST)), 0), Ok(("a".into(), 4)));
        let huge = format!("SADD a{}", " 1".repeat(MAX_COMMAND_COST / ARGUMENT_COST));
        assert_eq!(scan(&backlog_of(&huge), 0), Err(UNREADABLE));
    }
}
