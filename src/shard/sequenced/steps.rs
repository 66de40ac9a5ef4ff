//! Runs one shard's steps of a stretch of the primary's stream. Replies are discarded, except for errors.

use std::mem::take;

use super::stretch::{Step, StepKind, Stretch};
use super::wave::FailedCommand;
use crate::commands::{Handler, Server, clipped};
use crate::journal::log::LogBlock;
use crate::keyspace::{KeyHash, PREFETCH_BATCH};
use crate::observe::monitor::{self, Source};
use crate::observe::stats::CallResult;
use crate::pubsub::Kind;
use crate::resp::{Args, Out, Proto, Writer};
use crate::shard::data::Data;
use crate::shard::limits::KEEP_BUFFER_BYTES;
use crate::shard::pipeline::Dispatch;
use crate::shard::pipeline::call::Call;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::monitor::monitor_line;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots::slot_of;

/// The address under which MONITOR shows the steps. It is that of the virtual client.
const MONITOR_SOURCE: Source<'static> = Source::Tcp("?:0");

/// The steps of a stretch that a shard runs in one go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    Own,
    /// The tail, whose keys the shard has borrowed.
    Tail,
}

impl Shard {
    pub(super) fn run_steps(
        &mut self,
        io: &mut ShardIo,
        stretch: &Stretch,
        share: Share,
        failures: &mut Vec<FailedCommand>,
    ) {
        let (all_steps, owner) = match share {
            Share::Own => (stretch.steps_of(self.env.id), Some(self.env.id)),
            Share::Tail => (stretch.tail(), None),
        };
        let mut reply = take(&mut self.sequenced.discarded_reply);
        self.metrics.begin_command();
        for group in all_steps.chunks(PREFETCH_BATCH) {
            let hashes = self.data.prefetch_steps(stretch, group);
            let mut at = 0;
            for steps in group.chunk_by(|one, next| one.first_arg == next.first_arg) {
                let step = &steps[0];
                let args = stretch.args(&steps[0]);
                match step.kind {
                    StepKind::Command | StepKind::InBlock => {
                        if self.apply_command(step, &args, hashes[at], share, &mut reply) != CallResult::Ok {
                            failures.push(failure(step, &args, &reply));
                        }
                    }
                    StepKind::Key => self.apply_to_keys(steps, &args, &hashes[at..], &mut reply),
                    StepKind::Publish => self.apply_publish(io, step, &args),
                }
                at += steps.len();
                reply.clear();
                if !self.data.keyspace().changes.is_empty() {
                    self.observed_keys().process_key_changes(io, None);
                }
            }
        }
        if reply.buf.capacity() <= KEEP_BUFFER_BYTES {
            self.sequenced.discarded_reply = reply;
        }
        // The first owner counts the blocks, or the tail if there is no owner.
        if stretch.owners().next() == owner {
            self.metrics.count_blocks(&self.dispatch, stretch.blocks);
        }
        if self.gates.memory_limit {
            // Nothing is evicted within a block. One call evicts a bounded number of keys, so each command gets its own.
            for step in all_steps.iter().filter(|step| step.kind == StepKind::InBlock) {
                let flags = self.env.commands.get(step.command).flags;
                _ = self.evictor().make_room_for(flags);
            }
        }
        if self.gates.monitors {
            self.show_to_monitors(io, stretch, all_steps);
        }
    }

    #[cold]
    fn show_to_monitors(&mut self, io: &mut ShardIo, stretch: &Stretch, steps: &[Step]) {
        let mut lines = Out::default();
        for step in steps {
            if step.is_first() && monitor::is_shown(self.env.commands.get(step.command).flags) {
                let database = step.database.into();
                let args = stretch.args(step);
                lines.append(&monitor_line(&self.env, database, MONITOR_SOURCE, step.command, &args));
            }
        }
        if !lines.is_empty() {
            self.monitors.send(&self.env, &mut self.clients, &mut self.pubsub, io, &lines);
            self.sequenced.has_pushed = true;
        }
    }

    #[inline]
    fn apply_command(
        &mut self,
        step: &Step,
        args: &Args<'_>,
        hash: KeyHash,
        share: Share,
        reply: &mut Out,
    ) -> CallResult {
        let call =
            Call { hash: (step.key > 0).then_some(hash), visiting: share == Share::Tail, ..call_of(&self.env, step) };
        let skips_admission = self.gates.memory_limit && step.kind == StepKind::InBlock;
        if skips_admission {
            self.data.begin_block(LogBlock::default());
        }
        let response = self.run_handler(&call, args, reply);
        if skips_admission {
            let block = self.data.log_mut().leave_block();
            self.data.log_mut().enter_block(block);
        }
        self.metrics.record_step(&self.env, step, args, response.nanoseconds, response.result);
        response.result
    }

    /// Runs steps that belong to one split command.
    #[inline]
    fn apply_to_keys(&mut self, steps: &[Step], args: &Args<'_>, hashes: &[KeyHash], reply: &mut Out) {
        let call = call_of(&self.env, &steps[0]);
        let Some(split) = self.dispatch.split(call.id) else { unreachable!("only split commands have key steps") };
        let overrides_expiry_mode = self.data.override_expiry_mode(&self.env, &self.gates, &call);
        self.data.run_for_keys(&call, Writer::new(reply, call.proto), self.env.now, |ctx| {
            for (step, hash) in steps.iter().zip(hashes) {
                ctx.keys.hint_hash(args.get(step.key as usize), *hash);
                (split.run_key)(ctx, args, step.key as usize);
            }
        });
        if overrides_expiry_mode {
            self.data.reset_expiry_mode(&self.env, &self.gates);
        }
        self.data.throttle_for_snapshot(&mut self.gates);
        let nanoseconds = self.metrics.lap();
        if steps[0].is_first() {
            self.metrics.record_step(&self.env, &steps[0], args, nanoseconds, CallResult::Ok);
        } else {
            self.metrics.stats.record_time(call.id.index(), nanoseconds);
        }
    }

    fn apply_publish(&mut self, io: &mut ShardIo, step: &Step, args: &Args<'_>) {
        let is_sharded = matches!(self.env.commands.get(step.command).handler, Handler::Server(Server::Spublish));
        let kind = if is_sharded { Kind::ShardChannel } else { Kind::Channel };
        self.pubsub.receive_announcements(&self.env);
        self.publisher().publish_now(io, kind, args.get(1), args.get(2));
        self.sequenced.has_pushed = true;
        let nanoseconds = self.metrics.lap();
        self.metrics.record_step(&self.env, step, args, nanoseconds, CallResult::Ok);
    }
}

#[inline]
fn call_of(env: &Env, step: &Step) -> Call {
    let Handler::Data(handler) = env.commands.get(step.command).handler else {
        unreachable!("only data commands have keys");
    };
    Call {
        id: step.command,
        handler,
        database: step.database.into(),
        proto: Proto::Resp2,
        touches: true,
        tracks: false,
        applied: true,
        routing: Default::default(),
        hash: None,
        visiting: false,
        blocks: false,
        may_wait: false,
    }
}

impl Metrics {
    #[inline]
    fn record_step(&mut self, env: &Env, step: &Step, args: &Args<'_>, nanoseconds: u64, result: CallResult) {
        self.stats.counters.remote_commands_executed += 1;
        self.stats.record_call(step.command.index(), nanoseconds, result);
        if self.slots.is_enabled() {
            self.count_applied_for_slot(env, step.command, args, nanoseconds);
        }
    }

    /// Counts the MULTI and EXEC of the primary's blocks that are applied without these two commands.
    pub(in crate::shard) fn count_blocks(&mut self, dispatch: &Dispatch, blocks: u64) {
        for id in [dispatch.multi_id, dispatch.exec_id] {
            self.stats.record_untimed_calls(id.index(), blocks);
        }
    }
}

impl Data {
    /// Prefetches the keys of some steps, so that the cache misses overlap. Returns the hash of each step's only key.
    #[inline]
    fn prefetch_steps(&self, stretch: &Stretch, steps: &[Step]) -> [KeyHash; PREFETCH_BATCH] {
        let keyspace = self.keyspace();
        let [mut hashes, mut wanted] = [[KeyHash::default(); PREFETCH_BATCH]; 2];
        let mut count = 0;
        for (step, hash) in steps.iter().zip(&mut hashes).filter(|(step, _)| step.key > 0) {
            let key = stretch.args(step).get(step.key as usize);
            *hash = keyspace.hash(key, if step.slot == Step::NO_SLOT { slot_of(key) } else { step.slot });
            if step.database == steps[0].database && keyspace.slots().contains(hash.slot) {
                wanted[count] = *hash;
                count += 1;
            }
        }
        if count > 1 {
            keyspace.prefetch(steps[0].database.into(), &wanted[..count]);
        }
        hashes
    }
}

#[cold]
fn failure(step: &Step, args: &Args<'_>, reply: &Out) -> FailedCommand {
    let words: Vec<_> = args.iter_from(0).take(2).map(|word| clipped(word).escape_ascii().to_string()).collect();
    let line = reply.buf.trim_ascii();
    let error = line.strip_prefix(b"-").unwrap_or(line).to_vec();
    FailedCommand { command: step.command, beginning: words.join(" "), error }
}
