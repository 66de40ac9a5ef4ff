//! Splits incoming bus bytes into messages and dispatches them.
//!
//! An unknown sender gets an answer to PING and can introduce itself with MEET. Its other messages are ignored.

use bytes::Bytes;
use tracing::{debug, warn};

use super::limits::MAX_CONTROL_FRAME_BYTES;
use super::node::Role;
use super::table::{Key, MYSELF};
use super::wire::{self, Body, Dialect, Header, Heartbeat, Packet, Payload, flag, kind};
use super::{Action, Cluster, Interruption, LinkId, Publication};

/// The value of DEBUG DROP-CLUSTER-PACKET-FILTER that drops every type.
const DROP_ALL: i64 = -2;

impl Cluster {
    pub(super) fn on_received(&mut self, id: LinkId, bytes: &[u8]) {
        let Some(link) = self.bus.links.get_mut(&id) else { return };
        link.received_ms = self.clock.now_ms;
        let mut buffer = std::mem::take(&mut link.input);
        if !buffer.is_empty() {
            buffer.extend_from_slice(bytes);
        }
        let mut rest = if buffer.is_empty() { bytes } else { &buffer };
        loop {
            let frame = match wire::frame_length(rest) {
                Ok(length) => length.and_then(|length| rest.split_off(..length)),
                Err(reason) => return self.reject(id, reason),
            };
            let Some(frame) = frame else { break };
            self.on_frame(id, frame);
            if rest.is_empty() || !self.bus.links.contains_key(&id) {
                return;
            }
        }
        let Some(link) = self.bus.links.get_mut(&id) else { return };
        if link.node.is_none() && rest.len() > MAX_CONTROL_FRAME_BYTES {
            return self.reject(id, "Overlong message of an unknown node");
        }
        link.input = if rest.len() == buffer.len() { buffer } else { rest.to_vec() };
        // Count a partial message as a sign of life, because a long message may take more than the node timeout to
        // arrive.
        if let Some(key) = self.identified_sender(id) {
            self.mark_seen(key);
        }
    }

    fn reject(&mut self, link: LinkId, reason: &str) {
        if let Some(ends) = self.bus.links.get(&link).and_then(|link| link.addresses) {
            warn!("{reason} received on the Cluster bus from {}", ends.peer_ip);
        }
        self.close(link);
    }

    /// Returns the node that has identified itself on the link.
    fn identified_sender(&self, link: LinkId) -> Option<Key> {
        let key = self.bus.links.get(&link)?.node?;
        (matches!(link, LinkId::Incoming(_)) || self.table[key].is_linked()).then_some(key)
    }

    fn mark_seen(&mut self, key: Key) {
        self.table[key].last_seen_ms = self.now();
        self.table[key].refused_since_ms = None;
    }

    fn on_frame(&mut self, link: LinkId, frame: &[u8]) {
        self.bus.stats.received.count(frame);
        if self
            .bus
            .drop_filter
            .is_some_and(|filter| filter == DROP_ALL || Some(filter) == wire::kind_of(frame).map(i64::from))
        {
            debug!("Dropping packet that matches debug drop filter");
            if self.bus.closes_on_drop {
                self.close(link);
            }
            return;
        }
        match wire::decode(frame) {
            None => self.reject(link, "Invalid packet"),
            Some(Packet::Ignored) => {}
            Some(Packet::Light(payload)) => {
                if let Some(sender) = self.identified_sender(link) {
                    self.mark_seen(sender);
                    self.deliver(payload);
                }
            }
            Some(Packet::Beat { kind, offset }) => self.on_short_heartbeat(link, kind, offset),
            Some(Packet::Full { header, body, is_compact }) => self.on_message(link, &header, &body, is_compact),
        }
    }

    fn deliver(&mut self, payload: Payload<'_>) {
        let (channel, message) = (Bytes::copy_from_slice(payload.channel), Bytes::copy_from_slice(payload.message));
        self.actions.push(Action::Deliver(Publication { is_sharded: payload.is_sharded, channel, message }));
    }

    fn on_short_heartbeat(&mut self, link: LinkId, kind: u16, offset: u64) {
        // A short heartbeat does not name its sender. If the link is not identified, close it, so that the peer
        // identifies itself on a new link.
        let Some(sender) = self.identified_sender(link) else { return self.close(link) };
        self.mark_seen(sender);
        self.table[sender].offset = offset;
        if kind == kind::PING {
            self.answer_short_heartbeat(link);
        } else if let LinkId::Outgoing(_) = link {
            self.on_pong(sender);
        }
    }

    fn on_message(&mut self, link: LinkId, header: &Header, body: &Body<'_>, is_compact: bool) {
        let linked = self.bus.links.get(&link).and_then(|link| link.node);
        let sender = match linked {
            Some(key) if self.table[key].role == Role::Handshake => self.finish_handshake(key, link, header),
            Some(key) if self.table[key].id != header.sender => return self.on_sender_mismatch(key, link, header),
            Some(key) => Some(key),
            None => self.table.find(&header.sender).filter(|key| *key != MYSELF),
        };
        let Some(sender) = sender else { return self.on_unknown_sender(link, header, body) };
        self.mark_seen(sender);
        self.table[sender].offset = header.offset;
        if header.current_epoch.max(header.config_epoch) > self.current_epoch {
            self.current_epoch = header.current_epoch.max(header.config_epoch);
            self.is_unsaved = true;
        }
        self.detect_contested_election(header, body);
        self.watch_for_pause(sender, header);
        self.watch_for_interruptions(sender, header, body);
        match body {
            Body::Heartbeat(kind, heartbeat) => self.on_heartbeat(link, sender, *kind, header, heartbeat, is_compact),
            Body::Fail(node) => self.on_fail(sender, node),
            Body::Publish(payload) => self.deliver(*payload),
            Body::VoteRequest => self.on_vote_request(link, sender, header),
            Body::Vote => self.on_vote(sender, header),
            Body::Update { node, epoch, slots } => self.on_update(node, *epoch, slots),
            Body::ManualFailover => self.on_manual_failover(sender),
        }
        if linked.is_none() {
            self.identify_link(link, sender);
        }
    }

    fn watch_for_interruptions(&mut self, sender: Key, header: &Header, body: &Body<'_>) {
        let node = &self.table[sender];
        if let (Body::VoteRequest, Some(primary)) = (body, header.primary.filter(|id| self.table.find(id).is_some())) {
            self.interruptions.insert(Interruption::Election(primary.to_string()));
        }
        if node.mark.zip(header.mark).is_some_and(|(known, mark)| known.incarnation != mark.incarnation) {
            self.interruptions.insert(Interruption::Restart(node.id.to_string()));
            self.on_restart(sender);
        }
    }

    fn on_unknown_sender(&mut self, link: LinkId, header: &Header, body: &Body<'_>) {
        let (LinkId::Incoming(_), Body::Heartbeat(kind @ (kind::PING | kind::MEET), heartbeat)) = (link, body) else {
            return;
        };
        self.learn_dialect(link, header.dialect(heartbeat));
        self.learn_own_ip(link, *kind);
        if *kind == kind::MEET && header.sender != self.myself().id {
            self.on_meet(link, header, heartbeat);
        }
        self.pong(link, Vec::new());
    }

    /// Records the protocol dialect of the link's peer. Returns whether that dialect is newer than the one assumed so
    /// far.
    fn learn_dialect(&mut self, link: LinkId, dialect: Dialect) -> bool {
        self.bus.links.get_mut(&link).is_some_and(|link| std::mem::replace(&mut link.dialect, dialect) < dialect)
    }

    fn on_heartbeat(
        &mut self,
        link: LinkId,
        sender: Key,
        kind: u16,
        header: &Header,
        heartbeat: &Heartbeat,
        is_compact: bool,
    ) {
        let dialect = header.dialect(heartbeat);
        let understands_more = self.learn_dialect(link, dialect);
        self.table[sender].dialect = dialect;
        self.learn_own_ip(link, kind);
        if !self.is_outdated(sender, header) {
            self.table[sender].mark = header.mark;
            self.learn_address(sender, link, header);
            // The first heartbeat on a link may lack extensions, because the sender does not know this node's dialect
            // yet.
            let is_complete = match dialect {
                Dialect::Redis70 => true,
                Dialect::Redis72 | Dialect::Valkey => heartbeat.shard.is_some(),
                Dialect::Basalt => is_compact,
            };
            let node = &mut self.table[sender];
            let no_failover = header.flags & flag::NO_FAILOVER != 0;
            if (is_complete && node.set_profile(&heartbeat.profile)) || node.no_failover != no_failover {
                node.no_failover = no_failover;
                self.record_persistent_change();
            }
            if is_complete && self.table[sender].secret != heartbeat.secret {
                self.table[sender].secret.clone_from(&heartbeat.secret);
                self.has_topology_changed = true;
            }
            self.learn_role_and_slots(link, sender, header, heartbeat);
        }
        self.learn_forgotten(sender, &heartbeat.forgotten);
        self.learn_gossip(Some(sender), &heartbeat.gossip);
        if kind != kind::PONG {
            self.answer_ping(link, header, heartbeat);
        } else if let LinkId::Outgoing(_) = link {
            let is_first_answer = !self.table[sender].is_linked();
            self.on_pong(sender);
            if understands_more {
                self.ping(sender, Vec::new());
            }
            if is_first_answer {
                self.repeat_vote_request(sender);
            }
        }
    }

    /// Returns whether this heartbeat was overtaken by a newer one from the same sender on the other link.
    fn is_outdated(&self, sender: Key, header: &Header) -> bool {
        let node = &self.table[sender];
        match (node.mark, header.mark) {
            (Some(known), Some(mark)) => {
                known.incarnation == mark.incarnation && (mark.revision.wrapping_sub(known.revision) as i32) < 0
            }
            (None, Some(_)) => false,
            // Redis and Valkey send no revision number. Only the harmful reordering can be detected: a promoted replica
            // appears to be a replica again.
            (_, None) => {
                let primary = header.primary.and_then(|id| self.table.find(&id));
                node.is_voter()
                    && header.config_epoch < node.config_epoch
                    && header.current_epoch <= node.config_epoch
                    && primary.is_some_and(|key| !self.table[key].is_voter())
            }
        }
    }
}
