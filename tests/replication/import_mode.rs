//! `import-mode` and CLIENT IMPORT-SOURCE: a primary keeps expired keys for the tool that fills it, and evicts none.

use crate::common::{Kind, Node, wait_until};
use crate::replication::support::{expect_replies, wait_synced};

const SOURCE: &str = r#"
    CLIENT IMPORT-SOURCE maybe => -ERR syntax error
    CLIENT IMPORT-SOURCE ON => +OK
    MSET a 1 b 2 c 3 d 4 => +OK
    PEXPIREAT a 1000 => :1
    PEXPIREAT b -5 => :1
    PEXPIRETIME b => :0
    SET c 3 PXAT 1000 => +OK
    SET d 4 PXAT 1000 => +OK
    INCR a => :2
    MGET a b c d => ["2", "2", "3", "4"]
    RENAME b e => +OK
    PERSIST e => :1
    KEYS a => ["a"]
    SCAN 0 MATCH c => ["0", ["c"]]
    HSETEX h PXAT 1000 FIELDS 1 f 1 => :1
    HINCRBY h f 1 => :2
    XTRIM s MAXLEN 1 LIMIT 1 => -ERR syntax error, LIMIT cannot be used without the special ~ option
"#;

const OTHER_CLIENT: &str = r#"
    MGET a c d e => [$-1, $-1, $-1, "2"]
    KEYS a => []
    SCAN 0 MATCH c => ["0", []]
    HGET h f => $-1
    DBSIZE => :5
    INCR d => :1
"#;

#[test]
fn expired_keys_stay_for_an_import_source() {
    let primary = Node::start(Kind::Basalt(3), &[("import-mode", "yes")]);
    if !primary.server().is_basalt_or_skip("import-mode") {
        return;
    }
    let replica = Node::start(Kind::Basalt(2), &[]);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let (mut source, mut other) = (primary.conn(), primary.conn());
    expect_replies(&mut source, SOURCE);
    // Let the background tasks have a few turns.
    let uptime_s = primary.info().number("uptime_in_seconds");
    wait_until("a second has passed", || primary.info().number("uptime_in_seconds") > uptime_s + 1);
    expect_replies(&mut other, OTHER_CLIENT);
    assert_eq!(other.ok("CLIENT LIST FLAGS I").text().lines().count(), 1);
    expect_replies(&mut source, "GET a => \"2\"\nRESET => +RESET\nGET a => $-1\nCLIENT IMPORT-SOURCE ON => +OK");

    primary.set("import-mode", "no");
    wait_until("the expired keys are removed", || other.cmd("DBSIZE").int() == 2);
    expect_replies(&mut source, "CLIENT IMPORT-SOURCE ON => -ERR Server is not in import mode");
    expect_replies(&mut source, "PEXPIREAT e 1000 => :1\nGET e => $-1\nCLIENT IMPORT-SOURCE OFF => +OK");
    wait_synced(&primary, &[&replica]);
    assert_eq!(replica.conn().cmd("GET d").text(), "1");
}

#[test]
fn nothing_is_evicted_during_an_import() {
    let node = Node::start(Kind::Basalt(2), &[("maxmemory-policy", "allkeys-lru")]);
    if !node.server().is_basalt_or_skip("import-mode") {
        return;
    }
    let mut conn = node.conn();
    conn.ok("DEBUG POPULATE 100");
    conn.ok("CONFIG SET import-mode yes maxmemory 1");
    assert!(conn.cmd("SET k v").text().starts_with("OOM"));
    assert_eq!(conn.cmd("DBSIZE").int(), 100);
    node.set("import-mode", "no");
    wait_until("the keys are evicted", || conn.cmd("DBSIZE").int() == 0);
}
