//! The example cluster in `deploy/group-cluster`, started by its script.

use crate::common::deployment::Deployment;
use crate::common::node::Info;
use crate::common::{Conn, wait_until};

/// Returns the slots of each group that the node sees serving.
fn served_ranges(port: u16) -> Option<Vec<String>> {
    let mut conn = Conn::try_open(&format!("127.0.0.1:{port}")).ok()?;
    conn.send(&["AUTH", "PASSWORD-OF-THE-NODES"]).and_then(|()| conn.read()).ok()?;
    let info = Info::from(&mut conn).ok()?;
    let rows = (0..info.number("cluster_groups")).map(|index| info.text(&format!("cluster_group{index}")).to_owned());
    let ranges = |row: String| row.split(',').find_map(|pair| pair.strip_prefix("ranges=")).map(str::to_owned);
    rows.filter(|row| row.contains(",state=ok,")).map(ranges).collect()
}

#[test]
fn one_command_starts_a_cluster_and_restarts_a_killed_group() {
    let cluster = Deployment::start("group-cluster");
    let sees = |port, wanted: &[&str]| served_ranges(port).is_some_and(|ranges| ranges == wanted);
    let all = ["0-5461", "5462-10922", "10923-16383"];
    wait_until("three groups serve", || sees(cluster.port, &all));
    (6..9).for_each(|node| cluster.kill(&(cluster.port + node).to_string()));
    wait_until("the last group is down", || sees(cluster.port, &all[..2]));
    cluster.run_script();
    wait_until("all nodes see it serve again", || (0..9).all(|node| sees(cluster.port + node, &all)));
}
