//! Moves slots between shards under load. No command may be lost, duplicated or observed late.

use crate::common::{Conn, Rng, Server, info_field, info_number, seed, slot_of, wait_until};
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

/// Number of keys that exist throughout the test.
const KEYS: usize = 20_000;
const SHARDS: usize = 4;
const MOVES: usize = 40;

/// Stops the background threads on drop, even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Increments keys on all shards in pipelines until `over` is set. Returns the number of rounds.
fn count(conn: &mut Conn, name: usize, over: &AtomicBool) -> i64 {
    let mut counted = 0;
    while !over.load(Ordering::Relaxed) {
        for key in 0..16 {
            conn.send(&["INCR".to_owned(), format!("count:{name}:{key}")]).expect("sent");
        }
        conn.send(&["MGET", &format!("count:{name}:0"), &format!("count:{name}:15")]).expect("sent");
        counted += 1;
        (0..16).for_each(|_| assert_eq!(conn.read().expect("an answer").int(), counted));
        let both = conn.read().expect("an answer").items();
        assert!(both.iter().all(|value| value.text() == counted.to_string()), "{both:?}");
    }
    counted
}

fn scan(conn: &mut Conn) -> HashSet<String> {
    let (mut cursor, mut found) = ("0".to_owned(), HashSet::new());
    loop {
        let page = conn.cmd(&format!("SCAN {cursor} COUNT 500 MATCH key:*")).items();
        found.extend(page[1].items().iter().map(|key| key.text()));
        cursor = page[0].text();
        if cursor == "0" {
            return found;
        }
    }
}

fn any_counts(rng: &mut Rng) -> Vec<usize> {
    let mut ends: Vec<usize> = (1..SHARDS).map(|_| [0, 16384, rng.below(16384)][rng.below(3)]).collect();
    ends.extend([0, 16384]);
    ends.sort_unstable();
    ends.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[test]
fn slots_move_under_load() {
    let server = Server::basalt(&["--shards", &SHARDS.to_string(), "--enable-debug-command", "yes"]);
    let mut mover = server.conn();
    mover.ok(&format!("DEBUG POPULATE {KEYS} key 100"));
    mover.ok("HSET key:hash a 1 b 2");
    mover.ok("EXPIRE key:hash 10000");
    let digest = mover.cmd("DEBUG DIGEST").text();
    let mut rng = Rng::new(seed());
    let over = AtomicBool::new(false);
    scope(|scope| {
        let _over = SetOnDrop(&over);
        let counters: Vec<_> = (0..4)
            .map(|name| {
                scope.spawn({
                    let (mut conn, over) = (server.conn(), &over);
                    move || count(&mut conn, name, over)
                })
            })
            .collect();
        let scans = scope.spawn(|| {
            let (mut conn, mut scans) = (server.conn(), 0);
            while !over.load(Ordering::Relaxed) {
                assert_eq!(scan(&mut conn).len(), KEYS + 1);
                scans += 1;
            }
            scans
        });
        let mut waiter = server.conn();
        for round in 0..MOVES {
            waiter.send(&["BLPOP", "list", "0"]).expect("sent");
            let counts = any_counts(&mut rng);
            let words: Vec<String> = counts.iter().map(usize::to_string).collect();
            let pins = ["list", "count:0:0"].map(|key| format!("{} {}", slot_of(key.as_bytes()), rng.below(SHARDS)));
            let reply = mover.cmd(&format!("DEBUG CORE-SLOTS {} PIN {}", words.join(" "), pins[..round % 3].join(" ")));
            // On a busy machine, in-flight commands may not drain in time.
            assert!(!reply.is_error() || reply.text().contains("BUSY"), "{reply:?}");
            mover.cmd(&format!("RPUSH list {round}"));
            assert_eq!(waiter.read().expect("an answer").items()[1].text(), round.to_string());
        }
        over.store(true, Ordering::Relaxed);
        assert!(scans.join().expect("scans") > 0);
        for (name, counter) in counters.into_iter().enumerate() {
            let counted = counter.join().expect("counts");
            for key in (0..16).map(|key| format!("count:{name}:{key}")) {
                assert_eq!(mover.cmd(&format!("GETDEL {key}")).text(), counted.to_string());
            }
        }
    });
    assert_eq!(mover.cmd("DBSIZE").int() as usize, KEYS + 1);
    assert_eq!(mover.cmd("DEBUG DIGEST").text(), digest);
    let info = mover.cmd("INFO shards").text();
    let moves: u64 =
        info.lines().filter_map(|line| line.split_once("slot_moves=")?.1.split(',').next()?.parse::<u64>().ok()).sum();
    assert!(moves > 0, "{info}");
}

/// A snapshot frame whose first and last slots belong to one shard may contain another shard's slots in between.
#[test]
fn a_snapshot_is_loaded_and_scanned_around_a_pinned_slot() {
    let args = ["--shards", "2", "--enable-debug-command", "yes"];
    let (primary, replica) = (Server::basalt(&args), Server::basalt(&args));
    let (mut writer, mut reader) = (primary.conn(), replica.conn());
    writer.ok("CONFIG SET repl-diskless-sync-delay 0");
    writer.ok("DEBUG POPULATE 2000");
    let slot = slot_of(b"key:1");
    reader.ok(&format!("DEBUG CORE-SLOTS 16384 0 PIN {slot} 1"));
    let map = format!("0-{}=0,{slot}=1,{}-16383=0", slot - 1, slot + 1);
    assert_eq!(info_field(&mut reader, "slot_map"), Some(map));
    reader.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica follows", || info_field(&mut reader, "master_link_status").as_deref() == Some("up"));
    assert_eq!(reader.ok("GET key:1").text(), "value:1");
    assert_eq!(reader.ok("SCAN 0 COUNT 10000").items()[1].items().len(), 2000);
    assert_eq!(scan(&mut reader).len(), 2000);
    for wrong in ["PIN 1", "PIN 16384 0", "PIN 1 2"] {
        assert!(reader.cmd(&format!("DEBUG CORE-SLOTS 16384 0 {wrong}")).text().contains("pairs"));
    }
}

/// Slots move on a primary and on its replica, from the first synchronisation on.
#[test]
fn a_replica_stays_the_same_as_its_primary() {
    let args = |shards| ["--shards", shards, "--enable-debug-command", "yes"];
    let (primary, replica) = (Server::basalt(&args("2")), Server::basalt(&args("3")));
    let (mut writer, mut reader) = (primary.conn(), replica.conn());
    writer.ok("DEBUG POPULATE 50000 key 100");
    let over = AtomicBool::new(false);
    scope(|scope| {
        let _over = SetOnDrop(&over);
        for (server, counts) in [
            (&primary, ["0 16384 PIN 700 0", "16000 384"]),
            (&replica, ["10 10 16364 PIN 9000 0", "5000 5000 6384 PIN 77 2 9000 0"]),
        ] {
            let (mut conn, over) = (server.conn(), &over);
            scope.spawn(move || {
                while !over.load(Ordering::Relaxed) {
                    for counts in counts {
                        let reply = conn.cmd(&format!("DEBUG CORE-SLOTS {counts}"));
                        assert!(
                            !reply.is_error()
                                || reply.text().starts_with("BUSY")
                                || reply.text().starts_with("LOADING"),
                            "{reply:?}"
                        );
                    }
                }
            });
        }
        reader.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        let mut number = 0;
        let mut write = |writer: &mut Conn| {
            for _ in 0..100 {
                number += 1;
                writer.ok(&format!("SET key:{number} {number}"));
                writer.ok(&format!("MSET pair:{number} 1 other:{number} 2"));
                writer.ok(&format!("RPUSH list:{} {number}", number % 7));
            }
        };
        wait_until("the replica follows", || {
            write(&mut writer);
            info_field(&mut reader, "master_link_status").as_deref() == Some("up")
        });
        (0..20).for_each(|_| write(&mut writer));
    });
    let digest = writer.cmd("DEBUG DIGEST").text();
    wait_until("the replica has everything", || reader.cmd("DEBUG DIGEST").text() == digest);
}

#[test]
fn slots_move_during_a_full_sync() {
    for replica in [
        Server::basalt(&["--shards", "3", "--enable-debug-command", "yes"]),
        Server::redis(&["--enable-debug-command", "yes"]),
    ] {
        let primary = Server::basalt(&["--shards", "3", "--enable-debug-command", "yes"]);
        let (mut writer, mut reader) = (primary.conn(), replica.conn());
        writer.ok("DEBUG CORE-SLOTS 16384 0 0");
        writer.ok("DEBUG POPULATE 50000 key 100");
        writer.ok("CONFIG SET repl-diskless-sync-delay 0 rdbcompression no rdb-key-save-delay 500");
        reader.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_until("the snapshot runs", || info_number(&mut writer, "current_save_keys_processed") > 0);
        for (round, counts) in ["5000 5000 6384", "0 0 16384 PIN 700 1", "10 16000 374"].into_iter().enumerate() {
            writer.ok(&format!("DEBUG CORE-SLOTS {counts}"));
            (0..300).for_each(|key| drop(writer.ok(&format!("APPEND key:{} more", key * 200 + round / 2))));
        }
        assert_eq!(info_number(&mut writer, "rdb_bgsave_in_progress"), 1);
        writer.ok("CONFIG SET rdb-key-save-delay 0");
        wait_until("the replica is level", || writer.ok("WAIT 1 100").int() == 1);
        assert_eq!(reader.ok("DEBUG DIGEST"), writer.ok("DEBUG DIGEST"));
        assert_eq!(info_number(&mut writer, "sync_full"), 1);
    }
}
