//! Drives the link to the primary and applies its stream: socket events go in, and the link's actions reach the shards,
//! the node's own stream and the files.
//!
//! Invariants
//! - Every stream byte handed to the shards is appended to this node's backlog in the same tick.
//! - A link has ended only when everything that it delivered is applied, and any snapshot is installed or dropped.

use super::apply::StopReason;
use super::io::StreamDrainedCallback;
use super::link::{Action, Event, Link, REFUSED_PAUSE_MS};
use super::position_state::PositionState;
use super::stream::{Piece, Stream};
use crate::control::ControlExecutor;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::net;
use crate::runtime::Event as SocketEvent;
use crate::shard::ShardIo;

impl ControlExecutor {
    /// Advances the closing of the link to the primary, if a role change has requested it.
    pub(in crate::control) fn try_finish_closing_link(&mut self, io: &mut ShardIo) {
        if !self.replica.may_close() {
            return;
        }
        if self.replica.is_streaming() && self.replica.framed.drain(self.replica.now_ms()) {
            return self.replica.hang_up(io);
        }
        if self.replica.drop_link(io, &self.env.config, &self.primary, &mut self.barriers) {
            self.note_link_state(io);
        }
        // A group's primary logs its writes from the start, because it commits nothing that its members lack.
        self.replica.confirm_close(io, self.primary.has_backlog() || self.group.is_some());
    }

    /// Passes an event to the link and carries out the resulting actions.
    pub(in crate::control) fn drive_link(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.replica.now_ms();
        let Some(link) = &mut self.replica.link else { return };
        let mut actions = std::mem::take(&mut self.replica.actions);
        link.handle(event, now_ms, &mut actions);
        self.run_link_actions(io, &mut actions, &[]);
    }

    fn run_link_actions(&mut self, io: &mut ShardIo, actions: &mut Vec<Action>, input: &[u8]) {
        for action in actions.drain(..) {
            match action {
                Action::Connect => self.replica.connect(io, &self.env),
                Action::Send(bytes) => self.replica.send(io, &bytes),
                Action::Close => self.replica.disconnect(io, &self.env.config, &self.primary, &mut self.barriers),
                Action::HangUp => self.replica.hang_up(io),
                Action::Continue { new_id } => self.continue_stream(io, new_id),
                Action::FullResync(position) => self.replica.on_sync_announced(&self.env.config, position),
                Action::Begin { size } => self.replica.on_payload_start(io, size),
                Action::Payload(range) => {
                    let step = self.replica.on_payload(io, &input[range]);
                    self.end_sync_if_failed(io, step);
                }
                Action::End => match self.replica.on_payload_end() {
                    Ok(()) => self.advance_sync_if_received(io),
                    Err(end) => self.drive_link(io, end),
                },
                Action::Failover { accepted } => self.drive_primary(io, PrimaryEvent::FailoverAnswered { accepted }),
            }
        }
        self.replica.actions = std::mem::take(actions);
        self.note_link_state(io);
    }

    /// Notifies the shards and the primary's state machine when the link goes up or down.
    fn note_link_state(&mut self, io: &mut ShardIo) {
        if let Some(up) = self.replica.publish_link_state(io, &self.env.shared) {
            self.drive_primary(io, PrimaryEvent::Upstream { up });
        }
        self.primary.machine.catch_up_offset = self.replica.link.as_ref().and_then(Link::catch_up_offset);
    }

    /// Handles an event on the socket to the primary. `ReplicaSide::owns_socket` must be true for the socket.
    pub(crate) fn on_primary_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        match event {
            SocketEvent::Connected { socket, error: None } => {
                io.borrow_fd(socket).iter().for_each(net::retransmit_often);
                self.drive_link(io, Event::Connected);
                self.replica.receive(io);
            }
            SocketEvent::Connected { error: Some(error), .. } => {
                self.drive_link(io, Event::ConnectFailed(&error.to_string()));
            }
            SocketEvent::ReceivedInto { buffer, .. } => self.on_bytes_received(io, buffer),
            SocketEvent::Ended { error, .. } => self.on_primary_lost(io, error),
            SocketEvent::SendFailed { error, .. } => self.on_primary_lost(io, Some(error)),
            SocketEvent::Sent { .. }
            | SocketEvent::SentPart { .. }
            | SocketEvent::Received { .. }
            | SocketEvent::Stopped { .. }
            | SocketEvent::Accepted { .. }
            | SocketEvent::AcceptFailed { .. }
            | SocketEvent::Readable { .. } => {}
        }
    }

    fn on_primary_lost(&mut self, io: &mut ShardIo, error: Option<std::io::Error>) {
        let reason = error.map_or_else(|| "connection lost".to_owned(), |error| error.to_string());
        if self.replica.framed.held_bytes() > 0 {
            self.replica.framed.end(reason);
            self.pump_frames(io);
        } else {
            self.drive_link(io, Event::Ended(Some(&reason)));
        }
    }

    fn on_bytes_received(&mut self, io: &mut ShardIo, buffer: Vec<u8>) {
        self.replica.note_received(buffer.len());
        let now_ms = self.replica.now_ms();
        self.replica.link.iter_mut().for_each(|link| link.record_activity(now_ms));
        if self.replica.framed.is_on() {
            self.replica.framed.put_back(buffer);
        } else if self.replica.is_streaming() {
            self.replica.stream.put_back(buffer);
            self.apply_stream(io);
        } else {
            self.take_input(io, buffer);
            self.choose_sync_destination(io);
        }
        self.pump_frames(io);
        self.replica.receive(io);
    }

    /// Passes the bytes of the handshake and the snapshot to the link's state machine.
    pub(super) fn take_input(&mut self, io: &mut ShardIo, mut input: Vec<u8>) {
        let now_ms = self.replica.now_ms();
        let mut start = 0;
        while let Some(link) = &mut self.replica.link
            && link.takes_input()
        {
            let mut actions = std::mem::take(&mut self.replica.actions);
            let consumed = link.handle(Event::Input(&input[start..]), now_ms, &mut actions);
            let had_actions = !actions.is_empty();
            let begins_frames = link.is_framed() && !self.replica.framed.is_on();
            self.run_link_actions(io, &mut actions, &input[start..]);
            start += consumed;
            if consumed == 0 && !had_actions {
                break;
            }
            if !self.replica.is_connected() {
                return; // the link closed the connection
            }
            if begins_frames {
                return self.replica.framed.start(&input[start..]);
            }
        }
        input.drain(..start);
        if self.replica.is_streaming() {
            self.replica.stream.feed(&input);
            self.apply_stream(io);
        } else {
            self.replica.input = input;
        }
    }

    /// Resumes the stream after a successful partial resync.
    fn continue_stream(&mut self, io: &mut ShardIo, new_id: Option<String>) {
        let history = self.primary.machine.stream().history();
        let (id, offset) = (new_id.unwrap_or_else(|| history.id().to_owned()), history.offset());
        let database = self.replica.stream.database();
        if id == history.id() {
            self.migrations.forget_inherited_removals(&mut self.replica);
        } else {
            self.migrations.forget_inherited(&mut self.replica);
        }
        self.drive_primary(io, PrimaryEvent::Continued { id, offset });
        self.replica.reset_stream_to(&self.env.config, offset, database);
        self.replica.take_early_stream();
        self.replica.note_in_sync();
    }

    /// Stops applying the primary's stream. `then` runs once the shards have applied all commands already sent to them.
    pub(crate) fn hold_stream(&mut self, io: &mut ShardIo, then: StreamDrainedCallback) {
        self.replica.holds += 1;
        self.replica.when_drained.push(then);
        self.run_if_drained(io);
    }

    fn run_if_drained(&mut self, io: &mut ShardIo) {
        if self.replica.applier.is_idle() {
            std::mem::take(&mut self.replica.when_drained).into_iter().for_each(|then| then(self, io));
        }
    }

    /// Undoes one [`ControlExecutor::hold_stream`].
    pub(crate) fn release_stream(&mut self, io: &mut ShardIo) {
        self.replica.holds -= 1;
        if !self.replica.is_stream_paused() {
            self.resume_applying_stream(io);
        }
    }

    /// Resumes applying the buffered commands from the primary.
    pub(in crate::control) fn resume_applying_stream(&mut self, io: &mut ShardIo) {
        if self.replica.has_pending_units && self.replica.is_streaming() {
            self.apply_stream(io);
            self.replica.receive(io);
        }
    }

    pub(super) fn must_hold_stream(&self) -> bool {
        self.replica.is_stream_paused() || self.files.is_disk_lagging() || self.replica.awaits_tier
    }

    /// Holds the stream of a primary or a file while the SSD tier is behind, and syncs again if it has lost values.
    pub(in crate::control) fn follow_tier(&mut self, io: &mut ShardIo) {
        if crate::tier::has_lost_values() {
            self.request_lost_values(io);
        }
        let is_behind = (self.replica.is_streaming() || self.files.is_restoring()) && crate::tier::is_behind();
        let was_behind = std::mem::replace(&mut self.replica.awaits_tier, is_behind);
        if is_behind {
            io.wake_within(crate::shard::TIER_POLL);
        } else if was_behind {
            self.on_applied(io);
        }
    }

    /// Asks for one full sync. The position is kept, so that the stream resumes if no snapshot arrives.
    #[cold]
    fn request_lost_values(&mut self, io: &mut ShardIo) {
        let now_ms = self.replica.now_ms();
        if now_ms >= self.replica.next_tier_sync_ms
            && self.group.as_ref().is_none_or(|group| group.may_leave_for_sync())
            && let Some(link) = self.replica.link.as_mut().filter(|link| link.is_streaming())
        {
            tracing::warn!("The tier has lost values, so this node synchronizes again. Check the disk of 'tier-dir'.");
            (link.wants_snapshot, self.replica.next_tier_sync_ms) = (true, now_ms + REFUSED_PAUSE_MS);
            self.on_primary_lost(io, None);
        }
    }

    /// Sends the complete commands in the primary's stream to the shards.
    pub(in crate::control) fn apply_stream(&mut self, io: &mut ShardIo) {
        if self.must_hold_stream() {
            self.replica.has_pending_units = true;
            return;
        }
        let replica = &mut self.replica;
        replica.applier.conditions = super::waves::conditions(&self.env);
        let result = replica.applier.take(&mut replica.stream);
        replica.has_pending_units = matches!(result, Ok(StopReason::Busy));
        let mut stream = std::mem::replace(&mut self.replica.stream, Stream::new(0, 0));
        stream.drain_pieces(|piece| match piece {
            Piece::Plain(bytes) => self.drive_primary(io, PrimaryEvent::Stream(bytes)),
            Piece::Value(bytes) => self.drive_primary(io, PrimaryEvent::StreamValue(bytes.clone())),
        });
        self.replica.stream = stream;
        self.dispatch_stream(io);
        self.acknowledge_if_due(io);
        match result {
            Err(error) if self.files.is_restoring() => {
                self.files.exit_on_unreadable_command(self.replica.stream.pending_file_bytes(), &error)
            }
            Err(error) => self.drive_link(io, Event::Refused(&error.to_string())),
            Ok(_) => {}
        }
    }

    /// Sends the shards the commands that the applier has prepared, as far as they can take them.
    pub(in crate::control) fn dispatch_stream(&mut self, io: &mut ShardIo) {
        self.replica.dispatcher.post(io, &self.env.shared, &mut self.replica.applier);
    }

    /// Resumes everything that waited for more of the stream to be applied.
    pub(in crate::control) fn on_applied(&mut self, io: &mut ShardIo) {
        self.acknowledge_if_due(io);
        self.resume_applying_stream(io);
        if self.replica.applier.is_idle() {
            self.run_if_drained(io);
            self.choose_sync_destination(io);
            self.try_finish_closing_link(io);
        }
        if self.files.is_restoring() {
            if self.replica.has_pending_units {
                self.apply_stream(io);
            }
            self.continue_restore(io);
        }
    }

    /// Sends the acknowledgement that the primary requested, once the stream is applied up to that request. Also
    /// handles commands from the primary that have failed, and the end of catching up.
    fn acknowledge_if_due(&mut self, io: &mut ShardIo) {
        self.replica.check_propagation_errors(&self.env.config);
        // On a writable replica, local writes can make commands fail and the data differs anyway. As in Redis, the
        // stream continues.
        if let Some(failure) = self.replica.applier.failures.take()
            && (self.env.config.is_read_only_as_replica() || !failure.may_depend_on_data())
            // While files are being loaded, each failure was already handled when it was reported.
            && !self.files.is_restoring()
        {
            // This replica's data no longer matches the primary's, so a full sync is needed.
            self.forget_position(io, PositionState::Diverged);
            self.drive_link(io, Event::Refused(&failure.to_string()));
        }
        if self.replica.is_catching_up() {
            self.note_link_state(io);
        }
        // This comes last, because a closed link acknowledges nothing: WAIT must not count a command that has failed.
        if self.replica.applier.take_acknowledgement() {
            let applied = self.replica.applier.applied_offset();
            self.drive_link(io, Event::Acknowledge { applied });
        }
    }

    /// Tells the link how far the append-only file is synced, if that has changed.
    pub(in crate::control) fn report_saved_offset(&mut self, io: &mut ShardIo) {
        let Some(link) = &self.replica.link else { return };
        let saved_to = self.primary.machine.durable_offset();
        if saved_to != link.saved_to {
            self.drive_link(io, Event::Saved { applied: self.replica.applier.applied_offset(), saved_to });
        }
    }
}
