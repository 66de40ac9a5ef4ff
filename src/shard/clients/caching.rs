//! Client-side caching on one core: reads of its keys are remembered, changes to its keys are told, and its clients hear what all cores
//! tell them.
//!
//! Guarantees
//! - an invalidation comes after the reply to the read that it outdates, so a client never keeps an old value
//! - it comes before every reply and message that follows from the write, on whichever shard: the job of a blocked
//!   client, a published message, a keyspace event, the reply to a later command. Only a reply that is outstanding
//!   from before the read, or is half written, can still precede it
//! - as in Redis, a client's own change follows the reply to its command, and `BCAST` reports the keys of a tick at
//!   the end of that tick
//! - a flush is told once, after every core has done its part of it
//! - a client that does not read takes no more memory than [`OUTPUT_PAUSE_BYTES`] by what others change
//!
//! A command of a client without tracking pays nothing beyond the branch of the gates.

mod borrowed;

use std::sync::atomic::Ordering;

use hashbrown::HashMap;

use crate::base::memory::{self, Uncounted};
use crate::commands::lookup::CommandId;
use crate::commands::{Flags, keys};
use crate::resp::{Args, Out, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::call::Call;
use crate::shard::key_changes::Author;
use crate::shard::limits::{FORGOTTEN_AT_ONCE, FORGOTTEN_IN_BACKGROUND, OUTPUT_PAUSE_BYTES};
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::tracking::{
    self, Messages, Place, Prefixes, Reader, Readers, Reason, Redirect, RouteCache, Settings, Table, Text, Texts,
    Tracker, Value,
};
use crate::types::dice::Dice;

/// The channel that messages for a client of RESP2 seem to come from.
const CHANNEL: &str = "__redis__:invalidate";

/// One FLUSHALL or FLUSHDB of the process: the core that carries it out, and its number there.
pub type FlushId = (usize, u64);

/// Client-side caching, as far as one core has to do with it.
pub struct Caching {
    /// Who has read which of this core's keys.
    pub table: Table,
    /// Who listens to which prefix; the same on every core.
    pub prefixes: Prefixes,
    /// Clients of this core that track.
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
    /// How many of those are not for the client that is running a command now.
    passed_over: usize,
    /// Flushes begun here.
    flushes_begun: u64,
    /// Flushes that not all cores have done, and how many have.
    flushes: Vec<(FlushId, usize)>,
    /// Chooses what a full table forgets.
    dice: Dice,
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
            passed_over: 0,
            flushes_begun: 0,
            flushes: Vec::new(),
            dice: Dice::new(seed),
        }
    }

    pub fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Messages::default);
    }

    /// Whether changes to this core's keys matter to anybody.
    pub fn watches_keys(&self) -> bool {
        !self.table.is_empty() || !self.prefixes.is_empty()
    }

    fn queue(&mut self, to: Tracker, reason: Reason, place: Place, text: &Text) {
        self.outgoing[to.core].add(to.socket, reason, place, text);
        self.has_outgoing = true;
    }

    /// Whether a flush that this shard has done still waits for the notices of other shards.
    pub fn awaits_flush(&self, flush: FlushId) -> bool {
        self.flushes.iter().any(|(known, _)| *known == flush)
    }
}

/// Whether a change has an author that a client may not want to hear of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Command,
    /// Met by a command, whose client need not be told, or on its own.
    Expiry,
    Eviction,
}

// On the core that owns the keys

impl Shard {
    /// Remembers that a client has read the keys of a command. Of keys of other cores, which visit this one, their owners are told: they
    /// hear of it before their keys come home, so no change of them comes in between.
    #[cold]
    pub(in crate::shard) fn remember_reads(&mut self, io: &mut ShardIo, call: &Call, args: &Args<'_>, reader: Reader) {
        let command = self.commands.get(call.id);
        if !command.flags.has(Flags::READONLY) || command.flags.has(Flags::PUBSUB) {
            return;
        }
        let (table, slots, own) = (&mut self.caching.table, &self.slots, self.id);
        let mut others: Vec<Vec<Box<[u8]>>> = Vec::new();
        let found = keys::for_each_key(command, args, |index| {
            let key = args.get(index);
            match slots.core_of_key(key) {
                owner if owner == own => table.remember(key, reader),
                owner => {
                    others.resize_with(slots.cores(), Vec::new);
                    others[owner].push(key.into());
                }
            }
        });
        if found.is_err() {
            return; // the handler has refused arguments that name no keys
        }
        for (owner, keys) in others.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
            self.remember_borrowed_reads(call.database, &keys, reader);
            self.notify(io, owner, Notice::KeysRead { keys, reader });
        }
        self.keep_table();
    }

    pub(in crate::shard) fn remember_keys(&mut self, keys: &[Box<[u8]>], reader: Reader) {
        keys.iter().for_each(|key| self.caching.table.remember(key, reader));
        self.keep_table();
    }

    pub(in crate::shard) fn add_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.caching.prefixes.add(prefix, tracker, settings.noloop));
        self.set_gates();
    }

    pub(in crate::shard) fn remove_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.caching.prefixes.remove(prefix, tracker));
        self.set_gates();
    }

    /// The table has grown: changes are noted from now on, and it keeps its limit.
    fn keep_table(&mut self) {
        if !self.data.keyspace.changes.is_recording() {
            self.set_gates();
        }
        self.bound_table(FORGOTTEN_AT_ONCE);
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
        let author = author.map(|(core, socket)| Tracker { core, socket });
        if !self.caching.prefixes.is_empty() {
            // As in Redis, expiry has no author here, and one below.
            let author = if cause == Cause::Command { author } else { None };
            self.caching.prefixes.note(key, author, cause == Cause::Eviction);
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
        let (to, reason, place) = match self.caching.routes.get(&self.shared.routes, to) {
            Some(route) if route.interest.wants(reason) => (route.target, Reason::Redirected(to), Place::First),
            Some(_) => return,
            None => (to, reason, place),
        };
        if to.core != self.id {
            return self.caching.queue(to, reason, place, text);
        }
        if !self.deliver_to(to.socket, reason, place, text.value()) {
            self.caching.deferred.add(to.socket, reason, place, text);
        }
    }

    /// Forgets keys by lot until the table is within its limit, up to `most`; their readers are told as if they had changed.
    fn bound_table(&mut self, most: usize) {
        let limit = self.config.tracking_table_max_keys;
        if limit == 0 {
            return;
        }
        // A core that takes over the slots of others has their keys before the number of active ones falls.
        let shares = if self.shared.moves_slots.load(Ordering::Relaxed) { 1 } else { self.shared.active_shards() };
        let limit = (limit / shares as u64).max(1) as usize;
        for _ in 0..most {
            let caching = &mut self.caching;
            if caching.table.keys() <= limit {
                return;
            }
            if let Some((key, readers)) = caching.table.take_any(caching.dice.roll()) {
                let text = caching.texts.keys(std::iter::once(&*key));
                readers.for_each(|reader| {
                    self.send_invalidation(reader.tracker(), Reason::Read, Place::After(reader.sequence), &text);
                });
            }
        }
    }

    /// Ten times a second: a lowered limit is met by and by, and a table that has run empty no longer asks for notes of changes.
    pub(in crate::shard) fn tend_tracking(&mut self) {
        if self.caching.table.is_empty() {
            if self.data.keyspace.changes.is_recording() {
                self.set_gates();
            }
            return;
        }
        self.bound_table(FORGOTTEN_IN_BACKGROUND);
    }

    /// Names a flush that this core is about to have carried out.
    pub(in crate::shard) fn begin_flush(&mut self) -> FlushId {
        self.caching.flushes_begun += 1;
        (self.id, self.caching.flushes_begun)
    }

    /// This core has done its part of a flush: nothing that was read of it holds any more. Its answers of before have left, so the message
    /// is behind them on its way to each core.
    pub(in crate::shard) fn tell_flush(&mut self, io: &mut ShardIo, flush: FlushId) {
        self.caching.table.clear();
        self.notify_all(io, || Notice::Flushed(flush));
    }
}

// On the core that holds the connections

impl Shard {
    /// One more core has done its part of a flush. When all have, every client that tracks is told.
    pub(in crate::shard) fn on_flush(&mut self, flush: FlushId) {
        let flushes = &mut self.caching.flushes;
        let at = flushes.iter().position(|(known, _)| *known == flush).unwrap_or_else(|| {
            flushes.push((flush, 0));
            flushes.len() - 1
        });
        flushes[at].1 += 1;
        if flushes[at].1 < self.slots.cores() {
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
                shard.tell_changed(&mut connection.client, Place::Last, Value::Anything)
            });
        }
    }

    /// A client of this core that tracks has run a command: what it changed itself is told behind the answer, and an exception made by
    /// CLIENT CACHING is over.
    #[cold]
    pub(in crate::shard) fn after_command(&mut self, client: &mut Client, id: CommandId) {
        if client.paused_by.has(PauseReason::WORKING) {
            return; // it has only begun
        }
        client.output.replies.skip_sequence();
        self.end_caching(client, Some(id));
        if client.output.muted {
            return; // its output is about to be cut off, and the message with it
        }
        let mine = self.caching.deferred.take_of(client.socket, self.caching.passed_over);
        self.caching.passed_over = self.caching.deferred.len();
        for (notice, value) in mine.iter().flat_map(Messages::iter) {
            self.tell_for(client, notice.reason, notice.place, value);
        }
    }

    /// The same behind a command that could not answer at once: what was held back meanwhile follows its reply.
    #[cold]
    pub(super) fn after_work(&mut self, client: &mut Client, reason: PauseReason) {
        if let Some(held) = client.output.held.take() {
            self.clients.ready_output(client);
            client.output.ready.append(&held);
        }
        client.output.replies.skip_sequence();
        // The last command of a block is not the last of the client: that is EXEC.
        let id = if reason.has(PauseReason::TRANSACTION) { None } else { client.traffic.last_command };
        self.end_caching(client, id);
    }

    /// CLIENT CACHING holds for the next command or block, not counting CLIENT itself.
    pub(in crate::shard) fn end_caching(&mut self, client: &mut Client, id: Option<CommandId>) {
        let Some(settings) = &mut client.tracking else { return };
        if settings.caching
            && !client.session.modes.in_multi
            && !id.is_some_and(|id| self.commands.full_name(id).starts_with("client"))
        {
            settings.caching = false;
            client.tracks = settings.remembers();
        }
    }

    /// Delivers what waits for the end of the tick to the clients of this shard.
    pub(super) fn tell_changes(&mut self, io: &mut ShardIo) {
        self.post_invalidations(io);
        self.receive_invalidations(io);
    }

    /// Puts the invalidations for other shards into their inboxes. Due before any message or reply leaves this shard.
    #[inline]
    pub(in crate::shard) fn post_invalidations(&mut self, io: &mut ShardIo) {
        if self.caching.has_outgoing | !self.caching.prefixes.is_quiet() {
            self.fill_inboxes(io);
        }
    }

    #[cold]
    fn fill_inboxes(&mut self, io: &mut ShardIo) {
        let (mut prefixes, mut texts) =
            (std::mem::take(&mut self.caching.prefixes), std::mem::take(&mut self.caching.texts));
        prefixes.tell(&mut texts, |to, text| self.send_invalidation(to, Reason::Broadcast, Place::Last, text));
        (self.caching.prefixes, self.caching.texts) = (prefixes, texts);
        self.caching.has_outgoing = false;
        for (core, outgoing) in self.caching.outgoing.iter_mut().enumerate() {
            if !outgoing.is_empty() && self.shared.of(core).inbox.put(std::mem::take(outgoing)) {
                io.post(core, Message::Changed);
            }
        }
    }

    /// Delivers the invalidations that wait for clients of this shard. Due before each request and each message is
    /// handled, since that may be a consequence of the write.
    #[inline]
    pub(in crate::shard) fn receive_invalidations(&mut self, io: &mut ShardIo) {
        if self.shared.of(self.id).inbox.is_filled() | !self.caching.deferred.is_empty() {
            self.empty_inbox(io);
        }
    }

    #[cold]
    fn empty_inbox(&mut self, io: &mut ShardIo) {
        let inbox = &self.shared.of(self.id).inbox;
        let arrived = if inbox.is_filled() { inbox.take() } else { Vec::new() };
        let deferred = std::mem::take(&mut self.caching.deferred);
        self.caching.passed_over = 0;
        for (notice, value) in std::iter::once(&deferred).chain(&arrived).flat_map(Messages::iter) {
            let tracking::Notice { socket, reason, place, .. } = *notice;
            if !self.deliver_to(socket, reason, place, value)
                && let Reason::Redirected(origin) = reason
            {
                self.notify(io, origin.core, Notice::RedirectLost(origin.socket));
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
                shard.tell_for(&mut connection.client, reason, place, value);
            }
            listens
        });
        delivered.unwrap_or(false)
    }

    /// Tells a client, if it is the target of a redirection or still tracks in the way that the message is for.
    fn tell_for(&mut self, client: &mut Client, reason: Reason, place: Place, value: Value<'_>) {
        if matches!(reason, Reason::Redirected(_)) {
            self.push_change(client, place, value);
        } else if client.tracking.as_ref().is_some_and(|settings| settings.interest().wants(reason)) {
            self.tell_changed(client, place, value);
        }
    }

    /// Tells a client that tracks, or the one it redirects to.
    fn tell_changed(&mut self, client: &mut Client, place: Place, value: Value<'_>) {
        let Some(settings) = &client.tracking else { return };
        let Some(Redirect { target, .. }) = settings.redirect else {
            if client.session.proto == Proto::Resp3 {
                self.push_change(client, place, value);
            }
            return;
        };
        // As in Redis, it is the client that tracks whose protocol a null is written in.
        let value = match value {
            Value::Anything => Value::Text(null(client.session.proto)),
            Value::Text(_) | Value::Evicted(_) => value,
        };
        let origin = Tracker { core: self.id, socket: client.socket };
        let reason = Reason::Redirected(origin);
        match (target, value) {
            (Some(target), _) if target == origin => self.push_change(client, place, value),
            (Some(target), _) if target.core == self.id => {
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

    /// Tells a client that has taken its output what it was not told meanwhile. Its commands have waited as well.
    #[cold]
    pub(super) fn tell_missed(&mut self, client: &mut Client) {
        client.output.missed_changes = false;
        self.push_change(client, Place::Last, Value::Anything);
    }

    /// Writes what has changed to a client, in the form that it understands, if there is one.
    fn push_change(&mut self, client: &mut Client, place: Place, value: Value<'_>) {
        if client.output.missed_changes {
            return;
        }
        if client.output_bytes() > OUTPUT_PAUSE_BYTES {
            client.output.missed_changes = true;
            return self.clients.touch(client);
        }
        let before = memory::thread_bytes();
        let ahead = match value {
            Value::Evicted(text) => Some(Uncounted::ahead(client.output_bytes() + 2 * text.len())),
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
        // With evicted keys in it, the output grows for those, whichever message is the last to come.
        if ahead.is_some() || !client.output.uncounted.is_empty() {
            client.output.uncounted.add_since(before);
        }
    }

    /// A message was lost, as the client that should have got it is gone.
    fn lose_redirect(&mut self, client: &mut Client) {
        let Some(redirect) = client.tracking.as_mut().and_then(|settings| settings.redirect.as_mut()) else { return };
        redirect.target = None;
        let id = redirect.id as i64;
        self.shared.routes.set(Tracker { core: self.id, socket: client.socket }, None);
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
        // The reply of a task or transaction has no place in the queue, and counts as the next one.
        let follows_work = client.paused_by.has(PauseReason::WORKING)
            && (place == Place::Last || place == Place::After(client.output.replies.next_sequence()));
        match (half_answered, place) {
            (Some(block), _) => write(&mut block.later),
            _ if follows_work => write(client.output.held.get_or_insert_default()),
            (None, Place::Last) => self.clients.write(client, write),
            (None, Place::After(sequence)) if client.output.replies.contains(sequence) => {
                client.output.replies.insert_after(sequence, write);
            }
            (None, Place::First | Place::After(_)) => {
                self.clients.ready_output(client);
                write(&mut client.output.ready);
            }
        }
        let limits = &self.config.client_output_buffer_limit;
        let limit = if client.subscribed { limits.pubsub } else { limits.normal };
        client.output.overflowed = limit.hard_bytes > 0 && client.output_bytes() as u64 > limit.hard_bytes;
        self.clients.touch(client);
    }
}

fn null(proto: Proto) -> &'static [u8] {
    match proto {
        Proto::Resp2 => b"$-1\r\n",
        Proto::Resp3 => b"_\r\n",
    }
}
