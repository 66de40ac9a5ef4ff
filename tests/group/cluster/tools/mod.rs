//! The admin tools of a cluster of groups, and the ways into such a cluster.

mod backup;
mod create;
mod databases;
mod resize;
mod ways_in;

use crate::common::tool::{Tool, assert_fails, assert_says, run};
use crate::common::wait_until;
use crate::group::support::{Cluster, Group, Member};

/// A busy machine causes no failover with this timeout. A kill is still noticed at once.
const PATIENT: (&str, &str) = ("group-timeout", "5000");
const SAVES: (&str, &str) = ("save", "3600 1");
const KEYS: usize = 100;

fn create_line(cluster: &Cluster, options: &str) -> String {
    format!("create-cluster {options} {}", cluster.addresses().join(" "))
}

fn fields(cluster: &Cluster, name: &str) -> Vec<String> {
    (0..cluster.groups.len()).map(|group| cluster.field(group, name)).collect()
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("k{number}"))
}

/// Increments all test keys through the cluster, and checks their new value.
#[track_caller]
fn count_to(cluster: &Cluster, value: i64) {
    let mut router = cluster.router();
    keys().for_each(|key| assert_eq!(router.run(&["INCR", &key]).unwrap().int(), value, "{key}"));
}

#[track_caller]
fn restart(group: &mut Group, member: usize, cluster_enabled: &str) {
    if group[member].is_up() {
        group[member].stop();
    }
    group[member].configure("cluster-enabled", cluster_enabled);
    group[member].start();
}

#[track_caller]
fn wait_for_problem(member: &Member, text: &str) {
    wait_until(&format!("group_problem says '{text}'"), || member.info().text("group_problem").contains(text));
}

/// Checks that a stopped member does not start with this `cluster-enabled`, and names the reason.
#[track_caller]
fn assert_no_start(member: &mut Member, cluster_enabled: &str, reason: &str) {
    member.configure("cluster-enabled", cluster_enabled);
    let (status, output) = member.launch().run();
    assert_eq!(status.code(), Some(1), "{output}");
    assert_says(&output, reason);
}
