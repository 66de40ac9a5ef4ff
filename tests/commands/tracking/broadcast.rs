//! BCAST tracking, and switching between tracking modes.

use super::harness::{Client, KEYS, key, keys, on_all_servers};
use crate::common::conn::Reply;
use crate::common::{info_number, wait_until};

#[test]
fn broadcasts() {
    on_all_servers(|server, shards| {
        let mut some = Client::tracking(server, "BCAST PREFIX key: PREFIX {t}a");
        let mut all = Client::tracking(server, "BCAST");
        let mut noloop = Client::tracking(server, "BCAST NOLOOP");
        let mut other = Client::resp2(server);
        // Every shard notifies the clients with a matching prefix, whether or not they read the key.
        for n in 0..KEYS {
            other.ok(&format!("SET {} v", key(n)));
            other.ok(&format!("SET other:{n} v"));
        }
        assert_eq!(some.invalidated_keys(KEYS), keys());
        assert_eq!(all.invalidated_keys(2 * KEYS).len(), 2 * KEYS);
        assert_eq!(noloop.invalidated_keys(2 * KEYS).len(), 2 * KEYS);
        // The keys that one command changes on one shard arrive in one message, sorted.
        other.ok("MSET {t}a3 1 {t}b 1 {t}a1 1 {t}a2 1");
        assert_eq!(some.next_invalidation(), ["{t}a1", "{t}a2", "{t}a3"]);
        assert_eq!(all.next_invalidation(), ["{t}a1", "{t}a2", "{t}a3", "{t}b"]);
        // A client's own changes are omitted only with NOLOOP. Otherwise they arrive after the reply.
        assert_eq!(noloop.next_invalidation(), ["{t}a1", "{t}a2", "{t}a3", "{t}b"]);
        noloop.ok("MSET {t}a1 1 {t}x 1");
        assert_eq!(all.next_invalidation(), ["{t}a1", "{t}x"]);
        assert_eq!(some.next_invalidation(), ["{t}a1"]);
        all.send("MSET {t}a2 1 {t}x 1");
        assert_eq!(all.conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
        assert_eq!(all.next_invalidation(), ["{t}a2", "{t}x"]);
        assert_eq!(some.next_invalidation(), ["{t}a2"]);
        assert_eq!(noloop.next_invalidation(), ["{t}a2", "{t}x"]);
        // A prefix added later is active on all shards once it is acknowledged.
        some.ok("CLIENT TRACKING ON BCAST PREFIX last:");
        for n in 0..KEYS {
            other.ok(&format!("SET last:{n} v"));
        }
        assert_eq!(some.invalidated_keys(KEYS).len(), KEYS);
        // After switching from BCAST to default mode, only keys that were read are invalidated.
        some.ok("CLIENT TRACKING OFF");
        some.ok("CLIENT TRACKING ON");
        some.ok("GET key:7");
        for n in 0..KEYS {
            other.ok(&format!("SET {} v", key(n)));
        }
        assert_eq!(some.next_invalidation(), ["key:7"]);
        some.assert_no_invalidation(&mut other, shards);
    });
}

#[test]
fn switching_off() {
    on_all_servers(|server, shards| {
        let mut client = Client::tracking(server, "");
        let mut other = Client::resp2(server);
        client.read_all();
        client.ok("CLIENT TRACKING OFF");
        for n in 0..KEYS / 2 {
            other.ok(&format!("SET {} v", key(n)));
        }
        client.ok("CLIENT TRACKING ON");
        client.assert_no_invalidation(&mut other, shards);
        // As in Redis, keys that were read earlier and have not changed are still tracked.
        for n in KEYS / 2..KEYS {
            other.ok(&format!("SET {} v", key(n)));
        }
        assert_eq!(client.invalidated_keys(KEYS / 2), (KEYS / 2..KEYS).map(key).collect());
        // That does not apply to a client that has switched to BCAST.
        client.read_all();
        client.ok("CLIENT TRACKING OFF");
        client.ok("CLIENT TRACKING ON BCAST PREFIX other:");
        for n in 0..KEYS {
            other.ok(&format!("SET {} v", key(n)));
        }
        other.ok("SET other:1 v");
        assert_eq!(client.next_invalidation(), ["other:1"]);
        // RESET ends both tracking and RESP3.
        client.ok("RESET");
        other.ok("SET other:1 v");
        assert_eq!(client.cmd("PING"), Reply::Simple(b"PONG".to_vec()));
        assert_eq!(info_number(&mut other.conn, "tracking_clients"), 0);
        wait_until("no shard has the prefix", || info_number(&mut other.conn, "tracking_total_prefixes") == 0);
    });
}
