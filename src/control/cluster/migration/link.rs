//! The connection of one slot migration, and the handling of its input.

use std::time::Duration;

use super::Migrations;
use super::framing::Outgoing;
use super::task::{Side, Task};
use crate::acl::login::{Login, Progress};
use crate::base::transit::Transit;
use crate::cluster::migration::requests::SlotRequest;
use crate::cluster::migration::{Input, Phase, Protocol, Subcommand};
use crate::config::{Config, PrimaryAddress};
use crate::control::replication::frames::ACCEPTED;
use crate::net::{Links, Target};
use crate::resp::Out;
use crate::resp::reply::{self, Reply};
use crate::runtime::{Event, SocketId};
use crate::shard::ShardIo;
use crate::slots::Endpoint;

#[derive(Default)]
pub(super) struct Link {
    pub socket: Option<SocketId>,
    pub unsent: Vec<u8>,
    /// The spare capacity of `unsent`. Its content is counted with the stream for replicas.
    spare: Transit,
    /// Whether the peer has disconnected. Data received earlier is still processed.
    pub is_lost: bool,
    is_outgoing: bool,
    /// The bytes of a partly received reply, or of a Redis target's command.
    pub received: Vec<u8>,
    /// The number of bytes that have left `unsent`.
    sent: u64,
    login: Login,
    /// Set on a source whose target has accepted frames.
    frames: Option<Box<Outgoing>>,
}

impl Link {
    pub(super) fn accepted(socket: SocketId) -> Link {
        Link { socket: Some(socket), ..Link::default() }
    }

    pub(super) fn connect(links: &mut Links, io: &mut ShardIo, node: &Endpoint, config: &Config) -> Link {
        let port = if config.replication_tls().is_some() { node.tls_port } else { node.port };
        Link::dial(links, io, PrimaryAddress { host: node.ip.clone(), port }, config)
    }

    pub(super) fn dial(
        links: &mut Links,
        io: &mut ShardIo,
        PrimaryAddress { host, port }: PrimaryAddress,
        config: &Config,
    ) -> Link {
        let target = Target {
            host,
            port,
            from: config.bind_source_addr.parse().ok(),
            keepalive: Duration::from_secs(config.repl_timeout.into()),
            // `Links` needs no limit, because outgoing data waits in `unsent`, whose size the migration task limits.
            max_unsent_bytes: usize::MAX,
            tls: config.replication_tls(),
        };
        Link { socket: Some(links.open(io, target)), is_outgoing: true, ..Link::default() }
    }

    /// Makes a new link begin with a login and its commands.
    pub(super) fn with_login(self, (login, unsent): (Login, Vec<u8>)) -> Link {
        Link { login, unsent, ..self }
    }

    /// Returns the number of bytes written to the link, sent or not.
    pub(super) fn written(&self) -> u64 {
        self.sent + self.unsent.len() as u64
    }

    /// Starts or stops reading from a connected link.
    pub(super) fn set_receiving(&self, io: &mut ShardIo, receives: bool) {
        match self.socket.filter(|_| !self.is_lost) {
            Some(socket) if receives => io.start_receiving(socket),
            Some(socket) => io.stop_receiving(socket),
            None => {}
        }
    }

    /// Starts sending the unsent bytes. Returns whether a send has begun.
    pub(super) fn flush(&mut self, links: &mut Links, io: &mut ShardIo) -> bool {
        let Some(socket) =
            self.socket.filter(|socket| !self.unsent.is_empty() && !self.is_lost && !io.is_sending(*socket))
        else {
            self.spare.set(self.unsent.capacity() - self.unsent.len());
            return false;
        };
        let bytes = std::mem::take(&mut self.unsent);
        self.spare.set(0);
        self.sent += bytes.len() as u64;
        if self.is_outgoing {
            self.is_lost = !links.send(io, socket, &bytes);
        } else {
            io.send(socket, Out::from(bytes));
        }
        true
    }

    /// Starts sending the unsent bytes, in frames if the peer has accepted those. Returns whether a send has begun.
    pub(super) fn flush_framed(&mut self, migrations: &mut Migrations, io: &mut ShardIo, compresses: bool) -> bool {
        let (Some(frames), Some(socket)) = (&mut self.frames, self.socket) else {
            return self.flush(&mut migrations.links, io);
        };
        let sends = (frames.has_output() || !self.unsent.is_empty()) && !self.is_lost && !io.is_sending(socket);
        if sends {
            let bytes = frames.next_send(&mut self.unsent, compresses, &mut migrations.counters);
            self.is_lost = !migrations.links.send(io, socket, &bytes);
        }
        self.spare.set(self.unsent.capacity() - self.unsent.len());
        sends
    }

    pub(super) fn close(&mut self, links: &mut Links, io: &mut ShardIo) {
        if let Some(socket) = std::mem::take(self).socket {
            links.close(io, socket);
        }
    }
}

impl Task {
    pub(super) fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>, now_ms: u64) {
        let is_main = event.socket() == self.link.socket;
        match event {
            Event::Connected { socket, error: None } => io.start_receiving(socket),
            Event::Connected { error: Some(error), .. } => {
                self.job.handle(
                    Input::Fail(format!("Unable to connect to {} node: {error}", self.job.peer_role())),
                    now_ms,
                );
            }
            Event::Received { data, .. } if self.job.protocol == Protocol::Redis => {
                if let Err(message) = self.receive_on_channel(is_main, data, now_ms) {
                    self.job.handle(Input::Fail(message), now_ms);
                }
            }
            // A Redis target sends nothing during the snapshot. That it reads is its sign of life.
            Event::Sent { .. } | Event::SentPart { .. } if !is_main && self.job.phase() == Phase::Snapshotting => {
                self.job.last_received_ms = now_ms;
            }
            Event::Received { data, .. } => {
                self.job.last_received_ms = now_ms;
                match &mut self.side {
                    Side::Import(import) => import.receive(data),
                    Side::Copied => {}
                    Side::Export(_) | Side::Invitation(_) => self.read_replies(data, now_ms),
                }
            }
            Event::Ended { .. } | Event::SendFailed { .. } if is_main => self.link.is_lost = true,
            Event::Ended { .. } | Event::SendFailed { .. } => self.snapshot_link.is_lost = true,
            // Other events need no handling: `drive_task` continues sending and receiving at the end of the tick.
            _ => {}
        }
    }

    /// Parses data from an outgoing link as replies. The SYNCSLOTS commands that the target node sends are parsed as
    /// array replies.
    fn read_replies(&mut self, data: &[u8], now_ms: u64) {
        self.link.received.extend_from_slice(data);
        let mut at = 0;
        while let Some(parsed) = reply::parse(&self.link.received[at..]).transpose() {
            let Ok((reply, length)) = parsed else {
                self.link.is_lost = true;
                break;
            };
            at += length;
            if let Some(input) = self.interpret_reply(&reply) {
                self.job.handle(input, now_ms);
            }
        }
        self.link.received.drain(..at);
    }

    fn interpret_reply(&mut self, reply: &Reply) -> Option<Input<'static>> {
        let login = &mut self.link.login;
        match reply {
            Reply::Error(error) if login.is_pending() => match login.on_error(error) {
                Progress::Refused => self.on_refusal(error).map(Input::Fail),
                Progress::Pending | Progress::Accepted => None,
            },
            // Any status is a success, because a target that accepts frames answers with its own.
            Reply::Simple(_) if login.is_pending() => {
                if login.on_success() != Progress::Accepted || !matches!(self.side, Side::Export(_)) {
                    return None;
                }
                self.link.frames = (reply.text() == ACCEPTED.strip_prefix('+')).then(Box::default);
                Some(Input::Established)
            }
            Reply::Array(words) if !login.is_pending() => {
                Some(Input::Received(words.get(2).and_then(|word| Subcommand::parse(word.text()?.as_bytes()))))
            }
            _ => Some(Input::Fail(format!("Unexpected reply from {} node", self.job.peer_role()))),
        }
    }

    /// Returns why the job fails after a refused login, or `None` if it has sent another request instead.
    fn on_refusal(&mut self, error: &str) -> Option<String> {
        let peer = self.job.peer_role();
        if !self.link.login.awaits_last_reply() {
            return Some(format!("Failed to AUTH to {peer} node: -{error}"));
        }
        if matches!(self.side, Side::Invitation(SlotRequest::Export))
            && (error.starts_with("ERR syntax") || error.starts_with("NOPERM"))
        {
            self.side = Side::Invitation(SlotRequest::Fallback);
            SlotRequest::Fallback.write(&mut self.link.unsent, &self.job);
            return None;
        }
        let hint = if error.contains("internal") {
            " (to move slots to Redis, send CLUSTER MIGRATION IMPORT to the target)"
        } else if error.starts_with("ERR unknown subcommand") {
            " (atomic slot migration needs Basalt, Valkey 9 or Redis 8.4 on both sides)"
        } else {
            ""
        };
        Some(format!("Received error during handshake to {peer}: -{error}{hint}"))
    }
}
