//! The bounds of one core's queues and buffers, and what happens when they are reached.

use std::time::Duration;

pub use crate::session::limits::{KEEP_BUFFER_BYTES, REPLIES_WAITING, REQUESTED_BYTES, SPARE_BUFFERS};

/// Commands of one connection in one turn; the rest waits for the next tick, so that nobody waits behind one client's pipeline.
pub const COMMANDS_A_TURN: usize = 4096;

/// Bytes that one connection's commands may add to its output in one turn, the last one's reply excepted. So what a pipeline asks for is
/// measured against [`OUTPUT_PAUSE_BYTES`] and `client-output-buffer-limit` before it has all been written.
pub const OUTPUT_A_TURN_BYTES: usize = 1024 * 1024;

/// Command time that all heavy clients of a core share in one tick. The command that passes it is finished; the rest waits.
pub const SLICE_NS: u64 = 50_000;
/// The same on a core that has served no light client for [`LIGHT_CLIENTS_SEEN_MS`]: fewer ticks cost less.
pub const LONG_SLICE_NS: u64 = 500_000;
pub const LIGHT_CLIENTS_SEEN_MS: u64 = 100;
/// From so many heavy clients in the run queue on, replies to them are sent together. Fewer would leave the core idle while all prepare their next requests.
pub const GATHER_HEAVY_CLIENTS: usize = 4;
/// Slices that one heavy client has in a row, before it goes to the end of the run queue.
pub const HEAVY_TURN_NS: u64 = 1_000_000;
/// Batches from other cores that wait for a slice; those of clients that are gone have no other bound. Beyond, one runs for each that comes. Behind a
/// light batch or the rest of a split one they wait for something else: for their core to take its answers ([`UNTAKEN_ANSWERS`]).
pub const HEAVY_BATCHES_WAITING: usize = 1024;

/// Commands in one batch to another core; a fuller one leaves before the end of the tick.
pub const BATCH_COMMANDS: usize = 1024;
/// Bytes of arguments in one batch, likewise.
pub const BATCH_BYTES: usize = 1024 * 1024;

/// How long the first replies to a pipeline wait for those from other cores or the next slice, to share one send. Then they are sent alone.
pub const COALESCE_MS: u64 = 2;
/// Bytes of replies that may wait like that; more are sent at once.
pub const COALESCE_BYTES: usize = 16 * 1024;

/// Batches that may wait in the outbox to another core. Beyond, the clients that feed it are not read.
pub const OUTBOX_BATCHES: usize = 64;

/// Messages that another core may have to take yet while commands of it that were held back go on. Each may be an answer of [`OUTPUT_A_TURN_BYTES`], and a
/// core that gets no processor for a while takes none.
pub const UNTAKEN_ANSWERS: usize = 4;

/// Input kept of a client that cannot go on; beyond, its socket is not read until it can.
pub const STALLED_INPUT_BYTES: usize = 64 * 1024;

/// Unsent output from which on a client's further commands wait until it has read (only reached where
/// `client-output-buffer-limit` is higher or off).
pub const OUTPUT_PAUSE_BYTES: usize = 64 * 1024 * 1024;

/// Unsent output of a client that has not authenticated; beyond, it is closed. What it may use is answered with a few hundred bytes.
pub const UNAUTHENTICATED_OUTPUT_BYTES: usize = 64 * 1024;

/// How often the log may say that a connection speaks HTTP, in milliseconds: whoever makes them could fill it otherwise.
pub const HTTP_LOG_INTERVAL_MS: u64 = 60_000;

/// Blocked clients whose sockets are asked in one round of housekeeping whether the peer is gone.
pub const HANG_UPS_ASKED: usize = 256;

/// Blocked readers of a stream that are served in one visit of it, beside the first: some milliseconds, in which their core does nothing else.
pub const READERS_A_VISIT: usize = 1024;

/// Commands of a block with everything locked whose keys are fetched from other cores in one go.
pub const FETCHED_TOGETHER: usize = 256;

/// Keys of a core that clients of a writable replica have written and that it removes itself when their time has passed. What comes beyond stays until a
/// client writes to it.
pub const OWN_EXPIRIES: usize = 1024 * 1024;

/// Entries freed in one go of lazy freeing.
pub const FREE_A_TURN: usize = 1024;

/// Entries, or elements of large collections, looked at in one go when memory is compacted.
pub const COMPACT_A_TURN: usize = 256;

/// How old the other cores' view of a core's evictable keys may be while memory is within the limit.
pub const EVICTABLE_TOLD_MS: u64 = 10;

/// Evictions for one command, on a core that holds its even share of the keys.
pub const EVICTIONS_A_COMMAND: usize = 128;
/// The same in one turn of eviction beside the commands: about half a millisecond.
pub const EVICTIONS_A_TURN: usize = 512;
/// Memory above `maxmemory` from which on commands that may need more wait for eviction.
pub const OVERSHOOT_BYTES: usize = 1024 * 1024;

/// Keys that a tracked read of a new key makes the table forget at most, when it is above `tracking-table-max-keys`.
pub const FORGOTTEN_AT_ONCE: usize = 100;
/// The same in one round of housekeeping, of which there are ten a second: some milliseconds of work.
pub const FORGOTTEN_IN_BACKGROUND: usize = 2_500;

/// From so many subscribers on, messages wait until a tick has brought no more of them, so that each subscriber is sent several at once.
pub const GATHER_SUBSCRIBERS: usize = 8;
/// Ticks that messages wait at most.
pub const GATHER_TICKS: u32 = 4;

/// The longest string that is taken from a primary, in its stream, in a snapshot, and as what a command of it makes: as long as any primary may have
/// it, whose `proto-max-bulk-len` may be another.
pub const MAX_STRING_BYTES: u64 = crate::resp::parser::MAX_BULK_BYTES;

/// Slots whose keys CLUSTER SLOT-STATS counts before the core serves others. Each takes at most one segment of each database.
pub const SLOTS_COUNTED_A_TURN: u16 = 64;

/// RESTORE commands that MIGRATE serialises in one turn of a core. It goes on when the target has answered them.
pub const MIGRATE_BATCH_BYTES: usize = 1 << 20;
/// The longest reply of a target of MIGRATE. A longer one is an I/O error.
pub const MIGRATE_REPLY_BYTES: usize = 4096;
/// Idle links to such targets that a core keeps, and for how long. Beyond that the least recently used one is closed.
pub const MIGRATE_CACHED_LINKS: usize = 64;
pub const MIGRATE_LINK_IDLE: Duration = Duration::from_secs(10);
/// Keys of lost slots that a core removes in one tick: a fraction of a millisecond.
pub const REMOVED_A_STEP: usize = 1024;

/// Output that is held back in a cluster while a MULTI block runs, so that MOVED can replace it if the slot is lost.
/// A longer reply is sent as it grows, and the loss of the slot then closes the connection.
pub const TENTATIVE_REPLY_BYTES: usize = 1 << 20;
/// Messages of a core that the replication executor has not taken yet. Beyond this, commands that may publish to other nodes wait.
pub const UNTAKEN_FOR_BUS: usize = 64;
/// Messages of other nodes that wait for the cores. Further ones are dropped.
pub const UNDELIVERED_BUS_BYTES: usize = 256 << 20;

/// How long a script runs before its core serves others.
pub const SCRIPT_SLICE: Duration = Duration::from_millis(1);
/// From this age on, requests for all keys wait for a script outside the lock queues. For a shorter script that would only add
/// messages.
pub const SCRIPT_LONG_AFTER: Duration = Duration::from_millis(10);
/// From when on SCRIPT KILL takes a script for one that is meant, if `busy-reply-threshold` is not lower.
pub const SCRIPT_KILLABLE_AFTER: Duration = Duration::from_millis(100);
/// Keys that a script may touch, times that it may fetch some from other cores, and bytes of messages and events that it may hold back. Beyond any of
/// them it runs under the whole-node lock, where nothing has to be kept for a rollback.
pub const SCRIPT_KEYS: usize = 16 * 1024;
pub const SCRIPT_FETCHES: usize = 256;
pub const SCRIPT_UNTOLD_BYTES: usize = 16 << 20;
/// How often a snapshot or a change of role asks for the whole-node lock while a script is busy.
pub const BUSY_RETRY: Duration = Duration::from_millis(100);
/// Locks of a core that are marked as busy because they wait for a script. Who waits behind further ones is not refused, and waits.
pub const BUSY_LOCKS: usize = 32;
/// Scripts that wait or are suspended on one core, those of clients that have gone included. Further ones are refused.
pub const SCRIPTS_UNDER_WAY: usize = 64 * 1024;
/// Time for a client to complete its TLS handshake, in which it holds one of `maxclients`.
pub const HANDSHAKE_TIMEOUT_MS: u64 = 10_000;

/// How long a move to another core waits for the peer, or for questions about all clients, before it is called off.
pub const MOVE_PATIENCE: Duration = Duration::from_millis(5);
/// The same including the time that the client's earlier commands take.
pub const MOVE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long after a move a connection is not moved for its keys or its load.
pub const MOVE_REST_MS: u64 = 1000;
/// Connections that one round of placement looks at. The next round continues behind them.
pub const WEIGHED_A_ROUND: usize = 4096;
/// How often a question about all clients checks whether those in transit have arrived.
pub const TRANSIT_POLL: Duration = Duration::from_micros(100);
/// Command time between two samples of slot heat and client affinity.
pub const SAMPLE_PERIOD_US: u32 = 40;
/// Periods that one sample stands for at most: a second.
pub const PERIODS_A_SAMPLE: u32 = 25_000;
/// Samples of slot heat that wait to be taken. Further ones are dropped.
pub const HEAT_SAMPLES: usize = 8192;

/// How often a thread that loads certificates or starts executors is asked whether it has finished.
pub const THREAD_POLL: Duration = Duration::from_millis(1);
