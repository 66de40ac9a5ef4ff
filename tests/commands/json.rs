//! JSON documents as the rest of a node sees them: key commands, memory, scripts, transactions, ACL, events and
//! tracking. The replies of JSON.* are tested beside the code.

use std::thread;

use crate::common::json::{Generator, Size, create_huge, texts};
use crate::common::{Conn, Kind, Node, Reply, data_bytes, info_number, ok, seed, shard_of, wait_until};

/// Starts a node, and returns it with one key for each of its shards.
fn start<const SHARDS: usize>(directives: &[(&str, &str)]) -> (Node, [String; SHARDS]) {
    let key_on = |shard| (0..).map(|n| format!("doc{n}")).find(|key| shard_of(key.as_bytes(), SHARDS) == shard);
    (Node::start(Kind::Basalt(SHARDS), directives), std::array::from_fn(|shard| key_on(shard).unwrap()))
}

#[track_caller]
fn set(conn: &mut Conn, key: &str, text: &str) {
    assert_eq!(conn.argv(&["JSON.SET", key, "$", text]), ok());
}

#[track_caller]
fn get(conn: &mut Conn, key: &str) -> String {
    conn.ok(&format!("JSON.GET {key}")).text_or_nil()
}

#[test]
fn key_commands_work_on_documents_of_every_size() {
    let (node, [first, second, third]) = start(&[]);
    let (mut conn, mut generator) = (node.conn(), Generator::new(seed(), ""));
    conn.ok("SET string {}");
    assert!(conn.cmd("JSON.GET string").is_error());
    for size in [Size::Small, Size::Medium, Size::Large] {
        let text = generator.document(size);
        set(&mut conn, &first, &text);
        assert_eq!(conn.ok(&format!("TYPE {first}")).text(), "ReJSON-RL");
        assert!(conn.cmd(&format!("GET {first}")).text().starts_with("WRONGTYPE"));
        assert_eq!(conn.ok("SCAN 0 COUNT 1000 TYPE ReJSON-RL").items()[1].items(), [Reply::Bulk(first.clone().into())]);
        let usage = conn.ok(&format!("MEMORY USAGE {first}")).int() as usize;
        assert!((text.len() / 2..text.len() * 2 + 100).contains(&usage), "{usage} bytes for {}", text.len());

        let payload = conn.ok(&format!("DUMP {first}")).bytes();
        assert_eq!(conn.argv(&[&b"RESTORE"[..], b"restored", b"0", &payload]), ok());
        conn.ok(&format!("COPY {first} {second}"));
        conn.ok(&format!("JSON.ARRINSERT {first} $.a 0 null"));
        assert_ne!(conn.ok(&format!("DEBUG DIGEST-VALUE {first}")), conn.ok(&format!("DEBUG DIGEST-VALUE {second}")));
        conn.ok(&format!("RENAME {second} {third}"));
        assert!(get(&mut conn, &third) == text && get(&mut conn, "restored") == text, "{size:?}");
        assert_eq!(conn.ok(&format!("DEL {first} {second} {third} restored")).int(), 3);
    }
}

#[test]
fn writes_keep_the_expiry_while_a_document_grows_and_shrinks() {
    let (node, [key]) = start(&[]);
    let (mut conn, mut generator) = (node.conn(), Generator::new(seed(), ""));
    set(&mut conn, &key, "{}");
    conn.ok(&format!("PEXPIREAT {key} 4000000000000"));
    for path in ["$.member", "$"] {
        for size in [Size::Medium, Size::Small] {
            assert_eq!(conn.argv(&["JSON.SET", &key, path, &generator.document(size)]), ok());
            assert_eq!(conn.ok(&format!("PEXPIRETIME {key}")).int(), 4_000_000_000_000, "{path} {size:?}");
        }
    }
    conn.ok(&format!("PEXPIRE {key} 1"));
    wait_until("the document expires", || info_number(&mut conn, "expired_keys") == 1);
    assert_eq!(get(&mut conn, &key), "(nil)");
}

#[test]
fn the_memory_of_a_large_document_returns() {
    let (node, [_]) = start(&[]);
    let mut conn = node.conn();
    let empty = info_number(&mut conn, "used_memory");
    for line in
        ["UNLINK doc", "PEXPIRE doc 1", "JSON.DEL doc", "JSON.SET doc $ 1", "JSON.DEL doc $.*", "JSON.CLEAR doc"]
    {
        create_huge(&mut conn, "doc", 2);
        assert!(info_number(&mut conn, "used_memory") > empty + 1_900_000);
        conn.ok(line);
        wait_until(&format!("{line} has freed the memory"), || info_number(&mut conn, "used_memory") < empty + 700_000);
    }
    assert!(info_number(&mut conn, "lazyfreed_objects") > 0);
}

#[test]
fn documents_count_towards_maxmemory_and_are_evicted() {
    let (node, [_]) = start(&[("maxmemory-policy", "noeviction")]);
    let mut conn = node.conn();
    (0..4).for_each(|n| create_huge(&mut conn, &format!("doc{n}"), 1));
    node.set("maxmemory", "1");
    assert!(conn.cmd("JSON.ARRAPPEND doc0 $.a 1").text().starts_with("OOM"));
    assert_eq!(conn.ok("JSON.DEL doc0 $.n").int(), 1);
    let limit = data_bytes(&mut conn) - 1_500_000;
    conn.ok(&format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
    wait_until("documents are evicted", || {
        info_number(&mut conn, "evicted_keys") > 0 && data_bytes(&mut conn) <= limit
    });
    assert!((1..4).contains(&conn.ok("DBSIZE").int()));
}

#[test]
fn writes_to_very_many_values_are_applied_whole_or_not_at_all() {
    // More values than a write keeps edits for.
    const COUNT: usize = 140_000;
    let (node, [_]) = start(&[]);
    let mut conn = node.conn();
    let array = |step: usize, element: fn(usize) -> String| {
        format!("[{}]", (0..COUNT).step_by(step).map(element).collect::<Vec<_>>().join(","))
    };
    let original = array(1, |n| format!(r#"{{"n":{n},"a":[1,2]}}"#));
    for (line, expected) in [
        ("JSON.NUMINCRBY k $[*].n 1", array(1, |n| format!(r#"{{"n":{},"a":[1,2]}}"#, n + 1))),
        ("JSON.DEL k $[1::2]", array(2, |n| format!(r#"{{"n":{n},"a":[1,2]}}"#))),
        ("JSON.DEL k $..a[1,0]", array(1, |n| format!(r#"{{"n":{n},"a":[]}}"#))),
        (r#"JSON.MERGE k $[*] {"a":null,"b":1,"c":2}"#, array(1, |n| format!(r#"{{"n":{n},"b":1,"c":2}}"#))),
        // Only the last sum overflows, and then only the first power is no number.
        (&format!("JSON.NUMINCRBY k $[*].n {}", i64::MAX - COUNT as i64 + 2), original.clone()),
        ("JSON.NUMPOWBY k $[*].n -1.0", original.clone()),
    ] {
        set(&mut conn, "k", &original);
        assert_eq!(conn.cmd(line).is_error(), expected == original, "{line}");
        assert!(get(&mut conn, "k") == expected, "{line}");
    }
    assert!(conn.ok("JSON.NUMMULTBY k $[*].n 2").text() == array(1, |n| (2 * n).to_string()));
    assert_eq!(conn.ok("JSON.GET k $[-1][?@==$[*].n]").text(), format!("[{}]", 2 * (COUNT - 1)));
}

#[test]
fn a_regular_expression_is_charged_for_the_work_that_it_needs() {
    let (node, [_]) = start(&[]);
    let mut conn = node.conn();
    set(&mut conn, "k", &format!(r#"["{}"]"#, "ab".repeat(500_000)));
    assert_eq!(conn.ok("JSON.GET k $[?@=~'([ab]{1,20}){1,20}c']").text(), "[]");
    // Word boundaries outside ASCII advance every state for every byte.
    set(&mut conn, "k", &format!(r#"["é{}"]"#, "ab".repeat(750_000)));
    assert!(conn.argv(&["JSON.GET", "k", r"$[?@=~'(\\B\\w?){60}c']"]).text().contains("too much work"));
}

fn array(len: usize, element: impl Fn(usize) -> String) -> String {
    format!("[{}]", (0..len).map(element).collect::<Vec<_>>().join(","))
}

#[test]
fn costly_but_ordinary_filters_are_read_written_and_replayed() {
    let (mut node, [_]) = start(&[("appendonly", "yes")]);
    let text = "the café order was late ".repeat(9);
    let notes = array(5000, |n| format!(r#"{{"id":{n},"text":"{text}{}"}}"#, if n == 7 { "refund" } else { "" }));
    let rules = array(1500, |n| format!(r#"{{"id":{n},"pattern":"^\\w+_{n}@\\w+$"}}"#));
    let floats = array(2500, |n| format!(r#"{{"id":{n},"x":{}}}"#, n as f64 / 2503.0));
    let wanted = array(2500, |n| ((if n == 0 { 7.0 } else { -(n as f64) }) / 2503.0).to_string());
    let mut conn = node.conn();
    set(&mut conn, "rules", &format!(r#"{{"name":"user_7@x","all":{rules}}}"#));
    assert_eq!(conn.ok("JSON.GET rules $.all[?($.name=~@.pattern)].id").text(), "[7]");
    set(&mut conn, "floats", &format!(r#"{{"wanted":{wanted},"all":{floats}}}"#));
    assert_eq!(conn.ok("JSON.GET floats $.all[?(@.x==$.wanted[*])].id").text(), "[7]");
    set(&mut conn, "notes", &notes);
    let words = r#"$[?(@.text=~"(?i)\\b(refund|chargeback|complaint|lawsuit)\\b")].id"#;
    assert_eq!(conn.argv(&["JSON.NUMMULTBY", "notes", words, "-1"]).text(), "[-7]");
    node.stop();
    node.restart();
    wait_until("the write is replayed", || node.conn().cmd("JSON.GET notes $[7].id").text() == "[-7]");
}

#[test]
fn a_long_right_side_is_not_searched_again_for_each_value_on_the_left() {
    let (node, [_]) = start(&[]);
    let (mut conn, pad) = (node.conn(), "x".repeat(7000));
    let (left, row) = (array(40, |n| (n + 1).to_string()), format!(r#"{{"n":0,"pad":"{pad}"}}"#));
    set(&mut conn, "k", &format!(r#"{{"left":[{left}],"right":[{row},{{"n":-1}}]}}"#));
    let right = format!("$.right[{}1].n", "0,".repeat(16_500));
    for (last, operator, matches) in [(1, "==", "[1]"), (3, "!=", "[]"), (40, "==", "[1]"), (41, "==", "[]")] {
        conn.ok(&format!("JSON.SET k $.right[1].n {last}"));
        assert_eq!(conn.cmd(&format!("JSON.GET k $.left[?@[*]{operator}{right}][0]")).text(), matches, "{last}");
    }
}

#[test]
fn a_script_that_is_rolled_back_edits_documents_once() {
    // DBSIZE needs the whole node, so the script is rolled back and runs again.
    const SCRIPT: &str = "for _, key in ipairs{KEYS[1], ARGV[1]} do
            redis.call('JSON.NUMINCRBY', key, '$.n', 1)
            redis.call('JSON.ARRINSERT', key, '$.a', 0, 1)
            redis.call('JSON.STRAPPEND', key, '$.s', '\"x\"')
        end
        redis.call('DBSIZE')
        return redis.call('JSON.GET', ARGV[1], '$.n')";
    let (node, keys) = start::<2>(&[]);
    let (mut conn, mut generator) = (node.conn(), Generator::new(seed(), ""));
    for (round, size) in [Size::Small, Size::Medium, Size::Large].into_iter().enumerate() {
        let text = generator.document(size);
        [&keys[0], &keys[1], "model"].iter().for_each(|key| set(&mut conn, key, &text));
        assert_eq!(conn.argv(&["EVAL", SCRIPT, "1", &keys[0], &keys[1]]).text(), "[6]");
        assert_eq!(info_number(&mut conn, "scripts_restarted"), round as u64 + 1);
        for line in ["JSON.SET model $.n 6", "JSON.ARRINSERT model $.a 0 1", r#"JSON.STRAPPEND model $.s "x""#] {
            conn.ok(line);
        }
        let expected = get(&mut conn, "model");
        assert!(texts(&mut conn, &keys).iter().all(|text| *text == expected), "{size:?}");
    }
}

#[test]
fn watch_notices_only_writes_that_change_a_document() {
    let (node, [watched, other]) = start(&[]);
    let (mut conn, mut writer) = (node.conn(), node.conn());
    set(&mut conn, &watched, r#"{"n":1}"#);
    for (name, rest, aborts) in
        [("NUMINCRBY", "$.n 1", true), ("SET", "$.n 5 NX", false), ("DEL", "$.x", false), ("SET", "$.n {", false)]
    {
        conn.ok(&format!("WATCH {watched}"));
        writer.cmd(&format!("JSON.{name} {watched} {rest}"));
        for line in ["MULTI", &format!("JSON.SET {other} $ {{}}"), &format!("JSON.MGET {watched} {other} $.n")] {
            conn.ok(line);
        }
        let reply = conn.ok("EXEC");
        assert_eq!(reply.is_nil(), aborts, "{name} {rest}");
        if !aborts {
            assert_eq!(reply.items()[1].items().iter().map(Reply::text).collect::<Vec<_>>(), ["[2]", "[]"]);
        }
    }
}

#[test]
fn acl_rules_cover_the_commands_and_all_their_keys() {
    let (node, [_]) = start(&[]);
    let mut conn = node.conn();
    for (rules, line, allowed) in [
        ("~* +@json", "JSON.SET k $ 1", true),
        ("~* +@all -@json", "JSON.GET k", false),
        ("~* +@read", "JSON.GET k", true),
        ("~* +@read", "JSON.SET k $ 1", false),
        ("~* +@write", "JSON.DEL k", true),
        ("~a* +@all", "JSON.MSET a1 $ 1 a2 $ 2", true),
        ("~a* +@all", "JSON.MSET a1 $ 1 b $ 2", false),
        ("~a* +@all", "JSON.MGET a1 a2 $", true),
        ("~a* +@all", "JSON.MGET a1 b $", false),
        ("~a* +@all", "JSON.DEBUG MEMORY b", false),
        ("%R~* +@all", "JSON.ARRAPPEND k $ 1", false),
        ("%W~* +@all", "JSON.ARRPOP k", false),
    ] {
        conn.ok(&format!("ACL SETUSER u reset {rules}"));
        assert_eq!(conn.ok(&format!("ACL DRYRUN u {line}")) == ok(), allowed, "{rules}: {line}");
    }
}

#[test]
fn each_write_sends_its_event_and_an_invalidation() {
    let (node, [_, _]) = start(&[("notify-keyspace-events", "Ed")]);
    let (mut conn, mut subscriber, mut tracker) = (node.conn(), node.conn(), node.conn());
    subscriber.ok("PSUBSCRIBE __keyevent*");
    tracker.ok("HELLO 3");
    tracker.ok("CLIENT TRACKING ON");
    for line in [
        r#"set k $ {"a":[],"n":1,"s":"","t":true}"#,
        "mset k $.x 1",
        "merge k $.x 2",
        "numincrby k $.n 1",
        "nummultby k $.n 2",
        "toggle k $.t",
        r#"strappend k $.s "x""#,
        "arrappend k $.a 1 2",
        "arrinsert k $.a 0 3",
        "arrpop k $.a",
        "arrtrim k $.a 0 0",
        "clear k $.a",
        "del k $.x",
        "del k",
    ] {
        tracker.ok("JSON.TYPE k");
        // This write changes nothing, so it has no event.
        conn.ok("JSON.DEL k $.missing");
        conn.ok(&format!("json.{line}"));
        let name = line.split(' ').next().unwrap();
        assert_eq!(subscriber.read().unwrap().items()[2].text(), format!("__keyevent@0__:json.{name}"));
        assert_eq!(tracker.read().unwrap().items()[1].items(), [Reply::Bulk(b"k".to_vec())], "{line}");
    }
}

#[test]
fn mset_and_mget_are_atomic_across_shards() {
    let (node, [a, b, c]) = start(&[]);
    node.conn().ok(&format!("JSON.MSET {a} $ [0] {b} $ [0] {c} $ [0]"));
    let write = |writer: usize| {
        let mut conn = node.conn();
        for n in (writer..600).step_by(2) {
            conn.ok(&format!("JSON.MSET {a} $[0] {n} {b} $ [{n}] {c} $[0] {n}"));
            assert!(conn.cmd(&format!("JSON.MSET {a} $[0] -1 {b} $[0] -2 {c} $[0] invalid")).is_error());
        }
    };
    let mut reader = node.conn();
    let mut read = || {
        let values = reader.ok(&format!("JSON.MGET {c} {a} {b} [0]")).items();
        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
        values[0].text()
    };
    thread::scope(|scope| {
        let writers = [0, 1].map(|writer| scope.spawn(move || write(writer)));
        while !writers.iter().all(|writer| writer.is_finished()) {
            read();
        }
    });
    assert!(["598", "599"].contains(&read().as_str()));
}
