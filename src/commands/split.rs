//! Commands that do the same to each of their keys: MGET, MSET, DEL, UNLINK, EXISTS and TOUCH.
//!
//! No key's result depends on a different key, so each shard can run such a command for its own keys
//! (`shard/sequenced/`). The handlers use the same per-key functions.

use super::{Command, Ctx, Outcome, generic, string};
use crate::keyspace::{KeyHash, PREFETCH_BATCH};
use crate::resp::{Args, Writer};

/// How the results for the keys form the command's reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Combine {
    /// An array of the values that were written for the keys.
    Values,
    /// The number of keys that counted.
    Count,
    Ok,
}

/// A command as a function of one key.
#[derive(Clone, Copy)]
pub(crate) struct Split {
    /// The number of arguments per key.
    pub step: usize,
    pub combine: Combine,
    /// Runs the command for the key at an argument index. Returns whether the key counts for [`Combine::Count`].
    pub run_key: fn(&mut Ctx<'_>, &Args<'_>, usize) -> bool,
}

impl Split {
    pub(super) const MGET: Split = Split { step: 1, combine: Combine::Values, run_key: string::get_one };
    pub(super) const MSET: Split = Split { step: 2, combine: Combine::Ok, run_key: string::set_one };
    pub(super) const DEL: Split = Split { step: 1, combine: Combine::Count, run_key: generic::delete_one };
    pub(super) const EXISTS: Split = Split { step: 1, combine: Combine::Count, run_key: generic::find_one };
    pub(super) const TOUCH: Split = Split { step: 1, combine: Combine::Count, run_key: generic::touch_one };

    pub(crate) fn of(command: &Command) -> Option<Split> {
        match command.name {
            _ if command.keys.is_empty() => None,
            "mget" => Some(Split::MGET),
            "mset" => Some(Split::MSET),
            "del" | "unlink" => Some(Split::DEL),
            "exists" => Some(Split::EXISTS),
            "touch" => Some(Split::TOUCH),
            _ => None,
        }
    }

    /// Returns whether every key has its arguments.
    #[inline]
    pub(crate) fn fits(self, args: &Args<'_>) -> bool {
        self.step == 1 || (args.len() - 1).is_multiple_of(self.step)
    }

    /// Runs the whole command and writes its reply.
    #[inline(always)]
    pub(super) fn run(self, ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
        self.begin_reply(&mut ctx.out, args);
        let count = self.run_keys(ctx, args);
        self.end_reply(&mut ctx.out, count);
        Ok(())
    }

    /// Runs the command for all its keys, which it prefetches in groups. Returns the number of keys that counted.
    #[inline(always)]
    pub(super) fn run_keys(self, ctx: &mut Ctx<'_>, args: &Args<'_>) -> usize {
        let mut count = 0;
        let mut hashes = [KeyHash::default(); PREFETCH_BATCH];
        for first in (1..args.len()).step_by(self.step * PREFETCH_BATCH) {
            let hashes = &mut hashes[..PREFETCH_BATCH.min((args.len() - first) / self.step)];
            for (at, hash) in hashes.iter_mut().enumerate() {
                *hash = ctx.keys.hash_of(args.get(first + at * self.step));
            }
            ctx.keys.prefetch(hashes);
            for (at, hash) in hashes.iter().enumerate() {
                let index = first + at * self.step;
                ctx.keys.hint_hash(args.get(index), *hash);
                count += usize::from((self.run_key)(ctx, args, index));
            }
        }
        count
    }

    /// Writes the part of the reply that precedes the keys' values.
    #[inline]
    pub(crate) fn begin_reply(self, out: &mut Writer<'_>, args: &Args<'_>) {
        if self.combine == Combine::Values {
            out.array(args.len() - 1);
        }
    }

    /// Writes the part of the reply that follows the keys' values.
    #[inline]
    pub(crate) fn end_reply(self, out: &mut Writer<'_>, count: usize) {
        match self.combine {
            Combine::Values => {}
            Combine::Count => out.int(count as i64),
            Combine::Ok => out.ok(),
        }
    }
}
