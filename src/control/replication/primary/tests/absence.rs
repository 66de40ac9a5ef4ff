//! The stream that is kept for replicas that are away.

use super::super::absence::{MAX_RESERVATIONS, PROMOTION_RESERVATION_MS};
use super::*;
use crate::base::transit::Headroom;

const MIB: usize = 1 << 20;

fn growing() -> Settings {
    let output_limit = OutputLimit { hard_bytes: 2 << 20, soft_bytes: 0, soft_seconds: 0 };
    Settings { backlog_grows: true, diskless_delay_s: 0, output_limit, ..Settings::default() }
}

impl World {
    fn write_mib(&mut self, count: usize) {
        (0..count * 16).for_each(|_| self.write(0, &["SET", "k", &"v".repeat(MIB / 16)]));
    }

    fn review(&mut self, data_mib: usize, headroom_mib: usize, used_mib: usize) {
        let mut headroom = Headroom::default();
        (headroom.bytes, headroom.used_bytes) = (headroom_mib * MIB, used_mib * MIB);
        self.machine.review_reservations(data_mib * MIB, headroom, self.now_ms);
        self.settle();
    }

    fn kept_mib(&self) -> usize {
        self.machine.backlog_status().expect("a backlog").length as usize / MIB
    }
}

/// Returns a primary whose replica has acknowledged nothing of 3 MiB that were sent, and has been away for 3 more.
fn after_absence(settings: Settings) -> World {
    let mut world = World::new(settings);
    world.review(100, 100, 0);
    world.bring_replica_online(1);
    world.write_mib(3);
    world.deliver(Event::Closed { link: 1 });
    world.write_mib(3);
    world.review(100, 100, 0);
    world
}

#[test]
fn a_replica_resumes_from_its_acknowledgement_without_meeting_a_limit() {
    let mut world = after_absence(growing());
    world.stall(2);
    world.join_as(2, capabilities(), &["PSYNC", &world.id(), "1"]);
    assert!(world.take_text(2).starts_with("+CONTINUE"));
    world.write_mib(1);
    world.machine.update_room(2 << 20, world.now_ms);
    assert!(world.closed.is_empty() && !world.machine.holds_writers());
    world.write_mib(1);
    assert_eq!(world.closed[&2], Reason::OutputLimit, "further lag counts");
}

#[test]
fn the_backlog_shrinks_when_the_replica_is_back() {
    let mut world = after_absence(growing());
    world.advance_time(100);
    world.join_as(2, capabilities(), &["PSYNC", &world.id(), "1"]);
    world.ack(2, world.offset());
    world.review(100, 100, 0);
    assert_eq!(world.kept_mib(), 1);
}

#[test]
fn the_stream_is_kept_for_a_silent_replica_that_has_never_acknowledged() {
    let mut world = World::new(growing());
    world.bring_replica_online(1);
    world.write_mib(20);
    world.review(10, 100, 0);
    world.now_ms += 2000;
    world.write_mib(5);
    assert_eq!(world.kept_mib(), 6);
}

#[test]
fn a_full_sync_ends_the_reservation() {
    let mut world = after_absence(growing());
    world.join(2);
    world.review(100, 100, 0);
    assert_eq!(world.kept_mib(), 1);
}

#[test]
fn each_limit_ends_a_reservation() {
    assert_eq!(after_absence(Settings { backlog_grows: false, ..growing() }).kept_mib(), 1);
    let cases = [(6, 12, 8, 3600, 6), (4, 12, 8, 0, 1), (6, 8, 0, 0, 1), (6, 12, 10, 0, 1), (6, 12, 8, 3601, 1)];
    for (data_mib, headroom_mib, used_mib, seconds, kept_mib) in cases {
        let mut world = after_absence(growing());
        world.now_ms += seconds * 1000;
        world.review(data_mib, headroom_mib, used_mib);
        assert_eq!(world.kept_mib(), kept_mib, "{data_mib} {headroom_mib} {used_mib} {seconds}");
    }
}

#[test]
fn a_promoted_node_keeps_its_stream_for_a_while() {
    let mut world = World::new(growing());
    world.deliver(Event::Demoted { number: 0 });
    world.deliver(Event::NewHistory { id: "b".repeat(40), offset: 7 });
    world.deliver(Event::Promoted);
    world.write_mib(3);
    for kept_mib in [3, 1] {
        world.now_ms += PROMOTION_RESERVATION_MS;
        world.review(100, 100, 0);
        assert_eq!(world.kept_mib(), kept_mib);
    }
}

#[test]
fn the_number_of_reservations_is_limited() {
    for (others, kept_mib) in [(MAX_RESERVATIONS - 1, 3), (MAX_RESERVATIONS, 1)] {
        let mut world = World::new(growing());
        world.review(100, 100, 0);
        world.bring_replica_online(1);
        world.write_mib(3);
        for link in 2..others as u64 + 2 {
            let capabilities = ReplicaCapabilities { listening_port: link as u16, ..capabilities() };
            world.join_as(link, capabilities, &["PSYNC", &world.id(), &(world.offset() + 1).to_string()]);
            world.ack(link, world.offset());
            world.deliver(Event::Closed { link });
        }
        world.deliver(Event::Closed { link: 1 });
        assert_eq!(world.kept_mib(), kept_mib);
    }
}
