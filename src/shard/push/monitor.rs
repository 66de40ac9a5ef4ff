//! MONITOR: every shard formats its clients' commands and sends them to the shards that have a monitor.
//!
//! Each shard knows every shard's number of monitors. While there are none, a command pays one branch.

use crate::base::clock;
use crate::commands::Error;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::redaction::RedactedArgs;
use crate::observe::monitor::{self, Source};
use crate::resp::{Args, Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::limits::OUTPUT_PAUSE_BYTES;
use crate::shard::{Notice, Shard, ShardIo};

/// The node's MONITOR clients.
#[derive(Default)]
pub(in crate::shard) struct Monitors {
    /// Number of monitors on each shard.
    everywhere: Vec<usize>,
    /// The monitors on this shard.
    here: Vec<SocketId>,
}

impl Monitors {
    pub(in crate::shard) fn set_shards(&mut self, shards: usize) {
        self.everywhere.resize(shards, 0);
    }

    /// Returns whether any shard has a monitor.
    pub(in crate::shard) fn any(&self) -> bool {
        self.everywhere.iter().any(|count| *count > 0)
    }
}

impl Shard {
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
        if !std::mem::replace(&mut client.monitor, true) {
            self.monitors.here.push(client.socket);
            self.announce_monitors(io);
        }
        self.answer(client, id, args, |_, client, out| {
            Writer::new(out, client.session.proto).ok();
            Ok(())
        });
    }

    /// Ends a client's MONITOR mode, if it is on.
    pub(in crate::shard) fn stop_monitor(&mut self, io: &mut ShardIo, client: &mut Client) {
        if std::mem::take(&mut client.monitor) {
            self.monitors.here.retain(|socket| *socket != client.socket);
            self.announce_monitors(io);
        }
    }

    /// Sends this shard's number of monitors to every shard.
    pub(in crate::shard) fn announce_monitors(&mut self, io: &mut ShardIo) {
        let count = self.monitors.here.len();
        self.notify_all(io, || Notice::Monitors(count));
    }

    pub(in crate::shard) fn set_monitor_count(&mut self, core: usize, count: usize) {
        self.monitors.everywhere[core] = count;
        self.set_gates();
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
        let line = self.monitor_line(client.session.database, source, id, args);
        if client.monitor {
            self.write_monitor_line(client, &line);
        }
        self.send_to_monitors(io, &line);
        self.apply_backpressure(io, client);
    }

    pub(in crate::shard) fn monitor_line(
        &self,
        database: usize,
        source: Source<'_>,
        id: CommandId,
        args: &Args<'_>,
    ) -> Out {
        let mut line = Out::default();
        let shown = RedactedArgs::of(Some(self.env.commands.get(id)), args);
        monitor::write_line(&mut line.buf, clock::unix_us(), database, source, &shown);
        line
    }

    pub(in crate::shard) fn send_to_monitors(&mut self, io: &mut ShardIo, line: &Out) {
        for shard in 0..self.env.shards() {
            if self.monitors.everywhere[shard] > 0 {
                self.notify(io, shard, Notice::MonitorLine(Out::from(line.buf.clone())));
            }
        }
    }

    /// Writes a line to this shard's monitors. The running client is absent from the connection table and gets its own
    /// line separately.
    pub(in crate::shard) fn show_to_monitors(&mut self, line: &Out) {
        for at in 0..self.monitors.here.len() {
            let socket = self.monitors.here[at];
            self.with_connection(socket, |shard, connection| shard.write_monitor_line(&mut connection.client, line));
        }
    }

    /// Writes a line to one monitor. CLIENT REPLY silences these lines like replies.
    fn write_monitor_line(&mut self, client: &mut Client, line: &Out) {
        if client.output.muted || client.session.reply_mode != ReplyMode::On {
            return;
        }
        if client.session.modes.in_block && client.block.running.is_none() {
            // The monitor's own block is running, so the line must follow the reply to EXEC.
            return self.pubsub.defer_for(client, line);
        }
        self.clients.ensure_output_buffer(client);
        // A slow monitor cannot pause the clients that it watches, so its output always has a limit.
        let limit = match self.env.config.client_output_buffer_limit.normal.hard_bytes {
            0 => OUTPUT_PAUSE_BYTES as u64,
            limit => limit,
        };
        if client.push(line, limit) {
            self.clients.flush_later([client.socket]);
        }
    }
}
