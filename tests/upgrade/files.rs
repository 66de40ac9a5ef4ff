//! Checks that this build loads the files of a released node.

use std::fs;
use std::ops::RangeInclusive;

use crate::common::{Launch, Server, free_port, info_number, wait_until};
use crate::upgrade::{assert_recorded_replies, sample};

for_each_version!(
    the_snapshot_opens_whole,
    the_append_only_folder_opens_whole,
    the_rewritten_configuration_opens_whole,
    the_acl_file_opens_whole,
    the_node_table_opens_whole,
    the_file_of_a_sentinel_opens_whole,
    the_state_file_of_a_sentinel_opens_whole
);

/// The ports and the folder that `record.py` leaves in text files.
const RECORDED_PORTS: RangeInclusive<u16> = 45101..=45110;
const RECORDED_BUS_OFFSET: u16 = 10_000;
const RECORDED_FOLDER: &str = "/var/lib/basalt";

/// Replaces the recorded ports with unused ones, so that a node reaches no other server.
struct Ports(Vec<u16>);

impl Ports {
    fn new() -> Ports {
        Ports(RECORDED_PORTS.map(|_| free_port()).collect())
    }

    fn of(&self, recorded: u16) -> u16 {
        self.0[usize::from(recorded - RECORDED_PORTS.start())]
    }

    /// The text of a sample, for [`Launch::config`]. The bus port of a node is the one after its own.
    fn text(&self, version: &str, name: &str) -> String {
        let text = fs::read_to_string(sample(version, name)).unwrap().replace(RECORDED_FOLDER, "{dir}");
        RECORDED_PORTS.fold(text, |text, recorded| {
            let port = self.of(recorded);
            text.replace(&format!(":{recorded}@{}", recorded + RECORDED_BUS_OFFSET), &format!(":{port}@{}", port + 1))
                .replace(&format!(" {recorded}"), &format!(" {port}"))
        })
    }
}

fn assert_loads_all_data(launch: Launch, version: &str) {
    let server = launch.args(&["--enable-debug-command", "yes"]).start();
    wait_until("the data is loaded", || info_number(&mut server.conn(), "loading") == 0);
    assert_recorded_replies(&server, version, "data.json");
}

fn the_snapshot_opens_whole(version: &str) {
    for shards in ["1", "3"] {
        let launch = Launch::basalt().args(&["--shards", shards]);
        fs::copy(sample(version, "dump.rdb"), launch.dir().join("dump.rdb")).unwrap();
        assert_loads_all_data(launch, version);
    }
}

fn the_append_only_folder_opens_whole(version: &str) {
    for shards in ["1", "3"] {
        let launch = Launch::basalt().args(&["--shards", shards, "--appendonly", "yes"]);
        let folder = launch.dir().join("appendonlydir");
        fs::create_dir(&folder).unwrap();
        for entry in fs::read_dir(sample(version, "appendonlydir")).unwrap().map(Result::unwrap) {
            fs::copy(entry.path(), folder.join(entry.file_name())).unwrap();
        }
        assert_loads_all_data(launch, version);
    }
}

fn the_rewritten_configuration_opens_whole(version: &str) {
    let ports = Ports::new();
    let server = Launch::basalt()
        .bare()
        .port(ports.of(45102))
        .config("basalt.conf", &ports.text(version, "basalt.conf"))
        .start();
    assert_recorded_replies(&server, version, "config.json");
    assert!(server.conn().cmd("KEYS *").text().starts_with("ERR unknown command"));
}

fn the_acl_file_opens_whole(version: &str) {
    let launch = Launch::basalt().args(&["--aclfile", "users.acl"]);
    fs::copy(sample(version, "users.acl"), launch.dir().join("users.acl")).unwrap();
    assert_recorded_replies(&launch.start(), version, "users.json");
}

fn the_node_table_opens_whole(version: &str) {
    // Identity, address, role, primary, epoch and slots. The other columns describe the links.
    let lasting_columns = |table: &str| {
        let columns = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let address: Vec<&str> = words[1].split(',').take(2).collect();
            [&words[..1], &address, &words[2..4], &words[6..7], &words[8..]].concat().join(" ")
        };
        let mut nodes: Vec<String> = table.lines().filter(|line| !line.starts_with("vars ")).map(columns).collect();
        nodes.sort();
        nodes
    };
    let ports = Ports::new();
    let (table, port) = (ports.text(version, "nodes.conf"), ports.of(45104));
    let launch =
        Launch::basalt().port(port).args(&["--cluster-enabled", "yes", "--cluster-port", &(port + 1).to_string()]);
    fs::write(launch.dir().join("nodes.conf"), &table).unwrap();
    let server = launch.args(&["--cluster-announce-hostname", "node-0.invalid"]).start();
    assert_eq!(lasting_columns(&server.conn().cmd("CLUSTER NODES").text()), lasting_columns(&table));
    assert!(server.conn().cmd("CLUSTER INFO").text().contains("cluster_current_epoch:2\r\n"));
}

/// Asserts that a Sentinel has all the state that the recorded one saved in `state` after a failover.
fn assert_remembers(sentinel: &Server, state: &str, ports: &Ports) {
    let mut conn = sentinel.conn();
    assert!(state.contains(&format!("sentinel myid {}\n", conn.cmd("SENTINEL MYID").text())));
    let group = conn.cmd("SENTINEL MASTER cache");
    let fields = ["port", "config-epoch", "quorum", "parallel-syncs", "down-after-milliseconds"];
    let values = fields.map(|name| group.get(name).unwrap().text());
    assert_eq!(values, [&ports.of(45108).to_string(), "1", "2", "3", "45000"]);
    for (list, directive) in [("REPLICAS", "known-replica"), ("SENTINELS", "known-sentinel")] {
        let [known] = &conn.cmd(&format!("SENTINEL {list} cache")).items()[..] else { panic!("not one of {list}") };
        assert!(state.contains(&format!("{directive} cache 127.0.0.1 {}", known.get("port").unwrap().text())));
    }
}

fn the_file_of_a_sentinel_opens_whole(version: &str) {
    let ports = Ports::new();
    let text = ports.text(version, "sentinel.conf");
    let launch = Launch::basalt().bare().port(ports.of(45109)).config("sentinel.conf", &text);
    assert_remembers(&launch.args(&["--sentinel"]).start(), &text, &ports);
}

fn the_state_file_of_a_sentinel_opens_whole(version: &str) {
    let ports = Ports::new();
    let state = ports.text(version, "sentinel.state");
    let launch = Launch::basalt().bare().port(ports.of(45110));
    let launch = launch
        .config("sentinel.conf", &ports.text(version, "sentinel-with-state.conf"))
        .config("sentinel.state", &state);
    assert_remembers(&launch.args(&["--dir", "{dir}", "--sentinel"]).start(), &state, &ports);
}
