//! The admin tools of a cluster of groups, and the ways into such a cluster.

mod create;
mod databases;
mod resize;
mod ways_in;

use crate::common::server::{TempDir, basalt_binary};
use crate::common::{WAIT_TIMEOUT, wait_until};
use crate::support::{Cluster, Group, Member, poll};
use std::fs::{self, File};
use std::process::{Child, Command};

/// A busy machine causes no failover with this timeout. A kill is still noticed at once.
const PATIENT: (&str, &str) = ("group-timeout", "5000");
const SAVES: (&str, &str) = ("save", "3600 1");
const KEYS: usize = 100;

/// A running tool. Dropping it kills the process.
struct Tool {
    child: Child,
    dir: TempDir,
}

impl Tool {
    fn start(line: &str) -> Tool {
        let dir = TempDir::new();
        let output = File::create(dir.path().join("output")).unwrap();
        let mut command = Command::new(basalt_binary());
        command.args(line.split_whitespace()).env_remove("REDISCLI_AUTH");
        Tool { child: command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap(), dir }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("output")).unwrap()
    }

    /// Waits for the end, checks the exit code, and returns the output.
    #[track_caller]
    fn finish(mut self, code: i32) -> String {
        let status = poll(3 * WAIT_TIMEOUT, || self.child.try_wait().unwrap());
        assert_eq!(status.and_then(|status| status.code()), Some(code), "{}", self.output());
        self.output()
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

#[track_caller]
fn run(line: &str) -> String {
    Tool::start(line).finish(0)
}

#[track_caller]
fn assert_fails(line: &str, reason: &str) {
    assert_says(&Tool::start(line).finish(1), reason);
}

#[track_caller]
fn assert_says(output: &str, text: &str) {
    assert!(output.contains(text), "no '{text}' in: {output}");
}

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
