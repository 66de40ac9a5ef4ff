//! Format version 5: a `group.state` with slots and a transfer, and `group.routes`.

use std::fs;

use xxhash_rust::xxh3::xxh3_64;

use crate::common::{Launch, Server, free_port, wait_until};
use crate::upgrade::group::{replace_addresses, with_addresses};
use crate::upgrade::sample;

fn routes_with_addresses(routes: &str, addresses: &[String]) -> String {
    let (format, summaries) = routes.split_once('\n').unwrap();
    let checked = |line: &str| format!("{:016x} {line}", xxh3_64(line.as_bytes()));
    summaries.lines().fold(format!("{format}\n"), |text, line| {
        let summary = line.split_once(' ').unwrap().1;
        assert_eq!(checked(summary), line);
        text + &checked(&replace_addresses(summary, addresses)) + "\n"
    })
}

#[test]
fn two_groups_find_each_other_and_end_their_recorded_transfer() {
    let ports = [(); 6].map(|()| free_port());
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |number: usize| {
        let sample = |name: &str| sample("v5", &format!("member-{number}.{name}"));
        let [state, routes] = ["group.state", "group.routes"].map(|name| fs::read_to_string(sample(name)).unwrap());
        assert!(state.contains([" exporting ", " importing "][number / 3]), "{state}");
        let launch =
            Launch::basalt().port(ports[number]).args(&["--cluster-enabled", "yes", "--group-sentinel-port", "0"]);
        fs::write(launch.dir().join("group.state"), with_addresses(&state, &addresses)).unwrap();
        fs::write(launch.dir().join("group.routes"), routes_with_addresses(&routes, &addresses)).unwrap();
        fs::copy(sample("dump.rdb"), launch.dir().join("dump.rdb")).unwrap();
        launch.args(&["--group", ["source", "target"][number / 3]]).args(&addresses[number / 3 * 3..][..3]).start()
    };
    let members: [[Server; 2]; 2] = [[0, 1], [3, 4]].map(|group| group.map(start));
    for (group, (key, value)) in members.iter().zip([("foo", "stays"), ("bar", "moved")]) {
        for member in group {
            wait_until("the transfer has ended, and the member serves only its own key", || {
                let mut conn = member.conn();
                conn.ok("READONLY");
                let info = conn.cmd("INFO cluster keyspace").text();
                info.matches("transfer=none").count() == 2
                    && info.contains("db0:keys=1,")
                    && conn.argv(&["GET", key]).text_or_nil() == value
            });
        }
    }
}
