//! A group whose members have an SSD tier.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use super::start;
use super::verify::assert_equal;
use crate::common::{info_number, wait_for_tier_writes, wait_until};
use crate::group::support::{Group, Member};

fn start_filled() -> (Group, String) {
    let group = start(&[("tier-dir", "."), ("tier-size", "80mb"), ("maxmemory", "8mb")]);
    group[group.settle()].conn().ok("DEBUG POPULATE 5000 key 4000");
    let digest = assert_equal(&group);
    (group, digest)
}

fn lose_value(member: &Member) {
    wait_for_tier_writes(&mut member.conn());
    let file = OpenOptions::new().write(true).open(member.dir().join("basalt.tier")).unwrap();
    file.write_all_at(b"damage", 100).and_then(|()| file.sync_all()).unwrap();
    assert!(member.conn().cmd("DEBUG DIGEST").text().starts_with("IOERR"));
}

fn is_whole(member: &Member) -> bool {
    member.log().contains("The tier has lost values") && !member.conn().cmd("DEBUG DIGEST").is_error()
}

#[test]
fn a_primary_that_has_lost_a_value_hands_over_and_gets_it_again() {
    let (group, digest) = start_filled();
    let damaged = group.settle();
    lose_value(&group[damaged]);
    wait_until("it has synced", || is_whole(&group[damaged]));
    assert_ne!(group.settle(), damaged);
    assert_eq!(assert_equal(&group), digest);
}

#[test]
fn damaged_replicas_sync_one_after_the_other() {
    let (group, _) = start_filled();
    let primary = group.settle();
    let (mut conn, replicas) = (group[primary].conn(), group.others(primary));
    conn.ok("DEBUG TIER-FAULTS 600000 0 0");
    replicas.iter().for_each(|replica| lose_value(&group[*replica]));
    wait_until("both have synced", || {
        conn.ok("INCR counter");
        replicas.iter().all(|replica| is_whole(&group[*replica]))
    });
}

#[test]
fn a_replica_that_cannot_save_does_not_keep_another_from_syncing() {
    let (group, _) = start_filled();
    let replicas = group.others(group.settle());
    // Either may have the lower ID.
    for (unsaved, damaged) in [(0, 1), (1, 0)].map(|(a, b)| (&group[replicas[a]], &group[replicas[b]])) {
        let path = unsaved.dir().join("dump.rdb");
        _ = std::fs::remove_file(&path);
        std::fs::create_dir(&path).unwrap();
        unsaved.set("save", "3600 1");
        unsaved.conn().cmd("BGSAVE");
        wait_until("the save fails", || unsaved.conn().ok("INFO persistence").text().contains("bgsave_status:err"));
        lose_value(damaged);
        wait_until("it has synced", || is_whole(damaged));
        std::fs::remove_dir(path).unwrap();
        unsaved.set("save", "");
    }
}

#[test]
fn a_primary_whose_tier_fails_or_hangs_hands_over() {
    let (group, _) = start_filled();
    group.set_on_all("group-stall-timeout", "4000");
    for (faults, work) in [("0 0 1", "DEBUG POPULATE 300 more 4000"), ("100000000 0 0", "BGSAVE")] {
        let failing = group.settle();
        let mut conn = group[failing].conn();
        conn.ok(&format!("DEBUG TIER-FAULTS {faults}"));
        let count = conn.ok("INCR counter").int();
        conn.send_raw(format!("{work}\r\n").as_bytes()).unwrap();
        let successor = &group[group.primary_among(&group.others(failing))];
        wait_until("the successor serves", || !successor.conn().cmd("SET probe 1").is_error());
        assert_eq!(successor.conn().ok("INCR counter").int(), count + 1);
        assert_eq!(successor.conn().ok("GET key:0").bytes().len(), 4000);
        group[failing].conn().ok("DEBUG TIER-FAULTS 0 0 0");
    }
}

#[test]
fn a_hand_over_delivers_cold_replies_from_a_slow_disk_and_does_not_wait_for_a_hung_one() {
    let (group, _) = start_filled();
    for (delay_us, is_delivered) in [(200_000, true), (100_000_000, false)] {
        let old = group.settle();
        let (mut conn, mut reader) = (group[old].conn(), group[old].conn());
        wait_for_tier_writes(&mut conn);
        let blocking_reads = info_number(&mut conn, "tier_blocking_reads");
        let hits = info_number(&mut conn, "tier_hits");
        conn.ok(&format!("DEBUG TIER-FAULTS {delay_us} 0 0"));
        reader.send_raw(b"MGET key:0 key:1 key:2 key:3\r\nPING\r\n").unwrap();
        wait_until("the read has run", || info_number(&mut conn, "tier_hits") > hits);
        conn.ok("FAILOVER");
        group.primary_among(&group.others(old));
        let reply = reader.read();
        assert_eq!(reply.is_ok(), is_delivered);
        if let Ok(values) = reply {
            assert!(values.items().iter().all(|value| value.bytes().len() == 4000));
            assert_eq!(reader.read().unwrap().text(), "PONG");
        }
        assert_eq!(info_number(&mut group[old].conn(), "tier_blocking_reads"), blocking_reads);
        group[old].conn().ok("DEBUG TIER-FAULTS 0 0 0");
    }
}
