//! The types of `Config`'s fields, and their conversion to and from a `Setting`.
//!
//! Invariants
//! - A directive's kind matches the type of its field. A mismatch panics, and the directive table's test catches it.
//! - Only `Secret::expose` reveals a secret.
//!
//! Does no parsing: a setting is already parsed and validated when it gets here.

use std::ffi::OsString;
use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use super::values::Setting;
pub use crate::base::secret::Secret;
use crate::types::byte_text;

/// A typed field of `Config` that converts to and from a `Setting`.
pub(super) trait Field {
    fn load(&mut self, setting: &Setting);
    fn store(&self) -> Setting;
}

/// Panics because a directive's kind does not match its field's type. The directive table's test catches this mistake.
#[cold]
pub(super) fn kind_mismatch(setting: &Setting) -> ! {
    panic!("the directive's kind does not match its field's type: {setting:?}")
}

impl Field for bool {
    fn load(&mut self, setting: &Setting) {
        let Setting::Flag(flag) = setting else { kind_mismatch(setting) };
        *self = *flag;
    }

    fn store(&self) -> Setting {
        Setting::Flag(*self)
    }
}

impl Field for f64 {
    fn load(&mut self, setting: &Setting) {
        let Setting::Rate(rate) = setting else { kind_mismatch(setting) };
        *self = *rate;
    }

    fn store(&self) -> Setting {
        Setting::Rate(*self)
    }
}

macro_rules! integer_fields {
    ($($type:ty)*) => {$(
        impl Field for $type {
            fn load(&mut self, setting: &Setting) {
                let Setting::Number(number) = setting else { kind_mismatch(setting) };
                *self = <$type>::try_from(*number).unwrap_or_else(|_| kind_mismatch(setting));
            }

            fn store(&self) -> Setting {
                Setting::Number(i128::from(*self))
            }
        }
    )*};
}

integer_fields!(u16 u32 u64 i32 i64);

impl Field for String {
    fn load(&mut self, setting: &Setting) {
        let Setting::Text(text) = setting else { kind_mismatch(setting) };
        self.clone_from(text);
    }

    fn store(&self) -> Setting {
        Setting::Text(self.clone())
    }
}

impl Field for OsString {
    fn load(&mut self, setting: &Setting) {
        let Setting::Text(text) = setting else { kind_mismatch(setting) };
        *self = byte_text::decode_os(text);
    }

    fn store(&self) -> Setting {
        Setting::Text(byte_text::encode(self.as_encoded_bytes()))
    }
}

impl Field for PathBuf {
    fn load(&mut self, setting: &Setting) {
        let Setting::Text(text) = setting else { kind_mismatch(setting) };
        *self = byte_text::decode_os(text).into();
    }

    fn store(&self) -> Setting {
        Setting::Text(byte_text::encode(self.as_os_str().as_encoded_bytes()))
    }
}

impl Field for Secret {
    fn load(&mut self, setting: &Setting) {
        let Setting::Secret(secret) = setting else { kind_mismatch(setting) };
        self.clone_from(secret);
    }

    fn store(&self) -> Setting {
        Setting::Secret(self.clone())
    }
}

impl Field for OutputLimits {
    fn load(&mut self, setting: &Setting) {
        let Setting::Limits(limits) = setting else { kind_mismatch(setting) };
        *self = *limits;
    }

    fn store(&self) -> Setting {
        Setting::Limits(*self)
    }
}

impl Field for Vec<BindAddress> {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        *self = words.iter().map(|word| BindAddress::from_word(word)).collect();
    }

    fn store(&self) -> Setting {
        Setting::Words(self.iter().map(BindAddress::to_string).collect())
    }
}

impl Field for Vec<String> {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        self.clone_from(words);
    }

    fn store(&self) -> Setting {
        Setting::Words(self.clone())
    }
}

impl Field for Vec<f64> {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        *self = words.iter().map(|word| word.parse().unwrap_or_else(|_| kind_mismatch(setting))).collect();
    }

    fn store(&self) -> Setting {
        Setting::Words(self.iter().map(f64::to_string).collect())
    }
}

impl Field for [i32; 3] {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        for (score, word) in self.iter_mut().zip(words) {
            *score = word.parse().unwrap_or_else(|_| kind_mismatch(setting));
        }
    }

    fn store(&self) -> Setting {
        Setting::Words(self.iter().map(i32::to_string).collect())
    }
}

/// The value of `save`. Each point triggers a snapshot after `seconds` if there were at least `changes` changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePoints(pub Vec<SavePoint>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    pub seconds: u64,
    pub changes: u64,
}

impl Field for SavePoints {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        let number = |word: &String| word.parse().unwrap_or_else(|_| kind_mismatch(setting));
        let point = |[seconds, changes]: &[String; 2]| SavePoint { seconds: number(seconds), changes: number(changes) };
        self.0 = words.as_chunks::<2>().0.iter().map(point).collect();
    }

    fn store(&self) -> Setting {
        let words = self.0.iter().flat_map(|point| [point.seconds.to_string(), point.changes.to_string()]);
        Setting::Words(words.collect())
    }
}

/// The words of a `Kind::Choices`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags(Vec<String>);

/// The value of `shutdown-on-sigint` or `shutdown-on-sigterm`: SHUTDOWN options, or `default`.
pub type ShutdownOptions = Flags;

impl Flags {
    pub fn has(&self, word: &str) -> bool {
        self.0.iter().any(|has| has == word)
    }
}

impl Field for Flags {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        self.0.clone_from(words);
    }

    fn store(&self) -> Setting {
        Setting::Words(self.0.clone())
    }
}

/// One address of `bind`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindAddress {
    /// An IP address or host name; `*` is every IPv4 address, `::*` every IPv6 address.
    pub host: String,
    /// Whether the address has a `-` prefix, which means that it is not an error if it is unavailable.
    pub optional: bool,
}

impl BindAddress {
    fn from_word(word: &str) -> BindAddress {
        match word.strip_prefix('-') {
            Some(host) => BindAddress { host: host.to_owned(), optional: true },
            None => BindAddress { host: word.to_owned(), optional: false },
        }
    }

    /// Returns the socket address to listen on. Resolving a host name may block.
    pub fn resolve(&self, port: u16) -> std::io::Result<SocketAddr> {
        let host = match self.host.as_str() {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
        let first = (host, port).to_socket_addrs()?.next();
        first.ok_or_else(|| std::io::Error::new(std::io::ErrorKind::AddrNotAvailable, "the name has no address"))
    }
}

impl fmt::Display for BindAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.optional { "-" } else { "" }, self.host)
    }
}

/// Where the primary of a replica listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryAddress {
    pub host: String,
    pub port: u16,
}

impl Field for Option<PrimaryAddress> {
    fn load(&mut self, setting: &Setting) {
        let Setting::Words(words) = setting else { kind_mismatch(setting) };
        *self = match words.as_slice() {
            [] => None,
            [host, port] => {
                let port = port.parse().unwrap_or_else(|_| kind_mismatch(setting));
                Some(PrimaryAddress { host: host.clone(), port })
            }
            _ => kind_mismatch(setting),
        };
    }

    fn store(&self) -> Setting {
        let words = |address: &PrimaryAddress| vec![address.host.clone(), address.port.to_string()];
        Setting::Words(self.as_ref().map_or_else(Vec::new, words))
    }
}

/// The output buffer size at which a client is disconnected. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    pub hard_bytes: u64,
    /// The soft limit in bytes. A client is disconnected if its output buffer stays above it for more than
    /// `soft_seconds`.
    pub soft_bytes: u64,
    pub soft_seconds: u32,
}

/// `client-output-buffer-limit`, by client class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}

impl OutputLimits {
    pub(super) fn class_mut(&mut self, name: &str) -> Option<&mut OutputLimit> {
        match name.to_ascii_lowercase().as_str() {
            "normal" => Some(&mut self.normal),
            "replica" | "slave" => Some(&mut self.replica),
            "pubsub" => Some(&mut self.pubsub),
            _ => None,
        }
    }

    pub(super) fn show(&self, replica: &str, bytes: impl Fn(u64) -> String) -> Vec<String> {
        let classes = [("normal", self.normal), (replica, self.replica), ("pubsub", self.pubsub)];
        let show = |(name, limit): (&str, OutputLimit)| {
            format!("{name} {} {} {}", bytes(limit.hard_bytes), bytes(limit.soft_bytes), limit.soft_seconds)
        };
        classes.into_iter().map(show).collect()
    }
}

/// Defines an enum whose variants are the values of a `Kind::Choice`.
macro_rules! choice_enum {
    ($(#[$meta:meta])* $name:ident { $first:ident = $first_word:literal, $($variant:ident = $word:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum $name { #[default] $first, $($variant,)* }

        impl $name {
            /// The configuration values, in variant order.
            pub const NAMES: &'static [&'static str] = &[$first_word, $($word,)*];

            /// Parses a configuration value, ignoring case.
            pub fn of(word: &str) -> Option<$name> {
                [$name::$first, $($name::$variant,)*].into_iter().find(|one| one.name().eq_ignore_ascii_case(word))
            }

            /// Returns the value as written in redis.conf.
            pub fn name(self) -> &'static str {
                match self { $name::$first => $first_word, $($name::$variant => $word,)* }
            }
        }

        impl Field for $name {
            fn load(&mut self, setting: &Setting) {
                *self = match setting {
                    Setting::Choice($first_word) => $name::$first,
                    $(Setting::Choice($word) => $name::$variant,)*
                    _ => kind_mismatch(setting),
                };
            }

            fn store(&self) -> Setting {
                Setting::Choice(self.name())
            }
        }
    };
}

choice_enum! {
    /// What happens to keys when `maxmemory` is reached.
    MaxmemoryPolicy {
        VolatileLru = "volatile-lru",
        VolatileLfu = "volatile-lfu",
        VolatileRandom = "volatile-random",
        VolatileTtl = "volatile-ttl",
        VolatileLrm = "volatile-lrm",
        VolatileAdaptive = "volatile-adaptive",
        AllkeysLru = "allkeys-lru",
        AllkeysLfu = "allkeys-lfu",
        AllkeysRandom = "allkeys-random",
        AllkeysLrm = "allkeys-lrm",
        AllkeysAdaptive = "allkeys-adaptive",
        Noeviction = "noeviction",
    }
}

choice_enum! {
    /// How large, cold strings are compressed in memory. `off` and `none` are other spellings of `no`.
    ValueCompression {
        No = "no",
        Lz4 = "lz4",
        Off = "off",
        None = "none",
    }
}

choice_enum! {
    /// The server whose RDB types are written to files.
    RdbDialect {
        Redis = "redis",
        Valkey = "valkey",
    }
}

impl From<RdbDialect> for crate::rdb::Dialect {
    fn from(dialect: RdbDialect) -> Self {
        match dialect {
            RdbDialect::Redis => Self::Redis,
            RdbDialect::Valkey => Self::Valkey,
        }
    }
}

choice_enum! {
    /// When the append-only file is synced to disk.
    AppendFsync {
        Everysec = "everysec",
        Always = "always",
        No = "no",
    }
}

choice_enum! {
    /// The minimum severity of logged messages.
    LogLevel {
        Debug = "debug",
        Verbose = "verbose",
        Notice = "notice",
        Warning = "warning",
        Nothing = "nothing",
    }
}

choice_enum! {
    /// The layout of a log line.
    LogFormat {
        Legacy = "legacy",
        Logfmt = "logfmt",
        Json = "json",
    }
}

choice_enum! {
    /// The form of the time in a log line.
    LogTimestamp {
        Legacy = "legacy",
        Iso8601 = "iso8601",
        Milliseconds = "milliseconds",
    }
}

choice_enum! {
    /// The class of programs under which the system logger files messages.
    SyslogFacility {
        User = "user",
        Local0 = "local0",
        Local1 = "local1",
        Local2 = "local2",
        Local3 = "local3",
        Local4 = "local4",
        Local5 = "local5",
        Local6 = "local6",
        Local7 = "local7",
    }
}

choice_enum! {
    /// Which clients may use a command or change a setting that could harm the machine.
    Permission {
        No = "no",
        Yes = "yes",
        Local = "local",
    }
}

choice_enum! {
    /// The channels that a new user may use.
    ChannelsDefault {
        All = "allchannels",
        Reset = "resetchannels",
    }
}

choice_enum! {
    /// The I/O backend of the executors.
    IoDriver {
        Auto = "auto",
        IoUring = "io_uring",
        Epoll = "epoll",
    }
}

choice_enum! {
    /// The service manager to notify of start-up and shutdown.
    Supervised {
        Upstart = "upstart",
        Systemd = "systemd",
        Auto = "auto",
        No = "no",
    }
}

choice_enum! {
    /// Whether and how `oom-score-adj-values` is used.
    OomScoreAdj {
        No = "no",
        Yes = "yes",
        Relative = "relative",
        Absolute = "absolute",
    }
}

choice_enum! {
    /// How a replica loads a snapshot of its primary. `flush-before-load` is Valkey's name for `flushdb`.
    DisklessLoad {
        Disabled = "disabled",
        OnEmptyDb = "on-empty-db",
        Swapdb = "swapdb",
        Flushdb = "flushdb",
        FlushBeforeLoad = "flush-before-load",
    }
}

choice_enum! {
    /// What a replica does when a replicated command fails.
    PropagationErrors {
        Ignore = "ignore",
        Panic = "panic",
        PanicOnReplicas = "panic-on-replicas",
    }
}

choice_enum! {
    /// Whether TLS clients have to present a certificate.
    TlsAuthClients {
        No = "no",
        Yes = "yes",
        Optional = "optional",
    }
}

choice_enum! {
    /// The field of a client's certificate that names its user.
    TlsUserField {
        CommonName = "CN",
        Uri = "URI",
        Off = "off",
    }
}

choice_enum! {
    /// The type of address that identifies a cluster node to clients.
    EndpointType {
        Ip = "ip",
        Hostname = "hostname",
        Unknown = "unknown-endpoint",
    }
}

choice_enum! {
    /// The policy for moving slots and connections between shards.
    Balance {
        Yes = "yes",
        No = "no",
        Shuffle = "shuffle",
    }
}

choice_enum! {
    /// Whether a group's primary waits for a majority before it acknowledges a write.
    Durability {
        Quorum = "quorum",
        Async = "async",
    }
}
