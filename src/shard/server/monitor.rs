//! MONITOR: every core formats the commands of its clients and sends them to the cores that have a monitor.
//!
//! Each core knows how many monitors each core has. While there is none anywhere, a command pays one branch.

use crate::base::clock;
use crate::commands::Error;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::secrets::Shown;
use crate::observe::monitor::{self, Source};
use crate::resp::{Args, Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::limits::OUTPUT_PAUSE_BYTES;
use crate::shard::{Notice, Shard, ShardIo};

/// Who is shown all commands.
#[derive(Default)]
pub(in crate::shard) struct Monitors {
    /// How many each core has.
    everywhere: Vec<usize>,
    /// Those of this one.
    here: Vec<SocketId>,
}

impl Monitors {
    pub(in crate::shard) fn set_shards(&mut self, shards: usize) {
        self.everywhere.resize(shards, 0);
    }

    /// Whether any core has one.
    pub(in crate::shard) fn any(&self) -> bool {
        self.everywhere.iter().any(|count| *count > 0)
    }
}

impl Shard {
    pub(super) fn start_monitor(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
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

    /// A client is no monitor any more, if it was one.
    pub(in crate::shard) fn stop_monitor(&mut self, io: &mut ShardIo, client: &mut Client) {
        if std::mem::take(&mut client.monitor) {
            self.monitors.here.retain(|socket| *socket != client.socket);
            self.announce_monitors(io);
        }
    }

    /// Tells every core how many monitors this one has.
    pub(in crate::shard) fn announce_monitors(&mut self, io: &mut ShardIo) {
        let count = self.monitors.here.len();
        self.notify_all(io, || Notice::Monitors(count));
    }

    pub(in crate::shard) fn count_monitors(&mut self, core: usize, count: usize) {
        self.monitors.everywhere[core] = count;
        self.set_gates();
    }

    /// Shows a command to the monitors of all cores.
    pub(in crate::shard) fn feed_monitors(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) {
        let address = client.address();
        let source = match &client.about.unix_path {
            Some(path) => Source::Unix(path),
            None => Source::Tcp(&address),
        };
        let line = self.monitor_line(client.session.database, source, id, args);
        if client.monitor {
            self.show(client, &line);
        }
        self.send_to_monitors(io, &line);
        self.hold_back(io, client);
    }

    pub(in crate::shard) fn monitor_line(
        &self,
        database: usize,
        source: Source<'_>,
        id: CommandId,
        args: &Args<'_>,
    ) -> Out {
        let mut line = Out::default();
        let shown = Shown::of(Some(self.commands.get(id)), args);
        monitor::write_line(&mut line.buf, clock::unix_us(), database, source, &shown);
        line
    }

    pub(in crate::shard) fn send_to_monitors(&mut self, io: &mut ShardIo, line: &Out) {
        for shard in 0..self.shards() {
            if self.monitors.everywhere[shard] > 0 {
                self.notify(io, shard, Notice::MonitorLine(Out::from(line.buf.clone())));
            }
        }
    }

    /// The client at work is not among the connections, and is shown its command apart.
    pub(in crate::shard) fn show_to_monitors(&mut self, line: &Out) {
        for at in 0..self.monitors.here.len() {
            let socket = self.monitors.here[at];
            self.with_connection(socket, |shard, connection| shard.show(&mut connection.client, line));
        }
    }

    /// Gives a monitor a line. CLIENT REPLY silences them like replies.
    fn show(&mut self, client: &mut Client, line: &Out) {
        if client.output.muted || client.session.reply_mode != ReplyMode::On {
            return;
        }
        if client.session.modes.in_block && client.block.running.is_none() {
            // Its own block is at work: the line follows the reply to EXEC.
            return self.pubsub.keep_for(client, line);
        }
        self.clients.ready_output(client);
        // Nobody can make the others wait until a monitor has read what they do.
        let limit = match self.config.client_output_buffer_limit.normal.hard_bytes {
            0 => OUTPUT_PAUSE_BYTES as u64,
            limit => limit,
        };
        if client.push(line, limit) {
            self.clients.flush_later([client.socket]);
        }
    }
}
