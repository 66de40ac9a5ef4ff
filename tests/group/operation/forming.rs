//! The first start: how the members are named, and what keeps a group from forming.

use super::{SAVES, assert_refused, end_all, on_primary, prepare, start, start_all, wait_for_problem};
use crate::common::{Kind, Launch, Node, Server, free_port, info_field, skip, wait_until};
use crate::group::support::Member;
use std::fs;
use std::net::TcpListener;

const KEY: &[&str] = &["SET", "key", "1"];
const FUNCTION: &[&str] = &["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 1 end)"];

/// Gives a stopped member the files of a plain node that has run `command`.
fn give_data(member: &mut Member, launch: Launch, appendonly: &str, command: &[&str]) {
    member.configure("appendonly", appendonly);
    let dir = member.dir().display().to_string();
    let mut server = launch.args(&["--dir", &dir, "--appendonly", appendonly, "--save", "3600 1"]).start();
    assert!(!server.conn().argv(command).is_error());
    assert!(server.stop().success());
}

#[test]
fn a_group_forms_from_flags() {
    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let launch = |port| Launch::basalt().port(port).args(&["--shards", "1", "--group-sentinel-port", "0"]);
    let servers: [Server; 3] = ports.map(|port| launch(port).args(&["--group", "g"]).args(&addresses).start());
    let voters_up = || {
        let mut conn = servers[0].conn();
        conn.send(&["GROUP", "STATUS"]).and_then(|()| conn.read()).ok()?.get("voters_up")
    };
    wait_until("all three vote", || voters_up().is_some_and(|count| count.int() == 3));
    assert_eq!(info_field(&mut servers[2].conn(), "group_address").as_ref(), Some(&addresses[2]));
}

#[test]
fn the_configuration_changes_only_on_request_and_never_names_the_primary() {
    let mut group = start(&[]);
    let replica = group.others(group.primary())[0];
    let file = group[replica].dir().join("member.conf");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.ends_with(&format!("{}\n", group[2].address)), "the member has added to its file: {text}");
    assert_refused(&group[replica], "REPLICAOF NO ONE", "not allowed in a group");
    group[replica].set("group-timeout", "6000");
    group[replica].conn().ok("CONFIG REWRITE");
    let rewritten = fs::read_to_string(&file).unwrap();
    assert!(!rewritten.contains("replicaof"), "{rewritten}");
    group[replica].stop();
    for (name, value) in rewritten.lines().filter(|line| !line.starts_with('#')).filter_map(|l| l.split_once(' ')) {
        group[replica].configure(name, value);
    }
    group[replica].start();
    group.settle();
    assert_eq!(crate::common::config(&mut group[replica].conn(), "group-timeout"), "6000");
}

#[test]
fn members_have_ipv6_addresses_and_host_names() {
    if TcpListener::bind("[::1]:0").is_err() {
        return skip("this machine has no IPv6 loopback address");
    }
    let mut group = prepare(&[("bind", "127.0.0.1 ::1")]);
    for (member, host) in ["[::1]", "localhost", "[::1]"].into_iter().enumerate() {
        group[member].address = format!("{host}:{}", group[member].port);
    }
    group.configure_group_lines();
    let group = group.started();
    let target = if group.primary() == 0 { 2 } else { 0 };
    on_primary(&group, &format!("FAILOVER TO ::1 {}", group[target].port));
    assert_eq!(group[group.primary_among(&[target])].info().text("group_primary"), group[target].address);
}

#[test]
fn a_wrong_list_is_explained() {
    let mut group = prepare(&[]);
    let [a, b, c] = [0, 1, 2].map(|member| group[member].address.clone());
    let spare = format!("127.0.0.1:{}", group[2].spare_port);
    // A label of this length fails without a query to a name server.
    let unknown = format!("{}.invalid:1", "x".repeat(70));
    group[0].start();
    group[1].start();
    let cases = [
        (format!("g {unknown} {b} {c}"), 2, format!("{unknown} cannot be reached")),
        (format!("g {a} {b} {spare}"), 2, "has led to this node yet".to_owned()),
        (format!("g {c} localhost:{} {a}", group[2].port), 2, "lead to this one node".to_owned()),
        (format!("g {spare} {b} {c}"), 1, format!("{c} lists other members")),
        (format!("other {a} {b} {c}"), 1, "belongs to group 'other'".to_owned()),
    ];
    for (line, reporter, problem) in cases {
        group[2].configure("group", &line);
        group[2].start();
        wait_for_problem(&group[reporter], &problem);
        assert_refused(&group[reporter], "SET key 1", "NOQUORUM");
        group[2].kill();
    }
    group.configure_group_lines();
    group[2].configure("durability", "async");
    group[2].start();
    wait_for_problem(&group[0], "another 'durability'");
}

#[test]
fn a_plain_node_at_a_listed_address_is_left_alone() {
    for kind in [Kind::Basalt(1), Kind::Redis] {
        let mut group = prepare(&[]);
        let plain = Node::start_on(group[1].port, kind, &[]);
        plain.conn().ok("SET key 1");
        group[0].start();
        wait_for_problem(&group[0], "it has no 'group' directive");
        assert_eq!((plain.conn().ok("GET key").text(), plain.info().is_replica()), ("1".to_owned(), false));
    }
}

#[test]
fn a_member_of_another_group_of_the_same_name_is_left_alone() {
    let mut first = start(&[SAVES]);
    on_primary(&first, "SET key first");
    end_all(&mut first, libc::SIGTERM);
    first[2].start();
    // The second group grows by the address of the first group's member.
    let second = start(&[]);
    on_primary(&second, "SET key second");
    on_primary(&second, &format!("GROUP ADD {}", first[2].address));
    wait_for_problem(&second[0], "belongs to another group of the same name");
    assert_eq!(second[0].info().number("group_voters"), 3);
    first[0].start();
    first[1].start();
    assert_eq!(on_primary(&first, "GET key").text(), "first");
    assert_eq!(on_primary(&second, "GET key").text(), "second");
}

#[test]
fn nodes_with_different_data_do_not_form_a_group() {
    let (basalt, redis) = (Kind::Basalt(1), Kind::Redis);
    let cases = [(basalt, "no", FUNCTION), (basalt, "yes", KEY), (redis, "no", KEY), (redis, "yes", FUNCTION)];
    for (kind, appendonly, command) in cases {
        let mut group = prepare(&[]);
        for member in [1, 2] {
            give_data(&mut group[member], kind.launch(), appendonly, command);
        }
        start_all(&mut group);
        wait_for_problem(&group[0], "have different data");
        wait_for_problem(&group[1], "have different data");
        assert_refused(&group[1], "GROUP FORM", "have different data");
    }
}

#[test]
fn empty_nodes_copy_the_one_with_data_and_other_data_cannot_join() {
    let mut group = prepare(&[]);
    give_data(&mut group[2], Launch::redis(), "yes", KEY);
    let mut group = group.started();
    assert_eq!(group[0].conn().ok("GET key").text(), "1");

    group[1].kill();
    group[1].wipe();
    give_data(&mut group[1], Launch::basalt(), "no", &["SET", "other", "1"]);
    group[1].start();
    wait_for_problem(&group[1], "joining would overwrite it");
    wait_for_problem(&group[0], "has data that does not come from this group");
    assert!(group[1].info().text("db0").starts_with("keys=1,"));
    assert!(on_primary(&group, "GET other").is_nil());
}
