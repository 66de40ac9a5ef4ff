//! Which parts of a large value a write command may change. A script saves just those for its rollback.
//!
//! Invariants
//! - The saved parts include all that the command changes. Saving more is harmless, so an option may count as a name.
//! - A command that may remove the key saves no parts, and neither does one that is not listed here. The script then
//!   takes a before-image of the key, which is always right.

use super::options::TimeForm;
use super::zset;
use crate::keyspace::{Held, PartSaver, StrRef, ValueRef};
use crate::resp::Args;
use crate::types::Object;
use crate::types::hash::Hash;
use crate::types::numbers::parse_i64;
use crate::types::set::Set;
use crate::types::zset::Zset;

/// A shorter string is as cheap to copy, and a write in place may change the encoding that it reports.
const MIN_STRING_BYTES: usize = 1024;
/// The most bytes that one field of BITFIELD overlaps.
const MAX_BITFIELD_BYTES: usize = 9;

/// A write command that is about to run. Its arity has been checked.
pub(crate) struct PlannedWrite<'a> {
    pub name: &'static str,
    pub args: &'a Args<'a>,
    pub now_ms: u64,
}

impl PlannedWrite<'_> {
    /// Saves the parts that the command may change in one of its keys, of which nothing has expired. Returns `None` if
    /// the key needs a before-image instead.
    pub(crate) fn save_parts(&self, value: Held<'_>, expiry: Option<u64>, saver: &mut PartSaver<'_>) -> Option<()> {
        if self.changes_only_expiry() {
            return saver.expiry(expiry);
        }
        match value.warm()? {
            ValueRef::Str(StrRef::Inline(text)) => self.save_substrings(text, saver),
            ValueRef::Str(StrRef::Shared(text)) => self.save_substrings(text, saver),
            ValueRef::Object(Object::Hash(hash)) => self.save_fields(hash, saver),
            ValueRef::Object(Object::Set(set)) => self.save_members(set, saver),
            ValueRef::Object(Object::Zset(set)) => self.save_scores(set, saver),
            ValueRef::Object(Object::Bloom(filter)) => match self.name {
                "bf.add" | "bf.madd" | "bf.insert" => saver.bits(filter, self.args.iter_from(2)),
                _ => None,
            },
            // With an image, a write to these copies a few small nodes, which adds little to its cost.
            ValueRef::Object(Object::List(_) | Object::Stream(_) | Object::Json(_)) => None,
            // The write itself takes as long as a copy.
            ValueRef::Str(StrRef::Int(_)) | ValueRef::Compressed(_) | ValueRef::Packed(..) => None,
        }
    }

    /// Returns whether the command changes a string in place, instead of replacing, moving or removing it.
    #[inline]
    pub(crate) fn edits_string(&self) -> bool {
        matches!(self.name, "append" | "setrange" | "setbit" | "bitfield")
    }

    fn changes_only_expiry(&self) -> bool {
        let form = match self.name {
            "expire" => TimeForm::Seconds,
            "pexpire" => TimeForm::Millis,
            "expireat" => TimeForm::AtSeconds,
            "pexpireat" => TimeForm::AtMillis,
            // SETNX and MSETNX change nothing in a key that exists.
            name => return matches!(name, "persist" | "setnx" | "msetnx"),
        };
        let at_ms = parse_i64(self.args.get(2)).and_then(|amount| form.at_ms(amount, self.now_ms));
        at_ms.is_some_and(|at_ms| at_ms > self.now_ms as i64)
    }

    fn save_substrings(&self, text: &[u8], saver: &mut PartSaver<'_>) -> Option<()> {
        let args = self.args;
        match self.name {
            _ if text.len() < MIN_STRING_BYTES => None,
            "append" => saver.substring(text, text.len(), args.get(2).len()),
            "setrange" => saver.substring(text, natural(args.get(2))?, args.get(3).len()),
            "setbit" => saver.substring(text, natural(args.get(2))? / 8, 1),
            "bitfield" => {
                (2..args.len()).filter(|at| args.is(*at, "set") || args.is(*at, "incrby")).try_for_each(|at| {
                    let bit = match args.opt(at + 2)? {
                        [b'#', index @ ..] => natural(index)?.checked_mul(natural(args.get(at + 1).get(1..)?)?)?,
                        offset => natural(offset)?,
                    };
                    saver.substring(text, bit / 8, MAX_BITFIELD_BYTES)
                })
            }
            _ => None,
        }
    }

    fn save_fields(&self, hash: &Hash, saver: &mut PartSaver<'_>) -> Option<()> {
        let step = match self.name {
            "hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat" => 2,
            "hdel" | "hgetdel" | "hgetex" | "hsetex" | "hpersist" => 1,
            "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => 1,
            _ => return None,
        };
        fewer_than(hash.len(), self.args.iter_from(2).step_by(step))?.try_for_each(|name| saver.field(hash, name))
    }

    fn save_members(&self, set: &Set, saver: &mut PartSaver<'_>) -> Option<()> {
        let first = match self.name {
            "sadd" | "saddex" | "srem" | "spersist" => 2,
            "smove" | "sexpire" | "spexpire" | "sexpireat" | "spexpireat" => 3,
            _ => return None,
        };
        fewer_than(set.len(), self.args.iter_from(first))?.try_for_each(|name| saver.member(set, name))
    }

    fn save_scores(&self, set: &Zset, saver: &mut PartSaver<'_>) -> Option<()> {
        // Options come first, so the members are counted from the end.
        let step = match self.name {
            "zrem" => 1,
            "zadd" | "zincrby" => 2,
            "geoadd" => 3,
            _ => return self.save_removed_ranks(set, saver),
        };
        let names = (2..self.args.len()).rev().step_by(step).map(|at| self.args.get(at));
        fewer_than(set.len(), names)?.try_for_each(|name| saver.score(name, set.score(name)))
    }

    fn save_removed_ranks(&self, set: &Zset, saver: &mut PartSaver<'_>) -> Option<()> {
        let count = || self.args.opt(2).map_or(Some(1), natural);
        let ranks = match self.name {
            "zpopmin" => 0..count()?,
            "zpopmax" => set.len().saturating_sub(count()?)..set.len(),
            name => zset::ranks_to_remove(name, self.args, set)?,
        };
        set.ascending(fewer_than(set.len(), ranks)?).try_for_each(|each| saver.score(each.name(), Some(each.score())))
    }
}

/// Returns `elements` if they are too few to empty a collection of `len` elements.
fn fewer_than<I: ExactSizeIterator>(len: usize, elements: I) -> Option<I> {
    (elements.len() < len).then_some(elements)
}

fn natural(text: &[u8]) -> Option<usize> {
    parse_i64(text)?.try_into().ok()
}

#[cfg(test)]
mod tests;
