//! The random requests of a history (see [`transactions`](super::transactions)): commands, MULTI blocks and scripts on
//! a few keys. Every write names its request, so the log shows the order of the requests that wrote.

use crate::keyspace::Rng;
use crate::slots::SlotMap;

/// Lines that a client sends in one go, and that take effect at one moment.
pub(super) struct Request {
    pub commands: String,
    /// The keys that it reads or writes.
    pub keys: Vec<String>,
    pub form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Command,
    /// A script, with all its keys declared or none.
    Script,
    /// A MULTI block, or a command over the whole node.
    Barrier,
}

impl Request {
    /// Returns whether the request keeps its place in a pipeline among requests on any keys. `slots` is `None` if slots
    /// move, so that any keys may be on one shard.
    pub(super) fn is_barrier(&self, slots: Option<&SlotMap>) -> bool {
        let spans_shards = |slots: &SlotMap| {
            let shard = |key: &String| slots.shard_of_key(key.as_bytes());
            self.keys.iter().any(|key| shard(key) != shard(&self.keys[0]))
        };
        match self.form {
            Form::Command => slots.is_some_and(spans_shards),
            Form::Script => false,
            Form::Barrier => true,
        }
    }

    pub(super) fn shares_a_key(&self, other: &Request) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }
}

/// The mix of a history's requests. Shares are per thousand.
pub(super) struct Workload {
    pub keys: usize,
    /// The share of single commands among the requests.
    single: usize,
    /// Of the other requests, the share that takes locks: WATCH, scripts and commands over the whole node.
    locking: usize,
    /// The share of writes, and of commands with several keys, among the commands.
    writes: usize,
    multi_key: usize,
}

impl Workload {
    pub(super) fn new(rng: &mut Rng) -> Workload {
        Workload {
            keys: [1, 2, 3, 4, 6, 8, 8, 40][rng.below(8)],
            single: rng.below(900),
            locking: [0, 100, 300, 700][rng.below(4)],
            writes: 100 + rng.below(800),
            multi_key: [200, 500, 800][rng.below(3)],
        }
    }

    /// Returns a random request, which is the history's request `number`.
    pub(super) fn request(&self, rng: &mut Rng, number: usize) -> Request {
        let mut builder = Builder { workload: self, rng, name: format!("#{number};"), keys: Vec::new() };
        let (form, commands) = builder.request();
        Request { commands, keys: builder.keys, form }
    }
}

struct Builder<'a> {
    workload: &'a Workload,
    rng: &'a mut Rng,
    /// The value that the request writes.
    name: String,
    keys: Vec<String>,
}

impl Builder<'_> {
    fn request(&mut self) -> (Form, String) {
        if self.chance(self.workload.single) {
            return (Form::Command, self.command());
        }
        if !self.chance(self.workload.locking) {
            return (Form::Barrier, format!("MULTI\n{}\nEXEC", self.commands().join("\n")));
        }
        let commands = match self.rng.below(10) {
            0 => "DBSIZE".into(),
            1 => format!("MULTI\n{}\nDBSIZE\n{}\nEXEC", self.command(), self.command()),
            2 => format!("MULTI\n{}\nFLUSHALL ASYNC\nSET {} {}\nEXEC", self.command(), self.key(), self.name),
            3..7 => {
                let watched = self.key();
                format!("WATCH {watched}\nGET {watched}\nMULTI\n{}\nEXEC", self.commands().join("\n"))
            }
            _ => return (Form::Script, self.script()),
        };
        (Form::Barrier, commands)
    }

    fn script(&mut self) -> String {
        let call = |command: &String| format!("redis.call('{}')", command.replace(' ', "','"));
        let calls: Vec<String> = self.commands().iter().map(call).collect();
        let declared = if self.chance(700) { &self.keys[..] } else { &[] };
        format!("EVAL \"return {{{}}}\" {} {}", calls.join(","), declared.len(), declared.join(" "))
    }

    fn commands(&mut self) -> Vec<String> {
        (0..1 + self.rng.below(3)).map(|_| self.command()).collect()
    }

    fn command(&mut self) -> String {
        let (writes, name) = (self.chance(self.workload.writes), self.name.clone());
        if !self.chance(self.workload.multi_key) {
            let key = self.key();
            return match (writes, self.rng.below(2)) {
                (true, 0) => format!("APPEND {key} {name}"),
                (true, _) => format!("SET {key} {name}"),
                (false, _) => format!("GET {key}"),
            };
        }
        let keys: Vec<String> = (0..2 + self.rng.below(2)).map(|_| self.key()).collect();
        match (writes, self.rng.below(4)) {
            // The last key never exists. It names the request in the log.
            (true, 0) => format!("DEL {} {name}", keys.join(" ")),
            (true, _) => format!("MSET {} {name}", keys.join(&format!(" {name} "))),
            (false, 0) => format!("EXISTS {}", keys.join(" ")),
            (false, _) => format!("MGET {}", keys.join(" ")),
        }
    }

    fn key(&mut self) -> String {
        let key = format!("k{}", self.rng.below(self.workload.keys));
        self.keys.push(key.clone());
        key
    }

    fn chance(&mut self, per_thousand: usize) -> bool {
        self.rng.below(1000) < per_thousand
    }
}
