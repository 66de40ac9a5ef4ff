//! Basalt as a Sentinel, alone and in a quorum with Redis Sentinels, over nodes of both kinds.

use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS, field, number, primary_port};
use crate::common::server::TempDir;
use crate::common::{Conn, Kind, Launch, Node, Reply, Sentinels, Server, free_port, wait_until, wait_up_to};
use crate::replication::support::{in_parallel, wait_link_up};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

const OWN: Kind = Kind::Basalt(1);
const THEIRS: Kind = Kind::Redis;

/// Applied only while the primary is down, so that a live primary on a busy machine is not replaced.
const DOWN_AFTER_MS: u32 = 1500;

/// Starts a group whose first node is the primary.
fn group(kinds: &[Kind], directives: &[(&str, &str)]) -> Vec<Node> {
    let nodes: Vec<Node> = kinds.iter().map(|kind| Node::start(*kind, directives)).collect();
    for replica in &nodes[1..] {
        replica.replicate(nodes[0].port);
        wait_link_up(replica);
    }
    nodes
}

/// Waits until no failover is in progress, all Sentinels report the same primary, and all other nodes follow it and
/// have saved that in their files.
#[track_caller]
fn wait_for_convergence(nodes: &[Node], sentinels: &Sentinels) {
    wait_up_to(FAILOVER_TIMEOUT, "all follow the primary that is named, by their files as well", || {
        let primary = primary_port(&sentinels.0[0]);
        let line = format!("replicaof 127.0.0.1 {primary}");
        let agrees = |sentinel| field(sentinel, "flags") == "master" && primary_port(sentinel) == primary;
        sentinels.0.iter().all(agrees)
            && nodes.iter().all(|node| {
                let says = |line: &str| node.config_file().lines().any(|has| has.starts_with(line));
                let Ok(info) = node.try_info() else { return false };
                if node.port == primary {
                    !info.is_replica() && !says("replicaof")
                } else {
                    info.link_up() && info.number("master_port") == i64::from(primary) && says(&line)
                }
            })
    });
}

fn elections(sentinel: &Node) -> usize {
    sentinel.log().matches("+elected-leader").count()
}

#[derive(Clone, Copy, Debug)]
enum End {
    Killed,
    Silent,
}

/// How the primary fails, and which kind of Sentinel must lead the failover. With `None`, two must agree and any may
/// lead.
type Round = (End, Option<Kind>);

fn guarded((sentinels, nodes, rounds): &([Kind; 3], [Kind; 3], [Round; 2])) {
    let mut nodes = group(nodes, &[]);
    let replicas: Vec<&Node> = nodes[1..].iter().collect();
    let lines = format!("sentinel down-after-milliseconds group {NEVER_DOWN_MS}");
    let sentinels = Sentinels::of(*sentinels, &nodes[0], &replicas, &lines);
    for (end, leader) in rounds {
        let leader = leader.map(|kind| sentinels.0.iter().position(|sentinel| sentinel.kind == kind).expect("is one"));
        let before: Vec<usize> = sentinels.0.iter().map(elections).collect();
        let old = primary_port(&sentinels.0[0]);
        let old = nodes.iter().position(|node| node.port == old).expect("one of the nodes");
        match end {
            End::Killed => nodes[old].kill(),
            End::Silent => nodes[old].pause(),
        }
        match leader {
            None => sentinels.set_down_after(DOWN_AFTER_MS),
            // The other Sentinels detect no failure, but still vote.
            Some(leader) => {
                sentinels.0[leader]
                    .conn()
                    .ok(&format!("SENTINEL SET group quorum 1 down-after-milliseconds {DOWN_AFTER_MS}"));
            }
        }
        let old_port = nodes[old].port;
        wait_up_to(FAILOVER_TIMEOUT, "all name another primary", || {
            sentinels.0.iter().all(|sentinel| primary_port(sentinel) != old_port)
        });
        sentinels.set_down_after(NEVER_DOWN_MS);
        match end {
            End::Killed => nodes[old].restart(),
            End::Silent => nodes[old].resume(),
        }
        wait_for_convergence(&nodes, &sentinels);
        let led: Vec<usize> = (0..3).filter(|&index| elections(&sentinels.0[index]) > before[index]).collect();
        assert!(leader.map_or(!led.is_empty(), |leader| led == [leader]), "{led:?} have led, not {leader:?}");
    }
}

#[test]
fn sentinels_of_both_kinds_lead_and_follow() {
    use End::{Killed, Silent};
    const NODE: Kind = Kind::Basalt(2);
    let cases = vec![
        ([OWN, THEIRS, THEIRS], [THEIRS, NODE, NODE], [(Killed, None), (Silent, Some(OWN))]),
        ([THEIRS, OWN, OWN], [NODE, THEIRS, NODE], [(Silent, None), (Killed, Some(THEIRS))]),
        ([OWN, OWN, OWN], [NODE, NODE, THEIRS], [(Killed, None), (Silent, None)]),
    ];
    in_parallel(cases, guarded);
}

#[test]
fn a_redis_sentinel_that_believes_a_false_hello_is_corrected() {
    let nodes = group(&[OWN, OWN], &[]);
    let lines = format!("sentinel down-after-milliseconds group {NEVER_DOWN_MS}");
    let sentinels = Sentinels::of([OWN, OWN, THEIRS], &nodes[0], &[&nodes[1]], &lines);
    let id = sentinels.0[0].conn().cmd("SENTINEL MYID").text();
    let hello = format!("127.0.0.1,{},{id},100,group,127.0.0.1,{},100", sentinels.0[0].port, nodes[1].port);
    wait_until("the Redis Sentinel believes the hello", || {
        nodes[0].conn().ok(&format!("PUBLISH __sentinel__:hello {hello}"));
        number(&sentinels.0[2], "config-epoch") >= 100
    });
    wait_up_to(FAILOVER_TIMEOUT, "all have a later configuration", || {
        sentinels.0.iter().all(|sentinel| number(sentinel, "config-epoch") > 100)
    });
    for sentinel in &sentinels.0 {
        assert_eq!(primary_port(sentinel), nodes[0].port);
        assert_eq!(sentinel.log().contains("+switch-master"), sentinel.kind == THEIRS, "{}", sentinel.log());
    }
}

/// Writes keys to the primary that the Sentinel reports. Returns the acknowledged keys.
fn write(writer: usize, sentinel: &Node, nodes: &[Node], count: &AtomicUsize, stop: &AtomicBool) -> Vec<String> {
    let (mut kept, mut conn) = (Vec::new(), None);
    let write = |conn: &mut Option<Conn>, key: &str| -> io::Result<bool> {
        let conn = match conn {
            Some(conn) => conn,
            None => {
                let primary = primary_port(sentinel);
                conn.insert(nodes.iter().find(|node| node.port == primary).expect("one of the nodes").try_conn()?)
            }
        };
        conn.send(&["SET", key, "1"])?;
        Ok(!conn.read()?.is_error())
    };
    for number in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let key = format!("{writer}:{number}");
        if write(&mut conn, &key).unwrap_or(false) {
            kept.push(key);
            count.fetch_add(1, Ordering::SeqCst);
        } else {
            conn = None;
        }
        thread::sleep(Duration::from_millis(1));
    }
    kept
}

/// Stops the writers on drop, so that a failing test does not wait for them forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// All nodes and Sentinels have passwords, and the operator changes the primary twice while clients write.
#[test]
fn a_planned_failover_loses_nothing() {
    let dir = TempDir::new();
    let script = |name: &str| {
        let (path, told) = (dir.path().join(name), dir.path().join(format!("{name}.txt")));
        fs::write(&path, format!("#!/bin/sh\necho \"$*\" >> {}\n", told.display())).expect("writing a script");
        fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("making it executable");
        (path.display().to_string(), told)
    };
    let ((notify, notified), (reconfigure, reconfigured)) = (script("notify"), script("reconfigure"));
    let nodes = group(
        &[Kind::Basalt(2), Kind::Basalt(1), Kind::Redis],
        &[("requirepass", "of-nodes"), ("masterauth", "of-nodes")],
    );
    let lines = format!(
        "requirepass of-sentinels\nsentinel sentinel-pass of-sentinels\nsentinel auth-pass group of-nodes\nsentinel failover-timeout group 60000\n\
         sentinel notification-script group {notify}\nsentinel client-reconfig-script group {reconfigure}"
    );
    let sentinels = Sentinels::of([OWN, OWN, THEIRS], &nodes[0], &[&nodes[1], &nodes[2]], &lines);
    let mut subscriber = sentinels.0[1].conn();
    subscriber.ok("SUBSCRIBE +switch-master");
    let (count, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let kept: Vec<String> = thread::scope(|scope| {
        let writing = StopOnDrop(&stop);
        let write = |writer| write(writer, &sentinels.0[0], &nodes, &count, &stop);
        let writers: Vec<_> = (0..3).map(|writer| scope.spawn(move || write(writer))).collect();
        let wait_for_writes = || {
            let goal = count.load(Ordering::SeqCst) + 300;
            wait_up_to(FAILOVER_TIMEOUT, "writes are acknowledged", || count.load(Ordering::SeqCst) >= goal);
        };
        for _ in 0..2 {
            wait_for_writes();
            let old = primary_port(&sentinels.0[0]);
            let primary = nodes.iter().find(|node| node.port == old).expect("one of the nodes");
            wait_up_to(FAILOVER_TIMEOUT, "the primary can hand over to either replica", || {
                let info = primary.info();
                info.number("connected_slaves") == 2
                    && ["slave0", "slave1"].iter().all(|name| info.text(name).contains("state=online"))
            });
            sentinels.fail_over();
            wait_up_to(FAILOVER_TIMEOUT, "all name another primary", || {
                sentinels.0.iter().all(|sentinel| primary_port(sentinel) != old)
            });
            let new = primary_port(&sentinels.0[0]);
            let change = format!("group 127.0.0.1 {old} 127.0.0.1 {new}");
            assert_eq!(subscriber.read().expect("a message").items()[2].text(), change);
            let told = |file, line: String| {
                wait_until(&line, || fs::read_to_string(file).unwrap_or_default().lines().any(|has| has == line));
            };
            told(&notified, format!("+switch-master {change}"));
            let ends = format!("start 127.0.0.1 {old} 127.0.0.1 {new}");
            told(&reconfigured, format!("group leader {ends}"));
            told(&reconfigured, format!("group observer {ends}"));
            wait_for_convergence(&nodes, &sentinels);
        }
        wait_for_writes();
        drop(writing);
        writers.into_iter().flat_map(|writer| writer.join().expect("a writer does not panic")).collect()
    });
    let primary = primary_port(&sentinels.0[0]);
    let primary = nodes.iter().find(|node| node.port == primary).expect("one of the nodes");
    let exists: Vec<&str> = std::iter::once("EXISTS").chain(kept.iter().map(String::as_str)).collect();
    assert_eq!(primary.conn().argv(&exists), Reply::Int(kept.len() as i64), "acknowledged writes are lost");
}

#[test]
fn a_planned_failover_closes_the_clients_of_the_promoted_node() {
    let nodes = group(&[Kind::Basalt(1), Kind::Basalt(1)], &[]);
    let sentinels = Sentinels::of([OWN; 3], &nodes[0], &[&nodes[1]], "");
    let mut client = nodes[1].conn();
    client.ok("ROLE");
    sentinels.fail_over();
    sentinels.wait_for_primary(&nodes[1]);
    assert!(client.closed());
}

#[test]
fn a_node_with_two_addresses_is_not_made_to_follow_itself() {
    // If the primary listed one of the two addresses, the Sentinel could drop the other before the failover.
    let unused_port = free_port().to_string();
    let directives = [("bind", "127.0.0.1 127.0.0.2"), ("replica-announce-port", &unused_port)];
    let mut nodes = group(&[Kind::Basalt(1), Kind::Basalt(1)], &directives);
    let (old, new) = (nodes[0].port, nodes[1].port);
    let lines = format!(
        "sentinel monitor group 127.0.0.1 {old} 1\nsentinel down-after-milliseconds group 1000\n\
         sentinel known-replica group 127.0.0.1 {new}\nsentinel known-replica group 127.0.0.2 {new}"
    );
    let sentinel = Node::start_sentinel(OWN, &lines);
    wait_until("both addresses have answered", || {
        let replicas = sentinel.conn().ok("SENTINEL REPLICAS group").items();
        replicas.iter().filter(|entry| entry.get("master-link-status").is_some_and(|it| it.text() == "ok")).count() == 2
    });
    nodes[0].kill();
    wait_up_to(FAILOVER_TIMEOUT, "the failover ends", || sentinel.log().contains("+switch-master"));
    assert!(!sentinel.log().contains("+slave-reconf-sent"), "{}", sentinel.log());
    assert_eq!(nodes[1].info().text("role"), "master");
}

#[test]
fn listed_peers_add_up_and_keep_their_announced_names() {
    let nodes = group(&[Kind::Basalt(1)], &[]);
    let lines = format!(
        "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel announce-ip localhost\n\
         sentinel monitor group 127.0.0.1 {} 2",
        nodes[0].port
    );
    let first = Node::start_sentinel(OWN, &format!("{lines}\nsentinel peers [::1]"));
    let peers = format!("sentinel peers 127.0.0.1:{0}\nsentinel peers [::1]:{0}", first.port);
    let second = Node::start_sentinel(OWN, &format!("{lines}\n{peers}"));
    let listed = |sentinel: &Node| sentinel.conn().ok("SENTINEL CONFIG GET peers").items()[1].text();
    assert_eq!(listed(&first), "[::1]:26379");
    assert_eq!(listed(&second), format!("127.0.0.1:{0},[::1]:{0}", first.port));
    wait_until("the announced name is listed", || {
        let others = second.conn().ok("SENTINEL SENTINELS group").items();
        others.first().and_then(|other| other.get("ip")).is_some_and(|host| host.text() == "localhost")
    });
}

/// The replica is paused and lacks a write.
#[test]
fn a_planned_failover_that_cannot_finish_is_cancelled() {
    in_parallel(vec![OWN, THEIRS], |kind| {
        let nodes = group(&[*kind, *kind], &[("repl-timeout", "60")]);
        let lines =
            format!("sentinel monitor group 127.0.0.1 {} 1\nsentinel failover-timeout group 2000", nodes[0].port);
        let sentinel = Sentinels(vec![Node::start_sentinel(OWN, &lines)]);
        sentinel.wait_for(&nodes[0], &[&nodes[1]]);
        // Keep the replica eligible, however long it is paused before it is chosen.
        sentinel.0[0].conn().ok("SENTINEL DEBUG ping-period 60000 info-period 60000");
        wait_until("the replica is online", || nodes[0].info().text("slave0").contains("state=online"));
        nodes[1].pause();
        nodes[0].conn().ok("SET before 1");
        sentinel.fail_over();
        wait_up_to(FAILOVER_TIMEOUT, "it is called off", || {
            sentinel.0[0].log().contains("-failover-abort-slave-timeout")
        });
        nodes[0].conn().ok("SET after 1");
        nodes[1].resume();
        wait_until("the replica still follows", || nodes[1].conn().cmd("EXISTS before after").int() == 2);
    });
}

/// The Sentinel itself blocks SIGTERM and SIGINT.
#[test]
fn scripts_run_with_no_signal_blocked() {
    let dir = TempDir::new();
    let (script, status) = (dir.path().join("script"), dir.path().join("status"));
    fs::write(&script, format!("#!/bin/bash\nexec cat /proc/self/status >> {}\n", status.display())).expect("a script");
    fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("making it executable");
    let lines =
        format!("sentinel monitor group 127.0.0.1 1 1\nsentinel notification-script group {}", script.display());
    let sentinel = Node::start_sentinel(OWN, &lines);
    sentinel.conn().ok("SENTINEL SET group quorum 2");
    wait_until("it has run so", || {
        fs::read_to_string(&status).is_ok_and(|text| text.contains("SigBlk:\t0000000000000000"))
    });
}

/// Both kinds of Sentinel give the same replies to the same commands.
#[test]
fn settings_are_changed_as_with_redis() {
    let node = Node::start(OWN, &[]);
    let lines = format!("sentinel monitor group 127.0.0.1 {} 2", node.port);
    let [own, theirs] = [OWN, THEIRS].map(|kind| Node::start_sentinel(kind, &lines));
    for sentinel in [&own, &theirs] {
        wait_until("they know each other", || number(sentinel, "num-other-sentinels") == 1);
    }
    let monitor = format!("SENTINEL MONITOR other 127.0.0.1 {} 1", node.port);
    let commands = [
        "SENTINEL CKQUORUM group",
        "SENTINEL SET group quorum 3 down-after-milliseconds 7000",
        "SENTINEL CKQUORUM group",
        "SENTINEL SET group quorum 0",
        "SENTINEL SET group parallel-syncs 0",
        "SENTINEL SET group down-after-milliseconds 0",
        "SENTINEL SET group what 1",
        "SENTINEL SET group quorum",
        "SENTINEL SET group notification-script /bin/true",
        "SENTINEL SET none quorum 1",
        &monitor,
        &monitor,
        "SENTINEL MONITOR third nowhere 1 1",
        "SENTINEL MONITOR third 127.0.0.1 1 0",
        "SENTINEL GET-MASTER-ADDR-BY-NAME other",
        "SENTINEL FAILOVER other",
        "SENTINEL REMOVE other",
        "SENTINEL REMOVE other",
        "SENTINEL GET-MASTER-ADDR-BY-NAME other",
        "ROLE",
        "SENTINEL RESET nobody*",
        "SENTINEL RESET gr*",
    ];
    for command in commands {
        assert_eq!(own.conn().cmd(command), theirs.conn().cmd(command), "{command}");
    }
    for name in ["quorum", "down-after-milliseconds", "parallel-syncs"] {
        assert_eq!(field(&own, name), field(&theirs, name), "{name}");
    }
    wait_until("a Sentinel that was forgotten is found again", || number(&own, "num-other-sentinels") == 1);
}

const ID: &str = "00112233445566778899aabbccddeeff00112233";
const OTHER_ID: &str = "ffeeddccbbaa99887766554433221100ffeeddcc";

/// Requests a vote, and returns the ID that received it.
fn vote(sentinel: &mut Conn, node: &Node, epoch: u64, candidate: &str) -> String {
    let command = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {} {epoch} {candidate}", node.port);
    sentinel.cmd(&command).items()[1].text()
}

/// Returns the state that a Sentinel must persist.
fn persistent_state(sentinel: &mut Conn) -> Vec<String> {
    let primary = sentinel.cmd("SENTINEL MASTER group");
    let names = ["port", "config-epoch", "num-slaves", "num-other-sentinels", "quorum", "down-after-milliseconds"];
    let fields = names.iter().map(|name| primary.get(name).expect("a field").text());
    fields.chain([sentinel.cmd("SENTINEL MYID").text()]).collect()
}

/// Makes a Sentinel learn a replica, another Sentinel and new epochs, and cast a vote.
fn teach(sentinel: &mut Conn, nodes: &[Node]) {
    wait_until("it knows the replica", || persistent_state(sentinel)[2] == "1");
    let hello = format!("127.0.0.1,1,{ID},5,group,127.0.0.1,{},4", nodes[0].port);
    sentinel.ok(&format!("PUBLISH __sentinel__:hello {hello}"));
    assert_eq!(vote(sentinel, &nodes[0], 7, ID), ID);
    assert_eq!(vote(sentinel, &nodes[0], 7, OTHER_ID), ID, "one vote in an epoch");
    assert_eq!(persistent_state(sentinel)[1..4], ["4", "1", "1"]);
}

/// Each kind of Sentinel can start from the file of the other kind after a kill.
#[test]
fn files_serve_both_kinds() {
    let nodes = group(&[OWN, OWN], &[]);
    let lines =
        format!("sentinel monitor group 127.0.0.1 {} 2\nsentinel down-after-milliseconds group 9000", nodes[0].port);
    let mut sentinel = Node::start_sentinel(OWN, &lines);
    teach(&mut sentinel.conn(), &nodes);
    let known = persistent_state(&mut sentinel.conn());
    for kind in [OWN, THEIRS, OWN] {
        sentinel.kill();
        sentinel.kind = kind;
        sentinel.restart();
        let mut conn = sentinel.conn();
        assert_eq!(persistent_state(&mut conn), known, "{kind:?}");
        assert_ne!(vote(&mut conn, &nodes[0], 7, OTHER_ID), OTHER_ID, "{kind:?} has voted in this epoch");
        conn.ok("SENTINEL FLUSHCONFIG");
    }
}

/// A configuration that comes from a pipe cannot be written to.
#[test]
fn a_state_file_remembers_what_the_configuration_cannot() {
    let nodes = group(&[OWN, OWN], &[]);
    let text = format!("port {{port}}\nbind 127.0.0.1\nsentinel monitor group 127.0.0.1 {} 2\n", nodes[0].port);
    let sentinel = || Launch::basalt().bare().args(&["--sentinel"]);
    let (status, said) = sentinel().config_on_stdin(&text).run();
    assert!(!status.success() && said.contains("config file"), "{said}");

    let dir = sentinel().shared_dir();
    let with_state = format!("{text}sentinel state-file {}/state\n", dir.path().display());
    let first = sentinel().config_on_stdin(&with_state).start();
    teach(&mut first.conn(), &nodes);
    let known = persistent_state(&mut first.conn());
    drop(first);
    let second = sentinel().config_on_stdin(&with_state).start();
    assert_eq!(persistent_state(&mut second.conn()), known);
    assert_ne!(vote(&mut second.conn(), &nodes[0], 7, OTHER_ID), OTHER_ID);
    drop(second);

    let file = dir.path().join("state");
    assert_eq!(fs::metadata(&file).expect("the state file").permissions().mode() & 0o077, 0, "it may hold passwords");
    fs::write(&file, "sentinel current-epoch 7\nsentin\n").expect("damaging it");
    let (status, said) = sentinel().config_on_stdin(&with_state).run();
    assert!(!status.success() && said.contains("line 2"), "{said}");
}

/// Directives from the command line and included files are saved into the file, and must not clash at the next start.
#[test]
fn a_command_line_that_names_a_group_works_after_a_restart() {
    let nodes = group(&[OWN, OWN], &[]);
    let [old, new] = [&nodes[0], &nodes[1]].map(|node| node.port.to_string());
    let launch = || {
        let words = ["--sentinel", "--sentinel", "monitor", "group", "127.0.0.1", &old, "1"];
        Launch::basalt().bare().args(&words)
    };
    let first = launch()
        .config("sentinel.conf", "port {port}\nbind 127.0.0.1\ninclude {dir}/included.conf\n")
        .config("included.conf", &format!("sentinel monitor other 127.0.0.1 {old} 1\n"));
    let dir = first.shared_dir();
    let first = first.start();
    let port = first.port;
    let primary = |server: &Server, group: &str| {
        let command = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {group}");
        server.conn().cmd(&command).items()[1].text()
    };
    wait_up_to(FAILOVER_TIMEOUT, "a failover", || first.conn().cmd("SENTINEL FAILOVER group").text() == "OK");
    wait_up_to(FAILOVER_TIMEOUT, "the new primary", || primary(&first, "group") == new);
    drop(first);
    let second = launch().port(port).again(&dir, &dir.path().join("sentinel.conf")).start();
    assert_eq!(["group", "other"].map(|group| primary(&second, group)), [new, old]);
}
