//! The bounds on a shard's queues and buffers, and what happens when they are reached.

use std::time::Duration;

pub use crate::session::limits::{
    KEEP_BUFFER_BYTES, MAX_IN_FLIGHT_BYTES, MAX_OPEN_CURSORS, MAX_PENDING_REPLIES, SPARE_BUFFERS,
};

/// Maximum commands that one connection runs per tick. The rest waits for the next tick, so that one pipeline cannot
/// delay other clients.
pub const COMMANDS_PER_TURN: usize = 4096;

/// Maximum output bytes that a connection may produce before it yields, not counting the last reply. This lets
/// [`OUTPUT_PAUSE_BYTES`] and `client-output-buffer-limit` apply before all replies of a pipeline are written.
pub const OUTPUT_PER_TURN_BYTES: usize = 1024 * 1024;

/// Length of the time slice that all heavy clients of a shard share per tick. A command that overruns the slice
/// finishes, and the remaining commands wait for the next slice.
pub const SLICE_NS: u64 = 50_000;
/// Length of the time slice on a shard that has served no light client for [`LIGHT_CLIENTS_SEEN_MS`]. Longer slices
/// mean fewer ticks and so less overhead.
pub const LONG_SLICE_NS: u64 = 500_000;
pub const LIGHT_CLIENTS_SEEN_MS: u64 = 100;
/// The runs that heavy clients may have in flight beside light clients. A run executes when its keys arrive, outside
/// the time slices. At the limit, heavy clients wait for one to end, but at most [`LONG_SLICE_NS`].
pub(crate) const HEAVY_RUNS: usize = 4;
/// Once this many heavy clients are in the run queue, their replies are sent together. Doing that for fewer clients
/// would leave the executor idle while they all prepare their next requests.
pub const GATHER_HEAVY_CLIENTS: usize = 4;
/// Time that one heavy client may run in consecutive slices before it moves to the back of the run queue.
pub const HEAVY_TURN_NS: u64 = 1_000_000;
/// Maximum number of batches from other shards that may wait for a time slice. Nothing else bounds the batches of
/// disconnected clients. At the limit, each arriving batch causes one waiting batch to run.
///
/// Batches queued after a light client's batch or a split batch are exempt. They wait until the sending shard has
/// received the earlier replies ([`MAX_ANSWERS_IN_FLIGHT`]).
pub const HEAVY_BATCHES_WAITING: usize = 1024;

/// The missing part of a large value from which it is received without a copy. Shorter values are cheaper to
/// copy if they are pipelined, because each direct receive takes a tick.
pub(crate) const DIRECT_RECEIVE_BYTES: usize = 48 * 1024;

/// Commands per batch to another shard. A full batch is sent before the end of the tick.
pub const BATCH_COMMANDS: usize = 1024;
/// Argument bytes per batch to another shard. A full batch is sent before the end of the tick.
pub const BATCH_BYTES: usize = 1024 * 1024;

/// Keys per bundle of sequenced commands. A tick that gathers more, or [`BATCH_BYTES`] of arguments, begins another.
pub const BUNDLE_KEYS: usize = 2048;
/// Maximum bundles of one shard that have not returned. Beyond it, multi-shard commands take locks.
pub const BUNDLES_IN_FLIGHT: usize = 256;
/// Number of keys and fields in a client's sequenced commands at which its next command waits for their replies. A
/// multi-shard command, and each command of a block, counts as [`SEQUENCED_COMMAND_WEIGHT`] more keys.
pub const SEQUENCED_KEYS_PER_CLIENT: usize = 2048;
pub(crate) const SEQUENCED_COMMAND_WEIGHT: usize = 8;
/// The keys that a command on one shard counts as if its cost is unknown and it cannot be deferred, as for LREM.
pub(crate) const COSTLY_COMMAND_WEIGHT: usize = 32;
/// The largest COUNT of a sequenced XREAD or XREADGROUP, whose reply cannot be deferred. A longer read runs alone.
pub(crate) const SEQUENCED_STREAM_ENTRIES: i64 = 100;
/// The keys that a command counts as if it may copy a string of any length for a running snapshot, as APPEND does.
pub(crate) const STRING_COPY_WEIGHT: usize = 256;
/// The replies that one client gets from each part of a bundle before its reads of large values may be deferred.
pub(crate) const UNDEFERRED_REPLY_BYTES: usize = 32 * 1024;
/// How long deferred reads wait for a client that reads nothing. Their copies keep old data alive, so the replies are
/// then written, and fall under the limits on output.
pub(crate) const DEFERRED_READ_WAIT_MS: u64 = 30_000;
/// The keys of a bundle that an owner prefetches and runs in one step. They fit in the L1 cache.
pub(crate) const FRAGMENTS_PER_STEP: usize = 32;
/// The running time of a command from which other shards route around its shard. That costs a pipeline one round trip.
pub(crate) const SLOW_COMMAND_US: usize = 2000;
/// Number of times that a bundle is offered while its keys keep getting locked. Its commands then take locks.
pub(crate) const BUNDLE_OFFERS: usize = 3;
/// Maximum bundles kept for reuse, and the size beyond which a buffer of theirs is freed.
pub(crate) const SPARE_BUNDLES: usize = 16;
pub(crate) const REUSED_BUNDLE_BYTES: usize = 256 * 1024;
/// Housekeeping frees the last spare bundle only once in this many rounds.
pub(crate) const TRIMS_PER_LAST_BUNDLE: u8 = 10;

/// A shard that has run no command for this many polling intervals waits to be woken again.
pub(crate) const IDLE_POLLS: u64 = 3;
/// A shard that polls keeps its outgoing batches for up to this many intervals, if there are at least
/// [`MIN_BATCHES_TO_FILL`] and they average fewer than [`FILLED_BATCH_COMMANDS`].
pub(crate) const FILL_POLLS: u32 = 2;
pub(crate) const MIN_BATCHES_TO_FILL: usize = 4;
pub(crate) const FILLED_BATCH_COMMANDS: usize = 8;

/// How long a pipeline's first replies wait for those from other shards or the next slice, so that they share one send.
/// It covers a round trip between shards that are saturated or polling.
pub const COALESCE_MS: u64 = 10;
/// Maximum reply bytes that wait for [`COALESCE_MS`]. Larger output is sent at once.
pub const COALESCE_BYTES: usize = 16 * 1024;

/// Maximum batches in the outbox to another shard. Beyond it, the clients that feed the outbox are not read.
pub const OUTBOX_BATCHES: usize = 64;

/// Held-back commands from another shard run only while that shard has at most this many of our messages left to
/// receive. Each message may carry [`OUTPUT_PER_TURN_BYTES`] of replies, and they would pile up while the receiving
/// executor is descheduled.
pub const MAX_ANSWERS_IN_FLIGHT: usize = 4;

/// Maximum buffered input of a client that waits for the node. Beyond it, the socket is not read until the client resumes.
pub const STALLED_INPUT_BYTES: usize = 64 * 1024;

/// The most and the least unsent output at which a client's further commands wait until it reads.
pub const OUTPUT_PAUSE_BYTES: usize = 64 * 1024 * 1024;
pub const MIN_OUTPUT_PAUSE_BYTES: usize = 32 * 1024;
/// The fraction of `maxmemory` that the node spends on replies that postponing could avoid. They share the quarter that
/// resident memory may add with fragmentation.
pub(crate) const UNREAD_OUTPUT_DIVISOR: usize = 16;
/// The fraction of the unspent part that one client may take.
pub(crate) const PAUSE_DIVISOR: usize = 4;
/// The least credit that a request takes. A shard also reads the node's headroom again when its memory in transit has
/// changed by this much.
pub const MIN_CREDIT_BYTES: usize = 128 * 1024;
/// The measured memory for a key that is borrowed or watched, or for a subscribed channel.
pub const KEY_ENTRY_BYTES: usize = 700;
/// The measured memory for a key on which a client blocks.
pub const BLOCKED_KEY_BYTES: usize = 1000;
/// The measured memory for a key of a script that borrows none.
pub const SCRIPT_KEY_BYTES: usize = 300;
/// The measured memory for a key of a split command, or for a further mention of a key.
pub const SPLIT_KEY_BYTES: usize = 130;
/// A command with up to this many arguments needs no credit for its keys.
pub const FEW_ARGUMENTS: usize = MIN_CREDIT_BYTES / KEY_ENTRY_BYTES;
/// The interval between two checks of a socket that is not read until its client stalls or headroom is freed.
pub(crate) const INPUT_POLL: Duration = Duration::from_millis(2);
/// The longest single wait for memory: that of a large value, of a reply, or of the entries of many keys.
pub const MAX_VALUE_WAIT_MS: u64 = 30_000;

/// The memory in transit that one tick may add before further clients wait, as a fraction of `maxmemory` and at least.
pub(crate) const OUTPUT_PER_TICK_DIVISOR: usize = 160;
pub const MIN_OUTPUT_PER_TICK_BYTES: usize = 2 << 20;
/// Clients also wait while the bundles in flight read more than one key per this many bytes of that limit.
pub(crate) const TICK_BYTES_PER_READ_KEY: usize = 2048;
/// The longest time that clients wait for those bundles, so that a stalled shard does not stop the others.
pub(crate) const TICK_HOLD_MS: u64 = 20;
/// The change in a shard's sums of client memory at which it updates the node's, which all shards share.
pub(crate) const CHARGE_STEP_BYTES: usize = 16 * 1024;

/// The time without progress after which a client counts as not reading, rather than as slow.
pub const STALLED_MS: u64 = 10;
/// The time without progress after which such a client may be closed.
pub const CLOSABLE_AFTER_MS: u64 = 1000;
/// The least gap between two runs of a shard's housekeeping that is added to [`CLOSABLE_AFTER_MS`].
pub const MIN_PAUSE_MS: u64 = 300;
/// The most such pauses that are added, so that a shard that always pauses still closes a stalled client.
pub const MAX_COUNTED_PAUSES: usize = 4;

/// Once edits of borrowed cold values have taken this fraction of the container, their block or script spills them
/// while memory is short.
pub const BORROWED_WARMED_DIVISOR: usize = 16;

/// The least effective `maxmemory-clients`, as in Redis. With less, no client could correct the setting.
pub const MIN_MAXMEMORY_CLIENTS_BYTES: usize = 128 * 1024;
/// Maximum clients that one round of client eviction closes.
pub(crate) const CLIENT_EVICTIONS_PER_ROUND: usize = 256;
/// The pause after a round of client eviction. The sends of closed clients must end before their memory is free.
pub(crate) const CLIENT_EVICTION_PAUSE: Duration = Duration::from_millis(2);

/// The size from which lagging subscribers share a message. A reference takes 40 to 80 bytes.
pub const SHARED_MESSAGE_MIN_BYTES: usize = 256;

/// Unsent output at which an unauthenticated client is closed. The commands that it may use have replies of a few
/// hundred bytes.
pub const UNAUTHENTICATED_OUTPUT_BYTES: usize = 64 * 1024;

/// Minimum interval between warnings about HTTP requests, so that a sender cannot flood the log.
pub const HTTP_LOG_INTERVAL_MS: u64 = 60_000;

/// Number of blocked clients checked for a hang-up in each housekeeping run (ten per second).
pub const HANG_UP_CHECKS_PER_ROUND: usize = 256;

/// When a stream's key is lent to a shard to serve a blocked reader, at most this many additional blocked readers are
/// served with it. Serving that many occupies the shard for a few milliseconds.
pub const READERS_PER_VISIT: usize = 1024;

/// In a MULTI block that has locked the whole node, keys are fetched from other shards for this many commands at a
/// time. The tables that its scripts have borrowed are returned after this many uses of their keys.
pub const COMMANDS_PER_FETCH: usize = 256;

/// The commands that may share one check-out, and the time after which no further one begins. Other clients that need
/// the keys wait meanwhile.
pub const RUN_COMMANDS: usize = 32;
pub const RUN_NS: u64 = 1_000_000;
/// Maximum keys of a shared check-out. Each command searches them linearly.
pub const RUN_KEYS: usize = 128;
/// How far a run reads ahead in a client's input, which it parses twice.
pub const RUN_INPUT_BYTES: usize = 64 * 1024;
/// Maximum commands that wait for a shared check-out of the same keys, including those of disconnected clients. Further
/// ones request the keys themselves.
pub const RUN_QUEUE_LENGTH: usize = 1024;

/// Maximum keys per shard that a writable replica expires itself. Further keys stay until a client writes to them.
pub const MAX_OWN_EXPIRIES: usize = 1024 * 1024;

/// Entries that lazy freeing frees before it yields.
pub const FREE_PER_TURN: usize = 1024;

/// Maximum age of a shard's published count of evictable keys while memory is within the limit.
pub const EVICTABLE_PUBLISH_MS: u64 = 10;

/// Maximum keys evicted before one command.
pub const EVICTIONS_PER_COMMAND: usize = 128;
/// Keys that background eviction evicts before it yields. This takes well under half a millisecond.
pub const EVICTIONS_PER_TURN: usize = 512;
/// Growth of a shard's own data at which it looks again whose turn it is to evict.
pub const RECOUNT_BYTES: u64 = 64 * 1024;
/// Data above `maxmemory` from which writes wait for their room: at least, and per active shard.
pub const OVERSHOOT_BYTES: usize = 1024 * 1024;
pub const OVERSHOOT_BYTES_PER_SHARD: usize = 64 * 1024;
/// A MULTI block stops waiting for room when eviction has freed nothing for this long.
pub const BLOCK_EVICTION_STALL: Duration = Duration::from_millis(250);

/// Maximum keys evicted from the tracking table per tracked read, when it exceeds `tracking-table-max-keys`.
pub const TRACKING_EVICTIONS_PER_READ: usize = 100;
/// Maximum keys evicted from the tracking table per housekeeping round (ten per second): some milliseconds of work.
pub const TRACKING_EVICTIONS_PER_ROUND: usize = 2_500;
/// Maximum bytes evicted from the tracking table per tick after `maxmemory` was lowered: about a millisecond of work.
pub(crate) const TRACKING_EVICTION_BYTES_PER_TICK: usize = 128 * 1024;

/// Once this many subscribers have unsent messages, sending waits for a tick without new messages, so that each send
/// carries several.
pub const GATHER_SUBSCRIBERS: usize = 8;
/// Maximum ticks for which pub/sub messages are held for batching.
pub const GATHER_TICKS: u32 = 4;

/// The longest string accepted from a primary, whether in its stream, in a snapshot or as a command's result. It is the
/// most that any primary allows, since the primary's `proto-max-bulk-len` may differ.
pub const MAX_STRING_BYTES: u64 = crate::resp::parser::MAX_BULK_BYTES;

/// Number of slots whose keys CLUSTER SLOT-STATS counts before it yields. Counting a slot visits at most one hash table
/// segment per database.
pub const SLOTS_COUNTED_PER_TURN: u16 = 64;

/// Bytes of RESTORE commands that MIGRATE serialises per batch. It continues once the target has answered them.
pub const MIGRATE_BATCH_BYTES: usize = 1 << 20;
/// The longest reply accepted from a MIGRATE target. A longer one is an I/O error.
pub const MIGRATE_REPLY_BYTES: usize = 4096;
/// Maximum idle MIGRATE connections per shard. Beyond it, the least recently used one is closed. Each is kept for
/// `MIGRATE_LINK_IDLE`.
pub const MIGRATE_CACHED_LINKS: usize = 64;
pub const MIGRATE_LINK_IDLE: Duration = Duration::from_secs(10);
/// Maximum keys that a shard removes per tick from slots that the node has lost. This takes a fraction of a
/// millisecond.
pub const KEYS_REMOVED_PER_STEP: usize = 1024;

/// Output that is held back in a cluster while a MULTI block runs, so that MOVED can replace it if the slot is lost.
/// A longer reply is sent as it grows, and the loss of the slot then closes the connection.
pub const TENTATIVE_REPLY_BYTES: usize = 1 << 20;
/// Maximum messages from a shard that the control executor has not received yet. Beyond it, commands that may publish
/// to other nodes wait.
pub const MAX_BUS_MESSAGES_IN_FLIGHT: usize = 64;
/// Maximum bytes of one shard's messages for other nodes that wait for the group's commit. Beyond it, publishers wait.
pub const WITHHELD_BUS_BYTES: usize = 4 << 20;
/// Maximum bytes of messages from other nodes that wait for the shards. Further messages are dropped.
pub const UNDELIVERED_BUS_BYTES: usize = 256 << 20;

/// How long a script runs before it yields to other clients.
pub const SCRIPT_SLICE: Duration = Duration::from_millis(1);
/// Once a script is this old, requests for the whole-node lock wait for it without entering the lock queues.
/// Doing that for shorter scripts would only add messages.
pub const SCRIPT_LONG_AFTER: Duration = Duration::from_millis(10);
/// Script age after which SCRIPT KILL applies to it, unless `busy-reply-threshold` is lower.
pub const SCRIPT_KILLABLE_AFTER: Duration = Duration::from_millis(100);
/// Limits on the keys that a script may touch, its fetches from other shards, and the bytes of messages and events that
/// it may hold back. Beyond any of them it runs under the whole-node lock, where nothing has to be kept for a rollback.
/// There it returns its borrowed tables at each limit, so that their owners can process the changes.
pub const SCRIPT_KEYS: usize = 16 * 1024;
pub const SCRIPT_FETCHES: usize = 256;
pub const SCRIPT_DEFERRED_BYTES: usize = 16 << 20;
/// Limits on the undeclared keys that a script locks in advance after a conflict, on the bytes of their names, and on
/// such restarts of one call. Beyond any of them it takes the whole-node lock, under which it meets no conflict.
pub const SCRIPT_EXPECTED_KEYS: usize = 16;
pub const SCRIPT_EXPECTED_KEY_BYTES: usize = 4096;
pub const SCRIPT_CONFLICTS: usize = 3;
/// Interval at which a snapshot or a role change retries the whole-node lock while a script is busy.
pub const BUSY_RETRY: Duration = Duration::from_millis(100);
/// Interval at which a replica checks whether the backpressure that holds up its primary's stream has ended.
pub(crate) const WAVE_RETRY: Duration = Duration::from_millis(1);
/// Maximum locks per shard that are marked busy because their request waits for a busy script. Commands that queue for
/// a marked lock are refused with BUSY. Beyond this limit, they wait instead.
pub const BUSY_LOCKS: usize = 32;
/// Maximum waiting or suspended scripts per shard, including those of disconnected clients. Further scripts are
/// refused.
pub const MAX_PENDING_SCRIPTS: usize = 64 * 1024;
/// Time limit for a client's TLS handshake, during which it counts towards `maxclients`.
pub const HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
/// How long a client in a cluster of groups has to react to a lost or refused shard channel before it is closed.
pub const STRANDED_SUBSCRIBER_MS: u64 = 500;

/// The connections kept beyond `maxclients`, for TLS handshakes and for members, which each open up to three at once.
pub const RESERVED_CONNECTIONS: usize = 32;
/// How long such a connection may take to finish its handshake or become a link between members.
pub const RESERVE_TIMEOUT_MS: u64 = 2000;

/// How long the move of a connection to another shard waits for the remote peer, or for commands that visit all
/// clients, before it is cancelled.
pub const MOVE_STALL_TIMEOUT: Duration = Duration::from_millis(5);
/// Total time limit of a connection move, including the client's earlier commands.
pub const MOVE_TIMEOUT: Duration = Duration::from_millis(250);
/// Cooldown after a move, during which a connection is not moved again for its keys or its load.
pub const MOVE_COOLDOWN_MS: u64 = 1000;
/// Number of connections examined in each round of deciding which connections to move to another shard. The next round
/// continues with the following ones.
pub const CLIENTS_WEIGHED_PER_ROUND: usize = 4096;
/// Polling interval at which a query over all clients checks whether the clients moving between shards have arrived.
pub const TRANSIT_POLL: Duration = Duration::from_micros(100);
/// Command time between two samples of slot heat (time spent per slot) and client affinity (which shard owns a client's
/// keys).
pub const SAMPLE_PERIOD_US: u32 = 40;
/// Commands per shard and balancing round that count towards client affinity in addition to the samples. Under a light
/// load, samples alone would take thousands of commands to place a client.
pub(crate) const AFFINITY_VOTES_PER_ROUND: u32 = 256;
/// Maximum number of sampling periods that one load sample may represent. This amounts to one second.
pub const MAX_PERIODS_PER_SAMPLE: u32 = 25_000;
/// Maximum buffered samples of slot heat. Further samples are dropped.
pub const HEAT_SAMPLES: usize = 8192;

/// Interval for polling a thread that loads certificates or starts executors.
pub const THREAD_POLL: Duration = Duration::from_millis(1);

/// Has no effect.
#[deprecated(note = "the headroom limits the memory of clients")]
pub const CLIENT_BUDGET_PERCENT: u64 = 5;

/// Has no effect.
#[deprecated(note = "the headroom limits the memory of clients")]
pub const MIN_CLIENT_BUDGET_BYTES: usize = 4 << 20;

/// Has no effect.
#[deprecated(note = "the headroom limits the memory of clients")]
pub const MIN_BACKLOG_BYTES: usize = 12 << 20;

/// Has no effect.
#[deprecated(note = "the headroom limits the memory of clients")]
pub const LONG_PIPELINE_BYTES: usize = 72 << 20;

/// Has no effect.
#[deprecated(note = "requests take credit from the headroom")]
pub const MIN_INTAKE_PLACES: usize = 4;

/// Has no effect.
#[deprecated(note = "requests take credit from the headroom")]
pub const MAX_INTAKE_PLACES: usize = 1024;

/// Has no effect.
#[deprecated(note = "requests take credit from the headroom")]
pub const INTAKE_PLACE_MS: u64 = 100;

/// Has no effect.
#[deprecated(note = "the shards share one directory of subscriptions")]
pub const ANNOUNCEMENT_BYTES: usize = 64 << 10;

/// Former name of [`MAX_PENDING_REPLIES`].
#[deprecated(note = "use `MAX_PENDING_REPLIES`")]
pub const REPLIES_WAITING: usize = MAX_PENDING_REPLIES;

/// Former name of [`MAX_IN_FLIGHT_BYTES`].
#[deprecated(note = "use `MAX_IN_FLIGHT_BYTES`")]
pub const REQUESTED_BYTES: usize = MAX_IN_FLIGHT_BYTES;

/// Former name of [`MAX_OWN_EXPIRIES`].
#[deprecated(note = "use `MAX_OWN_EXPIRIES`")]
pub const OWN_EXPIRIES: usize = MAX_OWN_EXPIRIES;

/// Former name of [`EVICTIONS_PER_COMMAND`].
#[deprecated(note = "use `EVICTIONS_PER_COMMAND`")]
pub const EVICTIONS_A_COMMAND: usize = EVICTIONS_PER_COMMAND;

/// Former name of [`SCRIPT_DEFERRED_BYTES`].
#[deprecated(note = "use `SCRIPT_DEFERRED_BYTES`")]
pub const SCRIPT_UNTOLD_BYTES: usize = SCRIPT_DEFERRED_BYTES;

/// Former name of [`COMMANDS_PER_TURN`].
#[deprecated(note = "use `COMMANDS_PER_TURN`")]
pub const COMMANDS_A_TURN: usize = COMMANDS_PER_TURN;

/// Former name of [`OUTPUT_PER_TURN_BYTES`].
#[deprecated(note = "use `OUTPUT_PER_TURN_BYTES`")]
pub const OUTPUT_A_TURN_BYTES: usize = OUTPUT_PER_TURN_BYTES;

/// Maximum number of empty queues that the reply gate keeps for reuse. Each client with waiting output needs one.
pub(crate) const SPARE_WITHHELD: usize = 1024;

/// How long a primary that hands over holds new commands, so that those in flight can finish.
pub(crate) const HAND_OVER_DRAIN_MS: u64 = 250;
/// The end of that time, in which the clients with a WATCH are held too. One that has been silent as long is held at
/// once.
pub(crate) const LAST_WATCH_MS: u64 = 50;
/// The longest time that a former primary forwards the clients of its ordinary port, and the default of
/// `group-forwarding-time`. Clients that poll for the primary, and load balancers, take up to 6 seconds to notice.
pub const FORWARDING_MS: u64 = 7000;
/// How long a member forwards, redirects or relays before an exit. Docker allows 10 seconds, with the final save.
pub const EXIT_FORWARDING_MS: u64 = 2000;
/// How much longer it waits for a busy client to become idle.
pub const FORWARDING_GRACE_MS: u64 = 1000;
/// How long an exit waits for the primary's last bytes to reach the clients that this member relays.
pub const RELAY_EXIT_GRACE: Duration = Duration::from_secs(2);
/// The silence after which a client counts as idle. One that reacts to each reply sends sooner.
pub(crate) const IDLE_BEFORE_CLOSE_MS: u64 = 3;
/// How long applications get to act on `+switch-master`, before their held commands are forwarded. go-redis closes its
/// connections then, and repeats their unanswered commands on the new primary.
pub const SWITCH_NOTICE_MS: u64 = 250;
/// That time for node-redis, which does the same, but first computes for up to a second.
pub const SLOW_SWITCH_NOTICE_MS: u64 = 1500;
/// How long subscribers get to reconnect after a hand-over, before a PUBLISH is forwarded. It is below GLIDE's timeout.
pub const RESUBSCRIPTION_MS: u64 = 100;
/// The time from a hand-over or the start of a shutdown to the clients' notices. Load balancers must first have stopped
/// choosing that member.
pub const NOTICE_DELAY_MS: u64 = 1000;
/// The time that a notice gives, which fits into [`EXIT_FORWARDING_MS`]. redis-py reconnects after half of it.
pub(crate) const NOTICE_SECONDS: i64 = 1;
/// The most ranges of slots in a notice. Each client gets a copy, so a more scattered transfer is not reported.
pub const MAX_REPORTED_RANGES: usize = 64;
/// For how long after a time without a primary a new client may still be dialling the last address that it knew.
pub(crate) const STALE_ADDRESS_MS: u64 = 2000;
/// The age from which a connection that cannot reach the primary is closed. It limits the rate of reconnections.
pub const MIN_CONNECTION_MS: u64 = 1000;

/// How long a group's member waits for a closed client that receives none of its last replies.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a closed client may take to receive its last replies. Forwarding allows as long again.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A socket does not linger if its last reply has arrived, and left longer ago than this.
pub(crate) const LINGER_AFTER_REPLY_MS: u64 = 1000;
/// The longest interval between two checks of lingering sockets. The interval starts at 1 ms and doubles.
pub(crate) const MAX_LINGER_POLL: Duration = Duration::from_millis(50);

/// The largest files for whose load at start-up commands wait. Redis reads this much before it serves any client.
pub const SHORT_LOAD_BYTES: usize = 2 << 20;
/// How long commands wait for such a load.
pub const SHORT_LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The default timeout of GROUP VERIFY. It covers a running save and the digest of many gigabytes under load.
pub const VERIFY_TIMEOUT_MS: u64 = 600_000;
/// The timeout grows by the time in which a slow disk reads the SSD tier twice.
pub(crate) const VERIFIED_COLD_BYTES_PER_MS: u64 = 10_000;

/// The most bytes of records that one shard copies for a repair during a save. They are sent all at once.
pub const MAX_COPIED_BYTES: usize = 64 << 20;

/// The most bytes of values that one step of a repair writes as commands. That takes about a tenth of a second.
pub const MAX_LOGGED_BYTES_PER_STEP: usize = 64 << 20;
