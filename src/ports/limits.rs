//! The limits of the Sentinel port and the primary port. Each port also takes at most `maxclients` connections.

use std::time::Duration;

use crate::shard::limits::{FORWARDING_GRACE_MS, FORWARDING_MS};

/// The longest interval between checks of the connections' deadlines.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest one, so that many deadlines do not cause as many passes over all connections.
pub(super) const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(10);

// The Sentinel port

/// How long a query waits for the end of a failover. Clients often give a Sentinel half a second.
pub(super) const QUERY_HOLD: Duration = Duration::from_millis(250);
/// How much longer than `group-timeout` an election may last before the port sends its clients to other members.
pub const ELECTION_MARGIN: Duration = Duration::from_secs(1);
/// The longest request, and the unexecuted input at which receiving stops.
pub const MAX_REQUEST_BYTES: usize = 16 << 10;
/// The longest argument. It is too short for the parser to receive it separately.
pub(super) const MAX_ARGUMENT_BYTES: u64 = 8 << 10;
const _: () = assert!((MAX_ARGUMENT_BYTES as usize) < crate::resp::parser::LARGE_MIN_BYTES);
pub(super) const MAX_ARGUMENTS: i64 = 256;
/// The unsent output at which a client's commands wait.
pub(super) const OUTPUT_PAUSE_BYTES: usize = 16 << 10;
/// The unsent output at which a subscriber is closed, and at which COMMAND fails.
pub const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// The most channels and patterns of a client, and the most prefixes. Redis's Sentinel has some 40 kinds of events.
pub const MAX_SUBSCRIPTIONS: usize = 128;
/// The longest channel, pattern, prefix or client name.
pub(super) const MAX_NAME_BYTES: usize = 256;
/// How long a client that is not a subscriber may be idle.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

// The primary port

/// How much longer than `group-timeout` a new connection waits for a primary. That covers a whole unplanned failover.
pub const PRIMARY_WAIT_MARGIN: Duration = Duration::from_secs(2);
/// The wait after which a client's hang-up means that it has given up, rather than that it has sent all its commands.
pub const HALF_CLOSED_WAIT: Duration = Duration::from_secs(1);
/// The pause before a waiting connection tries the same primary again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The most bytes that the primary may send in reply to a greeting. Its longest reply is that of protected mode.
pub(super) const MAX_GREETING_REPLY_BYTES: usize = 4 << 10;
/// The bytes queued for one side of a relay at which the other side is not read. As many again may be in flight.
pub const RELAY_PAUSE_BYTES: usize = 64 << 10;
/// How long a client may read nothing before the primary's close ends its relay. Without a relay, Linux would keep the
/// rest of a closed socket's output for five to six minutes.
pub const RELAY_STALL_SECONDS: usize = 600;
/// How long relays stay open after their primary has stopped serving, so that its last replies arrive.
pub(super) const FAILOVER_GRACE: Duration = Duration::from_millis(100);
/// How long relays to a removed member stay open. It may have just handed over, and closes them when it stops forwarding.
pub const REMOVAL_GRACE: Duration = Duration::from_millis(FORWARDING_MS + 2 * FORWARDING_GRACE_MS);
/// How long a client's input is discarded after its last byte is sent. It is extended while the client is still receiving.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// The least time between two warnings that the primary refuses this member.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(10);
