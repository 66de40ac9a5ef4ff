//! Test helpers: a tracking client, and a runner that repeats a scenario on several servers.

use crate::common::conn::{Conn, Reply};
use crate::common::{Launch, Server, shard_of};
use std::collections::{BTreeSet, VecDeque};

/// Enough keys for several on each shard.
pub(super) const KEYS: usize = 24;

pub(super) fn launch(server: Launch, shards: &str) -> Server {
    server.args(&["--enable-debug-command", "yes", "--shards", shards]).start()
}

/// Runs a scenario on a redis-server, and on Basalt with different numbers of shards.
pub(super) fn on_all_servers(scenario: impl Fn(&Server, usize)) {
    println!("redis-server");
    scenario(&launch(Launch::redis(), "1"), 1);
    for shards in [1, 2, 4] {
        println!("{shards} shards");
        scenario(&launch(Launch::basalt(), &shards.to_string()), shards);
    }
}

pub(super) fn key(n: usize) -> String {
    format!("key:{n}")
}

pub(super) fn keys() -> BTreeSet<String> {
    (0..KEYS).map(key).collect()
}

/// A connection that separates push messages from replies.
pub(super) struct Client {
    pub conn: Conn,
    pub pushes: VecDeque<Reply>,
}

impl Client {
    pub(super) fn resp2(server: &Server) -> Client {
        Client { conn: server.conn(), pushes: VecDeque::new() }
    }

    pub(super) fn resp3(server: &Server) -> Client {
        let mut client = Client::resp2(server);
        client.ok("HELLO 3");
        client
    }

    /// Returns a RESP3 client with tracking enabled with the options in `how`.
    #[track_caller]
    pub(super) fn tracking(server: &Server, how: &str) -> Client {
        let mut client = Client::resp3(server);
        client.ok(&format!("CLIENT TRACKING ON {how}"));
        client
    }

    pub(super) fn id(&mut self) -> i64 {
        self.cmd("CLIENT ID").int()
    }

    pub(super) fn send(&mut self, line: &str) {
        self.conn.send(&line.split_whitespace().collect::<Vec<_>>()).expect("a server that reads");
    }

    /// Returns the next reply, and queues any pushes that precede it.
    #[track_caller]
    pub(super) fn reply(&mut self) -> Reply {
        loop {
            match self.conn.read().unwrap_or_else(|error| panic!("no reply: {error}")) {
                Reply::Push(items) => self.pushes.push_back(Reply::Push(items)),
                reply => return reply,
            }
        }
    }

    #[track_caller]
    pub(super) fn cmd(&mut self, line: &str) -> Reply {
        self.send(line);
        self.reply()
    }

    #[track_caller]
    pub(super) fn ok(&mut self, line: &str) -> Reply {
        let reply = self.cmd(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
        reply
    }

    /// Runs a command that must fail, and returns the error text.
    #[track_caller]
    pub(super) fn refused(&mut self, line: &str) -> String {
        match self.cmd(line) {
            Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
            other => panic!("{line}: {other:?}"),
        }
    }

    /// Returns the next push message.
    #[track_caller]
    pub(super) fn push(&mut self) -> Reply {
        self.pushes.pop_front().unwrap_or_else(|| {
            let push = self.conn.read().unwrap_or_else(|error| panic!("no message: {error}"));
            assert!(matches!(push, Reply::Push(_)), "a reply instead of a message: {push:?}");
            push
        })
    }

    /// Returns the keys of the next invalidation.
    #[track_caller]
    pub(super) fn next_invalidation(&mut self) -> Vec<String> {
        keys_of(&self.push())
    }

    /// Reads invalidations until `count` keys have arrived, and asserts that none repeats.
    #[track_caller]
    pub(super) fn invalidated_keys(&mut self, count: usize) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        while all.len() < count {
            for key in self.next_invalidation() {
                assert!(all.insert(key.clone()), "{key} is invalidated twice");
            }
        }
        assert_eq!(all.len(), count, "{all:?}");
        all
    }

    /// Reads every key, with a mix of commands.
    #[track_caller]
    pub(super) fn read_all(&mut self) {
        for n in 0..KEYS / 2 {
            self.ok(&format!("GET {}", key(n)));
        }
        let rest: Vec<String> = (KEYS / 2..KEYS).map(key).collect();
        self.ok(&format!("MGET {}", rest.join(" ")));
    }

    /// Asserts that no invalidation is pending. `other` changes a tracked marker key on each shard, and the markers
    /// must be the next invalidations.
    #[track_caller]
    pub(super) fn assert_no_invalidation(&mut self, other: &mut Client, shards: usize) {
        let last = marker_keys(shards);
        for key in &last {
            self.ok(&format!("GET {key}"));
        }
        for key in &last {
            other.ok(&format!("SET {key} x"));
        }
        let told = self.invalidated_keys(last.len());
        assert_eq!(told, last);
    }
}

/// Returns one marker key per shard, which no scenario uses otherwise.
pub(super) fn marker_keys(shards: usize) -> BTreeSet<String> {
    let on = |shard| (0..).map(|n| format!("last:{n}")).find(|key| shard_of(key.as_bytes(), shards) == shard);
    (0..shards).filter_map(on).collect()
}

/// Returns the keys of an invalidation message. A flush message has a null instead.
#[track_caller]
pub(super) fn keys_of(push: &Reply) -> Vec<String> {
    let items = push.items();
    assert_eq!((items.len(), items[0].text()), (2, "invalidate".to_owned()), "{push:?}");
    items[1].items().iter().map(Reply::text).collect()
}

pub(super) fn flush_message() -> Reply {
    Reply::Push(vec![Reply::Bulk(b"invalidate".to_vec()), Reply::Null])
}

/// TRACKINGINFO as (flags, redirect, prefixes).
#[track_caller]
pub(super) fn info(client: &mut Client) -> (Vec<String>, i64, Vec<String>) {
    let info = client.cmd("CLIENT TRACKINGINFO");
    let list = |field: &str| info.get(field).expect(field).items().iter().map(Reply::text).collect();
    (list("flags"), info.get("redirect").expect("redirect").int(), list("prefixes"))
}

pub(super) fn words(list: &[&str]) -> Vec<String> {
    list.iter().map(|word| word.to_string()).collect()
}
