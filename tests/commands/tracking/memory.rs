//! The memory of the tracking table: it gives way to data, and is freed after its clients. Redis does neither.

use std::collections::BTreeSet;
use std::ops::Range;

use super::harness::{Client, KEYS, flush_message, key, keys, keys_of, launch};
use crate::common::{Conn, Launch, Server, data_bytes, info_number, wait_until, wait_until_data_fits};

const MAXMEMORY: u64 = 12 << 20;
/// The keys of [`long_key`] whose entries would take more than `MAXMEMORY`.
const TOO_MANY: Range<usize> = 0..7000;

fn start(policy: &str, shards: &str) -> Server {
    launch(Launch::basalt().args(&["--maxmemory", &MAXMEMORY.to_string(), "--maxmemory-policy", policy]), shards)
}

/// Stores about 10 KB per key.
fn fill(conn: &mut Conn, numbers: Range<usize>) {
    let value = "v".repeat(10_000);
    for n in numbers {
        assert_eq!(conn.argv(&["SET", &key(n), &value]).text(), "OK", "key {n}");
    }
}

fn long_key(tag: &str, n: usize) -> String {
    format!("{tag}{n}{}", "k".repeat(2000))
}

fn read_long_keys(client: &mut Client, tag: &str, numbers: Range<usize>) {
    for numbers in Vec::from_iter(numbers).chunks(20) {
        let args = ["EXISTS".to_owned()].into_iter().chain(numbers.iter().map(|n| long_key(tag, *n)));
        client.conn.send(&Vec::from_iter(args)).unwrap();
        assert_eq!(client.reply().int(), 0);
    }
}

/// With a tag, one shard has all entries, and the other shards must not evict for them.
#[test]
fn entries_use_the_free_room_and_give_way_to_writes() {
    for (policy, shards, tag) in
        [("allkeys-lru", "1", ""), ("allkeys-lru", "4", "{t}"), ("noeviction", "4", ""), ("volatile-lru", "2", "{t}")]
    {
        let server = start(policy, shards);
        let (mut conn, mut client) = (server.conn(), Client::tracking(&server, ""));
        fill(&mut conn, 0..400);
        read_long_keys(&mut client, tag, TOO_MANY);
        wait_until_data_fits(&mut conn, MAXMEMORY);
        assert!(info_number(&mut conn, "tracking_total_keys") > 2000, "{policy}, {shards} shards");
        fill(&mut conn, 400..950);
        wait_until_data_fits(&mut conn, MAXMEMORY);
        assert_eq!(conn.ok("DBSIZE").int(), 950, "{policy}, {shards} shards");
        let mut invalidated = BTreeSet::new();
        wait_until("each key is tracked or invalidated", || {
            client.ok("PING");
            invalidated.extend(client.pushes.drain(..).flat_map(|push| keys_of(&push)));
            invalidated.len() + info_number(&mut conn, "tracking_total_keys") as usize == TOO_MANY.len()
        });
    }
}

#[test]
fn a_full_cache_keeps_a_small_share_for_entries() {
    for shards in [1, 4] {
        let server = start("allkeys-lru", &shards.to_string());
        let (mut other, mut client) = (Client::resp2(&server), Client::tracking(&server, ""));
        // The first reads across shards allocate about 70 KiB per shard for good, which is much in so small a cache.
        read_long_keys(&mut client, "", 0..400);
        other.ok("FLUSHALL");
        assert_eq!(client.push(), flush_message());
        fill(&mut other.conn, 0..1300);
        read_long_keys(&mut client, "", 0..40);
        fill(&mut other.conn, 1300..1600);
        client.assert_no_invalidation(&mut other, shards);

        wait_until_data_fits(&mut other.conn, MAXMEMORY);
        let before = other.ok("DBSIZE").int();
        read_long_keys(&mut client, "", TOO_MANY);
        wait_until_data_fits(&mut other.conn, MAXMEMORY);
        let after = other.ok("DBSIZE").int();
        assert!(after >= before - before / 50, "{after} of {before} keys are left on {shards} shards");
        assert!(info_number(&mut other.conn, "tracking_total_keys") >= 60);
    }
}

#[test]
fn a_node_that_refuses_writes_keeps_no_entries() {
    let server = start("volatile-lru", "2");
    let (mut conn, mut client) = (server.conn(), Client::tracking(&server, ""));
    read_long_keys(&mut client, "", 0..40);
    let value = "v".repeat(50_000);
    assert!((0..1000).any(|n| conn.argv(&["SET", &key(n), &value]).is_error()));
    assert_eq!(client.invalidated_keys(40).len(), 40);
}

#[test]
fn the_entries_of_clients_that_stop_tracking_are_freed() {
    let server = launch(Launch::basalt(), "4");
    let mut other = Client::resp2(&server);
    let mut clients: Vec<Client> = (0..70).map(|_| Client::tracking(&server, "")).collect();
    clients.iter_mut().for_each(Client::read_all);
    let before = data_bytes(&mut other.conn);
    read_long_keys(&mut clients[2], "", 0..1000);
    read_long_keys(&mut clients[9], "{t}", 0..1000);
    clients[1].ok("CLIENT TRACKING OFF");
    clients[1].ok("CLIENT TRACKING ON");
    clients[2].ok("CLIENT TRACKING OFF");
    clients[3].ok("RESET");
    clients.truncate(4);
    wait_until("two readers are left", || info_number(&mut other.conn, "tracking_total_items") == 2 * KEYS as u64);
    wait_until("the memory is free", || data_bytes(&mut other.conn) < before + (200 << 10));

    clients[2].ok("CLIENT TRACKING ON");
    clients[2].read_all();
    fill(&mut other.conn, 0..KEYS);
    for client in &mut clients[..3] {
        assert_eq!(client.invalidated_keys(KEYS), keys());
    }
}
