//! Client-side caching (CLIENT TRACKING) on one shard: records reads of its keys, sends invalidations when they change,
//! and delivers invalidations from all shards to its clients.
//!
//! Invariants
//! - An invalidation arrives after the reply to the read that it outdates, so a client never keeps a stale value.
//! - It arrives before every reply and message caused by the write, on any shard: a blocked client's reply, a published
//!   message, a keyspace event, the reply to a later command. Only a reply that was outstanding before the read, or is
//!   half written, can precede it.
//! - As in Redis, the invalidation for a client's own write follows that command's reply, and `BCAST` reports the keys
//!   of a tick at the end of that tick.
//! - A flush is reported once, after every shard has completed its part.
//! - Other clients' writes add at most [`OUTPUT_PAUSE_BYTES`] to the output of a client that does not read.
//!
//! Without tracking, a command pays only for the branch on the gates.

mod borrowed;

use std::sync::atomic::Ordering;

use hashbrown::HashMap;

use crate::base::memory::{self, Uncounted};
use crate::commands::lookup::CommandId;
use crate::commands::{Flags, keys};
use crate::resp::{Args, Out, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::data::key_changes::Author;
use crate::shard::limits::{OUTPUT_PAUSE_BYTES, TRACKING_EVICTIONS_PER_READ, TRACKING_EVICTIONS_PER_ROUND};
use crate::shard::pipeline::call::Call;
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::tracking::{
    self, Messages, Place, Prefixes, Reader, Readers, Reason, Redirect, RouteCache, Settings, Table, Text, Texts,
    Tracker, Value,
};
use crate::types::rng::Rng;

/// The channel on which RESP2 clients receive invalidations.
const CHANNEL: &str = "__redis__:invalidate";

/// Identifies a FLUSHALL or FLUSHDB: the coordinating shard and its sequence number there.
pub type FlushId = (usize, u64);

/// Per-shard client-side caching state.
pub struct Caching {
    /// The readers of each of this shard's keys.
    pub table: Table,
    /// The `BCAST` subscribers of each prefix. Identical on every shard.
    pub prefixes: Prefixes,
    /// Number of this shard's clients that have tracking on.
    pub clients: usize,
    texts: Texts,
    routes: RouteCache,
    /// The readers of the keys that this shard has borrowed for writing.
    borrowed: HashMap<Box<[u8]>, Readers>,
    /// Invalidations for the clients of other shards, by shard.
    outgoing: Vec<Messages>,
    has_outgoing: bool,
    /// Invalidations for clients of this shard that were running a command, or are gone.
    deferred: Messages,
    /// Number of `deferred` entries known not to be for the client whose command is running.
    deferred_checked: usize,
    /// Number of flushes started on this shard.
    flushes_begun: u64,
    /// Incomplete flushes, each with the number of shards that have finished it.
    flushes: Vec<(FlushId, usize)>,
    /// Picks the keys to evict from a full tracking table.
    rng: Rng,
}

impl Caching {
    pub fn new(seed: u64) -> Caching {
        Caching {
            table: Table::default(),
            prefixes: Prefixes::default(),
            clients: 0,
            texts: Texts::default(),
            routes: RouteCache::default(),
            borrowed: HashMap::new(),
            outgoing: Vec::new(),
            has_outgoing: false,
            deferred: Messages::default(),
            deferred_checked: 0,
            flushes_begun: 0,
            flushes: Vec::new(),
            rng: Rng::new(seed),
        }
    }

    pub fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Messages::default);
    }

    /// Returns whether any client tracks changes to this shard's keys.
    pub fn watches_keys(&self) -> bool {
        !self.table.is_empty() || !self.prefixes.is_empty()
    }

    fn queue(&mut self, to: Tracker, reason: Reason, place: Place, text: &Text) {
        self.outgoing[to.shard].add(to.socket, reason, place, text);
        self.has_outgoing = true;
    }

    /// Returns whether a flush that this shard has completed still awaits notices from other shards.
    pub fn awaits_flush(&self, flush: FlushId) -> bool {
        self.flushes.iter().any(|(known, _)| *known == flush)
    }
}

/// The cause of a change, which determines whether NOLOOP applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Command,
    /// Lazy expiry during a command, whose client need not be notified, or active expiry.
    Expiry,
    Eviction,
}

// On the shard that owns the keys

impl Shard {
    /// Records that a client has read a command's keys. Owners of borrowed keys are notified before the keys are
    /// returned, so no change can come in between.
    #[cold]
    pub(in crate::shard) fn remember_reads(&mut self, io: &mut ShardIo, call: &Call, args: &Args<'_>, reader: Reader) {
        let command = self.env.commands.get(call.id);
        if !command.flags.has(Flags::READONLY) || command.flags.has(Flags::PUBSUB) {
            return;
        }
        let (table, slots, own) = (&mut self.caching.table, &self.env.slots, self.env.id);
        let mut others: Vec<Vec<Box<[u8]>>> = Vec::new();
        let found = keys::for_each_key(command, args, |index| {
            let key = args.get(index);
            match slots.shard_of_key(key) {
                owner if owner == own => table.remember(key, reader),
                owner => {
                    others.resize_with(slots.shard_count(), Vec::new);
                    others[owner].push(key.into());
                }
            }
        });
        if found.is_err() {
            return; // the handler has already rejected these arguments
        }
        for (owner, keys) in others.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
            self.remember_borrowed_reads(call.database, &keys, reader);
            self.notify(io, owner, Notice::KeysRead { keys, reader });
        }
        self.on_table_grown();
    }

    pub(in crate::shard) fn remember_keys(&mut self, keys: &[Box<[u8]>], reader: Reader) {
        keys.iter().for_each(|key| self.caching.table.remember(key, reader));
        self.on_table_grown();
    }

    pub(in crate::shard) fn add_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.caching.prefixes.add(prefix, tracker, settings.noloop));
        self.set_gates();
    }

    pub(in crate::shard) fn remove_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.caching.prefixes.remove(prefix, tracker));
        self.set_gates();
    }

    /// Turns on change recording and enforces the size limit after the tracking table has grown.
    fn on_table_grown(&mut self) {
        if !self.data.keyspace.changes.is_recording() {
            self.set_gates();
        }
        self.enforce_table_limit(TRACKING_EVICTIONS_PER_READ);
    }

    /// Invalidates a changed key of this shard. `own` is where the author's invalidation goes, if it has read the key.
    pub(in crate::shard) fn invalidate(&mut self, key: &[u8], author: Option<Author>, own: Place, cause: Cause) {
        let readers = self.caching.table.take(key);
        self.invalidate_for(readers, key, author, own, cause);
    }

    fn invalidate_for(
        &mut self,
        readers: Option<Readers>,
        key: &[u8],
        author: Option<Author>,
        own: Place,
        cause: Cause,
    ) {
        let author = author.map(|(core, socket)| Tracker { shard: core, socket });
        if !self.caching.prefixes.is_empty() {
            // As in Redis, an expiry has no author for BCAST, but has one for the readers below.
            let author = if cause == Cause::Command { author } else { None };
            self.caching.prefixes.record_change(key, author, cause == Cause::Eviction);
        }
        let Some(readers) = readers else { return };
        let mut text = self.caching.texts.keys(std::iter::once(key));
        text.evicted = cause == Cause::Eviction;
        readers.for_each(|reader| {
            if author == Some(reader.tracker()) && cause != Cause::Eviction {
                self.send_invalidation(reader.tracker(), Reason::Own, own, &text);
            } else {
                self.send_invalidation(reader.tracker(), Reason::Read, Place::After(reader.sequence), &text);
            }
        });
    }

    /// Sends an invalidation to a client, or to the target of its redirection. A client of this shard gets it at once.
    fn send_invalidation(&mut self, to: Tracker, reason: Reason, place: Place, text: &Text) {
        let (to, reason, place) = match self.caching.routes.get(&self.env.shared.routes, to) {
            Some(route) if route.interest.wants(reason) => (route.target, Reason::Redirected(to), Place::First),
            Some(_) => return,
            None => (to, reason, place),
        };
        if to.shard != self.env.id {
            return self.caching.queue(to, reason, place, text);
        }
        if !self.deliver_to(to.socket, reason, place, text.value()) {
            self.caching.deferred.add(to.socket, reason, place, text);
        }
    }

    /// Evicts up to `most` random keys until the table is within its limit. Their readers receive invalidations.
    fn enforce_table_limit(&mut self, most: usize) {
        let limit = self.env.config.tracking_table_max_keys;
        if limit == 0 {
            return;
        }
        // A shard that takes over slots receives their keys before the active shard count drops.
        let shares =
            if self.env.shared.moves_slots.load(Ordering::Relaxed) { 1 } else { self.env.shared.active_shards() };
        let limit = (limit / shares as u64).max(1) as usize;
        for _ in 0..most {
            let caching = &mut self.caching;
            if caching.table.keys() <= limit {
                return;
            }
            if let Some((key, readers)) = caching.table.take_random(caching.rng.next_u64()) {
                let text = caching.texts.keys(std::iter::once(&*key));
                readers.for_each(|reader| {
                    self.send_invalidation(reader.tracker(), Reason::Read, Place::After(reader.sequence), &text);
                });
            }
        }
    }

    /// Shrinks the table gradually after its limit was lowered, and stops change recording once it is empty. Runs ten
    /// times per second.
    pub(in crate::shard) fn maintain_tracking_table(&mut self) {
        if self.caching.table.is_empty() {
            if self.data.keyspace.changes.is_recording() {
                self.set_gates();
            }
            return;
        }
        self.enforce_table_limit(TRACKING_EVICTIONS_PER_ROUND);
    }

    /// Allocates the id of a flush that this shard is about to coordinate.
    pub(in crate::shard) fn begin_flush(&mut self) -> FlushId {
        self.caching.flushes_begun += 1;
        (self.env.id, self.caching.flushes_begun)
    }

    /// Clears the tracking table and announces that this shard has completed its part of a flush. Earlier replies have
    /// already been posted, so the notice reaches each shard after them.
    pub(in crate::shard) fn announce_flush(&mut self, io: &mut ShardIo, flush: FlushId) {
        self.caching.table.clear();
        self.notify_all(io, || Notice::Flushed(flush));
    }
}

// On the shard that owns the connections

impl Shard {
    /// Counts one more shard as having completed a flush. After the last one, notifies every tracking client.
    pub(in crate::shard) fn on_flush(&mut self, flush: FlushId) {
        let flushes = &mut self.caching.flushes;
        let at = flushes.iter().position(|(known, _)| *known == flush).unwrap_or_else(|| {
            flushes.push((flush, 0));
            flushes.len() - 1
        });
        flushes[at].1 += 1;
        if flushes[at].1 < self.env.slots.shard_count() {
            return;
        }
        flushes.swap_remove(at);
        if self.caching.clients == 0 {
            return;
        }
        let tracks = self.clients.iter().filter(|connection| connection.client.tracking.is_some());
        let sockets: Vec<SocketId> = tracks.map(|connection| connection.client.socket).collect();
        for socket in sockets {
            self.with_connection(socket, |shard, connection| {
                shard.invalidate_or_redirect(&mut connection.client, Place::Last, Value::Anything)
            });
        }
    }

    /// Finishes a tracking client's command: sends invalidations for its own writes after the reply, and clears CLIENT
    /// CACHING.
    #[cold]
    pub(in crate::shard) fn after_command(&mut self, client: &mut Client, id: CommandId) {
        if client.paused_by.has(PauseReason::WORKING) {
            return; // the command is still running
        }
        client.output.replies.skip_sequence();
        self.end_caching(client, Some(id));
        if client.output.muted {
            return; // the output is about to be truncated, which would drop the message
        }
        let mine = self.caching.deferred.take_for(client.socket, self.caching.deferred_checked);
        self.caching.deferred_checked = self.caching.deferred.len();
        for (notice, value) in mine.iter().flat_map(Messages::iter) {
            self.deliver_if_interested(client, notice.reason, notice.place, value);
        }
    }

    /// Finishes a command whose reply was delayed: appends the pushes held meanwhile, and clears CLIENT CACHING.
    #[cold]
    pub(in crate::shard) fn after_delayed_reply(&mut self, client: &mut Client, reason: PauseReason) {
        if let Some(held) = client.output.held.take() {
            self.clients.ensure_output_buffer(client);
            client.output.ready.append(&held);
        }
        client.output.replies.skip_sequence();
        // After a MULTI block, the client's last command is EXEC, not the last queued command.
        let id = if reason.has(PauseReason::TRANSACTION) { None } else { client.traffic.last_command };
        self.end_caching(client, id);
    }

    /// Clears CLIENT CACHING, which applies to the next command or MULTI block, not counting CLIENT itself.
    pub(in crate::shard) fn end_caching(&mut self, client: &mut Client, id: Option<CommandId>) {
        let Some(settings) = &mut client.tracking else { return };
        if settings.caching
            && !client.session.modes.in_multi
            && !id.is_some_and(|id| self.env.commands.full_name(id).starts_with("client"))
        {
            settings.caching = false;
            client.tracks = settings.tracks_reads();
        }
    }

    /// Posts and delivers the invalidations that are pending at the end of the tick.
    pub(in crate::shard) fn flush_invalidations(&mut self, io: &mut ShardIo) {
        self.post_invalidations(io);
        self.receive_invalidations(io);
    }

    /// Puts the invalidations for other shards into their inboxes. Must run before any message or reply leaves this
    /// shard.
    #[inline]
    pub(in crate::shard) fn post_invalidations(&mut self, io: &mut ShardIo) {
        if self.caching.has_outgoing | !self.caching.prefixes.has_no_changes() {
            self.fill_inboxes(io);
        }
    }

    #[cold]
    fn fill_inboxes(&mut self, io: &mut ShardIo) {
        let (mut prefixes, mut texts) =
            (std::mem::take(&mut self.caching.prefixes), std::mem::take(&mut self.caching.texts));
        prefixes.drain_changes(&mut texts, |to, text| self.send_invalidation(to, Reason::Broadcast, Place::Last, text));
        (self.caching.prefixes, self.caching.texts) = (prefixes, texts);
        self.caching.has_outgoing = false;
        for (core, outgoing) in self.caching.outgoing.iter_mut().enumerate() {
            if !outgoing.is_empty() && self.env.shared.of(core).inbox.put(std::mem::take(outgoing)) {
                io.post(core, Message::InvalidationsPending);
            }
        }
    }

    /// Delivers pending invalidations to this shard's clients. Must run before each request and each message is
    /// handled, since either may be a consequence of the write.
    #[inline]
    pub(in crate::shard) fn receive_invalidations(&mut self, io: &mut ShardIo) {
        if self.env.shared.of(self.env.id).inbox.is_filled() | !self.caching.deferred.is_empty() {
            self.empty_inbox(io);
        }
    }

    #[cold]
    fn empty_inbox(&mut self, io: &mut ShardIo) {
        let inbox = &self.env.shared.of(self.env.id).inbox;
        let arrived = if inbox.is_filled() { inbox.take() } else { Vec::new() };
        let deferred = std::mem::take(&mut self.caching.deferred);
        self.caching.deferred_checked = 0;
        for (notice, value) in std::iter::once(&deferred).chain(&arrived).flat_map(Messages::iter) {
            let tracking::Notice { socket, reason, place, .. } = *notice;
            if !self.deliver_to(socket, reason, place, value)
                && let Reason::Redirected(origin) = reason
            {
                self.notify(io, origin.shard, Notice::RedirectLost(origin.socket));
            }
        }
    }

    pub(in crate::shard) fn on_redirect_lost(&mut self, socket: SocketId) {
        self.with_connection(socket, |shard, connection| shard.lose_redirect(&mut connection.client));
    }

    /// Gives a client of this shard an invalidation. Returns false if it has quit, is gone, or is running a command.
    fn deliver_to(&mut self, socket: SocketId, reason: Reason, place: Place, value: Value<'_>) -> bool {
        let delivered = self.with_connection(socket, |shard, connection| {
            let listens = !connection.client.paused_by.has(PauseReason::ENDING);
            if listens {
                shard.deliver_if_interested(&mut connection.client, reason, place, value);
            }
            listens
        });
        delivered.unwrap_or(false)
    }

    /// Delivers an invalidation if the client is a redirection target or still tracks in the matching mode.
    fn deliver_if_interested(&mut self, client: &mut Client, reason: Reason, place: Place, value: Value<'_>) {
        if matches!(reason, Reason::Redirected(_)) {
            self.push_invalidation(client, place, value);
        } else if client.tracking.as_ref().is_some_and(|settings| settings.interest().wants(reason)) {
            self.invalidate_or_redirect(client, place, value);
        }
    }

    /// Sends an invalidation to a tracking client, or to its redirection target.
    fn invalidate_or_redirect(&mut self, client: &mut Client, place: Place, value: Value<'_>) {
        let Some(settings) = &client.tracking else { return };
        let Some(Redirect { target, .. }) = settings.redirect else {
            if client.session.proto == Proto::Resp3 {
                self.push_invalidation(client, place, value);
            }
            return;
        };
        // As in Redis, a null is encoded in the tracking client's protocol, not the target's.
        let value = match value {
            Value::Anything => Value::Text(null(client.session.proto)),
            Value::Text(_) | Value::Evicted(_) => value,
        };
        let origin = Tracker { shard: self.env.id, socket: client.socket };
        let reason = Reason::Redirected(origin);
        match (target, value) {
            (Some(target), _) if target == origin => self.push_invalidation(client, place, value),
            (Some(target), _) if target.shard == self.env.id => {
                if !self.deliver_to(target.socket, reason, Place::First, value) {
                    self.lose_redirect(client);
                }
            }
            (Some(target), Value::Text(text) | Value::Evicted(text)) => {
                let mut text = self.caching.texts.text(text.to_vec());
                text.evicted = matches!(value, Value::Evicted(_));
                self.caching.queue(target, reason, Place::First, &text);
            }
            (Some(_), Value::Anything) | (None, _) => self.lose_redirect(client),
        }
    }

    /// Invalidates everything for a client that missed invalidations while its output was full. Its commands were
    /// paused too.
    #[cold]
    pub(in crate::shard) fn send_missed_invalidations(&mut self, client: &mut Client) {
        client.output.missed_invalidations = false;
        self.push_invalidation(client, Place::Last, Value::Anything);
    }

    /// Writes an invalidation in the form that the client understands, if there is one.
    fn push_invalidation(&mut self, client: &mut Client, place: Place, value: Value<'_>) {
        if client.output.missed_invalidations {
            return;
        }
        if client.output_bytes() > OUTPUT_PAUSE_BYTES {
            client.output.missed_invalidations = true;
            return self.clients.mark_for_flush(client);
        }
        let before = memory::thread_bytes();
        let ahead = match value {
            Value::Evicted(text) => Some(Uncounted::reserve(client.output_bytes() + 2 * text.len())),
            Value::Text(_) | Value::Anything => None,
        };
        let value = match value {
            Value::Text(text) | Value::Evicted(text) => text,
            Value::Anything => null(client.session.proto),
        };
        if client.session.proto == Proto::Resp3 {
            self.push(client, place, |out| {
                out.push(2);
                out.bulk_str("invalidate");
                out.raw(value);
            });
        } else if client.subscribed {
            self.push(client, place, |out| {
                out.array(3);
                out.bulk_str("message");
                out.bulk_str(CHANNEL);
                out.raw(value);
            });
        }
        // Once the output holds evicted keys, any growth is attributed to them, whichever message triggers it.
        if ahead.is_some() || !client.output.uncounted.is_empty() {
            client.output.uncounted.add_since(before);
        }
    }

    /// Reports a broken redirection: a message was lost because its target has disconnected.
    fn lose_redirect(&mut self, client: &mut Client) {
        let Some(redirect) = client.tracking.as_mut().and_then(|settings| settings.redirect.as_mut()) else { return };
        redirect.target = None;
        let id = redirect.id as i64;
        self.env.shared.routes.set(Tracker { shard: self.env.id, socket: client.socket }, None);
        if client.session.proto == Proto::Resp3 {
            self.push(client, Place::Last, |out| {
                out.push(2);
                out.bulk_str("tracking-redir-broken");
                out.int(id);
            });
        }
    }

    /// Writes a push into a client's output, never inside a reply.
    fn push(&mut self, client: &mut Client, place: Place, write: impl FnOnce(&mut Writer<'_>)) {
        if client.output.overflowed || client.paused_by.has(PauseReason::ENDING) {
            return;
        }
        let proto = client.session.proto;
        let write = |out: &mut Out| write(&mut Writer::new(out, proto));
        let half_answered = client.block.running.as_mut().filter(|_| client.session.modes.in_block);
        // The reply of a task or transaction has no entry in the reply queue, and counts as the next reply.
        let follows_work = client.paused_by.has(PauseReason::WORKING)
            && (place == Place::Last || place == Place::After(client.output.replies.next_sequence()));
        match (half_answered, place) {
            (Some(block), _) => write(&mut block.deferred_pushes),
            _ if follows_work => write(client.output.held.get_or_insert_default()),
            (None, Place::Last) => self.clients.write(client, write),
            (None, Place::After(sequence)) if client.output.replies.contains(sequence) => {
                client.output.replies.insert_after(sequence, write);
            }
            (None, Place::First | Place::After(_)) => {
                self.clients.ensure_output_buffer(client);
                write(&mut client.output.ready);
            }
        }
        let limits = &self.env.config.client_output_buffer_limit;
        let limit = if client.subscribed { limits.pubsub } else { limits.normal };
        client.output.overflowed = limit.hard_bytes > 0 && client.output_bytes() as u64 > limit.hard_bytes;
        self.clients.mark_for_flush(client);
    }
}

fn null(proto: Proto) -> &'static [u8] {
    match proto {
        Proto::Resp2 => b"$-1\r\n",
        Proto::Resp3 => b"_\r\n",
    }
}
