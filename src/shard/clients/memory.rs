//! The node's budget for memory that is held for clients, and each shard's part of the sums.
//!
//! With `maxmemory`, output that waits for clients is left out of that limit and has a budget of its own. `pacing.rs`
//! pauses clients while the budget is used up. `evicting.rs` closes clients for `maxmemory-clients`, or if their
//! *backlog* is too large: the memory whose growth a pause does not stop.
//!
//! Large reply buffers and shared messages count themselves ([`crate::resp::held`]). A shard charges everything else to
//! its clients when it has served them, and publishes its sums when they have changed by [`CHARGE_STEP_BYTES`].
//!
//! Invariants
//! - A shard's sums are the sums of its clients' charges.
//! - A client with a charge is flushed when its send completes, which updates the charge.
//! - Without `maxmemory` and `maxmemory-clients`, no client has a charge.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::pacing::Pacer;
use crate::base::cgroup;
use crate::base::memory::{self, Uncounted};
use crate::config::Config;
use crate::pubsub::Registry;
use crate::resp::held::{self, Held};
use crate::session::client::{Client, Connection, Input};
use crate::session::pacing::{Charge, Window};
use crate::shard::limits::{
    CHARGE_STEP_BYTES, CLIENT_BUDGET_PERCENT, HEADROOM_DIVISOR, MIN_BACKLOG_BYTES, MIN_CLIENT_BUDGET_BYTES,
    MIN_MAXMEMORY_CLIENTS_BYTES, MIN_READ_AHEAD_CHARGE_BYTES, SMALL_OUTPUT_BYTES, STALLED_INPUT_BYTES,
};
use crate::shard::{Env, Shard, ShardIo};

/// The sums of all shards, in their own cache lines.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::shard) struct ClientTotals {
    backlog: AtomicUsize,
    total: AtomicUsize,
    /// Whether a shard is choosing clients to close.
    pub(super) is_evicting: AtomicBool,
}

impl ClientTotals {
    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.load(Ordering::Relaxed) + held::message_bytes()
    }

    pub(super) fn total_bytes(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }
}

/// The limits on the memory of all clients, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientLimits {
    /// The held memory at which clients are paced, or 0 without `maxmemory`.
    pub budget: usize,
    /// `maxmemory-clients`, or 0 for no limit.
    pub total: usize,
}

impl ClientLimits {
    fn of(config: &Config) -> ClientLimits {
        let at_least = |bytes: u64, least: usize| if bytes == 0 { 0 } else { (bytes as usize).max(least) };
        ClientLimits {
            budget: at_least(config.maxmemory.div_ceil(100) * CLIENT_BUDGET_PERCENT, MIN_CLIENT_BUDGET_BYTES),
            total: at_least(config.maxmemory_clients.of(config.maxmemory), MIN_MAXMEMORY_CLIENTS_BYTES),
        }
    }

    /// Returns the backlog that a full cache has room for.
    pub(super) fn reserve(self) -> usize {
        self.budget.max(MIN_BACKLOG_BYTES)
    }

    /// Returns the backlog that there is room for now: the reserve, and the part of `maxmemory` that is unused.
    pub(super) fn backlog(self, env: &Env) -> usize {
        self.reserve().saturating_add(env.unused_bytes())
    }
}

/// Returns the held memory beyond which the node risks being killed, by the limit of its container or machine.
pub(super) fn safe_bytes(env: &Env) -> usize {
    let headroom = cgroup::available_bytes().saturating_sub(env.config.maxmemory) as usize;
    env.unused_bytes().saturating_add(headroom / HEADROOM_DIVISOR)
}

/// One shard's accounts of client memory.
#[derive(Default)]
pub(in crate::shard) struct ClientMemory {
    /// Whether there is any limit.
    is_on: bool,
    pub(super) limits: ClientLimits,
    sum: Charge,
    /// The value of `sum` that the node's totals include.
    published: Charge,
    buffers: Held,
    values: Uncounted,
    pub(in crate::shard) pacer: Pacer,
}

impl ClientMemory {
    pub(in crate::shard) fn new(config: &Config) -> ClientMemory {
        let mut memory = ClientMemory::default();
        memory.set_limits(ClientLimits::of(config));
        memory
    }

    fn set_limits(&mut self, limits: ClientLimits) {
        (self.limits, self.is_on) = (limits, limits != ClientLimits::default());
        self.pacer.set_budget(limits.budget);
    }

    #[inline]
    pub(in crate::shard) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns whether the budget is used up. Shards cannot see which values they share, so each has an equal part of
    /// the budget for those.
    pub(super) fn is_used_up(&self, env: &Env) -> bool {
        held::total_bytes() + self.sum.values * env.live.len() > self.limits.budget
    }

    /// Returns whether a client with `output` bytes may have a charge, or need one. Few do, unless `maxmemory-clients`
    /// is set.
    #[inline]
    pub(super) fn concerns(&self, client: &Client, output: usize) -> bool {
        output > SMALL_OUTPUT_BYTES || client.output.is_charged || self.limits.total > 0
    }

    /// Prepares a client that is new on this shard.
    pub(in crate::shard) fn admit(&self, client: &mut Client) {
        client.output.replies.window = if self.limits.budget > 0 { Window::of(1) } else { Window::default() };
    }

    /// Removes the charge of a client that leaves this shard.
    pub(in crate::shard) fn release(&mut self, env: &Env, client: &mut Client) {
        self.set_charge(env, client, Charge::default());
    }

    /// Brings a client's charge up to date.
    pub(super) fn charge(&mut self, env: &Env, registry: &Registry, io: &mut ShardIo, connection: &mut Connection) {
        let Connection { input, client } = connection;
        if client.session.modes.from_primary {
            return;
        }
        let mut charge = if self.limits.budget > 0 { waiting_memory(io, input, client) } else { Charge::default() };
        if self.limits.total > 0 {
            charge.total = total_bytes(registry, input_bytes(input), client);
        }
        self.set_charge(env, client, charge);
    }

    fn set_charge(&mut self, env: &Env, client: &mut Client, charge: Charge) {
        self.sum.exchange(std::mem::replace(&mut client.output.charge, charge), charge);
        client.output.is_charged = charge != Charge::default() || client.output.paced.is_some();
        let (now, before) = (self.sum, self.published);
        let is_due = |now: usize, before: usize| now.abs_diff(before) >= CHARGE_STEP_BYTES || now == 0 && before > 0;
        if is_due(now.buffers, before.buffers) {
            (self.buffers, self.published.buffers) = (Held::new(now.buffers), now.buffers);
        }
        if is_due(now.values, before.values) {
            // A value whose key still exists is data, and leaving it out lets the cache grow. So only a bounded amount
            // is left out, and keys are evicted for values beyond that.
            let exempt = now.values.min(self.limits.reserve() / env.live.len());
            (self.values, self.published.values) = (Uncounted::reserve(exempt), now.values);
        }
        let totals = &env.shared.client_totals;
        if is_due(now.backlog, before.backlog) {
            totals.backlog.fetch_add(now.backlog.wrapping_sub(before.backlog), Ordering::Relaxed);
            self.published.backlog = now.backlog;
        }
        if is_due(now.total, before.total) {
            totals.total.fetch_add(now.total.wrapping_sub(before.total), Ordering::Relaxed);
            self.published.total = now.total;
        }
    }
}

/// Returns the memory that waits for a client to read, or to resume.
fn waiting_memory(io: &mut ShardIo, input: &Input, client: &Client) -> Charge {
    let output = client.output_bytes();
    // Commands that are about to run still wait. One that is incomplete has no bound here, so it counts as used memory.
    let is_incomplete = input.parsed.is_none() && !input.parser.is_idle() && input.bytes.len() > STALLED_INPUT_BYTES;
    if output == 0 && !client.paused_by.any() && (input.bytes.is_empty() || is_incomplete) {
        return Charge::default();
    }
    let sending = io.send_footprint(client.socket);
    let (sending_bytes, footprint) = (sending.buffers, client.output.footprint() + sending);
    let buffers = footprint.buffers.saturating_sub(footprint.notifications);
    let read_ahead = client.output.paced.as_ref().and_then(|paced| paced.read_ahead);
    Charge {
        buffers: buffers.saturating_sub(footprint.counted) + memory::good_size(input.bytes.capacity()),
        // The attachments of pushed messages count themselves.
        values: if client.is_listening() { 0 } else { footprint.attached },
        backlog: match read_ahead {
            Some(_) if client.output.paced.as_ref().is_some_and(|paced| paced.long.is_some()) => 0,
            Some(ahead) => {
                (input.bytes.len() + output).saturating_sub(ahead.base_bytes).max(MIN_READ_AHEAD_CHARGE_BYTES)
            }
            None if client.is_listening() => buffers,
            // The send in flight no longer grows, and is mostly replies.
            None if client.tracking.is_some() => buffers.saturating_sub(sending_bytes),
            None => 0,
        },
        total: 0,
    }
}

/// Returns the size of a client's unexecuted input.
pub(in crate::shard) fn input_bytes(input: &Input) -> usize {
    input.bytes.len() + input.parser.held_bytes()
}

/// Returns the size of a client with `input` bytes of input, as `tot-mem` shows it and `maxmemory-clients` counts it.
/// Shared values and messages count in full.
pub(in crate::shard) fn total_bytes(registry: &Registry, input: usize, client: &Client) -> usize {
    let queued = client.block.queued.as_ref().map_or(0, |multi| multi.bytes());
    let subscriptions = if client.subscribed { registry.bytes_of(client.socket) } else { 0 };
    let prefixes = client.tracking.iter().flat_map(|settings| &settings.prefixes);
    let prefixes: usize = prefixes.map(|prefix| size_of_val(prefix) + prefix.len()).sum();
    let names = client.identity.name.len() + client.identity.lib_name.len() + client.identity.lib_version.len();
    let state = queued + client.block.watched.bytes() + subscriptions + prefixes + names;
    size_of::<Connection>() + input + client.output_bytes() + state
}

impl Shard {
    /// Applies changes of `maxmemory` and `maxmemory-clients`.
    pub(in crate::shard) fn configure_client_memory(&mut self) {
        let (limits, before) = (ClientLimits::of(&self.env.config), self.client_memory.limits);
        if limits == before {
            return;
        }
        self.client_memory.set_limits(limits);
        // The running client is not in the table. Its next flush updates it.
        for socket in self.clients.iter().map(|connection| connection.client.socket).collect::<Vec<_>>() {
            self.clients.with_client(socket, |clients, client| {
                if (limits.budget > 0) != (before.budget > 0) {
                    self.client_memory.admit(client);
                }
                clients.mark_for_flush(client);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BytesOrPercent;

    #[test]
    fn the_limits_follow_maxmemory_down_to_their_floors() {
        let limits = |maxmemory, maxmemory_clients| {
            let mut config = Config::default();
            (config.maxmemory, config.maxmemory_clients) = (maxmemory, maxmemory_clients);
            let ClientLimits { budget, total } = ClientLimits::of(&config);
            (budget, total)
        };
        assert_eq!(limits(0, BytesOrPercent::Percent(10)), (0, 0));
        assert_eq!(limits(0, BytesOrPercent::Bytes(1)), (0, MIN_MAXMEMORY_CLIENTS_BYTES));
        assert_eq!(limits(1, BytesOrPercent::Bytes(0)), (MIN_CLIENT_BUDGET_BYTES, 0));
        assert_eq!(limits(1_000_000_000, BytesOrPercent::Percent(10)), (50_000_000, 100_000_000));
    }
}
