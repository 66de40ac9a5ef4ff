//! A draft: the keys and owners of one command or MULTI block, found before it joins a bundle.

use std::sync::Arc;

use super::omission::Rule;
use crate::base::memory;
use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::CommandId;
use crate::commands::sort::uses_pattern_keys;
use crate::commands::split::Combine;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Handler, keys};
use crate::keyspace::{Hasher, KeyHash};
use crate::resp::Args;
use crate::shard::Env;
use crate::shard::limits::BUNDLE_KEYS;
use crate::shard::pipeline::Dispatch;
use crate::transaction::locks::Mode;
use crate::transaction::summary::{LockSummary, Refusal};

/// The parts of a shard that a draft is made from.
#[derive(Clone, Copy)]
pub(super) struct Router<'a> {
    pub env: &'a Env,
    pub dispatch: &'a Dispatch,
    pub hasher: &'a Hasher,
}

#[derive(Clone, Copy)]
pub(super) struct DraftKey {
    pub hash: KeyHash,
    /// The key's index among its command's arguments.
    pub argument: u32,
    pub owner: u16,
    pub mode: Mode,
}

struct DraftCommand {
    keys_end: usize,
    /// Whether the command's keys are on several shards.
    is_split: bool,
}

#[derive(Default)]
pub(super) struct Draft {
    keys: Vec<DraftKey>,
    commands: Vec<DraftCommand>,
    traits: CombinedFlags,
    /// Whether the cost of a command is not bounded by its arguments.
    has_costly_command: bool,
    /// The number of keys, fields and other arguments, each of which may add a value to the reply.
    items: usize,
    /// The number of keys whose values a read returns.
    read_keys: usize,
    transit: Transit,
}

#[inline]
pub(super) fn mode_of(traits: CombinedFlags) -> Mode {
    if traits.may_propagate() { Mode::Exclusive } else { Mode::Shared }
}

impl Draft {
    /// Drafts one command. Returns whether it can be sequenced.
    #[inline]
    pub(super) fn of_command(&mut self, router: Router<'_>, id: CommandId, args: &Args<'_>) -> bool {
        self.clear();
        self.add(router, id, args)
    }

    /// Drafts commands as one block. Returns whether they can be sequenced.
    pub(super) fn of_commands<'a>(
        &mut self,
        router: Router<'_>,
        mut commands: impl Iterator<Item = (CommandId, Args<'a>)>,
    ) -> bool {
        self.clear();
        commands.all(|(id, args)| self.add(router, id, &args)) && !self.commands.is_empty()
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.commands.clear();
        self.traits = CombinedFlags::default();
        self.has_costly_command = false;
        self.items = 0;
        self.read_keys = 0;
    }

    fn add(&mut self, router: Router<'_>, id: CommandId, args: &Args<'_>) -> bool {
        let command = router.env.commands.get(id);
        if !matches!(command.handler, Handler::Data(_)) || uses_pattern_keys(command.name, args) {
            return false;
        }
        let traits = CombinedFlags::of_flags(command.flags);
        let mode = mode_of(traits);
        let first = self.keys.len();
        let split = router.dispatch.split(id);
        self.keys.reserve(split.map_or(0, |split| args.len() / split.step));
        let found = keys::for_each_key(command, args, |argument| {
            let hash = router.hasher.hash(args.get(argument));
            let owner = router.env.slots.shard_of(hash.slot) as u16;
            self.keys.push(DraftKey { hash, argument: argument as u32, owner, mode });
        });
        self.transit.cover([capacity_of(&self.keys), capacity_of(&self.commands)]);
        let (Ok(()), [head, rest @ ..]) = (found, &self.keys[first..]) else { return false };
        let is_spread = rest.iter().any(|key| key.owner != head.owner);
        let is_split = is_spread && split.is_some_and(|split| split.fits(args));
        self.commands.push(DraftCommand { keys_end: self.keys.len(), is_split });
        self.traits = self.traits.and(traits);
        self.has_costly_command |= !router.dispatch.cost(id).is_bounded();
        self.items += if is_split { self.keys.len() - first } else { args.len() - 1 };
        if !traits.may_propagate() && split.is_none_or(|split| split.combine == Combine::Values) {
            self.read_keys += self.keys.len() - first;
        }
        is_split || !is_spread
    }

    pub(super) fn keys(&self) -> &[DraftKey] {
        &self.keys
    }

    /// Iterates over the commands, each as its keys and whether it is split.
    pub(super) fn commands(&self) -> impl ExactSizeIterator<Item = (&[DraftKey], bool)> {
        let mut start = 0;
        self.commands.iter().map(move |command| {
            (&self.keys[std::mem::replace(&mut start, command.keys_end)..command.keys_end], command.is_split)
        })
    }

    /// Returns whether the draft alone has more keys than a full bundle.
    #[inline]
    pub(super) fn is_long(&self) -> bool {
        self.keys.len() > threshold!(BUNDLE_KEYS)
    }

    /// Frees a long draft that has joined a bundle, before the owners allocate their results.
    #[inline]
    pub(super) fn free_if_long(&mut self) {
        if self.is_long() {
            memory::release_list(std::mem::take(&mut self.keys));
            *self = Draft::default();
        }
    }

    pub(super) fn traits(&self) -> CombinedFlags {
        self.traits
    }

    pub(super) fn has_costly_command(&self) -> bool {
        self.has_costly_command
    }

    pub(super) fn items(&self) -> usize {
        self.items
    }

    pub(super) fn read_keys(&self) -> usize {
        self.read_keys
    }

    pub(super) fn has_split_command(&self) -> bool {
        self.commands.iter().any(|command| command.is_split)
    }

    pub(super) fn spans_slots(&self) -> bool {
        self.keys.iter().any(|key| key.hash.slot != self.keys[0].hash.slot)
    }

    pub(super) fn is_all_on(&self, shard: usize) -> bool {
        self.keys.iter().all(|key| usize::from(key.owner) == shard)
    }

    #[inline]
    pub(super) fn needs_slow_shard(&self, env: &Env) -> bool {
        env.slow_shards().any(|(shard, _)| self.keys.iter().any(|key| usize::from(key.owner) == shard))
    }

    /// Returns whether no key is locked or awaited in a way that conflicts.
    pub(super) fn is_free(&self, summaries: &[Arc<LockSummary>]) -> bool {
        Rule::LockCheck.is_omitted()
            || self.keys.iter().all(|key| summaries[usize::from(key.owner)].is_free(key.hash.hash, key.mode))
    }

    /// Returns whether the draft writes, and uses a shard that refuses such `writes`.
    pub(super) fn is_write_refused(&self, summaries: &[Arc<LockSummary>], writes: Refusal) -> bool {
        self.traits.may_propagate() && self.keys.iter().any(|key| summaries[usize::from(key.owner)].refuses(writes))
    }
}
