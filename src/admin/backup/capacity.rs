//! Whether a primary has room for a restore: for each value, and in memory for all keys.

use std::io::{self, Write};

use super::primaries::Node;
use super::scan::Key;
use super::upload::PAYLOAD_OVERHEAD_BYTES;
use crate::admin::client::{Client, Info, entry, refusal};
use crate::admin::users;
use crate::base::clock::unix_ms;
use crate::base::terminal;
use crate::observe::info::bytes_to_human;
use crate::rdb::{self, Dialect, lzf};
use crate::resp::reply::Reply;
use crate::types::value::Value;
use crate::types::{Encodings, Object};

/// What a key takes beside its name and value. Both are low estimates, so that data that fits is not refused.
const BASALT_KEY_BYTES: u64 = 8;
const PEER_KEY_BYTES: u64 = 24;
/// A warning is printed unless this multiple of the estimate fits.
const SAFE_FACTOR: u64 = 2;
const SIZE_LIMITS: [&str; 3] = ["proto-max-bulk-len", "client-query-buffer-limit", "maxmemory"];
/// The lowest `proto-max-bulk-len`, which is assumed for a node that hides its settings.
const MIN_SIZE_LIMIT_BYTES: u64 = 1 << 20;
/// The directives that keep a collection in a compact encoding, and their defaults.
const PACKING_LIMITS: [(&str, u64); 7] = [
    ("hash-max-listpack-entries", 512),
    ("hash-max-listpack-value", 64),
    ("set-max-intset-entries", 512),
    ("set-max-listpack-entries", 128),
    ("set-max-listpack-value", 64),
    ("zset-max-listpack-entries", 128),
    ("zset-max-listpack-value", 64),
];

/// An estimate of the memory that some keys take.
#[derive(Clone, Copy, Default)]
pub(super) struct Need {
    bytes: u64,
    bytes_without_expiry: u64,
}

impl Need {
    pub(super) fn is_zero(self) -> bool {
        self.bytes == 0
    }

    pub(super) fn add(&mut self, other: Need) {
        self.bytes += other.bytes;
        self.bytes_without_expiry += other.bytes_without_expiry;
    }
}

pub(super) struct Capacity {
    pub node: Node,
    /// In `import-mode` Valkey stores even an expired key, so it cannot be sent one as a trial.
    pub may_be_importing: bool,
    /// Whether the permissions of the tool's user are known to be the same for all keys.
    pub treats_keys_alike: bool,
    /// The lowest limit on the size of a value, and its directive.
    size_limit: Option<(u64, &'static str)>,
    /// `None` without `maxmemory`.
    free_bytes: Option<u64>,
    policy: String,
    /// Whether values may be compressed or moved to an SSD.
    shrinks_values: bool,
    /// Whether larger collections than by default may stay compact.
    packs_more: bool,
}

impl Capacity {
    pub(super) fn ask(node: &Node, client: &mut Client) -> io::Result<Capacity> {
        let info = Info::of(client.run("INFO memory")?)?;
        let used_bytes = info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"));
        // A user without CONFIG gets the node's own error for a long value.
        let mut words = vec!["CONFIG", "GET", "import-mode", "tier-dir", "value-compression"];
        words.extend(SIZE_LIMITS.into_iter().chain(PACKING_LIMITS.map(|(name, _)| name)));
        let config = client.request(&words)?;
        let is_hidden = matches!(config, Reply::Error(_));
        let is_valkey = node.foreign.is_some_and(|server| server.dialect == Dialect::Valkey);
        let setting = |name: &str| entry(&config, name).text();
        let number = |name: &str| setting(name).and_then(|text| text.parse::<u64>().ok());
        let limits = SIZE_LIMITS.into_iter().filter_map(|name| Some((number(name)?, name)));
        let may_shrink = setting("tier-dir") != Some("") || setting("value-compression") == Some("lz4");
        Ok(Capacity {
            node: node.clone(),
            may_be_importing: is_valkey && (is_hidden || setting("import-mode") == Some("yes")),
            treats_keys_alike: users::has_all_keys(client)?,
            size_limit: limits.filter(|(bytes, _)| *bytes > 0).min(),
            free_bytes: Some(info.number("maxmemory")).filter(|max| *max > 0).map(|max| max.saturating_sub(used_bytes)),
            policy: info.get("maxmemory_policy").unwrap_or_default().into(),
            shrinks_values: node.foreign.is_none() && may_shrink,
            packs_more: is_hidden || PACKING_LIMITS.into_iter().any(|(name, default)| number(name) > Some(default)),
        })
    }

    pub(super) fn check_size(&self, key: &Key<'_>) -> io::Result<()> {
        let bytes = key.head.value_bytes + PAYLOAD_OVERHEAD_BYTES;
        match self.size_limit.filter(|(limit, _)| *limit < bytes) {
            Some((_, directive)) => {
                Err(refusal(format!("{}: {} has {bytes} bytes. Raise {directive}", self.node.name, key.label())))
            }
            None => Ok(()),
        }
    }

    /// Whether the key may exceed a size limit. Basalt also applies the limit to a string after decompressing it.
    pub(super) fn may_be_too_long(&self, key: &Key<'_>) -> bool {
        let bytes = key.name.len() as u64 + key.head.value_bytes + PAYLOAD_OVERHEAD_BYTES;
        bytes.saturating_mul(lzf::MAX_EXPANSION) > self.size_limit.map_or(MIN_SIZE_LIMIT_BYTES, |(limit, _)| limit)
    }

    /// A large value counts with its size in the file.
    pub(super) fn need_of(&self, key: &Key<'_>) -> Need {
        if self.free_bytes.is_none() || key.head.expire_at_ms.is_some_and(|at_ms| at_ms <= unix_ms()) {
            return Need::default();
        }
        let decode = |bytes: &[u8]| rdb::decode_value(key.head.kind, bytes, u32::MAX.into(), &Encodings::default());
        let value_bytes = match key.value.map(decode) {
            Some(Ok(Value::Str(bytes) | Value::Packed(_, bytes))) => bytes.len() as u64,
            Some(Ok(Value::Object(_))) if self.packs_more => key.head.value_bytes,
            // A long list may be stored compressed.
            Some(Ok(Value::Object(object))) if matches!(*object, Object::List(_)) => key.head.value_bytes,
            Some(Ok(Value::Object(object))) => object.heap_bytes() as u64,
            Some(Ok(Value::Int(_)) | Err(_)) | None => key.head.value_bytes,
        };
        let overhead = if self.node.foreign.is_some() { PEER_KEY_BYTES } else { BASALT_KEY_BYTES };
        let bytes = overhead + key.name.len() as u64 + value_bytes;
        Need { bytes, bytes_without_expiry: if key.head.expire_at_ms.is_none() { bytes } else { 0 } }
    }

    /// Refuses keys that the node can neither hold nor evict, and warns if they may not fit.
    pub(super) fn check_memory(&self, need: Need) -> io::Result<()> {
        let Some(free) = self.free_bytes.filter(|free| need.bytes * SAFE_FACTOR > *free) else { return Ok(()) };
        let resident_bytes = match self.policy.as_str() {
            _ if self.shrinks_values => 0,
            "noeviction" => need.bytes,
            // A node that has keys may make room by evicting those.
            policy if policy.starts_with("volatile") && self.node.keys == 0 => need.bytes_without_expiry,
            _ => 0,
        };
        let [room, size] = [free, need.bytes].map(bytes_to_human);
        let facts = format!("'{}' has {room} of memory free for about {size} of keys", self.node.name);
        if resident_bytes > free {
            return Err(refusal(format!("{facts}. Raise maxmemory, or add --ignore-memory to try anyway")));
        }
        writeln!(terminal::stderr(), "Warning: {facts}, which may not fit (maxmemory-policy {})", self.policy)
    }
}
