//! The limits on the memory of a shard's clients, which follow from the node's [`Headroom`] and `maxmemory-clients`.
//!
//! Buffers count themselves as in transit ([`crate::base::transit`]). Only `maxmemory-clients` needs each client's size.
//! A shard then *charges* a client whenever it has served it, and publishes the sum in steps of [`CHARGE_STEP_BYTES`].

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::credit::{CreditQueue, Pass};
use super::postponing::UnreadSockets;
use super::stalls::ShardPauses;
use crate::base::memory;
use crate::base::swarm::threshold;
use crate::base::transit::Headroom;
use crate::config::Config;
use crate::pubsub::Registry;
use crate::resp::ATTACH_MIN_BYTES;
use crate::session::client::{Client, Connection, Input};
use crate::session::table::ClientTable;
use crate::session::window::Window;
use crate::shard::Env;
use crate::shard::limits::{
    CHARGE_STEP_BYTES, MIN_CREDIT_BYTES, MIN_MAXMEMORY_CLIENTS_BYTES, MIN_OUTPUT_PAUSE_BYTES,
    MIN_OUTPUT_PER_TICK_BYTES, OUTPUT_PAUSE_BYTES, OUTPUT_PER_TICK_DIVISOR, OUTPUT_PER_TURN_BYTES, PAUSE_DIVISOR,
    TICK_BYTES_PER_READ_KEY, UNREAD_OUTPUT_DIVISOR,
};

/// The state that all shards share, in its own cache lines.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct ClientTotals {
    /// The sum of all clients' charges.
    pub(super) bytes: AtomicUsize,
    /// Whether a shard is choosing clients to close.
    pub(super) is_evicting: AtomicBool,
    /// The size of the largest value that waits for headroom on that shard.
    pub wanted_bytes: AtomicUsize,
    /// The memory that the requests of clients hold while these wait for credit.
    pub(super) waiting_bytes: AtomicUsize,
    pub(super) request_pass: Pass,
    pub(super) reply_pass: Pass,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientLimits {
    maxmemory: usize,
    /// `maxmemory-clients`, or 0 for no limit.
    pub total: usize,
    /// Whether a directive closes clients that do not read. Postponing them early would keep them below its limit.
    closes_slow_readers: bool,
}

impl ClientLimits {
    fn of(config: &Config) -> ClientLimits {
        let (total, output) = (config.maxmemory_clients.of(config.maxmemory), config.client_output_buffer_limit.normal);
        ClientLimits {
            maxmemory: config.maxmemory as usize,
            total: if total == 0 { 0 } else { (total as usize).max(MIN_MAXMEMORY_CLIENTS_BYTES) },
            closes_slow_readers: total > 0 || output.hard_bytes > 0 || output.soft_bytes > 0,
        }
    }

    /// Returns the most that one tick may add to the memory in transit, so that resident memory stays near `maxmemory`.
    fn max_tick_bytes(self) -> usize {
        match self.maxmemory {
            0 => usize::MAX,
            bytes => (bytes / OUTPUT_PER_TICK_DIVISOR).max(MIN_OUTPUT_PER_TICK_BYTES),
        }
    }

    /// Returns the unread output at which a client is postponed: a share of what the others have left.
    fn pause_bytes(self, headroom: Headroom) -> usize {
        let share_of = |all: usize| all.min(headroom.half()).saturating_sub(headroom.used_bytes) / PAUSE_DIVISOR;
        let bytes = match self.maxmemory {
            _ if self.closes_slow_readers => headroom.bytes.saturating_sub(headroom.used_bytes),
            0 => share_of(usize::MAX).min(threshold!(OUTPUT_PAUSE_BYTES)),
            maxmemory => share_of(maxmemory / UNREAD_OUTPUT_DIVISOR).min(threshold!(OUTPUT_PAUSE_BYTES)),
        };
        bytes.max(MIN_OUTPUT_PAUSE_BYTES)
    }
}

#[derive(Default)]
pub(in crate::shard) struct ClientMemory {
    pub(super) limits: ClientLimits,
    /// The latest reading, and this thread's memory in transit when it was taken.
    pub(super) headroom: Headroom,
    own_transit_bytes: i64,
    refreshed_ms: u64,
    pub(super) pause_bytes: usize,
    /// The change in this shard's charges that the node's sum does not include yet.
    unpublished_bytes: isize,
    pub(super) unread: UnreadSockets,
    pub(super) shard_pauses: ShardPauses,
    /// Whether requests need credit, because the headroom has recently been tight.
    pub(super) limits_intake: bool,
    /// Whether the write log was on at the last housekeeping.
    pub(super) logs_writes: bool,
    pub(super) requests: CreditQueue,
    pub(super) replies: CreditQueue,
    /// This shard's part of [`ClientTotals::waiting_bytes`].
    pub(super) waiting_bytes: usize,
    /// This shard's share of the room for replies, by the latest reading and the number of active shards.
    share_bytes: usize,
    active_shards: usize,
    /// This thread's memory in transit when the tick began, and the most that the tick may add.
    tick_began_bytes: i64,
    max_tick_bytes: usize,
}

impl ClientMemory {
    pub(in crate::shard) fn new(config: &Config) -> ClientMemory {
        let mut memory = ClientMemory::default();
        memory.set_limits(ClientLimits::of(config));
        memory
    }

    /// Applies changes of the directives in [`ClientLimits`].
    pub(in crate::shard) fn configure(&mut self, config: &Config, clients: &mut ClientTable) {
        let (limits, before) = (ClientLimits::of(config), self.limits);
        if limits == before {
            return;
        }
        self.set_limits(limits);
        // The running client is not in the table. Its next flush updates it.
        for socket in clients.iter().map(|connection| connection.client.socket).collect::<Vec<_>>() {
            clients.with_client(socket, |clients, client| {
                if (limits.maxmemory > 0) != (before.maxmemory > 0) {
                    self.admit(client);
                }
                clients.mark_for_flush(client);
            });
        }
    }

    fn set_limits(&mut self, limits: ClientLimits) {
        self.limits = limits;
        self.read_headroom();
    }

    #[cold]
    pub(super) fn read_headroom(&mut self) {
        (self.headroom, self.own_transit_bytes) = (Headroom::now(), memory::thread_transit_bytes());
        self.pause_bytes = self.limits.pause_bytes(self.headroom);
        self.share_bytes = self.headroom.room_for_reply() / self.active_shards.max(1);
        self.max_tick_bytes = self.share_bytes.clamp(MIN_CREDIT_BYTES, self.limits.max_tick_bytes());
    }

    /// Reads the headroom again if this shard has changed its use noticeably.
    #[inline]
    pub(in crate::shard) fn follow_headroom(&mut self) {
        if memory::thread_transit_bytes().abs_diff(self.own_transit_bytes) >= MIN_CREDIT_BYTES as u64 {
            self.read_headroom();
        }
    }

    /// Makes the reading show what other shards had taken a millisecond ago.
    pub(super) fn refresh_headroom(&mut self, now_ms: u64) {
        if std::mem::replace(&mut self.refreshed_ms, now_ms) == now_ms {
            self.follow_headroom()
        } else {
            self.read_headroom()
        }
    }

    /// The periodic work: reads the headroom, and lets clients work without credit once a shortage is over.
    pub(in crate::shard) fn maintain(&mut self, env: &Env, logs_writes: bool) {
        self.logs_writes = logs_writes;
        self.active_shards = env.shared.active_shards();
        self.read_headroom();
        self.limits_intake &= self.is_tight();
    }

    #[inline]
    pub(in crate::shard) fn begin_tick(&mut self) {
        self.tick_began_bytes = memory::thread_transit_bytes();
    }

    /// Returns whether further turns must wait until this tick's output has been sent. Only that shows which clients read.
    #[inline]
    pub(in crate::shard) fn is_tick_full(&self) -> bool {
        usize::try_from(memory::thread_transit_bytes() - self.tick_began_bytes)
            .is_ok_and(|bytes| bytes > self.max_tick_bytes)
    }

    /// Returns the most keys that this shard's bundles in flight may read. Their owners cannot wait, and copy up to
    /// [`ATTACH_MIN_BYTES`] for each.
    #[inline]
    pub(in crate::shard) fn max_read_keys(&self) -> usize {
        self.share_bytes / ATTACH_MIN_BYTES
    }

    /// Returns the number of those keys beyond which further turns wait for the bundles to return.
    #[inline]
    pub(in crate::shard) fn enough_read_keys(&self) -> usize {
        (self.max_read_keys() / 2).min(self.max_tick_bytes / TICK_BYTES_PER_READ_KEY)
    }

    /// Returns whether more than half of the headroom is in use.
    #[inline]
    pub(in crate::shard) fn is_tight(&self) -> bool {
        self.headroom.is_tight()
    }

    /// Frees a client's spare capacity once a quarter of the headroom is in use. That of many clients would take the rest.
    #[inline]
    pub(super) fn trim(&self, connection: &mut Connection) {
        if self.headroom.used_bytes > self.headroom.half() / 2 {
            connection.free_idle_buffers();
        }
    }

    /// Returns the output after which a client's turn ends.
    #[inline]
    pub(in crate::shard) fn turn_bytes(&self) -> usize {
        self.pause_bytes.min(threshold!(OUTPUT_PER_TURN_BYTES))
    }

    /// Prepares a client that is new on this shard.
    pub(in crate::shard) fn admit(&self, client: &mut Client) {
        client.output.replies.window = if self.limits.maxmemory > 0 { Window::of(1) } else { Window::default() };
    }

    /// Sizes a client's window for replies from other shards by the replies that have just arrived.
    #[inline]
    pub(super) fn adjust_window(&self, client: &mut Client) {
        client.output.replies.window.adjust(if self.limits.maxmemory > 0 { self.turn_bytes() } else { usize::MAX });
    }

    /// Returns whether a client has a charge or needs one.
    #[inline]
    pub(super) fn charges(&self, client: &Client) -> bool {
        (self.limits.total | client.output.charged_bytes) > 0
    }

    /// Brings a client's charge up to date.
    pub(super) fn charge(&mut self, env: &Env, registry: &Registry, Connection { input, client }: &mut Connection) {
        let counts = self.limits.total > 0 && !client.session.modes.from_primary;
        let bytes = if counts { total_bytes(registry, input_bytes(input), client) } else { 0 };
        self.set_charge(env, client, bytes);
    }

    /// Removes the charge of a client that leaves this shard.
    pub(in crate::shard) fn release(&mut self, env: &Env, client: &mut Client) {
        self.set_charge(env, client, 0);
    }

    fn set_charge(&mut self, env: &Env, client: &mut Client, bytes: usize) {
        self.unpublished_bytes += bytes as isize - std::mem::replace(&mut client.output.charged_bytes, bytes) as isize;
        if self.unpublished_bytes.unsigned_abs() >= CHARGE_STEP_BYTES {
            let change = std::mem::take(&mut self.unpublished_bytes);
            env.shared.clients.totals.bytes.fetch_add(change as usize, Ordering::Relaxed);
        }
    }
}

/// Returns the size of a client's unexecuted input.
pub(in crate::shard) fn input_bytes(input: &Input) -> usize {
    input.len() + input.parser.held_bytes()
}

/// Returns the size of a client with `input` bytes of input, as `tot-mem` shows it and `maxmemory-clients` counts it.
/// Shared values and messages count in full.
pub(in crate::shard) fn total_bytes(registry: &Registry, input: usize, client: &Client) -> usize {
    let queued = client.block.queued_bytes();
    let subscriptions = if client.subscribed { registry.bytes_of(client.socket) } else { 0 };
    let prefixes = client.tracking.iter().flat_map(|settings| &settings.prefixes);
    let prefixes: usize = prefixes.map(|prefix| size_of_val(prefix) + prefix.len()).sum();
    let names = client.identity.name.len() + client.identity.lib_name.len() + client.identity.lib_version.len();
    let state = queued + client.block.watched.bytes() + subscriptions + prefixes + names;
    size_of::<Connection>() + input + client.output_bytes() + state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_postponed_earlier_as_more_is_in_transit() {
        let pause_kib = |maxmemory: usize, closes_slow_readers, headroom: usize, used: usize| {
            let mut reading = Headroom::default();
            (reading.bytes, reading.used_bytes) = (headroom << 20, used << 20);
            ClientLimits { maxmemory: maxmemory << 20, total: 0, closes_slow_readers }.pause_bytes(reading) >> 10
        };
        assert_eq!([0, 4096].map(|used| pause_kib(0, false, 8192, used)), [64 << 10, 32]);
        assert_eq!([0, 4, 8].map(|used| pause_kib(128, false, 8192, used)), [2048, 1024, 32]);
        assert_eq!(pause_kib(768, false, 64, 0), 8192);
        assert_eq!(pause_kib(64, true, 8192, 192), 8000 << 10);
    }
}
