//! Tests of subscriptions, `BCAST` prefixes and flushes that overlap with a shard's revival or retirement.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use super::world::{Peer, World};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::config::KeyspaceEvents;
use crate::keyspace::Rng;
use crate::pubsub::Kind;
use crate::shard::rebalance::coordinator::slot_moves::{
    MoveUrgency, move_slots, retire_unused_shards, set_active_shards,
};
use crate::slots::SlotMap;

const SHARDS: usize = 4;
/// The shards that own the slots and serve the clients. The others come and go.
const BUSY_SHARDS: usize = 2;
const CHANNELS: [&str; 3] = ["a", "b", "c"];

fn world() -> World {
    let mut world = World::new(SHARDS);
    let core = world.cores[0].clone();
    world.cores[0].tasks.spawn(async move {
        let slots = SlotMap::even_over(BUSY_SHARDS, SHARDS);
        move_slots(&core, &slots, MoveUrgency::Required).await.expect("nothing is in flight");
    });
    world.settle();
    world
}

/// Starts changing the number of active shards as the balancer does. The result is true until that has ended.
fn set_active(world: &World, active: usize) -> Rc<Cell<bool>> {
    let (core, is_running) = (world.cores[0].clone(), Rc::new(Cell::new(true)));
    let flag = is_running.clone();
    world.cores[0].tasks.spawn(async move {
        set_active_shards(&core, active).await;
        retire_unused_shards(&core).await;
        flag.set(false);
    });
    is_running
}

fn live(world: &World, core: usize) -> Vec<usize> {
    world.with(core, |shard, _| shard.env.live.to_vec())
}

/// Returns the subscribers of `channel` on shard `owner`, as shard `core` counts them.
fn counted(world: &World, core: usize, owner: usize, channel: &str) -> u32 {
    let mut count = 0;
    world.with(core, |shard, _| {
        shard.pubsub.receive_announcements(&shard.env);
        let registry = shard.pubsub.registry();
        registry.for_each_match(Kind::Channel, channel.as_bytes(), |_, topic| count += topic.reach.on(owner));
    });
    count
}

/// Returns the number of shard `owner`'s clients that subscribe to `channel`.
fn held(world: &World, owner: usize, channel: &str) -> u32 {
    world.with(owner, |shard, _| {
        let names = |socket| shard.pubsub.registry().subscriptions(Kind::Channel, socket);
        let all = shard.clients.iter().flat_map(|connection| names(connection.client.socket));
        all.filter(|name| **name == *channel.as_bytes()).count() as u32
    })
}

fn random_commands(rng: &mut Rng) -> String {
    let [first, second] = [(); 2].map(|()| CHANNELS[rng.below(CHANNELS.len())]);
    match rng.below(10) {
        0..=2 => format!("SUBSCRIBE {first}\nSUBSCRIBE {second} {first}"),
        3 => format!("MULTI\nSUBSCRIBE {first}\nEXEC"),
        4 | 5 => format!("UNSUBSCRIBE {first}"),
        6 => format!("CLIENT TRACKING ON BCAST PREFIX {first}"),
        7 => "CLIENT TRACKING OFF".into(),
        8 => "FLUSHDB ASYNC".into(),
        _ => "RESET\nHELLO 3".into(),
    }
}

fn connect(world: &World, rng: &mut Rng) -> Peer {
    let peer = world.connect(rng.below(BUSY_SHARDS));
    world.send(peer, "HELLO 3");
    peer
}

#[test]
fn an_active_shard_counts_every_confirmed_subscription() {
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 100) {
        let (_seed, mut rng, mut world) = (Seed(seed, Disconnects::Random), Rng::new(seed), world());
        let mut peers = [(); 4].map(|()| connect(&world, &mut rng));
        let mut is_changing = set_active(&world, BUSY_SHARDS);
        for _ in 0..3000 {
            let (core, client) = (rng.below(SHARDS), rng.below(peers.len()));
            match rng.below(40) {
                0 => world.hang_up(std::mem::replace(&mut peers[client], connect(&world, &mut rng))),
                1..=4 if world.answer(peers[client]).is_some() => world.send(peers[client], &random_commands(&mut rng)),
                5..=8 if !is_changing.get() => is_changing = set_active(&world, BUSY_SHARDS + rng.below(3)),
                9..=20 => _ = world.run_tasks(core),
                _ => _ = world.tick(core, || rng.below(3)),
            }
            for core in 0..world.with(0, |shard, _| shard.env.shared.active_shards()) {
                for (owner, channel) in (0..BUSY_SHARDS).flat_map(|owner| CHANNELS.map(|channel| (owner, channel))) {
                    assert_eq!(counted(&world, core, owner, channel), held(&world, owner, channel));
                }
            }
        }
        world.settle();
        world.assert_idle(&peers);
        let prefixes = |core| world.with(core, |shard, _| shard.tracking.prefix_count());
        for core in 0..SHARDS {
            assert_eq!(live(&world, core), live(&world, 0));
            let is_live = live(&world, 0).contains(&core);
            assert_eq!(prefixes(core), if is_live { prefixes(0) } else { 0 });
            for (owner, channel) in (0..BUSY_SHARDS).flat_map(|owner| CHANNELS.map(|channel| (owner, channel))) {
                assert_eq!(counted(&world, core, owner, channel), held(&world, owner, channel));
            }
        }
    }
}

#[test]
fn a_client_keeps_only_its_own_shard_live() {
    let mut world = world();
    let (subscriber, publisher) = (world.connect(3), world.connect(0));
    set_active(&world, BUSY_SHARDS);
    world.settle();
    assert_eq!(live(&world, 0), [0, 1, 3]);
    world.send(subscriber, "SUBSCRIBE a");
    world.settle();
    world.send(publisher, "PUBLISH a text\nSET k v\nRANDOMKEY");
    world.settle();
    assert_eq!(world.replies(publisher), ":1 +OK $1 k ");
    world.hang_up(subscriber);
    set_active(&world, BUSY_SHARDS);
    world.settle();
    assert_eq!(live(&world, 0), [0, 1]);
}

/// Returns a node whose subscriptions always wait for a round trip.
fn world_with_keyspace_events() -> World {
    let world = World::new(2);
    for core in 0..2 {
        let events = KeyspaceEvents::parse("KA").expect("valid letters");
        world.with(core, |shard, _| {
            Arc::make_mut(&mut shard.env.config).notify_keyspace_events = events;
            shard.follow_config_and_role();
        });
    }
    world
}

#[test]
fn replies_keep_their_order_around_pipelined_subscriptions() {
    let mut world = world_with_keyspace_events();
    let client = world.connect(0);
    world.send(client, "SUBSCRIBE a\nNOSUCH\nPSUBSCRIBE b*\nSUBSCRIBE a\nGET k\nUNSUBSCRIBE a");
    assert_eq!(world.replies(client), "");
    world.settle();
    let replies = world.replies(client);
    let mut rest = replies.as_str();
    for part in
        ["subscribe $1 a :1", "-ERR unknown", "b* :2", "a :2", "-ERR Can't execute 'get'", "unsubscribe $1 a :1"]
    {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part} in {replies}")).1;
    }
}

#[test]
fn a_permission_lost_before_the_confirmation_ends_the_client() {
    let mut world = world_with_keyspace_events();
    let (admin, client) = (world.connect(0), world.connect(0));
    world.send(admin, "ACL SETUSER u on nopass +@all &a");
    world.settle();
    world.send(client, "AUTH u any\nSUBSCRIBE a");
    world.send(admin, "ACL SETUSER u resetchannels");
    // Only this shard runs, so it applies the change while the subscription waits for the other.
    for _ in 0..5 {
        world.run_tasks(0);
        world.tick(0, || usize::MAX);
    }
    world.settle();
    world.send(admin, "PUBLISH a secret");
    world.settle();
    let replies = world.replies(client);
    assert!(!replies.contains("secret") && !replies.contains("NOPERM"), "{replies}");
}
