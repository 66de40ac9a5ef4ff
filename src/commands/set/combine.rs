//! Set intersection, union and difference, whose result is returned, counted or stored. Missing keys are empty sets.

use hashbrown::hash_table::{Entry, HashTable};

use super::{Ctx, Error, Outcome, event, found, put, read, write_member};
use crate::commands::options::int;
use crate::commands::room::Room;
use crate::keyspace::{KeyView, Kind, ValueError};
use crate::resp::{Args, Writer};
use crate::types::packed::Item;
use crate::types::set::compact::{self, Limits};
use crate::types::set::{Draft, SetRef};

/// A union of at most this many sets skips duplicates by looking up each member in the preceding sets. A union of more
/// sets remembers the members that it has seen.
const MAX_PROBED_SETS: usize = 8;

/// Checks that each key holds a set or is missing, and returns the keys that exist. Each check counts as a read of the
/// key.
fn existing_sets<'a>(
    keys: &mut KeyView<'_>,
    args: &Args<'a>,
    from: usize,
    count: usize,
) -> Result<Vec<&'a [u8]>, ValueError> {
    // Remove expired members from all sets before reading any. Otherwise a key that is named twice could be found first
    // and then deleted when its last member expires.
    args.iter_from(from).take(count).for_each(|name| keys.expire_fields(name, std::iter::empty()));
    let mut existing = Vec::with_capacity(count);
    for name in args.iter_from(from).take(count) {
        if read(keys, name)?.is_some() {
            existing.push(name);
        }
    }
    Ok(existing)
}

/// Returns the sets at keys that [`existing_sets`] returned.
fn sets_at<'k>(keys: &'k KeyView<'_>, names: &[&[u8]]) -> Vec<SetRef<'k>> {
    names.iter().filter_map(|name| found(keys, name)).collect()
}

/// Returns the sets to intersect, smallest first, or `None` if one of them is missing.
fn sets_sorted_by_size<'k>(
    keys: &'k mut KeyView<'_>,
    args: &Args<'_>,
    from: usize,
    count: usize,
) -> Result<Option<Vec<SetRef<'k>>>, ValueError> {
    let existing = existing_sets(keys, args, from, count)?;
    if existing.len() < count {
        return Ok(None);
    }
    let mut sets = sets_at(keys, &existing);
    sets.sort_by_key(|set| set.len());
    Ok(Some(sets))
}

/// Iterates over the intersection of `sets`.
fn intersection<'k>(sets: &[SetRef<'k>]) -> impl Iterator<Item = Item<'k>> {
    let (smallest, others) = sets.split_first().map_or((SetRef::NONE, sets), |(first, rest)| (*first, rest));
    smallest.iter().filter(move |member| others.iter().all(|set| set.contains_item(*member)))
}

/// SINTER key [key ...]
pub(crate) fn sinter(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let sets = sets_sorted_by_size(&mut ctx.keys, args, 1, args.len() - 1)?.unwrap_or_default();
    if let [set] = sets[..] {
        ctx.out.set(set.len());
        set.iter().for_each(|member| write_member(&mut ctx.out, member));
        return Ok(());
    }
    write_all(&mut ctx.out, intersection(&sets));
    Ok(())
}

/// SMEMBERS key
pub(crate) fn smembers(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    sinter(ctx, args)
}

/// Parses `numkeys key [key ...] [LIMIT limit]` and an optional `flag`. Returns the number of keys and the limit.
fn parse_counting(args: &Args<'_>, flag: Option<&str>) -> Result<(usize, usize), Error> {
    const INVALID_NUMKEYS_ERROR: Error = Error::text("ERR numkeys should be greater than 0");
    const NEGATIVE_LIMIT_ERROR: Error = Error::text("ERR LIMIT can't be negative");
    let count = int(args.get(1)).ok().filter(|count| *count > 0).ok_or(INVALID_NUMKEYS_ERROR)? as usize;
    if count > args.len() - 2 {
        return Err(Error::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut max_count = 0;
    let mut options = 2 + count..args.len();
    while let Some(i) = options.find(|i| flag.is_none_or(|flag| !args.is(*i, flag))) {
        let limit = options.next().map(|at| args.get(at)).filter(|_| args.is(i, "limit")).ok_or(Error::Syntax)?;
        max_count = int(limit).ok().and_then(|limit| usize::try_from(limit).ok()).ok_or(NEGATIVE_LIMIT_ERROR)?;
    }
    Ok((count, if max_count == 0 { usize::MAX } else { max_count }))
}

/// SINTERCARD numkeys key [key ...] [LIMIT limit]
pub(crate) fn sintercard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (count, max_count) = parse_counting(args, None)?;
    let sets = sets_sorted_by_size(&mut ctx.keys, args, 2, count)?.unwrap_or_default();
    let found = intersection(&sets).take(max_count).count();
    ctx.out.int(found as i64);
    Ok(())
}

/// SINTERSTORE destination key [key ...]
pub(crate) fn sinterstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let limits = &ctx.encodings.set;
    let sets = sets_sorted_by_size(&mut ctx.keys, args, 2, args.len() - 2)?.unwrap_or_default();
    let mut result = match sets.first() {
        Some(SetRef::Compact(bytes)) if compact::is_intset(bytes) => Draft::integers(),
        Some(SetRef::Compact(_) | SetRef::Full(_) | SetRef::Live(..)) | None => Draft::Compact(compact::list()),
    };
    let mut room = [0; _];
    for member in intersection(&sets) {
        result.add(member.text(&mut room), limits);
    }
    let result = to_intset_if_possible(result, limits);
    if any_has_member_expiries(&sets) {
        propagate_result(ctx, args.get(1), &result);
    }
    store(ctx, args.get(1), result, "sinterstore")
}

/// Converts a set to the integer encoding if it holds only integers and is small enough.
fn to_intset_if_possible(draft: Draft, limits: &Limits) -> Draft {
    match draft {
        Draft::Compact(mut bytes) => {
            compact::convert_to_intset_if_possible(&mut bytes, limits);
            Draft::Compact(bytes)
        }
        Draft::Full(set) => {
            let is_integer = |member| matches!(Item::of(member), Item::Int(_));
            if set.len() > limits.intset_entries || !set.iter().all(is_integer) {
                return Draft::Full(set);
            }
            let mut integers = Draft::integers();
            for member in set.iter() {
                integers.add(member, limits);
            }
            integers
        }
    }
}

/// SUNION key [key ...]
pub(crate) fn sunion(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let existing = existing_sets(&mut ctx.keys, args, 1, args.len() - 1)?;
    let sets = sets_at(&ctx.keys, &existing);
    write_all(&mut ctx.out, union_members(&sets));
    Ok(())
}

/// Iterates over the union of `sets`.
fn union_members<'k>(sets: &[SetRef<'k>]) -> impl Iterator<Item = Item<'k>> {
    let mut seen = Seen::default();
    let members = sets.iter().enumerate().flat_map(|(i, set)| set.iter().map(move |member| (i, member)));
    members.filter_map(move |(i, member)| {
        let is_new = match sets.len() {
            ..=MAX_PROBED_SETS => !sets[..i].iter().any(|before| before.contains_item(member)),
            _ => seen.insert(member),
        };
        is_new.then_some(member)
    })
}

/// Members that are borrowed from their sets, so that a reply which finds no room has cost little memory.
#[derive(Default)]
struct Seen<'k>(HashTable<Item<'k>>);

impl<'k> Seen<'k> {
    /// Adds a member, and returns whether it is new.
    fn insert(&mut self, member: Item<'k>) -> bool {
        let is_same = |other: &Item<'_>| other.cmp_text(member).is_eq();
        let Entry::Vacant(place) = self.0.entry(member.hash_text(), is_same, |it| it.hash_text()) else { return false };
        place.insert(member);
        true
    }

    /// Removes a member, and returns whether it was there.
    fn remove(&mut self, member: Item<'_>) -> bool {
        let found = self.0.find_entry(member.hash_text(), |other| other.cmp_text(member).is_eq());
        found.map(|entry| entry.remove()).is_ok()
    }
}

/// SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit]. The count is exact with APPROX too.
pub(crate) fn sunioncard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (count, max_count) = parse_counting(args, Some("approx"))?;
    let existing = existing_sets(&mut ctx.keys, args, 2, count)?;
    let sets = sets_at(&ctx.keys, &existing);
    let found = union_members(&sets).take(max_count).count();
    ctx.out.int(found as i64);
    Ok(())
}

fn union(sets: &[SetRef<'_>], limits: &Limits) -> Draft {
    let mut all = Draft::integers();
    let mut room = [0; _];
    for member in sets.iter().flat_map(|set| set.iter()) {
        all.add(member.text(&mut room), limits);
    }
    all
}

/// SUNIONSTORE destination key [key ...]
pub(crate) fn sunionstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let existing = existing_sets(&mut ctx.keys, args, 2, args.len() - 2)?;
    let sets = sets_at(&ctx.keys, &existing);
    let all = union(&sets, &ctx.encodings.set);
    if any_has_member_expiries(&sets) {
        propagate_result(ctx, args.get(1), &all);
    }
    store(ctx, args.get(1), all, "sunionstore")
}

/// The operands of a difference: the first set, and the sets to subtract from it.
struct Difference<'k> {
    from: SetRef<'k>,
    others: Vec<SetRef<'k>>,
}

impl<'k> Difference<'k> {
    fn new(keys: &'k mut KeyView<'_>, args: &Args<'_>, first: usize, count: usize) -> Result<Self, ValueError> {
        let from = args.get(first);
        let existing = existing_sets(keys, args, first, count)?;
        let mut sets = sets_at(keys, &existing).into_iter();
        // The result is empty if the first set is missing or is subtracted from itself.
        let is_empty = existing.first() != Some(&from) || existing[1..].contains(&from);
        match sets.next().filter(|_| !is_empty) {
            Some(from) => Ok(Self { from, others: sets.collect() }),
            None => Ok(Self { from: SetRef::NONE, others: Vec::new() }),
        }
    }

    /// Chooses the algorithm for a set difference. Returns true to copy the first set and remove the other sets'
    /// members from the copy. Returns false to look up each member of the first set in the other sets. The choice
    /// matches Redis, because it can affect the encoding of a stored result.
    fn should_subtract_from_copy(&self) -> bool {
        let looked_for = self.from.len() * (1 + self.others.len()) / 2;
        looked_for > self.from.len() + self.others.iter().map(|set| set.len()).sum::<usize>()
    }

    /// Iterates over the members of the first set that are in no other set.
    fn members(&mut self) -> impl Iterator<Item = Item<'k>> {
        // Check larger sets first, because they are more likely to contain the member.
        self.others.sort_by_key(|set| std::cmp::Reverse(set.len()));
        self.from.iter().filter(|member| self.is_kept(*member))
    }

    /// Counts the members up to `max_count`.
    fn count(&mut self, max_count: usize, limits: &Limits) -> usize {
        if !self.should_subtract_from_copy() {
            return self.members().take(max_count).count();
        }
        // Lookups reach a low limit sooner. They stop once they have cost as much as the copy.
        let affordable = self.from.len() / self.others.len();
        let probed = self.from.iter().take(affordable).filter(|member| self.is_kept(*member));
        if max_count <= affordable && probed.take(max_count).count() == max_count {
            return max_count;
        }
        self.result(limits).as_ref().len().min(max_count)
    }

    fn is_kept(&self, member: Item<'_>) -> bool {
        !self.others.iter().any(|set| set.contains_item(member))
    }

    fn result(&mut self, limits: &Limits) -> Draft {
        let mut result = Draft::integers();
        let mut room = [0; _];
        if !self.should_subtract_from_copy() {
            for member in self.members() {
                result.add(member.text(&mut room), limits);
            }
            return result;
        }
        for member in self.from.iter() {
            result.add(member.text(&mut room), limits);
        }
        for member in self.others.iter().flat_map(|set| set.iter()) {
            if result.as_ref().is_empty() {
                break;
            }
            result.remove(member.text(&mut room));
        }
        result
    }
}

/// SDIFF key [key ...]
pub(crate) fn sdiff(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let mut difference = Difference::new(&mut ctx.keys, args, 1, args.len() - 1)?;
    if difference.should_subtract_from_copy() {
        let mut kept = Seen::default();
        difference.from.iter().for_each(|member| _ = kept.insert(member));
        let mut others = difference.others.iter().flat_map(|set| set.iter());
        while let Some(member) = others.next().filter(|_| !kept.0.is_empty()) {
            kept.remove(member);
        }
        write_all(&mut ctx.out, difference.from.iter().filter(|member| kept.remove(*member)));
    } else {
        write_all(&mut ctx.out, difference.members());
    }
    Ok(())
}

/// SDIFFCARD numkeys key [key ...] [LIMIT limit]
pub(crate) fn sdiffcard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (count, max_count) = parse_counting(args, None)?;
    let mut difference = Difference::new(&mut ctx.keys, args, 2, count)?;
    let found = difference.count(max_count, &ctx.encodings.set);
    ctx.out.int(found as i64);
    Ok(())
}

/// SDIFFSTORE destination key [key ...]
pub(crate) fn sdiffstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let mut difference = Difference::new(&mut ctx.keys, args, 2, args.len() - 2)?;
    let result = difference.result(&ctx.encodings.set);
    if difference.from.has_expiries() || any_has_member_expiries(&difference.others) {
        propagate_result(ctx, args.get(1), &result);
    }
    store(ctx, args.get(1), result, "sdiffstore")
}

fn any_has_member_expiries(sets: &[SetRef<'_>]) -> bool {
    sets.iter().any(|set| set.has_expiries())
}

/// Propagates the stored result instead of the command. A replica that ran the command could compute a different
/// result, because it still sees expired members that are not yet removed.
fn propagate_result(ctx: &mut Ctx<'_>, key: &[u8], result: &Draft) {
    ctx.propagate_as(&[b"DEL", key]);
    ctx.propagate_in_chunks(&[b"SADD", key], result.as_ref().iter().map(Item::to_vec));
}

fn write_all<'k>(out: &mut Writer<'_>, members: impl Iterator<Item = Item<'k>>) {
    out.set_counted(|out| members.inspect(|member| write_member(out, *member)).count());
}

/// Replaces the value at `key` with `result`, or deletes the key if `result` is empty. Replies with the number of
/// members.
fn store(ctx: &mut Ctx<'_>, key: &[u8], result: Draft, name: &'static str) -> Outcome {
    let bytes = match &result {
        Draft::Compact(bytes) => bytes.len(),
        Draft::Full(set) => set.heap_bytes(),
    };
    Room::check_result(ctx, bytes)?;
    let len = result.as_ref().len();
    if len > 0 {
        ctx.keys.announce_overwrite(key, Kind::Set);
        put(&mut ctx.keys, key, result);
        if let Some(Some(_)) = ctx.keys.expire_at_ms(key) {
            ctx.keys.set_expire_at_ms(key, None);
        }
        event(ctx, key, name);
        ctx.changed(1);
    } else if ctx.keys.discard(key) {
        ctx.event(key, "del");
        ctx.changed(1);
    }
    ctx.out.int(len as i64);
    Ok(())
}
