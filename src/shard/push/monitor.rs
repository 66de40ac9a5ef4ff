//! MONITOR: every shard formats its clients' commands and sends them to the shards that have a monitor.
//! `observe/monitor.rs` has the line format.
//!
//! Each shard knows every shard's number of monitors. While there are none, a command pays one branch.

use super::pubsub::PubSub;
use crate::base::clock;
use crate::commands::Error;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::redaction::RedactedArgs;
use crate::observe::monitor::{self, Source};
use crate::resp::{Args, Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::mesh::backpressure;
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Notice, Shard, ShardIo, post_notice};

/// The node's MONITOR clients.
#[derive(Default)]
pub(in crate::shard) struct Monitors {
    /// Number of monitors on each shard.
    everywhere: Vec<usize>,
    /// The monitors on this shard.
    here: Vec<SocketId>,
}

impl Monitors {
    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.everywhere.resize(shards, 0);
    }

    /// Returns whether any shard has a monitor.
    pub(crate) fn any(&self) -> bool {
        self.everywhere.iter().any(|count| *count > 0)
    }

    /// Puts a client into MONITOR mode. Returns false if it already was.
    pub(crate) fn add(&mut self, client: &mut Client) -> bool {
        let is_new = !std::mem::replace(&mut client.monitor, true);
        if is_new {
            self.here.push(client.socket);
        }
        is_new
    }

    /// Ends a client's MONITOR mode. Returns whether it was on.
    pub(crate) fn remove(&mut self, client: &mut Client) -> bool {
        let was_on = std::mem::take(&mut client.monitor);
        if was_on {
            self.here.retain(|socket| *socket != client.socket);
        }
        was_on
    }

    /// Returns the number of monitors on this shard.
    pub(crate) fn count(&self) -> usize {
        self.here.len()
    }

    /// Records the number of monitors that a shard has announced.
    pub(crate) fn set_count(&mut self, gates: &mut Gates, shard: usize, count: usize) {
        self.everywhere[shard] = count;
        gates.monitors = self.any();
    }

    /// Sends a line to the monitors on all shards.
    pub(crate) fn send(&self, env: &Env, clients: &mut ClientTable, pubsub: &mut PubSub, io: &mut ShardIo, line: &Out) {
        for shard in (0..env.shards()).filter(|shard| self.everywhere[*shard] > 0) {
            if shard == env.id {
                self.write_to_local_monitors(env, clients, pubsub, line);
            } else {
                post_notice(io, shard, Notice::MonitorLine(Out::from(line.buf.clone())));
            }
        }
    }

    /// Writes a line to this shard's monitors. The client whose command is running is temporarily out of the connection
    /// table, and gets its line separately.
    pub(crate) fn write_to_local_monitors(
        &self,
        env: &Env,
        clients: &mut ClientTable,
        pubsub: &mut PubSub,
        line: &Out,
    ) {
        for &socket in &self.here {
            clients.with_client(socket, |clients, client| write_monitor_line(env, clients, pubsub, client, line));
        }
    }
}

/// Formats a command as MONITOR shows it.
pub(crate) fn monitor_line(env: &Env, database: usize, source: Source<'_>, id: CommandId, args: &Args<'_>) -> Out {
    let mut line = Out::default();
    let shown = RedactedArgs::of(Some(env.commands.get(id)), args);
    monitor::write_line(&mut line.buf, clock::unix_us(), database, source, &shown);
    line
}

/// Writes a line to one monitor. CLIENT REPLY silences these lines like replies.
fn write_monitor_line(env: &Env, clients: &mut ClientTable, pubsub: &mut PubSub, client: &mut Client, line: &Out) {
    if client.output.muted || client.session.reply_mode != ReplyMode::On {
        return;
    }
    if client.session.modes.in_block && client.block.running.is_none() {
        // The monitoring client's own MULTI block is running, so the line must follow the reply to EXEC.
        return pubsub.defer_for(client, line);
    }
    clients.ensure_output_buffer(client);
    if client.push(line, env.config.client_output_buffer_limit.normal.hard_bytes) {
        clients.flush_later([client.socket]);
    }
}

impl Shard {
    /// Runs MONITOR.
    pub(in crate::shard) fn start_monitor(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) {
        if client.session.modes.in_block {
            let refused = Error::text("ERR MONITOR isn't allowed for DENY BLOCKING client");
            return self.answer(client, id, args, |_, _, _| Err(refused));
        }
        if self.monitors.add(client) {
            self.announce_monitors(io);
        }
        self.answer(client, id, args, |_, client, out| {
            Writer::new(out, client.session.proto).ok();
            Ok(())
        });
    }

    /// Ends a client's MONITOR mode, if it is on.
    pub(in crate::shard) fn stop_monitor(&mut self, io: &mut ShardIo, client: &mut Client) {
        if self.monitors.remove(client) {
            self.announce_monitors(io);
        }
    }

    /// Sends this shard's number of monitors to every shard.
    pub(in crate::shard) fn announce_monitors(&mut self, io: &mut ShardIo) {
        let count = self.monitors.count();
        self.notify_all(io, || Notice::Monitors(count));
    }

    /// Sends a command to the monitors on all shards.
    pub(in crate::shard) fn feed_monitors(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) {
        let address = client.address();
        let source = match &client.identity.unix_path {
            Some(path) => Source::Unix(path),
            None => Source::Tcp(&address),
        };
        let line = monitor_line(&self.env, client.session.database, source, id, args);
        if client.monitor {
            write_monitor_line(&self.env, &mut self.clients, &mut self.pubsub, client, &line);
        }
        self.monitors.send(&self.env, &mut self.clients, &mut self.pubsub, io, &line);
        backpressure::apply(&mut self.clients, io, client);
    }
}
