//! Writing a command's reply, and what follows it: resuming, ending or handing over the client.

use super::client::{Client, PauseReason};
use super::limits::MAX_IN_FLIGHT_BYTES;
use super::table::ClientTable;
use crate::base::swarm::threshold;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::Commands;
use crate::commands::replication::ReplicaCapabilities;
use crate::commands::{Error, Outcome};
use crate::observe::stats::ShardStats;
use crate::resp::{Args, Out, Writer};
use crate::runtime::SocketId;

impl ClientTable {
    /// Writes the reply of a command that ran on the client's own shard. Returns false if the reply is an error.
    pub(crate) fn reply(
        &mut self,
        stats: &mut ShardStats,
        client: &mut Client,
        write: impl FnOnce(&mut Writer<'_>) -> Outcome,
    ) -> bool {
        let proto = client.session.proto;
        let mut failure = None;
        let run = |out: &mut Out| {
            let start = out.end();
            let mut writer = Writer::new(out, proto);
            if let Err(error) = write(&mut writer) {
                out.truncate(start);
                Writer::new(out, proto).error(error.message());
                failure = Some(error);
            }
            out.debug_assert_values(start, ..=1);
        };
        self.write(client, run);
        if let Some(error) = &failure {
            stats.record_error(error.message());
        }
        failure.is_none()
    }

    pub(crate) fn reply_error(&mut self, stats: &mut ShardStats, client: &mut Client, error: &Error) {
        let error = error.clone();
        self.reply(stats, client, |_| Err(error));
    }

    /// Removes one pause reason. If none remains, the client resumes in the next tick.
    #[inline]
    pub(crate) fn resume(&mut self, commands: &Commands, client: &mut Client, reason: PauseReason) {
        if client.paused_by.has(reason) {
            client.paused_by.remove(reason);
            if reason.has(PauseReason::WORKING) && (client.output.held.is_some() || client.tracking.is_some()) {
                self.after_delayed_reply(commands, client, reason);
            }
            if !client.paused_by.any() {
                self.schedule(client.socket);
            }
        }
    }

    /// Lets a client continue in the next tick, unless it is paused anyway.
    #[inline]
    pub(crate) fn yield_turn(&mut self, client: &mut Client) {
        if !client.paused_by.any() {
            client.paused_by.add(PauseReason::TURN);
            self.schedule(client.socket);
        }
    }

    /// Looks a client up by its socket and removes one pause reason. Does nothing if the client has disconnected.
    pub(crate) fn resume_socket(&mut self, commands: &Commands, socket: SocketId, reason: PauseReason) {
        self.with_client(socket, |clients, client| clients.resume(commands, client, reason));
    }

    /// Finishes a command whose reply was written asynchronously by a task or a transaction. Outputs the push messages
    /// that were delayed until that reply, and clears the CLIENT CACHING flag.
    #[cold]
    fn after_delayed_reply(&mut self, commands: &Commands, client: &mut Client, reason: PauseReason) {
        if let Some(held) = client.output.held.take() {
            self.ensure_output_buffer(client);
            client.output.ready.append(&held);
        }
        client.output.replies.skip_sequence();
        // After a MULTI block, `last_command` is the last queued command. Ignore it, because the command that has
        // finished is EXEC.
        let id = if reason.has(PauseReason::TRANSACTION) { None } else { client.traffic.last_command };
        client.clear_caching_flag(commands, id);
    }

    /// Resumes a client that was waiting for a reply that has just arrived from another shard.
    #[inline]
    pub(crate) fn on_remote_reply(&mut self, commands: &Commands, client: &mut Client) {
        self.mark_for_flush(client);
        if client.output.replies.is_empty() && client.paused_by.has(PauseReason::BARRIER) {
            client.paused_by.remove(PauseReason::BARRIER);
            self.continue_pipeline(client.socket);
        }
        if client.output.replies.window.has_room_after(client.output.replies.len())
            && client.output.replies.awaited_bytes() < threshold!(MAX_IN_FLIGHT_BYTES) / 2
        {
            self.resume(commands, client, PauseReason::REPLIES);
        }
    }

    /// Stops executing a client's commands, and closes the connection once all replies are sent. Until then, input is
    /// read and discarded, because closing a socket with unread input could lose the last replies.
    pub(crate) fn end(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::ENDING);
        self.mark_for_flush(client);
    }

    /// Replies with an error, unless replies are muted or it would overtake forwarded ones, and ends the client.
    pub(crate) fn end_with_error(&mut self, stats: &mut ShardStats, client: &mut Client, error: &Error) {
        if client.session.reply_mode == ReplyMode::On && !client.awaits_upstream() {
            self.reply_error(stats, client, error);
        }
        self.end(client);
    }

    /// Starts moving a client that sent PSYNC or SYNC to the control executor. All of the client's earlier commands
    /// have been answered, and this shard sends the client no further replies.
    pub(crate) fn hand_over(&mut self, client: &mut Client, args: &Args<'_>, capabilities: ReplicaCapabilities) {
        client.replica_handover = Some(Box::new((args.to_owned(), capabilities)));
        client.paused_by.add(PauseReason::LEAVING);
        self.mark_for_flush(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::client::tests::client;

    #[test]
    fn an_error_replaces_a_partly_written_reply() {
        let (mut clients, mut stats, mut client) = (ClientTable::default(), ShardStats::new(0), client(0));
        let succeeded = clients.reply(&mut stats, &mut client, |out| {
            out.ok();
            Err(Error::text("ERR no"))
        });
        assert!(!succeeded);
        assert_eq!(&client.output.ready.buf[..], b"-ERR no\r\n");
        assert_eq!(clients.begin_flush(), [client.socket]);
    }

    #[test]
    fn a_muted_client_is_ended_without_an_error() {
        let (mut clients, mut stats, mut client) = (ClientTable::default(), ShardStats::new(0), client(0));
        client.session.reply_mode = ReplyMode::Off;
        clients.end_with_error(&mut stats, &mut client, &Error::Syntax);
        assert!(client.paused_by.has(PauseReason::ENDING) && client.output.ready.is_empty());
    }
}
