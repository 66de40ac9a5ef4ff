//! The types of a command table entry. COMMAND and its subcommands, ACL categories, arity errors, key extraction and
//! routing all derive from these fields.

use super::keys::KeyRange;
use super::{Cost, Ctx, Growth, Outcome, modules};
use crate::resp::Args;

/// One command or subcommand.
#[derive(Clone, Copy)]
pub struct Command {
    /// The lower-case name. For a subcommand, only its own word (`set` for `config|set`).
    pub name: &'static str,
    /// Number of arguments, including the command and subcommand names. A negative value is a minimum.
    pub arity: i16,
    pub flags: Flags,
    /// The cost, unless it follows from the flags and keys.
    pub stated_cost: Option<Cost>,
    pub growth: Growth,
    /// Whether the command is [deferrable](Command::deferrable).
    pub is_deferrable: bool,
    pub keys: &'static [KeySpec],
    pub group: Group,
    /// The explicit ACL categories, in addition to those derived from `flags` and `group`.
    pub acl: Acl,
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// The arguments after the name, in the notation of the Redis command pages: `key [NX | XX] [EX seconds | PX
    /// milliseconds]`.
    pub syntax: &'static str,
    pub tips: &'static [&'static str],
    pub deprecated: Option<Deprecated>,
    pub handler: Handler,
    pub subcommands: &'static [Command],
}

/// The version that deprecated a command, and its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deprecated {
    pub since: &'static str,
    pub replaced_by: &'static str,
}

impl Command {
    /// Creates a command without flags, keys or documentation. The table adds them with the builder methods.
    pub const fn new(name: &'static str, arity: i16, group: Group, handler: Handler) -> Command {
        Command {
            name,
            arity,
            flags: Flags::NONE,
            stated_cost: None,
            growth: Growth::Carried,
            is_deferrable: false,
            keys: &[],
            group,
            acl: Acl::NONE,
            since: "",
            complexity: "",
            summary: "",
            syntax: "",
            tips: &[],
            deprecated: None,
            handler,
            subcommands: &[],
        }
    }

    pub const fn about(mut self, since: &'static str, complexity: &'static str, summary: &'static str) -> Command {
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self
    }

    pub const fn syntax(mut self, syntax: &'static str) -> Command {
        self.syntax = syntax;
        self
    }

    /// Returns whether the reply may reveal keyspace data to a client.
    pub fn may_reveal_data(&self) -> bool {
        self.flags.has(Flags::READONLY) || self.flags.has(Flags::WRITE)
    }

    /// Adds `flags` to those set before.
    pub const fn flags(mut self, flags: Flags) -> Command {
        self.flags = self.flags.or(flags);
        self
    }

    /// Sets the key specifications. Routing reads their fixed positions unchecked, so the table does not compile unless
    /// the arity covers them.
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Command {
        let mut i = 0;
        while i < keys.len() {
            assert!(keys[i].min_arg_count() <= self.arity.unsigned_abs(), "the arity admits a call without its keys");
            i += 1;
        }
        self.keys = keys;
        self
    }

    pub const fn acl(mut self, acl: Acl) -> Command {
        self.acl = acl;
        self
    }

    pub const fn tips(mut self, tips: &'static [&'static str]) -> Command {
        self.tips = tips;
        self
    }

    pub const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Command {
        self.deprecated = Some(Deprecated { since, replaced_by });
        self
    }

    pub const fn subcommands(mut self, subcommands: &'static [Command]) -> Command {
        self.subcommands = subcommands;
        self
    }

    /// Returns whether `count` arguments, including the names, satisfy the arity.
    #[inline]
    pub const fn accepts_arg_count(&self, count: usize) -> bool {
        if self.arity >= 0 { count == self.arity as usize } else { count >= self.arity.unsigned_abs() as usize }
    }

    /// Returns whether `args` satisfy the arity, or exceed it by an option that Valkey 9.2 has added. The table keeps
    /// Redis's arity for these commands, so that any other extra argument fails as in Redis.
    #[inline]
    pub(crate) fn accepts(&self, args: &Args<'_>) -> bool {
        self.accepts_arg_count(args.len()) || self.has_added_option(args)
    }

    #[cold]
    fn has_added_option(&self, args: &Args<'_>) -> bool {
        const ADDED_OPTIONS: [(&str, &str); 2] = [("move", "replace"), ("sismember", "xx")];
        let is_added = |(name, option): &(&str, &str)| self.name == *name && args.len() == 4 && args.is(3, option);
        ADDED_OPTIONS.iter().any(is_added)
    }

    /// Returns all ACL categories: the explicit ones and those derived from flags and group.
    pub const fn categories(&self) -> Acl {
        let mut acl = self.acl;
        // Redis derives neither category for a module's command, so a rule such as `-@slow` does not cover it.
        if self.group.module().is_none() {
            acl = acl.or(if self.flags.has(Flags::FAST) { Acl::FAST } else { Acl::SLOW });
        }
        let derived = [
            (Flags::WRITE, Acl::WRITE),
            (Flags::READONLY, Acl::READ),
            (Flags::ADMIN, Acl::ADMIN.or(Acl::DANGEROUS)),
            (Flags::PUBSUB, Acl::PUBSUB),
            (Flags::BLOCKING, Acl::BLOCKING),
        ];
        let mut i = 0;
        while i < derived.len() {
            if self.flags.has(derived[i].0) {
                acl = acl.or(derived[i].1);
            }
            i += 1;
        }
        if let Handler::Container = self.handler {
            return acl;
        }
        match self.group {
            Group::String => acl.or(Acl::STRING),
            Group::Bitmap => acl.or(Acl::BITMAP),
            Group::Hash => acl.or(Acl::HASH),
            Group::List => acl.or(Acl::LIST),
            Group::Set => acl.or(Acl::SET),
            Group::SortedSet => acl.or(Acl::SORTED_SET),
            Group::Stream => acl.or(Acl::STREAM),
            Group::Geo => acl.or(Acl::GEO),
            Group::HyperLogLog => acl.or(Acl::HYPERLOGLOG),
            Group::Json => acl.or(Acl::JSON),
            Group::Bloom => acl.or(Acl::BLOOM),
            Group::Scripting => acl.or(Acl::SCRIPTING).without(Acl::READ),
            Group::Transactions => acl.or(Acl::TRANSACTION),
            Group::Generic | Group::Connection | Group::Server | Group::Cluster | Group::PubSub | Group::Sentinel => {
                acl
            }
        }
    }

    /// Returns the first key, last key and step that COMMAND INFO reports for clients that predate key specifications.
    /// Adjacent key ranges are merged. All three values are zero if no key has a fixed position. A negative last key
    /// counts from the end.
    pub const fn legacy_key_range(&self) -> (i64, i64, i64) {
        let (mut first, mut last, mut step) = (0, 0, 0);
        let mut i = 0;
        while i < self.keys.len() {
            if let BeginSearch::Index(index) = self.keys[i].begin
                && let FindKeys::Range { last: relative, step: every, .. } = self.keys[i].find
            {
                let index = index as i64;
                let end = if relative >= 0 { index + relative as i64 } else { relative as i64 };
                if step == 0 {
                    (first, last, step) = (index, end, every as i64);
                } else if step == 1 && every == 1 && last == index - 1 {
                    last = end;
                }
            }
            i += 1;
        }
        (first, last, step)
    }
}

/// How a command is executed.
#[derive(Clone, Copy)]
pub enum Handler {
    /// A function that runs to completion over the keys it names, on the shard that owns them.
    Data(fn(&mut Ctx<'_>, &Args<'_>) -> Outcome),
    /// A command that involves the connection, several shards or the whole server. `shard/` implements it.
    Server(Server),
    /// A command that only groups subcommands.
    Container,
}

/// The commands that are not plain functions over keys. `shard/` has one function for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    // Connection commands.
    Auth,
    Client,
    Echo,
    Hello,
    Ping,
    Quit,
    Reset,
    Select,
    // Transaction commands.
    Discard,
    Exec,
    Multi,
    Unwatch,
    Watch,
    // Scripting commands.
    Eval,
    EvalSha,
    Fcall,
    Function,
    Script,
    // Pub/sub commands.
    Psubscribe,
    PubSub,
    Publish,
    Punsubscribe,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Unsubscribe,
    // Commands that involve several shards.
    ClusterScan,
    DbSize,
    FlushAll,
    FlushDb,
    Keys,
    Migrate,
    RandomKey,
    Scan,
    SwapDb,
    // Server administration commands.
    Acl,
    BgRewriteAof,
    BgSave,
    Cluster,
    Command,
    CommandLog,
    Config,
    Debug,
    Failover,
    Group,
    HotKeys,
    Info,
    LastSave,
    Latency,
    Lolwut,
    Memory,
    Modules,
    Monitor,
    Psync,
    ReplConf,
    ReplicaOf,
    Role,
    Save,
    Sentinel,
    Shutdown,
    SlotMigration,
    SlowLog,
    Time,
    TrimSlots,
    Wait,
    WaitAof,
}

/// A set of command flags, named as in COMMAND INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u32);

impl Flags {
    pub const NONE: Flags = Flags(0);
    pub const WRITE: Flags = Flags(1);
    pub const READONLY: Flags = Flags(1 << 1);
    pub const DENYOOM: Flags = Flags(1 << 2);
    pub const ADMIN: Flags = Flags(1 << 3);
    pub const NOSCRIPT: Flags = Flags(1 << 4);
    pub const LOADING: Flags = Flags(1 << 5);
    pub const STALE: Flags = Flags(1 << 6);
    pub const SKIP_MONITOR: Flags = Flags(1 << 7);
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 8);
    pub const ASKING: Flags = Flags(1 << 9);
    pub const FAST: Flags = Flags(1 << 10);
    pub const NO_AUTH: Flags = Flags(1 << 11);
    pub const MAY_REPLICATE: Flags = Flags(1 << 12);
    pub const MOVABLEKEYS: Flags = Flags(1 << 13);
    pub const ALLOW_BUSY: Flags = Flags(1 << 14);
    pub const PUBSUB: Flags = Flags(1 << 15);
    pub const BLOCKING: Flags = Flags(1 << 16);
    pub const NO_MULTI: Flags = Flags(1 << 17);
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 18);
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 19);
    /// Marks a command that belongs to a module in Redis.
    pub const MODULE: Flags = Flags(1 << 20);
    /// Marks a command that is meant for the server's developers. COMMAND DOCS shows it as `syscmd`, and COMMAND INFO
    /// omits it.
    pub const SYSCMD: Flags = Flags(1 << 29);
    /// The command waits until all earlier commands on its connection have replied. This flag is specific to Basalt,
    /// and COMMAND INFO omits it.
    pub const BARRIER: Flags = Flags(1 << 30);

    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }

    /// Returns the names that COMMAND INFO prints, in its order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| *name)
    }
}

/// The flag names that COMMAND INFO prints. `may_replicate` is deliberately missing, because Redis does not print it.
const FLAG_NAMES: &[(Flags, &str)] = &[
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::MODULE, "module"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::ASKING, "asking"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::MOVABLEKEYS, "movablekeys"),
    (Flags::ALLOW_BUSY, "allow_busy"),
];

impl std::ops::BitOr for Flags {
    type Output = Flags;
    fn bitor(self, other: Flags) -> Flags {
        self.or(other)
    }
}

/// A set of ACL categories. `Command::acl` holds the explicit ones, `Command::categories` derives the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acl(pub u32);

impl Acl {
    pub const NONE: Acl = Acl(0);
    pub const ALL: Acl = Acl(u32::MAX);
    pub const KEYSPACE: Acl = Acl(1);
    pub const DANGEROUS: Acl = Acl(1 << 1);
    pub const CONNECTION: Acl = Acl(1 << 2);
    pub const ADMIN: Acl = Acl(1 << 3);
    pub const READ: Acl = Acl(1 << 4);
    pub const WRITE: Acl = Acl(1 << 5);
    pub const STRING: Acl = Acl(1 << 6);
    pub const BITMAP: Acl = Acl(1 << 7);
    pub const PUBSUB: Acl = Acl(1 << 8);
    pub const FAST: Acl = Acl(1 << 9);
    pub const SLOW: Acl = Acl(1 << 10);
    pub const BLOCKING: Acl = Acl(1 << 11);
    pub const TRANSACTION: Acl = Acl(1 << 12);
    pub const SET: Acl = Acl(1 << 13);
    pub const SORTED_SET: Acl = Acl(1 << 14);
    pub const LIST: Acl = Acl(1 << 15);
    pub const HASH: Acl = Acl(1 << 16);
    pub const HYPERLOGLOG: Acl = Acl(1 << 17);
    pub const GEO: Acl = Acl(1 << 18);
    pub const STREAM: Acl = Acl(1 << 19);
    pub const SCRIPTING: Acl = Acl(1 << 20);
    pub const JSON: Acl = Acl(1 << 21);
    pub const BLOOM: Acl = Acl(1 << 22);

    pub const fn without(self, other: Acl) -> Acl {
        Acl(self.0 & !other.0)
    }

    pub const fn or(self, other: Acl) -> Acl {
        Acl(self.0 | other.0)
    }

    pub const fn has(self, other: Acl) -> bool {
        self.0 & other.0 == other.0
    }

    /// Finds a category by its name without `@`, ignoring case.
    pub fn by_name(name: &[u8]) -> Option<Acl> {
        ACL_NAMES.iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(acl, _)| *acl)
    }

    /// Returns the names without `@`, in the order that COMMAND INFO prints them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        ACL_NAMES.iter().filter(move |(acl, _)| self.has(*acl)).map(|(_, name)| *name)
    }
}

const ACL_NAMES: &[(Acl, &str)] = &[
    (Acl::KEYSPACE, "keyspace"),
    (Acl::READ, "read"),
    (Acl::WRITE, "write"),
    (Acl::SET, "set"),
    (Acl::SORTED_SET, "sortedset"),
    (Acl::LIST, "list"),
    (Acl::HASH, "hash"),
    (Acl::STRING, "string"),
    (Acl::BITMAP, "bitmap"),
    (Acl::HYPERLOGLOG, "hyperloglog"),
    (Acl::GEO, "geo"),
    (Acl::STREAM, "stream"),
    (Acl::PUBSUB, "pubsub"),
    (Acl::ADMIN, "admin"),
    (Acl::FAST, "fast"),
    (Acl::SLOW, "slow"),
    (Acl::BLOCKING, "blocking"),
    (Acl::DANGEROUS, "dangerous"),
    (Acl::CONNECTION, "connection"),
    (Acl::TRANSACTION, "transaction"),
    (Acl::SCRIPTING, "scripting"),
    (Acl::JSON, "json"),
    (Acl::BLOOM, "bloom"),
];

/// The documentation group of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Generic,
    String,
    Bitmap,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Geo,
    HyperLogLog,
    Json,
    Bloom,
    Connection,
    Transactions,
    Scripting,
    Server,
    Cluster,
    PubSub,
    Sentinel,
}

impl Group {
    /// Returns the name of the module that has these commands in Redis.
    pub const fn module(self) -> Option<&'static str> {
        match self {
            Group::Json => Some(modules::JSON),
            Group::Bloom => Some(modules::BLOOM),
            _ => None,
        }
    }

    /// Returns the name that COMMAND DOCS prints.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Bitmap => "bitmap",
            Group::Hash => "hash",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::Geo => "geo",
            Group::HyperLogLog => "hyperloglog",
            Group::Json => "json",
            Group::Bloom => "bloom",
            Group::Connection => "connection",
            Group::Scripting => "scripting",
            Group::Transactions => "transactions",
            Group::Server => "server",
            Group::Cluster => "cluster",
            Group::PubSub => "pubsub",
            Group::Sentinel => "sentinel",
        }
    }
}

/// A key specification, as in COMMAND INFO: the position of a command's keys.
#[derive(Clone, Copy)]
pub struct KeySpec {
    pub begin: BeginSearch,
    pub find: FindKeys,
    pub access: KeyAccess,
    /// The `notes` field of COMMAND INFO.
    pub notes: Option<&'static str>,
    /// The function that finds keys that follow an option, such as STORE. The command's handler uses the same function.
    /// The plain keyword search that COMMAND INFO describes would mistake a key or member named `store` for the option.
    pub parser: Option<KeyParser>,
}

/// A function that returns the keys named in a call's options, or `None` if there are none.
pub type KeyParser = fn(&Args<'_>) -> Option<KeyRange>;

impl KeySpec {
    /// The key at argument `index`.
    pub const fn one(index: u8, access: KeyAccess) -> KeySpec {
        KeySpec::range(index, 0, 1, access)
    }

    /// Returns a specification for every `step`-th argument from `first` to `last`. [`FindKeys::Range`] explains how
    /// `last` is counted.
    pub const fn range(first: u8, last: i8, step: u8, access: KeyAccess) -> KeySpec {
        KeySpec::new(BeginSearch::Index(first), FindKeys::Range { last, step, limit: 0 }, access)
    }

    /// A key count at argument `count`, followed by that many keys.
    pub const fn counted(count: u8, access: KeyAccess) -> KeySpec {
        KeySpec::new(BeginSearch::Index(count), FindKeys::Counted { count: 0, first: 1, step: 1 }, access)
    }

    pub const fn new(begin: BeginSearch, find: FindKeys, access: KeyAccess) -> KeySpec {
        KeySpec { begin, find, access, notes: None, parser: None }
    }

    /// Sets the parser for keys that follow an option. The rest of the specification is then only used for COMMAND
    /// INFO.
    pub const fn found_by(mut self, parser: KeyParser) -> KeySpec {
        self.parser = Some(parser);
        self
    }

    /// Returns how many arguments a call needs to reach the keys, or the key count, at a fixed position.
    const fn min_arg_count(&self) -> u16 {
        let BeginSearch::Index(index) = self.begin else { return 0 };
        let from_index = match self.find {
            // An open-ended range may be empty, unless it holds the command's first key.
            FindKeys::Range { last: -1, .. } if index > 1 || self.access.has(KeyAccess::NOT_KEY) => 0,
            FindKeys::Range { last: last @ ..0, .. } => last.unsigned_abs(),
            FindKeys::Range { last, .. } => last.unsigned_abs() + 1,
            FindKeys::Counted { count, .. } => count + 1,
            FindKeys::Unknown => 0,
        };
        index as u16 + from_index as u16
    }

    pub const fn notes(mut self, notes: &'static str) -> KeySpec {
        self.notes = Some(notes);
        self
    }
}

#[derive(Clone, Copy)]
pub enum BeginSearch {
    /// At this argument index.
    Index(u8),
    /// After this keyword, searching from this argument index. A negative index searches backwards from the end.
    Keyword(&'static str, i8),
    /// The position cannot be derived from the arguments, or cannot be expressed in these terms.
    Unknown,
}

#[derive(Clone, Copy)]
pub enum FindKeys {
    /// The keys are every `step`-th argument up to `last`. A non-negative `last` is relative to the first key, and a
    /// negative `last` counts from the end of the arguments. As in Redis, a `limit` above 1 means that only the first
    /// 1/`limit` of the remaining arguments are keys (2 for XREAD).
    Range {
        last: i8,
        step: u8,
        limit: u8,
    },
    /// The argument at offset `count` holds the number of keys, and the first key is at offset `first`. Both offsets
    /// are relative to the argument that [`BeginSearch`] finds. The keys are `step` arguments apart.
    Counted {
        count: u8,
        first: u8,
        step: u8,
    },
    Unknown,
}

/// Flags that describe how a command accesses its keys, named as in COMMAND INFO (`RO access`, ...).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyAccess(pub u16);

impl KeyAccess {
    pub const RO: KeyAccess = KeyAccess(1);
    pub const RW: KeyAccess = KeyAccess(1 << 1);
    pub const OW: KeyAccess = KeyAccess(1 << 2);
    pub const RM: KeyAccess = KeyAccess(1 << 3);
    pub const ACCESS: KeyAccess = KeyAccess(1 << 4);
    pub const UPDATE: KeyAccess = KeyAccess(1 << 5);
    pub const INSERT: KeyAccess = KeyAccess(1 << 6);
    pub const DELETE: KeyAccess = KeyAccess(1 << 7);
    pub const VARIABLE_FLAGS: KeyAccess = KeyAccess(1 << 8);
    /// The argument is not a key, but is routed by hash slot like one (a sharded pub/sub channel).
    pub const NOT_KEY: KeyAccess = KeyAccess(1 << 9);
    /// The command modifies the value, whatever the other flags say. XREADGROUP needs this flag, because Redis declares
    /// its keys as read-only. The flag is specific to Basalt, and COMMAND INFO omits it.
    pub const CHANGED: KeyAccess = KeyAccess(1 << 10);
    /// The key specification is incomplete: a client that relies on it alone may miss keys.
    pub const INCOMPLETE: KeyAccess = KeyAccess(1 << 11);

    pub const fn or(self, other: KeyAccess) -> KeyAccess {
        KeyAccess(self.0 | other.0)
    }

    pub const fn has(self, other: KeyAccess) -> bool {
        self.0 & other.0 == other.0
    }
    /// Returns the names that COMMAND INFO and COMMAND GETKEYSANDFLAGS print, in their order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        ACCESS_NAMES.iter().filter(move |(access, _)| self.has(*access)).map(|(_, name)| *name)
    }
}

const ACCESS_NAMES: &[(KeyAccess, &str)] = &[
    (KeyAccess::RO, "RO"),
    (KeyAccess::RW, "RW"),
    (KeyAccess::OW, "OW"),
    (KeyAccess::RM, "RM"),
    (KeyAccess::ACCESS, "access"),
    (KeyAccess::UPDATE, "update"),
    (KeyAccess::INSERT, "insert"),
    (KeyAccess::DELETE, "delete"),
    (KeyAccess::NOT_KEY, "not_key"),
    (KeyAccess::INCOMPLETE, "incomplete"),
    (KeyAccess::VARIABLE_FLAGS, "variable_flags"),
];
