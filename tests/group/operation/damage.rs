//! Members whose files are flipped, cut, removed or replaced by an older copy.
//!
//! `BASALT_GROUP_DAMAGE=all` tries each kind of damage on each file, with each order of the restarts. A number tries that
//! many of those cases for each persistence mode.

use super::{SAVES, assert_refused, end_all, kill_all, make_primary, start, start_all, wait_for_problem};
use crate::common::{Rng, seed, wait_until};
use crate::group::support::{DURABLE, Group, Member, STATE_FILE};
use basalt::config::cli::Checker;
use basalt::control::group::MAX_KEPT_COPIES;
use basalt::persistence::check;
use std::fs;
use std::path::{Path, PathBuf};

const INCREMENT: &str = ".incr.aof";
const BOUNDS_FILE: &str = "group.bounds";
/// The ends of the files' names.
const LOG_FILES: &[&str] = &[INCREMENT, ".base.rdb", ".manifest", STATE_FILE, BOUNDS_FILE];
const SNAPSHOT_FILES: &[&str] = &["dump.rdb", STATE_FILE, BOUNDS_FILE];
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const KEYS: usize = 20;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Cut,
    Remove,
    Older,
}

/// Returns the file in use whose name ends with `ending`.
fn file(dir: &Path, ending: &str) -> PathBuf {
    if !ending.starts_with('.') {
        return dir.join(ending);
    }
    let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
    let listing = fs::read_to_string(&manifest).unwrap();
    listing
        .split(' ')
        .rfind(|name| name.ends_with(ending))
        .map_or(manifest.clone(), |name| manifest.with_file_name(name))
}

fn change(path: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    edit(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn value(round: usize) -> String {
    format!("value-of-round-{round}")
}

fn write(group: &Group, round: usize) {
    let mut conn = group[group.primary()].conn();
    (0..KEYS).for_each(|key| drop(conn.ok(&format!("SET key:{key} {}", value(round)))));
}

fn wait_for_values(member: &Member, round: usize) {
    wait_until("the member has the last values", || {
        let mut conn = member.conn();
        (0..KEYS).all(|key| conn.cmd(&format!("GET key:{key}")).text_or_nil() == value(round))
    });
}

/// Waits until all members have the values of `round`, and checks that none has raised an alarm.
fn assert_all_have(group: &Group, round: usize) {
    group.settle();
    for member in group.current() {
        wait_for_values(&group[member], round);
        assert!(!group[member].dir().join("lost-writes.1").exists());
    }
}

fn wait_until_saved(member: &Member) {
    wait_until("no file is being replaced", || {
        let info = member.info();
        ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"]
            .iter()
            .all(|f| info.number(f) == 0)
    });
}

/// Waits until every member has recorded all three as voters, so that any two can elect a primary.
fn wait_for_voters(group: &Group) -> usize {
    let primary = group.settle();
    for member in group.current() {
        wait_until("no member is joining", || {
            let state = fs::read_to_string(group[member].dir().join(STATE_FILE)).unwrap();
            !["learner", "leaving", "retiring"].iter().any(|standing| state.contains(standing))
        });
        wait_until_saved(&group[member]);
    }
    primary
}

/// Waits until two members have elected a primary, or `member` has found that they must not.
fn wait_for_verdict(member: &Member) {
    wait_until("two members have elected a primary or given up", || {
        member.try_info().is_ok_and(|info| {
            let problem = info.text("group_problem");
            info.text("group_state") == "ok"
                || ["may have lost", "lost its group state"].iter().any(|t| problem.contains(t))
        })
    });
}

/// In each case only two members have the last writes, and a file of one of them is damaged.
fn run_cases(directives: &[(&str, &str)], files: &[&str], signal: libc::c_int) {
    let mut rng = Rng::new(seed());
    let kinds = [Damage::Flip, Damage::Cut, Damage::Remove, Damage::Older];
    let faults = files.iter().flat_map(|ending| kinds.map(|kind| (*ending, kind)));
    let mut cases: Vec<_> = faults.flat_map(|fault| ORDERS.map(|order| (fault, order))).collect();
    let count = std::env::var("BASALT_GROUP_DAMAGE").map_or(2, |count| count.parse().unwrap_or(usize::MAX));
    let mut group = start(directives);
    for round in 0..count.min(cases.len()) {
        let ((ending, kind), order) = cases.swap_remove(rng.below(cases.len()));
        let primary = wait_for_voters(&group);
        let [replica, lagging] = group.others(primary)[..] else { panic!("two replicas") };
        let (victim, holder) = rng.pick(&[(primary, replica), (replica, primary)]);
        group[victim].conn().ok("SAVE");
        let older = fs::read(file(group[victim].dir(), ending)).unwrap();
        if files == LOG_FILES && (ending != INCREMENT || rng.chance(2)) {
            group[victim].conn().ok("BGREWRITEAOF");
            wait_until_saved(&group[victim]);
        }
        if ending == STATE_FILE {
            make_primary(&group, replica);
        }
        group[lagging].stop();
        write(&group, round);
        [victim, holder].iter().for_each(|member| group[*member].server().signal(signal));
        [victim, holder].iter().for_each(|member| _ = group[*member].wait_for_end());

        let path = file(group[victim].dir(), ending);
        let at = rng.below(fs::read(&path).unwrap().len());
        println!("round {round}: {kind:?} at {at} of {} on member {victim}, order {order:?}", path.display());
        match kind {
            Damage::Flip => change(&path, |bytes| bytes[at] ^= 1 << rng.below(8)),
            Damage::Cut => change(&path, |bytes| bytes.truncate(at)),
            Damage::Remove => fs::remove_file(&path).unwrap(),
            Damage::Older => fs::write(&path, older).unwrap(),
        }
        let [first, second, last] = order.map(|role| [victim, holder, lagging][role]);
        [first, second].iter().for_each(|member| group[*member].start());
        wait_for_verdict(&group[if first == victim { second } else { first }]);
        group[last].start();
        assert_all_have(&group, round);
    }
}

#[test]
fn any_file_may_be_damaged_after_a_crash() {
    run_cases(&DURABLE, LOG_FILES, libc::SIGKILL);
}

#[test]
fn any_file_may_be_damaged_after_a_shutdown() {
    run_cases(&[SAVES, ("rdbchecksum", "no")], SNAPSHOT_FILES, libc::SIGTERM);
    run_cases(&[("appendonly", "yes")], LOG_FILES, libc::SIGTERM);
}

fn flip_value(path: &Path, round: usize) {
    let text = value(round);
    change(path, |bytes| {
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).expect("the value");
        bytes[at] ^= 1;
    });
}

/// Lets a replica and the primary acknowledge round 1 without the third member. Then the primary is paused, and the
/// replica restarts with its earlier `files`, together with the third member. Returns the replica and the primary.
fn roll_back(group: &mut Group, files: &[&str]) -> (usize, usize) {
    let primary = wait_for_voters(group);
    let [victim, lagging] = group.others(primary)[..] else { panic!("two replicas") };
    write(group, 0);
    assert_all_have(group, 0);
    group[victim].stop();
    let paths = files.iter().map(|ending| file(group[victim].dir(), ending));
    let copies: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
    group[victim].start();
    group.settle();
    group[lagging].stop();
    write(group, 1);
    let offset = group[primary].info().offset();
    wait_until("the primary has noted the commit", || {
        let bounds = fs::read_to_string(group[primary].dir().join(BOUNDS_FILE)).unwrap();
        bounds.lines().last().and_then(|line| line.split(' ').nth(2)?.parse().ok()) >= Some(offset)
    });
    group[victim].kill();
    group[primary].pause();
    copies.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    [victim, lagging].iter().for_each(|member| group[*member].start());
    (victim, primary)
}

#[test]
fn a_member_with_a_shortened_log_does_not_count() {
    let mut group = start(&DURABLE);
    let (victim, holder) = roll_back(&mut group, &[INCREMENT]);
    group[holder].kill();
    // The first start lowers the synced position.
    for _ in 0..2 {
        wait_for_problem(&group[victim], "may have lost writes");
        assert_refused(&group[victim], "GET key:0", "NOQUORUM");
        group[victim].kill();
        group[victim].start();
    }
    group[holder].start();
    assert_all_have(&group, 1);
}

#[test]
fn writes_that_a_rolled_back_volume_loses_are_kept_and_reported() {
    for (directives, files) in [(&DURABLE[..], LOG_FILES), (&[SAVES], SNAPSHOT_FILES)] {
        let mut group = start(directives);
        let (_, holder) = roll_back(&mut group, files);
        let folder = |group: &Group, number| group[holder].dir().join(format!("lost-writes.{number}"));
        (1..=MAX_KEPT_COPIES).for_each(|number| fs::create_dir(folder(&group, number)).unwrap());
        group.set_on_all("group-timeout", "300");
        group.primary();
        group.set_on_all("group-timeout", "5000");
        if files == LOG_FILES {
            group[holder].kill();
            group[holder].start();
        } else {
            group[holder].resume();
        }
        wait_for_problem(&group[holder], "exist already; move one away");
        fs::remove_dir(folder(&group, MAX_KEPT_COPIES)).unwrap();
        wait_for_problem(&group[holder], &format!("files of that time are in lost-writes.{MAX_KEPT_COPIES}"));
        group.settle();
        let kept = fs::read(file(&folder(&group, MAX_KEPT_COPIES), files[0])).unwrap();
        assert_eq!(String::from_utf8_lossy(&kept).matches(&value(1)).count(), KEYS);
        (1..=MAX_KEPT_COPIES).for_each(|number| fs::remove_dir_all(folder(&group, number)).unwrap());
        wait_until("the alarm ends", || !group[holder].info().text("group_problem").contains("lost acknowledged"));
    }
}

#[test]
fn a_group_whose_members_are_all_damaged_stops_until_one_is_repaired() {
    let mut group = start(&DURABLE);
    wait_for_voters(&group);
    write(&group, 0);
    // Both rounds must not share an append, which the repair cuts off whole.
    let mut conn = group[group.primary()].conn();
    conn.ok("SET other 1");
    conn.ok("WAITAOF 1 2 0");
    write(&group, 1);
    assert_all_have(&group, 1);
    end_all(&mut group, libc::SIGTERM);
    (0..3).for_each(|member| flip_value(&file(group[member].dir(), INCREMENT), 1));
    start_all(&mut group);
    wait_for_problem(&group[0], "Too few members");
    assert_refused(&group[0], "GET key:0", "NOQUORUM");

    group[0].stop();
    let (kept, folder) = (group[0].dir().join("damaged.1"), group[0].dir().join("appendonlydir"));
    fs::remove_dir_all(&folder).and_then(|()| fs::rename(kept.join("appendonlydir"), &folder)).unwrap();
    let args = ["--fix".into(), file(group[0].dir(), ".manifest").into()];
    assert!(check::run(Checker::Aof, &args, &mut Vec::new(), &mut &b"y\n"[..]).unwrap());
    group[0].start();
    wait_until("the member recovers the group", || !group[0].conn().cmd("GROUP RECOVER FORCE").is_error());
    assert_all_have(&group, 0);
}

#[test]
fn a_hole_among_unsynced_appends_is_a_torn_end() {
    let mut group = start(&DURABLE);
    wait_for_voters(&group);
    write(&group, 0);
    // The second hole is inside a value, where it leaves the command well formed.
    for head in ["", "*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$1024\r\n"] {
        kill_all(&mut group);
        let tail = [head.as_bytes(), &[0; 1024], b"\r\n*1\r\n$4\r\nPING\r\n"].concat();
        (0..3).for_each(|member| change(&file(group[member].dir(), INCREMENT), |bytes| bytes.extend(&tail)));
        start_all(&mut group);
        assert_all_have(&group, 0);
        assert!(super::on_primary(&group, "GET torn").is_nil());
    }
}

#[test]
fn damaged_copies_are_limited_and_removed_only_after_a_repair() {
    let mut group = start(&[SAVES]);
    write(&group, 0);
    end_all(&mut group, libc::SIGTERM);
    let dir = group[0].dir().to_owned();
    let damage = || fs::write(dir.join("dump.rdb"), "REDIS").unwrap();
    for _ in 0..MAX_KEPT_COPIES {
        damage();
        group[0].start();
        group[0].kill();
    }
    damage();
    let (status, log) = group[0].launch().run();
    assert!(!status.success() && log.contains("move one away") && dir.join("damaged.1").exists(), "{log}");
    fs::remove_file(dir.join("dump.rdb")).unwrap();
    start_all(&mut group);
    assert_all_have(&group, 0);
    group[0].stop();
    damage();
    group[0].start();
    assert!(!dir.join("damaged.1").exists() && dir.join(format!("damaged.{}/dump.rdb", MAX_KEPT_COPIES + 1)).exists());
}

#[test]
fn members_that_have_all_lost_their_state_to_damage_found_no_empty_group() {
    let mut group = start(&[SAVES]);
    write(&group, 0);
    end_all(&mut group, libc::SIGTERM);
    for member in group.current() {
        SNAPSHOT_FILES.iter().for_each(|name| change(&group[member].dir().join(name), |bytes| bytes[50] ^= 1));
    }
    start_all(&mut group);
    (0..3).for_each(|member| wait_for_problem(&group[member], "has set damaged files of an earlier group aside"));
}
