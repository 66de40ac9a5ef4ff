//! Checks that a group resumes from the files of released members, and that released and new members share a group.

use std::fs;
use std::time::Duration;

use crate::common::node::Info;
use crate::common::{Conn, Launch, Server, free_port, info_field, wait_until};
use crate::replication::support::wait_synced_to;
use crate::upgrade::{released, sample, start_in};

for_each_version!(a_group_resumes_from_its_state_files_and_snapshots);

/// The first port that `record.py` leaves in the state files, and the last epoch.
const RECORDED_PORT: u16 = 45101;
const RECORDED_EPOCH: i64 = 2;

fn checksum(line: &str) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(line.as_bytes());
    format!("{:016x}", digest.sum64())
}

/// Puts unused addresses into a state file, so that a member reaches no other server.
pub(crate) fn with_addresses(state: &str, addresses: &[String]) -> String {
    let [format, line, sum] = state.lines().collect::<Vec<_>>()[..] else { panic!("three lines: {state}") };
    let covered = if format.ends_with('2') { "2" } else { "" };
    assert_eq!(checksum(&format!("{covered}{line}")), sum);
    let line = replace_addresses(line, addresses);
    format!("{format}\n{line}\n{}\n", checksum(&format!("{covered}{line}")))
}

pub(crate) fn replace_addresses(line: &str, addresses: &[String]) -> String {
    (RECORDED_PORT..)
        .zip(addresses)
        .fold(line.to_owned(), |line, (port, new)| line.replace(&format!("127.0.0.1:{port}"), new))
}

fn a_group_resumes_from_its_state_files_and_snapshots(version: &str) {
    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |number: usize| {
        let sample = |name: &str| sample(version, &format!("member-{number}.{name}"));
        let launch = Launch::basalt().port(ports[number]).args(&["--group-sentinel-port", "0", "--group", "cache"]);
        let state = with_addresses(&fs::read_to_string(sample("group.state")).unwrap(), &addresses);
        fs::write(launch.dir().join("group.state"), state).unwrap();
        fs::copy(sample("dump.rdb"), launch.dir().join("dump.rdb")).unwrap();
        launch.args(&addresses).start()
    };
    // Two members are a majority only if both know that their snapshots hold all acknowledged writes.
    let members: [Server; 2] = [0, 1].map(start);
    for member in &members {
        wait_until("the member has caught up in a new epoch", || {
            Info::of(member.port)
                .is_ok_and(|info| info.number("group_epoch") > RECORDED_EPOCH && info.number("group_caught_up") == 1)
        });
        assert_eq!(member.conn().cmd("GET key").text(), "acknowledged");
    }
}

/// Returns whether a command succeeds. A member closes its clients when it loses the primary's role.
fn accepts(port: u16, command: &[&str]) -> bool {
    let mut conn = Conn::open(port);
    conn.send(command).and_then(|()| conn.read()).is_ok_and(|reply| !reply.is_error())
}

/// Waits until a primary has `voters` members up and acknowledges a write. Returns its index.
fn await_primary(ports: &[u16], voters: i64) -> usize {
    let is_primary = |port: &u16| {
        Info::of(*port).is_ok_and(|info| {
            info.text("group_role") == "primary"
                && info.number("group_voters_up") == voters
                && accepts(*port, &["SET", "probe", "1"])
        })
    };
    let mut primary = None;
    wait_until("the group has a primary", || {
        primary = ports.iter().position(is_primary);
        primary.is_some()
    });
    primary.unwrap()
}

fn make_primary(ports: &[u16; 3], member: usize) {
    wait_until("the member has taken over", || {
        let primary = await_primary(ports, 3);
        if primary != member {
            accepts(ports[primary], &["FAILOVER", "TO", "127.0.0.1", &ports[member].to_string()]);
        }
        primary == member
    });
}

/// Upgrades one member at a time. In each mix, every member takes over once, and a killed primary is replaced.
#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_group_is_shared_with_released_members() {
    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}")).join(" ");
    let config = format!("group cache {addresses}\ngroup-sentinel-port 0\nappendonly yes\nenable-debug-command yes\n");
    let folders = ports.map(|_| Launch::basalt().config("node.conf", &config).shared_dir());
    let start = |launch, number: usize| start_in(launch, &folders[number], ports[number]);
    let mut members = [0, 1, 2].map(|number| start(released(), number));
    let mut writes = 0;
    let mut write = |member: &Server| {
        writes += 1;
        assert_eq!(member.conn().ok("INCR writes").int(), writes);
        assert!(!member.conn().argv(&["SCRIPT", "LOAD", &format!("return {writes}")]).is_error());
    };
    for upgraded in 0..3 {
        // The member to be upgraded is the last to take over.
        for target in [1, 2, 3].map(|step| (upgraded + step) % 3) {
            make_primary(&ports, target);
            if target < upgraded {
                let verdicts = format!("{:?}", members[target].conn().ok("GROUP VERIFY"));
                assert!(verdicts.contains("equal") && !verdicts.contains("different"), "{verdicts}");
            }
            write(&members[target]);
            wait_synced_to(ports[target], &[ports[(target + 1) % 3], ports[(target + 2) % 3]]);
        }
        members[upgraded].signal(libc::SIGKILL);
        members[upgraded].wait_for_end();
        write(&members[await_primary(&ports, 2)]);
        members[upgraded] = start(Launch::basalt(), upgraded);
    }
    write(&members[await_primary(&ports, 3)]);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_primary_port_delivers_every_reply_through_a_hand_over() {
    relay_through_hand_over(false, exit_beside_busy_client);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_primary_port_delivers_every_reply_after_its_removal() {
    relay_through_hand_over(true, exit_beside_busy_client);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_primary_port_delivers_the_last_reply_of_a_former_primary() {
    relay_through_hand_over(false, |client, members| {
        const BYTES: usize = 16 << 20;
        members[1].conn().ok(&format!("SETRANGE huge {} x", BYTES - 1));
        client.send_raw(b"INCR last\r\nGET huge\r\n").unwrap();
        assert_eq!(client.read().unwrap().int(), 1);
        // The reply waits in the former primary, and its link is closed before the client reads on.
        std::thread::sleep(Duration::from_millis(300));
        members[0].signal(libc::SIGTERM);
        std::thread::sleep(Duration::from_millis(400));
        assert_eq!(client.read().unwrap().bytes().len(), BYTES);
    });
}

fn exit_beside_busy_client(client: &mut Conn, members: &[Server; 3]) {
    members[0].signal(libc::SIGTERM);
    assert_answered_until_close(client, &members[1]);
}

/// Two upgraded members hand over, while the third relays clients. `exit` gets one of them, and stops the first member.
fn relay_through_hand_over(removes_relay: bool, exit: fn(&mut Conn, &[Server; 3])) {
    const PIPELINE: i64 = 100;
    let ports = [free_port(), free_port(), free_port()];
    let primary_ports = ports.map(|port| port + 1);
    let addresses = ports.map(|port| format!("127.0.0.1:{port}")).join(" ");
    let config = |port| format!("group cache {addresses}\ngroup-sentinel-port 0\ngroup-primary-port {port}\nsave ''\n");
    let folders = primary_ports.map(|port| Launch::basalt().config("node.conf", &config(port)).shared_dir());
    let start = |launch, number: usize| start_in(launch, &folders[number], ports[number]);
    let members = [start(Launch::basalt(), 0), start(Launch::basalt(), 1), start(released(), 2)];
    make_primary(&ports, 0);
    members[0].conn().ok("CONFIG SET group-forwarding-time 100");
    let mut relayed = Conn::open(primary_ports[2]);
    assert!(!relayed.argv(&["SET", "large", &"x".repeat(20_000)]).is_error());
    if info_field(&mut members[2].conn(), "basalt_version").unwrap() != "0.5.0" {
        // Such a release ends its relays at a hand-over, so no later command may run.
        members[0].conn().ok("CONFIG SET group-forwarding-time 7000");
        members[0].conn().ok(&format!("FAILOVER TO 127.0.0.1 {}", ports[1]));
        return assert_answered_until_close(&mut relayed, &members[1]);
    }

    // The client is always two seconds behind, and keeps sending.
    let mut direct = Conn::open(primary_ports[0]);
    let mut prompt = Conn::open(primary_ports[2]);
    direct.ok("PING");
    prompt.ok("PING");
    let pair = b"INCR n\r\nGET large\r\n";
    relayed.send_raw(&pair.repeat(PIPELINE as usize)).unwrap();
    make_primary(&ports, 1);
    if removes_relay {
        members[1].conn().ok(&format!("GROUP REMOVE 127.0.0.1:{}", ports[2]));
    }
    for count in 1..=4 * PIPELINE {
        assert_eq!(relayed.read().unwrap().int(), count);
        assert_eq!(relayed.read().unwrap().bytes().len(), 20_000);
        std::thread::sleep(Duration::from_millis(20));
        relayed.send_raw(pair).unwrap();
    }

    // The time limit holds for the member's own clients.
    assert!(direct.closed());
    assert_eq!(Info::of(ports[2]).unwrap().text("group_state") == "removed", removes_relay);
    drop(relayed);
    prompt.ok("PING");
    exit(&mut prompt, &members);
}

fn assert_answered_until_close(client: &mut Conn, successor: &Server) {
    let mut answered = 0;
    while client.send(&["INCR", "answered"]).and_then(|()| client.read()).is_ok() {
        answered += 1;
    }
    wait_until("the successor serves", || accepts(successor.port, &["INCRBY", "answered", "0"]));
    assert_eq!(successor.conn().ok("GET answered").text(), answered.to_string());
}
