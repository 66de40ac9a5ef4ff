//! The health check, the metrics, the console and `basalt top` on members.

use std::process::Command;

use crate::common::server::{basalt_binary, exchange};
use crate::common::wait_until;
use crate::group::support::{Group, Member};

/// Runs a tool against a member. Returns its output if it succeeds, and its error output otherwise.
pub(crate) fn tool(member: &Member, words: &str) -> Result<String, String> {
    let mut command = Command::new(basalt_binary());
    command.args(words.split(' ')).args(["-p", &member.port.to_string()]).env_remove("REDISCLI_AUTH");
    let output = command.output().expect("the binary runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Has each member serve HTTP on its spare port from its next start.
pub(crate) fn open_http_ports(group: &mut Group) {
    for member in group.current() {
        let port = group[member].spare_port.to_string();
        group[member].configure("metrics-port", &port);
    }
}

pub(crate) fn get(member: &Member, path: &str) -> String {
    String::from_utf8(exchange(member.spare_port, format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes())).expect("UTF-8")
}

#[track_caller]
pub(crate) fn assert_shows(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn the_tools_follow_a_group_through_the_loss_of_its_quorum() {
    let mut group = Group::prepare(3, &[("group-timeout", "1000"), ("metrics-console", "yes")]);
    open_http_ports(&mut group);
    let mut group = group.started();
    let primary = group.primary();
    let replicas = group.others(primary);
    let healthy = tool(&group[primary], "--healthcheck primary").unwrap();
    assert_shows(&healthy, &["primary\nGroup g: state ok, quorum yes, role primary, epoch ", "voters up 3/3"]);
    assert_shows(&tool(&group[replicas[0]], "--healthcheck").unwrap(), &["ready\n", "role replica"]);
    assert_shows(&tool(&group[replicas[0]], "--healthcheck primary").unwrap_err(), &["not a primary", "state ok"]);
    assert_shows(&get(&group[primary], "/metrics"), &["\nbasalt_group_has_quorum{group_name=\"g\"} 1\n"]);

    // The console answers while this write waits, and when the primary gives up and closes all its clients.
    let mut writer = group[primary].conn();
    writer.ok("SET committed 1");
    replicas.iter().for_each(|&replica| group[replica].kill());
    let _ = writer.send(&["SET", "uncommitted", "1"]);
    wait_until("the write waits or is refused", || {
        let info = group[primary].try_info();
        info.is_ok_and(|info| info.number("group_commit_lag_bytes") > 0 || info.number("group_has_quorum") == 0)
    });
    wait_until("the console shows the lost members", || {
        let page = get(&group[primary], "/console.json");
        assert_shows(&page, &["200 OK", "\"Members\""]);
        page.contains("quorum no") && page.contains("\"down\"")
    });

    let (survivor, lost) = (&group[primary], &group[replicas[0]].address);
    assert_eq!(tool(survivor, "--healthcheck alive").as_deref(), Ok("alive\n"));
    for level in ["--healthcheck ready", "--healthcheck primary"] {
        assert_shows(&tool(survivor, level).unwrap_err(), &["it has no quorum\n", "No majority", lost]);
    }
    let member_down = format!("\nbasalt_group_member_up{{group_name=\"g\",member=\"{lost}\"}} 0\n");
    assert_shows(&get(survivor, "/metrics"), &["\nbasalt_group_has_quorum{group_name=\"g\"} 0\n", &member_down]);
    assert_shows(&tool(survivor, "top").unwrap(), &["state no-quorum", "No majority", &format!("\n{lost} ")]);
}
