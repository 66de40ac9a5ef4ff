//! Limits on the resources held per client, and what happens when they are reached.

/// The maximum number of replies that a connection may await from other shards. At the limit, parsing pauses until half
/// of them have arrived.
pub const MAX_PENDING_REPLIES: usize = 4096;

/// The maximum total size of a connection's commands in flight to other shards. At the limit, parsing pauses. The
/// command that reaches the limit may exceed it.
pub const MAX_IN_FLIGHT_BYTES: usize = 512 * 1024;

/// Input and output buffers larger than this are not kept for reuse.
pub const KEEP_BUFFER_BYTES: usize = 64 * 1024;

/// The maximum number of output buffers and batches kept for reuse.
pub const SPARE_BUFFERS: usize = 128;

/// The number of periodic sweeps that it takes to check every client once. There are ten sweeps per second.
pub(crate) const SWEEPS_PER_FULL_PASS: usize = 10;

/// The maximum number of parts of a client's output that wait separately in the reply gate. Further output joins the
/// last part, which then waits for both.
pub(crate) const MAX_WITHHELD_PARTS: usize = 4;

/// The commands, and their bytes, after which a forwarded client waits for the new primary's replies.
pub(crate) const MAX_FORWARDED_COMMANDS: usize = 256;
pub(crate) const MAX_FORWARDED_BYTES: usize = 64 << 10;
/// The scans that a forwarded client may have in progress. Continuing an older one closes the client.
pub const MAX_OPEN_CURSORS: usize = 64;
/// The scripts that a forwarded client's link remembers having carried. An older one is sent again.
pub(crate) const MAX_SENT_SCRIPTS: usize = 128;
