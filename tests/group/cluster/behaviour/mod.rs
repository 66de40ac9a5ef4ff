//! What clients and operators see of a cluster of groups.

mod copying_tools;
mod in_flight;
mod libraries;
mod logins;
mod pubsub;
mod refusals;
mod users;
mod views;

use crate::common::conn::{encode, wait_readable};
use crate::common::{Conn, Reply, wait_until};
use crate::group::support::{Cluster, Group, Member};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The slot of the hash tag `b`. At first, group 0 has it and that of `c`, and group 1 has that of `a`.
const SLOT_B: RangeInclusive<u16> = 3300..=3300;
/// Runs for `ARGV[1]` milliseconds, as the start of a script or after other statements.
const SPIN: &str = "local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end \
                    local start = now() while now() < start + ARGV[1] do end";

/// Creates two groups whose timeouts are so long that a busy machine causes no failover.
fn prepare(directives: &[(&str, &str)]) -> Cluster {
    let patient = [("group-timeout", "20000"), ("cluster-manual-failover-timeout", "60000")];
    Cluster::prepare(2, &[&patient, directives].concat())
}

#[track_caller]
fn start(directives: &[(&str, &str)]) -> Cluster {
    prepare(directives).started().joined()
}

fn primary(group: &Group) -> &Member {
    &group[group.primary()]
}

fn replica(group: &Group) -> &Member {
    &group[group.others(group.primary())[0]]
}

fn members(cluster: &Cluster) -> Vec<&Member> {
    cluster.groups.iter().flat_map(|group| group.current().into_iter().map(move |member| &group[member])).collect()
}

/// Sends a replica CLUSTER FAILOVER, and waits until it is the primary.
#[track_caller]
fn fail_over(group: &Group) {
    let heir = group.others(group.settle())[0];
    group[heir].conn().ok("CLUSTER FAILOVER");
    group.primary_among(&[heir]);
    group.settle();
}

/// Sends commands that are separated by semicolons, in one write.
fn send(conn: &mut Conn, lines: &str) {
    let commands = lines.split("; ").flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    conn.send_raw(&commands.collect::<Vec<u8>>()).unwrap();
}

/// Returns a new connection that has run commands that are separated by semicolons.
#[track_caller]
fn after(member: &Member, lines: &str) -> Conn {
    let mut conn = member.conn();
    lines.split("; ").for_each(|line| _ = conn.ok(line));
    conn
}

/// Returns the redirection of the tag `b` to a group's primary.
fn moved_to(group: &Group) -> Reply {
    Reply::Error(format!("MOVED {} {}", SLOT_B.start(), primary(group).address).into_bytes())
}

#[track_caller]
fn assert_refused(conn: &mut Conn, line: &str, text: &str) {
    let reply = conn.cmd(line);
    assert!(reply.is_error() && reply.text().contains(text), "{line}: {reply:?}");
}

#[track_caller]
fn assert_silent(conns: &mut [Conn]) {
    wait_readable(&conns.iter().map(Conn::fd).collect::<Vec<_>>(), Duration::from_millis(100)).unwrap();
    conns.iter_mut().for_each(|conn| assert_eq!(conn.try_read().unwrap(), None));
}

#[track_caller]
fn wait_for_blocked(member: &Member, count: i64) {
    wait_until(&format!("{count} clients wait"), || member.info().number("blocked_clients") == count);
}
