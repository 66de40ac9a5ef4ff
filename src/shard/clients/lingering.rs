//! Closes the clients of a group's primary that no longer serves, without losing replies that the gate has released.
//!
//! A client is removed at once, so nothing is added to its output. Its socket lingers if replies may still be on their
//! way, because closing a socket with unread input resets the connection and discards them. A lingering socket sends
//! its last output, then the end of the stream, and discards input until the peer closes. It gives up when the peer
//! receives nothing for too long ([`linger_timeout_of`]), and at the latest after [`DRAIN_TIMEOUT`].

use std::os::fd::RawFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::resp::{ColdOutput, Out};
use crate::runtime::{Core, DeliveryProgress, SocketId, detect_hang_ups, is_delivered, unsent_bytes};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::session::upstream::Path;
use crate::shard::data::Data;
use crate::shard::data::tier::{FetchCredit, TIER_POLL, fetch};
use crate::shard::limits::{DRAIN_TIMEOUT, LINGER_AFTER_REPLY_MS, LINGER_TIMEOUT, MAX_LINGER_POLL};
use crate::shard::push::tracking::write_last_invalidation;
use crate::shard::{Env, Shard, ShardIo};

struct Lingering {
    socket: SocketId,
    /// The output that follows the send in flight. `None` once the end of the stream has been sent.
    unsent: Option<Out>,
    /// Alive while [`send_cold_output`] runs for this socket.
    cold_sender: Weak<()>,
    /// Delays an exit until the peer has received all.
    undelivered: Option<Arc<()>>,
    progress: DeliveryProgress,
    patience: Duration,
}

/// A client's last output. The cold part comes first.
struct LastOutput {
    cold: Vec<ColdOutput>,
    warm: Out,
    patience: Duration,
}

/// Returns how long a client may receive none of its last replies. Another member's buffers hide its progress.
pub(in crate::shard) fn linger_timeout_of(client: &Client) -> Duration {
    if client.identity.path == Path::Direct { LINGER_TIMEOUT } else { DRAIN_TIMEOUT }
}

impl Shard {
    /// Closes clients after the output that has passed the reply gate. The rest of their output is dropped.
    pub(in crate::shard) fn close_after_released_output(&mut self, io: &mut ShardIo, sockets: Vec<SocketId>) {
        self.close_log(io);
        let mut lingering = Vec::new();
        for socket in sockets {
            match take_output_to_linger_for(&self.env, io, &mut self.data, &mut self.clients, socket) {
                Some(LastOutput { cold, warm, patience }) => {
                    let sender = Rc::new(());
                    lingering.push(Lingering {
                        socket,
                        unsent: Some(warm),
                        cold_sender: Rc::downgrade(&sender),
                        undelivered: Some(self.env.shared.clients.undelivered.clone()),
                        progress: DeliveryProgress::default(),
                        patience,
                    });
                    self.remove_connection(io, socket);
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
        let deadline = Instant::now() + DRAIN_TIMEOUT;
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
    io: &mut ShardIo,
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
        let lingers = has_output || has_just_sent || io.fd(socket).map_or(0, unsent_bytes) > 0;
        lingers.then_some(LastOutput { cold, warm, patience: linger_timeout_of(client) })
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
    lingering.retain_mut(|lingering| {
        let stays = lingering.send(io, hang_ups.next() == Some(true)) && !lingering.has_stalled(io);
        if !stays {
            io.close(lingering.socket);
        }
        stays
    });
}

impl Lingering {
    /// Takes the next step towards the end of the stream. Returns false if closing now loses nothing.
    fn send(&mut self, io: &mut ShardIo, has_hung_up: bool) -> bool {
        let has_input_ended = has_hung_up && io.unread_bytes(self.socket) == 0;
        if !has_input_ended {
            // The shard ignores input from a socket without a client.
            io.start_receiving(self.socket);
        }
        if io.is_sending(self.socket) || self.cold_sender.strong_count() > 0 {
            return true;
        }
        match &mut self.unsent {
            Some(out) if !out.is_empty() => io.send(self.socket, std::mem::take(out)),
            _ if has_input_ended => return false,
            Some(_) if io.end_output(self.socket) => self.unsent = None,
            None if is_delivered(io.fd(self.socket)) => self.undelivered = None,
            Some(_) | None => {}
        }
        true
    }

    fn has_stalled(&mut self, io: &mut ShardIo) -> bool {
        let fd = io.fd(self.socket);
        // With an empty queue, the wait is for the disk or for the peer's close.
        let patience = if is_delivered(fd) { LINGER_TIMEOUT } else { self.patience };
        self.progress.stalled_for(fd) >= patience
    }
}
