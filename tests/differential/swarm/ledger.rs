//! A client whose values name their key and version. It keeps its keys through a whole run, so it notices a lost write,
//! a key that returns, an eviction or expiry that is not due, a stale replica after WAIT, and a missing invalidation.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Round;
use super::client::{Client, Interrupted};
use super::nodes::{Nodes, PATIENCE};
use super::plan::{Plan, size_up_to};
use super::templates;
use crate::common::{Reply, Rng, ok, wait_up_to};
use crate::differential::generator::{Args, with, words};

const SHORT_TTL: Duration = Duration::from_millis(20);
/// Allows for a node's clock, which stands still within a tick.
const CLOCK_SLACK: Duration = Duration::from_millis(500);
/// About the most that a ledger stores, or sends in one pipeline.
const MAX_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ttl {
    None,
    Long,
    Short,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    number: u64,
    ttl: Ttl,
}

#[derive(Clone, Debug, Default)]
struct Key {
    /// The last version that was acknowledged or read. `None` means that the key is absent.
    current: Option<Version>,
    expired_by: Option<Instant>,
    /// The writes without a reply. Each may take effect until the end of the round.
    doubtful: Vec<Option<Version>>,
}

enum Operation {
    Read(Vec<usize>),
    Write(Vec<usize>, Option<Version>),
}

/// The keys in a client-side cache.
#[derive(Default)]
struct Cache {
    keys: BTreeSet<usize>,
    /// The cached keys that have changed, so that an invalidation is owed.
    stale: BTreeSet<usize>,
}

pub(super) struct Ledger {
    name: String,
    keys: Vec<Key>,
    versions: u64,
    cache: Cache,
}

impl Ledger {
    pub(super) fn new(number: usize, rng: &mut Rng) -> Ledger {
        let keys = vec![Key::default(); rng.pick(&[8, 100, 1500])];
        Ledger { name: format!("ledger{number}:"), keys, versions: 0, cache: Cache::default() }
    }

    pub(super) fn run(&mut self, round: &Round, rng: &mut Rng) -> Result<(), Interrupted> {
        let (nodes, plan) = (round.nodes, round.nodes.plan);
        let mut client = Client::connect(nodes, rng)?;
        let tracks = plan.has_tracking && rng.chance(2);
        if tracks {
            client.ask("HELLO 3")?;
            client.is_resp3 = true;
            let mode = if rng.chance(4) { format!("BCAST PREFIX {}", self.name) } else { String::new() };
            client.ask(&format!("CLIENT TRACKING ON {mode}"))?;
        }
        self.cache = Cache::default();
        // A tenth of the largest size is about the mean.
        let max_keys = (10 * MAX_BYTES / self.max_value_bytes(plan)).min(1000);
        let (width, read_share) = (rng.pick(&[1, 4, 40]).min(max_keys), rng.pick(&[3, 5, 9]));
        while !round.is_over() && !rng.chance(50) {
            let count = size_up_to(rng, max_keys / width);
            let operations: Vec<Operation> = (0..count).map(|_| self.choose(rng, width, read_share)).collect();
            self.apply(plan, &mut client, &operations)?;
            while tracks && !self.cache.stale.is_empty() {
                self.on_invalidation(&client.read()?);
            }
            if let Some(Operation::Write(keys, Some(version))) = operations.last()
                && self.keys[keys[0]].current == Some(*version)
                && (nodes.all.len() > 1 && !tracks && rng.chance(4))
            {
                self.read_on_replica(nodes, &mut client, keys, rng)?;
            }
        }
        Ok(())
    }

    /// Reads every key after a round, which settles the doubtful writes.
    pub(super) fn read_all(&mut self, nodes: &Nodes) {
        let reads: Vec<Operation> = (0..self.keys.len()).map(|key| Operation::Read(vec![key])).collect();
        wait_up_to(PATIENCE, "a client can read its keys", || {
            nodes.wait_for_primary();
            let client = Client::connect(nodes, &mut Rng::new(self.versions));
            client.and_then(|mut client| self.apply(nodes.plan, &mut client, &reads)).is_ok()
        });
        self.keys.iter_mut().for_each(|key| key.doubtful.clear());
    }

    fn read_on_replica(
        &self,
        nodes: &Nodes,
        client: &mut Client,
        keys: &[usize],
        rng: &mut Rng,
    ) -> Result<(), Interrupted> {
        let outages = [&nodes.primary_outages, &nodes.replica_outages].map(|outages| (outages, outages.ended()));
        let (mut reader, replicas) = (Client::connect_to(nodes, true, rng)?, nodes.all.len() - 1);
        if client.ask(&format!("WAIT {replicas} 50"))? != Reply::Int(replicas as i64) {
            return Ok(());
        }
        for &key in keys {
            let (sent, value) = (Instant::now(), reader.ask(&format!("GET {}{key}", self.name))?);
            let is_calm = !outages.iter().any(|(outages, ended)| outages.any_after(*ended));
            if is_calm && self.explain(nodes.plan, key, &value, sent).is_none() {
                return Err(reader.reject(0, &value, &("on a replica after WAIT", &self.keys[key])));
            }
        }
        Ok(())
    }

    fn choose(&mut self, rng: &mut Rng, width: usize, read_share: usize) -> Operation {
        let keys: Vec<usize> = (0..size_up_to(rng, width)).map(|_| rng.below(self.keys.len())).collect();
        if rng.below(10) < read_share {
            return Operation::Read(keys);
        }
        self.versions += 1;
        let ttl = rng.pick(&[Ttl::None, Ttl::None, Ttl::None, Ttl::Long, Ttl::Long, Ttl::Short]);
        let keys = if ttl == Ttl::None { keys } else { keys[..1].to_vec() };
        Operation::Write(keys, (!rng.chance(8)).then_some(Version { number: self.versions, ttl }))
    }

    fn max_value_bytes(&self, plan: &Plan) -> usize {
        plan.max_value_bytes.min(10 * MAX_BYTES / self.keys.len())
    }

    fn value(&self, plan: &Plan, key: usize, Version { number, .. }: Version) -> Vec<u8> {
        let filler = templates::value(&mut Rng::new(number << 16 | key as u64), self.max_value_bytes(plan));
        [format!("{}{key}@{number};", self.name).into_bytes(), filler].concat()
    }

    fn command(&self, plan: &Plan, operation: &Operation) -> Args {
        let name = |key: &usize| format!("{}{key}", self.name).into_bytes();
        match operation {
            Operation::Read(keys) => with(words(if keys.len() == 1 { "GET" } else { "MGET" }), keys.iter().map(name)),
            Operation::Write(keys, None) => with(words("DEL"), keys.iter().map(name)),
            Operation::Write(keys, Some(version)) => {
                let pairs = keys.iter().flat_map(|key| [name(key), self.value(plan, *key, *version)]);
                let options = match version.ttl {
                    Ttl::None => String::new(),
                    Ttl::Long => "EX 100000".to_owned(),
                    Ttl::Short => format!("PX {}", SHORT_TTL.as_millis()),
                };
                with(words(if keys.len() == 1 { "SET" } else { "MSET" }), pairs.chain(words(&options)))
            }
        }
    }

    /// Runs a pipeline, and checks its replies.
    fn apply(&mut self, plan: &Plan, client: &mut Client, operations: &[Operation]) -> Result<(), Interrupted> {
        let commands = operations.iter().map(|operation| self.command(plan, operation)).collect();
        let (sent, mut replies, mut index) = (Instant::now(), Vec::new(), 0);
        let mut end = client.exchange(commands, operations.len(), &mut replies);
        for reply in &replies {
            match (operations.get(index), reply) {
                (_, Reply::Push(_)) => {
                    self.on_invalidation(reply);
                    continue;
                }
                // A refused command has not run.
                (_, Reply::Error(text)) if text.starts_with(b"OOM") && client.may_lack_memory() => {}
                (Some(Operation::Read(keys)), _) if !reply.is_error() => {
                    let values = if let Reply::Array(values) = reply { values } else { std::slice::from_ref(reply) };
                    if values.len() != keys.len() {
                        return Err(client.reject(index, reply, &keys));
                    }
                    for (&key, value) in keys.iter().zip(values) {
                        let state = self.explain(plan, key, value, sent);
                        self.set(key, state.ok_or_else(|| client.reject(index, value, &(key, &self.keys[key])))?);
                        self.cache.keys.extend((!value.is_nil()).then_some(key));
                    }
                }
                (Some(Operation::Write(keys, None)), Reply::Int(_)) => keys.iter().for_each(|key| self.set(*key, None)),
                (Some(Operation::Write(keys, state @ Some(_))), _) if *reply == ok() => {
                    keys.iter().for_each(|key| self.set(*key, *state));
                }
                _ => {
                    end = Err(client.reject(index, reply, &"success"));
                    break;
                }
            }
            index += 1;
        }
        for operation in &operations[index..] {
            if let Operation::Write(keys, state) = operation {
                keys.iter().for_each(|key| self.keys[*key].doubtful.push(*state));
            }
        }
        end
    }

    /// Returns the possible state of a key that explains the reply to a read.
    fn explain(&self, plan: &Plan, key: usize, reply: &Reply, sent: Instant) -> Option<Option<Version>> {
        let Key { current, expired_by, doubtful } = &self.keys[key];
        let current = current.filter(|_| expired_by.is_none_or(|time| sent < time));
        let mut states = [current].into_iter().chain(doubtful.iter().copied());
        let may_vanish = |version: Version| version.ttl == Ttl::Short || plan.may_evict(version.ttl != Ttl::None);
        match reply {
            Reply::Bulk(value) => states.find(|state| state.is_some_and(|it| *value == self.value(plan, key, it))),
            _ => (reply.is_nil() && states.any(|state| state.is_none_or(may_vanish))).then_some(None),
        }
    }

    fn set(&mut self, index: usize, state: Option<Version>) {
        let key = &mut self.keys[index];
        if std::mem::replace(&mut key.current, state) != state {
            key.expired_by = state.filter(|it| it.ttl == Ttl::Short).map(|_| Instant::now() + SHORT_TTL + CLOCK_SLACK);
            self.cache.stale.extend(self.cache.keys.take(&index));
        }
    }

    fn on_invalidation(&mut self, push: &Reply) {
        let Reply::Array(names) = &push.items()[1] else { return self.cache = Cache::default() };
        for name in names.iter().map(Reply::text) {
            let key = name.strip_prefix(&self.name).and_then(|number| number.parse().ok());
            let key: usize = key.unwrap_or_else(|| panic!("{} gets an invalidation of {name}", self.name));
            self.cache.keys.remove(&key);
            self.cache.stale.remove(&key);
        }
    }
}
