//! Unit tests of failovers: replica ranking, planned failovers, restarts of the primary, and Redis Sentinels as peers.

use super::*;

const SECOND: LinkId = 2;

/// A Sentinel with scripted nodes. Link `n` leads to the node at 10.0.0.`n + 1`.
struct Fixture {
    sentinel: Sentinel,
    /// The INFO reply of each node. A node with an empty string never answers.
    infos: Vec<String>,
    /// Pairs of a command prefix and the error that matching commands receive.
    errors: Vec<(&'static str, &'static str)>,
    /// Every command with its link, in order.
    sent: Vec<(LinkId, String)>,
    unanswered: Vec<(LinkId, String)>,
    now_ms: u64,
}

fn primary(id: &str, offset: u64) -> String {
    format!("role:master\r\nmaster_replid:{id}\r\nmaster_repl_offset:{offset}\r\n")
}

/// Returns the INFO of a node that was promoted at offset `branch` of history "a".
fn promoted(branch: u64, offset: u64) -> String {
    primary("b", offset) + &format!("master_replid2:a\r\nsecond_repl_offset:{}\r\n", branch + 1)
}

fn replica_of(host: &str, id: &str, offset: u64) -> String {
    format!(
        "role:slave\r\nmaster_host:{host}\r\nmaster_port:6379\r\nmaster_replid:{id}\r\n\
         slave_repl_offset:{offset}\r\nmaster_repl_offset:{offset}\r\n"
    )
}

fn replica(id: &str, offset: u64) -> String {
    replica_of("10.0.0.1", id, offset) + "master_link_status:up\r\n"
}

impl Fixture {
    fn new(infos: &[&str], more: &[&str]) -> Fixture {
        let mut lines: Vec<String> =
            (2..=infos.len()).map(|n| format!("known-replica group 10.0.0.{n} 6379")).collect();
        lines.extend(["down-after-milliseconds group 1000", "announce-ip 10.0.1.9"].map(str::to_owned));
        let lines: Vec<&str> = lines.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let infos = infos.iter().map(|info| (*info).to_owned()).collect();
        let sentinel = connecting_sentinel(&lines);
        let mut bench = Fixture { sentinel, infos, errors: vec![], sent: vec![], unanswered: vec![], now_ms: 0 };
        for link in 0..bench.infos.len() as LinkId {
            bench.sentinel.handle(connected(link, ConnectionKind::Commands), 0);
        }
        bench.pass(100);
        bench
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now_ms += 50;
            self.sentinel.handle(Event::Woken, self.now_ms);
            while self.answer_one() {}
        }
    }

    fn answer_one(&mut self) -> bool {
        save(&mut self.sentinel, Disk::Works);
        for action in self.sentinel.take_actions() {
            match action {
                Action::Send { link, bytes, .. } => {
                    let line = String::from_utf8_lossy(&bytes).lines().skip(2).step_by(2).collect::<Vec<_>>().join(" ");
                    self.sent.push((link, line.clone()));
                    self.unanswered.push((link, line));
                }
                Action::Close { link, line: ConnectionKind::Commands } => self.unanswered.retain(|(to, _)| *to != link),
                _ => {}
            }
        }
        let answers =
            |(link, _): &(LinkId, String)| self.infos.get(*link as usize).is_some_and(|info| !info.is_empty());
        let Some(index) = self.unanswered.iter().position(answers) else { return false };
        let (link, line) = self.unanswered.remove(index);
        let reply = match self.errors.iter().find(|(start, _)| line.starts_with(start)) {
            Some((_, error)) => Reply::Error((*error).to_owned()),
            None if line == "PING" => Reply::Simple("PONG".to_owned()),
            None if line.starts_with("INFO") => Reply::Bulk(self.infos[link as usize].clone().into_bytes()),
            None if line.starts_with("CONFIG GET") => {
                let priority = if self.infos[link as usize].contains("never") { "0" } else { "100" };
                Reply::Array(vec![Reply::Bulk("slave-priority".into()), Reply::Bulk(priority.into())])
            }
            None => Reply::Simple("OK".to_owned()),
        };
        self.sentinel.handle(Event::Replied { link, line: ConnectionKind::Commands, reply: &reply }, self.now_ms);
        true
    }

    fn fail_over(&mut self, option: &str) {
        let words = format!("SENTINEL FAILOVER group {option}");
        assert_eq!(command(&mut self.sentinel, words.trim_end(), self.now_ms, Disk::Works), "+OK\r\n");
    }

    fn lose_primary(&mut self) {
        self.infos[0].clear();
        self.unanswered.retain(|(link, _)| *link != PRIMARY);
        self.sentinel
            .handle(Event::Lost { link: PRIMARY, line: ConnectionKind::Commands, refused: false }, self.now_ms);
    }

    fn restart_primary(&mut self, info: &str) {
        self.lose_primary();
        self.pass(100);
        self.infos[0] = format!("run_id:{OTHER_ID}\r\n{info}");
        self.sentinel.handle(connected(PRIMARY, ConnectionKind::Commands), self.now_ms);
    }

    /// Returns the node that was sent SLAVEOF NO ONE.
    fn chosen(&self) -> Option<LinkId> {
        self.sent.iter().find(|(_, line)| line == "SLAVEOF NO ONE").map(|(link, _)| *link)
    }

    /// Returns the state-changing commands that were sent to a node.
    fn role_commands(&self, to: LinkId) -> Vec<&str> {
        let is_order = |line: &&str| ["FAILOVER", "SLAVEOF", "PAUSE"].iter().any(|word| line.contains(word));
        self.sent.iter().filter(|(link, _)| *link == to).map(|(_, line)| line.as_str()).filter(is_order).collect()
    }

    fn group(&self) -> &Group {
        &self.sentinel.groups["group"]
    }
}

// The ranking

#[test]
fn the_node_with_the_most_replicated_data_is_chosen() {
    let first = |info: String| info + "slave_priority:1\r\n";
    let cases = [
        (promoted(200, 200), REPLICA),
        (promoted(50, 900), SECOND),
        (promoted(200, 200) + "never", SECOND),
        (first(replica("a", 50)), REPLICA),
        (first(replica("other", 900)), SECOND),
        (first(replica("a", 200)) + "loading:1\r\n", SECOND),
        (first(replica("a", 200)) + "master_sync_in_progress:1\r\n", SECOND),
    ];
    for (info, chosen) in cases {
        let mut bench = Fixture::new(&[&primary("a", 10), &info, &replica("a", 100)], &[]);
        bench.lose_primary();
        bench.pass(2000);
        assert_eq!(bench.chosen(), Some(chosen), "{info}");
    }
}

#[test]
fn a_node_keeps_priority_0_when_it_reports_the_primary_role() {
    let never = replica("a", 200) + "slave_priority:0\r\n";
    let mut bench = Fixture::new(&[&primary("a", 10), &never, &replica("a", 100)], &[]);
    bench.infos[1] = promoted(200, 200);
    bench.lose_primary();
    bench.pass(2000);
    assert_eq!(bench.chosen(), Some(SECOND));
}

#[test]
fn a_slow_report_is_waited_for() {
    let mut bench = Fixture::new(&[&primary("a", 10), &replica("a", 10), &replica("a", 100)], &[]);
    bench.lose_primary();
    bench.pass(900);
    bench.infos[1].clear();
    bench.pass(900);
    bench.infos[1] = replica("a", 200);
    bench.pass(100);
    assert_eq!(bench.chosen(), Some(REPLICA));
}

#[test]
fn another_replica_is_chosen_at_once_when_the_first_dies_before_its_promotion() {
    let mut bench = Fixture::new(&[&primary("a", 10), &replica("a", 200), &replica("a", 100)], &[]);
    bench.lose_primary();
    bench.pass(1500);
    bench.infos[1].clear();
    bench.pass(3000);
    assert_eq!(bench.role_commands(SECOND), ["SLAVEOF NO ONE"]);
}

#[test]
fn a_primary_that_stays_busy_is_sent_script_kill() {
    let mut bench = Fixture::new(&[&primary("a", 10)], &[]);
    bench.errors.push(("PING", "BUSY Redis is busy running a script."));
    bench.pass(1500);
    assert!(bench.group().primary.down_since.is_some());
    assert_eq!(bench.sent.iter().filter(|(_, line)| line == "SCRIPT KILL").count(), 1);
}

// Planned failovers

/// Sets up a planned failover in which the primary has accepted FAILOVER TO.
fn start_delegated_hand_over(replica_offset: u64) -> Fixture {
    let mut bench = Fixture::new(&[&primary("a", 100), &replica("a", replica_offset)], &[]);
    bench.fail_over("");
    while bench.role_commands(PRIMARY).is_empty() {
        assert!(bench.answer_one());
    }
    bench.infos[0] += "master_failover_state:waiting-for-sync\r\n";
    bench.pass(100);
    bench
}

#[test]
fn a_hand_over_to_a_lagging_replica_is_cancelled() {
    let mut bench = start_delegated_hand_over(50);
    bench.pass(10_000);
    assert_eq!(bench.role_commands(PRIMARY), ["FAILOVER TO 10.0.0.2 6379 TIMEOUT 20000", "FAILOVER ABORT"]);
    let failover = &bench.group().failover;
    assert_eq!((failover.stage, failover.attempted_ms, bench.chosen()), (None, None, None));
}

#[test]
fn a_hand_over_is_complete_when_the_old_primary_follows() {
    let mut bench = start_delegated_hand_over(100);
    bench.infos[1] = promoted(100, 100);
    bench.pass(500);
    assert_eq!(bench.group().config_epoch, 0, "the old primary may still take its role back");
    bench.infos[0] = replica_of("10.0.0.2", "b", 100) + "master_link_status:up\r\n";
    bench.pass(200);
    assert_eq!(bench.group().primary.address.host, "10.0.0.2");
    assert!(bench.sent.contains(&(REPLICA, "CONFIG REWRITE".to_owned())), "its file still calls it a replica");
}

#[test]
fn a_primary_that_refuses_failover_is_paused_and_fenced_before_the_promotion() {
    let mut bench = Fixture::new(&[&primary("a", 100), &replica("a", 50)], &[]);
    bench.errors.push(("FAILOVER", "ERR unknown command"));
    bench.fail_over("");
    bench.pass(1000);
    assert_eq!(bench.role_commands(PRIMARY)[1..], ["CLIENT PAUSE 13000 WRITE"]);
    bench.infos[1] = replica("a", 100);
    while bench.role_commands(PRIMARY).len() < 3 {
        bench.now_ms += 10;
        bench.sentinel.handle(Event::Woken, bench.now_ms);
        bench.answer_one();
    }
    // Simulate a write that the primary accepted despite the pause, as could happen after another client's CLIENT
    // UNPAUSE.
    bench.infos[0] = replica_of("10.0.0.1", "a", 110);
    bench.pass(1000);
    assert_eq!((&bench.role_commands(PRIMARY)[2..], bench.chosen()), (&["SLAVEOF 10.0.0.1 6379"][..], None));
    bench.infos[1] = replica("a", 110);
    bench.pass(200);
    bench.infos[1] = promoted(110, 110);
    bench.pass(200);
    assert_eq!(bench.chosen(), Some(REPLICA));
    assert_eq!(bench.role_commands(PRIMARY)[3..], ["SLAVEOF 10.0.0.2 6379", "CLIENT UNPAUSE"]);
}

/// Sets up a hand-over in which the primary rejects FAILOVER and CLIENT PAUSE, and accepts only being made a replica of
/// itself. The primary then replies to INFO with `info`.
fn fenced(replica_offset: u64, info: &str) -> Fixture {
    let mut bench = Fixture::new(&[&primary("a", 100), &replica("a", replica_offset)], &[]);
    bench.errors.extend([("FAILOVER", "NOPERM"), ("CLIENT PAUSE", "NOPERM")]);
    bench.fail_over("");
    while !bench.role_commands(PRIMARY).contains(&"SLAVEOF 10.0.0.1 6379") {
        assert!(bench.answer_one());
    }
    bench.infos[0] = replica_of("10.0.0.1", "a", 100) + info;
    bench.pass(100);
    bench
}

#[test]
fn a_fence_that_does_not_stop_writes_is_lifted() {
    assert_eq!(fenced(100, "slave_read_only:1\r\n").chosen(), Some(REPLICA));
    assert_eq!(fenced(100, "slave_read_only:0\r\n").chosen(), Some(PRIMARY));
}

#[test]
fn a_fenced_primary_is_restored_in_tilt_mode_and_by_reset() {
    let mut bench = fenced(50, "");
    bench.now_ms += 3500;
    bench.pass(2100);
    assert_eq!((bench.sentinel.tilt_since.is_some(), bench.chosen()), (true, Some(PRIMARY)));

    let mut bench = fenced(50, "");
    command(&mut bench.sentinel, "SENTINEL RESET group", bench.now_ms, Disk::Works);
    bench.answer_one();
    assert_eq!(bench.chosen(), Some(PRIMARY));
}

#[test]
fn only_a_forced_failover_promotes_a_replica_that_is_behind() {
    for (option, chosen) in [("", None), ("COORDINATED", None), ("FORCE", Some(REPLICA))] {
        for error in ["NOPERM", "ERR FAILOVER target replica is not online.", "ERR FAILOVER already in progress."] {
            let mut bench = Fixture::new(&[&primary("a", 100), &replica("a", 50)], &[]);
            bench.errors.push(("FAILOVER", error));
            bench.fail_over(option);
            bench.pass(11_000);
            assert_eq!(bench.chosen(), chosen, "{option} {error}");
            assert_eq!(bench.group().failover.stage.is_some(), chosen.is_some(), "{option} {error}");
        }
    }
}

#[test]
fn a_planned_failover_proceeds_without_a_dead_primary() {
    for (option, chosen) in [("", Some(REPLICA)), ("COORDINATED", None)] {
        let mut bench = Fixture::new(&[&primary("a", 100), &replica("a", 50)], &[]);
        bench.lose_primary();
        bench
            .sentinel
            .handle(Event::Lost { link: PRIMARY, line: ConnectionKind::Commands, refused: true }, bench.now_ms);
        bench.fail_over(option);
        bench.pass(200);
        assert_eq!(bench.chosen(), chosen, "{option}");
    }
}

#[test]
fn failover_names_the_replica_as_the_primary_lists_it() {
    let mut sentinel = with_replica(&[]);
    command(&mut sentinel, "SENTINEL FAILOVER group", 2, Disk::Works);
    answer(&mut sentinel, REPLICA, "role:slave\r\nmaster_link_status:up\r\n", 2);
    let reply = Reply::Bulk("role:master\r\nslave0:ip=10.0.0.2,port=6379\r\n".into());
    while !sentinel.groups["group"].failover.is_handing_over() {
        assert!(!sentinel.links[&PRIMARY].pending.is_empty());
        sentinel.handle(Event::Replied { link: PRIMARY, line: ConnectionKind::Commands, reply: &reply }, 2);
    }
    assert!(sent(&mut sentinel, PRIMARY).contains(&"FAILOVER TO 10.0.0.2 6379 TIMEOUT 20000".to_owned()));
}

#[test]
fn an_uncoordinated_failover_needs_no_votes_and_takes_a_unique_epoch() {
    let alone = |own: &str, other: &str, words: &str| {
        let mut sentinel = with_replica(&[&format!("myid {own}"), &format!("known-sentinel group 10.0.1.1 1 {other}")]);
        command(&mut sentinel, words, 2, Disk::Works);
        let failover = &sentinel.groups["group"].failover;
        (failover.timeline.elected_ms > 0).then_some(failover.epoch)
    };
    assert_eq!(alone(OWN_ID, OTHER_ID, "SENTINEL FAILOVER group COORDINATED"), None);
    // Both Sentinels draw the same random numbers.
    let planned = |own, other| alone(own, other, "SENTINEL FAILOVER group").expect("the failover proceeds");
    assert_ne!(planned(OWN_ID, OTHER_ID), planned(OTHER_ID, OWN_ID));
}

/// Redis stays in `failover-in-progress` indefinitely, so a Sentinel has to abort it.
#[test]
fn a_hand_over_is_aborted_if_its_leader_and_target_are_gone() {
    let stuck = replica_of("10.0.0.2", "a", 100) + "master_failover_state:failover-in-progress\r\n";
    let mut bench = Fixture::new(&[&stuck, "", &replica("a", 100)], &[]);
    bench.pass(5500);
    assert_eq!(bench.role_commands(PRIMARY), ["FAILOVER ABORT", "SLAVEOF NO ONE"]);
}

#[test]
fn a_hand_over_that_its_leader_has_not_announced_is_adopted() {
    let demoted = replica_of("10.0.0.2", "b", 100) + "master_link_status:up\r\n";
    let preferred = replica("b", 100) + "slave_priority:1\r\n";
    let mut bench = Fixture::new(&[&demoted, &promoted(100, 100), &preferred], &[]);
    bench.pass(5500);
    assert_eq!(bench.group().current_primary().address.host, "10.0.0.2");
}

#[test]
fn an_outage_before_the_promotion_does_not_mark_the_new_primary_down() {
    let mut bench = Fixture::new(&[&primary("a", 100), ""], &[]);
    bench.pass(3000);
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},1,group,10.0.0.2,6379,1");
    command(&mut bench.sentinel, &hello, bench.now_ms, Disk::Works);
    bench.pass(900);
    assert_eq!(bench.group().primary.last_down_ms, None);
    bench.pass(100);
    assert!(bench.group().primary.down_since.is_some());
}

// Restarts of the primary

const KEYS: &str = "# Keyspace\r\ndb0:keys=1\r\n";

fn before_restart(more: &[&str]) -> Fixture {
    let first = format!("run_id:{OWN_ID}\r\n{}{KEYS}", primary("a", 100));
    Fixture::new(&[&first, &(replica("a", 100) + KEYS), &(replica("a", 100) + KEYS)], more)
}

#[test]
fn only_a_primary_that_restarts_without_its_data_is_replaced() {
    let written_since = format!("rdb_last_load_keys_loaded:0\r\n{KEYS}");
    let from_log = format!("aof_enabled:1\r\n{written_since}");
    for (rest, chosen) in [("# Keyspace\r\n", Some(SECOND)), (&written_since, Some(SECOND)), (&from_log, None)] {
        let mut bench = before_restart(&[]);
        bench.infos[1] = replica("new", 500) + "slave_priority:1\r\n" + KEYS;
        bench.restart_primary(&(primary("new", 500) + rest));
        bench.pass(500);
        assert_eq!(bench.chosen(), chosen, "{rest}");
    }
}

#[test]
fn a_refused_sync_marks_the_primary_down_even_if_its_restart_was_missed() {
    let refusing = replica_of("10.0.0.1", "a", 100)
        + "master_sync_refused:empty-primary\r\nmaster_link_down_since_seconds:3600\r\n";
    let mut bench = Fixture::new(&[&primary("new", 500), &replica("new", 500), &refusing], &[]);
    bench.pass(500);
    assert_eq!(bench.chosen(), Some(SECOND));
}

#[test]
fn a_replica_that_refuses_the_empty_primary_is_preferred_to_one_that_may_copy_it() {
    let mut bench = before_restart(&[]);
    bench.infos[1] = replica("a", 100) + "slave_priority:1\r\n" + KEYS;
    bench.infos[2] = replica_of("10.0.0.1", "a", 100) + "master_sync_refused:empty-primary\r\n" + KEYS;
    bench.restart_primary(&(primary("new", 0) + "# Keyspace\r\n"));
    bench.pass(500);
    assert_eq!(bench.chosen(), Some(SECOND));
}

#[test]
fn a_chosen_replica_that_synced_from_the_empty_primary_is_not_announced() {
    let mut bench = before_restart(&[]);
    bench.restart_primary(&(primary("new", 0) + "# Keyspace\r\n"));
    bench.pass(500);
    assert_eq!(bench.chosen(), Some(REPLICA));
    bench.infos[1] = primary("b", 0) + "master_replid2:new\r\nsecond_repl_offset:1\r\n# Keyspace\r\n";
    bench.pass(500);
    assert_eq!((bench.group().config_epoch, bench.role_commands(SECOND)), (0, vec!["SLAVEOF NO ONE"]));
}

#[test]
fn a_node_with_data_is_not_told_to_follow_an_empty_primary() {
    let mut bench = Fixture::new(&[&(primary("new", 0) + "# Keyspace\r\n"), &(promoted(100, 100) + KEYS)], &[]);
    bench.pass(30_000);
    assert!(bench.role_commands(REPLICA).is_empty());
}

#[test]
fn a_primary_that_loads_for_longer_than_its_reboot_period_is_replaced() {
    for (period, is_replaced) in [(0, false), (2000, true)] {
        let mut bench = before_restart(&[&format!("master-reboot-down-after-period group {period}")]);
        bench.errors.push(("PING", "LOADING"));
        bench.restart_primary(&(primary("new", 0) + "loading:1\r\n# Keyspace\r\n"));
        bench.pass(1900);
        assert_eq!(bench.chosen(), None);
        bench.pass(600);
        assert_eq!(bench.chosen().is_some(), is_replaced);
    }
}

// Redis Sentinels as peers

#[test]
fn a_promotion_is_announced_between_two_connection_attempts_of_redis_sentinels() {
    for (server, is_delayed) in [("# Server\r\nredis_version:7.0.15\r\n", true), ("\r\nbasalt_version:1\r\n", false)] {
        let other = format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}");
        let mut bench = Fixture::new(&[&primary("a", 10), &replica("a", 10)], &[&other]);
        bench.infos.push(server.to_owned());
        bench.sentinel.handle(connected(SECOND, ConnectionKind::Commands), bench.now_ms);
        bench.lose_primary();
        bench.pass(1000);
        bench.fail_over("FORCE");
        bench.pass(550);
        assert_eq!(bench.chosen().is_none(), is_delayed, "{server}");
        bench.pass(100);
        assert_eq!(bench.chosen(), Some(REPLICA));
    }
}

#[test]
fn the_new_primary_is_announced_before_clients_of_the_old_one_are_disconnected() {
    let mut bench = Fixture::new(&[&primary("a", 10), &replica("a", 10)], &[]);
    bench.fail_over("FORCE");
    bench.pass(50);
    bench.infos[1] = promoted(10, 10);
    bench.pass(200);
    let announced = bench.sent.iter().position(|(_, line)| line.contains("group,10.0.0.2")).expect("a hello");
    let killed = bench.sent.iter().position(|(link, line)| *link == PRIMARY && line.contains("KILL")).expect("a kill");
    assert!(announced < killed);
}
