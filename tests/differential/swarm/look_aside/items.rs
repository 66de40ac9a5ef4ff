//! The items that an application caches. An item's content follows from its number, so any client can check it.

use std::sync::LazyLock;

use crate::common::{Reply, Rng};
use crate::differential::generator::{Args, with, words};
use crate::differential::swarm::plan::size_up_to;

pub(super) const MAX_ITEM_BYTES: usize = 3 << 20;
const MIN_ITEM_BYTES: usize = 100;
const MAX_ELEMENT_BYTES: usize = 8000;
/// About the memory of a key beside its value.
const KEY_BYTES: usize = 64;

/// All values are cut from this. It does not compress, so an item's size is the same in every setting.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| Rng::new(0).bytes(2 * MAX_ITEM_BYTES));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
}

pub(super) const COLLECTIONS: &[Type] = &[Type::Hash, Type::List, Type::Set, Type::SortedSet];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Ordinary,
    /// Read all the time, and expires last.
    Hot,
    /// Has no expiry.
    Permanent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub number: u64,
    pub class: Class,
    pub kind: Type,
    pub value_bytes: usize,
}

impl Item {
    pub(super) fn new(kind: Type, value_bytes: usize, rng: &mut Rng) -> Item {
        Item { number: rng.next(), class: Class::Ordinary, kind, value_bytes }
    }

    /// Returns an item of any type and size.
    pub(super) fn any(class: Class, max_bytes: usize, rng: &mut Rng) -> Item {
        let kind = if rng.chance(3) { rng.pick(COLLECTIONS) } else { Type::String };
        Item { class, ..Item::new(kind, MIN_ITEM_BYTES + size_up_to(rng, max_bytes), rng) }
    }

    pub(super) fn key(&self) -> String {
        format!("{:?}:{:x}", self.class, self.number)
    }

    pub(super) fn bytes(&self) -> i64 {
        (KEY_BYTES + self.value_bytes) as i64
    }

    fn value(&self) -> &'static [u8] {
        &CONTENT[self.number as usize % MAX_ITEM_BYTES..][..self.value_bytes]
    }

    fn elements(&self) -> impl Iterator<Item = &'static [u8]> {
        self.value().chunks((self.value_bytes / 4).min(MAX_ELEMENT_BYTES))
    }

    pub(super) fn read(&self) -> Args {
        let key = self.key();
        words(&match self.kind {
            Type::String => format!("GET {key}"),
            Type::Hash => format!("HVALS {key}"),
            Type::List => format!("LRANGE {key} 0 -1"),
            Type::Set => format!("SMEMBERS {key}"),
            Type::SortedSet => format!("ZRANGE {key} 0 -1"),
        })
    }

    /// Returns commands that store the item atomically.
    pub(super) fn write(&self) -> Vec<Args> {
        let key = self.key();
        let ttl_s = match self.class {
            Class::Ordinary => Some(100_000),
            Class::Hot => Some(10_000_000),
            Class::Permanent => None,
        };
        let (name, is_numbered) = match self.kind {
            Type::String => {
                let set = with(words(&format!("SET {key}")), [self.value().to_vec()]);
                return vec![with(set, ttl_s.into_iter().flat_map(|ttl_s| words(&format!("EX {ttl_s}"))))];
            }
            Type::Hash => ("HSET", true),
            Type::List => ("RPUSH", false),
            Type::Set => ("SADD", false),
            Type::SortedSet => ("ZADD", true),
        };
        let mut add = words(&format!("{name} {key}"));
        for (index, element) in self.elements().enumerate() {
            add.extend(is_numbered.then(|| index.to_string().into_bytes()));
            add.push(element.to_vec());
        }
        let mut block = vec![words("MULTI"), words(&format!("DEL {key}")), add];
        block.extend(ttl_s.map(|ttl_s| words(&format!("EXPIRE {key} {ttl_s}"))));
        block.push(words("EXEC"));
        block
    }

    /// Returns whether a read has found the item. Fails if it has found anything else.
    pub(super) fn is_hit(&self, reply: &Reply) -> bool {
        let is_right = match reply {
            Reply::NilBulk | Reply::Null => return false,
            Reply::Array(found) | Reply::Set(found) if found.is_empty() => return false,
            Reply::Array(found) | Reply::Set(found) => {
                let mut found: Vec<_> = found.iter().map(Reply::bytes).collect();
                let mut expected: Vec<_> = self.elements().collect();
                if matches!(self.kind, Type::Hash | Type::Set) {
                    found.sort_unstable();
                    expected.sort_unstable();
                }
                found == expected
            }
            Reply::Bulk(found) => found == self.value(),
            _ => false,
        };
        assert!(is_right, "a wrong value of {self:?}: {:.300}", format!("{reply:?}"));
        true
    }
}
