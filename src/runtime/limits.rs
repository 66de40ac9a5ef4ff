//! The bounds of this folder's queues and buffers.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Submission queue entries of one ring; a tick that needs more submits in between.
pub const RING_ENTRIES: u32 = 1024;
/// Completion queue entries of one ring. The kernel keeps what overflows, at a cost.
pub const COMPLETION_ENTRIES: u32 = 16 * 1024;
/// Submission and completion queue entries of the ring of a shard that has not had a connection yet. The kernel
/// allocates a ring at once, and one of the full size would be half the memory of an inactive shard.
pub const SMALL_RING_ENTRIES: u32 = 128;
pub const SMALL_COMPLETION_ENTRIES: u32 = 512;
/// Receive buffers that a ring starts with. The kernel uses all of them in turn, so each one becomes resident. Their
/// number doubles after a tick in which a receive found none.
pub const FIRST_RECEIVE_BUFFERS: u16 = 16;
/// Provided receive buffers of one ring. Receives that find none are armed again in turn.
pub const RECEIVE_BUFFERS: u16 = 256;
/// Size of one provided receive buffer: a pipeline of some dozens of commands.
pub const RECEIVE_BUFFER_BYTES: usize = 8 * 1024;
/// Where the epoll driver receives: one buffer for all sockets, each of which is read once a tick.
pub const SHARED_BUFFER_BYTES: usize = 16 * 1024;
/// Events that the epoll driver takes in one tick; the others are told in the next one.
pub const READY_EVENTS: usize = 1024;
/// Connections that the epoll driver accepts from one listener in a tick, so that a storm of them does not hold up those that are there.
pub const ACCEPTS_A_TICK: usize = 64;
/// Messages in one mailbox; what does not fit waits in the sender's outbox.
pub const MAILBOX_MESSAGES: usize = 1024;
/// Capacity of a mailbox when it is first used.
pub const FIRST_MAILBOX_MESSAGES: usize = 4;
/// Messages taken from one mailbox in a tick, so that one neighbour cannot starve the sockets.
pub const MESSAGES_A_TICK: usize = 256;
/// Pieces of one gathering send (the kernel's UIO_MAXIOV).
pub const SEND_PIECES: usize = 1024;
/// Bytes of one send; the rest follows when they have left, so that the service sees how a slow reader gets on.
pub const SEND_BYTES: usize = 256 * 1024;
/// Plain bytes that a transport makes ready to be sent at once: a few records of TLS.
pub const SEALED_BYTES: usize = 64 * 1024;
/// Bytes of a transport's own that may wait for room.
pub const ANSWER_BYTES: usize = 16 * 1024;
/// No further step of a handshake begins in a tick that has spent this long on them. A step with a signature takes 0.1 ms (P-256) to 1 ms (RSA 2048).
pub const HANDSHAKE_TIME_A_TICK: Duration = Duration::from_micros(500);
/// The least and the most that is received at once through a transport, where a service receives straight into its own memory. It is held while nothing comes.
pub const WIRE_BYTES: RangeInclusive<usize> = 16 * 1024..=64 * 1024;
/// How long accepting pauses when the process is out of file descriptors.
pub const ACCEPT_PAUSE_MS: u64 = 100;
