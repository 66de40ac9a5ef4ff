//! Limits on the runtime's queues and buffers.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Submission queue entries per ring. A tick that needs more submits early.
pub const RING_ENTRIES: u32 = 1024;
/// Completion queue entries per ring. The kernel keeps overflowing entries, but more slowly.
pub const COMPLETION_ENTRIES: u32 = 16 * 1024;
/// Submission and completion queue entries for a shard that has never had a connection. The kernel allocates a ring up
/// front, and a full-size ring would be half the memory of an inactive shard.
pub const SMALL_RING_ENTRIES: u32 = 128;
pub const SMALL_COMPLETION_ENTRIES: u32 = 512;
/// The number of receive buffers that an io_uring ring starts with. It is small because the kernel cycles through all
/// buffers, which makes each one resident memory. The number doubles after a tick in which a receive found no free
/// buffer.
pub const FIRST_RECEIVE_BUFFERS: u16 = 16;
/// The maximum number of provided receive buffers per ring. Receives that find no free buffer are retried in order.
pub const RECEIVE_BUFFERS: u16 = 256;
/// The size of one provided receive buffer, enough for a pipeline of a few dozen commands.
pub const RECEIVE_BUFFER_BYTES: usize = 8 * 1024;
/// The most that a socket delivers at once at `ReceiveStep::First`.
pub const FIRST_RECEIVE_BYTES: usize = 1024;
/// The size of the epoll driver's receive buffer. All sockets share it, and each is read once per tick.
pub const SHARED_BUFFER_BYTES: usize = 16 * 1024;
/// The number of events that the epoll driver takes per tick. The rest are reported in the next tick.
pub const READY_EVENTS: usize = 1024;
/// The number of connections that the epoll driver accepts per listener and tick, so that a connection storm does not
/// delay existing clients.
pub const ACCEPTS_PER_TICK: usize = 64;
/// The capacity of a mailbox (the message queue from one executor to another). Further messages wait in the sender's
/// outbox.
pub const MAILBOX_MESSAGES: usize = 1024;
/// Capacity of a mailbox when it is first used.
pub const FIRST_MAILBOX_MESSAGES: usize = 4;
/// The maximum number of messages taken from one mailbox per tick, so that one sending executor cannot starve the
/// sockets.
pub const MESSAGES_PER_TICK: usize = 256;
/// The maximum number of buffers in one vectored send (the kernel's UIO_MAXIOV).
pub const SEND_PIECES: usize = 1024;
/// The maximum bytes per send operation. Larger output is split, so that the service can see a slow reader's progress.
pub const SEND_BYTES: usize = 256 * 1024;
/// The maximum number of plaintext bytes that a transport encodes at once: a few TLS records.
pub const SEALED_BYTES: usize = 64 * 1024;
/// The limit, in bytes, on a transport's own unsent protocol messages, such as TLS alerts and key updates.
pub const MAX_CONTROL_OUTPUT_BYTES: usize = 16 * 1024;
/// The time budget for TLS handshakes in one tick. Once it is used up, no further handshake step begins in that tick. A
/// step that computes a signature takes between 0.1 ms (P-256) and 1 ms (RSA 2048).
pub const HANDSHAKE_TIME_PER_TICK: Duration = Duration::from_micros(500);
/// The minimum and maximum buffer size for one receive of encoded (TLS) bytes, when the service receives into its own
/// buffer. The buffer stays allocated while the receive waits for data.
pub const WIRE_BYTES: RangeInclusive<usize> = 16 * 1024..=64 * 1024;
/// How long accepting pauses when the process is out of file descriptors.
pub const ACCEPT_PAUSE_MS: u64 = 100;

/// Former name of [`ACCEPTS_PER_TICK`].
#[deprecated(note = "use `ACCEPTS_PER_TICK`")]
pub const ACCEPTS_A_TICK: usize = ACCEPTS_PER_TICK;

/// Former name of [`MESSAGES_PER_TICK`].
#[deprecated(note = "use `MESSAGES_PER_TICK`")]
pub const MESSAGES_A_TICK: usize = MESSAGES_PER_TICK;

/// Former name of [`HANDSHAKE_TIME_PER_TICK`].
#[deprecated(note = "use `HANDSHAKE_TIME_PER_TICK`")]
pub const HANDSHAKE_TIME_A_TICK: Duration = HANDSHAKE_TIME_PER_TICK;

/// The reads of the SSD tier that one shard's ring has in flight.
pub const MAX_RING_READS: usize = 256;
