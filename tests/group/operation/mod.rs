//! A group as its operator sees it: forming, settings, restarts, changes of the members, and moving in and out.

pub(crate) mod access;
mod amendments;
mod crowding;
mod damage;
mod divergence;
mod events;
mod flow;
mod forming;
mod forwarding;
mod hand_over;
mod impaired;
mod json;
mod members;
mod moving;
mod names;
mod restarts;
mod returns;
mod risks;
mod scripts;
mod settings;
mod state_file;
mod tier;
mod users;
mod verify;
pub(crate) mod writers;

use crate::common::{Reply, wait_until};
use crate::group::support::{Group, Member};

/// The directive with which an orderly shutdown saves a snapshot.
const SAVES: (&str, &str) = ("save", "3600 1");

/// Creates three members whose timeout is so long that a busy machine causes no failover. A kill is still noticed at
/// once.
fn prepare(directives: &[(&str, &str)]) -> Group {
    Group::prepare(3, &[&[("group-timeout", "5000")], directives].concat())
}

#[track_caller]
fn start(directives: &[(&str, &str)]) -> Group {
    prepare(directives).started()
}

#[track_caller]
fn start_all(group: &mut Group) {
    group.current().into_iter().for_each(|member| group[member].start());
}

/// Kills all members in the same moment.
#[track_caller]
fn kill_all(group: &mut Group) {
    end_all(group, libc::SIGKILL);
}

/// Sends all members a signal in the same moment, and waits until they have ended.
#[track_caller]
fn end_all(group: &mut Group, signal: libc::c_int) {
    group.current().into_iter().for_each(|member| group[member].server().signal(signal));
    group.current().into_iter().for_each(|member| _ = group[member].wait_for_end());
}

/// Runs a command on the primary, which must accept it.
#[track_caller]
fn on_primary(group: &Group, line: &str) -> Reply {
    group[group.primary()].conn().ok(line)
}

/// Hands the primary's role to `member`, unless it has it.
#[track_caller]
pub(crate) fn make_primary(group: &Group, member: usize) {
    if group.settle() != member {
        on_primary(group, &format!("FAILOVER TO {}", group[member].address.replace(':', " ")));
        group.primary_among(&[member]);
        group.settle();
    }
}

#[track_caller]
fn wait_for_problem(member: &Member, text: &str) {
    wait_until(&format!("group_problem says '{text}'"), || {
        member.try_info().is_ok_and(|info| info.text("group_problem").contains(text))
    });
}

#[track_caller]
fn assert_refused(member: &Member, line: &str, text: &str) {
    let reply = member.conn().cmd(line);
    assert!(reply.is_error() && reply.text().contains(text), "{line}: {reply:?}");
}

/// Kills the primary, restarts it once another has taken over, and returns that one.
#[track_caller]
pub(crate) fn crash_primary(group: &mut Group) -> usize {
    let old = group.settle();
    group[old].kill();
    group.primary();
    group[old].start();
    group.settle()
}
