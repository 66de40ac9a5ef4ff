//! Checks that a group resumes from the files of released members.

use std::fs;
use std::path::Path;

use crate::common::node::Info;
use crate::common::{Launch, Server, free_port, wait_until};

/// The addresses that `record.py` leaves in the state files, and the last epoch.
const RECORDED_ADDRESSES: [&str; 3] = ["127.0.0.1:45101", "127.0.0.1:45102", "127.0.0.1:45103"];
const RECORDED_EPOCH: i64 = 2;

fn checksum(line: &str) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(line.as_bytes());
    format!("{:016x}", digest.sum64())
}

/// Puts unused addresses into a state file, so that a member reaches no other server.
fn with_addresses(state: &str, addresses: &[String; 3]) -> String {
    let [format, line, sum] = state.lines().collect::<Vec<_>>()[..] else { panic!("three lines: {state}") };
    assert_eq!(checksum(line), sum);
    let line =
        RECORDED_ADDRESSES.iter().zip(addresses).fold(line.to_owned(), |line, (old, new)| line.replace(old, new));
    format!("{format}\n{line}\n{}\n", checksum(&line))
}

#[test]
fn a_group_resumes_from_its_state_files_and_snapshots() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade/v1-group");
    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |number: usize| {
        let sample = |name: &str| folder.join(format!("member-{number}.{name}"));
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
