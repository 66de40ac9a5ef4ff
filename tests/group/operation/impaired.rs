//! Members that are up but cannot do their job, under writers.
//!
//! `BASALT_FULL_SIZE=1` runs each fault in each persistence mode, on the primary, on a replica and on all members.
//! `--nocapture` shows the longest gap between two acknowledged writes in each case.

use super::writers::Writers;
use super::{SAVES, start, wait_for_problem};
use crate::common::scripts::{SHORT_SCRIPT, send_burst};
use crate::common::{Conn, sized, skip, wait_until};
use crate::group::monitoring::tool;
use crate::group::support::{DURABLE, Group, HungThreads, Member};
use std::io;
use std::time::Instant;

const STALL_TIMEOUT_MS: &str = "2000";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    FullDisk,
    HungDisk,
    HungShard,
    EndlessScript,
    /// The member refuses PSYNC, and closes its replication links.
    RefusedLinks,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    NoFiles,
    Snapshots,
    EverySecond,
    Always,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Primary,
    Replica,
    All,
}

impl Mode {
    fn directives(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Mode::NoFiles => &[],
            Mode::Snapshots => &[SAVES],
            Mode::EverySecond => &[("appendonly", "yes")],
            Mode::Always => &DURABLE,
        }
    }
}

impl Fault {
    /// Begins the fault. `conn` is a connection to the member.
    fn begin(self, member: &Member, conn: &mut Conn) -> io::Result<Option<HungThreads>> {
        match self {
            Fault::FullDisk => member.set_disk_full(true),
            Fault::HungDisk => return member.hang_disk().map(Some),
            Fault::HungShard => return member.hang_shard().map(Some),
            Fault::EndlessScript => conn.send(&["EVAL", "redis.call('DBSIZE') while true do end", "0"])?,
            Fault::RefusedLinks => {
                conn.ok("ACL SETUSER default -psync -sync");
                conn.ok("CLIENT KILL TYPE replica");
            }
        }
        Ok(None)
    }

    fn end(self, member: &Member) {
        match self {
            Fault::FullDisk => {
                member.set_disk_full(false);
                insist(member, "SAVE");
            }
            Fault::HungDisk | Fault::HungShard => {}
            Fault::EndlessScript => insist(member, "SCRIPT KILL"),
            Fault::RefusedLinks => insist(member, "ACL SETUSER default +@all"),
        }
    }

    /// Returns what `problem` says about a member with this fault.
    fn symptom(self, mode: Mode) -> &'static str {
        match (self, mode) {
            (Fault::FullDisk, Mode::NoFiles) => "cannot write its state file",
            (Fault::FullDisk, Mode::Snapshots) => "has failed to save",
            (Fault::FullDisk, _) => "cannot write its append-only file",
            (Fault::HungDisk, _) => "has a disk that hangs",
            (Fault::HungShard, _) => "has a shard that does not respond",
            (Fault::EndlessScript, _) => "is busy running a script",
            (Fault::RefusedLinks, _) => "",
        }
    }
}

/// Repeats a command until it has its effect. A member closes its clients when its role changes.
fn insist(member: &Member, line: &str) {
    wait_until(line, || {
        let mut conn = member.conn();
        let reply = conn.send(&line.split(' ').collect::<Vec<_>>()).and_then(|()| conn.read());
        reply.is_ok_and(|reply| !reply.is_error() || reply.text().starts_with("NOTBUSY"))
    });
}

fn run(fault: Fault, mode: Mode, victim: Victim) -> io::Result<()> {
    let common = [("group-stall-timeout", STALL_TIMEOUT_MS), ("busy-reply-threshold", "500"), ("shards", "2")];
    let group = start(&[&common, mode.directives()].concat());
    let (old, epoch) = group.find_primary(&[group.settle()]).expect("a primary");
    let [replica, witness] = group.others(old)[..] else { panic!("two replicas") };
    let victims = match victim {
        Victim::Primary => vec![old],
        Victim::Replica => vec![replica],
        Victim::All => vec![replica, witness, old],
    };
    group.wait_for_field(old, "group_redundant", "1");
    let writers = Writers::on_ports([old, replica, witness].map(|member| group[member].port).into());
    let mut conns: Vec<Conn> = victims.iter().map(|&member| group[member].conn()).collect();
    let hung = victims.iter().zip(&mut conns).map(|(&member, conn)| fault.begin(&group[member], conn));
    let hung = hung.collect::<io::Result<Vec<_>>>()?;
    if (fault, mode) == (Fault::FullDisk, Mode::Snapshots) {
        conns.iter_mut().for_each(|conn| _ = conn.cmd("BGSAVE"));
    }

    // A primary without files needs no room to serve.
    let stops_primary = (fault, mode) != (Fault::FullDisk, Mode::NoFiles);
    let is_harmless = fault == Fault::HungDisk && matches!(mode, Mode::NoFiles | Mode::Snapshots);
    let is_replaced = victim == Victim::Primary && stops_primary;
    if is_replaced {
        group.primary_among(&[replica, witness]);
    } else if victim == Victim::All && stops_primary && !is_harmless {
        await_impaired(&group, old, fault);
    } else {
        wait_for_problem(&group[witness], &format!("{} {}", group[victims[0]].address, fault.symptom(mode)));
        assert!(tool(&group[old], "--healthcheck primary").is_ok());
        assert!(tool(&group[witness], "--healthcheck redundant").is_err());
    }
    if victim != Victim::All {
        writers.wait_for_progress();
        println!("{fault:?}, {mode:?}, {victim:?}: the longest gap is {} ms", writers.longest_gap().as_millis());
        assert_eq!(group[witness].info().number("group_epoch"), epoch + i64::from(is_replaced));
    }

    drop(hung);
    victims.iter().rev().for_each(|&member| fault.end(&group[member]));
    group.wait_for_field(witness, "group_redundant", "1");
    assert!(group[group.settle()].info().number("group_epoch") <= epoch + 1, "a series of failovers");
    writers.assert_nothing_lost(&group);
    Ok(())
}

/// Waits until a primary that nobody can replace says so.
fn await_impaired(group: &Group, primary: usize, fault: Fault) {
    if fault == Fault::HungShard {
        return wait_until("the log has the problem", || group[primary].log().contains("has not been replaced"));
    }
    group.wait_for_field(primary, "group_state", "impaired");
    assert!(tool(&group[primary], "--healthcheck").is_err_and(|text| text.contains("it cannot serve")));
}

/// Runs the `quick` cases, or at full size all modes with all `victims`.
fn run_cases(fault: Fault, quick: &[(Mode, Victim)], victims: &[Victim]) {
    let modes = [Mode::NoFiles, Mode::Snapshots, Mode::EverySecond, Mode::Always];
    let all = modes.into_iter().flat_map(|mode| victims.iter().map(move |&victim| (mode, victim)));
    for (mode, victim) in sized(quick.to_vec(), all.collect()) {
        if let Err(error) = run(fault, mode, victim) {
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
            return skip("ptrace is forbidden");
        }
    }
}

const ANY: &[Victim] = &[Victim::Primary, Victim::Replica, Victim::All];

#[test]
fn a_full_disk_loses_nothing() {
    let quick = [
        (Mode::Always, Victim::Primary),
        (Mode::Snapshots, Victim::Primary),
        (Mode::Always, Victim::Replica),
        (Mode::EverySecond, Victim::All),
    ];
    run_cases(Fault::FullDisk, &quick, ANY);
}

#[test]
fn a_hung_disk_loses_nothing() {
    run_cases(Fault::HungDisk, &[(Mode::Always, Victim::Primary)], ANY);
}

#[test]
fn a_hung_shard_loses_nothing() {
    run_cases(Fault::HungShard, &[(Mode::NoFiles, Victim::Primary), (Mode::NoFiles, Victim::Replica)], ANY);
}

#[test]
fn an_endless_script_loses_nothing() {
    run_cases(Fault::EndlessScript, &[(Mode::NoFiles, Victim::Primary)], ANY);
}

#[test]
fn a_primary_that_refuses_its_members_loses_nothing() {
    run_cases(Fault::RefusedLinks, &[(Mode::NoFiles, Victim::Primary)], &[Victim::Primary]);
}

#[test]
fn a_burst_of_slow_commands_or_scripts_is_no_hang() {
    // With epoll, one tick receives all scripts. Each begins with a command that no time slice can interrupt.
    let group = start(&[("group-stall-timeout", STALL_TIMEOUT_MS), ("io-driver", "epoll")]);
    let (old, epoch) = group.find_primary(&[group.settle()]).expect("a primary");
    let mut conn = group[old].conn();
    conn.ok("SETRANGE {a}0 2000 x");
    let began = Instant::now();
    conn.ok("LCS {a}0 {a}0 LEN");
    // Together they take twice the timeout.
    let count = (4000 / began.elapsed().as_millis().max(4)) as usize;
    (1..count).for_each(|n| _ = conn.ok(&format!("COPY {{a}}0 {{a}}{n}")));
    let script = "redis.call('LCS', KEYS[1], KEYS[1], 'LEN') for n = 1, 30000 do end return 1";
    for mut runner in send_burst(group[old].port, count, script) {
        assert_eq!(runner.read().expect("a reply").int(), 1);
    }
    let mut clients: Vec<_> = (0..count).map(|_| group[old].conn()).collect();
    clients.iter_mut().for_each(|client| client.send(&["LCS", "{a}0", "{a}0", "LEN"]).expect("sent"));
    clients.iter_mut().for_each(|client| assert_eq!(client.read().expect("a reply").int(), 2001));
    assert_eq!(group.find_primary(&[group.settle()]), Some((old, epoch)));
}

#[test]
fn a_burst_of_scripts_deposes_a_primary_only_if_they_are_endless() {
    let group = start(&[("group-stall-timeout", STALL_TIMEOUT_MS), ("busy-reply-threshold", "500")]);
    let (old, epoch) = group.find_primary(&[group.settle()]).expect("a primary");
    for mut runner in send_burst(group[old].port, 400, SHORT_SCRIPT) {
        assert_eq!(runner.read().expect("a reply").int(), 1);
    }
    assert_eq!(group.find_primary(&[group.settle()]), Some((old, epoch)));
    let _runners = send_burst(group[old].port, 100, "while true do end");
    group.primary_among(&group.others(old));
}
