//! The links of forwarded clients to the primary: one per client.
//!
//! The member logs in as for its other links, and asks for the client's session with `REPLCONF group-session`
//! (`shard/server/group.rs`).

use std::sync::Arc;
use std::time::Instant;

use tracing::{debug, warn};

use super::PrimaryView;
use super::places::parse_cursor;
use crate::acl::login::{LinkRequest, Login};
use crate::acl::member::user_digest;
use crate::base::shrinking::Map;
use crate::base::transit;
use crate::config::PrimaryAddress;
use crate::net::{Links, Target};
use crate::resp::{Proto, Writer};
use crate::runtime::{Event, SocketId};
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::{Link, Owed, Stage, UNEXPECTED_REPLY, Upstream};
use crate::shard::push::tracking::{Invalidator, Tracking};
use crate::shard::{Env, Shard, ShardIo, Token};

pub(crate) struct ClientLinks {
    net: Links,
    /// The client of each link.
    clients: Map<SocketId, SocketId>,
    /// Held while there are links, so that an exit waits for their clients.
    token: Option<Arc<()>>,
    /// The start of the last window in which a refusal was logged.
    warned_ms: u64,
}

impl Default for ClientLinks {
    fn default() -> ClientLinks {
        ClientLinks { net: Links::new(Token::PrimaryResolver), clients: Map::default(), token: None, warned_ms: 0 }
    }
}

impl ClientLinks {
    #[inline]
    pub(crate) fn owns(&self, event: &Event<'_>) -> bool {
        !self.clients.is_empty() && event.socket().is_some_and(|socket| self.clients.contains_key(&socket))
    }

    pub(super) fn check_timeouts(&mut self, io: &mut ShardIo) {
        self.net.check_timeouts(io, Instant::now());
    }

    /// Dials the primary for a client. Returns `None` if the client has lost its user.
    pub(super) fn open(&mut self, env: &Env, io: &mut ShardIo, client: &mut Client, view: &PrimaryView) -> Option<()> {
        let member = view.primary.as_ref()?;
        let PrimaryAddress { host, port } = PrimaryAddress::of_member(member)?;
        let user = client.session.user()?;
        let session: [&str; 7] = [
            &client.address(),
            user.name(),
            &user_digest(user),
            &client.session.database.to_string(),
            if client.session.proto == Proto::Resp3 { "3" } else { "2" },
            if client.session.no_touch { "no-touch" } else { "touch" },
            &view.own_id.to_string(),
        ];
        let (login, greeting) = Login::as_member(&env.config, LinkRequest::Session(session));
        let upstream = client.upstream.as_mut()?;
        let target = Target {
            host,
            port,
            from: env.config.bind_source_addr.parse().ok(),
            keepalive: env.config.keepalive(),
            // `Upstream::is_full` is the limit.
            max_unsent_bytes: usize::MAX,
            tls: env.config.replication_tls(),
        };
        let socket = self.net.open(io, target);
        self.net.send(io, socket, &greeting);
        self.clients.insert(socket, client.socket);
        self.token.get_or_insert_with(|| env.shared.clients.forwarding.clone());
        upstream.stage = Stage::Greeting { link: Link { socket, member: member.to_owned() }, login };
        Some(())
    }

    /// See [`Advance::Exchange`](super::machine::Advance::Exchange).
    pub(super) fn exchange(&mut self, io: &mut ShardIo, client: &mut Client, is_last: bool, reads: bool) {
        let Some(Upstream { stage: Stage::Open(link), unsent, .. }) = client.upstream.as_deref_mut() else { return };
        self.net.send(io, link.socket, &std::mem::take(unsent));
        if is_last && self.net.pending_bytes(link.socket) == 0 {
            // If this fails, the next check of the client repeats it.
            io.end_output(link.socket);
        }
        if reads { io.start_receiving(link.socket) } else { io.stop_receiving(link.socket) }
    }

    /// Closes a client's link, and returns what is left of its session.
    #[inline]
    pub(crate) fn close(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Box<Upstream>> {
        let upstream = client.upstream.take()?;
        if let Some(link) = upstream.stage.link() {
            self.clients.remove(&link.socket);
            self.token.take_if(|_| self.clients.is_empty());
            self.net.close(io, link.socket);
        }
        Some(upstream)
    }
}

/// Passes the complete replies in a link's input to its client. The error is the reason for closing both.
fn deliver(clients: &mut ClientTable, client: &mut Client, upstream: &mut Upstream) -> Result<(), String> {
    let proto = client.session.proto;
    let input = std::mem::take(&mut upstream.input);
    let mut at = 0;
    while let Some(length) = upstream.framer.next(&input[at..]).map_err(|_| UNEXPECTED_REPLY)? {
        let reply = &input[at..at + length];
        at += length;
        match upstream.take_reply(reply)? {
            Owed::Deliver => clients.write(client, |out| Writer::new(out, proto).raw(reply)),
            Owed::Scan => {
                clients.write(client, |out| Writer::new(out, proto).raw(reply));
                let cursor = reply.split(|byte| *byte == b'\n').nth(2).and_then(parse_cursor);
                upstream.note_scan_reply(cursor);
            }
            Owed::Discard => {}
            Owed::Select { database, is_muted } => {
                if matches!(reply, [b'+', ..] | [b'*', b'0'..=b'9', ..]) {
                    client.session.database = database;
                }
                if !is_muted {
                    clients.write(client, |out| Writer::new(out, proto).raw(reply));
                }
            }
            Owed::NullArray if reply == b"+OK\r\n" => clients.write(client, |out| Writer::new(out, proto).null_array()),
            Owed::Setup if reply == b"+OK\r\n" => {}
            Owed::NullArray | Owed::Setup => return Err(UNEXPECTED_REPLY.into()),
        }
    }
    upstream.input = if at > 0 { input[at..].to_vec() } else { input };
    Ok(())
}

impl Shard {
    #[cold]
    pub(in crate::shard) fn on_client_link_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let links = &mut self.failover.links;
        let socket = event.socket().and_then(|link| links.clients.get(&link).copied());
        let received = links.net.receive(io, event);
        let Some(socket) = socket else { return };
        self.failover.mark_due(socket);
        let Some((_, received)) = received else { return };
        let outcome = self.with_connection(socket, |shard, connection| {
            on_replies(&shard.env, &mut shard.clients, &mut shard.tracking, connection, received?)
        });
        if let Some(Err(reason)) = outcome {
            let began_ms = self.failover.view.window.began_ms;
            if reason.starts_with('-') && std::mem::replace(&mut self.failover.links.warned_ms, began_ms) != began_ms {
                warn!("Group: clients are closed, because the new primary refuses their sessions: {reason}");
            }
            debug!("The link of a forwarded client has ended: {reason}");
            if let Some(Connection { client, .. }) = self.clients.get_mut(socket) {
                self.failover.links.close(io, client);
                self.failover.dismiss(client);
            }
        }
    }
}

fn on_replies(
    env: &Env,
    clients: &mut ClientTable,
    tracking: &mut Tracking,
    Connection { client, .. }: &mut Connection,
    data: &[u8],
) -> Result<(), String> {
    let Some(mut upstream) = client.upstream.take() else { return Ok(()) };
    let owed_before = upstream.owed.len();
    let bytes = upstream.input.len() + data.len();
    // The buffer doubles, and is copied to the client's output.
    if bytes > upstream.input.capacity() && !transit::may_extend_reply(3 * bytes) {
        client.upstream = Some(upstream);
        return Err("no memory for a reply".into());
    }
    upstream.input.extend_from_slice(data);
    let outcome = deliver(clients, client, &mut upstream);
    let owed = upstream.owed.len();
    let is_tracked = upstream.is_tracked;
    client.upstream = Some(upstream);
    if owed == owed_before {
        return outcome;
    }
    client.traffic.active_ms = env.now.steady_ms;
    if !is_tracked {
        // Neither node tracks these reads, so the client must not keep their results.
        Invalidator { tracking, env, clients }.invalidate_cache_of(client);
    }
    clients.mark_for_flush(client);
    if owed == 0 {
        clients.resume(&env.commands, client, PauseReason::BLOCKED);
        clients.resume(&env.commands, client, PauseReason::SUCCESSOR);
    }
    outcome
}
