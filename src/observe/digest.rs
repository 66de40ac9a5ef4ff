//! DEBUG DIGEST and DEBUG DIGEST-VALUE: fingerprints that match those of a Redis server with the same data.
//!
//! A digest combines SHA-1 hashes in two ways: *xor* where order does not matter (keys, set members), and *mix* (xor,
//! then hash again) where it does (name before value, list elements). The keys of a database are combined by xor, so
//! each shard digests its own keys and the results are xored together. [`dataset_digest`] then mixes in each database
//! number once.

use sha1::{Digest as _, Sha1};

use crate::keyspace::{Kind, StrRef, ValueRef};
use crate::types::bloom::Bloom;
use crate::types::hash::compact;
use crate::types::json::Json;
use crate::types::list::{Side, compact as compact_list};
use crate::types::numbers;
use crate::types::set::SetRef;
use crate::types::stream::{Entries, Id, Stream};
use crate::types::zset::compact as compact_zset;
use crate::types::{Object, module_kind, never_packed};

/// The marker added to the digest of a key that has an expiry time. The expiry time is not included, because it differs
/// between nodes.
const EXPIRE_MARK: &[u8] = b"!!expire!!";
/// The marker for a hash field with an expiry.
const FIELD_EXPIRE_MARK: &[u8] = b"!!hexpire!!";
/// The marker for a set member with an expiry.
const MEMBER_EXPIRE_MARK: &[u8] = b"!!sexpire!!";

/// A digest under construction, or a finished one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest([u8; 20]);

impl Digest {
    /// Adds data whose order does not matter.
    pub fn xor(&mut self, data: &[u8]) {
        self.join(&Digest(Sha1::digest(data).into()));
    }

    /// Adds data whose order matters.
    pub fn mix(&mut self, data: &[u8]) {
        self.xor(data);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Combines this digest with the digest of other keys, from any shard.
    pub fn join(&mut self, other: &Digest) {
        self.0.iter_mut().zip(other.0).for_each(|(mine, theirs)| *mine ^= theirs);
    }

    /// Returns the digest as 40 hex digits, as used in replies.
    pub fn hex(&self) -> String {
        use std::fmt::Write;
        self.0.iter().fold(String::with_capacity(40), |mut text, byte| {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        })
    }
}

/// Whether a key has an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expires {
    Never,
    Sometime,
}

impl From<Option<u64>> for Expires {
    fn from(expire_at_ms: Option<u64>) -> Expires {
        if expire_at_ms.is_some() { Expires::Sometime } else { Expires::Never }
    }
}

/// Returns Redis's numeric code for the value's type.
fn type_number(value: ValueRef<'_>) -> u32 {
    match value.kind() {
        Kind::String => 0,
        Kind::List => 1,
        Kind::Set => 2,
        Kind::Zset => 3,
        Kind::Hash => 4,
        module_kind!() => 5,
        Kind::Stream => 6,
    }
}

fn mix_value(digest: &mut Digest, value: ValueRef<'_>) {
    match value {
        ValueRef::Str(StrRef::Int(number)) => digest.mix(itoa::Buffer::new().format(number).as_bytes()),
        ValueRef::Str(StrRef::Inline(bytes)) => digest.mix(bytes),
        ValueRef::Str(StrRef::Shared(bytes)) => digest.mix(bytes),
        ValueRef::Compressed(text) => text.with_plain(|bytes| digest.mix(bytes)),
        ValueRef::Packed(Kind::List, bytes) => {
            compact_list::range(bytes, Side::Front, 0, usize::MAX, |item| digest.mix(item.text(&mut [0; _])));
        }
        ValueRef::Packed(Kind::Zset, bytes) => {
            for entry in compact_zset::entries(bytes) {
                mix_zset_member(digest, entry.name.text(&mut [0; _]), entry.score);
            }
        }
        ValueRef::Packed(Kind::Set, bytes) => mix_set(digest, SetRef::Compact(bytes)),
        ValueRef::Packed(Kind::Hash, bytes) => {
            for field in compact::fields(bytes) {
                let (name, value) = (field.name, field.value);
                mix_hash_field(digest, name.text(&mut [0; _]), value.text(&mut [0; _]), field.expire_at_ms.into());
            }
        }
        ValueRef::Packed(kind @ never_packed!(), _) => {
            unreachable!("no packed form of a {}", kind.name())
        }
        ValueRef::Object(Object::List(list)) => {
            list.range(Side::Front, 0, u64::MAX, |item| digest.mix(item.text(&mut [0; _])));
        }
        ValueRef::Object(Object::Zset(zset)) => {
            zset.ascending(0..zset.len()).for_each(|element| mix_zset_member(digest, element.name(), element.score()));
        }
        ValueRef::Object(Object::Set(set)) => mix_set(digest, SetRef::Full(set)),
        ValueRef::Object(Object::Hash(hash)) => {
            hash.iter().for_each(|pair| mix_hash_field(digest, pair.field(), pair.value(), pair.expire_at_ms().into()));
        }
        ValueRef::Object(Object::Stream(stream)) => mix_stream(digest, stream),
        // Redis digests only the type of a document, so its result differs.
        ValueRef::Packed(Kind::Json, bytes) => digest.mix(&Json::Packed(bytes).to_text()),
        ValueRef::Object(Object::Json(document)) => digest.mix(&document.root().to_text()),
        ValueRef::Object(Object::Bloom(filter)) => mix_bloom(digest, filter),
    }
}

/// Adds a filter's parameters and bits. Redis digests only the type of a filter, so its result differs.
fn mix_bloom(digest: &mut Digest, filter: &Bloom) {
    let mut contents = Sha1::new_with_prefix(filter.outline().encode());
    for span in filter.spans() {
        filter.read_chunk(span.start, span.len(), |piece| contents.update(piece));
    }
    digest.mix(&contents.finalize());
}

fn mix_set(digest: &mut Digest, set: SetRef<'_>) {
    let mut room = [0; _];
    for member in set.iter() {
        let member = member.text(&mut room);
        match set.expiry(member) {
            None => digest.xor(member),
            Some(_) => mix_field(digest, member, MEMBER_EXPIRE_MARK),
        }
    }
}

/// Adds one pair to the digest, such as a field and its value or a member and its score. The order within the pair
/// affects the digest, but the order of pairs does not.
fn mix_field(digest: &mut Digest, name: &[u8], value: &[u8]) {
    let mut field = Digest::default();
    field.mix(name);
    field.mix(value);
    digest.xor(&field.0);
}

/// Adds a hash field as Redis 7.4 does. Without an expiry, the result also matches earlier versions.
fn mix_hash_field(digest: &mut Digest, name: &[u8], value: &[u8], expires: Expires) {
    let mut field = Digest::default();
    field.mix(name);
    field.mix(value);
    if expires == Expires::Sometime {
        field.xor(FIELD_EXPIRE_MARK);
    }
    digest.xor(&field.0);
}

fn mix_zset_member(digest: &mut Digest, name: &[u8], score: f64) {
    mix_field(digest, name, numbers::general_17(score).as_bytes());
}

fn mix_stream(digest: &mut Digest, stream: &Stream) {
    let mut entries = stream.log().range(Id::MIN, Id::MAX);
    while let Some(entry) = entries.next() {
        digest.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
        for (name, value) in entry.fields() {
            digest.mix(name.text(&mut [0; _]));
            digest.mix(value.text(&mut [0; _]));
        }
    }
}

fn add_value(digest: &mut Digest, value: ValueRef<'_>, expires: Expires) {
    digest.mix(&type_number(value).to_be_bytes());
    mix_value(digest, value);
    if expires == Expires::Sometime {
        digest.xor(EXPIRE_MARK);
    }
}

/// Returns the DEBUG DIGEST-VALUE of a key. The digest of a missing key is [`Digest::default`].
pub fn value_digest(value: ValueRef<'_>, expires: Expires) -> Digest {
    let mut digest = Digest::default();
    add_value(&mut digest, value, expires);
    digest
}

/// Returns one key's contribution to its database's digest, to be combined with [`Digest::join`].
pub fn key_digest(key: &[u8], value: ValueRef<'_>, expires: Expires) -> Digest {
    let mut digest = Digest::default();
    digest.mix(key);
    add_value(&mut digest, value, expires);
    // The key's digest is hashed once more, like any other data that is added by xor.
    let mut part = Digest::default();
    part.xor(&digest.0);
    part
}

/// Computes DEBUG DIGEST from the combined key digests of each non-empty database, given in ascending order.
pub fn dataset_digest(databases: impl IntoIterator<Item = (u32, Digest)>) -> Digest {
    let mut digest = Digest::default();
    for (db, keys) in databases {
        digest.mix(&db.to_be_bytes());
        digest.join(&keys);
    }
    digest
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn text(value: &[u8]) -> ValueRef<'_> {
        ValueRef::Str(StrRef::Inline(value))
    }

    /// The expected digests come from redis-server 7.0.15 with the same data.
    #[test]
    fn value_digests_match_redis() {
        let one = ValueRef::Str(StrRef::Int(1));
        assert_eq!(value_digest(one, Expires::Never).hex(), "b4fc66738120fba0b5aa500ab5c2bf89cea1c5da");
        assert_eq!(value_digest(text(b"1"), Expires::Never), value_digest(one, Expires::Never));
        assert_eq!(value_digest(one, Some(5).into()).hex(), "5279988c5d1911f474bcbbf2f0a87012d40f8459");
        let hello = Bytes::from_static(b"hello");
        let shared = ValueRef::Str(StrRef::Shared(&hello));
        assert_eq!(value_digest(shared, Expires::Never).hex(), "36b23a1456b2dce2c3ed252c456761301dba8060");
        assert_eq!(Digest::default().hex(), "0".repeat(40));
    }

    #[test]
    fn dataset_digests_match_redis() {
        let a = key_digest(b"a", ValueRef::Str(StrRef::Int(1)), Expires::Never);
        assert_eq!(dataset_digest([(0, a)]).hex(), "943d800368fb9c0e951138f1bc0e313ac769d91f");

        let b = key_digest(b"b", text(b"hello"), Expires::Never);
        let mut db0 = b;
        db0.join(&a);
        assert_eq!(dataset_digest([(0, db0)]).hex(), "2539797405e828ad7a3aa48c536b3eaf2803a421");

        let mut db0 = key_digest(b"a", text(b"1"), Expires::Sometime);
        db0.join(&b);
        assert_eq!(dataset_digest([(0, db0)]).hex(), "bd6c42b827c67d2717e11feac6ed92c703682f4f");

        let mut db5 = key_digest(b"c", text(b"\x00\xff"), Expires::Never);
        db5.join(&key_digest(b"n", ValueRef::Str(StrRef::Int(-12345678901234)), Expires::Never));
        assert_eq!(dataset_digest([(0, db0), (5, db5)]).hex(), "5d7d8de1467c0c7370639f1dcafb1baaf9f134ac");
        assert_eq!(dataset_digest([(5, db5)]).hex(), "0dc12ec047b8919a6ac69014064b2cadffd11f80");
        assert_eq!(dataset_digest([]).hex(), "0".repeat(40));
    }
}
