//! Everything that a seed chooses before the nodes start.

use super::disturbances::Disturbance;
use super::look_aside::Budget;
use crate::common::Rng;

/// The constants that `threshold!` wraps in `src/`, each with its least value.
pub(super) const THRESHOLDS: &[(&str, usize)] = &[
    ("ATTACH_MIN_BYTES", 16),
    ("BATCH_BYTES", 100),
    ("BATCH_COMMANDS", 1),
    ("BLOCK_BYTES", 16),
    ("BUNDLES_IN_FLIGHT", 1),
    ("BUNDLE_KEYS", 2),
    ("CHUNK_BYTES", 100),
    ("COMMANDS_PER_FETCH", 1),
    ("COMMANDS_PER_TURN", 1),
    ("DEALING_PAUSE_BYTES", 100),
    ("DIRECT_RECEIVE_BYTES", 100),
    ("EVICTIONS_PER_COMMAND", 1),
    ("EVICTIONS_PER_TURN", 4),
    ("FRAGMENTS_PER_STEP", 1),
    ("FREE_PER_TURN", 4),
    ("HUGE_BYTES", 1000),
    ("IN_FLIGHT_BYTES", 4000),
    ("KEEP_BUFFER_BYTES", 16),
    ("KEYS_PER_STEP", 2),
    ("KEYS_PER_VICTIM", 1),
    ("LARGE_BATCH_BYTES", 100),
    ("LARGE_FROM_BYTES", 100),
    ("MAX_COPIED_BYTES", 1000),
    ("SEGMENTS_PER_SLICE", 1),
    ("STEP_WORK_US", 10),
    ("MAX_COPIED_REPLY_BYTES", 100),
    ("MAX_COPY_BYTES", 2000),
    ("MAX_DIRECTLY_WRITTEN_BYTES", 16),
    ("MAX_ELEMENTS_PER_STEP", 1),
    ("MAX_FORWARDED_COMMANDS", 1),
    ("MAX_IMMEDIATE_ELEMENTS", 1),
    ("MIN_CREDIT_BYTES", 256),
    ("MAX_IN_FLIGHT_BYTES", 500),
    ("MAX_KEPT_BYTES", 100_000),
    ("MAX_LOGGED_BYTES_PER_STEP", 1000),
    ("MAX_LOTS", 1),
    ("MAX_LOT_BYTES", 500),
    ("MAX_NAMES_BESIDE_SAVE", 20),
    ("MAX_PATCH_BYTES", 5000),
    ("MAX_PENDING_REPLIES", 4),
    ("MAX_PIECE_BYTES", 500),
    ("MAX_REUSED_BYTES", 16),
    ("MAX_SEND_BYTES", 2000),
    ("MAX_TLS12_RECORDS", 1_000_000),
    ("MAX_UNACKNOWLEDGED_BYTES", 2000),
    ("MAX_WAVE_STEPS", 2),
    ("MESSAGES_PER_TICK", 1),
    ("MIN_LARGE_BYTES", 100),
    ("MIN_LARGE_VALUE_ELEMENTS", 4),
    ("MIN_LOT_BYTES", 1),
    ("MIN_PACKED_BYTES", 30),
    ("MIN_SPLIT_BYTES", 500),
    ("MIN_SPLIT_STRING_BYTES", 2000),
    ("MIN_TAILED_KEYS", 1),
    ("MIN_UNREAD_BYTES", 1),
    ("NEW_KERNEL", 1),
    ("OUTPUT_PAUSE_BYTES", 32 << 10),
    ("OUTPUT_PER_TURN_BYTES", 200),
    ("OVERSHOOT_BYTES", 10_000),
    ("PACKING_LAG_BYTES", 0),
    ("PARCEL_BYTES", 200),
    ("PIECE_BYTES", 100),
    ("RECEIVE_BYTES", 2000),
    ("RELAY_STALL_SECONDS", 60),
    ("REUSED_BUNDLE_BYTES", 16),
    ("RUN_COMMANDS", 1),
    ("SCRIPT_FETCHES", 1),
    ("SCRIPT_KEYS", 1),
    ("SEALED_BYTES", 500),
    ("SMALL_REPLY_BYTES", 64),
    ("SENDING_CROWD", 1),
    ("SEND_BYTES", 1000),
    ("SEND_PIECES", 2),
    ("SEQUENCED_KEYS_PER_CLIENT", 16),
    ("SLOW_COMMAND_US", 1),
    ("SMALL_FILE_BYTES", 16),
    ("STALLED_INPUT_BYTES", 100),
    ("STASH_COMPACTION_THRESHOLD_BYTES", 16),
    ("TURN_BYTES", 500),
    ("UNDEFERRED_REPLY_BYTES", 16),
];

/// The constants of the SSD tier. A plan with a tier always lowers the first two, so that small data is spilled.
pub(super) const TIER_THRESHOLDS: &[(&str, usize)] = &[
    ("MAX_WARM_BYTES", 0),
    ("EXTENT_BYTES", 8192),
    ("MIN_COLD_BYTES", 45),
    ("COLD_PIECE_BYTES", 100),
    ("COLD_WINDOW_BYTES", 20_000),
    ("MAX_EXTENTS", 10),
    ("MAX_FETCHING_BYTES", 1000),
    ("MAX_MOVED_BYTES", 5000),
    ("MAX_RING_READS", 2),
    ("MAX_SHORT_FETCH_BYTES", 1000),
    ("MAX_UNWRITTEN_EXTENTS", 1),
];

/// Directives that change no reply, with their values. CONFIG SET changes them during a run too.
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("activedefrag", "no|yes"),
    ("active-defrag-ignore-bytes", "1"),
    ("aof-timestamp-enabled", "no|yes"),
    ("auto-aof-rewrite-min-size", "1mb"),
    ("group-client-notices", "no|yes"),
    ("group-forwarding-time", "7000|3600000"),
    ("hz", "10|100"),
    ("latency-monitor-threshold", "0|1"),
    ("lazyfree-lazy-eviction", "no|yes"),
    ("lazyfree-lazy-user-flush", "no|yes"),
    ("notify-keyspace-events", "KEA|Ex"),
    ("rdb-key-save-delay", "0|50"),
    ("rdbcompression", "no|yes"),
    ("repl-backlog-size", "16kb|16mb"),
    ("repl-compression", "no|yes|yes"),
    ("repl-diskless-load", "disabled|swapdb"),
    ("repl-diskless-sync", "no|yes"),
    ("repl-repair", "no|yes"),
    ("slowlog-log-slower-than", "0|10000"),
    ("tracking-table-max-keys", "10|1000000"),
    ("value-compression", "no|lz4|lz4"),
];

/// Directives that replies can reveal, so the references get them too.
const ENCODINGS: &[(&str, &str)] = &[
    ("hash-max-listpack-entries", "0|8"),
    ("hll-sparse-max-bytes", "30"),
    ("list-compress-depth", "1"),
    ("list-max-listpack-size", "3|-1"),
    ("set-max-intset-entries", "4"),
    ("stream-node-max-entries", "2|10"),
    ("zset-max-listpack-entries", "0"),
];

/// With these directives, the manual asks for more memory. They keep their defaults in a container.
const COSTLY_SETTINGS: [&str; 3] = ["activedefrag", "repl-backlog-size", "repl-diskless-load"];

pub(super) const TIER_BYTES: i64 = 16 << 20;

const START_SETTINGS: &[(&str, &str)] = &[("io-driver", "epoll"), ("shards-pipeline-order", "no|yes")];
const POLICIES: &str = "allkeys-lru|allkeys-lfu|allkeys-random|allkeys-adaptive|volatile-lru|volatile-lfu|\
    volatile-random|volatile-adaptive|volatile-ttl|noeviction";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Topology {
    #[default]
    Single,
    Replica,
    Group,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub seed: u64,
    pub topology: Topology,
    /// The number of shards of each node.
    pub shards: Vec<usize>,
    pub balance: &'static str,
    pub has_tls: bool,
    pub has_tier: bool,
    pub has_tracking: bool,
    pub saves: bool,
    /// The `appendfsync` policy, if there is an append-only file.
    pub fsync: Option<&'static str>,
    /// The `maxmemory-policy`, if the cache is full.
    pub eviction: Option<&'static str>,
    /// The memory of a look-aside cache.
    pub budget: Option<Budget>,
    /// Whether some rounds lack memory for replies and requests.
    pub has_shortages: bool,
    pub settings: Vec<String>,
    pub encodings: Vec<String>,
    pub thresholds: String,
    pub disturbances: Vec<Disturbance>,
    pub max_value_bytes: usize,
    // The number of clients of each kind
    pub compared: usize,
    pub ledgers: usize,
    pub noisy: usize,
    pub messengers: usize,
    pub rereaders: usize,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let (single, replica) = ((Topology::Single, 1), (Topology::Replica, 2));
        let (topology, nodes) = rng.pick(&[single, single, replica, replica, replica, (Topology::Group, 3)]);
        let eviction = rng.chance(3).then(|| one_of(rng, POLICIES));
        let mut plan = Plan {
            seed,
            topology,
            thresholds: if rng.chance(5) { String::new() } else { lowered(seed, THRESHOLDS, 2) },
            shards: (0..nodes)
                .map(|_| if rng.chance(10) { rng.pick(&[7, 16, 63]) } else { rng.pick(&[1, 1, 2, 3, 4]) })
                .collect(),
            balance: one_of(rng, "no|no|no|yes|shuffle|shuffle"),
            has_tls: rng.chance(5),
            has_tracking: rng.chance(2),
            saves: rng.chance(3),
            fsync: rng.chance(2).then(|| one_of(rng, "always|everysec|no")),
            eviction,
            budget: None,
            has_shortages: rng.chance(2),
            settings: directives(seed, &[SETTINGS, START_SETTINGS].concat()),
            encodings: directives(seed, ENCODINGS),
            disturbances: half_of(rng, Disturbance::ALL),
            max_value_bytes: rng.pick(&[200, 3000, 40_000, 40_000, 300_000, 1_000_000]),
            compared: if eviction.is_some() { rng.below(2) } else { 2 + rng.below(3) },
            ledgers: 1 + rng.below(if eviction.is_some() { 4 } else { 2 }),
            noisy: rng.below(4),
            messengers: rng.pick(&[0, 0, 1, 2]),
            rereaders: if eviction.is_some() { 0 } else { rng.pick(&[0, 2, 8, 8]) },
            has_tier: false,
        };
        if rng.chance(2) {
            // A slow link: commands run while earlier replies are still being sent.
            let (send, turn) = (plan.max_value_bytes / 100 + 50, size_up_to(rng, 200));
            plan.thresholds.insert_str(0, &format!("SEND_BYTES={send} OUTPUT_PER_TURN_BYTES={turn} BLOCK_BYTES=16 "));
        }
        if plan.max_value_bytes > 100_000 && plan.thresholds.contains(" CHUNK_BYTES=") {
            // A shard sends one chunk per tick, so tiny chunks would stretch a save of megabytes beyond any patience.
            plan.thresholds.insert_str(0, "CHUNK_BYTES=1600 ");
        }
        if plan.has_shortages {
            // A refusal can harm only the clients whose requests arrive together.
            plan.disturbances.extend([Disturbance::Freeze; 4]);
            // Ledgers resume at once after they are closed, and keep their data.
            plan.ledgers += 2;
            // A buffer that is reused never asks for memory. The first value of a name counts.
            plan.thresholds.insert_str(0, "KEEP_BUFFER_BYTES=500 MAX_REUSED_BYTES=500 REUSED_BUNDLE_BYTES=500 ");
        }
        if rng.chance(2) {
            // A control executor that is behind: shards compress and parse the stream.
            plan.thresholds.push_str("RECEIVE_BYTES=4000 MIN_LOT_BYTES=1 MIN_UNREAD_BYTES=1 DEALING_PAUSE_BYTES=0 ");
            plan.thresholds.push_str("PACKING_LAG_BYTES=0 MIN_PACKED_BYTES=30 ");
        }
        if rng.chance(3) || always_has_tier() {
            plan.has_tier = true;
            plan.disturbances.push(Disturbance::TierFaults);
            let (always, others) = TIER_THRESHOLDS.split_at(2);
            plan.thresholds += &(lowered(seed, always, 1) + &lowered(seed, others, 2));
            if rng.chance(2) {
                // Most hashes and documents are short.
                plan.thresholds.insert_str(0, "MIN_COLD_BYTES=45 ");
            }
            if rng.chance(3) {
                // Compressed strings have a form of their own in the tier.
                plan.settings.retain(|line| !line.starts_with("value-compression"));
                plan.settings.push("value-compression lz4".to_owned());
            }
        }
        plan
    }

    /// Returns a plan with default settings, and without clients or disturbances.
    pub(super) fn plain(seed: u64, shards: &[usize]) -> Plan {
        Plan { seed, shards: shards.to_vec(), balance: "no", ..Plan::default() }
    }

    pub(super) fn may_change(&self, directive: &str) -> bool {
        self.budget.is_none() || !COSTLY_SETTINGS.contains(&directive)
    }

    pub(super) fn extent_bytes(&self) -> i64 {
        let lowered = self.thresholds.split(' ').find_map(|it| it.strip_prefix("EXTENT_BYTES=")?.parse().ok());
        // A file of this size has no larger extents.
        (TIER_BYTES / 256).min(lowered.expect("a tier"))
    }

    pub(super) fn shares_users(&self) -> bool {
        self.topology == Topology::Group && !Rng::named(self.seed, "users").chance(3)
    }

    pub(super) fn has_files(&self) -> bool {
        self.saves || self.fsync.is_some()
    }

    /// Returns whether a key may be evicted.
    pub(super) fn may_evict(&self, has_ttl: bool) -> bool {
        self.eviction.is_some_and(|policy| policy.starts_with("allkeys") || has_ttl && policy.starts_with("volatile"))
    }
}

/// Chooses rows of a table, each with its own generator. A new row thus changes nothing else in the default plans.
fn some_rows<'a, T: Copy>(seed: u64, table: &[(&'a str, T)], one_in: usize) -> impl Iterator<Item = (&'a str, T, Rng)> {
    table.iter().filter_map(move |&(name, value)| {
        let mut rng = Rng::named(seed, name);
        rng.chance(one_in).then_some((name, value, rng))
    })
}

fn lowered(seed: u64, table: &[(&str, usize)], one_in: usize) -> String {
    let rows = some_rows(seed, table, one_in);
    rows.map(|(name, least, mut rng)| format!("{name}={} ", least * size_up_to(&mut rng, 16))).collect()
}

fn directives(seed: u64, table: &[(&str, &str)]) -> Vec<String> {
    some_rows(seed, table, 2).map(|(name, values, mut rng)| format!("{name} {}", one_of(&mut rng, values))).collect()
}

pub(super) fn half_of<T: Copy>(rng: &mut Rng, all: &[T]) -> Vec<T> {
    all.iter().copied().filter(|_| rng.chance(2)).collect()
}

/// Picks one of the alternatives that `|` separates.
pub(super) fn one_of<'a>(rng: &mut Rng, alternatives: &'a str) -> &'a str {
    rng.pick(&alternatives.split('|').collect::<Vec<_>>())
}

/// Returns a size from 1 to `max`. All magnitudes are equally likely, and half of the sizes lie next to a power of two,
/// as the thresholds of a release build do.
pub(super) fn size_up_to(rng: &mut Rng, max: usize) -> usize {
    let power = 1 << rng.below(max.ilog2() as usize + 1);
    (if rng.chance(2) { power - 1 + rng.below(3) } else { power + rng.below(power) }).clamp(1, max)
}

/// Such a run misses the paths that only nodes without a tier reach.
pub(super) fn always_has_tier() -> bool {
    std::env::var_os("BASALT_SWARM_TIER").is_some()
}
