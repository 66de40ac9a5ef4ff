//! A snapshot of a connection's state, and its line in CLIENT LIST.

use super::proto_number;
use crate::commands::Error;
use crate::commands::error::c_string;
use crate::resp::Proto;

/// A set of client flags, as CLIENT LIST's `flags=` shows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientFlags(u32);

impl ClientFlags {
    pub(crate) const NONE: ClientFlags = ClientFlags(0);
    pub(crate) const MONITOR: ClientFlags = ClientFlags(1);
    pub(crate) const REPLICA: ClientFlags = ClientFlags(1 << 1);
    pub(crate) const MASTER: ClientFlags = ClientFlags(1 << 2);
    pub(crate) const PUBSUB: ClientFlags = ClientFlags(1 << 3);
    pub(crate) const MULTI: ClientFlags = ClientFlags(1 << 4);
    pub(crate) const BLOCKED: ClientFlags = ClientFlags(1 << 5);
    pub(crate) const TRACKING: ClientFlags = ClientFlags(1 << 6);
    pub(crate) const TRACKING_BROKEN_REDIRECT: ClientFlags = ClientFlags(1 << 7);
    pub(crate) const TRACKING_BROADCAST: ClientFlags = ClientFlags(1 << 8);
    /// A watched key has changed.
    pub(crate) const DIRTY_WATCH: ClientFlags = ClientFlags(1 << 9);
    pub(crate) const CLOSE_AFTER_REPLY: ClientFlags = ClientFlags(1 << 10);
    pub(crate) const UNBLOCKED: ClientFlags = ClientFlags(1 << 11);
    pub(crate) const CLOSE_NOW: ClientFlags = ClientFlags(1 << 12);
    pub(crate) const UNIX_SOCKET: ClientFlags = ClientFlags(1 << 13);
    /// The client has sent READONLY.
    pub(crate) const READONLY: ClientFlags = ClientFlags(1 << 14);
    pub(crate) const NO_EVICT: ClientFlags = ClientFlags(1 << 15);
    pub(crate) const NO_TOUCH: ClientFlags = ClientFlags(1 << 16);
    pub(crate) const IMPORT_SOURCE: ClientFlags = ClientFlags(1 << 17);

    /// The flag letters, in the order in which CLIENT LIST prints them.
    const LETTERS: [(ClientFlags, char); 18] = [
        (ClientFlags::MONITOR, 'O'),
        (ClientFlags::REPLICA, 'S'),
        (ClientFlags::MASTER, 'M'),
        (ClientFlags::PUBSUB, 'P'),
        (ClientFlags::MULTI, 'x'),
        (ClientFlags::BLOCKED, 'b'),
        (ClientFlags::TRACKING, 't'),
        (ClientFlags::TRACKING_BROKEN_REDIRECT, 'R'),
        (ClientFlags::TRACKING_BROADCAST, 'B'),
        (ClientFlags::DIRTY_WATCH, 'd'),
        (ClientFlags::CLOSE_AFTER_REPLY, 'c'),
        (ClientFlags::UNBLOCKED, 'u'),
        (ClientFlags::CLOSE_NOW, 'A'),
        (ClientFlags::UNIX_SOCKET, 'U'),
        (ClientFlags::READONLY, 'r'),
        (ClientFlags::NO_EVICT, 'e'),
        (ClientFlags::NO_TOUCH, 'T'),
        (ClientFlags::IMPORT_SOURCE, 'I'),
    ];

    pub(crate) const fn has(self, other: ClientFlags) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) const fn with(self, other: ClientFlags) -> ClientFlags {
        ClientFlags(self.0 | other.0)
    }

    /// Returns whether [`ClientFlags::letters`] can produce `letter`.
    pub(super) fn is_letter(letter: u8) -> bool {
        letter == b'N' || Self::LETTERS.iter().any(|(_, known)| *known == char::from(letter))
    }

    /// Returns the flag letters, or `N` if no flag is set.
    pub(crate) fn letters(self) -> String {
        // A MONITOR client also has the REPLICA flag, but CLIENT LIST omits the replica letter for it.
        let shown =
            |flag: ClientFlags| self.has(flag) && !(flag == ClientFlags::REPLICA && self.has(ClientFlags::MONITOR));
        let letters: String = Self::LETTERS.iter().filter(|(flag, _)| shown(*flag)).map(|(_, letter)| letter).collect();
        if letters.is_empty() { "N".into() } else { letters }
    }

    /// Returns the client's type for CLIENT LIST TYPE and CLIENT KILL TYPE. A monitor is a normal client.
    pub(crate) fn client_type(self) -> ClientType {
        if self.has(ClientFlags::MASTER) {
            ClientType::Master
        } else if self.has(ClientFlags::REPLICA) && !self.has(ClientFlags::MONITOR) {
            ClientType::Replica
        } else if self.has(ClientFlags::PUBSUB) {
            ClientType::PubSub
        } else {
            ClientType::Normal
        }
    }
}

/// The client types that the TYPE filter accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientType {
    Normal,
    Master,
    Replica,
    PubSub,
}

impl ClientType {
    pub(super) fn parse(name: &[u8]) -> Result<ClientType, Error> {
        let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
        if is("normal") {
            Ok(ClientType::Normal)
        } else if is("master") || is("primary") {
            Ok(ClientType::Master)
        } else if is("replica") || is("slave") {
            Ok(ClientType::Replica)
        } else if is("pubsub") {
            Ok(ClientType::PubSub)
        } else {
            Err(Error::concat(&[b"ERR Unknown client type '", c_string(name), b"'"]))
        }
    }
}

/// The I/O events that a connection waits for: the `events=` field of CLIENT LIST.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Events {
    pub read: bool,
    pub write: bool,
}

/// A snapshot of one connection. Sizes are in bytes, times in seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientInfo {
    pub id: u64,
    /// `ip:port`, or `path:0` for a Unix socket.
    pub addr: String,
    pub laddr: String,
    pub fd: i32,
    pub name: String,
    pub age: u64,
    pub idle: u64,
    pub flags: ClientFlags,
    /// Whether the client has sent CLIENT CAPA redirect.
    pub follows_redirects: bool,
    pub db: usize,
    pub subscriptions: usize,
    pub pattern_subscriptions: usize,
    pub shard_subscriptions: usize,
    /// Commands queued since MULTI; None outside of a transaction.
    pub multi: Option<usize>,
    /// The number of watched keys.
    pub watch: usize,
    pub query_buffer: usize,
    pub query_buffer_free: usize,
    pub argv_memory: usize,
    pub multi_memory: usize,
    pub reply_buffer_size: usize,
    pub reply_buffer_peak: usize,
    pub output_buffer: usize,
    /// The number of large values and lazily generated reply parts that the output buffer references instead of copying
    /// (`oll=` in CLIENT LIST).
    pub output_list: usize,
    pub output_memory: usize,
    pub total_memory: usize,
    pub events: Events,
    /// Full name of the last command (`client|list`); None before the first.
    pub command: Option<String>,
    /// The name of the authenticated user, or `None` before authentication.
    pub user: Option<String>,
    /// ID of the client that receives the invalidation messages, while tracking is on.
    pub redirect: Option<i64>,
    pub proto: Proto,
    pub lib_name: String,
    pub lib_ver: String,
    /// The total number of bytes received over the connection's lifetime.
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub commands: u64,
    /// The shard that owns the connection.
    pub shard: usize,
}

impl ClientInfo {
    /// Returns the letters of the `capa=` field.
    pub(super) fn capabilities(&self) -> &'static str {
        if self.follows_redirects { "r" } else { "" }
    }

    /// Appends this client's line for CLIENT LIST or CLIENT INFO, including the line break. The line has the fields of
    /// Valkey 9, followed by `shard=`.
    pub(crate) fn write_line(&self, text: &mut String) {
        let events = match (self.events.read, self.events.write) {
            (true, true) => "rw",
            (true, false) => "r",
            (false, true) => "w",
            (false, false) => "",
        };
        push_number(text, "id=", self.id);
        push_text(text, " addr=", &self.addr);
        push_text(text, " laddr=", &self.laddr);
        push_number(text, " fd=", self.fd);
        push_text(text, " name=", &self.name);
        push_number(text, " age=", self.age);
        push_number(text, " idle=", self.idle);
        push_text(text, " flags=", &self.flags.letters());
        push_text(text, " capa=", self.capabilities());
        push_number(text, " db=", self.db);
        push_number(text, " sub=", self.subscriptions);
        push_number(text, " psub=", self.pattern_subscriptions);
        push_number(text, " ssub=", self.shard_subscriptions);
        push_number(text, " multi=", self.multi.map_or(-1, |queued| queued as i64));
        push_number(text, " watch=", self.watch);
        push_number(text, " qbuf=", self.query_buffer);
        push_number(text, " qbuf-free=", self.query_buffer_free);
        push_number(text, " argv-mem=", self.argv_memory);
        push_number(text, " multi-mem=", self.multi_memory);
        push_number(text, " rbs=", self.reply_buffer_size);
        push_number(text, " rbp=", self.reply_buffer_peak);
        push_number(text, " obl=", self.output_buffer);
        push_number(text, " oll=", self.output_list);
        push_number(text, " omem=", self.output_memory);
        push_number(text, " tot-mem=", self.total_memory);
        push_text(text, " events=", events);
        push_text(text, " cmd=", self.command.as_deref().unwrap_or("NULL"));
        push_text(text, " user=", self.user.as_deref().unwrap_or("(superuser)"));
        push_number(text, " redir=", self.redirect.unwrap_or(-1));
        push_number(text, " resp=", proto_number(self.proto));
        push_text(text, " lib-name=", &self.lib_name);
        push_text(text, " lib-ver=", &self.lib_ver);
        push_number(text, " tot-net-in=", self.received_bytes);
        push_number(text, " tot-net-out=", self.sent_bytes);
        push_number(text, " tot-cmds=", self.commands);
        push_number(text, " shard=", self.shard);
        text.push('\n');
    }
}

#[inline]
fn push_text(line: &mut String, label: &str, value: &str) {
    line.push_str(label);
    line.push_str(value);
}

#[inline]
fn push_number(line: &mut String, label: &str, value: impl itoa::Integer) {
    push_text(line, label, itoa::Buffer::new().format(value));
}
