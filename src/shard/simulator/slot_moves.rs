//! Tests of slot moves while clients block on, watch or track the moved keys.

use super::shards::{BlockHoldingKeys, key, write_both};
use crate::config::Permission;
use crate::shard::simulator::world::{Peer, World};

/// Returns a world of two shards with DEBUG enabled.
fn world() -> World {
    let world = World::new(2);
    allow_debug(&world);
    world
}

fn allow_debug(world: &World) {
    for core in 0..2 {
        world.with(core, |shard, _| {
            let mut config = (*shard.env.config).clone();
            config.enable_debug_command = Permission::Yes;
            shard.set_config(config.into());
        });
    }
}

fn move_to(world: &mut World, mover: Peer, counts: &str) -> String {
    world.send(mover, &format!("DEBUG CORE-SLOTS {counts}"));
    world.settle();
    world.replies(mover)
}

#[test]
fn blocked_and_watching_clients_survive_a_move() {
    let mut world = world();
    let (mover, writer) = (world.connect(1), world.connect(1));
    let (list, other, string) = (key(0, "l"), key(1, "l"), key(0, "s"));
    let waiters = [world.connect(0), world.connect(1), world.connect(0)];
    for waiter in waiters {
        world.send(waiter, &format!("BLPOP {list} {other} 0"));
        world.settle();
    }
    let watchers = [world.connect(0), world.connect(1)];
    for watcher in watchers {
        world.send(watcher, &format!("WATCH {string}"));
    }
    world.send(writer, &format!("SET {string}x v PX 5\nSET {string} v"));
    world.settle();
    world.replies(writer);
    for watcher in watchers {
        world.send(watcher, &format!("UNWATCH\nWATCH {string}"));
    }
    world.settle();
    let data = world.data();
    assert_eq!(move_to(&mut world, mover, "0 16384"), "*2 :0 :16384 ");
    assert_eq!(world.data(), data);
    assert_eq!(
        world.with(0, |shard, _| (
            shard.data.key_count(),
            shard.transactions.waiters().is_empty(),
            shard.transactions.watches().is_empty()
        )),
        (0, true, true)
    );
    // One waiter disconnects while its key is on another shard. The others are served in order.
    world.hang_up(waiters[0]);
    world.settle();
    world.send(writer, &format!("RPUSH {list} a"));
    world.settle();
    assert!(world.replies(waiters[1]).ends_with("$1 a ") && world.replies(waiters[2]).is_empty());
    assert_eq!(move_to(&mut world, mover, "16384 0"), "*2 :16384 :0 ");
    world.replies(watchers[0]);
    world.send(watchers[0], &format!("MULTI\nSET {string} mine\nEXEC"));
    world.settle();
    assert!(world.replies(watchers[0]).ends_with("*1 +OK "), "nothing has changed");
    world.send(watchers[1], &format!("MULTI\nSET {string} late\nEXEC"));
    world.settle();
    assert!(world.replies(watchers[1]).ends_with("*-1 "), "it has changed");
    world.send(writer, &format!("RPUSH {other} b"));
    world.settle();
    assert!(world.replies(waiters[2]).ends_with("$1 b "));
    world.now_ms += 10;
    world.expire(0);
    assert_eq!(world.data().len(), 1);
    world.assert_idle(&[mover, writer, waiters[1], waiters[2]]);
    (0..2).for_each(|core| {
        world.with(core, |shard, _| {
            assert!(shard.transactions.waiters().is_empty() && shard.transactions.watches().is_empty())
        })
    });
}

#[test]
fn a_tracking_client_gets_invalidations_after_a_move() {
    let mut world = world();
    let (mover, reader, writer) = (world.connect(0), world.connect(0), world.connect(1));
    let read = key(0, "k");
    world.send(reader, &format!("HELLO 3\nCLIENT TRACKING ON\nGET {read}"));
    assert_eq!(move_to(&mut world, mover, "0 16384"), "*2 :0 :16384 ");
    world.replies(reader);
    world.send(writer, &format!("SET {read} v"));
    world.settle();
    assert!(world.replies(reader).contains("invalidate"));
}

/// Work in flight cannot finish because clients are paused. The move times out, commands resume, and the slots stay.
#[test]
fn a_move_gives_up_in_time() {
    let BlockHoldingKeys { mut world, keys: [here, there], .. } = BlockHoldingKeys::by(write_both);
    allow_debug(&world);
    let (mover, writer, reader) = (world.connect(0), world.connect(1), world.connect(1));
    world.send(writer, &format!("MSET {here} late {there} late"));
    (0..2).for_each(|core| {
        world.with(core, |shard, _| shard.hold_writes(crate::shard::WritePauseReason::Failover, true))
    });
    assert!(move_to(&mut world, mover, "0 16384").starts_with("-BUSY"));
    world.send(reader, &format!("GET {here}"));
    world.settle();
    assert_eq!(world.replies(reader), "$5 block ");
    (0..2).for_each(|core| {
        world.with(core, |shard, _| shard.hold_writes(crate::shard::WritePauseReason::Failover, false))
    });
    assert_eq!(move_to(&mut world, mover, "0 16384"), "*2 :0 :16384 ");
    assert_eq!(world.replies(writer), "+OK ");
    assert!(move_to(&mut world, mover, "16384").starts_with("-ERR"));
    world.send(mover, "MULTI\nDEBUG CORE-SLOTS 16384 0\nEXEC");
    world.settle();
    assert!(world.replies(mover).contains("-ERR slots cannot move in a transaction"));
    world.assert_idle(&[mover, writer, reader]);
}
