//! Closes the clients of a group's primary that no longer serves, without losing replies that the gate has released.
//!
//! A client is removed at once, so nothing is added to its output. Its socket lingers if replies may still be on their
//! way, because closing a socket with unread input resets the connection and discards them. A lingering socket sends
//! its last output, then the end of the stream, and discards input until the peer closes or [`LINGER_TIMEOUT`] passes.

use std::os::fd::RawFd;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use crate::resp::{ColdOutput, Out};
use crate::runtime::{Core, SocketId, detect_hang_ups};
use crate::session::table::ClientTable;
use crate::shard::data::Data;
use crate::shard::data::tier::{FetchCredit, TIER_POLL, fetch};
use crate::shard::limits::{LINGER_AFTER_REPLY_MS, LINGER_TIMEOUT, MAX_LINGER_POLL};
use crate::shard::push::tracking::write_last_invalidation;
use crate::shard::{Env, Shard, ShardIo};

struct Lingering {
    socket: SocketId,
    /// The output that follows the send in flight. `None` once the end of the stream has been sent.
    unsent: Option<Out>,
    /// Alive while [`send_cold_output`] runs for this socket.
    cold_sender: Weak<()>,
}

/// A client's last output, in the order of its fields.
struct LastOutput {
    cold: Vec<ColdOutput>,
    warm: Out,
}

impl Shard {
    /// Closes clients after the output that has passed the reply gate. The rest of their output is dropped.
    pub(in crate::shard) fn close_after_released_output(&mut self, io: &mut ShardIo, sockets: Vec<SocketId>) {
        self.close_log(io);
        let mut lingering = Vec::new();
        for socket in sockets {
            match take_output_to_linger_for(&self.env, &mut self.data, &mut self.clients, socket) {
                Some(LastOutput { cold, warm }) => {
                    self.remove_connection(io, socket);
                    let sender = Rc::new(());
                    lingering.push(Lingering { socket, unsent: Some(warm), cold_sender: Rc::downgrade(&sender) });
                    if !cold.is_empty()
                        && let Some((core, tasks)) = self.env.executor()
                    {
                        tasks.spawn(async move {
                            send_cold_output(&core, socket, cold).await;
                            drop(sender);
                        });
                    }
                }
                None => self.close(io, socket),
            }
        }
        advance(io, &mut lingering);
        let Some((core, tasks)) = self.env.executor() else { return };
        let deadline = Instant::now() + LINGER_TIMEOUT;
        let mut interval = Duration::from_millis(1);
        tasks.spawn(async move {
            while !lingering.is_empty() && Instant::now() < deadline {
                core.tasks.sleep(interval).await;
                interval = MAX_LINGER_POLL.min(2 * interval);
                core.with(|_, io| advance(io, &mut lingering));
            }
            core.with(|_, io| lingering.iter().for_each(|lingering| io.close(lingering.socket)));
        });
    }
}

/// Takes a client's last output, which may be empty. Returns `None` if closing at once loses no reply that may be
/// sent.
fn take_output_to_linger_for(
    env: &Env,
    data: &mut Data,
    clients: &mut ClientTable,
    socket: SocketId,
) -> Option<LastOutput> {
    clients.with_client(socket, |clients, client| {
        if client.session.modes.in_block || client.disconnected || client.output.overflow.is_some() {
            return None;
        }
        let mut warm = data.reply_gate_mut().take_last_output(env, clients, client);
        write_last_invalidation(client, &mut warm);
        let mut cold = Vec::from_iter(client.output.cold.take().map(|cold| cold.without_fetch()));
        if warm.has_cold_replies() {
            cold.push(ColdOutput::new(std::mem::take(&mut warm)));
        }
        let has_just_sent = client.traffic.sent_bytes > 0
            && env.now.steady_ms.saturating_sub(client.output.sent_ms) < LINGER_AFTER_REPLY_MS;
        let has_output = !cold.is_empty() || !warm.is_empty() || client.output.sending_bytes > 0;
        (has_output || has_just_sent).then_some(LastOutput { cold, warm })
    })?
}

/// Sends output whose values are in the SSD tier, until the socket is closed. The shard must not wait for the disk,
/// whose stall may be the reason for the close.
async fn send_cold_output(core: &Core<Shard>, socket: SocketId, outputs: Vec<ColdOutput>) -> Option<()> {
    for mut cold in outputs {
        while cold.len() > 0 {
            let stubs = cold.next_fetch();
            let wanted = stubs.as_deref().unwrap_or_default();
            let credit = loop {
                let is_sending = core.with(|_, io| io.borrow_fd(socket).is_some().then(|| io.is_sending(socket)))?;
                if !is_sending && let Some(credit) = core.with(|shard, _| FetchCredit::take(&shard.env, wanted)) {
                    break credit;
                }
                core.tasks.sleep(TIER_POLL).await;
            };
            if let Some(stubs) = stubs {
                cold.fill(&fetch(core, stubs).await.unwrap_or_default(), |_| ());
            }
            drop(credit);
            core.with(|_, io| match cold.take_piece() {
                Some(piece) => io.send(socket, piece),
                None => io.close(socket),
            });
        }
    }
    Some(())
}

/// Continues sending on each socket, and closes those that are finished.
fn advance(io: &mut ShardIo, lingering: &mut Vec<Lingering>) {
    let fds: Vec<RawFd> = lingering.iter().map(|lingering| io.fd(lingering.socket).unwrap_or(-1)).collect();
    let mut hang_ups = detect_hang_ups(&fds).into_iter();
    lingering.retain_mut(|Lingering { socket, unsent, cold_sender }| {
        let has_input_ended = hang_ups.next() == Some(true) && io.unread_bytes(*socket) == 0;
        if !has_input_ended {
            // The shard ignores input from a socket without a client.
            io.start_receiving(*socket);
        }
        if io.is_sending(*socket) || cold_sender.strong_count() > 0 {
            return true;
        }
        match unsent.take() {
            Some(out) if !out.is_empty() => {
                io.send(*socket, out);
                *unsent = Some(Out::default());
            }
            _ if has_input_ended => {
                io.close(*socket);
                return false;
            }
            Some(_) => io.end_output(*socket),
            None => {}
        }
        true
    });
}
