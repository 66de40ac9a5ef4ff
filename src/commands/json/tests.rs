use crate::commands::testing::Node;
use crate::resp::Proto;

/// Runs a command whose words are separated by single spaces. CRLF in the reply becomes `~`.
fn ask(node: &mut Node, line: &str) -> String {
    let reply = node.run_args(&line.split(' ').collect());
    String::from_utf8(reply).unwrap().replace("\r\n", "~").replace('\n', "\\n")
}

fn text(node: &mut Node, key: &str) -> String {
    ask(node, &format!("json.get {key}")).split('~').nth(1).unwrap().to_owned()
}

#[test]
fn replies_equal_the_recorded_ones_of_redis() {
    let mut node = Node::new();
    for line in include_str!("redis-8.8.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some((command, reply)) = line.split_once('\t') {
            assert_eq!(ask(&mut node, command), reply, "{command}");
        } else {
            node = Node::new();
            node.proto = if line == "RESP3" { Proto::Resp3 } else { Proto::Resp2 };
        }
    }
}

#[test]
fn members_keep_their_order() {
    let mut node = Node::new();
    ask(&mut node, r#"json.set k $ {"a":1,"b":2,"c":3,"d":4}"#);
    assert_eq!(ask(&mut node, r#"json.del k $["a","a"]"#), ":1~");
    ask(&mut node, r#"json.merge k $ {"b":null,"a":5}"#);
    assert_eq!(text(&mut node, "k"), r#"{"c":3,"d":4,"a":5}"#);
    assert_eq!(ask(&mut node, "json.get k $.d .c $.d"), r#"$20~{"$.d":[4],".c":[3]}~"#);
}

/// The first values that each path selects can be changed, and a later one cannot.
#[test]
fn a_command_that_fails_changes_nothing() {
    let deep = format!("{}{}", "[".repeat(126), "]".repeat(126));
    for padding in [0, 20_000] {
        let mut node = Node::new();
        let pad = "x".repeat(padding);
        let document = format!(r#"{{"a":[1,[2]],"b":[],"n":1,"o":{{"n":9223372036854775807}},"pad":"{pad}"}}"#);
        ask(&mut node, &format!("json.set k $ {document}"));
        for (command, error) in [
            ("json.arrinsert k $.* 1 0".to_owned(), "index out of bounds"),
            ("json.arrinsert k $..* 1 0".to_owned(), "index out of bounds"),
            ("json.numincrby k $..n 1".to_owned(), "numeric overflow"),
            (format!("json.numincrby k $[{}'n'] 1", "'n',".repeat(2000)), "the path selects the same value too many"),
            (format!("json.set k $..n {deep}"), "recursion limit exceeded"),
            (format!("json.merge k $..n {deep}"), "recursion limit exceeded"),
            (format!("json.arrappend k $.a {deep}"), "recursion limit exceeded"),
            (format!("json.mset new $ 1 k $.n 2 k $.o.new {deep}"), "recursion limit exceeded"),
            (format!("json.set k $['{}'] 1", "\u{1}".repeat(400_000)), "the name of a JSON member is limited"),
            (format!("json.del k $.{}", "a".repeat(1 << 20)), "a path is limited"),
            (format!("json.get k INDENT {} $[{}'a']", "-".repeat(1 << 20), "'a',".repeat(9)), "the reply is too large"),
        ] {
            let reply = ask(&mut node, &command);
            assert!(reply.starts_with(&format!("-ERR {error}")), "{command:.60}: {reply:.100}");
            assert!(text(&mut node, "k") == document && ask(&mut node, "exists new") == ":0~", "{command:.60}");
        }
    }
}

#[test]
fn mset_selects_from_the_document_before_the_command() {
    let mut node = Node::new();
    ask(&mut node, r#"json.set k $ {"a":{"x":1,"y":2},"b":[1]}"#);
    ask(&mut node, r#"json.mset k $.a {"y":0,"z":0} k $.a.* 7 k $.b[0] 5 k $.b[?@==1] 6 k $.c 1 k $.c 2"#);
    assert_eq!(text(&mut node, "k"), r#"{"a":{"y":7,"z":0},"b":[6],"c":1}"#);
}

#[test]
fn a_document_keeps_its_expiry_while_it_grows_and_shrinks() {
    let mut node = Node::new();
    ask(&mut node, "json.set k $ [0]");
    ask(&mut node, "expire k 100");
    assert_eq!(ask(&mut node, &format!("json.arrappend k ${}", " 1234".repeat(5000))), "*1~:5001~");
    assert_eq!(node.changes("json.numincrby k $[*] 1"), 1);
    assert_eq!(node.changes("json.numincrby k $.absent 1"), 0);
    assert_eq!(ask(&mut node, "json.arrtrim k . 0 1"), ":2~");
    assert_eq!((text(&mut node, "k"), ask(&mut node, "ttl k")), ("[1,1235]".into(), ":100~".into()));
    ask(&mut node, "json.set j $ [1,1235]");
    ask(&mut node, "expire j 100");
    assert_eq!(ask(&mut node, "memory usage k"), ask(&mut node, "memory usage j"));
}

/// Finding a member in a packed object passes over those before it, so many members cost more than their number.
#[test]
fn lookups_and_repeated_keys_count_towards_the_work_limit() {
    const TOO_MUCH: &str = "-ERR the path needs too much work for a document of this size~";
    let object = |names: &mut dyn Iterator<Item = usize>| {
        format!("{{{}}}", names.map(|name| format!("\"{name}\":0")).collect::<Vec<_>>().join(","))
    };
    let (mut node, pad) = (Node::new(), "x".repeat(7000));
    let (forward, backward) = (object(&mut (0..20)), object(&mut (0..20).rev()));
    let [forward, backward] = [forward, backward].map(|object| object.replace('}', &format!(",\"pad\":\"{pad}\"}}")));
    ask(&mut node, &format!("json.set k $ [{}]", vec![forward; 200].join(",")));
    ask(&mut node, &format!("json.arrappend k $ {backward}"));
    assert_eq!(ask(&mut node, &format!("json.arrindex k . {backward}")), ":0~");
    assert_eq!(ask(&mut node, &format!("json.get k $[?@!=$[-1]{}]", "||@!=$[-1]".repeat(80))), TOO_MUCH);
    let patch = object(&mut (100..1700)).replace(":0", ":null");
    assert_eq!(ask(&mut node, &format!("json.merge k $[*] {patch}")), TOO_MUCH);
    assert_eq!(ask(&mut node, &format!("json.merge k $[0] {patch}")), "+OK~");
    assert_eq!(ask(&mut node, &format!("json.mget{} $[*].x", " k".repeat(2400))), TOO_MUCH);
}

#[test]
fn mset_can_change_as_many_values_as_set() {
    let mut node = Node::new();
    ask(&mut node, &format!("json.set k $ [{}0]", "0,".repeat(99_999)));
    assert_eq!(ask(&mut node, "json.mset k $[*] 2"), "+OK~");
    assert_eq!(ask(&mut node, "json.get k $[0,-1]"), "$5~[2,2]~");
}

#[test]
fn mget_compiles_a_pattern_once_for_all_keys() {
    let mut node = Node::new();
    ask(&mut node, r#"json.set k $ ["Ada"]"#);
    let reply = ask(&mut node, &format!(r#"json.mget{} $[?@=~"(?i)^[[:^digit:]]+$"]"#, " k".repeat(200)));
    assert_eq!(reply, format!("*200~{}", r#"$7~["Ada"]~"#.repeat(200)));
}

#[test]
fn a_calculation_stores_the_longest_numbers() {
    let mut node = Node::new();
    let numbers = "[-2.2250738585072014e-308,-0.000012345678901234568,-9223372036854775808]";
    ask(&mut node, &format!("json.set k $ {numbers}"));
    let stored = text(&mut node, "k");
    assert_eq!(node.changes("json.nummultby k $[*] 1"), 1);
    assert_eq!(text(&mut node, "k"), stored);
}

/// In unit tests, these lengths cover kept batches, batches that are decided twice, and values that are looked up again.
#[test]
fn a_write_changes_each_value_once_in_any_number_of_batches() {
    let mut node = Node::new();
    for len in 1..30 {
        let array = |step: usize, element: fn(usize) -> String| {
            format!("[{}]", (0..len).step_by(step).map(element).collect::<Vec<_>>().join(","))
        };
        let backward = (0..len).rev().map(|n| n.to_string()).collect::<Vec<_>>().join(",");
        for (command, expected) in [
            ("json.del k $[1::2]", array(2, |n| format!(r#"{{"n":{n}}}"#))),
            (&format!("json.numincrby k $[{backward}].n 1"), array(1, |n| format!(r#"{{"n":{}}}"#, n + 1))),
            (r#"json.merge k $[*] {"a":1,"b":2}"#, array(1, |n| format!(r#"{{"n":{n},"a":1,"b":2}}"#))),
        ] {
            ask(&mut node, &format!("json.set k $ {}", array(1, |n| format!(r#"{{"n":{n}}}"#))));
            ask(&mut node, command);
            assert_eq!(text(&mut node, "k"), expected, "{command}");
        }
    }
}
