//! Client-side caching on one core: reads of its keys are remembered, changes to its keys are told, and its clients hear what all cores
//! tell them.
//!
//! Guarantees
//! - what is told to a client is behind the answers that earlier commands of it got, or still wait for: a client never takes a value for
//!   current that a message has declared old
//! - what a client's own command changed is told right behind the answer where everything is local, and at the end of the tick otherwise
//! - a flush is told once, after every core has done its part of it
//! - a client that does not read takes no more memory than [`OUTPUT_PAUSE_BYTES`] by what others change
//!
//! A command of a client without tracking pays nothing beyond the branch of the gates.

use std::sync::atomic::Ordering;

use crate::base::memory::{self, Uncounted};
use crate::commands::lookup::CommandId;
use crate::commands::{Flags, keys};
use crate::resp::{Args, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::key_changes::Author;
use crate::shard::limits::{FORGOTTEN_AT_ONCE, FORGOTTEN_IN_BACKGROUND, OUTBOX_BATCHES, OUTPUT_PAUSE_BYTES};
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::tracking::{self, Messages, Mode, Prefixes, Reason, Redirect, Settings, Table, Text, Texts, Tracker, Value};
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
    /// What is to be told to the clients of each core.
    outgoing: Vec<Messages>,
    /// So many of the messages for this core's own clients are not for the client at work.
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
            outgoing: Vec::new(),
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

    fn tell(&mut self, to: Tracker, reason: Reason, text: &Text) {
        self.outgoing[to.core].add(to.socket, reason, text);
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
    pub(in crate::shard) fn remember_reads(
        &mut self,
        io: &mut ShardIo,
        id: CommandId,
        args: &Args<'_>,
        tracker: Tracker,
    ) {
        let command = self.commands.get(id);
        if !command.flags.has(Flags::READONLY) || command.flags.has(Flags::PUBSUB) {
            return;
        }
        let (table, slots, own) = (&mut self.caching.table, &self.slots, self.id);
        let mut others: Vec<Vec<Box<[u8]>>> = Vec::new();
        let found = keys::for_each_key(command, args, |index| {
            let key = args.get(index);
            match slots.core_of_key(key) {
                owner if owner == own => table.remember(key, tracker),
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
            self.notify(io, owner, Notice::KeysRead { keys, reader: tracker });
        }
        self.keep_table();
    }

    pub(in crate::shard) fn remember_keys(&mut self, keys: &[Box<[u8]>], reader: Tracker) {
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

    /// Notes what is to be told of a changed key.
    pub(in crate::shard) fn invalidate(&mut self, key: &[u8], author: Option<Author>, cause: Cause) {
        let author = author.map(|(core, socket)| Tracker { core, socket });
        let caching = &mut self.caching;
        if !caching.prefixes.is_empty() {
            // As in Redis, expiry has no author here, and one below.
            let author = if cause == Cause::Command { author } else { None };
            caching.prefixes.note(key, author, cause == Cause::Eviction);
        }
        if let Some(readers) = caching.table.take(key) {
            let mut text = caching.texts.keys(std::iter::once(key));
            text.evicted = cause == Cause::Eviction;
            readers.for_each(|reader| {
                let own = author == Some(reader) && cause != Cause::Eviction;
                let reason = if own { Reason::Own } else { Reason::Read };
                caching.tell(reader, reason, &text);
            });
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
        let caching = &mut self.caching;
        for _ in 0..most {
            if caching.table.keys() <= limit {
                return;
            }
            if let Some((key, readers)) = caching.table.take_any(caching.dice.roll()) {
                let text = caching.texts.keys(std::iter::once(&*key));
                readers.for_each(|reader| caching.tell(reader, Reason::Read, &text));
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
                shard.tell_changed(&mut connection.client, Value::Anything)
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
        self.end_caching(client, Some(id));
        if client.output.muted {
            return; // its output is about to be cut off, and the message with it
        }
        let (own, from) = (self.id, self.caching.passed_over);
        let mine = self.caching.outgoing[own].take_of(client.socket, from);
        self.caching.passed_over = self.caching.outgoing[own].len();
        for (notice, value) in mine.iter().flat_map(Messages::iter) {
            self.tell_for(client, notice.reason, value);
        }
    }

    /// The same behind a command that could not answer at once: what was held back meanwhile follows its reply.
    #[cold]
    pub(super) fn after_work(&mut self, client: &mut Client, reason: PauseReason) {
        if let Some(held) = client.output.held.take() {
            self.clients.ready_output(client);
            client.output.ready.append(&held);
        }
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

    /// At the end of a tick everything that is to be told leaves.
    pub(super) fn tell_changes(&mut self, io: &mut ShardIo) {
        let caching = &mut self.caching;
        if !caching.prefixes.is_quiet() {
            let (outgoing, texts) = (&mut caching.outgoing, &mut caching.texts);
            caching.prefixes.tell(texts, |to, text| outgoing[to.core].add(to.socket, Reason::Broadcast, text));
        }
        let own = std::mem::take(&mut caching.outgoing[self.id]);
        caching.passed_over = 0;
        self.on_told(io, self.id, &own);
        for core in (0..self.shards()).filter(|core| *core != self.id) {
            if self.caching.outgoing[core].is_empty() {
                continue;
            }
            if io.outbox_len(core) > OUTBOX_BATCHES {
                // What waits for a core that is behind grows in one piece, up to the limit of such a piece.
                continue;
            }
            let messages = std::mem::take(&mut self.caching.outgoing[core]);
            io.post(core, Message::Changed(Box::new(messages)));
        }
    }

    /// Hands a core's messages to the clients they are for.
    pub(in crate::shard) fn on_told(&mut self, io: &mut ShardIo, from: usize, messages: &Messages) {
        for (tracking::Notice { socket, reason, .. }, value) in messages.iter() {
            let Reason::Redirected(origin) = *reason else {
                self.with_connection(*socket, |shard, connection| {
                    shard.tell_for(&mut connection.client, *reason, value);
                });
                continue;
            };
            if !self.tell_target(*socket, value) {
                self.notify(io, from, Notice::RedirectLost(origin));
            }
        }
    }

    pub(in crate::shard) fn on_redirect_lost(&mut self, socket: SocketId) {
        self.with_connection(socket, |shard, connection| shard.lose_redirect(&mut connection.client));
    }

    /// Tells the client that another one redirects to. Whether there is one: of a client that has quit only the last reply is still on its way.
    fn tell_target(&mut self, target: SocketId, value: Value<'_>) -> bool {
        let told = self.with_connection(target, |shard, connection| {
            let listens = !connection.client.paused_by.has(PauseReason::ENDING);
            if listens {
                shard.push_change(&mut connection.client, value);
            }
            listens
        });
        told.unwrap_or(false)
    }

    /// Tells a client, if it still tracks in the way that the message is for.
    fn tell_for(&mut self, client: &mut Client, reason: Reason, value: Value<'_>) {
        let Some(settings) = &client.tracking else { return };
        let listens = settings.mode == Mode::Broadcast;
        let wanted = match reason {
            Reason::Read => !listens,
            Reason::Own => !listens && !settings.noloop,
            Reason::Broadcast => listens,
            Reason::Redirected(_) => false,
        };
        if wanted {
            self.tell_changed(client, value);
        }
    }

    /// Tells a client that tracks, or the one it redirects to.
    fn tell_changed(&mut self, client: &mut Client, value: Value<'_>) {
        let Some(settings) = &client.tracking else { return };
        let Some(Redirect { target, .. }) = settings.redirect else {
            if client.session.proto == Proto::Resp3 {
                self.push_change(client, value);
            }
            return;
        };
        // As in Redis, it is the client that tracks whose protocol a null is written in.
        let value = match value {
            Value::Anything => Value::Text(null(client.session.proto)),
            Value::Text(_) | Value::Evicted(_) => value,
        };
        match (target, value) {
            (Some(target), _) if target.core == self.id && target.socket == client.socket => {
                self.push_change(client, value);
            }
            (Some(target), _) if target.core == self.id => {
                if !self.tell_target(target.socket, value) {
                    self.lose_redirect(client);
                }
            }
            (Some(target), Value::Text(text) | Value::Evicted(text)) => {
                let mut text = self.caching.texts.text(text.to_vec());
                text.evicted = matches!(value, Value::Evicted(_));
                self.caching.tell(target, Reason::Redirected(client.socket), &text);
            }
            (Some(_), Value::Anything) | (None, _) => self.lose_redirect(client),
        }
    }

    /// Tells a client that has taken its output what it was not told meanwhile. Its commands have waited as well.
    #[cold]
    pub(super) fn tell_missed(&mut self, client: &mut Client) {
        client.output.missed_changes = false;
        self.push_change(client, Value::Anything);
    }

    /// Writes what has changed to a client, in the form that it understands, if there is one.
    fn push_change(&mut self, client: &mut Client, value: Value<'_>) {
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
            self.push(client, |out| {
                out.push(2);
                out.bulk_str("invalidate");
                out.raw(value);
            });
        } else if client.subscribed {
            self.push(client, |out| {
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
        if client.session.proto == Proto::Resp3 {
            self.push(client, |out| {
                out.push(2);
                out.bulk_str("tracking-redir-broken");
                out.int(id);
            });
        }
    }

    /// Sends a client what is not an answer, behind every answer that it waits for.
    fn push(&mut self, client: &mut Client, write: impl FnOnce(&mut Writer<'_>)) {
        if client.output.overflowed || client.paused_by.has(PauseReason::ENDING) {
            return;
        }
        let proto = client.session.proto;
        if client.paused_by.has(PauseReason::WORKING) {
            write(&mut Writer::new(client.output.held.get_or_insert_default(), proto));
        } else {
            self.clients.write(client, |out| write(&mut Writer::new(out, proto)));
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
