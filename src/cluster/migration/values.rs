//! Serialises keys as the commands that recreate them on the migration target.
//!
//! A string becomes SET and a small collection RESTORE. A large collection is sent in pieces, so that neither node
//! stalls. Only RESTORE carries the idle time or frequency of a key, so a string that has one uses it too.

use super::json::{self, Written};
use crate::journal::log::LogBatch;
use crate::keyspace::Exported;
use crate::rdb::{self, Access, Compression};
use crate::resp::{DoubleText, OwnedArgs};
use crate::types::Object;
use crate::types::bloom::{Bloom, HEADER_ITERATOR};
use crate::types::hash::{Hash, compact};
use crate::types::json::Pieces;
use crate::types::list::Side;
use crate::types::value::{Kind, StrRef, ValueRef};
use crate::types::zset::compact::keeps;

/// The number of elements per command.
const PIECE_ELEMENTS: usize = 128;
/// A ZADD with this many elements creates the full encoding at once. The compact one would drop the sign of -0.
const FULL_ZSET_ELEMENTS: usize = 2048;
/// The bytes of a Bloom filter per command.
const PIECE_BYTES: usize = 64 << 10;
/// The payload of a longer string could exceed the `proto-max-bulk-len` of the target.
const MAX_RESTORED_STRING_BYTES: usize = 1_000_000;

/// Appends the commands for one key. A large value is returned instead, to be written in pieces.
pub(super) fn write_key(out: &mut LogBatch, exported: Exported<'_>) -> Option<CollectionSnapshot> {
    let Exported { db, key, value, expire_at_ms, access } = exported;
    let freeze =
        |object: Object| CollectionSnapshot { db, key: key.into(), object, expire_at_ms, cursor: 0, pieces: None };
    let mut set = |text: &[u8]| match expire_at_ms {
        _ if access != Access::Unknown && text.len() <= MAX_RESTORED_STRING_BYTES => {
            write_restore(out, Exported { value: ValueRef::Str(StrRef::Inline(text)), ..exported })
        }
        None => out.words(db, &[b"SET", key, text]),
        Some(at_ms) => {
            out.words(db, &[b"SET", key, text, b"PXAT", itoa::Buffer::new().format(at_ms.max(1)).as_bytes()])
        }
    };
    match value {
        ValueRef::Str(StrRef::Int(number)) => set(itoa::Buffer::new().format(number).as_bytes()),
        ValueRef::Str(StrRef::Inline(text)) => set(text),
        ValueRef::Str(StrRef::Shared(text)) => set(text),
        ValueRef::Compressed(text) => text.with_plain(set),
        ValueRef::Object(object) if rdb::is_large(object) => return Some(freeze(object.clone())),
        // Send a hash with expiring fields as commands. Redis and Valkey use different RDB types for such a hash, but
        // accept the same commands.
        ValueRef::Object(object @ Object::Hash(hash)) if hash.earliest_expiry().is_some() => {
            freeze(object.clone()).write_all(out)
        }
        ValueRef::Packed(Kind::Hash, bytes) if compact::earliest_expiry(bytes).is_some() => {
            freeze(Object::Hash(Hash::from_compact(bytes))).write_all(out);
        }
        ValueRef::Packed(..) | ValueRef::Object(_) => write_restore(out, exported),
    }
    None
}

pub(crate) fn write_restore(out: &mut LogBatch, Exported { db, key, value, expire_at_ms, access }: Exported<'_>) {
    let payload = rdb::dump_exactly(value, Compression::None);
    let (mut expiry, mut digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    let expiry = expiry.format(expire_at_ms.map_or(0, |at_ms| at_ms.max(1))).as_bytes();
    let (name, number) = access.restore_option().unwrap_or_default();
    let words: [&[u8]; 8] =
        [b"RESTORE", key, expiry, &payload, b"REPLACE", b"ABSTTL", name.as_bytes(), digits.format(number).as_bytes()];
    out.words(db, &words[..if name.is_empty() { 6 } else { 8 }]);
}

/// A point-in-time copy of a collection. It shares its nodes with the live collection.
pub(super) struct CollectionSnapshot {
    db: usize,
    key: Box<[u8]>,
    object: Object,
    expire_at_ms: Option<u64>,
    /// The position of the next piece: a list index, a rank, a scan cursor or an iterator of BF.SCANDUMP.
    cursor: u64,
    /// The position in a JSON document.
    pieces: Option<Pieces>,
}

impl CollectionSnapshot {
    fn write_all(mut self, out: &mut LogBatch) {
        while self.write_piece(out) {}
    }

    /// Appends the next piece, and the expiry after the last one. Returns whether more pieces remain.
    pub(super) fn write_piece(&mut self, out: &mut LogBatch) -> bool {
        let CollectionSnapshot { db, ref key, ref object, expire_at_ms, ref mut cursor, ref mut pieces } = *self;
        let whole = Exported { db, key, value: ValueRef::Object(object), expire_at_ms, access: Access::Unknown };
        let mut command = OwnedArgs::default();
        let mut begin = |name: &[u8]| [name, key].into_iter().for_each(|word| command.push(word));
        let mut expiries = LogBatch::default();
        let more = match object {
            Object::List(list) => {
                begin(b"RPUSH");
                list.range(Side::Front, *cursor, PIECE_ELEMENTS as u64, |item| command.push(item.text(&mut [0; _])));
                *cursor += PIECE_ELEMENTS as u64;
                *cursor < list.len()
            }
            Object::Zset(zset) => {
                begin(b"ZADD");
                let needs_full = *cursor == 0
                    && zset.ascending(0..zset.len().min(FULL_ZSET_ELEMENTS)).any(|element| !keeps(element.score()));
                let end =
                    zset.len().min(*cursor as usize + if needs_full { FULL_ZSET_ELEMENTS } else { PIECE_ELEMENTS });
                for element in zset.descending(*cursor as usize..end) {
                    command.push(DoubleText::of(element.score()).as_bytes());
                    command.push(element.name());
                }
                *cursor = end as u64;
                end < zset.len()
            }
            Object::Hash(hash) => {
                begin(b"HSET");
                *cursor = hash.walk(*cursor, PIECE_ELEMENTS, |pair| {
                    command.push(pair.field());
                    command.push(pair.value());
                    if let Some(at_ms) = pair.expire_at_ms() {
                        expiries.words(
                            db,
                            &[b"HPEXPIREAT", key, at_ms.to_string().as_bytes(), b"FIELDS", b"1", pair.field()],
                        );
                    }
                });
                *cursor != 0
            }
            Object::Set(set) if set.earliest_expiry().is_none() => {
                begin(b"SADD");
                *cursor = set.scan(*cursor, PIECE_ELEMENTS, |member| command.push(member));
                *cursor != 0
            }
            Object::Json(document) => match json::write_piece(out, db, key, document.root(), pieces) {
                Written::More => return true,
                Written::Last => false,
                Written::Unsuitable => {
                    write_restore(out, whole);
                    return false;
                }
            },
            Object::Bloom(filter) => {
                begin(b"BF.LOADCHUNK");
                push_filter_chunk(&mut command, filter, cursor)
            }
            // Use RESTORE, because ordinary commands cannot recreate the full state of a stream or of a set with
            // expiring members.
            Object::Set(_) | Object::Stream(_) => {
                write_restore(out, whole);
                return false;
            }
        };
        if command.args().len() > 2 {
            out.command(db, &command.args());
        }
        out.extend(&expiries);
        if let Some(at_ms) = expire_at_ms.filter(|_| !more) {
            out.words(db, &[b"PEXPIREAT", key, at_ms.to_string().as_bytes()]);
        }
        more
    }
}

/// Appends the iterator and the data of the chunk after `iterator`, unless only zeros remain. Returns whether it did.
fn push_filter_chunk(command: &mut OwnedArgs, filter: &Bloom, iterator: &mut u64) -> bool {
    let mut data = Vec::new();
    let end = match (*iterator as usize).checked_sub(HEADER_ITERATOR) {
        None => {
            data = filter.outline().encode();
            0
        }
        Some(offset) => match filter.copy_used_chunk(offset, PIECE_BYTES, &mut data) {
            Some(chunk) => chunk.end,
            None => return false,
        },
    };
    *iterator = (end + HEADER_ITERATOR) as u64;
    command.push(itoa::Buffer::new().format(*iterator).as_bytes());
    command.push(&data);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::compressed::{CompressedStr, append_blocks};

    #[test]
    fn a_compressed_string_is_sent_as_the_original() {
        let (text, mut blocks) = (b"again and ".repeat(100), Vec::new());
        append_blocks(&mut blocks, &text);
        let sent = |value: ValueRef<'_>| {
            let mut out = LogBatch::default();
            let key = Exported { db: 0, key: b"key", value, expire_at_ms: Some(5), access: Access::Unknown };
            assert!(write_key(&mut out, key).is_none());
            out.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<u8>>()
        };
        let compressed = sent(ValueRef::Compressed(CompressedStr::new(&blocks, &[], text.len())));
        assert!(compressed.len() > text.len() && compressed == sent(ValueRef::Str(StrRef::Inline(&text))));
    }
}
