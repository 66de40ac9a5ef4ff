//! The banner: what INFO shows to be wrong, each with its remedy. Groups and their clusters have their own headlines.

use std::collections::BTreeMap;

use super::InfoSnapshot;
use super::frame::{Problem, age, percent};
use super::node::LAG_ALARM_SECONDS;

/// How long an event stays in the banner.
const EVENT_SECONDS: f64 = 60.0;
/// The share of the time for which writers must wait.
const MIN_WAIT_SHARE: f64 = 0.1;
const CHECK_DISK: &str = "Check the space and the permissions of 'dir'. The log has the error.";
const CHECK_TIER: &str = "Check the disk of 'tier-dir'.";
const CHECK_REPLICA: &str = "Check the replica and its network. The log has the reason.";

/// Rows of a name in INFO, the problem, and its remedy.
type Rules = &'static [(&'static str, &'static str, &'static str)];

const FAILED_STATUS: Rules = &[
    ("rdb_last_bgsave_status", "The last save failed", CHECK_DISK),
    ("aof_last_write_status", "Writing the append-only file failed", CHECK_DISK),
    ("aof_last_bgrewrite_status", "The last rewrite of the append-only file failed", CHECK_DISK),
];

const ERROR_CODES: Rules = &[
    (
        "OOM",
        "Writes are refused with OOM",
        "Raise maxmemory, delete keys, or, if any key may go, set maxmemory-policy to allkeys-lru.",
    ),
    ("MISCONF", "Writes are refused with MISCONF", "They resume once the node can write its files."),
    ("NOREPLICAS", "Writes are refused with NOREPLICAS", "Restore the replicas, or lower min-replicas-to-write."),
    ("READONLY", "Writes are refused with READONLY", "Connect these clients to the primary."),
    ("NOQUORUM", "Commands are refused with NOQUORUM", "Restore a majority of the group."),
    ("CLUSTERDOWN", "Commands are refused with CLUSTERDOWN", "Restore the nodes whose slots are not served."),
    ("BUSY", "Commands are refused with BUSY", "Wait for the script, or send SCRIPT KILL or FUNCTION KILL."),
    ("WRONGPASS", "Logins are refused", "ACL LOG names the clients. Check their passwords."),
];

const COUNTERS: Rules = &[
    ("tier_unreadable", "Values in the SSD tier are unreadable", CHECK_TIER),
    ("replica_disconnections", "A replica has disconnected", CHECK_REPLICA),
    (
        "rejected_connections",
        "Connections are refused",
        "Close idle clients or raise maxclients. Below that limit, check protected-mode.",
    ),
    (
        "evicted_clients",
        "Clients are closed for their memory",
        "The log names them. Raise maxmemory-clients, or leave more memory above maxmemory.",
    ),
    (
        "client_output_buffer_limit_disconnections",
        "Clients that read too slowly are closed",
        "The log names them. Speed them up, or raise client-output-buffer-limit.",
    ),
    (
        "client_query_buffer_limit_disconnections",
        "Clients with oversized requests are closed",
        "The log names them. Send less at once, or raise client-query-buffer-limit.",
    ),
];

const WAITS: Rules = &[
    ("eviction", "Writers wait for eviction", "Lower maxmemory-samples."),
    ("tier", "Writers wait for the SSD tier", "Use a faster disk, or raise tier-size."),
    ("disk", "Writers wait for the append-only file", "Use a faster disk."),
    ("majority", "Writers wait for the group's majority", "Check the members, or raise repl-backlog-size."),
    ("replica", "Writers wait for a replica", "Speed up its link, or leave more memory above maxmemory."),
    ("snapshot", "Writers wait for a snapshot", "Speed up the disk or replica, or leave more memory above maxmemory."),
    ("compression", "Writers wait for the compression of the stream", "Set repl-compression to no."),
    ("merge", "Writers wait for the replication thread", "Leave a CPU free for it."),
];

#[derive(Default)]
pub(super) struct Problems {
    /// The recent events by their text, each with its details, its remedy and its latest time.
    events: BTreeMap<&'static str, (String, &'static str, f64)>,
}

impl Problems {
    pub(super) fn update(&mut self, now: &InfoSnapshot, before: Option<&InfoSnapshot>) -> Vec<Problem> {
        let (time, mut problems) = (now.unix_seconds(), states(now));
        let mut note = |text, details, remedy| self.events.insert(text, (details, remedy, time));
        let errors =
            ERROR_CODES.iter().map(|rule| (rule, now.rate_in_line(before, &format!("errorstat_{}", rule.0), "count")));
        let counted = COUNTERS.iter().map(|rule| (rule, now.rate(before, rule.0).unwrap_or(0.0)));
        for (&(_, text, remedy), rate) in errors.chain(counted).filter(|(_, rate)| *rate > 0.0) {
            note(text, format!("{} per second", rate.ceil()), remedy);
        }
        for &(reason, text, remedy) in WAITS {
            let share = now.rate_in_line(before, &format!("write_wait_{reason}"), "usec") / 1e6;
            if share >= MIN_WAIT_SHARE {
                note(text, format!("{} of the time", percent(share.min(1.0))), remedy);
            }
        }
        self.events.retain(|_, (.., at)| (0.0..EVENT_SECONDS).contains(&(time - *at)));
        problems.extend(self.events.iter().map(|(text, (details, remedy, at))| {
            let details = if *at < time { format!("last {} ago", age(time - at)) } else { details.clone() };
            Problem { text: format!("{text} ({details})."), remedy }
        }));
        problems
    }
}

/// Returns the problems that last until they are repaired.
fn states(now: &InfoSnapshot) -> Vec<Problem> {
    let failed = FAILED_STATUS.iter().map(|&(name, text, remedy)| (now.text(name) == "err", text, remedy));
    let had_replicas = now.text("role") == "master" && now.number("replica_disconnections") > 0.0;
    let links = [
        (
            now.text("master_link_status") == "down" && now.text("master_sync_in_progress") != "1",
            "The link to the primary is down, so the data may be stale",
            "Check the primary, the network and masterauth. The log has the reason.",
        ),
        (
            had_replicas && now.number("connected_slaves") == 0.0,
            "This primary has lost its replicas",
            "Check them and their network. If they are gone on purpose, CONFIG RESETSTAT clears this.",
        ),
        (
            now.numbered_lines("slave").any(|it| it.text("state") == "online" && it.number("lag") > LAG_ALARM_SECONDS),
            "A replica has stopped answering",
            CHECK_REPLICA,
        ),
    ];
    let loading = (now.text("loading") == "1", "Commands are refused while the data loads", "Wait for the load.");
    let lowered = (
        (1.0..now.number("maxmemory")).contains(&now.number("effective_maxmemory")),
        "Connections take memory from the data, so the limit is below maxmemory",
        "Give the container more memory, or use fewer connections.",
    );
    // A cache makes room by itself, but its replica does not.
    let evicts = now.text("role") == "master" && now.text("maxmemory_policy").starts_with("allkeys");
    let tier = [
        (now.text("tier_failing") == "1", "The SSD tier fails or stalls", CHECK_TIER),
        (now.text("tier_full") == "1" && !evicts, "The SSD tier is full", "Raise tier-size, or delete keys."),
    ];
    let all = failed
        .chain([loading, lowered])
        .chain(tier)
        .chain(links.into_iter().filter(|_| now.text("group_state").is_empty()));
    all.filter(|(applies, ..)| *applies).map(|(_, text, remedy)| Problem { text: format!("{text}."), remedy }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::group::tests::snapshot;
    use super::*;

    #[test]
    fn a_full_tier_is_a_problem_unless_the_node_may_evict_any_key() {
        let count = |role: &str, policy: &str| {
            states(&snapshot(&format!("tier_full:1\nrole:{role}\nmaxmemory_policy:{policy}"))).len()
        };
        assert_eq!(count("master", "allkeys-lru"), 0);
        assert_eq!(count("master", "volatile-lru"), 1);
        assert_eq!(count("slave", "allkeys-lru"), 1);
    }

    #[test]
    fn an_event_stays_for_a_minute_and_a_state_while_it_lasts() {
        let (mut problems, mut before) = (Problems::default(), None);
        let mut at = |second: u64, fields: &str| {
            let now = snapshot(&format!("server_time_usec:{second}000000\n{fields}"));
            let texts: Vec<String> = problems.update(&now, before.as_ref()).into_iter().map(|it| it.text).collect();
            before = Some(now);
            texts.join(" ")
        };
        assert_eq!(at(1, "errorstat_OOM:count=5\nrdb_last_bgsave_status:err"), "The last save failed.");
        assert_eq!(at(2, "errorstat_OOM:count=9"), "Writes are refused with OOM (4 per second).");
        assert_eq!(at(9, "errorstat_OOM:count=9"), "Writes are refused with OOM (last 7 s ago).");
        assert_eq!(at(62, "write_wait_disk:usec=1"), "");
        assert_eq!(
            at(63, "write_wait_disk:usec=500001"),
            "Writers wait for the append-only file (50.0 % of the time)."
        );
        assert_eq!(at(200, "role:master\nsync_full:1"), "", "a backup is no replica");
        assert_eq!(at(200, "maxmemory:9\neffective_maxmemory:9"), "");
        assert!(at(200, "maxmemory:9\neffective_maxmemory:8").ends_with("the limit is below maxmemory."));
        assert!(at(201, "role:master\nreplica_disconnections:1").starts_with("This primary has lost its replicas."));
    }
}
