//! The connections between members. Each member dials every other one on its client port, logs in as a replica would,
//! and sends `REPLCONF group-link`. After the reply, both sides send lines of [`Message`].
//!
//! Invariants
//! - A member sends on the link that it has dialled. Only a node that it does not dial, such as one that wants to join,
//!   is answered on that node's own link.
//! - Messages are dropped while a link is down or full. Beacons repeat everything.
//! - A link that has not worked for `group-timeout` is dialled again, which also looks the name up again.
//! - A *probe* is a further link that is closed after its greeting. There is at most one per member.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::acl::login::{LinkRequest, Login, Progress, describe_refusal};
use crate::config::{Config, PrimaryAddress};
use crate::control::Token;
use crate::control::replication::replica::link::{MEMBER_QUICK_RETRIES, MEMBER_RETRY_MS};
use crate::group::catalog::Note;
use crate::group::{Group, Message};
use crate::net::{Links, Target};
use crate::runtime::{Event, SocketId};
use crate::shard::{Handover, ShardIo};

/// The longest line, and the most unsent bytes. A beacon of seven members with the longest names takes 4 KiB.
pub const MAX_BUFFER_BYTES: usize = 256 << 10;
/// The most links from other nodes. A further one displaces the one that has been silent longest.
pub const MAX_INCOMING: usize = 64;
/// The delay before the next attempt after [`MEMBER_QUICK_RETRIES`] failures in a row.
const SLOW_RETRY_MS: u64 = 500;
/// The least time that a link gets to start working.
const MIN_PATIENCE_MS: u64 = 1000;

enum Stage {
    Waiting,
    /// Connecting and logging in.
    Greeting {
        socket: SocketId,
        login: Login,
    },
    Open(SocketId),
}

struct Outgoing {
    stage: Stage,
    /// When the stage began or the link last worked. While waiting, the time of the next attempt.
    time_ms: u64,
    failures: u32,
}

impl Outgoing {
    fn socket(&self) -> Option<SocketId> {
        match self.stage {
            Stage::Waiting => None,
            Stage::Greeting { socket, .. } | Stage::Open(socket) => Some(socket),
        }
    }
}

struct Incoming {
    /// The address under which the caller has reached this node. `None` if its greeting was refused.
    dialled_as: Option<String>,
    /// The caller's own address, once a beacon has named it.
    caller: Option<String>,
    heard_ms: u64,
}

pub(super) struct MemberLinks {
    links: Links,
    outgoing: BTreeMap<String, Outgoing>,
    incoming: HashMap<SocketId, Incoming>,
    /// The address of each probe, and its login.
    probes: HashMap<SocketId, (String, Login)>,
    /// The incomplete line of each open socket.
    input: HashMap<SocketId, Vec<u8>>,
    /// The catalog's notes that have arrived in this tick.
    notes: Vec<Note>,
}

/// Returns the options of a link to a member of any group.
pub(crate) fn member_target(config: &Config, address: PrimaryAddress) -> Target {
    Target {
        host: address.host,
        port: address.port,
        from: config.bind_source_addr.parse().ok(),
        keepalive: Duration::ZERO,
        max_unsent_bytes: MAX_BUFFER_BYTES,
        tls: config.replication_tls(),
    }
}

/// Connects to a member and greets it.
fn dial(links: &mut Links, io: &mut ShardIo, config: &Config, address: &str) -> Option<(SocketId, Login)> {
    let socket = links.open(io, member_target(config, PrimaryAddress::of_member(address)?));
    let (login, greeting) = Login::as_member(config, LinkRequest::Group { to: address });
    links.send(io, socket, &greeting);
    Some((socket, login))
}

impl MemberLinks {
    pub(super) fn new() -> MemberLinks {
        let links = Links::new(Token::GroupResolver);
        MemberLinks {
            links,
            outgoing: BTreeMap::new(),
            incoming: HashMap::new(),
            probes: HashMap::new(),
            input: HashMap::new(),
            notes: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn owns(&self, event: &Event<'_>) -> bool {
        event.is_readable(Token::GroupResolver) || event.socket().is_some_and(|socket| self.input.contains_key(&socket))
    }

    /// Dials the addresses that `machine` wants a link to, and ends the links that it does not want or that do not
    /// work.
    pub(super) fn maintain(&mut self, io: &mut ShardIo, config: &Config, machine: &mut Group, now_ms: u64) {
        self.links.check_timeouts(io, Instant::now());
        let patience_ms = config.group_timeout.max(MIN_PATIENCE_MS);
        let wanted = machine.addresses();
        let mut ended: Vec<SocketId> = Vec::new();
        self.outgoing.retain(|address, link| {
            let is_wanted = wanted.contains(&**address);
            ended.extend(link.socket().filter(|_| !is_wanted));
            is_wanted
        });
        ended.extend(
            self.incoming.extract_if(|_, link| now_ms > link.heard_ms + 3 * patience_ms).map(|(socket, _)| socket),
        );
        for address in wanted {
            let new = Outgoing { stage: Stage::Waiting, time_ms: now_ms, failures: 0 };
            let link = self.outgoing.entry(address.to_owned()).or_insert(new);
            let is_resolving = |socket| self.links.endpoints(socket).is_some_and(|ends| ends.peer.is_none());
            let is_due = match link.stage {
                Stage::Waiting => now_ms >= link.time_ms,
                Stage::Greeting { socket, .. } | Stage::Open(socket) => {
                    if is_resolving(socket) || matches!(link.stage, Stage::Open(_)) && machine.is_up(address) {
                        (link.time_ms, link.failures) = (now_ms, 0);
                    }
                    now_ms >= link.time_ms + patience_ms
                }
            };
            if is_due && let Some((socket, login)) = dial(&mut self.links, io, config, address) {
                ended.extend(link.socket());
                self.input.insert(socket, Vec::new());
                (link.stage, link.time_ms) = (Stage::Greeting { socket, login }, now_ms);
            }
        }
        ended.into_iter().for_each(|socket| self.close(io, socket));
        machine.set_dialled_as(self.incoming.values().filter_map(|link| link.dialled_as.as_deref()));
    }

    /// Tries a new link to each address, in place of the probes that are still open.
    pub(super) fn probe(&mut self, io: &mut ShardIo, config: &Config, addresses: BTreeSet<String>) {
        std::mem::take(&mut self.probes).into_keys().for_each(|socket| self.close(io, socket));
        for address in addresses {
            if let Some((socket, login)) = dial(&mut self.links, io, config, &address) {
                self.input.insert(socket, Vec::new());
                self.probes.insert(socket, (address, login));
            }
        }
    }

    /// Takes over a connection that has sent `REPLCONF group-link NAME to ADDRESS`, and answers that.
    pub(super) fn accept(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        machine: &Group,
        handover: Handover,
        now_ms: u64,
    ) {
        if self.incoming.len() >= MAX_INCOMING
            && let Some((&oldest, _)) = self.incoming.iter().min_by_key(|(_, link)| link.heard_ms)
        {
            self.close(io, oldest);
        }
        let word = |index| handover.request.args().get(index).escape_ascii().to_string();
        let (name, address) = (word(2), word(4));
        let verdict = machine.check_greeting(&name, &address);
        let socket = self.links.adopt(io, handover.connection, member_target(config, PrimaryAddress::unknown()));
        let reply = verdict.as_ref().map_or_else(|reason| format!("-ERR {reason}\r\n"), |()| "+OK\r\n".to_owned());
        self.links.send(io, socket, reply.as_bytes());
        io.start_receiving(socket);
        self.input.insert(socket, Vec::new());
        self.incoming
            .insert(socket, Incoming { dialled_as: verdict.ok().map(|()| address), caller: None, heard_ms: now_ms });
    }

    pub(super) fn send(&mut self, io: &mut ShardIo, address: &str, message: &Message) {
        let socket = match self.outgoing.get(address) {
            Some(link) => link.socket().filter(|_| matches!(link.stage, Stage::Open(_))),
            None => {
                let calls = self.incoming.iter().filter(|(_, link)| link.caller.as_deref() == Some(address));
                calls.max_by_key(|(_, link)| link.heard_ms).map(|(socket, _)| *socket)
            }
        };
        if let Some(socket) = socket {
            self.links.send(io, socket, message.encode().as_bytes());
        }
    }

    /// Returns an open link with `address`, whichever side has dialled it. The catalog must also reach a member that
    /// does not know this member's login yet.
    pub(super) fn either_link(&self, address: &str) -> Option<SocketId> {
        if let Some(Outgoing { stage: Stage::Open(socket), .. }) = self.outgoing.get(address) {
            return Some(*socket);
        }
        let calls = self.incoming.iter().filter(|(_, link)| link.caller.as_deref() == Some(address));
        calls.max_by_key(|(_, link)| link.heard_ms).map(|(socket, _)| *socket)
    }

    /// Returns whether the link had room for the note.
    pub(super) fn send_note(&mut self, io: &mut ShardIo, socket: SocketId, note: &Note) -> bool {
        self.links.send(io, socket, note.encode().as_bytes())
    }

    pub(super) fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// Handles an event for which [`MemberLinks::owns`] is true. Returns whether `machine` has got new input.
    pub(super) fn on_event(&mut self, io: &mut ShardIo, machine: &mut Group, event: Event<'_>, now_ms: u64) -> bool {
        let Some((socket, input)) = self.links.receive(io, event) else { return false };
        let result = input.and_then(|data| self.on_received(machine, socket, data, now_ms));
        if let Some((address, _)) = self.probes.get(&socket).filter(|(_, login)| !login.is_pending() || result.is_err())
        {
            machine.on_probed(address, result);
            self.close(io, socket);
            return true;
        }
        let Err(reason) = result else { return true };
        self.close(io, socket);
        if let Some((address, link)) = self.outgoing.iter_mut().find(|(_, link)| link.socket() == Some(socket)) {
            // A closed link is dialled again at once. If that is refused, the member is known to be down.
            let pause_ms = [0, MEMBER_RETRY_MS, SLOW_RETRY_MS]
                [usize::from(link.failures > 0) + usize::from(link.failures > MEMBER_QUICK_RETRIES)];
            if matches!(link.stage, Stage::Greeting { .. }) {
                machine.on_dialled(address, Err(reason));
            }
            *link = Outgoing {
                stage: Stage::Waiting,
                time_ms: now_ms + pause_ms,
                failures: link.failures.saturating_add(1),
            };
        }
        true
    }

    /// Handles the complete lines among the received bytes. The error is the reason for closing the link.
    fn on_received(&mut self, machine: &mut Group, socket: SocketId, data: &[u8], now_ms: u64) -> Result<(), String> {
        let Some(input) = self.input.get_mut(&socket) else { return Ok(()) };
        input.extend_from_slice(data);
        let whole = input.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        if input.len() - whole > MAX_BUFFER_BYTES {
            return Err("it sends a line that is too long".into());
        }
        let lines: Vec<u8> = input.drain(..whole).collect();
        String::from_utf8_lossy(&lines).lines().try_for_each(|line| self.on_line(machine, socket, line, now_ms))
    }

    fn on_line(&mut self, machine: &mut Group, socket: SocketId, line: &str, now_ms: u64) -> Result<(), String> {
        if let Some((address, link)) = self.outgoing.iter_mut().find(|(_, link)| link.socket() == Some(socket))
            && let Stage::Greeting { login, .. } = &mut link.stage
        {
            match login.on_reply(line) {
                Progress::Pending => {}
                Progress::Accepted => {
                    (link.stage, link.time_ms) = (Stage::Open(socket), now_ms);
                    machine.on_dialled(address, Ok(()));
                }
                Progress::Refused => return Err(describe_refusal(line)),
            }
            return Ok(());
        }
        if let Some((_, login)) = self.probes.get_mut(&socket) {
            return if login.on_reply(line) == Progress::Refused { Err(describe_refusal(line)) } else { Ok(()) };
        }
        let Some(message) = Message::decode(line) else {
            warn!("Group: a link is closed, because it has delivered a line that is no message.");
            return Err("it sends lines that are no messages".into());
        };
        if let Some(link) = self.incoming.get_mut(&socket) {
            link.dialled_as.as_ref().ok_or("its greeting was refused")?;
            link.heard_ms = now_ms;
            if let Message::Beacon { state, .. } = &message
                && link.caller.replace(state.address.clone()).is_none()
                && let Some(back @ Outgoing { stage: Stage::Waiting, .. }) = self.outgoing.get_mut(&state.address)
            {
                // The caller has just started, so do not wait for the next attempt.
                back.time_ms = now_ms;
            }
        }
        self.notes.extend(Note::decode(line));
        machine.on_message(message, now_ms);
        Ok(())
    }

    fn close(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.input.remove(&socket);
        self.incoming.remove(&socket);
        self.probes.remove(&socket);
        self.links.close(io, socket);
    }
}
