//! Messages that a client receives without a request: Pub/Sub, invalidations and MONITOR lines.
//!
//! Each kind has its own submodule. This file connects them to the shard's keys and clients.

pub(crate) mod monitor;
pub(crate) mod pubsub;
#[cfg(test)]
mod tests;
pub(crate) mod tracking;

use self::pubsub::{PubSub, Publisher};
use self::tracking::{Invalidator, Tracking};
use super::data::Data;
use super::data::key_changes::Author;
use super::limits::{TRACKING_EVICTION_BYTES_PER_TICK, TRACKING_EVICTIONS_PER_READ, TRACKING_EVICTIONS_PER_ROUND};
use super::pipeline::call::Call;
use super::{Env, Shard, ShardIo};
use crate::pubsub::Audience;
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::session::table::ClientTable;
use crate::tracking::Reader;

impl PubSub {
    /// Fixes the audience of a script's messages, and returns the previous setting. A script in the MULTI block of the
    /// client `block_of` has that block's audience.
    #[inline]
    pub(super) fn fix_audience_of_script(
        &mut self,
        clients: &ClientTable,
        block_of: Option<SocketId>,
    ) -> Option<Audience> {
        let suspended = block_of.and_then(|socket| clients.get(socket)?.block.running.as_ref());
        self.fix_audience(Some(suspended.map_or(self.audience(), |block| block.audience)))
    }
}

impl Tracking {
    /// Invalidates the borrowed keys that have changed since the last call.
    #[inline]
    pub(super) fn invalidate_borrowed_changes(
        &mut self,
        env: &Env,
        data: &mut Data,
        clients: &mut ClientTable,
        author: Option<Author>,
    ) {
        if let Some(mut changes) = data.take_borrowed_changes() {
            Invalidator { tracking: self, env, clients }.invalidate_borrowed_in(&mut changes, author);
            data.borrowed().changes = changes;
        }
    }
}

impl Shard {
    /// Records that a tracking client has read a command's keys.
    #[cold]
    pub(super) fn remember_reads(&mut self, io: &mut ShardIo, call: &Call, args: &Args<'_>, reader: Reader) {
        if self.tracking.remember_reads(&self.env, &mut self.data, io, call, args, reader) {
            self.on_tracking_table_grown();
        }
    }

    /// Turns on change recording and enforces the size limit after the tracking table has grown.
    pub(super) fn on_tracking_table_grown(&mut self) {
        if !self.data.keyspace().changes.is_recording() {
            self.update_recording();
        }
        self.invalidator().enforce_table_limit(TRACKING_EVICTIONS_PER_READ);
        self.fit_tracking_table(0);
    }

    /// Runs one step of [`Invalidator::enforce_room`], and returns whether another is needed.
    #[cold]
    fn fit_tracking_table(&mut self, step_bytes: usize) -> bool {
        let room = (self.env.config.maxmemory > 0).then(|| self.data.tracking_room(&self.env));
        self.invalidator().enforce_room(room, step_bytes)
    }

    /// Shrinks the tracking table gradually after its limit was lowered, clients have left or slots were lost, and
    /// stops recording key changes once it is empty. Runs ten times per second.
    pub(super) fn maintain_tracking_table(&mut self) {
        self.tracking.forget_departed_clients(&self.env);
        self.tracking.start_renewals(&self.env);
        self.invalidator().invalidate_lost_slots(TRACKING_EVICTIONS_PER_ROUND);
        if !self.tracking.table().is_empty() {
            self.invalidator().enforce_table_limit(TRACKING_EVICTIONS_PER_ROUND);
        } else if self.data.keyspace().changes.is_recording() {
            self.update_recording();
        }
    }

    /// Posts the messages published in this tick to the cluster bus and the other shards.
    #[inline]
    pub(super) fn post_publications(&mut self, io: &mut ShardIo) {
        self.cluster.post_to_bus(&self.env, io);
        self.pubsub.exchange.notify(io);
    }

    /// Borrows the parts that publishing needs.
    #[inline]
    pub(super) fn publisher(&mut self) -> Publisher<'_> {
        let Shard { pubsub, env, clients, metrics, .. } = self;
        Publisher { pubsub, env, clients, slot_stats: &mut metrics.slots }
    }

    /// Borrows the parts that sending invalidations needs.
    #[inline]
    pub(super) fn invalidator(&mut self) -> Invalidator<'_> {
        Invalidator { tracking: &mut self.tracking, env: &self.env, clients: &mut self.clients }
    }

    /// Takes in what other shards have done before an event or a message that has just arrived: their readings of
    /// the clock, publications, sequenced commands and invalidations.
    #[inline]
    pub(super) fn read_inboxes(&mut self, io: &mut ShardIo) {
        self.env.follow_clock();
        if self.pubsub.exchange.receive(&self.env) {
            // A keyspace event of a sequenced command would deliver the publications, which invalidations must precede.
            self.invalidator().receive(io);
        }
        self.catch_up(io);
        self.invalidator().receive(io);
    }

    /// Makes the tracking table give way to the data.
    #[inline]
    pub(super) fn end_tracking_tick(&mut self, io: &mut ShardIo) {
        if !self.tracking.table().is_empty() && self.fit_tracking_table(TRACKING_EVICTION_BYTES_PER_TICK) {
            io.tick_again();
        }
    }
}
