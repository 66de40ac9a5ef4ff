//! The banner: what INFO shows to be wrong, each with its remedy. Groups and their clusters have their own headlines.

use std::collections::BTreeMap;

use super::InfoSnapshot;
use super::frame::{Problem, age, percent};
use super::node::LAG_ALARM_SECONDS;

/// How long an event stays in the banner.
const EVENT_SECONDS: f64 = 60.0;
/// How long a replica may be without its link, as after a start or a planned failover.
const RECONNECT_SECONDS: f64 = 10.0;
/// How long a primary may be without one of its replicas, as during that replica's restart.
const RESTART_SECONDS: f64 = 60.0;
/// How often each replica may disconnect within [`EVENT_SECONDS`]. A restart and a failover there and back stay within it.
const ROUTINE_DISCONNECTIONS: f64 = 4.0;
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
    links: Links,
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
        problems.extend(self.links.update(now));
        if let Some(count) = self.links.excessive_disconnections(now) {
            note("Replicas keep disconnecting", format!("{count} times within a minute"), CHECK_REPLICA);
        }
        self.events.retain(|_, (.., at)| (0.0..EVENT_SECONDS).contains(&(time - *at)));
        problems.extend(self.events.iter().map(|(text, (details, remedy, at))| {
            let details = if *at < time { format!("last {} ago", age(time - at)) } else { details.clone() };
            Problem { text: format!("{text} ({details})."), remedy }
        }));
        problems
    }
}

/// Restarts and failovers also close replication links, so a closed link is a problem only if that lasts or recurs.
#[derive(Default)]
struct Links {
    /// The most replicas since the node was last a replica itself, or had counted no disconnection.
    expected_replicas: usize,
    /// The most replicas in any sample.
    most_replicas: usize,
    /// When the node was last seen to lack neither its primary nor a replica.
    complete_at: Option<f64>,
    /// When the current count of disconnections began, and `replica_disconnections` at that time.
    counted_since: Option<(f64, f64)>,
}

impl Links {
    fn update(&mut self, now: &InfoSnapshot) -> Option<Problem> {
        // A backup announces no port.
        let replicas = now.numbered_lines("slave").filter(|replica| replica.number("port") > 0.0).count();
        self.most_replicas = self.most_replicas.max(replicas);
        let had_replicas = now.text("role") == "master" && now.number("replica_disconnections") > 0.0;
        self.expected_replicas = if had_replicas { self.expected_replicas.max(replicas).max(1) } else { replicas };
        if !now.text("group_state").is_empty() {
            return None;
        }
        let is_loading = now.text("master_sync_in_progress") == "1" || now.text("loading") == "1";
        let (allowed_seconds, text, remedy) = if now.text("master_link_status") == "down" && !is_loading {
            (
                RECONNECT_SECONDS,
                "The link to the primary is down, so the data may be stale.",
                "Check the primary, the network and masterauth. The log has the reason.",
            )
        } else if replicas < self.expected_replicas {
            (
                RESTART_SECONDS,
                "A replica has not returned.",
                "Unless it is restarting, check it and its network. If it was removed, CONFIG RESETSTAT clears this.",
            )
        } else {
            self.complete_at = Some(now.unix_seconds());
            return None;
        };
        // A link that the first sample already lacks may have been missing since the node's start.
        let seconds = self.complete_at.map_or(now.number("uptime_in_seconds"), |at| now.unix_seconds() - at);
        (seconds >= allowed_seconds).then(|| Problem { text: text.into(), remedy })
    }

    fn excessive_disconnections(&mut self, now: &InfoSnapshot) -> Option<f64> {
        let time = now.unix_seconds();
        let total = now.number("replica_disconnections");
        self.counted_since.take_if(|(since, earlier)| time - *since >= EVENT_SECONDS || total < *earlier);
        let count = total - self.counted_since.get_or_insert((time, total)).1;
        (count > ROUTINE_DISCONNECTIONS * self.most_replicas.max(1) as f64).then_some(count)
    }
}

/// Returns the problems that last until they are repaired.
fn states(now: &InfoSnapshot) -> Vec<Problem> {
    let failed = FAILED_STATUS.iter().map(|&(name, text, remedy)| (now.text(name) == "err", text, remedy));
    let has_silent_replica =
        now.numbered_lines("slave").any(|it| it.text("state") == "online" && it.number("lag") > LAG_ALARM_SECONDS);
    let silent =
        (has_silent_replica && now.text("group_state").is_empty(), "A replica has stopped answering", CHECK_REPLICA);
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
    let all = failed.chain([loading, lowered, silent]).chain(tier);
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

    /// Returns a function from a time and the fields of INFO to the banner's text.
    fn banner() -> impl FnMut(u64, &str) -> String {
        let (mut problems, mut before) = (Problems::default(), None);
        move |second: u64, fields: &str| {
            let now = snapshot(&format!("server_time_usec:{second}000000\n{fields}"));
            let texts: Vec<String> = problems.update(&now, before.as_ref()).into_iter().map(|it| it.text).collect();
            before = Some(now);
            texts.join(" ")
        }
    }

    fn primary(disconnections: u32, ports: &[u16]) -> String {
        let replicas: Vec<_> = ports.iter().enumerate().map(|(n, port)| format!("slave{n}:port={port}")).collect();
        format!("role:master\nreplica_disconnections:{disconnections}\n{}", replicas.join("\n"))
    }

    #[test]
    fn a_replica_may_restart_but_not_stay_away_or_keep_disconnecting() {
        let mut at = banner();
        assert_eq!(at(1, &primary(0, &[1, 2])), "");
        assert_eq!(at(2, &primary(1, &[1])), "");
        assert_eq!(at(9, &primary(1, &[1, 2, 0])), "");
        assert_eq!(at(100, &primary(1, &[1, 2])), "", "a backup has ended");
        assert_eq!(at(160, &primary(2, &[1])), "A replica has not returned.");
        assert_eq!(at(161, &primary(0, &[1])), "", "after CONFIG RESETSTAT");
        assert_eq!(at(170, &primary(9, &[1])), "Replicas keep disconnecting (9 times within a minute).");
    }

    #[test]
    fn a_replica_may_load_and_reconnect_but_not_stay_without_its_link() {
        let mut at = banner();
        assert_eq!(at(1, "master_link_status:down\nloading:1"), "Commands are refused while the data loads.");
        assert_eq!(at(2, "master_link_status:down"), "");
        assert!(at(11, "master_link_status:down").starts_with("The link to the primary is down"));
    }

    #[test]
    fn the_first_sample_shows_a_missing_link() {
        assert!(banner()(99, "uptime_in_seconds:99\nmaster_link_status:down").starts_with("The link"));
        assert_eq!(banner()(99, &format!("uptime_in_seconds:99\n{}", primary(1, &[]))), "A replica has not returned.");
    }

    #[test]
    fn an_event_stays_for_a_minute_and_a_state_while_it_lasts() {
        let mut at = banner();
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
    }
}
