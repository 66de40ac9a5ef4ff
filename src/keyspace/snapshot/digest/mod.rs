//! The digest that GROUP VERIFY compares. A snapshot feeds it each key once, in place of writing a record.
//!
//! The data is a set of *facts*, such as "this key expires then" or "this list has this item at this index". The digest
//! is the sum of their hashes. It therefore depends on no order, and on no division into shards or steps. DEBUG DIGEST
//! must match Redis's instead, which omits expiry times and consumer groups, and runs SHA-1 several times per element.
//!
//! Invariants
//! - No fact depends on an encoding or on this node's clock. Expired keys and fields count until they are removed.
//! - Other facts need another `VERIFY_CAPABILITY`, because members of different versions would seem to differ.
//!
//! The hash detects accidents, not forgeries.

mod stream;
mod values;

use std::fmt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::ValueRef;
use crate::types::{Object, lazy_free};
use values::Cursor;

/// The cost of one fact, and the hashed bytes that cost 1. A cost of 1 takes about as long as a byte of a record.
const FACT_COST: usize = 16;
const BYTES_PER_COST: usize = 8;
/// The cost after which the rest of a collection is left to later steps.
const STEP_COST: usize = 4 << 10;

/// The digest of some keys, or of a whole node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataDigest {
    pub keys: u64,
    pub sum: u64,
}

impl DataDigest {
    /// Adds the digest of other data.
    pub(crate) fn join(&mut self, other: DataDigest) {
        self.keys += other.keys;
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

/// The hash of a sequence of strings and numbers.
#[derive(Clone, Copy, Default)]
struct Fact {
    hash: u64,
    cost: usize,
}

impl Fact {
    fn text(self, bytes: &[u8]) -> Fact {
        Fact { hash: xxh3_64_with_seed(bytes, self.hash), cost: self.cost + bytes.len() / BYTES_PER_COST }
    }

    fn number(self, number: u64) -> Fact {
        self.text(&number.to_le_bytes())
    }

    fn expiry(self, at_ms: Option<u64>) -> Fact {
        at_ms.map_or(self, |at_ms| self.number(at_ms))
    }
}

/// A copy-on-write clone of a collection that is partly digested.
struct Unfinished {
    key: Fact,
    object: Object,
    cursor: Cursor,
}

#[derive(Default)]
pub(super) struct Digester {
    digest: DataDigest,
    /// The cost of the work since the last [`Digester::take_cost`].
    cost: usize,
    unfinished: Vec<Unfinished>,
}

impl Digester {
    pub(super) fn add_library(&mut self, code: &[u8]) {
        self.add(Fact::default().text(b"library").text(code));
    }

    pub(super) fn add_key(&mut self, db: u32, key: &[u8], value: ValueRef<'_>, expire_at_ms: Option<u64>) {
        let key = Fact::default().number(db.into()).text(key).text(value.kind().name().as_bytes());
        self.digest.keys += 1;
        self.add(key.expiry(expire_at_ms));
        let (key, mut cursor) = (key.text(b"value"), Cursor::default());
        if self.advance(key, value, &mut cursor)
            && let ValueRef::Object(object) = value
        {
            self.unfinished.push(Unfinished { key, object: object.clone(), cursor });
        }
    }

    /// Continues with an unfinished collection. Returns false if there is none.
    pub(super) fn step(&mut self) -> bool {
        let Some(mut next) = self.unfinished.pop() else { return false };
        if self.advance(next.key, ValueRef::Object(&next.object), &mut next.cursor) {
            self.unfinished.push(next);
        } else {
            lazy_free::free_later(Box::new(next.object));
        }
        true
    }

    /// Takes over the work of a snapshot's branch.
    pub(super) fn join(&mut self, mut other: Digester) {
        self.digest.join(other.digest);
        self.unfinished.append(&mut other.unfinished);
    }

    pub(super) fn take_cost(&mut self) -> usize {
        std::mem::take(&mut self.cost)
    }

    pub(super) fn digest(&self) -> DataDigest {
        self.digest
    }

    /// Digests a value for about [`STEP_COST`]. Returns whether more of it remains.
    fn advance(&mut self, key: Fact, value: ValueRef<'_>, cursor: &mut Cursor) -> bool {
        let enough = self.cost + STEP_COST;
        while cursor.add_some(self, key, value) {
            if self.cost >= enough {
                return true;
            }
        }
        false
    }

    fn add(&mut self, fact: Fact) {
        self.digest.sum = self.digest.sum.wrapping_add(fact.hash);
        self.cost += FACT_COST + fact.cost;
    }
}

impl Drop for Digester {
    fn drop(&mut self) {
        self.unfinished.drain(..).for_each(|rest| lazy_free::free_later(Box::new(rest.object)));
    }
}

impl fmt::Debug for Digester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with {} unfinished values", self.digest, self.unfinished.len())
    }
}
