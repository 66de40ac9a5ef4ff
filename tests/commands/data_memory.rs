//! Data counts at the size that it has after a restart, and short commands cannot multiply it far beyond `maxmemory`.

use crate::common::{Conn, Kind, Node, Reply, Rng, info_number, proc, shard_of, wait_until};

const MIB: u64 = 1 << 20;
const NO_ROOM: &str = "OOM document would not fit in 'maxmemory'";

fn used(conn: &mut Conn) -> u64 {
    wait_until("old values are freed", || info_number(conn, "lazyfree_pending_objects") == 0);
    info_number(conn, "used_memory")
}

/// Returns letters that do not compress.
fn letters(rng: &mut Rng, len: usize) -> String {
    (0..len).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
}

fn array_of(element: &str, count: usize) -> String {
    format!("[{}]", vec![element; count].join(","))
}

fn quoted(len: usize) -> String {
    format!("\"{}\"", "x".repeat(len))
}

/// Creates a key of at least 200 KB for each way to hold memory, and returns their names.
fn create_values(conn: &mut Conn) -> [&'static str; 10] {
    let rng = &mut Rng::new(1);
    for line in ["JSON.SET json $ []", "BF.RESERVE filter 0.01 200000", "XGROUP CREATE group g 0 MKSTREAM"] {
        conn.ok(line);
    }
    for n in 0..20 {
        let text = letters(rng, 10_000);
        for line in [
            format!("APPEND string {text}"),
            format!("RPUSH list {text}"),
            format!("SADD set {text}"),
            format!("GEOADD zset {n} 0 {text}"),
            format!("HSETEX hash EX 1000 FIELDS 1 {n} {text}"),
            format!("XADD stream * field {text}"),
            format!("XADD producers IDMP producer {text} * field 1"),
            "XADD group * field 1".to_owned(),
            format!("XREADGROUP GROUP g {text} STREAMS group >"),
            format!("JSON.ARRAPPEND json $ \"{text}\""),
            format!("BF.ADD filter {n}"),
        ] {
            conn.ok(&line);
        }
    }
    ["string", "list", "set", "zset", "hash", "stream", "producers", "group", "json", "filter"]
}

fn exec(conn: &mut Conn, lines: impl Iterator<Item = String>) -> Vec<Reply> {
    conn.ok("MULTI");
    lines.for_each(|line| drop(conn.ok(&line)));
    conn.ok("EXEC").items()
}

#[test]
fn copies_of_every_type_count_as_after_a_restart() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    let mut conn = node.conn();
    for key in create_values(&mut conn) {
        let before = used(&mut conn);
        (0..10).for_each(|n| drop(conn.ok(&format!("COPY {key} {key}{n}"))));
        assert!(used(&mut conn) > before + 1_500_000, "{key}");
        for line in ["DEBUG DIGEST-VALUE K", "OBJECT ENCODING K", "XINFO STREAM K FULL", "HPEXPIRETIME K FIELDS 1 7"] {
            assert!(
                conn.cmd(&line.replace('K', key)) == conn.cmd(&line.replace('K', &format!("{key}0"))),
                "{key}: {line}"
            );
        }
    }
    let before = used(&mut conn);
    conn.ok("SAVE");
    node.stop();
    node.restart();
    let mut conn = node.conn();
    wait_until("the file is loaded", || conn.cmd("DBSIZE") == Reply::Int(110));
    assert!(used(&mut conn) < before * 11 / 10);
}

#[test]
fn a_value_counts_at_each_place_of_a_document() {
    let node = Node::start(Kind::Basalt(1), &[]);
    let mut conn = node.conn();
    for (element, line) in [
        ("0", "JSON.SET k $[*] @"),
        ("0", "JSON.MSET k $[*] [[@]]"),
        ("[]", "JSON.ARRAPPEND k $[*] @"),
        ("\"\"", "JSON.STRAPPEND k $[*] @"),
        ("{}", r#"JSON.MERGE k $[*] {"a":@}"#),
    ] {
        conn.ok(&format!("JSON.SET k $ {}", array_of(element, 100)));
        let before = used(&mut conn);
        conn.ok(&line.replace('@', &quoted(20_000)));
        assert!(used(&mut conn) > before + 1_500_000, "{line}");
    }
}

#[test]
fn a_filter_counts_in_full_after_a_script_is_rolled_back() {
    // DBSIZE needs the whole node, so the script is rolled back and runs again.
    const SCRIPT: &str = "for n = 1, 200 do redis.call('BF.ADD', KEYS[1], n) end return redis.call('DBSIZE')";
    let node = Node::start(Kind::Basalt(2), &[]);
    let mut conn = node.conn();
    conn.ok("BF.RESERVE k 0.01 10000000");
    let before = used(&mut conn);
    assert_eq!(conn.argv(&["EVAL", SCRIPT, "1", "k"]).int(), 1);
    assert_eq!(info_number(&mut conn, "scripts_restarted"), 1);
    assert!(used(&mut conn) + MIB > before);
}

#[test]
fn blocks_and_scripts_stop_multiplying_at_twice_maxmemory() {
    const SCRIPT: &str = "for n = 1, 80 do
            local words = {}
            for i, word in ipairs(ARGV) do words[i] = word == '@' and 'new' .. n or word end
            redis.call(unpack(words))
        end";
    // No key has an expiry, so the excess stays and can be measured.
    let node = Node::start(Kind::Basalt(1), &[("maxmemory", "6mb"), ("maxmemory-policy", "volatile-lru")]);
    let mut conn = node.conn();
    create_values(&mut conn);
    let lines = [
        &format!("JSON.SET @ $[*] {}", quoted(2000)),
        "BF.RESERVE @ 0.01 200000",
        "COPY hash @",
        "SETRANGE @ 200000 x",
        "SETBIT @ 1600000 1",
        "BITFIELD @ SET u8 1600000 1",
        "BITOP NOT @ string",
        "SUNIONSTORE @ set",
        "ZUNIONSTORE @ 1 zset",
        "ZRANGESTORE @ zset 0 -1",
        "GEOSEARCHSTORE @ zset FROMLONLAT 0 0 BYRADIUS 9000 km",
        "SORT list ALPHA STORE @",
    ];
    let keys: Vec<_> = (1..=80).map(|n| format!("new{n}")).collect();
    for (line, in_script) in lines.into_iter().flat_map(|line| [(line, false), (line, true)]) {
        for key in keys.iter().filter(|_| line.starts_with("JSON")) {
            conn.ok(&format!("JSON.SET {key} $ {}", array_of("0", 100)));
        }
        let last = if in_script {
            conn.argv(&["EVAL", SCRIPT, "0"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
        } else {
            exec(&mut conn, keys.iter().map(|key| line.replace('@', key))).remove(keys.len() - 1)
        };
        assert!(last.is_error() && last.text().starts_with("OOM"), "{line:.30}: {last:?}");
        assert!((9 * MIB..13 * MIB).contains(&used(&mut conn)), "{line:.30}");
        conn.ok(&format!("DEL {}", keys.join(" ")));
    }
}

#[test]
fn sort_is_refused_before_it_multiplies_the_values_of_its_pattern() {
    for shards in [1, 4] {
        let node = Node::start(Kind::Basalt(shards), &[("maxmemory", "10mb")]);
        let mut conn = node.conn();
        (0..10).for_each(|page| _ = conn.ok(&format!("SETRANGE page{page} 100000 x")));
        (0..200).for_each(|_| _ = conn.ok("RPUSH visits 0 1 2 3 4 5 6 7 8 9"));
        let peak_before = node.server().peak_rss();
        assert!(conn.cmd("SORT visits GET page* STORE result").text().starts_with("OOM"));
        assert!(node.server().peak_rss() < peak_before + 50 * MIB);
        assert_eq!(conn.cmd("EXISTS result").int(), 0);
        assert_eq!(conn.cmd("SORT visits LIMIT 0 5 GET page* GET nothing GET # STORE result").int(), 15);
        // These 40 MB fit once they are compressed.
        conn.ok("CONFIG SET list-compress-depth 1");
        (0..10).for_each(|note| _ = conn.ok(&format!("SETRANGE note{note} 20000 x")));
        assert_eq!(conn.cmd("SORT visits GET note* STORE result").int(), 2000);
    }
}

#[test]
fn a_value_that_could_never_stay_is_refused_and_evicts_nothing() {
    let node = Node::start(Kind::Basalt(1), &[("maxmemory-policy", "allkeys-lru")]);
    let mut conn = node.conn();
    conn.ok("SETRANGE k 10000000 x");
    let payload = conn.ok("DUMP k").bytes();
    conn.ok(&format!("JSON.SET doc $ {}", array_of("0", 1000)));
    conn.ok("DEL k");
    node.set("maxmemory", "4mb");
    assert!(conn.argv(&[&b"RESTORE"[..], b"k", b"0", &payload]).text().starts_with("OOM"));
    assert!(conn.cmd("SETBIT k 800000000 1").text().starts_with("OOM"));
    assert_eq!(conn.cmd(&format!("JSON.SET doc $[*] {}", quoted(5000))).text(), NO_ROOM);
    conn.ok(&format!("JSON.SET doc $[:100] {}", quoted(5000)));
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}

#[test]
fn the_steps_of_a_json_command_count_with_what_they_leave() {
    let (value, document) = (quoted(5000), array_of("[]", 30));
    let triples: String = (0..100).map(|n| format!(" k{n} $[*] {value}")).collect();
    for policy in ["allkeys-lru", "noeviction"] {
        let node = Node::start(Kind::Basalt(1), &[("maxmemory", "4mb"), ("maxmemory-policy", policy)]);
        let mut conn = node.conn();
        (0..100).for_each(|n| drop(conn.ok(&format!("JSON.SET k{n} $ {document}"))));
        for line in [format!("JSON.ARRAPPEND k0 ${} {value}", array_of("0", 1000)), format!("JSON.MSET{triples}")] {
            assert_eq!(conn.cmd(&line).text(), NO_ROOM, "{line:.20}");
            assert_eq!(conn.ok("JSON.GET k0").text(), document);
        }
        conn.ok(&format!("JSON.MSET{}", format!(" k0 $[*] {value} k0 $[*] 0").repeat(50)));
    }
}

#[test]
fn shards_do_not_take_the_same_free_memory() {
    const SHARDS: usize = 4;
    let node = Node::start(Kind::Basalt(SHARDS), &[("maxmemory", "30mb")]);
    let key_on = |shard| (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), SHARDS) == shard).unwrap();
    let mut clients: Vec<_> = (0..SHARDS).map(|shard| (node.conn(), key_on(shard))).collect();
    for _ in 0..10 {
        for (conn, key) in &mut clients {
            conn.ok(&format!("JSON.SET {key} $ {}", array_of("0", 4000)));
            used(conn);
        }
        clients.iter_mut().for_each(|(conn, key)| conn.send(&["JSON.SET", key, "$[*]", &quoted(4000)]).unwrap());
        let replies = clients.iter_mut().map(|(conn, _)| conn.read().unwrap());
        assert_eq!(replies.filter(|reply| !reply.is_error()).count(), 1);
    }
}

#[test]
fn a_block_frees_the_values_that_it_replaces() {
    let node = Node::start(Kind::Basalt(1), &[]);
    let mut conn = node.conn();
    create_values(&mut conn);
    let before = proc::peak_rss(node.server().pid());
    exec(&mut conn, (0..1000).map(|n| ["SUNIONSTORE k set", "COPY hash k REPLACE"][n % 2].to_owned()));
    assert!(proc::peak_rss(node.server().pid()) < before + 40 * MIB);
}

#[test]
fn a_wildcard_takes_little_memory_per_value() {
    const COUNT: usize = 1_000_000;
    for line in ["JSON.NUMINCRBY k $[*] 1", "JSON.DEL k $[*]", "JSON.SET k $[*] 2"] {
        let node = Node::start(Kind::Basalt(1), &[]);
        let mut conn = node.conn();
        conn.ok(&format!("JSON.SET k $ {}", array_of("1", COUNT)));
        let before = proc::peak_rss(node.server().pid());
        conn.ok(line);
        let per_value = (proc::peak_rss(node.server().pid()) - before) / COUNT as u64;
        assert!(per_value < 70, "{line}: {per_value} bytes");
    }
}

#[test]
fn replicas_and_files_are_not_limited() {
    let mut primary = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("maxmemory", "1mb")]);
    let replica = Node::start(Kind::Basalt(2), &[("maxmemory", "1mb"), ("replica-read-only", "no")]);
    primary.set("maxmemory", "0");
    replica.replicate(primary.port);
    wait_until("the link is up", || replica.info().link_up());
    let mut conn = primary.conn();
    conn.ok("SETRANGE k 3000000 x");
    exec(&mut conn, (0..4).map(|n| format!("COPY k {n}")));
    wait_until("the replica has all keys", || replica.conn().cmd("DBSIZE") == Reply::Int(5));
    replica.conn().ok("COPY k own");
    primary.stop();
    primary.restart();
    wait_until("the file is loaded", || primary.conn().cmd("DBSIZE") == Reply::Int(5));
}

#[test]
fn flushall_takes_time_in_proportion_to_the_databases() {
    let [few, many] = [(500, 40), (20_000, 1)].map(|(databases, flushes)| {
        let node = Node::start(Kind::Basalt(1), &[("databases", &databases.to_string())]);
        let (mut conn, pid) = (node.conn(), node.server().pid());
        conn.ok("SET k v");
        let before = proc::cpu_of_threads(pid, "");
        (0..flushes).for_each(|_| drop(conn.ok("FLUSHALL SYNC")));
        assert_eq!(info_number(&mut conn, "lazyfree_pending_objects"), 0);
        proc::cpu_of_threads(pid, "") - before
    });
    assert!(many < few * 5, "{many:?} against {few:?}");
}
