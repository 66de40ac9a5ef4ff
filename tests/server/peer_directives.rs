//! Directives of Redis 8.8 and Valkey 9.1: those that Basalt follows, and those that it reports as having no effect.

use std::fs;
use std::os::unix::fs::MetadataExt;

use crate::common::{Launch, Server, config, free_port, info_field, ok, pong, skip, skip_part, wait_until};

fn lines_with(server: &Server, text: &str) -> Vec<String> {
    wait_until("it is ready", || server.log().contains("Ready to accept"));
    server.log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

/// What the two peers have beyond Redis 7.0 and Basalt does not follow, including hidden directives, with the defaults.
const DEFAULTS: &str = "\
    active-defrag-cycle-us=500 aof-load-corrupt-tail-max-size=0 aof-rewrite-cpulist= bgsave-cpulist= bio-cpulist= \
    cluster-message-gossip-perc=10 debug-context= extended-redis-compatibility=no hash-seed= \
    io-threads-always-active=no key-memory-histograms=no lazyexpire-nested-arbitrary-keys=yes lookahead=16 \
    lua-enable-deprecated-api=no lua-enable-insecure-api=no max-new-connections-per-cycle=10 \
    min-io-threads-avoid-copy-reply=7 min-string-size-avoid-copy-reply=16384 \
    min-string-size-avoid-copy-reply-threaded=65536 mptcp=no prefetch-batch-max-size=16 rdb-version-check=strict \
    rdma-bind= rdma-completion-vector=-1 rdma-port=0 rdma-rx-size=1048576 repl-mptcp=no repl-rdb-channel=yes \
    vset-force-single-threaded-execution=no watchdog-period=0";

#[test]
fn defaults_are_accepted_silently() {
    let defaults = || DEFAULTS.split(' ').map(|pair| pair.split_once('=').unwrap());
    let file: String = defaults().map(|(name, value)| format!("{name} \"{value}\"\n")).collect();
    let server = Launch::basalt().config("node.conf", &format!("{file}replicaof \"\"\n")).start();
    let mut conn = server.conn();
    defaults().for_each(|(name, value)| assert_eq!(config(&mut conn, name), value, "{name}"));
    assert_eq!(lines_with(&server, "no effect"), [""; 0]);
    assert_eq!(lines_with(&server, "'replicaof' is empty and counts as 'no one'").len(), 1);
}

#[test]
fn a_value_without_effect_is_logged_once() {
    let file = "io-threads 2\nbio_cpulist 0\nio-threads 4\nlookahead 3\nlookahead 16\nlocale-collate C\n\
                lazyfree-lazy-expire yes\nlist-max-ziplist-value 64\nlua-replicate-commands no\n";
    let server = Launch::basalt().config("node.conf", file).args(&["--bio-cpulist", "1"]).start();
    let mut conn = server.conn();
    for pair in ["lookahead 5", "lookahead 5", "lookahead 16", "locale-collate C.UTF-8", "locale-collate de_DE.UTF-8"] {
        conn.ok(&format!("CONFIG SET {pair}"));
    }
    conn.ok("CONFIG SET cluster-slot-stats-enabled mem");
    assert!(conn.cmd("CONFIG SET lookahead 7 locale-collate invalid").text().ends_with("Invalid locale name"));
    let expected = [
        "node.conf:3: 'io-threads' has no effect: use `shards` instead.",
        "node.conf:7: 'lazyfree-lazy-expire' has no effect: ",
        "node.conf:9: 'lua-replicate-commands' has no effect: ",
        ": 'bio-cpulist' has no effect: ",
        "CONFIG SET: 'lookahead' has no effect: ",
        "CONFIG SET: 'locale-collate' has no effect: ",
        "CONFIG SET: 'cluster-slot-stats-enabled' has no effect for mem",
    ];
    let lines = lines_with(&server, "no effect");
    assert!(
        lines.len() == expected.len() && lines.iter().zip(expected).all(|(line, text)| line.contains(text)),
        "{lines:#?}"
    );
    conn.ok("CONFIG REWRITE");
    let rewritten = fs::read_to_string(server.dir().join("node.conf")).unwrap();
    assert!(rewritten.contains("bio-cpulist \"1\"\n") && rewritten.contains("io-threads 4\n"), "{rewritten}");
}

#[test]
fn the_backlog_of_a_slot_migration_takes_a_unit() {
    const NAME: &str = "slot-migration-max-failover-repl-bytes";
    let server = Server::basalt(&[&format!("--{NAME}"), "1mb"]);
    let mut conn = server.conn();
    assert_eq!(config(&mut conn, NAME), "1048576");
    conn.ok(&format!("CONFIG SET {NAME} -1"));
    assert_ne!(conn.cmd(&format!("CONFIG SET {NAME} -2")), ok());
    assert_eq!(config(&mut conn, NAME), "-1");
}

#[test]
fn slow_log_entries_are_cut_as_configured() {
    let server = Server::basalt(&["--slowlog-entry-max-argc", "3", "--slowlog-log-slower-than", "0"]);
    let mut conn = server.conn();
    conn.ok("CONFIG SET slowlog-entry-max-string-len 2");
    conn.ok("MSET {a}a 1 {a}b 2");
    let entries = conn.cmd("SLOWLOG GET 1").items();
    let args: Vec<String> = entries[0].items()[3].items().iter().map(|arg| arg.text()).collect();
    assert_eq!(args, ["MS... (2 more bytes)", "{a... (2 more bytes)", "... (3 more arguments)"]);
}

#[test]
fn all_threads_and_the_shard_count_follow_the_cpu_list() {
    let cpus = basalt::runtime::available_cpus();
    if cpus.len() < 2 {
        return skip("there is only one CPU");
    }
    let server = Server::basalt(&["--server-cpulist", &cpus[1].to_string()]);
    for thread in fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap() {
        let status = fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        assert!(status.contains(&format!("Cpus_allowed_list:\t{}\n", cpus[1])), "{status}");
    }
    assert_eq!(lines_with(&server, "1 shard on 1 CPU,").len(), 1, "{}", server.log());
    let server = Server::basalt(&["--server_cpulist", "1023"]);
    assert_eq!(lines_with(&server, "'server-cpulist' has no effect").len(), 1, "{}", server.log());
}

#[test]
fn the_oom_score_follows_the_role() {
    let score =
        |pid: u32| fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap().trim().parse::<i32>().unwrap();
    let initial = score(std::process::id());
    if initial > 500 {
        return skip("the OOM score of this process leaves no room above it");
    }
    let server = Server::basalt(&["--oom-score-adj", "yes", "--oom-score-adj-values", "10 200 800"]);
    let mut conn = server.conn();
    assert_eq!(score(server.pid()), initial + 10);
    conn.ok(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    wait_until("it has a replica's score", || score(server.pid()) == initial + 200);
    assert_eq!(conn.argv(&["CONFIG", "SET", "oom-score-adj", "absolute", "oom-score-adj-values", "600 2000 0"]), ok());
    assert_eq!(score(server.pid()), 1000);
    conn.ok("REPLICAOF NO ONE");
    wait_until("it has a primary's score", || score(server.pid()) == 600);
    conn.ok("CONFIG SET oom-score-adj no");
    assert_eq!(score(server.pid()), initial);

    // In a user namespace of its own, the node may not lower its score to that of a primary.
    let unshare = ["unshare", "--user", "--map-root-user"];
    if !std::process::Command::new(unshare[0]).args(&unshare[1..]).arg("true").status().is_ok_and(|end| end.success()) {
        return skip_part("there are no user namespaces");
    }
    let scores = ["--oom-score-adj", "absolute", "--oom-score-adj-values", "-1000 700 800"];
    let server = Launch::basalt().through(&unshare).args(&scores).start();
    server.conn().ok(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    wait_until("it has a replica's score", || score(server.pid()) == 700);
}

#[test]
fn the_unix_socket_belongs_to_its_group() {
    let launch = |group: &str| Launch::basalt().with_unix_socket().args(&["--unixsocketgroup", group]);
    let (status, said) = launch("no-such-group").run();
    assert!(status.code() == Some(1) && said.contains("no such group"), "{said}");
    let groups = fs::read_to_string("/etc/group").unwrap();
    let fields: Vec<&str> = groups.lines().nth(1).unwrap().split(':').collect();
    if fs::metadata("/proc/self").unwrap().uid() != 0 {
        return skip("only root may give a file to any group");
    }
    for (group, id) in [(fields[0], fields[2].parse::<u32>().unwrap()), ("54321", 54321)] {
        let server = launch(group).start();
        assert_eq!(fs::metadata(server.unix_socket()).unwrap().gid(), id, "{group}");
    }
}

#[test]
fn a_safe_shutdown_spares_a_primary_with_slots() {
    let start = |has_slots: bool| {
        let bus_port = free_port().to_string();
        let server =
            Server::basalt(&["--cluster-enabled", "yes", "--cluster-port", &bus_port, "--shutdown-on-sigterm", "safe"]);
        if has_slots {
            wait_until("it takes a slot", || server.conn().cmd("CLUSTER ADDSLOTS 1") == ok());
        }
        server
    };
    let mut server = start(true);
    let mut conn = server.conn();
    for options in ["SAFE", "SAFE NOSAVE NOW", "SAFE FAILOVER"] {
        assert_eq!(conn.cmd(&format!("SHUTDOWN {options}")).text(), "ERR Errors trying to SHUTDOWN. Check logs.");
    }
    assert_eq!(conn.cmd("SHUTDOWN SAFE ABORT").text(), "ERR syntax error");
    server.signal(libc::SIGTERM);
    wait_until("it refuses the signal", || server.log().matches("Can't exit").count() == 4);
    assert_eq!(conn.cmd("PING"), pong());
    conn.send(&["SHUTDOWN", "SAFE", "FORCE"]).unwrap();
    assert!(server.wait_for_end().success());

    assert!(start(false).stop().success());
    let mut alone = Server::basalt(&[]);
    alone.conn().send(&["SHUTDOWN", "SAFE"]).unwrap();
    assert!(alone.wait_for_end().success());
}

#[test]
fn flushdb_loads_from_the_socket_although_the_replica_has_keys() {
    let primary = Server::basalt(&["--repl-diskless-sync-delay", "0"]);
    primary.conn().ok("SET new 1");
    for mode in ["flushdb", "flush-before-load"] {
        let replica = Server::basalt(&["--repl-diskless-load", mode]);
        let mut conn = replica.conn();
        conn.ok("SET old 1");
        conn.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_until("it is in sync", || info_field(&mut conn, "master_link_status").unwrap() == "up");
        assert_eq!((conn.cmd("EXISTS new").int(), conn.cmd("EXISTS old").int()), (1, 0));
        assert_eq!(
            (lines_with(&replica, "to parser").len(), config(&mut conn, "repl-diskless-load")),
            (1, mode.into())
        );
    }
}

mod peers {
    use std::path::Path;

    use super::*;
    use crate::common::{Kind, Node};

    /// Starts Basalt from `text`, with a port and a folder of its own.
    fn start_from(text: &str) -> Server {
        Launch::basalt().config("node.conf", text).args(&["--pidfile", ""]).start()
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn everything_that_a_peer_reports_or_writes_starts_basalt() {
        for kind in [Kind::Redis8, Kind::Valkey] {
            let peer = kind.launch().config("peer.conf", "enable-debug-command yes\n").start();
            let mut conn = peer.conn();
            let reported = conn.cmd("CONFIG GET *").items();
            let line = |pair: &[crate::common::Reply]| format!("{} \"{}\"\n", pair[0].text(), pair[1].text());
            let server = start_from(&reported.chunks(2).map(line).collect::<String>());
            let mut own = server.conn();
            for pair in reported.chunks(2).filter(|pair| !["port", "dir"].contains(&pair[0].text().as_str())) {
                assert_eq!(config(&mut own, &pair[0].text()), pair[1].text(), "{}", pair[0].text());
            }
            own.ok("CONFIG REWRITE");
            start_from(&fs::read_to_string(server.dir().join("node.conf")).unwrap()).assert_healthy();
            // The second command also writes the defaults and the hidden directives.
            for rewrite in ["CONFIG REWRITE", "DEBUG CONFIG-REWRITE-FORCE-ALL"] {
                conn.ok(rewrite);
                start_from(&fs::read_to_string(peer.dir().join("peer.conf")).unwrap()).assert_healthy();
            }
        }
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn the_file_of_a_peers_sentinel_starts_basalts() {
        for kind in [Kind::Redis8, Kind::Valkey] {
            let lines = format!("sentinel monitor m 127.0.0.1 {} 2\nsentinel auth-pass m x\n", free_port());
            let mut peer = Node::start_sentinel(kind, &lines);
            let id = peer.conn().cmd("SENTINEL MYID");
            peer.stop();
            let args = ["--sentinel", "--port", "{port}"];
            let sentinel = Launch::basalt().bare().config("sentinel.conf", &peer.config_file()).args(&args).start();
            assert_eq!(sentinel.conn().cmd("SENTINEL MYID"), id);
        }
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn the_stock_file_of_redis_starts_basalt_without_a_warning() {
        let binary = std::env::var("REDIS8_SERVER").unwrap();
        let Ok(stock) = fs::read_to_string(Path::new(&binary).with_file_name("../etc/redis.conf")) else {
            return skip("there is no etc/redis.conf beside the folder of REDIS8_SERVER");
        };
        // The package's `dir` need not exist.
        let stock = stock.replace("\ndir ", "\n# dir ");
        assert_eq!(lines_with(&start_from(&stock), "no effect"), [""; 0]);
    }
}

#[test]
fn the_lines_of_bundled_modules_warn_and_survive_a_rewrite() {
    let modules = ["redisearch.so", "redistimeseries.so", "libsearch.so", "libvalkey_bloom.so", "libvalkey_ldap.so"];
    let mut lines = modules.map(|file| format!("loadmodule /usr/lib/modules//{file}")).to_vec();
    lines.extend(
        ["search-workers 4", "ts-chunk-size-bytes 8192", "search.reader-threads 2", "bf.bloom-capacity 5"]
            .map(Into::into),
    );
    let sizes = "commandlog-request-larger-than 1mb\ncommandlog-reply-larger-than -1\nrepl-compression 3\nrdma-port 7\nrename-command ARSET \"\"\n";
    let server = Launch::basalt().config("node.conf", &format!("{}\n{sizes}", lines.join("\n"))).start();
    assert_eq!(lines_with(&server, "Basalt does not support").len(), lines.len() + 1);
    let mut conn = server.conn();
    assert_eq!(config(&mut conn, "commandlog-request-larger-than"), "1048576");
    conn.ok("ACL SETUSER app -bless +himport +@search");
    conn.ok("CONFIG REWRITE");
    let rewritten = fs::read_to_string(server.dir().join("node.conf")).unwrap();
    lines.push("commandlog-request-larger-than 1048576".into());
    assert!(lines.iter().all(|line| rewritten.lines().any(|kept| kept == line)), "{rewritten}");
}
