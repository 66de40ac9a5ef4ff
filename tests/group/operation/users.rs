//! `group-replicate-acl`: one set of users on all members, and rotations of their password.

use super::{
    assert_refused, crash_primary, kill_all, make_primary, on_primary, prepare, start, start_all, wait_for_problem,
};
use crate::common::{Conn, wait_until};
use crate::group::support::{DURABLE, Group, Member};
use std::fs;

const SHARES: (&str, &str) = ("group-replicate-acl", "yes");
const WITH_PASSWORD: [(&str, &str); 3] = [SHARES, ("requirepass", "old"), ("masterauth", "old")];

fn accepts(member: &Member, login: &str) -> bool {
    !Conn::open(member.port).cmd(&format!("AUTH {login}")).is_error()
}

fn accepting(group: &Group, login: &str) -> usize {
    (0..3).filter(|&member| accepts(&group[member], login)).count()
}

fn wait_for_logins(group: &Group) {
    let lists_all = |text: String| (0..3).all(|member| text.contains(&group[member].address));
    let has_all = |member: usize| fs::read_to_string(group[member].dir().join("group.logins")).is_ok_and(lists_all);
    wait_until("all logins are saved", || (0..3).all(has_all));
}

#[test]
fn changes_reach_all_members_and_survive_crashes_and_damage() {
    let mut group = start(&[SHARES, DURABLE[0], DURABLE[1], ("shards", "2"), ("user", "declared on >pw")]);
    let primary = group.settle();
    let replica = group.others(primary)[0];
    let mut doomed = group[replica].conn();
    doomed.ok("AUTH declared pw");
    let mut admin = group[primary].conn();
    let shop = "ACL SETUSER shop on >clear-text ~a* &b +@read -keys (+set %W~c)";
    for line in ["MULTI", "SET key 1", shop, "ACL DELUSER declared"] {
        admin.ok(line);
    }
    assert!(!admin.ok("EXEC").items().iter().any(|reply| reply.is_error()));
    assert_eq!((accepting(&group, "shop clear-text"), accepting(&group, "declared pw")), (3, 0));
    assert!(doomed.closed());
    let list = admin.ok("ACL LIST");
    for line in ["ACL SETUSER other", "ACL DELUSER shop", "CONFIG SET requirepass other"] {
        assert_refused(&group[replica], line, "READONLY");
    }
    group[replica].conn().ok("ACL SETUSER shop on");

    wait_until("the users are saved", || {
        let file = |member: usize| fs::read_to_string(group[member].dir().join("group.users"));
        (0..3).all(|member| file(member).is_ok_and(|text| !text.contains("declared")))
    });
    kill_all(&mut group);
    let file = group[replica].dir().join("group.users");
    let text = fs::read_to_string(&file).unwrap();
    assert!(!text.contains("clear-text"));
    fs::write(&file, text.replace("shop", "ship")).unwrap();
    group[primary].start();
    assert_eq!(group[primary].conn().ok("ACL LIST"), list);
    group.others(primary).into_iter().for_each(|member| group[member].start());
    make_primary(&group, replica);
    assert_eq!(on_primary(&group, "ACL LIST"), list);
}

#[test]
fn a_member_with_older_users_elects_no_primary_that_lacks_a_deletion() {
    let mut group = start(&[SHARES, DURABLE[0], DURABLE[1]]);
    for is_missing in [false, true] {
        make_primary(&group, 0);
        on_primary(&group, "ACL SETUSER leaver on >pw");
        let files = [1, 2].map(|member| group[member].dir().join("group.users"));
        let has_user = |file| fs::read_to_string(file).is_ok_and(|text| text.contains("leaver"));
        wait_until("the user is saved", || files.iter().all(has_user));
        let older = fs::read(&files[0]).unwrap();
        group[2].kill();
        on_primary(&group, "ACL DELUSER leaver");
        (0..2).for_each(|member| group[member].kill());
        if is_missing { fs::remove_file(&files[0]) } else { fs::write(&files[0], older) }.unwrap();
        group[2].start();
        for _ in 0..2 {
            group[1].start();
            wait_for_problem(&group[1], "may have lost writes");
            group[1].stop();
        }
        [1, 0].into_iter().for_each(|member| group[member].start());
        assert!(!accepts(&group[group.settle()], "leaver pw"));
    }
    // The manual's way back to the configured users.
    on_primary(&group, "ACL SETUSER other on >pw");
    kill_all(&mut group);
    (0..3).for_each(|member| fs::remove_file(group[member].dir().join("group.users")).unwrap());
    assert_eq!(accepting(&group.started(), "other pw"), 0);
}

/// A member of an earlier release would disable a user with such a rule.
#[test]
fn rules_for_absent_commands_are_not_replicated() {
    let group = start(&[SHARES, ("user", "declared on >pw -vadd")]);
    let replica = group.others(group.settle())[0];
    on_primary(&group, "ACL SETUSER monitor on >pw +info +arcount (+ping -@array)");
    assert_eq!((accepting(&group, "monitor pw"), accepting(&group, "declared pw")), (3, 3));
    let saved = || fs::read_to_string(group[replica].dir().join("group.users")).unwrap_or_default();
    wait_until("the user is saved", || saved().contains("monitor"));
    assert!(["vadd", "arcount", "@array"].iter().all(|name| !saved().contains(name)), "{}", saved());
    wait_until("the members agree", || on_primary(&group, "ACL LIST") == group[replica].conn().ok("ACL LIST"));
}

#[test]
fn a_frozen_member_or_a_failing_disk_does_not_block_a_change() {
    let mut group = prepare(&[SHARES, ("aclfile", "users.acl")]);
    (0..3).for_each(|member| fs::write(group[member].dir().join("users.acl"), "").unwrap());
    start_all(&mut group);
    let primary = group.settle();
    let impaired = group.others(primary)[0];
    let file = group[impaired].dir().join("group.users");
    fs::create_dir(&file).unwrap();
    fs::write(group[primary].dir().join("users.acl"), "user loaded on >pw").unwrap();
    on_primary(&group, "ACL LOAD");
    assert_eq!(accepting(&group, "loaded pw"), 3);
    fs::remove_dir(&file).unwrap();
    wait_until("the write is repeated", || file.is_file());

    group[impaired].pause();
    on_primary(&group, "ACL SETUSER late on >pw");
    group[primary].kill();
    group[impaired].resume();
    assert!(accepts(&group[group.primary()], "late pw"));
    wait_until("the resumed member has the user", || accepts(&group[impaired], "late pw"));
}

#[test]
fn a_member_that_has_missed_a_rotation_returns_with_or_without_its_files() {
    for loses_volume in [false, true] {
        let mut group = start(&WITH_PASSWORD);
        wait_for_logins(&group);
        let absent = group.others(group.settle())[0];
        group[absent].kill();
        on_primary(&group, "ACL SETUSER default >new");
        group.set_on_all("masterauth", "new");
        for member in group.others(absent) {
            ["requirepass", "masterauth"].iter().for_each(|name| group[member].configure(name, "new"));
        }
        on_primary(&group, "ACL SETUSER default <old");
        if loses_volume {
            group[absent].wipe();
        }
        group[absent].start();
        wait_until("it has the new password", || accepts(&group[absent], "new"));
        group[absent].configure("requirepass", "new");
        group.settle();
        let has_joined = |member: usize| !group[member].conn().ok("INFO group").text().contains("joining");
        wait_until("the group can spare a member", || (0..3).all(has_joined));
        crash_primary(&mut group);
        assert_eq!(accepting(&group, "old"), 0);

        let other = &group[group.others(absent)[0]];
        let mut link = Conn::open(other.port);
        assert!(link.cmd("AUTH old").is_error());
        ["REPLCONF group-login", "AUTH old", "REPLCONF capa eof", "aUtH old"]
            .iter()
            .for_each(|line| drop(link.ok(line)));
        assert!(link.cmd("GET key").text().starts_with("NOAUTH"));
        group[absent].set("masterauth", "new");
        wait_until("the old login has ended", || Conn::open(other.port).cmd("aUtH old").is_error());
    }
}

#[test]
fn no_change_locks_the_members_out() {
    let mut group = start(&[SHARES]);
    for line in ["CONFIG SET requirepass first", "ACL SETUSER default off", "ACL SETUSER default -psync"] {
        assert_refused(&group[group.primary()], line, "lock the members out");
    }
    group.set_on_all("masterauth", "link");
    (0..3).for_each(|member| group[member].configure("masterauth", "link"));
    wait_for_logins(&group);
    on_primary(&group, "ACL SETUSER default -psync -replconf");
    on_primary(&group, "CONFIG SET requirepass first");
    assert_eq!((accepting(&group, "first"), accepting(&group, "link")), (3, 0));
    (0..3).for_each(|member| group[member].configure("requirepass", "first"));
    crash_primary(&mut group);
    // The new primary's own `requirepass` is still empty.
    assert_eq!(group[group.primary()].conn().argv(&["CONFIG", "SET", "requirepass", ""]).text(), "OK");
    assert_eq!(accepting(&group, "default anything"), 3);
}

#[test]
fn a_member_without_the_directive_keeps_its_users() {
    let mut group = prepare(&WITH_PASSWORD);
    group[2].unconfigure("group-replicate-acl");
    let mut group = group.started();
    make_primary(&group, 0);
    on_primary(&group, "ACL SETUSER shop on >pw");
    assert_eq!([0, 1, 2].map(|member| accepts(&group[member], "shop pw")), [true, true, false]);
    assert_refused(&group[0], "CONFIG SET requirepass new", "lock the members out");
    group[1].kill();
    group.wait_for_field(0, "group_voters_up", "2");
    assert_refused(&group[0], "ACL DELUSER shop", "NOQUORUM");
}

#[test]
fn a_replaced_majority_needs_a_recovery_and_a_replaced_group_starts_anew() {
    let mut group = start(&[SHARES, ("durability", "async")]);
    let survivor = group.settle();
    on_primary(&group, "ACL SETUSER shop on >pw");
    group.others(survivor).into_iter().for_each(|member| group[member].kill());
    for member in group.others(survivor) {
        group[member].wipe();
        group[member].start();
    }
    group.wait_for_field(survivor, "group_state", "no-quorum");
    wait_until("the recovery begins", || {
        // A primary closes its clients when its quorum or its epoch ends, so the reply may be missing.
        let mut conn = group[survivor].conn();
        let _ = conn.send(&["GROUP", "RECOVER", "FORCE"]).and_then(|()| conn.read());
        group[survivor].log().contains("recovering by force")
    });
    group.settle();
    wait_until("all have the user", || accepting(&group, "shop pw") == 3);
    kill_all(&mut group);
    (0..3).for_each(|member| group[member].wipe());
    assert_eq!(accepting(&group.started(), "shop pw"), 0);
}

#[test]
fn a_revoked_user_loses_the_sentinel_port_and_the_primary_port() {
    let mut group = prepare(&WITH_PASSWORD);
    for member in 0..3 {
        let port = group[member].spare_port.to_string();
        group[member].configure("group-primary-port", &port);
    }
    let group = group.started();
    let primary = group.settle();
    let (replica, primary) = (&group[group.others(primary)[0]], &group[primary]);
    let mut bystander = Conn::open(primary.sentinel_port);
    bystander.ok("AUTH old");
    for (line, ports) in [
        ("CLIENT KILL USER ops", &[primary.sentinel_port, primary.spare_port, replica.spare_port][..]),
        ("ACL SETUSER ops off", &[primary.sentinel_port, replica.sentinel_port]),
        ("ACL DELUSER ops", &[replica.sentinel_port, primary.spare_port, replica.spare_port]),
    ] {
        primary.conn().ok("ACL SETUSER ops on >pw +@all");
        let mut conns: Vec<Conn> = ports.iter().map(|port| Conn::open(*port)).collect();
        conns.iter_mut().for_each(|conn| _ = conn.ok("AUTH ops pw"));
        primary.conn().ok(line);
        assert!(conns.iter_mut().all(Conn::closed), "{line}");
    }
    bystander.ok("PING");
}
