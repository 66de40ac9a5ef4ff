//! Deletion that is aware of consumer groups, as in Redis 8.2: XDELEX, XACKDEL, and trims with DELREF or ACKED.
//!
//! The effects are propagated as XACK, XTRIM and XDEL. Redis 7.0 supports these, and their result does not depend on
//! how a replica groups the entries into stream blocks.

use std::ops::Range;

use super::{event, parse_id, stream_for_write};
use crate::commands::options::{int, keyword};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::stream::{Id, Keep, MAX_ID_TEXT, Precision, Stream};

// The per-ID reply codes of XDELEX and XACKDEL.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// The policy for deleting an entry that consumer groups still reference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReferencePolicy {
    /// KEEPREF: the entry is deleted, and its ID stays pending.
    Keep,
    /// DELREF: the entry is deleted, and acknowledged in all groups.
    Delete,
    /// ACKED: the entry is kept while any consumer group still references it.
    Respect,
}

impl ReferencePolicy {
    pub(super) fn from_word(word: &[u8]) -> Option<ReferencePolicy> {
        const WORDS: [(&[u8], ReferencePolicy); 3] = [
            (b"keepref", ReferencePolicy::Keep),
            (b"delref", ReferencePolicy::Delete),
            (b"acked", ReferencePolicy::Respect),
        ];
        keyword(word, &WORDS)
    }
}

/// The changes that a command made to a stream, in propagation order.
#[derive(Default)]
pub(super) struct Effects {
    /// The acknowledged IDs, by group name.
    acknowledged: Vec<(Vec<u8>, Vec<Id>)>,
    /// The length of the stream after its oldest entries were trimmed, or `None` if none were.
    trimmed_to: Option<u64>,
    deleted: Vec<Id>,
}

impl Effects {
    /// Trims the stream entry by entry and returns the effects.
    pub(super) fn of_trim(
        stream: &mut Stream,
        keep: Keep,
        precision: Precision,
        references: ReferencePolicy,
    ) -> Effects {
        let mut effects = Effects::default();
        let (mut oldest, mut has_skipped, mut referenced) = (0, false, Vec::new());
        let end = match keep {
            Keep::Last(kept) if stream.len() <= kept => None,
            Keep::From(id) if stream.log().first_id() >= id => None,
            Keep::Last(_) | Keep::From(_) if references == ReferencePolicy::Respect => stream.read_by_all(),
            Keep::Last(_) | Keep::From(_) => Some(Id::MAX),
        };
        let Some(end) = end else { return effects };
        stream.log().select_for_trim(keep, precision, end, |id| {
            match (references, stream.groups().any(|group| group.get_pending(id).is_some())) {
                (ReferencePolicy::Respect, true) => {
                    has_skipped = true;
                    return false;
                }
                (ReferencePolicy::Delete, true) => referenced.push(id),
                (ReferencePolicy::Keep, _) | (_, false) => {}
            }
            if has_skipped {
                effects.deleted.push(id);
            } else {
                oldest += 1;
            }
            true
        });
        effects.acknowledge_in_all_groups(stream, &referenced);
        let log = stream.log_mut();
        if oldest > 0 {
            log.trim(Keep::Last(log.len() - oldest), Precision::Exact);
            effects.trimmed_to = Some(log.len());
        }
        for id in &effects.deleted {
            log.delete(*id);
        }
        effects
    }

    fn acknowledge_in_all_groups(&mut self, stream: &mut Stream, ids: &[Id]) {
        let concerned = stream.groups().filter(|group| ids.iter().any(|id| group.get_pending(*id).is_some()));
        let names: Vec<Vec<u8>> = concerned.map(|group| group.name().to_vec()).collect();
        for name in names {
            if let Some(group) = stream.group_mut(&name) {
                self.acknowledged.push((name, ids.iter().copied().filter(|id| group.acknowledge(*id)).collect()));
            }
        }
    }

    /// Deletes an entry if `references` allows it. Returns the reply for its ID.
    fn delete(&mut self, stream: &mut Stream, id: Id, references: ReferencePolicy) -> i64 {
        if references == ReferencePolicy::Respect && stream.is_referenced(id) {
            STILL_REFERENCED
        } else if stream.log_mut().delete(id) {
            self.deleted.push(id);
            DELETED
        } else {
            NOT_FOUND
        }
    }

    pub(super) fn propagate(&self, ctx: &mut Ctx<'_>, key: &[u8]) {
        let text = |id: &Id| id.text(&mut [0; MAX_ID_TEXT]).to_vec();
        for (group, ids) in &self.acknowledged {
            ctx.propagate_in_chunks(&[b"XACK", key, group], ids.iter().map(text));
        }
        if let Some(len) = self.trimmed_to {
            ctx.propagate_with_number(&[b"XTRIM", key, b"MAXLEN", b"="], len);
        }
        ctx.propagate_in_chunks(&[b"XDEL", key], self.deleted.iter().map(text));
    }

    /// Emits the keyspace event for XDELEX or XACKDEL and propagates its effects.
    fn notify_and_propagate(&self, ctx: &mut Ctx<'_>, key: &[u8]) {
        if !self.deleted.is_empty() {
            ctx.keys.changed(key);
            event(&mut ctx.keys, key, "xdel");
        }
        let acknowledged: usize = self.acknowledged.iter().map(|(_, ids)| ids.len()).sum();
        if acknowledged > 0 {
            ctx.keys.touch_modified(key);
        }
        ctx.changed((acknowledged + self.deleted.len()) as u64);
        self.propagate(ctx, key);
    }
}

/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xdelex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let stream = stream_for_write(&mut ctx.keys, key)?;
    let (references, ids) = parse_options(args, 2)?;
    let Some(stream) = stream else { return reply_not_found(ctx, ids) };
    let ids = parse_ids(args, ids)?;
    let mut effects = Effects::default();
    ctx.out.array(ids.len());
    for id in &ids {
        ctx.out.int(effects.delete(stream, *id, references));
    }
    if references == ReferencePolicy::Delete {
        effects.acknowledge_in_all_groups(stream, &ids);
    }
    effects.notify_and_propagate(ctx, key);
    Ok(())
}

/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xackdel(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, group) = (args.get(1), args.get(2));
    let stream = stream_for_write(&mut ctx.keys, key)?.filter(|stream| stream.group(group).is_some());
    let (references, ids) = parse_options(args, 3)?;
    let Some(stream) = stream else { return reply_not_found(ctx, ids) };
    let ids = parse_ids(args, ids)?;
    let (mut effects, mut acknowledged) = (Effects::default(), Vec::new());
    ctx.out.array(ids.len());
    for id in ids {
        if stream.group_mut(group).is_some_and(|group| group.acknowledge(id)) {
            acknowledged.push(id);
            // A pending entry that was deleted earlier is reported as deleted.
            let reply = effects.delete(stream, id, references);
            ctx.out.int(if reply == NOT_FOUND { DELETED } else { reply });
        } else {
            ctx.out.int(NOT_FOUND);
        }
    }
    if references == ReferencePolicy::Delete {
        effects.acknowledge_in_all_groups(stream, &acknowledged);
    }
    effects.acknowledged.push((group.to_vec(), acknowledged));
    effects.notify_and_propagate(ctx, key);
    Ok(())
}

/// Parses the options, in any order, starting at argument `i`. Returns the policy and the indices of the IDs.
fn parse_options(args: &Args<'_>, mut i: usize) -> Result<(ReferencePolicy, Range<usize>), Error> {
    let (mut references, mut ids) = (None, None);
    while i < args.len() {
        if let Some(count) = args.opt(i + 1).filter(|_| args.is(i, "ids")) {
            let count = int(count).ok().filter(|count| *count > 0);
            let count = count.ok_or(Error::text("ERR Number of IDs must be a positive integer"))? as usize;
            if count > args.len() - i - 2 {
                return Err(Error::text("ERR The `numids` parameter must match the number of arguments"));
            }
            ids = Some(i + 2..i + 2 + count);
            i += 2 + count;
        } else {
            let word = ReferencePolicy::from_word(args.get(i)).filter(|_| references.is_none());
            references = Some(word.ok_or(Error::Syntax)?);
            i += 1;
        }
    }
    Ok((references.unwrap_or(ReferencePolicy::Keep), ids.ok_or(Error::Syntax)?))
}

fn parse_ids(args: &Args<'_>, ids: Range<usize>) -> Result<Vec<Id>, Error> {
    ids.map(|i| parse_id(args.get(i))).collect()
}

fn reply_not_found(ctx: &mut Ctx<'_>, ids: Range<usize>) -> Outcome {
    ctx.out.array(ids.len());
    ids.for_each(|_| ctx.out.int(NOT_FOUND));
    Ok(())
}
