//! Samples which keys scripts and watched blocks use together. The samples give the balancer the check-outs and fetches
//! that several shards would need, and INFO a prefix that would gain as an implicit tag.
//!
//! Samples compare slots, not shards, so the result does not depend on the number of active shards.

use super::tag_hint::TagHint;
use crate::commands::Command;
use crate::observe::stats::Counters;
use crate::resp::Args;
use crate::session::batch::Batch;
use crate::session::multi::Needs;
use crate::shard::Env;
use crate::slots::slot_of;
use crate::transaction::checkout::for_each_claim;
use crate::transaction::watch::Watched;

/// The number of scripts or blocks that one sample stands for.
const SAMPLE_WEIGHT: u64 = 64;
/// The golden ratio as a fraction of 2^64. Its multiples pick samples evenly from any periodic load.
const PHASE_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
/// A sample ignores the keys that follow this many different slots.
const MAX_SLOTS: usize = 64;
/// The longest prefix that a sample finds.
const MAX_PREFIX_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct KeyUsage {
    phase: u64,
    hint: TagHint,
}

/// The keys of one script or block.
#[derive(Default)]
pub(crate) struct KeySample {
    /// The distinct slots. The first `declared` of them were known before the start.
    slots: Vec<u16>,
    declared: usize,
    needs_whole_node: bool,
    /// The keys' common prefix. It is empty if a key may have an explicit tag, which an implicit one cannot override.
    prefix: Vec<u8>,
}

impl KeyUsage {
    pub(crate) fn hint(&self) -> &TagHint {
        &self.hint
    }

    /// Begins a sample with the `declared` keys, if one is due.
    #[inline]
    pub(crate) fn begin<'a>(&mut self, env: &Env, declared: impl Iterator<Item = &'a [u8]>) -> Option<KeySample> {
        self.phase = self.phase.wrapping_add(PHASE_STEP);
        (self.phase < u64::MAX / SAMPLE_WEIGHT && env.shards() > 1).then(|| {
            let mut sample = KeySample::default();
            declared.for_each(|key| sample.add_key(key));
            KeySample { declared: sample.slots.len(), ..sample }
        })
    }

    #[cold]
    pub(crate) fn finish(&mut self, counters: &mut Counters, sample: &KeySample) {
        let fetches = (sample.slots.len() - sample.declared) as u64;
        let check_outs = u64::from(sample.declared > 1 || sample.needs_whole_node);
        counters.check_out_commands += SAMPLE_WEIGHT * (check_outs + fetches);
        counters.single_key_scripts += SAMPLE_WEIGHT * u64::from(sample.declared == 1);
        if sample.slots.len() > 1 && !sample.needs_whole_node {
            self.hint.vote(&sample.prefix);
        }
    }

    /// Counts a block that is not sequenced.
    pub(crate) fn count_block(
        &mut self,
        env: &Env,
        counters: &mut Counters,
        block: &Batch,
        watched: &[Watched],
        needs: Needs,
    ) {
        if needs > Needs::Keys {
            // The block runs on its client's shard, wherever its keys are.
            counters.check_out_commands += 1;
        } else if !watched.is_empty()
            && let Some(mut sample) = self.begin(env, watched.iter().map(|watched| &*watched.key))
        {
            for request in &block.requests {
                sample.add_command(env.commands.get(request.command), &block.args(request));
            }
            sample.declared = sample.slots.len();
            self.finish(counters, &sample);
        }
    }
}

impl KeySample {
    #[cold]
    pub(crate) fn add_command(&mut self, command: &Command, args: &Args<'_>) {
        self.needs_whole_node |= Needs::of(command, args) == Needs::Everything;
        for_each_claim(command, args, 0, |_, key, _| self.add_key(key));
    }

    fn add_key(&mut self, key: &[u8]) {
        if self.slots.len() == MAX_SLOTS {
            return;
        }
        // A bare name lives with the keys that extend it, so it counts as ending with a colon.
        let name = key.iter().chain(b":");
        if self.slots.is_empty() {
            self.prefix.extend(name.clone().take(MAX_PREFIX_BYTES));
        }
        let common = name.zip(&self.prefix).take_while(|(a, b)| a == b).count();
        self.prefix.truncate(if key.contains(&b'{') { 0 } else { common });
        let slot = slot_of(key);
        if !self.slots.contains(&slot) {
            self.slots.push(slot);
        }
    }
}
