//! Tracking with REDIRECT, to clients on any shard.

use super::harness::{Client, KEYS, info, key, keys, launch, on_all_servers, words};
use crate::common::conn::Reply;
use crate::common::{Launch, Server, line_field, wait_until};
use std::collections::BTreeSet;

/// Opens enough otherwise idle clients to cover all shards.
fn targets(server: &Server, how: &[&str]) -> Vec<Client> {
    let mut targets: Vec<Client> = (0..8).map(|_| Client::resp2(server)).collect();
    for target in &mut targets {
        how.iter().for_each(|line| drop(target.ok(line)));
    }
    targets
}

#[test]
fn redirected_to_resp3() {
    on_all_servers(|server, shards| {
        let mut other = Client::resp2(server);
        let mut client = Client::resp2(server);
        for mut target in targets(server, &["HELLO 3"]) {
            let id = target.id();
            client.ok(&format!("CLIENT TRACKING ON REDIRECT {id}"));
            client.read_all();
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
            }
            assert_eq!(target.invalidated_keys(KEYS), keys());
            // The null is encoded in the tracking client's protocol.
            other.ok("FLUSHALL");
            let null = Reply::Push(vec![Reply::Bulk(b"invalidate".to_vec()), Reply::NilBulk]);
            assert_eq!(target.push(), null);
            // The client's own changes go to the target, and nothing goes to the client itself.
            client.read_all();
            client.ok("MSET key:1 1 key:2 2 key:3 3");
            assert_eq!(target.invalidated_keys(3).len(), 3);
            assert_eq!(client.cmd("PING"), Reply::Simple(b"PONG".to_vec()));
            client.ok("CLIENT TRACKING OFF");
            other.ok("FLUSHALL");
            client.ok("CLIENT TRACKING ON");
            target.ok("CLIENT TRACKING ON");
            target.assert_no_invalidation(&mut other, shards);
        }
    });
}

#[test]
fn redirected_to_a_subscriber_of_resp2() {
    on_all_servers(|server, _| {
        let mut other = Client::resp2(server);
        let mut client = Client::resp3(server);
        let message = |items: Reply| {
            Reply::Array(vec![Reply::Bulk(b"message".to_vec()), Reply::Bulk(b"__redis__:invalidate".to_vec()), items])
        };
        for mut target in targets(server, &[]) {
            let id = target.id();
            client.ok(&format!("CLIENT TRACKING ON REDIRECT {id}"));
            // The target receives nothing before it subscribes.
            client.read_all();
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
            }
            target.ok("SUBSCRIBE __redis__:invalidate");
            client.read_all();
            let mut told = BTreeSet::new();
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
                let got = target.reply();
                let key = got.items()[2].items()[0].text();
                assert_eq!(got, message(Reply::Array(vec![Reply::Bulk(key.clone().into_bytes())])));
                assert!(told.insert(key), "{got:?} again");
            }
            assert_eq!(told, keys());
            other.ok("FLUSHDB");
            assert_eq!(target.reply(), message(Reply::Null));
            // BCAST invalidations are redirected too.
            client.ok("CLIENT TRACKING OFF");
            client.ok(&format!("CLIENT TRACKING ON BCAST PREFIX key: REDIRECT {id}"));
            other.ok("MSET {t}x 1 key:{t}b 1 key:{t}a 2");
            let both = ["key:{t}a", "key:{t}b"].map(|key| Reply::Bulk(key.into())).to_vec();
            assert_eq!(target.reply(), message(Reply::Array(both)));
            client.ok("CLIENT TRACKING OFF");
        }
    });
}

#[test]
fn redirected_to_itself() {
    on_all_servers(|server, _| {
        let mut client = Client::resp3(server);
        let mut other = Client::resp2(server);
        let id = client.id();
        client.ok(&format!("CLIENT TRACKING ON REDIRECT {id}"));
        assert_eq!(client.cmd("CLIENT GETREDIR").int(), id);
        client.read_all();
        for n in 0..KEYS / 2 {
            other.ok(&format!("SET {} v", key(n)));
        }
        assert_eq!(client.invalidated_keys(KEYS / 2).len(), KEYS / 2);
        for n in KEYS / 2..KEYS {
            client.send(&format!("SET {} v", key(n)));
            assert_eq!(client.conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
            assert_eq!(client.next_invalidation(), [key(n)]);
        }
    });
}

#[test]
fn a_broken_redirection_is_reported() {
    on_all_servers(|server, _| {
        let mut other = Client::resp2(server);
        let mut client = Client::resp3(server);
        for mut target in targets(server, &["HELLO 3"]) {
            let id = target.id();
            client.ok(&format!("CLIENT TRACKING ON REDIRECT {id}"));
            for n in 0..KEYS {
                client.ok(&format!("GET {}", key(n)));
            }
            drop(target);
            wait_until("it is gone", || other.cmd(&format!("CLIENT LIST ID {id}")).text().is_empty());
            // The broken redirection is not noticed until a message is lost.
            assert_eq!(info(&mut client), (words(&["on"]), id, words(&[])));
            let lost = Reply::Push(vec![Reply::Bulk(b"tracking-redir-broken".to_vec()), Reply::Int(id)]);
            for n in 0..KEYS {
                other.ok(&format!("SET {} v", key(n)));
                assert_eq!(client.push(), lost);
            }
            other.ok("FLUSHALL");
            assert_eq!(client.push(), lost);
            assert_eq!(info(&mut client), (words(&["on", "broken_redirect"]), id, words(&[])));
            assert_eq!(line_field(&client.cmd("CLIENT INFO").text(), "flags"), Some("tR"));
            client.ok("CLIENT TRACKING ON");
            assert_eq!(info(&mut client), (words(&["on"]), 0, words(&[])));
        }
    });
}

/// A target counts as gone after QUIT, even while its last reply is being sent. Messages to it would be lost.
#[test]
fn a_target_that_has_quit_is_gone() {
    for shards in ["1", "2", "4"] {
        let server = launch(Launch::basalt(), shards);
        let mut other = Client::resp2(&server);
        let mut client = Client::resp3(&server);
        other.ok("SETRANGE large 33554431 x");
        for mut target in targets(&server, &["HELLO 3"]) {
            let id = target.id();
            client.ok(&format!("CLIENT TRACKING ON REDIRECT {id}"));
            client.ok("GET key:1");
            target.send("GET large");
            target.send("QUIT");
            let flags = |line: String| line_field(&line, "flags").unwrap_or_default().to_owned();
            wait_until("it has quit", || flags(other.cmd(&format!("CLIENT LIST ID {id}")).text()).contains('c'));
            other.ok("SET key:1 v");
            let lost = Reply::Push(vec![Reply::Bulk(b"tracking-redir-broken".to_vec()), Reply::Int(id)]);
            assert_eq!(client.push(), lost);
            client.ok("CLIENT TRACKING OFF");
        }
    }
}
