//! Fast lookup of commands by name.
//!
//! Each command and subcommand has a dense [`CommandId`], which is the same in every [`Commands`] of a process and
//! indexes the statistics arrays. The ids of a command's subcommands directly follow its own.
//!
//! Names are stored in an open-addressing hash table whose entries hold the whole lower-case name in two `u64`s. A
//! lookup takes two loads of the name, a multiplication and almost always one comparison. Names over 16 bytes are
//! searched linearly.
//!
//! `rename-command` only changes the name under which a command is found. Its id and full name stay the same.

use super::error::{MAX_QUOTED_BYTES_IN_ERROR, c_string, clipped};
use super::redaction::RedactedArgs;
use super::{Acl, Command, Error, Flags, Group, table};
use crate::resp::Args;
use crate::types::left_out;

/// The dense index of a command or subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);

impl CommandId {
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The reason for rejecting a `rename-command`. The texts are Redis's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameError {
    NoSuchCommand,
    TargetExists,
}

impl std::fmt::Display for RenameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            RenameError::NoSuchCommand => "No such command in rename-command",
            RenameError::TargetExists => "Target command name already exists",
        })
    }
}

impl std::error::Error for RenameError {}

/// The commands available in Sentinel mode, as in Redis and Valkey.
const SENTINEL_COMMANDS: [&str; 17] = [
    "acl",
    "auth",
    "client",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "publish",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "sentinel",
    "shutdown",
    "subscribe",
    "unsubscribe",
];

/// Subcommands of [`SENTINEL_COMMANDS`] that are unavailable in Sentinel mode.
const SENTINEL_EXCLUDED_SUBCOMMANDS: [&str; 3] =
    ["client|import-source", "client|maint_notifications", "client|no-touch"];

struct Entry {
    command: &'static Command,
    /// For example `get` or `client|list`.
    full_name: Box<str>,
    /// For a subcommand, the id of its parent command. For a top-level command, its own id.
    container: u16,
    /// Whether this is a subcommand that is unavailable on this server.
    is_absent: bool,
}

/// The command registry of one server.
pub struct Commands {
    entries: Vec<Entry>,
    /// The names under which top-level commands can be called after `rename-command`, in lower case and sorted.
    names: Vec<(Box<[u8]>, CommandId)>,
    index: NameIndex,
}

impl Default for Commands {
    fn default() -> Commands {
        Commands::new()
    }
}

impl Commands {
    /// Returns all commands of the table under their original names.
    pub fn new() -> Commands {
        let mut entries = Vec::new();
        let mut names: Vec<(Box<[u8]>, CommandId)> = Vec::new();
        for command in table::COMMANDS {
            let id = entries.len() as u16;
            names.push((command.name.as_bytes().into(), CommandId(id)));
            entries.push(Entry { command, full_name: command.name.into(), container: id, is_absent: false });
            for sub in command.subcommands {
                let full_name = format!("{}|{}", command.name, sub.name).into();
                entries.push(Entry { command: sub, full_name, container: id, is_absent: false });
            }
        }
        names.sort();
        let index = NameIndex::new(&names);
        Commands { entries, names, index }
    }

    /// Returns the commands of a data node: all except SENTINEL.
    pub fn for_node() -> Commands {
        Commands::new().retain_names(|command| command.group != Group::Sentinel)
    }

    /// Returns the commands of a Sentinel.
    pub fn for_sentinel() -> Commands {
        let mut commands = Commands::new().retain_names(|command| SENTINEL_COMMANDS.contains(&command.name));
        for entry in &mut commands.entries {
            entry.is_absent = SENTINEL_EXCLUDED_SUBCOMMANDS.contains(&&*entry.full_name);
        }
        commands
    }

    /// Removes the names of the commands that `has_name` rejects. All ids stay valid.
    fn retain_names(mut self, has_name: impl Fn(&Command) -> bool) -> Commands {
        self.names.retain(|(_, id)| has_name(self.entries[id.index()].command));
        self.index = NameIndex::new(&self.names);
        self
    }

    /// Applies `rename-command old new`. An empty `new` disables the command. Renames apply in order, so `old` is the
    /// current name.
    pub fn rename(&mut self, old: &[u8], new: &[u8]) -> Result<(), RenameError> {
        let id = self.find(old).ok_or(RenameError::NoSuchCommand)?;
        let old = old.to_ascii_lowercase();
        let new = new.to_ascii_lowercase();
        if !new.is_empty() && new != old && self.find(&new).is_some() {
            return Err(RenameError::TargetExists);
        }
        self.names.retain(|(name, _)| **name != *old);
        if !new.is_empty() {
            self.names.push((new.into(), id));
            self.names.sort();
        }
        self.index = NameIndex::new(&self.names);
        Ok(())
    }

    /// Finds a top-level command by name, ignoring case. For subcommands use [`Commands::resolve`] or
    /// [`Commands::find_full`].
    #[inline(always)]
    pub fn find(&self, name: &[u8]) -> Option<CommandId> {
        match FoldedName::new(name) {
            Some(folded) => self.index.find(folded),
            None => self.find_long(name),
        }
    }

    #[inline(never)]
    fn find_long(&self, name: &[u8]) -> Option<CommandId> {
        self.names.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, id)| *id)
    }

    /// Finds a command or subcommand by full name (`get`, `client|list`), ignoring case.
    pub fn find_full(&self, name: &[u8]) -> Option<CommandId> {
        let mut words = name.split(|byte| *byte == b'|');
        let top = self.find(words.next()?)?;
        match (words.next(), words.next()) {
            (None, _) => Some(top),
            (Some(sub), None) => self.find_subcommand(top, sub),
            (Some(_), Some(_)) => None,
        }
    }

    /// Finds a command or subcommand by its original lower-case full name, ignoring renames.
    pub fn find_original(&self, name: &[u8]) -> Option<CommandId> {
        self.entries.iter().position(|entry| entry.full_name.as_bytes() == name).map(|index| CommandId(index as u16))
    }

    /// Returns the callable commands and subcommands in an ACL category.
    pub fn in_category(&self, category: Acl) -> impl Iterator<Item = CommandId> {
        let all = self.named().flat_map(|id| std::iter::once(id).chain(self.subcommands(id)));
        all.filter(move |id| self.get(*id).categories().has(category))
    }

    /// Finds a subcommand of `container` by name, ignoring case.
    #[inline]
    pub fn find_subcommand(&self, container: CommandId, name: &[u8]) -> Option<CommandId> {
        let position =
            self.get(container).subcommands.iter().position(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))?;
        let id = CommandId(container.0 + 1 + position as u16);
        (!self.entries[id.index()].is_absent).then_some(id)
    }

    /// Returns the command or subcommand that `args` calls. Fails if it is unknown or has the wrong number of
    /// arguments.
    #[inline]
    pub fn resolve(&self, args: &Args<'_>) -> Result<(CommandId, &'static Command), Error> {
        let id = match self.lookup(args) {
            Some(id) => id,
            None => return Err(self.unknown_name_error(args)),
        };
        self.check(id, args)
    }

    /// Checks the argument count of a command found by [`Commands::lookup`]. Returns the same result as
    /// [`Commands::resolve`].
    #[inline(always)]
    pub fn check(&self, id: CommandId, args: &Args<'_>) -> Result<(CommandId, &'static Command), Error> {
        let command = self.get(id);
        if command.accepts(args) { Ok((id, command)) } else { Err(Error::arity(self.full_name(id))) }
    }

    /// Like [`Commands::resolve`], but does not check the argument count. A command with subcommands that is called
    /// without one resolves to itself.
    #[inline(always)]
    pub fn lookup(&self, args: &Args<'_>) -> Option<CommandId> {
        let top = self.find(args.get(0))?;
        if args.len() == 1 || self.get(top).subcommands.is_empty() {
            return Some(top);
        }
        self.lookup_subcommand(top, args)
    }

    #[inline(never)]
    fn lookup_subcommand(&self, top: CommandId, args: &Args<'_>) -> Option<CommandId> {
        // DEBUG also accepts subcommands that have no table entry.
        let own = self.get(top).flags.has(Flags::SYSCMD).then_some(top);
        self.find_subcommand(top, args.get(1)).or(own)
    }

    #[cold]
    fn unknown_name_error(&self, args: &Args<'_>) -> Error {
        match self.find(args.get(0)) {
            None => unknown_command(&RedactedArgs::of(Self::find_ignoring_renames(args.get(0), args.opt(1)), args)),
            Some(_) => unknown_subcommand(args),
        }
    }

    /// Finds a command or subcommand by its original name, ignoring `rename-command`. Redaction needs this, because a
    /// client may still send a password to a command under its old name.
    fn find_ignoring_renames(name: &[u8], sub: Option<&[u8]>) -> Option<&'static Command> {
        let named = |command: &&Command, name: &[u8]| command.name.as_bytes().eq_ignore_ascii_case(name);
        let top = table::COMMANDS.iter().find(|command| named(command, name))?;
        Some(sub.and_then(|sub| top.subcommands.iter().find(|command| named(command, sub))).unwrap_or(top))
    }

    #[inline]
    pub fn get(&self, id: CommandId) -> &'static Command {
        self.entries[id.index()].command
    }

    /// Returns the name used in statistics, errors and COMMAND INFO (`get`, `client|list`), regardless of renames.
    pub fn full_name(&self, id: CommandId) -> &str {
        &self.entries[id.index()].full_name
    }

    /// Returns the parent command if `id` is a subcommand, or else the command itself.
    pub fn container(&self, id: CommandId) -> &'static Command {
        self.get(CommandId(self.entries[id.index()].container))
    }

    /// Returns whether a command counts as an access to its keys even under CLIENT NO-TOUCH.
    #[cold]
    pub(crate) fn always_touches(&self, id: CommandId) -> bool {
        self.get(id).name == "touch"
    }

    /// Returns whether `id` is a HELP subcommand.
    pub fn is_help(&self, id: CommandId) -> bool {
        self.entries[id.index()].container != id.0 && self.get(id).name == "help"
    }

    /// Returns the number of ids, including subcommands and disabled commands.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns the callable top-level commands, sorted by their current name. Disabled commands are omitted.
    pub fn named(&self) -> impl ExactSizeIterator<Item = CommandId> {
        self.names.iter().map(|(_, id)| *id)
    }

    /// Returns the subcommands of a command in table order.
    pub fn subcommands(&self, id: CommandId) -> impl ExactSizeIterator<Item = CommandId> + use<> {
        let first = id.0 + 1;
        let all = (first..first + self.get(id).subcommands.len() as u16).map(CommandId);
        all.filter(|id| !self.entries[id.index()].is_absent).collect::<Vec<_>>().into_iter()
    }
}

fn unknown_command(args: &RedactedArgs<'_>) -> Error {
    let mut shown: Vec<u8> = Vec::new();
    for arg in args.iter_from(1) {
        if shown.len() >= MAX_QUOTED_BYTES_IN_ERROR {
            break;
        }
        let text = c_string(arg);
        let text = &text[..text.len().min(MAX_QUOTED_BYTES_IN_ERROR - shown.len())];
        shown.push(b'\'');
        shown.extend_from_slice(text);
        shown.extend_from_slice(b"' ");
    }
    let name = clipped(args.get(0));
    // Redis's text already ends with a space.
    let note = left_out::command_note(name);
    let note = note.trim_start().as_bytes();
    Error::concat(&[b"ERR unknown command '", name, b"', with args beginning with: ", &shown, note])
}

fn unknown_subcommand(args: &Args<'_>) -> Error {
    let sub = clipped(args.get(1));
    let container = c_string(args.get(0)).to_ascii_uppercase();
    Error::concat(&[b"ERR unknown subcommand '", sub, b"'. Try ", &container, b" HELP."])
}

/// A lower-case name of 1 to 16 bytes, packed into integers for fast comparison. `head` holds its first bytes and
/// `tail` its last bytes; the two may overlap. A name of less than eight bytes is all in `head`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FoldedName {
    head: u64,
    tail: u64,
    len: u32,
}

impl FoldedName {
    const MAX_BYTES: usize = 16;

    #[inline]
    fn new(name: &[u8]) -> Option<FoldedName> {
        if name.len() > FoldedName::MAX_BYTES {
            return None;
        }
        let (head, tail) = if let (Some(head), Some(tail)) = (name.first_chunk::<8>(), name.last_chunk::<8>()) {
            (u64::from_le_bytes(*head), lower_case(u64::from_le_bytes(*tail)))
        } else if let (Some(head), Some(tail)) = (name.first_chunk::<4>(), name.last_chunk::<4>()) {
            (u64::from(u32::from_le_bytes(*head)) | u64::from(u32::from_le_bytes(*tail)) << 32, 0)
        } else {
            (u64::from_le_bytes([*name.first()?, name[name.len() / 2], *name.last()?, 0, 0, 0, 0, 0]), 0)
        };
        Some(FoldedName { head: lower_case(head), tail, len: name.len() as u32 })
    }

    #[inline]
    fn hash(self) -> u64 {
        (self.head ^ self.tail.rotate_left(29) ^ self.len as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// Converts eight packed bytes to ASCII lower case. The additions use only the low seven bits, so no byte carries into
/// the next.
#[inline]
fn lower_case(bytes: u64) -> u64 {
    const ONE_IN_EACH_BYTE: u64 = 0x0101_0101_0101_0101;
    let low = bytes & (0x7f * ONE_IN_EACH_BYTE);
    let from_a = low + (0x80 - b'A' as u64) * ONE_IN_EACH_BYTE;
    let after_z = low + (0x7f - b'Z' as u64) * ONE_IN_EACH_BYTE;
    let upper = (from_a ^ after_z) & !bytes & (0x80 * ONE_IN_EACH_BYTE);
    bytes | (upper >> 2)
}

#[derive(Clone, Copy)]
struct Slot {
    name: FoldedName,
    id: CommandId,
}

/// The hash table of names of up to 16 bytes. The load factor is at most a quarter, which keeps probes short.
struct NameIndex {
    slots: Box<[Option<Slot>]>,
    shift: u32,
}

impl NameIndex {
    fn new(names: &[(Box<[u8]>, CommandId)]) -> NameIndex {
        let size = (names.len() * 4).next_power_of_two().max(4);
        let mut index = NameIndex { slots: vec![None; size].into(), shift: 64 - size.trailing_zeros() };
        for (name, id) in names {
            if let Some(name) = FoldedName::new(name) {
                index.insert(Slot { name, id: *id });
            }
        }
        index
    }

    fn insert(&mut self, slot: Slot) {
        let mut at = (slot.name.hash() >> self.shift) as usize;
        while self.slots[at].is_some() {
            at = (at + 1) & (self.slots.len() - 1);
        }
        self.slots[at] = Some(slot);
    }

    #[inline]
    fn find(&self, name: FoldedName) -> Option<CommandId> {
        let mut at = (name.hash() >> self.shift) as usize;
        while let Some(slot) = self.slots[at] {
            if slot.name == name {
                return Some(slot.id);
            }
            at = (at + 1) & (self.slots.len() - 1);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::OwnedArgs;

    fn full_name(commands: &Commands, args: &[&[u8]]) -> Result<String, String> {
        let args: OwnedArgs = args.iter().collect();
        match commands.resolve(&args.args()) {
            Ok((id, command)) => {
                assert!(std::ptr::eq(command, commands.get(id)));
                Ok(commands.full_name(id).to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    fn resolve(line: &str) -> Result<String, String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        full_name(&Commands::new(), &words)
    }

    #[test]
    fn every_name_is_found_in_any_case() {
        let commands = Commands::new();
        for (i, command) in table::COMMANDS.iter().enumerate() {
            let id = commands.find(command.name.as_bytes()).expect(command.name);
            let mixed: String = command
                .name
                .chars()
                .enumerate()
                .map(|(n, c)| if (n + i) % 2 == 0 { c.to_ascii_uppercase() } else { c })
                .collect();
            assert_eq!(commands.find(mixed.as_bytes()), Some(id));
            assert_eq!(commands.find(command.name.to_uppercase().as_bytes()), Some(id));
            assert_eq!(commands.full_name(id), command.name);
            for sub in command.subcommands {
                let full = format!("{}|{}", command.name, sub.name).to_uppercase();
                let id = commands.find_full(full.as_bytes()).expect(&full);
                assert_eq!(commands.full_name(id), full.to_lowercase());
                assert_eq!(commands.get(id).name, sub.name);
            }
        }
        let subcommands: usize = table::COMMANDS.iter().map(|command| command.subcommands.len()).sum();
        assert_eq!(commands.count(), table::COMMANDS.len() + subcommands);
    }

    #[test]
    fn unknown_names_are_not_found() {
        let commands = Commands::new();
        for name in [
            "",
            "g",
            "ge",
            "gett",
            "get\0",
            "\0get",
            "`et",
            "g\x05t",
            "{et",
            "expire\0",
            "bitfield-ro",
            "a-very-long-name-of-nothing",
        ] {
            assert_eq!(commands.find(name.as_bytes()), None, "{name:?}");
        }
        assert_eq!(commands.find(&[b'G', b'E', b'T' | 0x80]), None);
        for name in ["client|", "client|kill|x", "get|x", "|get"] {
            assert_eq!(commands.find_full(name.as_bytes()), None, "{name:?}");
        }
    }

    #[test]
    fn name_folding_equals_ascii_lowercasing() {
        for byte in 0..=255u8 {
            let name = [byte; 8];
            assert_eq!(lower_case(u64::from_le_bytes(name)), u64::from_le_bytes(name.map(|b| b.to_ascii_lowercase())));
        }
    }

    #[test]
    fn subcommands_and_arity() {
        assert_eq!(resolve("get a").as_deref(), Ok("get"));
        assert_eq!(resolve("Client LIST").as_deref(), Ok("client|list"));
        assert_eq!(resolve("command").as_deref(), Ok("command"));
        assert_eq!(resolve("command docs").as_deref(), Ok("command|docs"));
        let wrong = |name: &str| Err(format!("ERR wrong number of arguments for '{name}' command"));
        assert_eq!(resolve("get"), wrong("get"));
        assert_eq!(resolve("GET a b"), wrong("get"));
        assert_eq!(resolve("client"), wrong("client"));
        assert_eq!(resolve("client KILL"), wrong("client|kill"));
        assert_eq!(resolve("object help x"), wrong("object|help"));
        assert_eq!(resolve("debug"), wrong("debug"));
    }

    #[test]
    fn a_sentinel_offers_only_its_subset_of_commands() {
        let commands = Commands::for_sentinel();
        assert!(commands.find(b"get").is_none() && commands.find(b"sentinel").is_some());
        let client = commands.find(b"client").unwrap();
        let has = |name: &str| commands.subcommands(client).any(|id| commands.get(id).name == name);
        assert!(has("setinfo") && !has("no-touch"));
        assert_eq!(
            full_name(&commands, &[b"client", b"no-touch"]),
            Err("ERR unknown subcommand 'no-touch'. Try CLIENT HELP.".to_owned())
        );
    }

    #[test]
    fn unknown_commands() {
        let error = |text: &str| Err(text.to_owned());
        assert_eq!(resolve("Client LIST2"), error("ERR unknown subcommand 'LIST2'. Try CLIENT HELP."));
        assert_eq!(resolve("FoO"), error("ERR unknown command 'FoO', with args beginning with: "));
        assert_eq!(resolve("foo a b"), error("ERR unknown command 'foo', with args beginning with: 'a' 'b' "));
        let long = "f".repeat(200);
        let cut = "f".repeat(128);
        assert_eq!(
            resolve(&format!("{long} {long} b")),
            Err(format!("ERR unknown command '{cut}', with args beginning with: '{cut}' "))
        );
        assert_eq!(
            resolve(&format!("foo {} {long} k", "h".repeat(100))),
            Err(format!(
                "ERR unknown command 'foo', with args beginning with: '{}' '{}' ",
                "h".repeat(100),
                "f".repeat(25)
            ))
        );
        assert_eq!(
            resolve(&format!("client {long}")),
            Err(format!("ERR unknown subcommand '{cut}'. Try CLIENT HELP."))
        );
        assert_eq!(
            full_name(&Commands::new(), &[b"fo\0o", b"x\xff"]),
            error("ERR unknown command 'fo', with args beginning with: 'x\u{fffd}' ")
        );
    }

    #[test]
    fn errors_do_not_repeat_passwords() {
        let mut commands = Commands::new();
        for name in ["auth", "config"] {
            commands.rename(name.as_bytes(), b"").unwrap();
        }
        let error = |text: &str| Err(text.to_owned());
        assert_eq!(
            full_name(&commands, &[b"AUTH", b"pw"]),
            error("ERR unknown command 'AUTH', with args beginning with: '(redacted)' ")
        );
        assert_eq!(
            full_name(&commands, &[b"config", b"set", b"requirepass", b"pw"]),
            error("ERR unknown command 'config', with args beginning with: 'set' 'requirepass' '(redacted)' ")
        );
    }

    #[test]
    fn renamed_and_disabled_commands() {
        let mut commands = Commands::new();
        let id = commands.find(b"config").unwrap();
        let count = commands.count();
        let long = b"3f9c1a-a-name-that-nobody-can-guess".as_slice();
        assert_eq!(commands.rename(b"CONFIG", long), Ok(()));
        assert_eq!(commands.rename(b"flushall", b""), Ok(()));
        assert_eq!(commands.find(b"config"), None);
        assert_eq!(commands.find(b"FlushAll"), None);
        assert_eq!(commands.find(&long.to_ascii_uppercase()), Some(id));
        assert_eq!(full_name(&commands, &[long, b"get", b"x"]).as_deref(), Ok("config|get"));
        let upper = String::from_utf8_lossy(long).to_uppercase();
        assert_eq!(full_name(&commands, &[long, b"x"]), Err(format!("ERR unknown subcommand 'x'. Try {upper} HELP.")));
        assert_eq!(commands.rename(b"config", b"x"), Err(RenameError::NoSuchCommand));
        assert_eq!(commands.rename(b"get", b"SET"), Err(RenameError::TargetExists));
        assert_eq!(commands.rename(b"get", b"GET"), Ok(()));
        assert_eq!(commands.rename(b"get", b"flushall"), Ok(()));
        assert_eq!(full_name(&commands, &[b"FLUSHALL", b"k"]).as_deref(), Ok("get"));
        assert_eq!(commands.count(), count);
        assert_eq!(commands.named().count(), table::COMMANDS.len() - 1);
    }
}
