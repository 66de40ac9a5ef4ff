//! Scripts with concurrent clients: undeclared keys, rollback, long scripts and their limits. `tests/differential`
//! compares their replies with Redis's, and `tests/atomicity` checks atomicity under load.

use crate::common::conn::encode;
use crate::common::proc::peak_rss;
use crate::common::{Conn, Reply, Rng, Server, info_field, info_number, seed, shard_number, shard_of, wait_until};

const ENDLESS: &str = "while true do end";

fn node(shards: usize) -> Server {
    Server::basalt(&["--shards", &shards.to_string(), "--enable-debug-command", "yes", "--busy-reply-threshold", "20"])
}

/// Returns a key owned by `shard`.
fn key_on(shard: usize, shards: usize, stem: &str) -> String {
    (0..).map(|i| format!("{stem}{i}")).find(|key| shard_of(key.as_bytes(), shards) == shard).expect("a key")
}

fn is_busy(reply: &Reply) -> bool {
    reply.is_error() && reply.text().contains("BUSY Redis is busy running a script")
}

/// Starts a script that holds the key `held` and does not end.
fn start_endless(server: &Server, command: &str, script: &str) -> Conn {
    let (mut runner, mut other) = (server.conn(), server.conn());
    runner.send(&[command, script, "1", "held"]).expect("sent");
    wait_until("the script is busy", || is_busy(&other.cmd("GET held")));
    runner
}

#[test]
fn a_single_shard_script_takes_no_lock() {
    let server = node(4);
    let mut conn = server.conn();
    for shard in 0..4 {
        assert_eq!(conn.argv(&["EVAL", "return redis.call('incr', KEYS[1])", "1", &key_on(shard, 4, "k")]).int(), 1);
    }
    for shard in 0..4 {
        assert_eq!(shard_number(&mut conn, shard, "transactions"), 0);
    }
}

#[test]
fn undeclared_keys_keep_their_order_in_a_pipeline() {
    let server = node(4);
    let mut conn = server.conn();
    for shard in 0..4 {
        let key = key_on(shard, 4, "k");
        let script = ["EVAL", "return redis.call('append', ARGV[1], 'b')", "1", "other", &key];
        conn.send_raw(&[encode(&["SET", &key, "a"]), encode(&script), encode(&["GET", &key])].concat()).expect("sent");
        let replies: Vec<Reply> = (0..3).map(|_| conn.read().expect("a reply")).collect();
        assert_eq!((replies[1].int(), replies[2].text()), (2, "ab".to_owned()));
    }
    assert_eq!(info_number(&mut conn, "script_fetches"), 3);
}

#[test]
fn a_script_that_runs_again_has_its_effects_once() {
    let server = node(2);
    let (mut conn, mut subscriber) = (server.conn(), server.conn());
    conn.ok("CONFIG SET notify-keyspace-events E$");
    subscriber.cmd("PSUBSCRIBE *");
    let script = "redis.call('incr', KEYS[1]) redis.call('publish', 'news', 'once') redis.call('rpush', ARGV[1], 'x') return redis.call('dbsize')";
    let (counter, list) = (key_on(0, 2, "counter"), key_on(1, 2, "list"));
    assert_eq!(conn.argv(&["EVAL", script, "1", &counter, &list]).int(), 2);
    assert_eq!(info_number(&mut conn, "scripts_restarted"), 1);
    assert_eq!((conn.argv(&["GET", &counter]).text(), conn.argv(&["LLEN", &list]).int()), ("1".to_owned(), 1));
    conn.argv(&["EVAL", "redis.call('publish', 'news', 'end')", "1", &counter]);
    let messages: Vec<String> = (0..3).map(|_| subscriber.read().expect("a message").items()[3].text()).collect();
    assert_eq!(messages, [&counter, "once", "end"]);
}

#[test]
fn a_script_that_meets_a_held_key_leaves_nothing() {
    const FILL: &str = "for i = 1, ARGV[2] do redis.call('rpush', ARGV[1]..'l', i) redis.call('sadd', ARGV[1]..'s', 'm'..i) \
        redis.call('zadd', ARGV[1]..'z', i, i) redis.call('hset', ARGV[1]..'h', i, i) redis.call('xadd', ARGV[1]..'x', i..'-1', 'f', i) end \
        redis.call('set', ARGV[1], 'text', 'ex', 1000)";
    const CHANGE: &str = "for _, k in ipairs(ARGV) do redis.call('lpop', k..'l') redis.call('spop', k..'s') redis.call('zincrby', k..'z', 5, 1) \
        redis.call('hdel', k..'h', 1) redis.call('xtrim', k..'x', 'maxlen', 1) redis.call('persist', k) redis.call('rename', k, k..'new') \
        redis.call('move', k..'h', 1) end return redis.call('get', 'held')";
    for shards in [1, 4] {
        let server = node(shards);
        let mut conn = server.conn();
        assert!(conn.argv(&["EVAL", FILL, "0", "small", "3"]).is_nil());
        assert!(conn.argv(&["EVAL", FILL, "0", "large", "600"]).is_nil());
        conn.cmd("SETRANGE small 0 T");
        let before = conn.cmd("DEBUG DIGEST").text();
        let mut runner = start_endless(&server, "EVAL", ENDLESS);
        assert!(is_busy(&conn.argv(&["EVAL", CHANGE, "0", "small", "large"])));
        conn.ok("SCRIPT KILL");
        assert!(runner.read().expect("a reply").is_error());
        wait_until("its lock is released", || !conn.cmd("GET held").is_error());
        assert_eq!(conn.cmd("DEBUG DIGEST").text(), before);
        assert_eq!(conn.cmd("OBJECT ENCODING small").text(), "raw");
    }
}

#[test]
fn small_writes_to_large_values_are_undone_together_with_whole_keys() {
    const FILL: &str = "for _, k in ipairs(ARGV) do redis.call('setrange', k, 1e6, 'x') \
        for i = 1, 600 do redis.call('hset', k..'h', i, i) redis.call('zadd', k..'z', i, i) end end";
    const CHANGE: &str = "for _, k in ipairs(ARGV) do redis.call('setbit', k, 1, 1) redis.call('append', k, 'y') \
        redis.call('expire', k, 1000) redis.call('hincrby', k..'h', 1, 1) redis.call('zpopmin', k..'z') \
        redis.call('rename', k..'z', k..'h') redis.call('zadd', k..'h', 0, 0) end return redis.call('get', 'held')";
    let server = node(2);
    let mut conn = server.conn();
    assert!(conn.argv(&["EVAL", FILL, "0", "{a}", "{b}"]).is_nil());
    let before = conn.cmd("DEBUG DIGEST").text();
    let mut runner = start_endless(&server, "EVAL", ENDLESS);
    assert!(is_busy(&conn.argv(&["EVAL", CHANGE, "0", "{a}", "{b}"])));
    conn.ok("SCRIPT KILL");
    assert!(runner.read().expect("a reply").is_error());
    assert_eq!(conn.cmd("DEBUG DIGEST").text(), before);

    // The long strings are not copied, so the script does not need the whole node.
    let restarts = info_number(&mut conn, "scripts_restarted");
    assert!(conn.argv(&["EVAL", CHANGE, "0", "{a}", "{b}"]).is_nil());
    assert_eq!(info_number(&mut conn, "scripts_restarted"), restarts);
}

#[test]
fn a_script_needs_the_whole_node_only_to_avoid_copies_of_long_strings() {
    let server = node(2);
    let mut conn = server.conn();
    for (script, restarts) in [
        ("redis.call('rename', 'a', 'b') redis.call('getex', 'b', 'ex', 99) redis.call('move', 'b', 1)", 0),
        ("redis.call('setnx', 'a', 'v') redis.call('append', 'a', 'y') redis.call('del', 'a')", 0),
        ("redis.call('set', 'a', 'v') redis.call('setrange', 'a', 1e6, 'y') redis.call('append', 'a', 'y')", 0),
        ("redis.call('set', 'a', 'v', 'nx') redis.call('setbit', 'a', 0, 1) redis.call('del', 'a')", 0),
        ("redis.call('setrange', 'a', 0, ('y'):rep(3e5)) redis.call('del', 'a')", 1),
        ("redis.call('rename', 'a', 'b') redis.call('append', 'b', 'z')", 1),
    ] {
        conn.cmd("SETRANGE a 1000000 x");
        assert!(conn.argv(&["EVAL", script, "2", "a", "b"]).is_nil(), "{script}");
        assert_eq!(info_number(&mut conn, "scripts_restarted"), restarts, "{script}");
    }
    assert_eq!(conn.cmd("GETRANGE b 1000000 -1").text(), "xz");

    // It does not keep several long strings for a rollback.
    conn.cmd("SETRANGE a 1000000 x");
    assert_eq!(conn.argv(&["EVAL", "return redis.call('del', 'a', 'b')", "2", "a", "b"]).int(), 2);
    assert_eq!(info_number(&mut conn, "scripts_restarted"), 2);
}

#[test]
fn a_rollback_copies_no_long_string() {
    const BYTES: u64 = 128 << 20;
    let server = node(4);
    let mut conn = server.conn();
    conn.ok(&format!("SETRANGE a {BYTES} x"));
    let before = peak_rss(server.pid());
    for script in [
        "redis.call('rename', 'a', 'b') redis.call('setbit', 'b', 1, 1) redis.call('rename', 'b', 'a')",
        "redis.call('del', 'b') redis.call('setbit', 'a', 2, 1) redis.call('rename', 'a', 'b')",
        "redis.call('del', 'a') redis.call('setbit', 'b', 3, 1) redis.call('rename', 'b', 'a') redis.call('setbit', 'a', 4, 1)",
    ] {
        let restarts = info_number(&mut conn, "scripts_restarted");
        assert!(conn.argv(&["EVAL", &format!("{script} redis.call('dbsize')"), "0"]).is_nil());
        assert_eq!(info_number(&mut conn, "scripts_restarted"), restarts + 1, "{script}");
        assert!(peak_rss(server.pid()) < before + BYTES / 2, "{script}");
    }
    assert_eq!(conn.cmd("BITCOUNT a 0 0").int(), 4);
}

#[test]
fn a_string_that_is_moved_and_edited_at_random_is_rolled_back() {
    // DBSIZE needs the whole node, so the script is rolled back and runs again.
    const SCRIPT: &str =
        "for _, line in ipairs(ARGV) do redis.pcall(unpack(cjson.decode(line))) end redis.call('dbsize')";
    const STEPS: [&str; 14] = [
        "rename K K",
        "renamenx K K",
        "move K 0",
        "move K 1",
        "select 0",
        "select 1",
        "set K v nx",
        "setbit K # 1",
        "append K #",
        "setrange K # #",
        "setbit K x 1",
        "expireat K 9#0000000",
        "persist K",
        "del K",
    ];
    let (server, model) = (node(4), node(1));
    let (mut conn, mut expected) = (server.conn(), model.conn());
    let mut rng = Rng::new(seed());
    let restarts = info_number(&mut conn, "scripts_restarted");
    for _ in 0..300 {
        let mut step = || -> Vec<String> {
            let words = rng.pick(&STEPS).split(' ');
            words
                .map(|word| word.replace('K', rng.pick(&["a", "b", "c"])).replace('#', &rng.below(9999).to_string()))
                .collect()
        };
        let steps: Vec<_> = (0..20).map(|_| step()).collect();
        for conn in [&mut conn, &mut expected] {
            for line in ["SELECT 0", "FLUSHALL", "SETRANGE a 20000 x", "SETRANGE b 30000 y", "EXPIREAT b 99999999999"] {
                conn.ok(line);
            }
        }
        let lines: Vec<_> = steps.iter().map(|words| format!("{words:?}")).collect();
        let script = ["EVAL", SCRIPT, "0"].into_iter().chain(lines.iter().map(String::as_str));
        assert!(conn.argv(&script.collect::<Vec<_>>()).is_nil());
        steps.iter().for_each(|words| drop(expected.cmd(&words.join(" "))));
        assert_eq!(conn.cmd("DEBUG DIGEST"), expected.cmd("DEBUG DIGEST"), "{steps:?}");
    }
    assert!(info_number(&mut conn, "scripts_restarted") >= restarts + 300);
}

#[test]
fn a_block_keeps_no_tables_for_which_a_snapshot_waits() {
    let server = node(2);
    let mut conn = server.conn();
    conn.argv(&["EVAL", "for n = 1, 20000 do redis.call('set', n, n) end", "0"]);
    let fetches_of_a_block = |conn: &mut Conn| {
        let before = info_number(conn, "script_fetches");
        conn.ok("MULTI");
        (0..20).for_each(|_| drop(conn.ok("EVAL redis.call('mset','a',1,'b',1) 0")));
        conn.ok("EXEC");
        info_number(conn, "script_fetches") - before
    };
    assert_eq!(fetches_of_a_block(&mut conn), 1);
    conn.ok("CONFIG SET rdb-key-save-delay 10000");
    conn.ok("BGSAVE");
    wait_until("each script fetches anew", || fetches_of_a_block(&mut conn) == 20);
}

#[test]
fn a_pause_that_is_refused_is_not_in_force() {
    let server = node(2);
    let (mut runner, mut conn) = (server.conn(), server.conn());
    conn.ok("CONFIG SET busy-reply-threshold 1000");
    runner.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'spinning') while true do end", "0"]).expect("sent");
    wait_until("the script runs", || server.log().contains("spinning"));
    assert!(is_busy(&conn.cmd("CLIENT PAUSE 3600000")));
    conn.ok("SCRIPT KILL");
    conn.ok("SET key 1");
}

#[test]
fn an_endless_script_blocks_only_clients_that_need_its_keys() {
    for shards in [1, 2, 4] {
        let server = node(shards);
        let mut runner = start_endless(&server, "EVAL", "while true do pcall(function() while true do end end) end");
        // One connection per shard. A snapshot waits for the script, but no client waits for the snapshot.
        let mut conns: Vec<Conn> = (0..shards).map(|_| server.conn()).collect();
        assert!(!conns[0].cmd("BGSAVE").is_error());
        for conn in &mut conns {
            assert!(is_busy(&conn.cmd("PING")));
            conn.ok("MSET a 1 b 2 {held}c 3");
            assert_eq!(conn.argv(&["EVAL", "return redis.call('get', KEYS[1])", "1", "{held}c"]).text(), "3");
            for line in [
                "SET held 1",
                "MGET a b held",
                "DBSIZE",
                "SCAN 0 COUNT 100",
                "BLPOP held 0",
                "WATCH a held",
                "SAVE",
                "CLIENT PAUSE 1 WRITE",
                "SHUTDOWN",
                "EVAL return 1 held",
            ] {
                assert!(is_busy(&conn.cmd(line)), "{line}");
            }
            for line in ["GET held", "MGET a b held", "DBSIZE"] {
                conn.ok("MULTI");
                conn.cmd(line);
                assert!(is_busy(&conn.cmd("EXEC")), "{line}");
            }
        }
        let conn = &mut conns[0];
        assert!(is_busy(&conn.cmd("FUNCTION KILL")));
        conn.ok("SCRIPT KILL");
        assert!(runner.read().expect("a reply").text().contains("Script killed by user"));
        assert_eq!(runner.cmd("DBSIZE").int(), 3);
        assert!(conn.cmd("SCRIPT KILL").text().starts_with("NOTBUSY"));
        wait_until("the snapshot is saved", || server.dir().join("dump.rdb").exists());
    }
}

#[test]
fn a_script_in_a_block_has_the_whole_node() {
    let server = node(2);
    let (mut runner, mut conn) = (server.conn(), server.conn());
    runner.ok("MULTI");
    runner.argv(&["EVAL", ENDLESS, "0"]);
    runner.cmd("INCR after");
    runner.send(&["EXEC"]).expect("sent");
    wait_until("the node is busy", || is_busy(&conn.cmd("PING")));
    assert!(is_busy(&conn.cmd("GET any")) && is_busy(&server.conn().cmd("DBSIZE")));
    conn.ok("SCRIPT KILL");
    let replies = runner.read().expect("a reply").items();
    assert!(replies[0].is_error() && replies[1].int() == 1);
}

#[test]
fn an_endless_function_is_shown_and_killed_after_its_client_has_gone() {
    let server = node(2);
    let mut conn = server.conn();
    conn.argv(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=lib\nredis.register_function('spin', function() while true do end end)",
    ]);
    start_endless(&server, "FCALL", "spin").reset();
    let running = conn.cmd("FUNCTION STATS").get("running_script").expect("the field");
    assert_eq!(running.get("name").expect("its name").text(), "spin");
    conn.ok("FUNCTION KILL");
    wait_until("the key is free", || conn.cmd("GET held").is_nil());
}

#[test]
fn a_script_that_has_written_ends_only_with_the_node() {
    let mut server = Server::basalt(&["--shards", "2", "--busy-reply-threshold", "20", "--appendonly", "yes"]);
    let _runner = start_endless(&server, "EVAL", "redis.call('set', KEYS[1], 1) while true do end");
    let mut conn = server.conn();
    assert!(conn.cmd("SCRIPT KILL").text().starts_with("UNKILLABLE"));
    // The snapshot's barrier never completes.
    assert!(!conn.cmd("BGSAVE").is_error());
    conn.send(&["SHUTDOWN", "NOSAVE"]).expect("sent");
    assert!(server.wait_for_end().success());
}

#[test]
fn memory_of_scripts_is_bounded() {
    let server = Server::basalt(&["--shards", "1", "--script-max-memory", "4mb", "--appendonly", "yes"]);
    let mut conn = server.conn();
    for script in [
        "local t = {} while true do t[#t + 1] = string.rep('x', 1000) .. #t end",
        "local v = string.rep('x', 100000) while true do redis.call('set', 'k', v) end",
        "redis.call('setrange', 'long', 5000000, 'x') return #redis.call('get', 'long')",
        "redis.call('sadd', 's', 'a') return #redis.call('srandmember', 's', -1000000000000)",
    ] {
        let reply = conn.argv(&["EVAL", script, "0"]);
        assert!(reply.is_error() && reply.text().contains("memory"), "{script}: {reply:?}");
        assert_eq!(conn.argv(&["EVAL", "return 1", "0"]).int(), 1);
    }
    assert!(info_number(&mut conn, "used_memory_lua") > 0);
}

#[test]
fn a_script_too_large_to_be_undone_takes_the_whole_node() {
    let server = node(2);
    let mut conn = server.conn();
    conn.ok("CONFIG SET busy-reply-threshold 0");
    let scripts = [
        "for i = 1, 700 do redis.call('incr', 'k'..i) end",
        "for i = 1, 17000 do redis.call('exists', '{k}'..i) end",
        "local m = string.rep('x', 2^20) for i = 1, 20 do redis.call('publish', 'c', m) end",
        "redis.call('setrange', 'long', 0, string.rep('x', 2^19))",
    ];
    conn.cmd("SETRANGE long 1000000 x");
    for (before, script) in scripts.into_iter().enumerate() {
        assert!(conn.argv(&["EVAL", script, "1", "k"]).is_nil(), "{script}");
        assert_eq!(info_number(&mut conn, "scripts_restarted"), before as u64 + 1, "{script}");
    }
    assert_eq!((conn.cmd("GET k1").text(), conn.cmd("DBSIZE").int()), ("1".to_owned(), 701));
}

#[test]
fn messages_of_one_client_keep_their_order_across_shards() {
    let server = node(4);
    let mut conn = server.conn();
    let mut subscribers: Vec<Conn> = (0..4).map(|_| server.conn()).collect();
    subscribers.iter_mut().for_each(|subscriber| drop(subscriber.cmd("SUBSCRIBE news")));
    let script = |i: usize| {
        encode(&["EVAL", "redis.call('publish', 'news', ARGV[1])", "1", &key_on(i % 4, 4, "k"), &i.to_string()])
    };
    conn.send_raw(&(0..200).flat_map(script).collect::<Vec<u8>>()).expect("sent");
    for subscriber in &mut subscribers {
        (0..200).for_each(|i| assert_eq!(subscriber.read().expect("a message").items()[2].text(), i.to_string()));
    }
}

#[test]
fn a_replica_reports_that_its_stream_waits_for_a_script() {
    let primary = Server::basalt(&["--repl-diskless-sync-delay", "0"]);
    let replica = node(2);
    let mut conns = [(); 4].map(|()| replica.conn());
    conns[0].ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the link is up", || info_field(&mut conns[0], "master_link_status").as_deref() == Some("up"));
    assert_eq!(conns[0].cmd("HELLO 2").get("role").expect("the field").text(), "replica");
    let _runner = start_endless(&replica, "EVAL_RO", ENDLESS);
    primary.conn().ok("FLUSHALL");
    wait_until("the node is busy", || conns.iter_mut().all(|conn| is_busy(&conn.cmd("PING"))));
    conns[0].ok("SCRIPT KILL");
    wait_until("it serves again", || conns[0].cmd("GET held").is_nil());
}

#[test]
fn a_killed_script_returns_the_tables_that_it_has_borrowed() {
    let server = node(3);
    let mut conn = server.conn();
    (0..3).for_each(|shard| drop(conn.ok(&format!("SET {} v EX 1000", key_on(shard, 3, "k")))));
    let script = "redis.call('scan', 0) redis.log(redis.LOG_WARNING, 'spinning') while true do end";
    let mut runner = server.conn();
    runner.send(&["EVAL", script, "0"]).expect("sent");
    wait_until("the script is busy", || server.log().contains("spinning") && is_busy(&conn.cmd("PING")));
    runner.reset();
    assert!(info_field(&mut conn, "db0").expect("the line").starts_with("keys=3,expires=3,"));
    conn.ok("SCRIPT KILL");
    wait_until("the node is free", || conn.cmd("GET absent").is_nil());
    assert_eq!(conn.cmd("KEYS *").items().len(), 3);
}

#[test]
fn keys_in_borrowed_tables_stay_tracked() {
    let server = Server::basalt(&["--shards", "2"]);
    let (mut reader, mut writer) = (server.conn(), server.conn());
    reader.cmd("HELLO 3");
    reader.ok("CLIENT TRACKING ON");
    let on_first_shard = key_on(0, 2, "k");
    let run = |conn: &mut Conn, calls: &str, key: &str| {
        let script = format!("redis.call('scan', 0) local k = ARGV[1] {calls}");
        assert!(conn.argv(&["EVAL", &script, "1", &on_first_shard, key]).is_nil());
    };
    let [plain, untouched, in_script] = ["a", "b", "c"].map(|stem| key_on(1, 2, stem));
    reader.argv(&["MGET", &plain, &untouched]);
    run(&mut reader, "redis.call('get', k)", &in_script);
    run(&mut writer, "redis.call('incr', k)", &plain);
    writer.ok(&format!("MSET {plain} 1 {untouched} 1 {in_script} 1"));
    for key in [plain, untouched, in_script] {
        assert_eq!(reader.read().expect("an invalidation").items()[1].items()[0].text(), key);
    }
}

#[test]
fn server_is_an_alias_of_redis() {
    let server = crate::common::Server::basalt(&[]);
    let mut conn = server.conn();
    assert_eq!(conn.argv(&["EVAL", "return server.call('PING')", "0"]).text(), "PONG");
    let library = "#!lua name=l\nserver.register_function('f', function() return server.call('PING') end)";
    assert_eq!(conn.argv(&["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!(conn.cmd("FCALL f 0").text(), "PONG");
}
