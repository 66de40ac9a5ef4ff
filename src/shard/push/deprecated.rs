//! Deprecated entry points, each of which names its replacement.
#![allow(dead_code)]

use bytes::Bytes;

use super::pubsub::Publications;
use super::tracking::{Cause, FlushId};
use crate::commands::clients::ClientInfo;
use crate::commands::lookup::CommandId;
use crate::keyspace::{Changes, EventClass};
use crate::observe::monitor::Source;
use crate::pubsub::{Change, Kind};
use crate::resp::{Args, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::data::key_changes::Author;
use crate::shard::{Shard, ShardIo, push, server};
use crate::tracking::{Place, Reader, Settings, Tracker};
use crate::transaction::checkout::CheckOut;

impl Shard {
    #[inline]
    #[deprecated(note = "use self.publisher().publish_now(io, kind, channel, payload)")]
    pub(in crate::shard) fn publish_now(
        &mut self,
        io: &mut ShardIo,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
    ) -> i64 {
        self.publisher().publish_now(io, kind, channel, payload)
    }

    #[inline]
    #[deprecated(note = "use self.publisher().publish_event(io, db, class, name, key)")]
    pub(in crate::shard) fn publish_event(
        &mut self,
        io: &mut ShardIo,
        db: u16,
        class: EventClass,
        name: &str,
        key: &[u8],
    ) {
        self.publisher().publish_event(io, db, class, name, key)
    }

    #[inline]
    #[deprecated(note = "use self.publisher().on_publications(io, from, batch)")]
    pub(in crate::shard) fn on_publications(&mut self, io: &mut ShardIo, from: usize, batch: Box<Publications>) {
        self.publisher().on_publications(io, from, batch)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.on_published(&self.env, &mut self.clients, batch)")]
    pub(in crate::shard) fn on_published(&mut self, batch: Box<Publications>) {
        self.pubsub.on_published(&self.env, &mut self.clients, batch)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.flush_deferred(&mut self.clients, client)")]
    pub(in crate::shard) fn flush_deferred_pushes(&mut self, client: &mut Client) {
        self.pubsub.flush_deferred(&mut self.clients, client)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.has_deferred()")]
    pub(in crate::shard) fn has_deferred_pushes(&self) -> bool {
        self.pubsub.has_deferred()
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.flush_all_deferred(&self.env, &mut self.clients)")]
    pub(in crate::shard) fn flush_all_deferred_pushes(&mut self) {
        self.pubsub.flush_all_deferred(&self.env, &mut self.clients)
    }

    #[inline]
    #[deprecated(note = "use push::pubsub::push_message(&self.env, &mut self.clients, client, message)")]
    pub(in crate::shard) fn push_message(&mut self, client: &mut Client, message: &Out) {
        push::pubsub::push_message(&self.env, &mut self.clients, client, message)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.send_pushed(&mut self.clients, io)")]
    pub(in crate::shard) fn send_pushed(&mut self, io: &mut ShardIo) {
        self.pubsub.send_pushed(&mut self.clients, io)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.on_subscription_change(&self.env, from, kind, names, change)")]
    pub(in crate::shard) fn on_subscription_change(
        &mut self,
        from: usize,
        kind: Kind,
        names: &[Bytes],
        change: Change,
    ) {
        self.pubsub.on_subscription_change(&self.env, from, kind, names, change)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.unsubscribe_all(&self.env, io, socket)")]
    pub(in crate::shard) fn unsubscribe_all(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.pubsub.unsubscribe_all(&self.env, io, socket)
    }

    #[inline]
    #[deprecated(note = "use self.pubsub.close_shard_channels(&self.env, &mut self.clients, io, names)")]
    pub(in crate::shard) fn close_shard_channels(&mut self, io: &mut ShardIo, names: &[Bytes]) {
        self.pubsub.close_shard_channels(&self.env, &mut self.clients, io, names)
    }

    #[inline]
    #[deprecated(note = "use self.monitors.set_count(from, count); self.set_gates()")]
    pub(in crate::shard) fn set_monitor_count(&mut self, from: usize, count: usize) {
        self.monitors.set_count(from, count);
        self.set_gates()
    }

    #[inline]
    #[deprecated(note = "use self.monitors.show(&self.env, &mut self.clients, &mut self.pubsub, line)")]
    pub(in crate::shard) fn show_to_monitors(&mut self, line: &Out) {
        self.monitors.show(&self.env, &mut self.clients, &mut self.pubsub, line)
    }

    #[inline]
    #[deprecated(note = "use self.monitors.send(&self.env, &mut self.clients, &mut self.pubsub, io, line)")]
    pub(in crate::shard) fn send_to_monitors(&mut self, io: &mut ShardIo, line: &Out) {
        self.monitors.send(&self.env, &mut self.clients, &mut self.pubsub, io, line)
    }

    #[inline]
    #[deprecated(note = "use push::monitor::monitor_line(&self.env, database, source, id, args)")]
    pub(in crate::shard) fn monitor_line(
        &self,
        database: usize,
        source: Source<'_>,
        id: CommandId,
        args: &Args<'_>,
    ) -> Out {
        push::monitor::monitor_line(&self.env, database, source, id, args)
    }

    #[inline]
    #[deprecated(note = "use self.caching.remember_keys(keys, reader); self.on_tracking_table_grown()")]
    pub(in crate::shard) fn remember_keys(&mut self, keys: &[Box<[u8]>], reader: Reader) {
        self.caching.remember_keys(keys, reader);
        self.on_tracking_table_grown()
    }

    #[inline]
    #[deprecated(note = "use self.caching.add_prefixes(tracker, settings); self.set_gates()")]
    pub(in crate::shard) fn add_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        self.caching.add_prefixes(tracker, settings);
        self.set_gates()
    }

    #[inline]
    #[deprecated(note = "use self.caching.remove_prefixes(tracker, settings); self.set_gates()")]
    pub(in crate::shard) fn remove_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        self.caching.remove_prefixes(tracker, settings);
        self.set_gates()
    }

    #[inline]
    #[deprecated(note = "use self.caching.restore_readers(checkout, key)")]
    pub(in crate::shard) fn restore_readers(&mut self, checkout: &CheckOut, key: &[u8]) {
        self.caching.restore_readers(checkout, key)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().invalidate(key, author, own, cause)")]
    pub(in crate::shard) fn invalidate(&mut self, key: &[u8], author: Option<Author>, own: Place, cause: Cause) {
        self.invalidator().invalidate(key, author, own, cause)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().invalidate_borrowed_in(changes, author)")]
    pub(in crate::shard) fn invalidate_borrowed_in(&mut self, changes: &mut Changes, author: Option<Author>) {
        self.invalidator().invalidate_borrowed_in(changes, author)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().announce_flush(io, flush)")]
    pub(in crate::shard) fn announce_flush(&mut self, io: &mut ShardIo, flush: FlushId) {
        self.invalidator().announce_flush(io, flush)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().on_flush(flush)")]
    pub(in crate::shard) fn on_flush(&mut self, flush: FlushId) {
        self.invalidator().on_flush(flush)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().on_redirect_lost(socket)")]
    pub(in crate::shard) fn on_redirect_lost(&mut self, socket: SocketId) {
        self.invalidator().on_redirect_lost(socket)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().after_command(client, id)")]
    pub(in crate::shard) fn after_command(&mut self, client: &mut Client, id: CommandId) {
        self.invalidator().after_command(client, id)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().end_tick(io)")]
    pub(in crate::shard) fn flush_invalidations(&mut self, io: &mut ShardIo) {
        self.invalidator().end_tick(io)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().post(io)")]
    pub(in crate::shard) fn post_invalidations(&mut self, io: &mut ShardIo) {
        self.invalidator().post(io)
    }

    #[inline]
    #[deprecated(note = "use self.invalidator().receive(io)")]
    pub(in crate::shard) fn receive_invalidations(&mut self, io: &mut ShardIo) {
        self.invalidator().receive(io)
    }

    #[inline]
    #[deprecated(note = "use push::tracking::send_missed_invalidations(&self.env, &mut self.clients, client)")]
    pub(in crate::shard) fn send_missed_invalidations(&mut self, client: &mut Client) {
        push::tracking::send_missed_invalidations(&self.env, &mut self.clients, client)
    }

    #[inline]
    #[deprecated(note = "use server::may_debug(&self.env.config, client)")]
    pub(in crate::shard) fn may_debug(&self, client: &Client) -> bool {
        server::may_debug(&self.env.config, client)
    }

    #[inline]
    #[deprecated(note = "use server::describe(&self.env, &self.pubsub.registry, client, fd, input)")]
    pub(in crate::shard) fn describe(&self, client: &Client, fd: i32, input: usize) -> ClientInfo {
        server::describe(&self.env, &self.pubsub.registry, client, fd, input)
    }
}
