//! The primary's side of a repair, with replicas that misbehave.

use super::*;

const EMPTY_LIST: &[u8] = b"REPLCONF repair-end 0\r\n";

/// Returns a node that was promoted at offset 7, and has been asked to continue from a later one.
fn asked_for_repair() -> World {
    let mut world = World::new(Settings { repairs: true, diskless_delay_s: 0, ..Settings::default() });
    world.deliver(Event::NewHistory { id: "b".repeat(40), offset: 7 });
    world.deliver(Event::Promoted);
    world.write(0, &["DEL", "early"]);
    let capabilities = ReplicaCapabilities { frames: true, repair_ancestors: Some(Vec::new()), ..capabilities() };
    world.join_as(1, capabilities, &["PSYNC", &"b".repeat(40), "100"]);
    assert_eq!(world.take_text(1), "+DIVERGED 7\r\n");
    world
}

#[test]
fn a_repair_names_the_writes_up_to_its_cut_and_shares_no_snapshot() {
    let mut world = asked_for_repair();
    world.bring_replica_online(2);
    assert_eq!(world.take_text(1), "");
    world.receive(1, EMPTY_LIST);
    assert_eq!(world.snapshots.last(), Some(&(2, SnapshotFormat::Selection)));
    world.write(0, &["DEL", "late"]);
    world.cut();
    let sent = world.take_text(1);
    assert!(sent.starts_with("+REPAIR ") && sent.contains("early") && sent.contains("late"), "{sent}");
}

#[test]
fn a_damaged_or_missing_list_leads_to_a_full_sync() {
    for input in ["repair-end no", "repair-end 1", "repair-keys x", "repair-keys xxx"] {
        let mut world = asked_for_repair();
        world.receive(1, format!("REPLCONF {input}\r\n").as_bytes());
        world.receive(1, EMPTY_LIST);
        world.cut();
        assert!(world.take_text(1).starts_with("+FULLRESYNC"), "{input}");
        let Counters { sync_full, sync_repair, sync_repair_err, .. } = world.machine.counters();
        assert_eq!((sync_full, sync_repair, sync_repair_err), (1, 0, 1));
    }
}

#[test]
fn a_silent_replica_or_a_flush_before_the_cut_closes_the_link() {
    let mut world = asked_for_repair();
    world.now_ms += 61_000;
    world.settle();
    assert_eq!(world.closed[&1], Reason::TimedOut);
    let mut world = asked_for_repair();
    world.receive(1, EMPTY_LIST);
    world.write(0, &["FLUSHALL"]);
    assert_eq!((&world.closed[&1], world.aborted.len()), (&Reason::SnapshotFailed, 1));
}
