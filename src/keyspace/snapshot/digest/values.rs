//! The facts about each type of value, which are the same in all its encodings.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::stream::StreamCursor;
use super::{BYTES_PER_COST, Digester, Fact};
use crate::keyspace::{Kind, StrRef, ValueRef};
use crate::types::json::{Json, Pieces};
use crate::types::list::Side;
use crate::types::set::SetRef;
use crate::types::{Object, hash, hll, list, never_packed, zset};

/// The elements between two checks of a step's cost.
pub(super) const ELEMENTS_AT_ONCE: usize = 64;
/// The bytes of a document or a filter between two such checks. Each such piece of a filter is one fact.
const BYTES_AT_ONCE: usize = 16 << 10;

/// The place up to which a value is digested.
#[derive(Default)]
pub(super) struct Cursor {
    /// A scan cursor, a rank, an index or a filter's byte offset.
    at: u64,
    stream: StreamCursor,
    document: Option<Box<(Pieces, Xxh3)>>,
}

impl Cursor {
    /// Adds the next facts about a value. Returns whether more remain, which happens only for an object.
    pub(super) fn add_some(&mut self, to: &mut Digester, key: Fact, value: ValueRef<'_>) -> bool {
        match value {
            ValueRef::Str(StrRef::Int(number)) => to.add(key.text(itoa::Buffer::new().format(number).as_bytes())),
            ValueRef::Str(StrRef::Inline(bytes)) => to.add(string(key, bytes)),
            ValueRef::Str(StrRef::Shared(bytes)) => to.add(string(key, bytes)),
            ValueRef::Compressed(text) => to.add(text.with_plain(|bytes| string(key, bytes))),
            ValueRef::Packed(kind, bytes) => self.add_packed(to, key, kind, bytes),
            ValueRef::Object(object) => return self.add_elements(to, key, object),
        }
        false
    }

    fn add_packed(&mut self, to: &mut Digester, key: Fact, kind: Kind, bytes: &[u8]) {
        match kind {
            Kind::List => {
                list::compact::range(bytes, Side::Front, 0, usize::MAX, |item| {
                    to.add(self.next_item(key, item.text(&mut [0; _])));
                });
            }
            Kind::Set => SetRef::Compact(bytes).iter().for_each(|member| to.add(key.text(member.text(&mut [0; _])))),
            Kind::Zset => {
                for entry in zset::compact::entries(bytes) {
                    to.add(scored(key, entry.name.text(&mut [0; _]), entry.score));
                }
            }
            Kind::Hash => {
                for field in hash::compact::fields(bytes) {
                    let pair = key.text(field.name.text(&mut [0; _])).text(field.value.text(&mut [0; _]));
                    to.add(pair.expiry(field.expire_at_ms));
                }
            }
            Kind::Json => _ = self.add_document(to, key, Json::Packed(bytes)),
            never_packed!() => unreachable!("no packed form of a {}", kind.name()),
        }
    }

    fn add_elements(&mut self, to: &mut Digester, key: Fact, object: &Object) -> bool {
        let from = self.at;
        match object {
            Object::List(list) => {
                list.range(Side::Front, from, ELEMENTS_AT_ONCE as u64, |item| {
                    to.add(self.next_item(key, item.text(&mut [0; _])));
                });
                self.at < list.len()
            }
            Object::Set(set) => {
                self.at =
                    set.scan(from, ELEMENTS_AT_ONCE, |member| to.add(key.text(member).expiry(set.expiry(member))));
                self.at != 0
            }
            Object::Zset(zset) => {
                let end = zset.len().min(from as usize + ELEMENTS_AT_ONCE);
                zset.ascending(from as usize..end).for_each(|each| to.add(scored(key, each.name(), each.score())));
                self.at = end as u64;
                end < zset.len()
            }
            Object::Hash(hash) => {
                self.at = hash.walk(from, ELEMENTS_AT_ONCE, |pair| {
                    to.add(key.text(pair.field()).text(pair.value()).expiry(pair.expire_at_ms()));
                });
                self.at != 0
            }
            Object::Stream(stream) => self.stream.add_some(to, key, stream),
            Object::Json(document) => self.add_document(to, key, document.root()),
            Object::Bloom(filter) => {
                let mut bits = Vec::new();
                let end = filter.read_chunk(from as usize, BYTES_AT_ONCE, |piece| bits.extend_from_slice(piece));
                to.add(if end.is_some() { key.number(from).text(&bits) } else { key.text(&filter.outline().encode()) });
                self.at += bits.len() as u64;
                end.is_some()
            }
        }
    }

    fn next_item(&mut self, key: Fact, item: &[u8]) -> Fact {
        self.at += 1;
        key.number(self.at).text(item)
    }

    /// Hashes more of a document's text, which is one fact. Returns whether more remains.
    fn add_document(&mut self, to: &mut Digester, key: Fact, root: Json<'_>) -> bool {
        if let Json::Packed(_) = root {
            to.cost += root.text_len();
            to.add(key.number(xxh3_64(&root.to_text())));
            return false;
        }
        let (pieces, hasher) = &mut **self.document.get_or_insert_with(|| Box::new((Pieces::new(root), Xxh3::new())));
        let mut text = Vec::new();
        let has_more = pieces.write_text(&mut text, BYTES_AT_ONCE);
        hasher.update(&text);
        to.cost += text.len();
        if !has_more {
            to.add(key.number(hasher.digest()));
        }
        has_more
    }
}

/// Returns the fact about a string. A HyperLogLog counts by its registers, whether it is sparse or dense.
fn string(key: Fact, bytes: &[u8]) -> Fact {
    if hll::validate(bytes).is_ok() {
        let mut union = hll::Union::default();
        if union.add(bytes).is_ok() {
            let fact = key.text(b"registers").text(&union.registers()[..]);
            // Unpacking a register takes as long as hashing several bytes.
            return Fact { cost: fact.cost * BYTES_PER_COST, ..fact };
        }
    }
    key.text(bytes)
}

fn scored(key: Fact, member: &[u8], score: f64) -> Fact {
    // The addition drops the sign of a zero, which depends on the encoding.
    key.text(member).number((score + 0.0).to_bits())
}
