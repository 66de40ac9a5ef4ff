//! A temporary collection of members and scores, used to build a reply or a stored result.

use crate::commands::room::Room;
use crate::commands::scratch::with_scratch;
use crate::commands::{Ctx, Outcome};
use crate::keyspace::Kind;
use crate::resp::DoubleText;
use crate::types::packed::{Item, MAX_INTEGER_TEXT};
use crate::types::zset::{Scored, Zset, compact};

/// A member, as a range of [`MemberList::names`], and its score.
#[derive(Clone, Copy, Debug)]
struct Entry {
    start: usize,
    len: usize,
    score: f64,
}

/// A list of distinct members and their scores, in the order chosen by the caller.
#[derive(Debug, Default)]
pub(crate) struct MemberList {
    /// The concatenated bytes of all members.
    names: Vec<u8>,
    entries: Vec<Entry>,
}

impl MemberList {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn push(&mut self, name: Item<'_>, score: f64) {
        let start = self.names.len();
        self.names.extend_from_slice(name.text(&mut [0; MAX_INTEGER_TEXT]));
        let len = self.names.len() - start;
        self.entries.push(Entry { start, len, score });
    }

    fn name(&self, entry: &Entry) -> &[u8] {
        &self.names[entry.start..entry.start + entry.len]
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        self.entries.iter().map(|entry| (self.name(entry), entry.score))
    }

    /// Sorts the members by score, then by name. A stable sort merges the sorted runs that the sources leave.
    pub(crate) fn sort(&mut self) {
        let names = &self.names;
        let name = |entry: &Entry| &names[entry.start..entry.start + entry.len];
        // Adding zero turns -0 into 0, so that both sort as equal.
        self.entries.sort_by(|a, b| (a.score + 0.0).total_cmp(&(b.score + 0.0)).then_with(|| name(a).cmp(name(b))));
    }
}

/// Stores the sorted `result` as a sorted set and replies with its size. Replaces any existing value and its expiry. If
/// `result` is not empty, `changes` is added to the command's change counter.
pub(crate) fn store(ctx: &mut Ctx<'_>, key: &[u8], result: &MemberList, name: &'static str, changes: u64) -> Outcome {
    Room::check_result(ctx, result.iter().map(|(name, _)| stored_bytes(name)).sum())?;
    put(ctx, key, result, name, changes);
    ctx.out.int(result.len() as i64);
    Ok(())
}

/// Returns about how much memory a member of a stored result takes.
pub(super) fn stored_bytes(name: &[u8]) -> usize {
    size_of::<Entry>() + name.len()
}

/// Stores a result that is too long for the compact encoding, and replies with its size. The caller has checked that
/// there is room for it.
pub(super) fn store_full(ctx: &mut Ctx<'_>, key: &[u8], result: Zset, name: &'static str) {
    ctx.out.int(result.len() as i64);
    ctx.keys.announce_overwrite(key, Kind::Zset);
    ctx.keys.set_full(key, result);
    finish_store(ctx, key, name, 1);
}

/// Propagates a stored result instead of the command, where a replica could not compute the same result.
pub(crate) fn propagate_result(ctx: &mut Ctx<'_>, key: &[u8], result: &MemberList) {
    // Members that need the full encoding come first, because the compact one would drop the sign of an earlier -0.
    let max_bytes = ctx.encodings.zset.value;
    let members = |are_long| result.iter().filter(move |(name, _)| (name.len() > max_bytes) == are_long);
    let words = members(true)
        .chain(members(false))
        .flat_map(|(name, score)| [DoubleText::of(score).as_bytes().to_vec(), name.to_vec()]);
    ctx.propagate_as(&[b"DEL", key]);
    ctx.propagate_in_chunks(&[b"ZADD", key], words);
}

fn put(ctx: &mut Ctx<'_>, key: &[u8], result: &MemberList, name: &'static str, changes: u64) {
    if result.len() == 0 {
        if ctx.keys.discard(key) {
            ctx.event(key, "del");
            ctx.changed(1);
        }
        return;
    }
    ctx.keys.announce_overwrite(key, Kind::Zset);
    let limits = ctx.encodings.zset;
    if result.len() <= limits.entries && result.entries.iter().all(|entry| entry.len <= limits.value) {
        with_scratch(|run| {
            result.iter().for_each(|(name, score)| compact::push(run, score, name));
            ctx.keys.set_packed::<Zset>(key, run);
        });
    } else {
        let full = Zset::from_sorted(result.iter().map(|(name, score)| Scored::new(score, name)));
        ctx.keys.set_full(key, full);
    }
    finish_store(ctx, key, name, changes);
}

fn finish_store(ctx: &mut Ctx<'_>, key: &[u8], name: &'static str, changes: u64) {
    if let Some(Some(_)) = ctx.keys.expire_at_ms(key) {
        ctx.keys.set_expire_at_ms(key, None);
    }
    super::event(ctx, key, name);
    ctx.changed(changes);
}
