//! The links of forwarded clients to the primary: one per client.
//!
//! The member logs in as for its other links, and asks for the client's session with `REPLCONF group-session`
//! (`shard/server/group.rs`).
//!
//! Invariants
//! - No command is sent before the primary has accepted the session, because it would run with the member's rights.
//! - If a link fails, its client is closed. An unanswered command may have run.
//! - A link is not read while its client does not read. [`LINGER_TIMEOUT`] after its window, such a client is closed.

use std::net::Shutdown;
use std::time::Instant;

use socket2::SockRef;
use tracing::{debug, warn};

use super::places::parse_cursor;
use super::{Failover, PrimaryView, uses_primary_port};
use crate::acl::member::{accepts_reply, greeting, user_digest};
use crate::base::shrinking::Map;
use crate::base::transit;
use crate::config::PrimaryAddress;
use crate::net::{Links, Target};
use crate::resp::{Proto, Writer};
use crate::runtime::{Event, SocketId};
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::{Link, Owed, Upstream};
use crate::shard::limits::{FORWARDING_MS, INPUT_POLL, LINGER_TIMEOUT, SWITCH_NOTICE_MS};
use crate::shard::push::tracking::{Invalidator, Tracking};
use crate::shard::{Env, Shard, ShardIo};

/// The event token of the DNS resolver's descriptor.
const RESOLVER_TOKEN: u32 = 4;

pub(crate) struct ClientLinks {
    net: Links,
    /// The client of each link.
    clients: Map<SocketId, SocketId>,
    /// The start of the last window in which a refusal was logged.
    warned_ms: u64,
}

impl Default for ClientLinks {
    fn default() -> ClientLinks {
        ClientLinks { net: Links::new(RESOLVER_TOKEN), clients: Map::default(), warned_ms: 0 }
    }
}

impl ClientLinks {
    #[inline]
    pub(crate) fn owns(&self, event: &Event<'_>) -> bool {
        matches!(event, Event::Readable { token: RESOLVER_TOKEN })
            || !self.clients.is_empty() && event.socket().is_some_and(|socket| self.clients.contains_key(&socket))
    }

    pub(super) fn check_timeouts(&mut self, io: &mut ShardIo) {
        self.net.check_timeouts(io, Instant::now());
    }

    fn open(&mut self, env: &Env, io: &mut ShardIo, client: &Client, view: &PrimaryView) -> Option<Link> {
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
        let (greeting, greeting_replies) = greeting(&env.config, "group-session", &session);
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
        Some(Link { socket, member: member.to_owned(), greeting_replies })
    }

    /// Closes a client's link, and returns what is left of its session.
    #[inline]
    pub(crate) fn close(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Box<Upstream>> {
        let mut upstream = client.upstream.take()?;
        if let Some(link) = upstream.link.take() {
            self.clients.remove(&link.socket);
            self.net.close(io, link.socket);
        }
        Some(upstream)
    }
}

impl Failover {
    /// Whether a client may be about to leave because of `+switch-master`. Those of the primary port get no such notice.
    fn awaits_switch(&self, env: &Env, client: &Client) -> bool {
        !uses_primary_port(env, client)
            && client.identity.connected_ms < self.view.changed_ms
            && env.now.steady_ms < self.view.changed_ms + SWITCH_NOTICE_MS
    }

    /// Opens a forwarded client's link, or sends its commands. Returns false if the client cannot reach the primary.
    pub(super) fn advance_link(&mut self, env: &Env, io: &mut ShardIo, client: &mut Client) -> bool {
        // A frozen member has lost its clients. Its blocked commands would take elements, and its writes come late.
        if self.is_orphan(client) {
            return false;
        }
        let deadline_ms = self.window_of(env, client).deadline_ms();
        let Some(upstream) = &mut client.upstream else { return true };
        let is_in_time = env.now.steady_ms < deadline_ms.min(upstream.began_ms + FORWARDING_MS);
        let Some(link) = &upstream.link else {
            let link =
                if self.awaits_switch(env, client) { None } else { self.links.open(env, io, client, &self.view) };
            if let Some(upstream) = &mut client.upstream {
                upstream.is_held = link.is_none();
                upstream.link = link;
            }
            return is_in_time && !self.view.gateways.is_empty();
        };
        if !self.view.gateways.contains(&link.member) {
            return false;
        }
        if link.greeting_replies > 0 {
            return is_in_time;
        }
        self.links.net.send(io, link.socket, &std::mem::take(&mut upstream.unsent));
        let waits_to_leave = client.paused_by.has(PauseReason::DISMISSED) && client.paused_by.has(PauseReason::BLOCKED);
        if waits_to_leave
            && upstream.owed.len() == 1
            && self.links.net.pending_bytes(link.socket) == 0
            && let Some(fd) = io.borrow_fd(link.socket)
        {
            // The primary then answers the blocked command or drops it, and closes the link. It would drop earlier
            // replies too.
            _ = SockRef::from(&fd).shutdown(Shutdown::Write);
        }
        if client.paused_by.has(PauseReason::OUTPUT) && !upstream.owed.is_empty() {
            io.stop_receiving(link.socket);
            self.needs_check = true;
            let linger_ms = LINGER_TIMEOUT.as_millis() as u64;
            // The periodic check is enough for a client that has stopped reading.
            if env.now.steady_ms < client.traffic.active_ms + linger_ms {
                io.wake_within(INPUT_POLL);
                self.mark_due(client.socket);
            }
            return env.now.steady_ms < deadline_ms + linger_ms;
        }
        io.start_receiving(link.socket);
        true
    }
}

/// Passes the complete replies in a link's input to its client. The error is the reason for closing both.
fn deliver(clients: &mut ClientTable, client: &mut Client, upstream: &mut Upstream) -> Result<(), String> {
    const UNEXPECTED: &str = "an unexpected reply";
    let proto = client.session.proto;
    let mut at = 0;
    while let Some(length) = upstream.framer.next(&upstream.input[at..]).map_err(|_| UNEXPECTED)? {
        let reply = &upstream.input[at..at + length];
        at += length;
        if let Some(link) = upstream.link.as_mut().filter(|link| link.greeting_replies > 0) {
            let line = reply.trim_ascii_end().escape_ascii().to_string();
            if !accepts_reply(&line, link.greeting_replies) {
                return Err(line);
            }
            link.greeting_replies -= 1;
            continue;
        }
        if reply.starts_with(b"-") {
            // The command may have failed before it loaded its script.
            upstream.scripts.clear();
        }
        let owed = if reply.starts_with(b">") { Some(Owed::Deliver) } else { upstream.owed.pop_front() };
        match owed.ok_or(UNEXPECTED)? {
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
            Owed::NullArray | Owed::Setup => return Err(UNEXPECTED.into()),
        }
    }
    if at > 0 {
        upstream.input = upstream.input[at..].to_vec();
    }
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
            self.close_after_released_output(io, vec![socket]);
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
