//! Random writes with every write command and option of Redis 8.8 and Valkey 9.1, with Basalt as replica and as primary.
//!
//! The commands come from the peers' own COMMAND DOCS. A run fails unless the primary has accepted each command and each
//! option. Half of the replicas join in the middle, under writes. No link may break, no replica may meet an error, and
//! all nodes must have the same data after each round.
//!
//! `BASALT_PEER_ROUNDS` (default 12) sets the number of rounds.

use super::grammar::{Command, write_commands};
use super::values::{SHORT_TTL_MS, Values, now_ms};
use crate::common::conn::escape;
use crate::common::contents::Contents;
use crate::common::{Conn, Kind, Node, Reply, WAIT_TIMEOUT, seed, wait_until};
use crate::differential::generator::{Args, with, words};
use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

const DEFAULT_ROUNDS: usize = 12;
const WRITES_PER_ROUND: usize = 1000;
const DATABASES: usize = 2;
/// The number of writes to a key that a failure shows.
const SHOWN_WRITES: usize = 12;
/// A short timeout would break links on a busy machine.
const DIRECTIVES: [(&str, &str); 2] = [("repl-timeout", "60"), ("stream-node-max-entries", "4")];

/// Returns how often a command is chosen. Keys must grow faster than they are emptied.
fn weight(command: &Command) -> usize {
    match command.name.as_str() {
        "flushall" | "flushdb" | "swapdb" => 1,
        "xadd" | "xreadgroup" | "rpush" | "zadd" | "geoadd" | "sadd" | "hsetex" => 120,
        "xgroup|create" | "geosearchstore" | "migrate" => 60,
        _ => 20,
    }
}

/// Returns whether Redis 8.8 may trim more entries than it tells its replicas to. Its own replicas then differ too.
fn is_misreplicated_by_redis(args: &Args) -> bool {
    let has = |token: &str| args.iter().any(|arg| arg == token.as_bytes());
    has("MINID") && has("~") && (has("DELREF") || has("ACKED"))
}

struct Writer {
    conn: Conn,
    kind: Kind,
    commands: Vec<Command>,
    values: Values,
    /// The commands and options that this run leaves out.
    unsent: &'static [&'static str],
    /// The commands and options that the primary has not accepted yet.
    missing: BTreeSet<String>,
    recent: VecDeque<(Args, Reply)>,
}

impl Writer {
    fn new(primary: &Node, peers: &[Kind], unsent: &'static [&'static str]) -> Writer {
        let of_peer = |peer: &Kind| write_commands(&mut Node::start(*peer, &[]).conn());
        let commands: Vec<Command> =
            peers.iter().flat_map(of_peer).filter(|it| !unsent.contains(&it.name.as_str())).collect();
        let mut missing: BTreeSet<String> = commands.iter().flat_map(Command::features).collect();
        missing.retain(|feature| !unsent.contains(&feature.as_str()));
        println!("{peers:?} have {} write commands and options", missing.len());
        let values = Values::new(seed(), primary);
        Writer { conn: primary.conn(), kind: primary.kind, commands, values, unsent, missing, recent: VecDeque::new() }
    }

    /// Returns the index of the next command. It prefers those with an option that the primary has not accepted yet.
    fn choose(&mut self) -> usize {
        let rng = &mut self.values.rng;
        if !self.missing.is_empty() && rng.chance(3) {
            let wanted = self.missing.iter().nth(rng.below(self.missing.len())).expect("an index below the length");
            let name = wanted.split(' ').next().unwrap_or_default();
            let has_it = |command: &Command| command.name == name && command.features().contains(wanted);
            return self.commands.iter().position(has_it).expect("a command for each option");
        }
        let mut left = rng.below(self.commands.iter().map(weight).sum());
        let is_chosen = |command: &Command| left.checked_sub(weight(command)).map(|rest| left = rest).is_none();
        self.commands.iter().position(is_chosen).expect("a number below the sum of the weights")
    }

    /// Sends one write: alone, in a MULTI block or from a script.
    fn write(&mut self, is_syncing: bool) {
        let index = self.choose();
        let command = &self.commands[index];
        // FLUSHALL aborts a full sync on the peers.
        if is_syncing && command.name == "flushall" {
            return;
        }
        let call = command.call(&mut self.values);
        if call.features.iter().any(|feature| self.unsent.contains(&feature.as_str())) {
            return;
        }
        if matches!(self.kind, Kind::Redis8) && is_misreplicated_by_redis(&call.args) {
            return;
        }
        let reply = match self.values.rng.below(10) {
            0 => self.conn.argv(&with(words("EVAL return(redis.pcall(unpack(ARGV))) 0"), call.args.clone())),
            1 => {
                self.conn.ok("MULTI");
                self.conn.ok("INCR blocks");
                self.conn.argv(&call.args);
                let replies = self.conn.cmd("EXEC");
                if replies.is_error() { replies } else { replies.items().remove(1) }
            }
            _ => self.conn.argv(&call.args),
        };
        if !reply.is_error() {
            self.values.note_reply(command, &reply);
            call.features.iter().for_each(|feature| _ = self.missing.remove(feature));
            self.recent.push_front((call.args, reply));
            self.recent.truncate(WRITES_PER_ROUND);
        }
    }

    fn writes_to(&self, key: &[u8]) -> String {
        let writes = self.recent.iter().filter(|(args, _)| args.iter().any(|arg| arg == key)).take(SHOWN_WRITES);
        writes.map(|(args, reply)| format!("\n  {} => {reply:?}", escape(&args.join(&b' ')))).collect()
    }

    /// Returns a difference between two nodes, if there is one.
    fn difference(&self, primary: &mut Conn, replica: &mut Conn) -> Option<String> {
        if libraries(primary) != libraries(replica) {
            return Some("the functions differ".to_owned());
        }
        (0..DATABASES).find_map(|db| {
            let keys = |conn: &mut Conn| {
                conn.ok(&format!("SELECT {db}"));
                conn.ok("KEYS *").items()
            };
            let keys: BTreeSet<Vec<u8>> = [keys(primary), keys(replica)].concat().iter().map(Reply::bytes).collect();
            keys.iter().find_map(|key| {
                let read = |conn: &mut Conn| Contents::of(conn, key).without_idle_consumers();
                let what = read(primary).difference(&read(replica), 0)?;
                Some(format!("database {db}, {}: {what}\nlatest writes first:{}", escape(key), self.writes_to(key)))
            })
        })
    }

    fn assert_same_data(&self, primary: &Node, replicas: &[Node]) {
        let end_of_short_ttls = now_ms() + SHORT_TTL_MS;
        wait_until("the short expiries have passed", || now_ms() > end_of_short_ttls);
        for replica in replicas {
            let start = Instant::now();
            // The primary may still be removing expired fields, so a difference must last.
            loop {
                let offset = primary.info().offset();
                wait_until("the replica has caught up", || {
                    let info = replica.info();
                    assert!(!info.has("master_link_refused"), "{}", replica.log());
                    info.link_up() && info.offset() >= offset
                });
                let Some(what) = self.difference(&mut primary.conn(), &mut replica.conn()) else { break };
                assert!(start.elapsed() < WAIT_TIMEOUT / 4, "{:?} and {:?}: {what}", primary.kind, replica.kind);
            }
        }
    }
}

fn libraries(conn: &mut Conn) -> BTreeSet<String> {
    let code = |library: &Reply| library.get("library_code").expect("a library's code").text();
    conn.ok("FUNCTION LIST WITHCODE").items().iter().map(code).collect()
}

fn run(primary: Kind, replica_kinds: &[Kind], commands_of: &[Kind], unsent: &'static [&'static str]) {
    let rounds = std::env::var("BASALT_PEER_ROUNDS").map_or(DEFAULT_ROUNDS, |text| text.parse().expect("a number"));
    let primary = Node::start(primary, &DIRECTIVES);
    if !primary.is_basalt() {
        // The peers notice the timeout of a blocking command only at a tick.
        primary.set("hz", "500");
    }
    let mut writer = Writer::new(&primary, commands_of, unsent);
    let mut replicas = Vec::new();
    for round in 0..rounds {
        let is_syncing = round == 0 || round == rounds / 2;
        if is_syncing {
            for kind in replica_kinds {
                let replica = Node::start(*kind, &DIRECTIVES);
                replica.replicate(primary.port);
                replicas.push(replica);
            }
        }
        (0..WRITES_PER_ROUND).for_each(|_| writer.write(is_syncing));
        writer.assert_same_data(&primary, &replicas);
    }
    assert!(writer.missing.is_empty(), "never accepted: {:?}", writer.missing);
    let info = primary.info();
    assert_eq!((info.number("sync_full"), info.number("sync_partial_ok")), (replicas.len() as i64, 0));
    for replica in &mut replicas {
        assert_eq!(replica.info().number("total_error_replies"), 0, "{:?}: {}", replica.kind, replica.log());
        replica.assert_healthy();
    }
}

const BASALTS: &[Kind] = &[Kind::Basalt(1), Kind::Basalt(3)];
/// A Basalt primary gets the commands of both peers, whichever follows it.
const PEERS: &[Kind] = &[Kind::Redis8, Kind::Valkey];
/// A BITFIELD whose writes all overflow still extends the string, and neither peer sends that to its replicas.
const NOT_REPLICATED_BY_PEERS: &[&str] = &["bitfield FAIL"];
/// Redis's writes whose state Valkey cannot hold in any form.
const NOT_FOR_VALKEY: &[&str] = &["xnack", "xcfgset", "xidmprecord", "xadd IDMP", "xadd IDMPAUTO"];

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn basalt_follows_redis() {
    run(Kind::Redis8, BASALTS, &[Kind::Redis8], NOT_REPLICATED_BY_PEERS);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn basalt_follows_valkey() {
    run(Kind::Valkey, BASALTS, &[Kind::Valkey], NOT_REPLICATED_BY_PEERS);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn redis_follows_one_shard() {
    run(Kind::Basalt(1), &[Kind::Redis8], PEERS, &[]);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn redis_follows_three_shards() {
    run(Kind::Basalt(3), &[Kind::Redis8], PEERS, &[]);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn valkey_follows_one_shard() {
    run(Kind::Basalt(1), &[Kind::Valkey], PEERS, NOT_FOR_VALKEY);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn valkey_follows_three_shards() {
    run(Kind::Basalt(3), &[Kind::Valkey], PEERS, NOT_FOR_VALKEY);
}
