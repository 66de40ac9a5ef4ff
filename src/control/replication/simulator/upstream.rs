//! A simulated node's link to its primary. It mirrors the control executor's glue around the replica's state machines.

use super::node::{Node, Role, Work, World};
use super::oracle::{State, commands};
use super::repairs::{Flaw, names_in};
use super::wire::Phase;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::replication::replica::apply::{FollowError, Ready};
use crate::control::replication::replica::guard::{OfferedSnapshot, Verdict};
use crate::control::replication::replica::inbound::Inbound;
use crate::control::replication::replica::link::{Action, Event, Link, Position, Settings};
use crate::control::replication::replica::load::Loader;
use crate::control::replication::replica::position_state::PositionState;
use crate::control::replication::replica::stream::Stream;
use crate::keyspace::Value;
use crate::rdb::frame::decode_frame;
use crate::rdb::{Record, Records};
use crate::shard::loading::Parcel;
use crate::slots::SlotMap;
use crate::types::Encodings;

const MAX_STRING_BYTES: u64 = 1 << 20;
const DATABASES: u16 = 16;

pub(super) struct Upstream {
    pub target: usize,
    pub link: Link,
    pub wire: Option<u64>,
    pub inbound: Option<Inbound>,
    /// Unconsumed input, while the link is not streaming.
    input: Vec<u8>,
    loading: Option<Loading>,
    attempts: u64,
}

impl Upstream {
    /// Whether the link is up and the data is in sync.
    pub(super) fn is_up(&self) -> bool {
        self.link.is_streaming()
    }

    pub(super) fn loading_of(&mut self, attempt: u64) -> Option<&mut Loading> {
        self.loading.as_mut().filter(|loading| loading.attempt == attempt)
    }

    /// Whether the loader has reached its in-flight limit.
    pub(super) fn is_full(&self) -> bool {
        self.loading.as_ref().is_some_and(|loading| loading.loader.is_full())
    }
}

/// An incoming snapshot.
pub(super) struct Loading {
    attempt: u64,
    loader: Loader,
    position: Position,
    has_ended: bool,
    /// Whether the shards have been ordered to install the snapshot.
    installs: bool,
    /// Whether the old data has yet to be dropped, which happens once no command is in flight.
    flushes: bool,
    /// Whether the node had keys when the snapshot began. If so, it drops them only after the whole snapshot has
    /// arrived.
    replaces_keys: bool,
    /// The snapshot bytes that arrived while commands were still in flight. `None` once they have been passed to the
    /// check for a primary that restarted empty.
    unguarded: Option<Vec<u8>>,
    incoming: Vec<State>,
    /// In a repair: the number of the primary's keys, and the blocks of names that each shard has received.
    repair_keys: Option<u64>,
    stale_names: Vec<Vec<u8>>,
}

impl Loading {
    pub(super) fn load_parcel(&mut self, shard: usize, parcel: &Parcel) {
        let incoming = &mut self.incoming[shard];
        let mut insert = |db: u16, record: Record<'_>| {
            let value = match record.decode(MAX_STRING_BYTES, &Encodings::default()).expect("a sound value") {
                Value::Str(bytes) => bytes,
                Value::Int(number) => number.to_string().into(),
                Value::Packed(..) | Value::Object(_) => unreachable!("the simulated nodes hold strings"),
            };
            let before = incoming.insert((db, record.key.to_vec()), value);
            assert!(before.is_none(), "a key comes twice in a snapshot");
        };
        match parcel {
            Parcel::Records { database, bytes, .. } => {
                Records::new(bytes, MAX_STRING_BYTES).for_each(|record| insert(*database, record.expect("sound")));
            }
            Parcel::Names(block) => self.stale_names[shard].extend_from_slice(block),
            Parcel::Libraries(_) => panic!("these snapshots have no functions"),
            Parcel::Frame(frame) => {
                let mut scratch = Vec::new();
                let records = decode_frame(frame, &mut scratch, MAX_STRING_BYTES).expect("a sound frame");
                records.for_each(|record| insert(frame.db(), record.expect("sound")));
            }
        }
    }
}

impl Node {
    /// Runs REPLICAOF on a node that is already a replica.
    pub(super) fn follow(&mut self, target: usize, world: &mut World) {
        if self.must_finish_load() {
            self.next_target = Some(target);
            return;
        }
        self.leave_upstream(world);
        let settings = Settings {
            timeout_ms: world.timeout_ms,
            listening_port: 1 + self.id as u16,
            frames: world.frames,
            repairs: world.settings.repairs,
            framed: world.framed,
            version: "7.2.4".into(),
            ..Settings::default()
        };
        let mut link = Link::new("node".into(), target as u16, settings, self.resume(), world.now_ms);
        link.repair.set_history(Some(self.machine.stream().history()));
        link.failover = self.asks_for_takeover;
        link.is_synced = self.machine.is_successor_synced();
        self.guard.on_link_created(world.now_ms);
        let attempts = self.upstream.as_ref().map_or(0, |upstream| upstream.attempts);
        self.upstream =
            Some(Upstream { target, link, wire: None, inbound: None, input: Vec::new(), loading: None, attempts });
    }

    /// Records that a command has explicitly selected the primary, so that even an empty primary is copied.
    pub(super) fn allow_empty_primary(&mut self, world: &World) {
        self.is_ordered = true;
        if self.guard.allow_empty_primary() {
            self.retry_link(world);
        }
    }

    pub(super) fn retry_link(&mut self, world: &World) {
        if let Some(upstream) = &mut self.upstream {
            upstream.link.retry_now(world.now_ms);
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.loading.is_some())
    }

    pub(super) fn note_in_sync(&mut self, world: &World) {
        self.is_ordered = false;
        self.guard.mark_in_sync(world.now_ms);
    }

    /// Fails the current load, as if the snapshot were damaged.
    pub(super) fn fail_load(&mut self, world: &mut World) {
        let upstream = self.upstream.as_mut();
        if upstream.and_then(|upstream| upstream.loading.take_if(|loading| !loading.installs)).is_some() {
            self.drive_link(Event::Failed, world);
            self.change_role_after_load(world);
        }
    }

    fn change_role_after_load(&mut self, world: &mut World) {
        if let Some(target) = self.next_target.take() {
            self.follow(target, world);
            self.allow_empty_primary(world);
        }
        self.try_promote(world);
    }

    pub(super) fn target(&self) -> Option<usize> {
        self.next_target.or(self.upstream.as_ref().map(|upstream| upstream.target))
    }

    /// Whether a snapshot has arrived whole and the node has given up its own data for it.
    pub(super) fn must_finish_load(&self) -> bool {
        let loading = self.upstream.as_ref().and_then(|upstream| upstream.loading.as_ref());
        loading.is_some_and(|loading| loading.has_ended) && !self.standing.is_known()
    }

    pub(super) fn resume(&self) -> Option<Position> {
        self.standing.resume_position(self.machine.stream())
    }

    /// Closes the connection to the primary and discards unconsumed input.
    pub(super) fn leave_upstream(&mut self, world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        if let Some(wire) = upstream.wire.take() {
            world.wires.close_by_replica(wire);
        }
        upstream.input.clear();
        upstream.inbound = None;
        if let Some(loading) = upstream.loading.take() {
            let has_dropped_keys =
                loading.replaces_keys && !loading.flushes && !world.swaps && loading.repair_keys.is_none();
            assert!(!has_dropped_keys, "node {} abandons the snapshot for which it has dropped its keys", self.id);
        }
        self.guard.cancel();
        self.stream = Stream::new(self.stream.offset(), self.stream.database());
        self.applier.forget_acknowledgement();
        let resume = self.resume();
        if let Some(upstream) = &mut self.upstream {
            upstream.link.resume = resume;
            upstream.link.repair.set_history(Some(self.machine.stream().history()));
        }
        self.drive_primary(PrimaryEvent::Upstream { up: false }, world);
    }

    /// Passes an event to the link and carries out the resulting actions.
    pub(super) fn drive_link(&mut self, event: Event<'_>, world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        let mut actions = Vec::new();
        upstream.link.handle(event, world.now_ms, &mut actions);
        for action in actions {
            self.link_action(action, &[], world);
        }
    }

    /// Handles bytes from the primary.
    pub(super) fn on_upstream_bytes(&mut self, bytes: &[u8], world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        upstream.link.record_activity(world.now_ms);
        match &mut upstream.inbound {
            Some(inbound) => inbound.feed(bytes),
            None => self.on_plain_bytes(bytes, world),
        }
        self.take_frames(world);
    }

    pub(super) fn on_plain_bytes(&mut self, bytes: &[u8], world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        if upstream.is_up() {
            return self.feed(bytes, world);
        }
        upstream.input.extend_from_slice(bytes);
        self.take_input(world);
    }

    fn take_input(&mut self, world: &mut World) {
        while let Some(upstream) = &mut self.upstream
            && upstream.link.takes_input()
            && !upstream.input.is_empty()
        {
            let input = std::mem::take(&mut upstream.input);
            let mut actions = Vec::new();
            let consumed = upstream.link.handle(Event::Input(&input), world.now_ms, &mut actions);
            let wire = upstream.wire;
            for action in actions {
                self.link_action(action, &input, world);
            }
            let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.wire == wire) else { return };
            if upstream.link.is_framed() && upstream.inbound.is_none() {
                return upstream.inbound.insert(Inbound::default()).feed(&input[consumed..]);
            }
            upstream.input.extend_from_slice(&input[consumed..]);
            if consumed == 0 {
                break;
            }
        }
        if let Some(upstream) = &mut self.upstream
            && upstream.is_up()
            && !upstream.input.is_empty()
        {
            let input = std::mem::take(&mut upstream.input);
            self.feed(&input, world);
        }
    }

    fn link_action(&mut self, action: Action, input: &[u8], world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        match action {
            Action::Connect => {
                assert!(upstream.wire.is_none(), "one connection at a time");
                upstream.wire = Some(world.wires.connect(self.id, upstream.target, world.up[upstream.target]));
            }
            Action::Send(bytes) => self.send_upstream(&bytes, world),
            Action::Close => self.leave_upstream(world),
            Action::HangUp => {
                upstream.wire.take().into_iter().for_each(|wire| world.wires.close_by_replica(wire));
                world.summary.orphaned_loads += 1;
            }
            Action::Continue { new_id } => {
                if let Some(id) = new_id {
                    self.history = Some(id);
                }
                let id = self.history.clone().expect("a resuming replica has a history");
                self.drive_primary(PrimaryEvent::Continued { id, offset: self.machine.stream().offset() }, world);
                self.drive_primary(PrimaryEvent::Upstream { up: true }, world);
                self.note_in_sync(world);
            }
            Action::FullResync(position) => {
                let position = position.expect("every primary knows positions");
                upstream.attempts += 1;
                let repair_keys = upstream.link.repair.announced_keys();
                let mut loader = Loader::new(SlotMap::even(self.data.len()), DATABASES, MAX_STRING_BYTES, true);
                loader.is_repair = repair_keys.is_some();
                upstream.loading = Some(Loading {
                    attempt: upstream.attempts,
                    loader,
                    repair_keys,
                    stale_names: vec![Vec::new(); self.data.len()],
                    position,
                    has_ended: false,
                    installs: false,
                    flushes: !world.swaps && repair_keys.is_none(),
                    replaces_keys: false,
                    unguarded: Some(Vec::new()),
                    incoming: vec![State::new(); self.data.len()],
                });
            }
            Action::Begin { .. } => self.try_install(world),
            Action::Payload(range) => {
                let Some(loading) = &mut upstream.loading else { return };
                let bytes = &input[range];
                loading.loader.feed(bytes).expect("a sound snapshot");
                if let Some(unguarded) = &mut loading.unguarded {
                    unguarded.extend_from_slice(bytes);
                }
                self.hand_out_parcels();
                let verdict = self.guard.feed(bytes, world.now_ms).expect("a sound snapshot");
                self.apply_guard_verdict(verdict, world);
            }
            Action::End => {
                let Some(loading) = &mut upstream.loading else { return };
                loading.loader.finish().expect("a whole snapshot");
                loading.has_ended = true;
                self.hand_out_parcels();
                self.try_install(world);
            }
            Action::Failover { accepted } => self.drive_primary(PrimaryEvent::FailoverAnswered { accepted }, world),
        }
    }

    pub(super) fn send_upstream(&mut self, bytes: &[u8], world: &mut World) {
        for (_, words) in commands(bytes) {
            let args = words.args();
            if args.is(0, "replconf") && args.is(1, "ack") {
                let offset: u64 = String::from_utf8_lossy(args.get(2)).parse().expect("an offset");
                let id = self.history.clone().expect("an acknowledging replica has a history");
                assert_eq!(offset, self.applier.applied_offset(), "what is acknowledged is applied, and all of it");
                if let Some((_, before)) = self.last_ack.as_ref().filter(|(last, _)| *last == id) {
                    assert!(*before <= offset, "{before} of {id} was acknowledged before {offset}");
                }
                self.last_ack = Some((id, offset));
            }
        }
        if let Some(wire) = self.upstream.as_ref().and_then(|upstream| upstream.wire)
            && let Some(wire) = world.wires.all.get_mut(&wire)
        {
            wire.to_primary.push(bytes);
        }
    }

    // Loading

    fn hand_out_parcels(&mut self) {
        let Some(loading) = self.upstream.as_mut().and_then(|upstream| upstream.loading.as_mut()) else { return };
        while let Some((shard, parcel)) = loading.loader.ready.pop_front() {
            self.inbox[shard].push_back(Work::Parcel { attempt: loading.attempt, parcel });
        }
    }

    pub(super) fn on_parcel_loaded(&mut self, attempt: u64, bytes: usize, world: &mut World) {
        if let Some(loading) = self.upstream.as_mut().and_then(|upstream| upstream.loading_of(attempt)) {
            loading.loader.on_parcel_loaded(bytes);
            self.try_install(world);
        }
    }

    /// Passes the snapshot bytes received so far to the check for a primary that restarted empty. No command may be in
    /// flight.
    fn consult_guard(&mut self, world: &mut World) {
        let own_keys = self.all().len() as u64;
        let Some(loading) = self.upstream.as_mut().and_then(|upstream| upstream.loading.as_mut()) else { return };
        let mut verdict = Verdict::Proceed;
        if let Some(bytes) = loading.unguarded.take() {
            loading.replaces_keys = own_keys > 0;
            let history = self.machine.stream().history();
            let own = Position { id: history.id().to_owned(), offset: history.offset() };
            let offer = self.standing.is_known().then_some(OfferedSnapshot {
                own: &own,
                own_keys,
                snapshot: &loading.position,
            });
            if world.is_watched {
                self.guard.mark_watched(world.now_ms);
            }
            self.guard.begin(offer, world.now_ms);
            verdict = match loading.repair_keys {
                Some(keys) => self.guard.decide_verdict(keys, world.now_ms),
                None => self.guard.feed(&bytes, world.now_ms).expect("a sound snapshot"),
            };
        }
        if verdict == Verdict::Proceed && loading.has_ended {
            verdict = self.guard.finish(world.now_ms).expect("a whole snapshot");
        }
        self.apply_guard_verdict(verdict, world);
    }

    fn apply_guard_verdict(&mut self, verdict: Verdict, world: &mut World) {
        if let Verdict::Decline { pause_ms } = verdict {
            assert!(!self.is_ordered, "node {} disobeys REPLICAOF", self.id);
            world.summary.refusals += u64::from(world.is_watched);
            self.drive_link(Event::Declined { pause_ms }, world);
        }
    }

    /// Checks that a watched replica gives up its keys for an empty, unrelated snapshot only on command.
    fn check_wipe_is_allowed(&self, world: &World) {
        let Some(loading) = self.upstream.as_ref().and_then(|upstream| upstream.loading.as_ref()) else { return };
        let Position { id, offset } = &loading.position;
        if world.is_watched && !self.is_ordered && !self.all().is_empty() && id != self.machine.stream().history().id()
        {
            let data = world.truth.at(id, *offset);
            assert!(data.is_none_or(|data| !data.is_empty()), "node {} is wiped by an empty primary", self.id);
        }
    }

    /// Drops the old data before the new is loaded, after which the node has no position.
    fn try_flush(&mut self, world: &mut World) {
        let Some(upstream) = &mut self.upstream else { return };
        let is_due = |loading: &&mut Loading| loading.flushes && (loading.has_ended || !loading.replaces_keys);
        if let Some(loading) = upstream.loading.as_mut().filter(is_due) {
            loading.flushes = false;
            upstream.link.resume = None;
            self.check_wipe_is_allowed(world);
            self.standing = PositionState::Dropped;
            self.history = None;
            self.data.iter_mut().for_each(State::clear);
            self.drive_primary(PrimaryEvent::NewHistory { id: crate::base::random::random_hex(), offset: 0 }, world);
        }
    }

    /// Schedules the swap to the new data, once it is fully loaded and no command is in flight.
    pub(super) fn try_install(&mut self, world: &mut World) {
        if !self.applier.is_idle() || self.standing.is_being_replaced() {
            return;
        }
        self.consult_guard(world);
        self.try_flush(world);
        let Some(loading) = self.upstream.as_mut().and_then(|upstream| upstream.loading.as_mut()) else { return };
        if !loading.has_ended || !loading.loader.is_drained() || loading.installs {
            return;
        }
        loading.installs = true;
        let summary = loading.loader.finish().expect("it was whole before");
        self.standing =
            PositionState::Replacing { position: Some(loading.position.clone()), database: summary.stream_database };
        if loading.repair_keys.is_some() {
            world.summary.repairs += 1;
            for ((old, new), blocks) in self.data.iter().zip(&mut loading.incoming).zip(&loading.stale_names) {
                let stale = names_in(if world.flaw == Some(Flaw::NoDeletions) { &[] } else { blocks });
                for (key, value) in old.iter().filter(|(key, _)| !stale.contains(&key.1)) {
                    new.entry(key.clone()).or_insert_with(|| value.clone());
                }
            }
        }
        self.replacement = Some((loading.attempt, std::mem::take(&mut loading.incoming)));
        self.check_wipe_is_allowed(world);
    }

    /// Resumes replication after the new data has been installed.
    pub(super) fn on_data_replaced(&mut self, attempt: u64, world: &mut World) {
        let (Position { id, offset }, database) = self.standing.finish_replacement().expect("it was asked for");
        if self.last_ack.as_ref().is_some_and(|(last, before)| *last == id && offset < *before) {
            // Only a snapshot from another, lagging replica can have a lower offset.
            let target = self.upstream.as_ref().map(|upstream| upstream.target);
            let is_awaited = self.upstream.as_mut().is_some_and(|upstream| upstream.loading_of(attempt).is_some());
            assert!(!is_awaited || world.truth.author(&id) != target, "{id} goes back to {offset}");
            self.last_ack = None;
        }
        self.history = Some(id.clone());
        self.stream = Stream::new(offset, database);
        self.applier.begin_at(offset);
        self.drive_primary(PrimaryEvent::NewHistory { id, offset }, world);
        self.check(&world.truth);
        let loading = self.upstream.as_mut().and_then(|upstream| upstream.loading.take());
        assert_eq!(loading.map(|loading| loading.attempt), Some(attempt), "a whole snapshot is never abandoned");
        self.drive_primary(PrimaryEvent::Upstream { up: true }, world);
        self.note_in_sync(world);
        self.drive_link(Event::Installed { held_to: None }, world);
        self.take_input(world);
        self.take_frames(world);
        self.change_role_after_load(world);
        self.on_applied(world);
    }

    // The stream

    fn feed(&mut self, mut bytes: &[u8], world: &mut World) {
        while !bytes.is_empty() && self.upstream.as_ref().is_some_and(Upstream::is_up) {
            if world.rng.below(2) == 0 {
                self.stream.feed(bytes);
                bytes = &[];
            } else {
                let (mut buffer, max) = self.stream.lend();
                let (now, rest) = bytes.split_at(bytes.len().min(max));
                buffer.extend_from_slice(now);
                self.stream.put_back(buffer);
                bytes = rest;
            }
            self.take_units(world);
        }
    }

    /// Resumes everything that waited for more of the stream to be applied.
    pub(super) fn on_applied(&mut self, world: &mut World) {
        self.try_cut(world);
        self.take_units(world);
        if self.applier.take_acknowledgement() {
            let applied = self.applier.applied_offset();
            self.drive_link(Event::Acknowledge { applied }, world);
        }
        self.try_install(world);
        self.try_promote(world);
    }

    fn take_units(&mut self, world: &mut World) {
        let is_up = self.upstream.as_ref().is_some_and(Upstream::is_up);
        if !is_up || self.awaits_cut() || self.role != Role::Replica {
            return;
        }
        let offset = self.stream.offset();
        let taken = self.applier.take(&mut self.stream);
        let mut consumed = Vec::new();
        self.stream.drain(|piece| consumed.extend_from_slice(piece));
        assert_eq!(self.stream.offset(), offset + consumed.len() as u64);
        while let Some(ready) = self.applier.ready.pop_front() {
            match ready {
                Ready::Stretch { stretch, .. } => {
                    let stretch = std::sync::Arc::new(stretch);
                    self.inbox.iter_mut().for_each(|inbox| inbox.push_back(Work::Stretch(stretch.clone())));
                }
                Ready::Notes(_) => {}
                Ready::Apply { bytes, .. } => {
                    assert!(self.alone.replace(bytes.concat()).is_none(), "one at a time runs alone")
                }
            }
        }
        if !consumed.is_empty() {
            let id = self.history.as_ref().expect("a stream belongs to a history");
            assert!(world.truth.has(id, offset, &consumed), "the stream of {id} differs after {offset}");
            self.drive_primary(PrimaryEvent::Stream(&consumed), world);
            let ours = self.machine.stream();
            assert_eq!((ours.history().id(), ours.offset()), (id_of(&self.history), self.stream.offset()));
        }
        if self.applier.take_acknowledgement() {
            let applied = self.applier.applied_offset();
            self.drive_link(Event::Acknowledge { applied }, world);
        }
        if let Err(error) = taken {
            assert!(matches!(error, FollowError::Unknown(_)), "{error}");
            self.drive_link(Event::Refused(&error.to_string()), world);
        }
    }

    /// Handles a connection that the peer or the network has closed.
    pub(super) fn upstream_ended(&mut self, id: u64, world: &mut World) {
        if self.upstream.as_ref().is_some_and(|upstream| upstream.wire == Some(id)) {
            self.drive_link(Event::Ended(Some("it was cut")), world);
        }
    }

    /// Completes or refuses a connection attempt.
    pub(super) fn on_connect_finished(&mut self, id: u64, world: &mut World) {
        let Some(wire) = world.wires.all.get_mut(&id) else { return };
        if matches!(wire.phase, Phase::Refused) {
            return self.drive_link(Event::ConnectFailed("refused"), world);
        }
        wire.phase = Phase::Handshake(Vec::new(), Default::default());
        self.drive_link(Event::Connected, world);
    }
}

fn id_of(history: &Option<String>) -> &str {
    history.as_deref().unwrap_or_default()
}
