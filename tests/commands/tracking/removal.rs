//! Invalidation of keys that are flushed, expired or evicted, or dropped from the tracking table.

use super::harness::{Client, KEYS, flush_message, key, keys, launch, marker_keys, on_all_servers};
use crate::commands::prepare_within_ttl;
use crate::common::conn::Reply;
use crate::common::{Kind, Launch, Node, data_bytes, info_number, wait_until, wait_until_data_fits};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

#[test]
fn a_flush_is_reported_once() {
    on_all_servers(|server, shards| {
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
            // A flush clears the tracking table.
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
            }
            clients.iter_mut().take(6).for_each(|client| client.assert_no_invalidation(&mut other, shards));
            for _ in 0..6 {
                assert_eq!(clients[6].invalidated_keys(shards), marker_keys(shards));
            }
        }
        // In a block, the invalidation follows the reply.
        let client = &mut clients[0];
        for line in ["MULTI", "SET a 1", "FLUSHALL", "SET b 1"] {
            client.ok(line);
        }
        client.send("EXEC");
        assert!(matches!(client.conn.read().unwrap(), Reply::Array(replies) if replies.len() == 3));
        assert_eq!(client.push(), flush_message());
        client.assert_no_invalidation(&mut other, shards);
    });
}

#[test]
fn replacing_a_database_invalidates_all_keys() {
    for shards in [1, 3] {
        let [primary, replica] = [shards, 2].map(|shards| Node::start(Kind::Basalt(shards), &[]));
        let track = |node: &Node| ["", "BCAST"].map(|how| Client::tracking(node.server(), how));
        let flushes = |client: &mut Client| {
            client.read_all();
            client.pushes.drain(..).map(|push| assert_eq!(push, flush_message())).count()
        };
        let (mut near, mut far, mut other) = (track(&primary), track(&replica), primary.conn());
        replica.replicate(primary.port);
        wait_until("the full sync has ended", || replica.info().link_up());
        far.iter_mut().for_each(|client| assert!(flushes(client) > 0));
        for (lines, expected) in [
            ("SWAPDB 0 1", 1),
            ("MULTI; SWAPDB 1 0; EXEC", 1),
            ("EVAL redis.call('SWAPDB',0,1) 0", 1),
            ("SWAPDB 0 0", 0),
        ] {
            lines.split("; ").for_each(|line| drop(other.ok(line)));
            near.iter_mut().for_each(|client| assert_eq!(flushes(client), expected, "{lines}"));
            other.ok("WAIT 1 0");
            far.iter_mut().for_each(|client| assert_eq!(flushes(client), expected, "replica: {lines}"));
        }
        other.ok("DEBUG RELOAD");
        near.iter_mut().for_each(|client| assert!(flushes(client) > 0));
    }
}

#[test]
fn expired_keys_are_invalidated() {
    on_all_servers(|server, shards| {
        let mut other = Client::resp2(server);
        let (mut client, mut noloop, mut broadcast) = prepare_within_ttl(|ttl_ms| {
            other.ok("FLUSHALL");
            let mut client = Client::tracking(server, "");
            let mut noloop = Client::tracking(server, "NOLOOP");
            let broadcast = Client::tracking(server, "BCAST NOLOOP PREFIX key:");
            for n in 0..KEYS {
                other.ok(&format!("SET {} v PX {ttl_ms}", key(n)));
            }
            client.read_all();
            noloop.read_all();
            let alive = other.ok(&format!("EXISTS {}", Vec::from_iter(keys()).join(" "))).int();
            (alive == KEYS as i64).then_some((client, noloop, broadcast))
        });
        // No client accesses the keys again, so active expiry removes them.
        assert_eq!(client.invalidated_keys(KEYS), keys());
        assert_eq!(noloop.invalidated_keys(KEYS), keys());
        assert_eq!(broadcast_counts(&mut broadcast, 2 * KEYS), keys().into_iter().map(|key| (key, 2)).collect());
        // A client that triggers lazy expiry gets the invalidation after its reply.
        other.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for n in 0..4 {
            let key = expired_after_read(&mut other, &mut client, &format!("late:{n}"));
            client.send(&format!("GET {key}"));
            assert_eq!(client.conn.read().unwrap(), Reply::Null);
            assert_eq!(client.next_invalidation(), *std::slice::from_ref(&key));
            // Its read of the missing key is tracked again.
            other.ok(&format!("SET {key} v"));
            assert_eq!(client.next_invalidation(), [key]);
            // With NOLOOP, an expiry that the client triggers itself is not reported.
            let key = expired_after_read(&mut other, &mut noloop, &format!("loop:{n}"));
            assert!(noloop.cmd(&format!("GET {key}")).is_nil());
        }
        noloop.assert_no_invalidation(&mut other, shards);
        // For a BCAST client, an expiry never counts as its own change.
        for n in 0..4 {
            let key = format!("key:late:{n}");
            other.ok(&format!("SET {key} v PX 20"));
            wait_beyond_ttl(20);
            assert_eq!(broadcast.next_invalidation(), *std::slice::from_ref(&key));
            assert!(broadcast.cmd(&format!("GET {key}")).is_nil());
            assert_eq!(broadcast.next_invalidation(), [key]);
        }
        other.ok("DEBUG SET-ACTIVE-EXPIRE 1");
    });
}

/// Returns a new key that `reader` has read while it was alive, and whose expiry time has passed since.
fn expired_after_read(writer: &mut Client, reader: &mut Client, prefix: &str) -> String {
    let (key, ttl_ms) = prepare_within_ttl(|ttl_ms| {
        let key = format!("{prefix}:{ttl_ms}");
        writer.ok(&format!("SET {key} v PX {ttl_ms}"));
        (!reader.ok(&format!("GET {key}")).is_nil()).then_some((key, ttl_ms))
    });
    wait_beyond_ttl(ttl_ms);
    key
}

/// Waits by the clock, because a command that checks the key would remove it.
fn wait_beyond_ttl(ttl_ms: u64) {
    let due = Instant::now() + Duration::from_millis(ttl_ms + 20);
    wait_until("its time has passed", || Instant::now() > due);
}

/// Reads invalidations until `total` keys have arrived, and returns the count for each key.
fn broadcast_counts(client: &mut Client, total: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let mut seen = 0;
    while seen < total {
        for key in client.next_invalidation() {
            *counts.entry(key).or_default() += 1;
            seen += 1;
        }
    }
    counts
}

#[test]
fn evicted_keys_are_invalidated() {
    on_all_servers(|server, _| {
        let mut client = Client::tracking(server, "NOLOOP");
        let mut other = Client::resp2(server);
        for n in 0..KEYS {
            other.ok(&format!("SET {} v", key(n)));
        }
        client.read_all();
        other.ok("CONFIG SET maxmemory-policy allkeys-random");
        other.ok("CONFIG SET maxmemory 1");
        assert_eq!(client.invalidated_keys(KEYS), keys());
        wait_until("all are gone", || other.cmd("DBSIZE").int() == 0);
    });
}

/// The invalidations for an evicted key may use more memory than the key did. They must not cause further evictions,
/// which would cascade.
#[test]
fn invalidations_for_evicted_keys_do_not_empty_the_node() {
    const KEYS: i64 = 1000;
    const EXCESS_BYTES: u64 = 40_000;
    for (shards, how) in ["1", "2", "4"].into_iter().flat_map(|shards| [(shards, ""), (shards, "BCAST")]) {
        let server = launch(Launch::basalt().args(&["--maxmemory-policy", "allkeys-lru"]), shards);
        let mut clients: Vec<Client> = (0..10).map(|_| Client::tracking(&server, how)).collect();
        let mut other = Client::resp2(&server);
        let keys = || (0..KEYS).map(|n| format!("{n}:{}", "k".repeat(1000)));
        keys().for_each(|key| drop(other.ok(&format!("SET {key} v"))));
        // The tracking table gives way first, so the limit must be too low even without it.
        let limit = data_bytes(&mut other.conn) - EXCESS_BYTES;
        for key in keys() {
            clients.iter_mut().for_each(|client| client.conn.send(&["GET", &key]).unwrap());
            clients.iter_mut().for_each(|client| assert_eq!(client.reply().text(), "v"));
        }
        other.ok(&format!("CONFIG SET maxmemory {limit}"));
        wait_until_data_fits(&mut other.conn, limit);
        let left = other.cmd("DBSIZE").int();
        // The exact number of evictions depends on timing. A cascade would evict all keys.
        assert!((KEYS / 2..KEYS).contains(&left), "{left} of {KEYS} keys are left with {shards} shards {how}");
    }
}

/// Invalidation memory is exempt from eviction only until the clients read the messages or disconnect.
#[test]
fn invalidations_for_evicted_keys_are_uncounted_until_sent() {
    // More than the socket buffers hold, but below the limit at which invalidations collapse into a flush message.
    const LARGE_KEYS: usize = 14;
    for shards in ["1", "2", "4"] {
        let server = launch(Launch::basalt().args(&["--maxmemory-policy", "allkeys-random"]), shards);
        let mut clients: Vec<Client> = (0..3).map(|_| Client::tracking(&server, "")).collect();
        let mut other = Client::resp2(&server);
        let name = "k".repeat(1024 * 1024);
        for n in 0..LARGE_KEYS {
            let key = format!("{name}{n}");
            assert_eq!(other.conn.argv(&["SET", &key, "v"]).text(), "OK");
            clients.iter_mut().for_each(|client| assert_eq!(client.conn.argv(&["GET", &key]).text(), "v"));
        }
        let ids: Vec<i64> = clients.iter_mut().map(Client::id).collect();
        clients.iter_mut().for_each(|client| client.pushes.clear());
        other.ok("CONFIG SET maxmemory 1");
        wait_until("all are gone", || other.cmd("DBSIZE").int() == 0);
        let mut uncounted = || info_number(&mut other.conn, "mem_not_counted_for_evict");
        let waiting = uncounted();
        assert!(waiting > 1024 * 1024, "{waiting} bytes wait for clients that do not read");
        assert_eq!(clients[0].invalidated_keys(LARGE_KEYS).len(), LARGE_KEYS);
        drop(clients.pop());
        let mut killer = Client::resp2(&server);
        assert_eq!(killer.cmd(&format!("CLIENT KILL ID {}", ids[1])).int(), 1);
        wait_until("only this connection's buffers are in transit", || uncounted() < 128 * 1024);
    }
}

/// Invalidations for evicted keys are no backlog, whichever part of a message makes the client's buffer grow.
#[test]
fn no_client_is_closed_for_invalidations_of_evicted_keys() {
    const NAME_BYTES: usize = 6 << 20;
    let server = launch(Launch::basalt().args(&["--maxmemory-policy", "volatile-ttl"]), "1");
    let mut clients: Vec<Client> = (0..4).map(|_| Client::tracking(&server, "")).collect();
    let mut other = Client::resp2(&server);
    // The first two invalidations fill the buffer but for 10 bytes, so it grows in the head of the third.
    for (name_bytes, ttl) in [(NAME_BYTES, "1000"), (NAME_BYTES - 10, "2000"), (1, "3000")] {
        let name = "k".repeat(name_bytes);
        assert_eq!(other.conn.argv(&["SET", &name, "v", "EX", ttl]).text(), "OK");
        clients.iter_mut().for_each(|client| assert_eq!(client.conn.argv(&["GET", &name]).text(), "v"));
    }
    // The invalidations have to wait for a reply that is larger than the socket buffers.
    other.ok("SETRANGE large 16000000 x");
    other.ok("CONFIG RESETSTAT");
    clients.iter_mut().for_each(|client| client.send("GET large"));
    wait_until("the replies are on their way", || info_number(&mut other.conn, "keyspace_hits") == 4);
    other.ok("CONFIG SET maxmemory 1");
    wait_until("the keys with a TTL are gone", || other.cmd("DBSIZE").int() == 1);
    for client in &mut clients {
        assert!(!client.reply().is_error());
        assert_eq!(client.invalidated_keys(3).len(), 3);
    }
    assert_eq!(info_number(&mut other.conn, "evicted_clients"), 0);
}

/// A client that does not read holds a bounded amount of invalidations. When it resumes, it gets a flush message.
#[test]
fn unread_invalidations_are_bounded() {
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
    assert_eq!(client.next_invalidation(), ["k"]);
}

#[test]
fn the_table_has_a_limit() {
    on_all_servers(|server, shards| {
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
            told.extend(client.next_invalidation());
        }
        // The remaining keys are invalidated when they change, and each key only once.
        for n in 0..200 {
            other.ok(&format!("SET {} v", key(n)));
        }
        for key in client.invalidated_keys(left) {
            assert!(told.insert(key.clone()), "{key} is invalidated twice");
        }
        assert_eq!(told.len(), 200);
        // Lowering the limit takes effect without a further command, and 0 means no limit.
        other.ok("CONFIG SET tracking-table-max-keys 0");
        for n in 0..200 {
            client.ok(&format!("GET {}", key(n)));
        }
        assert_eq!(info_number(&mut other.conn, "tracking_total_keys"), 200);
        other.ok("CONFIG SET tracking-table-max-keys 4");
        wait_until("it is within the limit", || info_number(&mut other.conn, "tracking_total_keys") <= 4);
        let left = info_number(&mut other.conn, "tracking_total_keys") as usize;
        assert_eq!(client.invalidated_keys(200 - left).len(), 200 - left);
    });
}
