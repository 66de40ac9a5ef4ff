//! Keys that go without a command that names them, and keys that are forgotten.

use super::harness::{Client, KEYS, everywhere, flush_message, key, keys, last_keys, launch};
use crate::common::conn::Reply;
use crate::common::{Launch, info_number, wait_until};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

#[test]
fn a_flush_is_told_once() {
    everywhere(|server, shards| {
        let mut clients: Vec<Client> = (0..6).map(|_| Client::tracking(server, "")).collect();
        clients.push(Client::tracking(server, "BCAST PREFIX last:"));
        clients.push(Client::tracking(server, "OPTIN"));
        let mut other = Client::resp2(server);
        for flush in ["FLUSHALL", "FLUSHDB", "FLUSHALL SYNC", "FLUSHDB ASYNC"] {
            clients.iter_mut().take(6).for_each(Client::read_all);
            other.ok(flush);
            assert_eq!(info_number(&mut other.conn, "tracking_total_keys"), 0, "{flush}");
            for client in &mut clients {
                assert_eq!(client.push(), flush_message(), "{flush}");
            }
            // What was read before is forgotten.
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
            }
            clients.iter_mut().take(6).for_each(|client| client.heard_nothing(&mut other, shards));
            for _ in 0..6 {
                assert_eq!(clients[6].told_of(shards), last_keys(shards));
            }
        }
        // In a block it follows the reply.
        let client = &mut clients[0];
        for line in ["MULTI", "SET a 1", "FLUSHALL", "SET b 1"] {
            client.ok(line);
        }
        client.send("EXEC");
        assert!(matches!(client.conn.read().unwrap(), Reply::Array(replies) if replies.len() == 3));
        assert_eq!(client.push(), flush_message());
        client.heard_nothing(&mut other, shards);
    });
}

#[test]
fn expired_keys_are_told() {
    everywhere(|server, shards| {
        let mut client = Client::tracking(server, "");
        let mut noloop = Client::tracking(server, "NOLOOP");
        let mut broadcast = Client::tracking(server, "BCAST NOLOOP PREFIX key:");
        let mut other = Client::resp2(server);
        // Nobody looks at them.
        for n in 0..KEYS {
            other.ok(&format!("SET {} v PX 500", key(n)));
        }
        client.read_all();
        noloop.read_all();
        assert_eq!(client.told_of(KEYS), keys());
        assert_eq!(noloop.told_of(KEYS), keys());
        assert_eq!(broadcast_counts(&mut broadcast, 2 * KEYS), keys().into_iter().map(|key| (key, 2)).collect());
        // The client that meets them is told behind its reply.
        other.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        let expire = |other: &mut Client, client: &mut Client, key: &str| {
            other.ok(&format!("SET {key} v PX 20"));
            client.ok(&format!("GET {key}"));
            let due = Instant::now() + Duration::from_millis(40);
            wait_until("its time has passed", || Instant::now() > due);
        };
        for n in 0..4 {
            let key = format!("late:{n}");
            expire(&mut other, &mut client, &key);
            client.send(&format!("GET {key}"));
            assert_eq!(client.conn.read().unwrap(), Reply::Null);
            assert_eq!(client.told(), *std::slice::from_ref(&key));
            // It has read again that there is nothing.
            other.ok(&format!("SET {key} v"));
            assert_eq!(client.told(), [key]);
            // With NOLOOP it need not be told of what it has seen itself.
            let key = format!("loop:{n}");
            expire(&mut other, &mut noloop, &key);
            assert!(noloop.cmd(&format!("GET {key}")).is_nil());
        }
        noloop.heard_nothing(&mut other, shards);
        // To who broadcasts, expiry is nobody's change.
        for n in 0..4 {
            let key = format!("key:late:{n}");
            expire(&mut other, &mut client, &key);
            assert_eq!(broadcast.told(), *std::slice::from_ref(&key));
            assert!(broadcast.cmd(&format!("GET {key}")).is_nil());
            assert_eq!(broadcast.told(), [key]);
        }
        other.ok("DEBUG SET-ACTIVE-EXPIRE 1");
    });
}

/// How often each key is told in the next messages, which are to name so many.
fn broadcast_counts(client: &mut Client, total: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let mut seen = 0;
    while seen < total {
        for key in client.told() {
            *counts.entry(key).or_default() += 1;
            seen += 1;
        }
    }
    counts
}

#[test]
fn evicted_keys_are_told() {
    everywhere(|server, _| {
        let mut client = Client::tracking(server, "NOLOOP");
        let mut other = Client::resp2(server);
        for n in 0..KEYS {
            other.ok(&format!("SET {} v", key(n)));
        }
        client.read_all();
        other.ok("CONFIG SET maxmemory-policy allkeys-random");
        other.ok("CONFIG SET maxmemory 1");
        assert_eq!(client.told_of(KEYS), keys());
        wait_until("all are gone", || other.cmd("DBSIZE").int() == 0);
    });
}

/// What clients are told of an evicted key may take more memory than the key did. That evicts no more keys, of which they would be told as well.
#[test]
fn telling_of_evicted_keys_does_not_empty_the_node() {
    const KEYS: i64 = 1000;
    const EXCESS_BYTES: u64 = 40_000;
    for (shards, how) in ["1", "2", "4"].into_iter().flat_map(|shards| [(shards, ""), (shards, "BCAST")]) {
        let server = launch(Launch::basalt().args(&["--maxmemory-policy", "allkeys-lru"]), shards);
        let mut clients: Vec<Client> = (0..10).map(|_| Client::tracking(&server, how)).collect();
        let mut other = Client::resp2(&server);
        for n in 0..KEYS {
            let key = format!("{n}:{}", "k".repeat(1000));
            other.ok(&format!("SET {key} v"));
            clients.iter_mut().for_each(|client| assert_eq!(client.cmd(&format!("GET {key}")).text(), "v"));
        }
        let limit = info_number(&mut other.conn, "used_memory") - EXCESS_BYTES;
        other.ok(&format!("CONFIG SET maxmemory {limit}"));
        // Not by INFO: while it is answered, it takes as much memory as half of these keys.
        let mut left = KEYS;
        wait_until("eviction has ended", || {
            std::mem::replace(&mut left, other.cmd("DBSIZE").int()) == left && left < KEYS
        });
        wait_until("memory is within the limit", || {
            // The latency histogram of INFO itself can pass the limit, and only a command over keys evicts.
            other.ok("GET missing");
            info_number(&mut other.conn, "used_memory") <= limit
        });
        // How many go for what is told of the first ones is a matter of time; without the mend it was all of them.
        assert!((KEYS / 2..KEYS).contains(&left), "{left} of {KEYS} keys are left with {shards} shards {how}");
    }
}

/// What eviction leaves out of its sum is there again once clients have read what they are told, or are gone.
#[test]
fn what_tells_of_evicted_keys_is_uncounted_until_it_has_left() {
    // More than sockets take, and less than is told one by one.
    const LARGE_KEYS: usize = 14;
    for shards in ["1", "2", "4"] {
        let server = launch(Launch::basalt().args(&["--maxmemory-policy", "allkeys-random"]), shards);
        let mut clients: Vec<Client> = (0..3).map(|_| Client::tracking(&server, "")).collect();
        let mut other = Client::resp2(&server);
        let name = "k".repeat(1024 * 1024);
        for n in 0..LARGE_KEYS {
            other.ok(&format!("SET {name}{n} v"));
            clients.iter_mut().for_each(|client| assert_eq!(client.cmd(&format!("GET {name}{n}")).text(), "v"));
        }
        let ids: Vec<i64> = clients.iter_mut().map(Client::id).collect();
        clients.iter_mut().for_each(|client| client.pushes.clear());
        other.ok("CONFIG SET maxmemory 1");
        wait_until("all are gone", || other.cmd("DBSIZE").int() == 0);
        let mut uncounted = || info_number(&mut other.conn, "mem_not_counted_for_evict");
        let waiting = uncounted();
        assert!(waiting > 1024 * 1024, "{waiting} bytes wait for clients that do not read");
        assert_eq!(clients[0].told_of(LARGE_KEYS).len(), LARGE_KEYS);
        drop(clients.pop());
        let mut killer = Client::resp2(&server);
        assert_eq!(killer.cmd(&format!("CLIENT KILL ID {}", ids[1])).int(), 1);
        wait_until("everything counts again", || uncounted() == 0);
    }
}

/// Who does not read takes only so much memory by what others do, and hears that any key may have changed once it has read on.
#[test]
fn changes_that_nobody_takes() {
    const CHANGES: usize = 100;
    let server = launch(Launch::basalt(), "2");
    let mut client = Client::tracking(&server, "BCAST");
    let mut other = Client::resp2(&server);
    let name = "k".repeat(1024 * 1024);
    for n in 0..CHANGES {
        assert_eq!(other.conn.argv(&["SET", &format!("{name}{}", n % 2), "v"]), Reply::Simple(b"OK".to_vec()));
    }
    client.ok("PING");
    let told = client.pushes.len();
    assert!(told < CHANGES, "{told} messages of a megabyte each were kept");
    assert_eq!(client.pushes.pop_back(), Some(flush_message()));
    client.pushes.clear();
    other.ok("SET k v");
    assert_eq!(client.told(), ["k"]);
}

#[test]
fn the_table_has_a_limit() {
    everywhere(|server, shards| {
        let mut client = Client::tracking(server, "");
        let mut other = Client::resp2(server);
        assert_eq!(other.cmd("CONFIG GET tracking-table-max-keys").items()[1].text(), "1000000");
        other.ok("CONFIG SET tracking-table-max-keys 8");
        let mut told = BTreeSet::new();
        for n in 0..200 {
            client.ok(&format!("GET {}", key(n)));
        }
        wait_until("it is within the limit", || info_number(&mut other.conn, "tracking_total_keys") <= 8);
        let left = info_number(&mut other.conn, "tracking_total_keys") as usize;
        assert!(left >= shards, "{left} keys are left");
        while told.len() < 200 - left {
            told.extend(client.told());
        }
        // The others are told when they change, and all are told once.
        for n in 0..200 {
            other.ok(&format!("SET {} v", key(n)));
        }
        for key in client.told_of(left) {
            assert!(told.insert(key.clone()), "{key} is told twice");
        }
        assert_eq!(told.len(), 200);
        // A limit that is lowered is met without a further command, and none is none.
        other.ok("CONFIG SET tracking-table-max-keys 0");
        for n in 0..200 {
            client.ok(&format!("GET {}", key(n)));
        }
        assert_eq!(info_number(&mut other.conn, "tracking_total_keys"), 200);
        other.ok("CONFIG SET tracking-table-max-keys 4");
        wait_until("it is within the limit", || info_number(&mut other.conn, "tracking_total_keys") <= 4);
        let left = info_number(&mut other.conn, "tracking_total_keys") as usize;
        assert_eq!(client.told_of(200 - left).len(), 200 - left);
    });
}
