//! Seeded simulations of whole clusters, using the production state machine and wire format.
//!
//! After every event, `world.rs` checks that no slot has two owners in one epoch. Once the faults of a history end, all
//! nodes must converge. `../README.md` explains how to run more and larger simulations.

mod deployment;
mod empty_restarts;
mod fuzz;
pub(crate) mod fuzz_entries;
mod operations;
mod redis_model;
mod scenarios;
mod world;

use world::World;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

fn cluster_sizes() -> impl Iterator<Item = usize> {
    let largest = env_number("BASALT_CLUSTER_NODES").unwrap_or(30) as usize;
    [6, 30, 100, 300, 1000].into_iter().filter(move |nodes| *nodes <= largest)
}

#[test]
fn random_histories_converge() {
    let seeds = env_number("BASALT_TEST_SEED")
        .map_or(0..env_number("BASALT_CLUSTER_HISTORIES").unwrap_or(20), |seed| seed..seed + 1);
    for seed in seeds {
        assert!(std::panic::catch_unwind(|| history(seed)).is_ok(), "BASALT_TEST_SEED={seed}");
    }
}

fn history(seed: u64) {
    let mut world = World::new(seed, 2000);
    world.announces_names = true;
    world.config.cluster_refused_after = [0, 100][world.rng.below(2)];
    let shards = 3 + world.rng.below(3);
    let nodes = 2 * shards + world.rng.below(shards + 1);
    world.populate(nodes, shards);
    world.loss_percent = [0, 2, 20][world.rng.below(3)];
    world.max_save_ms = [5, 300][world.rng.below(2)];
    for _ in 0..30 {
        inject_fault(&mut world);
        let longest_ms = [10, 300, 5000][world.rng.below(3)];
        let duration_ms = world.rng.below(longest_ms) as u64;
        world.run(duration_ms);
    }
    recover(&mut world);
    assert_eq!(world.machine(0).table.voters().len(), shards);
}

fn inject_fault(world: &mut World) {
    let nodes = world.hosts.len();
    let (host, number) = (world.rng.below(nodes), world.rng.next_u64());
    match world.rng.below(14) {
        0 | 1 => world.kill(host),
        2 | 3 => (0..nodes).for_each(|host| world.start(host)),
        4 => world.update_hosts(|index, host| host.side = (number >> (index % 64) & 1) as usize),
        5 => world.update_hosts(|index, other| other.side = if index == host { 2 } else { other.side }),
        6 => world.hosts[host].is_stalled = true,
        7 | 8 => world.update_hosts(|_, host| (host.side, host.is_stalled) = (0, false)),
        9 => world.reset_links(host),
        10 => drop(world.command(host, ["failover", "failover force"][number as usize % 2])),
        11 => world.set_offset(host, number % 3),
        12 => world.restart_empty(host),
        _ => {
            // Two hosts restart, each with the address of the other.
            let other = number as usize % nodes;
            [host, other].into_iter().for_each(|host| world.kill(host));
            (world.hosts[host].address, world.hosts[other].address) =
                (world.hosts[other].address, world.hosts[host].address);
            [host, other].into_iter().for_each(|host| world.start(host));
        }
    }
}

/// Ends all faults, and returns the time until all nodes agree.
fn recover(world: &mut World) -> u64 {
    world.loss_percent = 0;
    world.update_hosts(|_, host| (host.side, host.is_stalled) = (0, false));
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.converge(100)
}

/// Under packet loss, 5% of the primaries are killed and another 5% are partitioned away.
#[test]
fn clusters_of_all_sizes_survive_many_failures_at_once() {
    for nodes in cluster_sizes().skip(1) {
        let mut world = World::new(1, 15_000);
        world.writes_files = false;
        world.populate(nodes, nodes / 2);
        world.loss_percent = 1;
        let victims = nodes.div_ceil(40);
        (0..victims).for_each(|host| world.kill(host));
        world.update_hosts(|index, host| host.side = usize::from((victims..2 * victims).contains(&index)));
        let replaced_ms = world
            .run_until(10, |world| (0..2 * victims).all(|shard| world.machine(nodes / 2 + shard).myself().is_voter()));
        let agreed_ms = recover(&mut world);
        println!(
            "{nodes} nodes: {} primaries replaced in {replaced_ms} ms; all agree {agreed_ms} ms after their return",
            2 * victims
        );
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Traffic {
    messages: u64,
    bytes: u64,
    /// Bytes including the Ethernet, IP and TCP headers of each segment, but not acknowledgements.
    wire_bytes: u64,
}

impl Traffic {
    fn count(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes as u64;
        self.wire_bytes += (bytes + 66 * bytes.div_ceil(1448)) as u64;
    }
}

#[derive(Default)]
pub(super) struct Measurements {
    /// The traffic of an idle cluster during `idle_ms`.
    idle: Traffic,
    idle_ms: u64,
    /// The time from CLUSTER MEET until a new node and all others know each other.
    join_ms: u64,
    /// The time from kill -9 of a primary until all nodes know its successor.
    failover_ms: u64,
}

fn measure(nodes: usize, timeout_ms: u64) -> Measurements {
    let mut world = World::new(1, timeout_ms);
    world.writes_files = false;
    world.populate(nodes, nodes / 2);
    world.run(timeout_ms / 2);
    world.traffic = Traffic::default();
    world.run(timeout_ms);
    let idle = world.traffic;

    let new = world.add_host();
    world.start(new);
    world.command(new, "meet host-0 6379");
    let join_ms = world
        .run_until(1, |world| world.is_known_to_all_nodes(&world.hosts[new]) && world.machine(new).table.len() > nodes);

    world.kill(0);
    let failover_ms = world.run_until(1, |world| {
        world.machine(nodes / 2).myself().is_voter() && world.is_known_to_all_nodes(&world.hosts[nodes / 2])
    });
    world.converge(100);
    Measurements { idle, idle_ms: timeout_ms, join_ms, failover_ms }
}

#[test]
fn traffic_and_time_to_agree_are_below_those_of_redis() {
    let timeout_ms = 15_000;
    println!("| nodes | | messages/s | bytes/s | with TCP/IP headers | join, ms | failover, ms |");
    for nodes in cluster_sizes() {
        let both = [
            ("Basalt", measure(nodes, timeout_ms)),
            ("Redis (model)", redis_model::measure(nodes, timeout_ms, if nodes > 100 { 1 } else { 10 })),
        ];
        let [ours, theirs] = both.map(|(name, Measurements { idle, idle_ms, join_ms, failover_ms })| {
            let [messages, bytes, wire] = [idle.messages, idle.bytes, idle.wire_bytes]
                .map(|sum| sum as f64 * 1000.0 / idle_ms as f64 / nodes as f64);
            println!("| {nodes} | {name} | {messages:.1} | {bytes:.0} | {wire:.0} | {join_ms} | {failover_ms} |");
            (wire, join_ms, failover_ms)
        });
        assert!(2.0 * ours.0 < theirs.0 && ours.1 < theirs.1 && ours.2 < theirs.2);
    }
}
