//! Finds the commands in the backlog that a plain Redis 7.0 cannot apply. It reads lengths and names, and skips the data.

use std::fmt;
use std::ops::Range;
use std::sync::LazyLock;

use crate::commands::table::COMMANDS;
use crate::commands::{Command, Flags, Handler};
use crate::journal::backlog::Backlog;
use crate::journal::cursor::Cursor;

/// The length of `PING ""`. Every command with a key and a name of four letters or more is at least as long.
pub(super) const MIN_COMMAND_BYTES: u64 = 20;
/// The number of bytes that are read of an argument. It is more than the length of any name in [`OPTIONAL`].
const MAX_WORD_BYTES: usize = 24;
/// No name in [`OPTIONAL`] is shorter, which spares the most frequent commands the search.
const MIN_NAME_BYTES: usize = 5;

/// The names of the writes that belong to a module, or to a server after Redis 7.0.
pub(super) static OPTIONAL: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    let is_newer = |since: &str| since.split('.').take(2).map(|part| part.parse().unwrap_or(0)).gt([7, 0]);
    let is_optional = |command: &&Command| {
        matches!(command.handler, Handler::Data(_))
            && command.flags.has(Flags::WRITE)
            && (command.group.module().is_some() || is_newer(command.since))
    };
    COMMANDS.iter().filter(is_optional).map(|command| command.name).collect()
});

/// A subset of [`OPTIONAL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandSet(u128);

impl CommandSet {
    /// Returns the commands for which `is_member` is true. It is called for each name of [`OPTIONAL`] in order.
    pub(super) fn matching(mut is_member: impl FnMut(&str) -> bool) -> CommandSet {
        CommandSet(OPTIONAL.iter().enumerate().filter(|(_, name)| is_member(name)).map(|(index, _)| 1 << index).sum())
    }

    pub(super) fn includes(self, other: CommandSet) -> bool {
        other.without(self).0 == 0
    }

    pub(super) fn without(self, other: CommandSet) -> CommandSet {
        CommandSet(self.0 & !other.0)
    }

    /// Adds commands, and returns whether any of them is new.
    pub(super) fn add(&mut self, other: CommandSet) -> bool {
        let is_new = !self.includes(other);
        self.0 |= other.0;
        is_new
    }
}

impl fmt::Display for CommandSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = OPTIONAL.iter().enumerate().filter(|(index, _)| self.0 >> index & 1 == 1);
        f.write_str(&members.map(|(_, name)| name.to_uppercase()).collect::<Vec<_>>().join(", "))
    }
}

/// Returns whether the command changes only the idempotent producers of a stream, which a snapshot for Valkey omits too.
pub(super) fn is_about_producers(name: &str) -> bool {
    matches!(name, "xidmprecord" | "xcfgset")
}

/// What a replica must have to apply a command of the stream.
#[derive(Clone, Copy)]
pub(super) struct Need {
    /// The command itself, or one that came with the same feature.
    pub command: CommandSet,
    pub changes_data: bool,
}

impl Need {
    fn of(name: &[u8]) -> Option<Need> {
        let index = OPTIONAL.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Need { command: CommandSet(1 << index), changes_data: !is_about_producers(OPTIONAL[index]) })
    }

    /// Returns the need of a RESTORE whose payload starts with these bytes: the RDB type, and for type 7 the module ID.
    fn of_payload(start: &[u8]) -> Option<Need> {
        let name = match start {
            [7, 0x81, 0x45, ..] => "json.set",
            [7, ..] => "bf.add",
            [22..=25, ..] => "hpexpireat",
            [26, ..] => "xcfgset",
            [27, ..] => "xnack",
            [34 | 35, ..] => "spexpireat",
            _ => return None,
        };
        Need::of(name.as_bytes()).map(|need| Need { changes_data: true, ..need })
    }
}

/// Returns the offsets and the need of the first command that starts within `offsets` and needs more than `has`. If there
/// is none, returns an empty range at the start of a later command.
pub(super) fn find(backlog: &Backlog, offsets: Range<u64>, has: CommandSet) -> (Range<u64>, Option<Need>) {
    let mut cursor = Cursor::new(backlog, offsets.start);
    while cursor.offset() < offsets.end {
        let start = cursor.offset();
        match read_command(&mut cursor) {
            Some(Some(need)) if !has.includes(need.command) && cursor.offset() - start >= MIN_COMMAND_BYTES => {
                return (start..cursor.offset(), Some(need));
            }
            Some(_) => {}
            // The replica has asked for an offset inside a command. The backlog ends between two.
            None => return (backlog.end()..backlog.end(), None),
        }
    }
    (cursor.offset()..cursor.offset(), None)
}

/// Consumes a command, or one byte of the blank lines between commands.
fn read_command(cursor: &mut Cursor<'_>) -> Option<Option<Need>> {
    if cursor.byte()? != b'*' {
        return Some(None);
    }
    let mut left = cursor.number()?.checked_sub(1)?;
    let (mut name, mut word) = ([0; MAX_WORD_BYTES], [0; MAX_WORD_BYTES]);
    let name = cursor.argument(&mut name)?;
    let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    let mut need = if name.len() < MIN_NAME_BYTES { None } else { Need::of(name) };
    if left >= 3 && (is("restore") || is("restore-asking")) {
        cursor.skip_arguments(2)?;
        need = Need::of_payload(cursor.argument(&mut word)?);
        left -= 3;
    } else if left == 8 && is("xadd") {
        // XADD key NOMKSTREAM IDMP producer message id "" "" only counts a duplicate.
        let mut is_duplicate = true;
        for expected in [None, Some("NOMKSTREAM"), Some("IDMP"), None, None, None, Some(""), Some("")] {
            let found = cursor.argument(&mut word)?;
            is_duplicate &= expected.is_none_or(|expected| found == expected.as_bytes());
        }
        return Some(if is_duplicate { Need::of(b"xidmprecord") } else { None });
    }
    cursor.skip_arguments(left).map(|()| need)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_optional_commands_are_within_the_limits() {
        assert!(OPTIONAL.len() <= u128::BITS as usize);
        assert!(OPTIONAL.iter().all(|name| (MIN_NAME_BYTES..MAX_WORD_BYTES).contains(&name.len())));
        assert!([7, 22, 26, 27, 35].iter().all(|kind| Need::of_payload(&[*kind]).is_some()));
        assert!(Need::of(b"LMPOP").is_none());
    }
}
