//! Moves of slots between groups, with a fault or a command at a chosen stage. No key may be lost or revived.

use super::scene::{MOVING, Scene, Stage};
use crate::common::contents::Contents;
use crate::common::{Conn, Rng, data_bytes, info_number, skip, slot_of, wait_until};
use crate::group::operation::{crash_primary, make_primary};
use crate::group::support::{DURABLE, Member, Route, poll};
use std::time::Duration;

const SHARDS: [(&str, &str); 2] = [("shards", "2"), ("shards-balance", "no")];

#[test]
fn a_failover_of_the_source_aborts_a_transfer_only_before_given() {
    let mut scene = Scene::start(&[]);
    for stage in Stage::ALL {
        scene.reach(stage);
        crash_primary(&mut scene.cluster[scene.source]);
        if stage == Stage::Owned {
            scene.assert_refused(scene.source, &format!("GET {}", scene.moving_key()), "TRYAGAIN");
        }
        assert_eq!(scene.finish(), stage >= Stage::Given);
    }
}

#[test]
fn a_failover_of_the_target_aborts_a_transfer_only_before_prepared() {
    let mut scene = Scene::start(&SHARDS);
    for stage in [Stage::Copy, Stage::Closed, Stage::Given, Stage::Owned] {
        scene.reach(stage);
        crash_primary(&mut scene.cluster[scene.target]);
        assert_eq!(scene.finish(), stage >= Stage::Given);
    }
    // The new primary leaves the decision to the source.
    scene.reach(Stage::Prepared);
    scene.ok(scene.source, "CLUSTER GROUPS CANCEL");
    crash_primary(&mut scene.cluster[scene.target]);
    assert_eq!(scene.cluster.field(scene.target, "transfer"), "prepared");
    scene.assert_aborted("cancelled");
}

#[test]
fn a_full_sync_keeps_the_prepared_keys_and_hides_them() {
    let mut scene = Scene::start(&[]);
    scene.reach(Stage::Given);
    let group = &mut scene.cluster[scene.target];
    let member = group.others(group.primary())[0];
    group[member].kill();
    group[member].wipe();
    group[member].start();
    make_primary(group, member);
    let key = scene.moving_key();
    assert_eq!(scene.ok(scene.target, &format!("KEYS {key}")).items(), []);
    assert!(scene.cluster.conn(scene.target).cmd(&format!("GET {key}")).is_error());
    assert!(scene.finish());
}

#[test]
fn a_source_hides_the_keys_once_it_redirects() {
    let mut scene = Scene::start(&SHARDS);
    scene.reach(Stage::Purging);
    let key = scene.moving_key();
    for member in 0..3 {
        let mut conn = scene.cluster[scene.source][member].conn();
        conn.ok("READONLY");
        let target = &scene.primary(scene.target).address;
        wait_until("the member redirects", || conn.cmd(&format!("GET {key}")).text().ends_with(target));
        assert_eq!(conn.ok(&format!("KEYS {key}")).items(), []);
        assert_eq!(conn.ok(&format!("CLUSTER COUNTKEYSINSLOT {}", slot_of(key.as_bytes()))).int(), 0);
    }
    assert!(scene.finish());
}

#[test]
fn the_cluster_resumes_after_all_nodes_are_killed_at_any_stage() {
    let mut scene = Scene::start(&DURABLE);
    for stage in Stage::ALL {
        scene.reach(stage);
        scene.kill_all();
        scene.cluster[0].network().heal();
        scene.on_members(&[0, 1], Member::start);
        assert_eq!(scene.finish(), stage >= Stage::Given);
    }
}

#[test]
fn a_stuck_transfer_delays_only_its_slots_and_is_called_off() {
    let mut scene = Scene::start(&[]);
    scene.reach(Stage::Closed);
    let mut waiting = scene.cluster.conn(scene.source);
    waiting.send(&["SET", &scene.moving_key(), "refused"]).unwrap();
    (0..2).for_each(|group| _ = scene.ok(group, &format!("INCR {}", scene.staying_key(group))));
    assert!(waiting.read().unwrap().text().starts_with("TRYAGAIN"));
    scene.primary(scene.source).set("cluster-manual-failover-timeout", "100");
    scene.wait_for(scene.source, "none");
    scene.assert_aborted("not committed in time");
}

#[test]
fn each_group_gives_up_on_a_silent_peer() {
    let mut scene = Scene::start(&[]);
    scene.reach(Stage::Closed);
    (0..2).for_each(|group| scene.set_routes_from(group, Route::Blackholed));
    (0..2).for_each(|group| scene.wait_for(group, "none"));
    scene.ok(scene.source, &format!("GET {}", scene.moving_key()));
    scene.assert_aborted("The other group is down");
}

#[test]
fn cancel_works_until_the_group_has_promised() {
    let mut scene = Scene::start(&[]);
    for (stage, group) in [(Stage::Copy, 0), (Stage::Copy, 1), (Stage::Closed, 0), (Stage::Closed, 1)] {
        scene.reach(stage);
        scene.ok(group, "CLUSTER GROUPS CANCEL");
        scene.assert_aborted("cancelled");
    }
    scene.reach(Stage::Given);
    (0..2).for_each(|group| scene.assert_refused(group, "CLUSTER GROUPS CANCEL", "no longer"));
    assert!(scene.finish());
}

fn flush_all(scene: &mut Scene, group: usize) {
    let slots = scene.cluster.owned_slots(group);
    scene.ok(group, "FLUSHALL");
    scene.expect_empty(|slot| slots.contains(&slot));
}

fn flush_slot(scene: &mut Scene, group: usize) {
    let flushed = slot_of(scene.moving_key().as_bytes());
    let is_owner = scene.cluster.owned_slots(group).contains(&flushed);
    scene.ok(group, &format!("CLUSTER FLUSHSLOT {flushed}"));
    scene.expect_empty(|slot| is_owner && slot == flushed);
}

#[test]
fn a_flush_deletes_exactly_the_keys_that_its_group_owns() {
    let mut scene = Scene::start(&SHARDS);
    for (flush, aborts_export) in [(flush_all as fn(&mut Scene, usize), true), (flush_slot as _, false)] {
        for stage in [Stage::Copy, Stage::Closed, Stage::Owned, Stage::Purging] {
            let target = scene.target;
            scene.reach(stage);
            flush(&mut scene, target);
            assert_eq!(scene.finish(), stage >= Stage::Owned);
        }
        let source = scene.source;
        scene.reach(Stage::Copy);
        flush(&mut scene, source);
        assert_eq!(scene.finish(), !aborts_export);
    }
    // This flush waits for the same pause as the purge.
    scene.reach(Stage::Purging);
    let (mut conn, slots) = (scene.cluster.conn(scene.source), scene.cluster.owned_slots(scene.source));
    conn.send(&["FLUSHALL"]).unwrap();
    scene.release();
    assert_eq!(conn.read().unwrap().text(), "OK");
    scene.expect_empty(|slot| slots.contains(&slot));
    assert!(scene.finish());
}

#[test]
fn a_flush_is_refused_while_the_owner_is_undecided() {
    let mut scene = Scene::start(&SHARDS);
    for stage in [Stage::Closed, Stage::Given] {
        scene.reach(stage);
        let slot = slot_of(scene.moving_key().as_bytes());
        for group in [scene.source].into_iter().chain((stage == Stage::Given).then_some(scene.target)) {
            for line in
                ["FLUSHALL", "FLUSHDB ASYNC", &format!("CLUSTER FLUSHSLOT {slot}"), "EVAL redis.call('FLUSHALL') 0"]
            {
                scene.assert_refused(group, line, "undecided");
            }
        }
        assert!(scene.finish());
    }
}

/// Stores `count` values of 100 KB under the hash tag `tag`.
fn fill(scene: &Scene, group: usize, tag: &str, count: usize) {
    let (mut conn, value) = (scene.cluster.conn(group), Rng::new(1).bytes(100_000));
    for number in 0..count {
        let key = format!("{{{tag}}}{number}");
        assert_eq!(conn.argv(&[b"SET", key.as_bytes(), &value, b"EX", b"1000"]).text(), "OK");
    }
}

#[test]
fn a_target_at_maxmemory_gets_all_keys_or_none() {
    let mut scene = Scene::start(&[]);
    let count = format!("CLUSTER COUNTKEYSINSLOT {}", slot_of(b"b"));
    let empty = data_bytes(&mut scene.cluster.conn(1));
    scene.write();
    fill(&scene, 0, "b", 60);
    // Only in the last case does the eviction of the target's own keys make enough room.
    for (policy, own, moves) in [("noeviction", 10, false), ("volatile-lru", 10, false), ("volatile-lru", 100, true)] {
        scene.primary(1).set("maxmemory", "0");
        fill(&scene, 1, &scene.staying_key(1), own);
        scene.primary(1).set("maxmemory-policy", policy);
        scene.primary(1).set("maxmemory", &(empty + (own as u64 + 20) * 100_000).to_string());
        if moves {
            // Otherwise the target could evict these keys once it owns them.
            scene.cluster.conn(0).argv(&[
                "EVAL",
                "for n = 0, 59 do redis.call('PERSIST', KEYS[1] .. n) end",
                "1",
                "{b}",
            ]);
            scene.cluster.begin_move(0, 1, MOVING);
            assert!(scene.finish());
        } else {
            scene.cluster.begin_move(0, 1, MOVING);
            scene.assert_aborted("OOM");
        }
        assert_eq!(scene.ok(scene.source, &count).int(), 60);
    }
}

#[test]
fn a_full_disk_loses_nothing() {
    let mut scene = Scene::start(&DURABLE);
    for (stage, is_source) in [(Stage::Copy, false), (Stage::Closed, true), (Stage::Given, false)] {
        scene.reach(stage);
        let group = if is_source { scene.source } else { scene.target };
        scene.on_members(&[group], |member| member.set_disk_full(true));
        scene.release();
        let full = &scene.cluster[group];
        wait_until("a member reports its disk", || {
            full.current()
                .into_iter()
                .any(|member| full[member].info().text("group_problem").contains("File too large"))
        });
        scene.ok(1 - group, &format!("INCR {}", scene.staying_key(1 - group)));
        scene.on_members(&[group], |member| member.set_disk_full(false));
        assert!(scene.finish() || stage < Stage::Given);
    }
}

/// Otherwise a power loss would cost or revive old keys, not only undo the writes of the last second.
#[test]
fn the_copy_and_the_purge_wait_for_the_append_only_file() {
    let mut scene = Scene::start(&[("appendonly", "yes"), ("appendfsync", "no")]);
    scene.write();
    let [Ok(source), Ok(target)] = [0, 1].map(|group| scene.primary(group).hang_threads(&["append-only"])) else {
        return skip("hung threads need ptrace");
    };
    scene.on_members(&[0, 1], |member| member.set("group-stall-timeout", "60000"));
    scene.cluster.begin_move(0, 1, MOVING);
    for (stage, hung) in [("exporting", target), ("purging", source)] {
        scene.wait_for(0, stage);
        let next = || Some(scene.cluster.field(0, "transfer")).filter(|now| now != stage);
        assert_eq!(poll(Duration::from_secs(1), next), None);
        drop(hung);
    }
    assert!(scene.finish());
}

#[test]
fn values_of_all_types_move_with_their_expiries() {
    const FILL: &str = "for i = 1, tonumber(ARGV[1]) do
        redis.call('RPUSH', KEYS[1] .. 'list', i)
        redis.call('SADD', KEYS[1] .. 'set', 'member' .. i)
        redis.call('ZADD', KEYS[1] .. 'zset', i / 7, i)
        redis.call('HSET', KEYS[1] .. 'hash', i, i)
        redis.call('XADD', KEYS[1] .. 'stream', '*', 'field', i)
        redis.call('PFADD', KEYS[1] .. 'hll', i)
        redis.call('BF.ADD', KEYS[1] .. 'bloom', i)
    end
    redis.call('JSON.SET', KEYS[1] .. 'json', '$', '{\"a\":[1,2.5,null]}')
    redis.call('SETRANGE', KEYS[1] .. 'string', ARGV[1] * 2000, 'end')
    redis.call('XGROUP', 'CREATE', KEYS[1] .. 'stream', 'readers', 0)
    redis.call('XREADGROUP', 'GROUP', 'readers', 'reader', 'COUNT', 2, 'STREAMS', KEYS[1] .. 'stream', '>')
    redis.call('HEXPIRE', KEYS[1] .. 'hash', 1000, 'FIELDS', 1, 2)
    for _, name in ipairs({'string', 'zset', 'json'}) do redis.call('EXPIRE', KEYS[1] .. name, 2000) end";
    let mut scene = Scene::start(&SHARDS);
    let mut source = scene.cluster.conn(0);
    for when in ["before", "during"] {
        if when == "during" {
            scene.reach(Stage::Copy);
        }
        for size in ["3", "1500"] {
            let reply = source.argv(&["EVAL", FILL, "1", &format!("{{b}}{when}{size}"), size]);
            assert!(reply.is_nil(), "{reply:?}");
        }
    }
    let keys: Vec<String> = source.ok("KEYS {b}*").items().iter().map(|key| key.text()).collect();
    let read = |conn: &mut Conn, key: &str| {
        (Contents::of(conn, key.as_bytes()), conn.ok(&format!("DEBUG DIGEST-VALUE {key}")))
    };
    let before: Vec<_> = keys.iter().map(|key| read(&mut source, key)).collect();
    source.ok("SET {b}brief 1 PX 300");
    assert!(scene.finish());
    crash_primary(&mut scene.cluster[1]);
    let mut target = scene.cluster.conn(1);
    for (key, (contents, digest)) in keys.iter().zip(before) {
        let after = read(&mut target, key);
        assert_eq!((contents.difference(&after.0, 0), digest), (None, after.1), "{key}");
    }
    let count = format!("CLUSTER COUNTKEYSINSLOT {}", slot_of(b"b"));
    wait_until("only the brief key has expired", || target.ok(&count).int() == 4 * 9);
}

#[test]
fn the_number_of_shards_can_change_during_a_transfer() {
    let mut scene = Scene::start(&[SHARDS[0], SHARDS[1], ("maxclients", "200")]);
    for (stage, shards) in [(Stage::Copy, 3), (Stage::Closed, 4), (Stage::Given, 5), (Stage::Copy, 1)] {
        scene.reach(stage);
        scene.on_members(&[0, 1], |member| member.set("shards", &shards.to_string()));
        let wait_for_shards = |scene: &Scene, group: usize| {
            let mut conn = scene.cluster.conn(group);
            wait_until("the shards are active", || info_number(&mut conn, "active_shards") == shards);
        };
        wait_for_shards(&scene, scene.source);
        if stage == Stage::Copy {
            scene.write();
        }
        assert!(scene.finish());
        wait_for_shards(&scene, scene.source);
    }
}
