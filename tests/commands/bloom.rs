//! Bloom filters and the built-in modules as the rest of a node sees them: configuration, MODULE, ACL, events, tracking
//! and `maxmemory`. The replies of BF.* are tested beside the code.

use crate::common::{Kind, Node, Reply, config, info_number, wait_until};

#[test]
fn a_configuration_that_loads_the_modules_starts() {
    let directives = [
        ("loadmodule", "/opt/redis-stack/lib/redisbloom.so ERROR_RATE 0.002 CF_MAX_EXPANSIONS 8"),
        ("loadmodule", "/usr/local/lib/redis/modules/rejson.so"),
        ("bf-initial-size", "\"77\""),
        ("cf-bucket-size", "\"3\""),
    ];
    let mut node = Node::start(Kind::Basalt(1), &directives);
    assert_eq!(node.log().matches(".so' is not loaded").count(), 2, "{}", node.log());
    node.conn().ok("CONFIG REWRITE");
    assert_eq!(node.config_file().matches("loadmodule /").count(), 2);
    node.stop();
    node.restart();
    let mut conn = node.conn();
    assert_eq!([config(&mut conn, "bf-error-rate"), config(&mut conn, "bf-initial-size")], ["0.002", "77"]);

    let names = conn.ok("MODULE LIST").items().iter().filter_map(|it| Some(it.get("name")?.text())).collect::<Vec<_>>();
    assert_eq!(names, ["ReJSON", "bf"]);
    assert_eq!(conn.ok("HELLO 2").get("modules"), Some(conn.ok("MODULE LIST")));
    assert!(conn.ok("INFO modules").text().contains("module:name=bf,ver=80800,"));
    assert_eq!(conn.ok("COMMAND LIST FILTERBY MODULE BF").items().len(), 11);
    assert_eq!(conn.cmd("MODULE LOAD x.so").text(), "ERR Error loading the extension. Please check the server logs.");
    assert!(conn.cmd("MODULE UNLOAD bf").text().ends_with("can't unload"));
    assert!(conn.cmd("CF.ADD k x").text().contains("does not support cuckoo filters"));
}

#[test]
fn filters_take_part_in_acl_events_and_tracking() {
    let node = Node::start(Kind::Basalt(2), &[("notify-keyspace-events", "EAn")]);
    let (mut conn, mut reader) = (node.conn(), node.conn());
    for (rules, allowed) in [
        ("+@all -@dangerous", [true, true]),
        ("+@read", [false, true]),
        ("+@all -@slow", [true, true]),
        ("+@fast", [false, false]),
        ("+@all -@bloom", [false, false]),
    ] {
        conn.ok(&format!("ACL SETUSER u reset ~* {rules}"));
        let may = ["BF.ADD", "BF.EXISTS"].map(|name| conn.cmd(&format!("ACL DRYRUN u {name} k x")).text() == "OK");
        assert_eq!(may, allowed, "{rules}");
    }

    conn.ok("BF.RESERVE k 0.01 10");
    assert_eq!(conn.ok("SCAN 0 COUNT 1000 TYPE MBbloom--").items()[1].items(), [Reply::Bulk(b"k".to_vec())]);
    for line in ["HELLO 3", "CLIENT TRACKING ON", "BF.EXISTS k x", "PSUBSCRIBE __keyevent*"] {
        reader.ok(line);
    }
    let mut next_push = |line: &str, field: usize| {
        conn.ok(line);
        reader.read().unwrap().items()[field].text()
    };
    assert_eq!(next_push("BF.ADD k x", 0), "invalidate");
    assert_eq!(next_push("BF.ADD other x", 2), "__keyevent@0__:new");
    assert_eq!(next_push("DEL other", 2), "__keyevent@0__:del");
}

#[test]
fn reserved_memory_counts_towards_maxmemory() {
    let node = Node::start(Kind::Basalt(1), &[("maxmemory", "200mb"), ("maxmemory-policy", "noeviction")]);
    let mut conn = node.conn();
    conn.ok("BF.RESERVE a 0.01 100000000");
    assert!(conn.ok("MEMORY USAGE a").int() > 137_000_000);
    assert!(conn.cmd("BF.RESERVE b 0.01 100000000").text().starts_with("OOM filter"));
    node.set("maxmemory-policy", "allkeys-lru");
    assert!(conn.cmd("BF.RESERVE b 0.01 200000000").text().starts_with("OOM filter"));
    conn.ok("BF.RESERVE b 0.01 100000000");
    wait_until("a filter is evicted and freed", || info_number(&mut conn, "used_memory") < 200 << 20);
    assert_eq!(conn.ok("DBSIZE").int(), 1);
}
