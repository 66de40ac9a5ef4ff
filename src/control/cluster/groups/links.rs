//! The connections between the nodes of a cluster of groups. A node dials another on its client port when it has
//! something to send, logs in as a replica would, and sends `REPLCONF cluster-link`.
//!
//! The caller then sends lines of [`Message`], and published messages: a line `publish CLUSTER SHARDED CHANNEL-BYTES
//! MESSAGE-BYTES` followed by those bytes. The other side only confirms that it reads, with an empty line.
//!
//! Invariants
//! - Messages count only on a link on which the sender has logged in.
//! - A node refuses a link that is meant for another. A cached name can lead to the next holder of an IP address.
//! - Messages are dropped while a link is down or full. Heartbeats repair the gossip.
//! - Published messages have links of their own, so that they cannot delay a transfer or a heartbeat.
//! - A line that this version does not know is skipped.

use std::collections::HashMap;
use std::mem;
use std::time::Instant;

use bytes::Bytes;
use tracing::warn;

use crate::acl::login::{LinkRequest, Login, Progress, describe_refusal};
use crate::base::clock;
use crate::base::transit::{self, Transit};
use crate::cluster::Publication;
use crate::cluster::groups::{GroupCluster, MAX_GROUPS, Message, SILENCE_MS};
use crate::config::{Config, PrimaryAddress};
use crate::control::Token;
use crate::control::cluster::MAX_BUS_LINKS;
use crate::control::group::{MAX_BUFFER_BYTES, member_target};
use crate::net::{Links, Target};
use crate::observe::cluster_groups::Traffic;
use crate::resp::parser::MAX_BULK_BYTES;
use crate::runtime::{Event, SocketId};
use crate::shard::{Handover, ShardIo};

/// A link with more unsent bytes is closed, unless `cluster-link-sendbuf-limit` sets another limit.
pub const MAX_UNSENT_BYTES: usize = 64 << 20;
/// Two links to each node of the largest cluster with groups of five. Messages for further nodes are dropped.
const MAX_OUTGOING: usize = 2 * 5 * MAX_GROUPS;
/// The longest delay of a confirmation.
const CONFIRM_MS: u64 = 1200;
/// A link is closed when gossip has been unconfirmed for this long. TCP alone can take minutes after a partition.
const CONFIRM_TIMEOUT_MS: u64 = SILENCE_MS - 1000;
/// The limit for unconfirmed published messages. Nothing repairs their loss, so their link outlasts a stall of either node.
/// It leaves time to confirm TCP's sixth retransmission. A node that has exceeded it is redialled as for gossip.
pub const PUBLICATION_TIMEOUT_MS: u64 = 15_000;
/// The caller closes a link that it has not used for this long. The other side waits twice as long.
const IDLE_MS: u64 = 60_000;
/// The least time between two attempts to connect.
const REDIAL_MS: u64 = 100;
/// The recipient in a greeting that every node accepts.
const ANY_NODE: &str = "*";

/// The far end of a link that this node dials.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Destination {
    address: String,
    is_for_publications: bool,
}

#[derive(Default)]
struct Outgoing {
    socket: Option<SocketId>,
    login: Login,
    /// The output that waits for the end of the login.
    waiting: Vec<u8>,
    dial_at_ms: u64,
    used_ms: u64,
    unconfirmed_since_ms: Option<u64>,
    /// Whether the node has not answered since a link to it timed out.
    is_silent: bool,
    /// The node's reason for refusing the last greeting.
    refusal: Option<String>,
}

#[derive(Default)]
struct Connection {
    /// `None` for a link from another node.
    dialled: Option<Destination>,
    input: Vec<u8>,
    heard_ms: u64,
    confirm_at_ms: Option<u64>,
}

pub(super) struct NodeLinks {
    links: Links,
    outgoing: HashMap<Destination, Outgoing>,
    connections: HashMap<SocketId, Connection>,
    publications: Vec<Publication>,
    buffers: Transit,
    /// What this node has sent, and received.
    pub traffic: [Traffic; 2],
}

/// [`NodeLinks`] limits the unsent bytes itself, so that one message may be larger than the limit.
fn target(config: &Config, address: PrimaryAddress) -> Target {
    Target { max_unsent_bytes: usize::MAX, ..member_target(config, address) }
}

impl NodeLinks {
    pub(super) fn new() -> NodeLinks {
        NodeLinks {
            links: Links::new(Token::BusResolver),
            outgoing: HashMap::new(),
            connections: HashMap::new(),
            publications: Vec::new(),
            buffers: Transit::default(),
            traffic: Default::default(),
        }
    }

    pub(super) fn owns(&self, event: &Event<'_>) -> bool {
        event.is_readable(Token::BusResolver)
            || event.socket().is_some_and(|socket| self.connections.contains_key(&socket))
    }

    /// Returns the number of links, and the bytes in their buffers.
    pub(super) fn usage(&self) -> (usize, usize) {
        let open = self.connections.iter().map(|(socket, it)| self.links.pending_bytes(*socket) + it.input.len());
        (self.connections.len(), open.chain(self.outgoing.values().map(|link| link.waiting.len())).sum())
    }

    /// Returns a sentence about a node that is up but refuses this node's link, or an empty string.
    pub(super) fn problem(&self) -> String {
        let recent = self.outgoing.iter().filter(|(_, link)| clock::lease_ms() < link.used_ms + SILENCE_MS);
        let refused = recent.filter_map(|(to, link)| Some((&to.address, link.refusal.as_ref()?))).min();
        refused.map(|(address, refusal)| format!("{address} refuses this node: {refusal}.")).unwrap_or_default()
    }

    pub(super) fn take_publications(&mut self) -> Vec<Publication> {
        mem::take(&mut self.publications)
    }

    pub(super) fn send(&mut self, io: &mut ShardIo, config: &Config, address: &str, message: &Message) {
        let line = message.encode();
        self.traffic[0].gossip.add(line.len());
        let recipient = if message.is_application() { ANY_NODE } else { address };
        let to = Destination { address: address.to_owned(), is_for_publications: false };
        self.write(io, config, &to, recipient, line.as_bytes());
    }

    /// Sends sharded messages to the other members, and all others to every node.
    pub(super) fn publish(&mut self, io: &mut ShardIo, config: &Config, machine: &GroupCluster, all: &[Publication]) {
        for run in all.chunk_by(|a, b| a.is_sharded == b.is_sharded) {
            let (mut bytes, audience) = (Vec::new(), machine.audience(!run[0].is_sharded));
            for Publication { is_sharded, channel, message } in run {
                let (cluster, is_sharded) = (machine.cluster_id(), u8::from(*is_sharded));
                let line = format!("publish {cluster} {is_sharded} {} {}\n", channel.len(), message.len());
                [line.as_bytes(), channel, message].iter().for_each(|part| bytes.extend_from_slice(part));
            }
            self.traffic[0].publications.messages += (run.len() * audience.len()) as u64;
            self.traffic[0].publications.bytes += (bytes.len() * audience.len()) as u64;
            for address in audience {
                let to = Destination { address: address.clone(), is_for_publications: true };
                self.write(io, config, &to, address, &bytes);
            }
        }
        self.buffers.set(self.usage().1);
    }

    fn write(&mut self, io: &mut ShardIo, config: &Config, to: &Destination, recipient: &str, bytes: &[u8]) {
        let (address, now_ms) = (&to.address, clock::lease_ms());
        if self.outgoing.len() >= MAX_OUTGOING && !self.outgoing.contains_key(to) {
            return;
        }
        let link = self.outgoing.entry(to.clone()).or_default();
        link.used_ms = now_ms;
        if link.socket.is_none()
            && now_ms >= link.dial_at_ms
            && let Some(node) = PrimaryAddress::of_member(address)
        {
            let socket = self.links.open(io, target(config, node));
            let (login, greeting) = Login::as_member(config, LinkRequest::Cluster { to: recipient });
            self.links.send(io, socket, &greeting);
            link.socket = Some(socket);
            link.login = login;
            link.dial_at_ms = now_ms + REDIAL_MS;
            self.connections.insert(socket, Connection { dialled: Some(to.clone()), ..Connection::default() });
        }
        let Some(socket) = link.socket else { return };
        link.unconfirmed_since_ms.get_or_insert(now_ms);
        let unsent = link.waiting.len() + self.links.pending_bytes(socket);
        let limit =
            Some(config.cluster_link_sendbuf_limit).filter(|limit| *limit > 0).unwrap_or(MAX_UNSENT_BYTES as u64);
        if unsent as u64 > limit || !transit::may_queue(unsent) {
            warn!("Cluster: the link to {address} is closed, because {unsent} bytes are waiting for it.");
            self.close(io, socket);
        } else if link.login.is_pending() {
            link.waiting.extend_from_slice(bytes);
        } else {
            self.links.send(io, socket, bytes);
        }
    }

    /// Takes over a connection that has sent its greeting. At the limit it displaces the one that is silent longest.
    pub(super) fn accept(&mut self, io: &mut ShardIo, config: &Config, own_address: &str, handover: Handover) {
        let incoming = self.connections.iter().filter(|(_, connection)| connection.dialled.is_none());
        if self.connections.len() >= MAX_BUS_LINKS
            && let Some((&oldest, _)) = incoming.min_by_key(|(_, connection)| connection.heard_ms)
        {
            self.close(io, oldest);
        }
        let reply = match handover.request.args().get(4) {
            recipient if [own_address, ANY_NODE].map(str::as_bytes).contains(&recipient) => "+OK\r\n".to_owned(),
            recipient => format!("-ERR this node is not known as {}\r\n", recipient.escape_ascii()),
        };
        let socket = self.links.adopt(io, handover.connection, member_target(config, PrimaryAddress::unknown()));
        self.links.send(io, socket, reply.as_bytes());
        io.start_receiving(socket);
        self.connections.insert(socket, Connection { heard_ms: clock::lease_ms(), ..Connection::default() });
    }

    /// Sends the confirmations that are due, and closes the links that are stuck or idle.
    pub(super) fn close_stalled(&mut self, io: &mut ShardIo, machine: &mut GroupCluster, now_ms: u64) {
        self.links.check_timeouts(io, Instant::now());
        let mut ended = Vec::new();
        for (socket, connection) in self.connections.iter_mut().filter(|(_, connection)| connection.dialled.is_none()) {
            if connection.confirm_at_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
                self.links.send(io, *socket, b"\n");
            }
            ended.extend((now_ms >= connection.heard_ms + 2 * IDLE_MS).then_some(*socket));
        }
        self.outgoing.retain(|Destination { address, is_for_publications }, link| {
            let is_idle = now_ms >= link.used_ms + IDLE_MS;
            let is_patient = *is_for_publications && !link.is_silent;
            let timeout_ms = if is_patient { PUBLICATION_TIMEOUT_MS } else { CONFIRM_TIMEOUT_MS };
            let is_stuck = link.unconfirmed_since_ms.is_some_and(|since_ms| now_ms >= since_ms + timeout_ms);
            link.is_silent |= is_stuck;
            if is_stuck && is_patient {
                warn!("Cluster: {address} has not answered for {timeout_ms} ms, and may miss published messages.");
            } else if is_stuck {
                machine.on_unreachable(address, "it does not answer");
            }
            ended.extend(link.socket.filter(|_| is_idle || is_stuck));
            !is_idle
        });
        ended.into_iter().for_each(|socket| drop(self.close(io, socket)));
        self.buffers.set(self.usage().1);
    }

    /// Handles an event for which [`NodeLinks::owns`] is true. Returns whether `machine` has got new input.
    pub(super) fn on_event(&mut self, io: &mut ShardIo, machine: &mut GroupCluster, event: Event<'_>) -> bool {
        let messages = self.traffic[1].gossip.messages;
        let Some((socket, input)) = self.links.receive(io, event) else { return false };
        let result = input.and_then(|data| self.on_received(io, machine, socket, data));
        let Err(reason) = result else { return self.traffic[1].gossip.messages != messages };
        self.close(io, socket).inspect(|address| machine.on_unreachable(address, &reason));
        true
    }

    /// The error is the reason for closing the link.
    fn on_received(
        &mut self,
        io: &mut ShardIo,
        machine: &mut GroupCluster,
        socket: SocketId,
        data: &[u8],
    ) -> Result<(), String> {
        let Some(connection) = self.connections.get_mut(&socket) else { return Ok(()) };
        connection.heard_ms = clock::lease_ms();
        connection.confirm_at_ms.get_or_insert(connection.heard_ms + CONFIRM_MS);
        connection.input.extend_from_slice(data);
        let mut rest = &connection.input[..];
        while let Some((frame, length)) = Frame::parse(rest)? {
            rest = &rest[length..];
            match (frame, &connection.dialled) {
                (Frame::Line(line), Some(to)) => {
                    if let Some(link) = self.outgoing.get_mut(to) {
                        self.links.send(io, socket, &link.on_reply(&to.address, line)?);
                    }
                }
                (Frame::Publication(..), Some(_)) => return Err("it sends messages on the wrong link".into()),
                (Frame::Line(line), None) => {
                    self.traffic[1].gossip.add(length);
                    Message::decode(line).into_iter().for_each(|message| machine.on_message(message));
                }
                (Frame::Publication(cluster, publication), None) => {
                    self.traffic[1].publications.add(length);
                    self.publications.extend((cluster == machine.cluster_id()).then_some(publication));
                }
            }
        }
        if rest.len() > MAX_BUFFER_BYTES && (connection.dialled.is_some() || !transit::may_queue(rest.len())) {
            return Err("it sends a message that is too large".into());
        }
        if rest.len() < connection.input.len() {
            connection.input = rest.to_vec();
        }
        Ok(())
    }

    /// Closes a link. Returns its address if this node has dialled it.
    fn close(&mut self, io: &mut ShardIo, socket: SocketId) -> Option<String> {
        self.links.close(io, socket);
        let to = self.connections.remove(&socket)?.dialled?;
        let link = self.outgoing.get_mut(&to)?;
        (link.socket, link.waiting, link.unconfirmed_since_ms) = (None, Vec::new(), None);
        Some(to.address)
    }
}

impl Outgoing {
    /// Handles a reply to the greeting, or a confirmation. Returns the output that may be sent now.
    fn on_reply(&mut self, address: &str, line: &str) -> Result<Vec<u8>, String> {
        self.is_silent = false;
        if !self.login.is_pending() {
            self.unconfirmed_since_ms = None;
        } else if self.login.on_reply(line) == Progress::Refused {
            let refusal = match line.contains("Unrecognized REPLCONF option") {
                true => "it lacks 'cluster-enabled yes' or a 'group' directive".to_owned(),
                false => describe_refusal(line),
            };
            if self.refusal.replace(refusal.clone()).is_none() {
                warn!("Cluster: {address} refuses this node: {refusal}.");
            }
            return Err(refusal);
        }
        if self.login.is_pending() {
            return Ok(Vec::new());
        }
        self.refusal = None;
        Ok(mem::take(&mut self.waiting))
    }
}

pub(in crate::control) enum Frame<'a> {
    Line(&'a str),
    /// A published message, with the ID of the sender's cluster.
    Publication(u64, Publication),
}

impl Frame<'_> {
    /// Returns the first frame and its length, if it is complete.
    pub(in crate::control) fn parse(input: &[u8]) -> Result<Option<(Frame<'_>, usize)>, &'static str> {
        const MALFORMED: &str = "it does not speak Basalt's protocol";
        let Some(end) = input.iter().take(MAX_BUFFER_BYTES).position(|byte| *byte == b'\n') else {
            return if input.len() < MAX_BUFFER_BYTES { Ok(None) } else { Err(MALFORMED) };
        };
        let line = str::from_utf8(&input[..end]).map_err(|_| MALFORMED)?.trim_end();
        let Some(numbers) = line.strip_prefix("publish ") else { return Ok(Some((Frame::Line(line), end + 1))) };
        let mut numbers = numbers.split(' ').map(|word| word.parse::<u64>().ok());
        let mut next = |max: u64| numbers.next().flatten().filter(|number| *number <= max).ok_or(MALFORMED);
        let (cluster, is_sharded) = (next(u64::MAX)?, next(1)? == 1);
        let (channel_bytes, message_bytes) = (next(MAX_BULK_BYTES)? as usize, next(MAX_BULK_BYTES)? as usize);
        let Some(body) = input[end + 1..].get(..channel_bytes + message_bytes) else { return Ok(None) };
        let mut message = Bytes::copy_from_slice(body);
        let publication = Publication { is_sharded, channel: message.split_to(channel_bytes), message };
        Ok(Some((Frame::Publication(cluster, publication), end + 1 + body.len())))
    }
}
