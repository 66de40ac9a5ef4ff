//! Directed histories with members that are up, but cannot do their job. Each rule for them is shown to be needed.

use super::address;
use super::data_plane::{DataPlane, Packet};
use super::disk::Persistence;
use super::scenarios::settled;
use super::world::World;
use crate::group::{CHECK_INTERVAL_MS, HAND_OVER_MS, Message, Rule};

const STALL_MS: u64 = 2000;
const FOREVER_MS: u64 = 1 << 40;
/// The time from a trouble to the next acknowledged write.
const FAILOVER_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    FullDisk,
    HungDisk,
    HungShards,
    RefusedLinks,
}

const FAULTS: [Fault; 4] = [Fault::FullDisk, Fault::HungDisk, Fault::HungShards, Fault::RefusedLinks];

fn group(seed: u64, persistence: Persistence, omitted: Option<Rule>) -> World {
    let mut world = World::new(seed, 3, persistence);
    world.omit(omitted);
    world.hosts.iter_mut().for_each(|host| host.settings.stall_timeout_ms = STALL_MS);
    let mut world = settled(world);
    world.run_for(100);
    world
}

impl World {
    fn plane(&mut self, host: usize) -> &mut DataPlane {
        &mut self.hosts[host].process.as_mut().expect("a process").plane
    }

    fn impair(&mut self, host: usize, fault: Fault) {
        self.note(format!("{host}: {fault:?}"));
        let times = self.env.now_ms..FOREVER_MS;
        match fault {
            Fault::FullDisk => self.hosts[host].disk.is_full = true,
            Fault::HungDisk => self.plane(host).hung_disk = times,
            Fault::HungShards => self.plane(host).hung_shards = times,
            Fault::RefusedLinks => {
                self.env.refuses_links[host] = true;
                self.hosts[host].process.as_mut().expect("a process").plane.close_links(&mut self.env);
            }
        }
    }
}

#[test]
fn a_primary_that_cannot_serve_is_replaced_only_if_it_resigns() {
    for fault in FAULTS {
        for (seed, omitted) in [(1, None), (2, None), (3, None), (1, Some(Rule::Resignation))] {
            let mut world = group(seed, Persistence::Always, omitted);
            world.impair(world.roles()[0], fault);
            world.run_for(if fault == Fault::FullDisk { 0 } else { STALL_MS * 9 / 10 });
            world.check(world.env.oracle.epochs() == 1);
            let writes = world.writes_within(FAILOVER_MS);
            world.check(writes == omitted.is_none() && world.env.oracle.epochs() <= 2);
        }
    }
}

#[test]
fn an_impaired_replica_is_named_and_delays_no_write() {
    for fault in FAULTS {
        let mut world = group(1, Persistence::Always, None);
        let [primary, replica, _] = world.roles();
        world.check(world.machine(primary).status().is_redundant);
        world.impair(replica, fault);
        let is_named = world.run_until(CHECK_INTERVAL_MS + STALL_MS, |world| {
            assert!(world.env.now_ms < world.env.oracle.acknowledged_ms + 500, "{}", world.report());
            let status = world.machine(primary).status();
            status.problem.contains(address(replica)) && !status.is_redundant
        });
        world.check(is_named && world.env.oracle.epochs() == 1);
    }
}

#[test]
fn a_fault_of_all_members_causes_no_failover() {
    for fault in FAULTS {
        let mut world = group(1, Persistence::Always, None);
        let [primary, ..] = world.roles();
        (0..3).for_each(|host| world.impair(host, fault));
        world.check_calm(STALL_MS + HAND_OVER_MS + FAILOVER_MS);
        world.check(world.env.oracle.epochs() == 1 && world.machine(primary).status().state.name() != "ok");
    }
}

#[test]
fn without_the_check_a_hand_over_to_an_impaired_member_stops_writes() {
    for fault in FAULTS {
        for omitted in [None, Some(Rule::Check)] {
            let mut world = group(1, Persistence::Nothing, omitted);
            let [primary, heir, _] = world.roles();
            world.impair(heir, fault);
            world
                .command(primary, "FAILOVER", |machine| machine.fail_over(Some(address(heir)), None))
                .expect("an heir");
            let pauses = world.run_until(HAND_OVER_MS, |world| world.machine(primary).orders.pauses_writes);
            world.check(pauses == omitted.is_some());
        }
    }
}

#[test]
fn a_requested_hand_over_that_cannot_drain_ends_in_an_election() {
    for fault in [Fault::HungDisk, Fault::HungShards] {
        let mut world = group(1, Persistence::Always, Some(Rule::Resignation));
        let [primary, other, _] = world.roles();
        world.impair(primary, fault);
        world.run_for(200);
        world.command(other, "SENTINEL FAILOVER", |machine| machine.ask_for_hand_over()).expect("a successor");
        world.run_for(500);
        // Replicas that receive nothing connect again.
        world.hosts[primary].process.as_mut().expect("a process").plane.close_links(&mut world.env);
        let writes = world.writes_within(HAND_OVER_MS + FAILOVER_MS);
        world.check(writes);
    }
}

#[test]
fn without_the_backoff_a_slow_command_causes_a_series_of_failovers() {
    for (omitted, failovers) in [(None, 1), (Some(Rule::Backoff), 4)] {
        let mut world = group(1, Persistence::Nothing, omitted);
        for _ in 0..4 {
            let ([primary, ..], now_ms) = (world.roles(), world.env.now_ms);
            world.plane(primary).hung_shards = now_ms..now_ms + STALL_MS * 3 / 2;
            world.run_for(2 * STALL_MS);
            world.assert_settles();
        }
        world.check(world.env.oracle.epochs() == 1 + failovers);
    }
}

#[test]
fn without_the_lag_rule_a_member_that_is_far_behind_counts_as_caught_up() {
    for omitted in [None, Some(Rule::SmallLag)] {
        let mut world = group(1, Persistence::Nothing, omitted);
        let [_, replica, _] = world.roles();
        world.impair(replica, Fault::HungShards);
        world.run_for(3 * STALL_MS);
        world.check(world.machine(replica).status().is_caught_up == omitted.is_some());
    }
}

#[test]
fn a_beacon_without_health_is_that_of_a_healthy_member() {
    let world = group(1, Persistence::Nothing, None);
    let mut state = Box::new(world.machine(0).beacon.clone());
    state.health = Default::default();
    state.takes_sessions = false;
    let message = Message::Beacon { sent_ms: 1, echo: None, state };
    let line = message.encode();
    // Earlier versions end before the users' digest, `takes_sessions`, the profile and the request, or the health.
    for later_fields in ["0 \n", "0 0 \n", "0 0 0 0 \n", "0 0 0 0 0 0 0 ' 0 0 0 0 \n"] {
        assert_eq!(Message::decode(line.strip_suffix(later_fields).expect("empty fields")).as_ref(), Some(&message));
    }
}

#[test]
fn a_primary_that_exits_hands_over_although_the_third_member_hangs() {
    let mut world = group(1, Persistence::Nothing, None);
    let [primary, heir, third] = world.roles();
    world.hosts[third].process.as_mut().expect("a process").machine.settings.stall_timeout_ms = FOREVER_MS;
    world.impair(third, Fault::HungShards);
    world.terminate(primary);
    world.await_that(|world| world.primary() == Some(heir));
}

#[test]
fn with_durability_async_a_primary_in_trouble_passes_on_its_writes_first() {
    let mut world = World::new(1, 3, Persistence::EverySecond);
    world.env.oracle.is_async = true;
    world.hosts.iter_mut().for_each(|host| host.settings.is_async = true);
    let mut world = settled(world);
    let [primary, a, b] = world.roles();
    // A packet that no link expects holds back the stream after it.
    for replica in [a, b] {
        let late = (world.env.now_ms + 2000, 0, Packet::Closed);
        world.env.network.path(primary, replica).packets.push_back(late);
    }
    world.run_for(300);
    world.impair(primary, Fault::FullDisk);
    let written = world.machine(primary).position();
    world.await_that(|world| world.primary().is_some_and(|new| new != primary));
    world.check(world.record().and_then(|record| record.primary).map(|heir| heir.position) >= written);
}

#[test]
fn a_group_is_impaired_only_if_its_faults_stop_writes() {
    for (persistence, state) in [(Persistence::Always, "impaired"), (Persistence::Nothing, "ok")] {
        for first in [0, 1] {
            let mut world = group(1, persistence, None);
            let roles = world.roles();
            roles[first..].iter().for_each(|host| world.impair(*host, Fault::HungDisk));
            world.run_for(CHECK_INTERVAL_MS + 2 * STALL_MS);
            let mut statuses = world.machines().map(|machine| machine.status());
            world.check(statuses.all(|status| status.state.name() == state && status.problem.contains("hangs")));
        }
    }
}
