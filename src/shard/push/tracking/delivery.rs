//! Carries invalidations to their clients: through the inboxes of other shards, and on to redirection targets.

use super::output::{null, push_invalidation, report_broken_redirect};
use super::{FlushId, Invalidator};
use crate::commands::lookup::CommandId;
use crate::resp::Proto;
use crate::runtime::{CONTROL, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::{Message, Notice, ShardIo, post_notice};
use crate::tracking::{Messages, Mode, Place, Reason, Redirect, Text, Tracker, Value};

impl Invalidator<'_> {
    /// Sends an invalidation to a client, or to the target of its redirection. A client of this shard gets it at once.
    pub(super) fn send_invalidation(&mut self, to: Tracker, reason: Reason, place: Place, text: &Text) {
        let (to, reason, place) = match self.tracking.routes.get(&self.env.shared.tracking.routes, to) {
            Some(route) if route.interest.wants(reason) => (route.target, Reason::Redirected(to), Place::First),
            Some(_) => return,
            None => (to, reason, place),
        };
        if to.shard != self.env.id {
            return self.tracking.queue(to, reason, place, text);
        }
        if !self.deliver_to(to.socket, reason, place, text.value()) {
            self.tracking.deferred.add(to.socket, reason, place, text);
        }
    }

    /// Clears the tracking table and announces that this shard has completed its part of a flush. Earlier
    /// replies have already been posted, so the notice reaches each shard after them.
    pub(crate) fn announce_flush(&mut self, io: &mut ShardIo, flush: FlushId, shards: &[usize]) {
        self.tracking.table.clear();
        for &shard in shards {
            if shard == self.env.id {
                self.on_flush(flush);
            } else {
                post_notice(io, shard, Notice::Flushed(flush));
            }
        }
    }

    /// Announces that this shard has replaced its data in a load, which tracking clients see as a flush. Every shard
    /// takes part, and `moment` identifies the load's step.
    pub(crate) fn announce_load(&mut self, io: &mut ShardIo, moment: u64) {
        let shards: Vec<usize> = (0..self.env.shards()).collect();
        self.announce_flush(io, FlushId { coordinator: CONTROL, number: moment, shards: shards.len() }, &shards);
    }

    /// Counts one more shard as having completed a flush. After the last one, notifies every tracking
    /// client.
    pub(crate) fn on_flush(&mut self, flush: FlushId) {
        let flushes = &mut self.tracking.flushes;
        let at = flushes.iter().position(|(known, _)| *known == flush).unwrap_or_else(|| {
            flushes.push((flush, 0));
            flushes.len() - 1
        });
        flushes[at].1 += 1;
        if flushes[at].1 < flush.shards {
            return;
        }
        flushes.swap_remove(at);
        self.invalidate_everything(|_| true);
    }

    /// Empties the caches of this shard's clients whose tracking mode `applies`.
    pub(crate) fn invalidate_everything(&mut self, applies: impl Fn(Mode) -> bool) {
        if self.tracking.clients == 0 {
            return;
        }
        let tracks = self
            .clients
            .iter()
            .filter(|connection| connection.client.tracking.as_ref().is_some_and(|settings| applies(settings.mode)));
        let sockets: Vec<SocketId> = tracks.map(|connection| connection.client.socket).collect();
        for socket in sockets {
            self.with_client(socket, |this, client| this.invalidate_or_redirect(client, Place::Last, Value::Anything));
        }
    }

    /// Empties a client's cache, if it has tracking on.
    pub(crate) fn invalidate_cache_of(&mut self, client: &mut Client) {
        self.invalidate_or_redirect(client, Place::Last, Value::Anything);
    }

    /// Finishes a tracking client's command: sends invalidations for its own writes after the reply, and clears CLIENT
    /// CACHING.
    #[cold]
    pub(crate) fn after_command(&mut self, client: &mut Client, id: CommandId) {
        if client.paused_by.has(PauseReason::WORKING) {
            return; // the command is still running
        }
        client.output.replies.skip_sequence();
        client.clear_caching_flag(&self.env.commands, Some(id));
        if client.output.muted {
            return; // CLIENT REPLY will discard this output, invalidations included
        }
        let mine = self.tracking.deferred.take_for(client.socket, self.tracking.deferred_checked);
        self.tracking.deferred_checked = self.tracking.deferred.len();
        for (notice, value) in mine.iter().flat_map(Messages::iter) {
            self.deliver_if_interested(client, notice.reason, notice.place, value);
        }
    }

    /// Posts and delivers the invalidations that are pending at the end of the tick.
    pub(crate) fn end_tick(&mut self, io: &mut ShardIo) {
        self.post(io);
        self.receive(io);
    }

    /// Puts the invalidations for other shards into their inboxes. Must run before any message or reply leaves this
    /// shard.
    #[inline]
    pub(crate) fn post(&mut self, io: &mut ShardIo) {
        if self.tracking.has_outgoing | !self.tracking.prefixes.has_no_changes() {
            self.fill_inboxes(io);
        }
    }

    #[cold]
    fn fill_inboxes(&mut self, io: &mut ShardIo) {
        let (mut prefixes, mut texts) =
            (std::mem::take(&mut self.tracking.prefixes), std::mem::take(&mut self.tracking.texts));
        prefixes.drain_changes(&mut texts, |to, text| self.send_invalidation(to, Reason::Broadcast, Place::Last, text));
        (self.tracking.prefixes, self.tracking.texts) = (prefixes, texts);
        self.tracking.has_outgoing = false;
        for (shard, outgoing) in self.tracking.outgoing.iter_mut().enumerate() {
            if !outgoing.is_empty() && self.env.shared.of(shard).inbox.put(std::mem::take(outgoing)) {
                io.post(shard, Message::InvalidationsPending);
            }
        }
    }

    /// Delivers pending invalidations to this shard's clients. Must run before each request and each message is
    /// handled, because that request or message may have been triggered by the invalidating write.
    #[inline]
    pub(crate) fn receive(&mut self, io: &mut ShardIo) {
        if self.env.shared.of(self.env.id).inbox.is_filled() | !self.tracking.deferred.is_empty() {
            self.empty_inbox(io);
        }
    }

    #[cold]
    fn empty_inbox(&mut self, io: &mut ShardIo) {
        let inbox = &self.env.shared.of(self.env.id).inbox;
        let arrived = if inbox.is_filled() { inbox.take() } else { Vec::new() };
        let deferred = std::mem::take(&mut self.tracking.deferred);
        self.tracking.deferred_checked = 0;
        for (notice, value) in std::iter::once(&deferred).chain(&arrived).flat_map(Messages::iter) {
            let crate::tracking::Notice { socket, reason, place, .. } = *notice;
            if !self.deliver_to(socket, reason, place, value)
                && let Reason::Redirected(origin) = reason
            {
                if origin.shard == self.env.id {
                    self.on_redirect_lost(origin.socket);
                } else {
                    post_notice(io, origin.shard, Notice::RedirectLost(origin.socket));
                }
            }
        }
    }

    /// Reports to a client of this shard that its redirection target has disconnected.
    pub(crate) fn on_redirect_lost(&mut self, socket: SocketId) {
        self.clients.with_client(socket, |clients, client| report_broken_redirect(self.env, clients, client));
    }

    /// Delivers an invalidation to a client of this shard. Returns false if the client has quit, has disconnected, or
    /// is running a command.
    fn deliver_to(&mut self, socket: SocketId, reason: Reason, place: Place, value: Value<'_>) -> bool {
        let delivered = self.with_client(socket, |this, client| {
            let listens = !client.paused_by.has(PauseReason::ENDING);
            if listens {
                this.deliver_if_interested(client, reason, place, value);
            }
            listens
        });
        delivered.unwrap_or(false)
    }

    /// Delivers an invalidation if the client is a redirection target or still tracks in the matching mode.
    fn deliver_if_interested(&mut self, client: &mut Client, reason: Reason, place: Place, value: Value<'_>) {
        if matches!(reason, Reason::Redirected(_)) {
            push_invalidation(self.env, self.clients, client, place, value);
        } else if client.tracking.as_ref().is_some_and(|settings| settings.interest().wants(reason)) {
            self.invalidate_or_redirect(client, place, value);
        }
    }

    /// Sends an invalidation to a tracking client, or to its redirection target.
    fn invalidate_or_redirect(&mut self, client: &mut Client, place: Place, value: Value<'_>) {
        let Some(settings) = &client.tracking else { return };
        let Some(Redirect { target, .. }) = settings.redirect else {
            if client.session.proto == Proto::Resp3 {
                push_invalidation(self.env, self.clients, client, place, value);
            }
            return;
        };
        // As in Redis, the null that means "all keys" is encoded in the tracking client's protocol, not in that of its
        // redirection target.
        let value = match value {
            Value::Anything => Value::Text(null(client.session.proto)),
            Value::Text(_) => value,
        };
        let origin = Tracker { shard: self.env.id, socket: client.socket };
        let reason = Reason::Redirected(origin);
        match (target, value) {
            (Some(target), _) if target == origin => push_invalidation(self.env, self.clients, client, place, value),
            (Some(target), _) if target.shard == self.env.id => {
                if !self.deliver_to(target.socket, reason, Place::First, value) {
                    report_broken_redirect(self.env, self.clients, client);
                }
            }
            (Some(target), Value::Text(text)) => {
                let text = self.tracking.texts.text(text.to_vec());
                self.tracking.queue(target, reason, Place::First, &text);
            }
            (Some(_), Value::Anything) | (None, _) => report_broken_redirect(self.env, self.clients, client),
        }
    }

    /// Runs `f` with a client taken out of the table. Returns `None` if the client is gone or is running a command.
    fn with_client<R>(&mut self, socket: SocketId, f: impl FnOnce(&mut Self, &mut Client) -> R) -> Option<R> {
        let mut connection = self.clients.remove(socket)?;
        let result = f(self, &mut connection.client);
        self.clients.insert(connection);
        Some(result)
    }
}
