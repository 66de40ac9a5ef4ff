//! The virtual client: applies the units of a primary's stream that cannot be cut into steps for single shards, and the
//! units between them, as a client of the first shard. `control/replication/replica/apply/mod.rs` chooses them.
//!
//! It has no socket. The control executor sends it commands only when all earlier waves have their places, and
//! continues when the virtual client reports that it is done.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::commands::lookup::CommandId;
use crate::net::Endpoints;
use crate::observe::stats::CallResult;
use crate::resp::Out;
use crate::runtime::SocketId;
use crate::session::Session;
use crate::session::client::{Client, Connection, Input};
use crate::shard::control::ControlRequest;
use crate::shard::{Env, Shard, ShardIo, send_to_control};

#[derive(Default)]
pub(crate) struct Applier {
    /// The socket id reserved for the virtual client, allocated on first use.
    socket: Option<SocketId>,
    /// Whether the virtual client, which applies the primary's cross-shard commands, has unfinished commands.
    pub(super) is_busy: bool,
    /// The data commands of the current message that have failed, and have not been reported yet. Two failures
    /// on different shards may swap their names.
    failed: VecDeque<CommandId>,
}

impl super::Replication {
    pub(crate) fn is_applier(&self, socket: SocketId) -> bool {
        self.applier.socket == Some(socket)
    }
}

impl Applier {
    /// Returns the socket id under which the primary's stream runs commands and takes locks.
    pub(crate) fn socket(&mut self, io: &mut ShardIo) -> SocketId {
        *self.socket.get_or_insert_with(|| io.reserve())
    }

    /// Records the result of a client's data command, so that a failure in the stream is reported under its name.
    #[inline]
    pub(crate) fn note_result(&mut self, client: &Client, id: CommandId, result: CallResult) {
        if result != CallResult::Ok && client.session.modes.from_primary {
            self.failed.push_back(id);
        }
    }

    /// Reports the virtual client's errors, and its completion, to the control executor.
    pub(crate) fn report_progress(&mut self, env: &Env, io: &mut ShardIo, connection: &mut Connection) {
        let Connection { input, client } = connection;
        for error in error_replies(&client.output.ready) {
            let id = self.failed.pop_front().or(client.traffic.last_command);
            let command = id.map_or_else(String::new, |id| env.commands.full_name(id).to_owned());
            let error = error.to_vec();
            send_to_control(io, ControlRequest::ApplyFailed { command, error });
        }
        client.output.ready.clear();
        // If the client is not idle yet, it is resumed when its last wait ends, and this check then runs again.
        let idle =
            !client.paused_by.any() && client.output.replies.is_empty() && input.is_empty() && input.parser.is_idle();
        if idle && std::mem::take(&mut self.is_busy) {
            send_to_control(io, ControlRequest::Applied);
        }
    }
}

impl Shard {
    #[cfg(test)]
    pub(in crate::shard) fn apply(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        self.apply_pieces(io, &[Bytes::copy_from_slice(bytes)]);
    }

    /// Runs commands from the primary's stream, which are the concatenation of `pieces`.
    pub(in crate::shard) fn apply_pieces(&mut self, io: &mut ShardIo, pieces: &[Bytes]) {
        let socket = self.replication.applier.socket(io);
        if self.clients.get_mut(socket).is_none() {
            let mut client = Client::new(
                0,
                socket,
                Endpoints { peer: None, local: None },
                None,
                Session::internal(),
                self.env.now.steady_ms,
            );
            client.session.modes.from_primary = true;
            self.clients.insert(Box::new(Connection { input: Input::default(), client }));
        }
        self.replication.applier.is_busy = true;
        self.replication.applier.failed.clear();
        self.serve(io, socket, |shard, io, connection| {
            pieces.iter().for_each(|piece| shard.receive(io, connection, piece))
        });
    }

    /// Drops the virtual client when the stream ends. The next stream starts with a new client in database 0.
    pub(crate) fn forget_applier(&mut self, io: &mut ShardIo) {
        if let Some(socket) = self.replication.applier.socket {
            self.remove_connection(io, socket);
        }
    }
}

/// Returns the errors among RESP2 replies.
fn error_replies(replies: &Out) -> impl Iterator<Item = &[u8]> {
    let mut rest = &replies.buf[..];
    std::iter::from_fn(move || {
        loop {
            let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
            let line = &rest[..end];
            rest = &rest[end + 2..];
            let at = replies.buf.len() - rest.len();
            let is_attached = || replies.attached.binary_search_by_key(&at, |(offset, _)| *offset).is_ok();
            match line.first() {
                Some(b'-') => return Some(&line[1..]),
                // A large value is attached to the output by reference, so the buffer holds only the CRLF that follows
                // it.
                Some(b'$') if is_attached() => rest = rest.get(2..)?,
                Some(b'$') => {
                    let length = std::str::from_utf8(&line[1..]).ok()?.parse::<i64>().ok()?;
                    rest = rest.get(usize::try_from(length).map_or(0, |length| length + 2)..)?;
                }
                _ => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{ATTACH_MIN_BYTES, Proto, Writer};

    fn error(replies: &[u8]) -> Option<Vec<u8>> {
        error_replies(&Out::from(replies.to_vec())).next().map(<[u8]>::to_vec)
    }

    #[test]
    fn finds_error_replies_and_ignores_error_like_data() {
        assert_eq!(error(b"+OK\r\n:1\r\n"), None);
        assert_eq!(error(b"$7\r\na\r\n-ERR\r\n$-1\r\n*2\r\n:1\r\n+OK\r\n"), None);
        assert_eq!(error(b"$-1\r\n*2\r\n:1\r\n-ERR no\r\n+OK\r\n"), Some(b"ERR no".to_vec()));
    }

    #[test]
    fn finds_an_error_after_a_large_value() {
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2);
        writer.bulk_shared(&vec![b'v'; 2 * ATTACH_MIN_BYTES].into());
        writer.bulk(b"\r\n-ERR\r\n");
        assert_eq!(error_replies(&out).next(), None);
        Writer::new(&mut out, Proto::Resp2).error(b"ERR no");
        assert_eq!(error_replies(&out).next(), Some(&b"ERR no"[..]));
    }
}
