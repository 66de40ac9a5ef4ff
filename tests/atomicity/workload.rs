//! Generates the requests of one window from a seed: single commands, pipelines, MULTI blocks with and without WATCH,
//! Lua scripts, and clients that disconnect without reading their replies.

use crate::common::{Rng, shard_of};
use crate::model::{BitOp, Cmd, FIRST_SINK, Id, KEYS, Key, Values};

/// Units that a client sends in a window, so that a window of 50 clients has some 300 commands.
const UNITS: usize = 4;
/// On average, one in this many units ends with the client being dropped.
const DROPPED_ONE_IN: usize = 150;
/// On average, one in this many commands operates on whole databases.
const WIDE_ONE_IN: usize = 60;
/// The shard count, which determines which commands of a pipeline are ordered.
pub(crate) const SHARDS: usize = 4;

/// Runs the commands in ARGV, each preceded by its length, and replies as EXEC would.
const RUN_COMMANDS: &str = "local replies, at = {}, 1
    while ARGV[at] do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return replies";

pub(crate) type Args = Vec<Vec<u8>>;

/// A command that is recorded for the checker.
pub(crate) struct Planned {
    pub cmd: Cmd,
    /// Indices of earlier commands in the same script that must take effect first.
    pub after: Vec<usize>,
    pub watch: Option<usize>,
}

/// How a reply is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// A plain acknowledgement: OK or QUEUED.
    Ack,
    /// The reply to the script's command with this index.
    Reply(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Then {
    Read,
    /// The connection is closed after the requests.
    Close,
    /// The connection is reset after the requests.
    Reset,
}

/// Requests that are sent together. The next unit is sent when all their replies have arrived.
pub(crate) struct Unit {
    pub requests: Vec<Args>,
    pub expects: Vec<Expect>,
    pub then: Then,
}

/// The requests of one client in one window.
pub(crate) struct Script {
    pub planned: Vec<Planned>,
    pub units: Vec<Unit>,
}

/// Whether slots move between shards during the test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slots {
    Stay,
    Move,
}

/// The database that a client stays in.
pub(crate) fn database_of(client: usize) -> u8 {
    u8::from(client % 6 == 5)
}

pub(crate) struct ScriptBuilder<'a> {
    rng: Rng,
    slots: Slots,
    database: u8,
    values: &'a mut Values,
    /// The prefix of every value in this script. `written` counts the values.
    prefix: String,
    written: usize,
    script: Script,
}

/// Returns the script of one client in one window. It is deterministic for a given seed.
pub(crate) fn script(seed: u64, window: usize, client: usize, slots: Slots, values: &mut Values) -> Script {
    let mut rng = Rng::new(seed ^ (window as u64) << 20 ^ client as u64);
    rng.next();
    let script = Script { planned: Vec::new(), units: Vec::new() };
    let prefix = format!("{window}.{client}.");
    let mut maker = ScriptBuilder { rng, slots, database: database_of(client), values, prefix, written: 0, script };
    for _ in 0..UNITS {
        maker.unit();
    }
    maker.script
}

impl ScriptBuilder<'_> {
    fn key(&mut self) -> Key {
        self.rng.below(FIRST_SINK) as Key
    }

    fn any_key(&mut self) -> Key {
        self.rng.below(KEYS.len()) as Key
    }

    /// Returns a random number of distinct keys.
    fn keys(&mut self) -> Vec<Key> {
        let count = 1 + self.rng.below(4);
        let mut keys: Vec<Key> = Vec::new();
        while keys.len() < count {
            let key = self.any_key();
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        keys
    }

    fn two_keys(&mut self) -> (Key, Key) {
        let from = self.key();
        loop {
            let to = self.any_key();
            if to != from {
                return (from, to);
            }
        }
    }

    /// Returns a value that no other command writes.
    fn value(&mut self) -> Id {
        self.written += 1;
        self.values.id(format!("{}{};", self.prefix, self.written).as_bytes())
    }

    fn pairs(&mut self) -> Vec<(Key, Id)> {
        let keys = self.keys();
        keys.into_iter().map(|key| (key, self.value())).collect()
    }

    fn wide(&mut self) -> Cmd {
        match self.rng.below(8) {
            0 => Cmd::FlushAll,
            1 => Cmd::FlushDb,
            2 | 3 => Cmd::SwapDb,
            4 => Cmd::Keys,
            _ => Cmd::DbSize,
        }
    }

    fn command(&mut self) -> Cmd {
        if self.rng.chance(WIDE_ONE_IN) {
            return self.wide();
        }
        match self.rng.below(40) {
            0..=5 => Cmd::Get(self.any_key()),
            6 | 7 => Cmd::Set(self.key(), self.value()),
            8 | 9 => Cmd::GetSet(self.key(), self.value()),
            10 => Cmd::GetDel(self.any_key()),
            11 => Cmd::SetNx(self.any_key(), self.value()),
            12 => Cmd::Append(self.key(), self.value()),
            13 => Cmd::Incr(self.key()),
            14 | 15 => Cmd::IncrBy(self.key(), self.rng.between(1_000_000, 1 << 40)),
            16..=20 => Cmd::MGet(self.keys()),
            21..=24 => Cmd::MSet(self.pairs()),
            25 | 26 => Cmd::MSetNx(self.pairs()),
            27 | 28 => Cmd::Del(self.keys()),
            29 => Cmd::Exists(self.keys()),
            30..=32 => {
                let (from, to) = self.two_keys();
                if self.rng.chance(3) { Cmd::RenameNx(from, to) } else { Cmd::Rename(from, to) }
            }
            33..=35 => self.copy(),
            36 => Cmd::Move(self.key(), 1 - self.database),
            _ => self.bitop(),
        }
    }

    fn copy(&mut self) -> Cmd {
        let (from, mut to) = self.two_keys();
        let mut database = self.database;
        if self.rng.chance(3) {
            database = 1 - database;
            to = if self.rng.chance(2) { from } else { to };
        }
        Cmd::Copy { from, to, database, replace: self.rng.chance(2) }
    }

    fn bitop(&mut self) -> Cmd {
        let op = self.rng.pick(&[BitOp::And, BitOp::Or, BitOp::Xor]);
        let to = (FIRST_SINK + self.rng.below(KEYS.len() - FIRST_SINK)) as Key;
        Cmd::BitOp(op, to, self.keys())
    }

    fn unit(&mut self) {
        let then = match self.rng.below(DROPPED_ONE_IN * 2) {
            0 => Then::Close,
            1 => Then::Reset,
            _ => Then::Read,
        };
        match self.rng.below(20) {
            0..=2 => {
                let count = 2 + self.rng.below(3);
                let cmds = (0..count).map(|_| self.command()).collect();
                self.pipeline(cmds, then);
            }
            3..=5 => {
                let cmds = self.block();
                self.transaction(cmds, None, then);
            }
            6 | 7 => {
                let watch = self.watch();
                let mut cmds = self.block();
                // A block under WATCH usually reads the watched keys.
                match &self.script.planned[watch].cmd {
                    Cmd::Watch(keys) if !self.rng.chance(3) => cmds.insert(0, Cmd::MGet(keys.clone())),
                    _ => {}
                }
                self.transaction(cmds, Some(watch), then);
            }
            8..=10 => self.eval(then),
            _ => {
                let cmd = self.command();
                self.pipeline(vec![cmd], then);
            }
        }
    }

    fn block(&mut self) -> Vec<Cmd> {
        let count = 1 + self.rng.below(4);
        (0..count).map(|_| self.command()).collect()
    }

    /// Adds a Lua script, which the checker treats as a transaction. It declares the keys of all its commands or of
    /// only the first few. In the second case it begins with a write, which must be undone if another client holds a
    /// later key.
    fn eval(&mut self, then: Then) {
        let mut cmds = self.block();
        let mut declaring = cmds.len();
        if self.rng.chance(2) {
            cmds.insert(0, Cmd::Append(self.key(), self.value()));
            declaring = self.rng.below(cmds.len());
        }
        let commands: Vec<Args> = cmds.iter().map(|cmd| args(cmd, self.values)).collect();
        let mut keys = commands[..declaring].concat();
        keys.retain(|word| KEYS.iter().any(|key| key.as_bytes() == word));
        let mut request: Args = vec!["EVAL".into(), RUN_COMMANDS.into()];
        for words in [keys].into_iter().chain(commands) {
            request.push(words.len().to_string().into());
            request.extend(words);
        }
        let eval = self.plan(Cmd::Exec(cmds), Vec::new(), None);
        self.push(vec![request], vec![Expect::Reply(eval)], then);
    }

    fn plan(&mut self, cmd: Cmd, after: Vec<usize>, watch: Option<usize>) -> usize {
        self.script.planned.push(Planned { cmd, after, watch });
        self.script.planned.len() - 1
    }

    fn push(&mut self, requests: Vec<Args>, takes: Vec<Expect>, then: Then) {
        self.script.units.push(Unit { requests, expects: takes, then });
    }

    fn pipeline(&mut self, cmds: Vec<Cmd>, then: Then) {
        let first = self.script.planned.len();
        let requests = cmds.iter().map(|cmd| args(cmd, self.values)).collect();
        let takes = (0..cmds.len()).map(|i| Expect::Reply(first + i)).collect();
        for cmd in cmds {
            let before = first..self.script.planned.len();
            let after =
                before.filter(|&i| in_order(&self.script.planned[i].cmd, &cmd, self.database, self.slots)).collect();
            self.plan(cmd, after, None);
        }
        self.push(requests, takes, then);
    }

    /// Adds a WATCH and possibly a read of the watched keys. Each is answered before the transaction begins.
    fn watch(&mut self) -> usize {
        let mut keys = self.keys();
        // The keys are hot, so a transaction that watches many of them would rarely commit.
        keys.truncate(2);
        self.pipeline(vec![Cmd::Watch(keys.clone())], Then::Read);
        let watch = self.script.planned.len() - 1;
        match self.rng.below(4) {
            0 => self.pipeline(vec![Cmd::MGet(keys)], Then::Read),
            // The client's own write aborts its transaction, like any other client's.
            1 if self.rng.chance(3) => {
                let cmd = self.command();
                self.pipeline(vec![cmd], Then::Read);
            }
            _ => {}
        }
        watch
    }

    fn transaction(&mut self, cmds: Vec<Cmd>, watch: Option<usize>, then: Then) {
        let mut requests = vec![vec![b"MULTI".to_vec()]];
        requests.extend(cmds.iter().map(|cmd| args(cmd, self.values)));
        let mut takes = vec![Expect::Ack; requests.len()];
        if self.rng.chance(3) {
            // Send one request at a time. A dropped client disconnects either before or after its EXEC.
            let dropped_early = then != Then::Read && self.rng.chance(2);
            let last = requests.len() - 1;
            for (i, request) in requests.drain(..).enumerate() {
                let then = if dropped_early && i == last { then } else { Then::Read };
                self.push(vec![request], vec![Expect::Ack], then);
            }
            takes.clear();
            if dropped_early {
                return;
            }
        }
        let exec = self.plan(Cmd::Exec(cmds), Vec::new(), watch);
        requests.push(vec![b"EXEC".to_vec()]);
        takes.push(Expect::Reply(exec));
        self.push(requests, takes, then);
    }
}

/// Returns whether two pipelined commands must take effect in the order sent. All must, except single-key commands on
/// different keys. If slots move, any keys may be on one shard.
fn in_order(first: &Cmd, second: &Cmd, database: u8, placed: Slots) -> bool {
    let one_shard = |cmd: &Cmd| {
        let slots = cmd.slots(0) | cmd.slots(1);
        let mut shards =
            (0..KEYS.len()).filter(|k| slots & (1 << k) != 0).map(|k| shard_of(KEYS[k].as_bytes(), SHARDS));
        let first = shards.next();
        first.is_some() && (placed == Slots::Move || shards.all(|shard| Some(shard) == first))
    };
    let meet = first.slots(database) & second.slots(database) != 0;
    meet || !one_shard(first) || !one_shard(second)
}

/// Encodes a command as request arguments.
pub(crate) fn args(cmd: &Cmd, values: &Values) -> Args {
    let name = |key: Key| KEYS[key as usize].as_bytes().to_vec();
    let value = |id: Id| values.bytes(id).to_vec();
    let words = |line: &str| -> Args { line.split(' ').map(|word| word.as_bytes().to_vec()).collect() };
    let on = |verb: &str, keys: &[Key]| [words(verb), keys.iter().map(|&key| name(key)).collect()].concat();
    let with = |verb: &str, key: Key, id: Id| [words(verb), vec![name(key), value(id)]].concat();
    let pairs = |verb: &str, pairs: &[(Key, Id)]| {
        [words(verb), pairs.iter().flat_map(|&(key, id)| [name(key), value(id)]).collect()].concat()
    };
    match cmd {
        Cmd::Get(key) => on("GET", &[*key]),
        Cmd::Set(key, id) => with("SET", *key, *id),
        Cmd::GetSet(key, id) => with("GETSET", *key, *id),
        Cmd::GetDel(key) => on("GETDEL", &[*key]),
        Cmd::SetNx(key, id) => with("SETNX", *key, *id),
        Cmd::Append(key, id) => with("APPEND", *key, *id),
        Cmd::Incr(key) => on("INCR", &[*key]),
        Cmd::IncrBy(key, n) => [on("INCRBY", &[*key]), words(&n.to_string())].concat(),
        Cmd::MGet(keys) => on("MGET", keys),
        Cmd::MSet(all) => pairs("MSET", all),
        Cmd::MSetNx(all) => pairs("MSETNX", all),
        Cmd::Del(keys) => on("DEL", keys),
        Cmd::Exists(keys) => on("EXISTS", keys),
        Cmd::Rename(from, to) => on("RENAME", &[*from, *to]),
        Cmd::RenameNx(from, to) => on("RENAMENX", &[*from, *to]),
        Cmd::Copy { from, to, database, replace } => {
            let options = if *replace { format!("DB {database} REPLACE") } else { format!("DB {database}") };
            [on("COPY", &[*from, *to]), words(&options)].concat()
        }
        Cmd::Move(key, database) => [on("MOVE", &[*key]), words(&database.to_string())].concat(),
        Cmd::BitOp(op, to, from) => {
            let verb = format!("BITOP {}", format!("{op:?}").to_uppercase());
            [on(&verb, &[*to]), from.iter().map(|&key| name(key)).collect()].concat()
        }
        Cmd::SwapDb => words("SWAPDB 0 1"),
        Cmd::FlushDb => words("FLUSHDB"),
        Cmd::FlushAll => words("FLUSHALL"),
        Cmd::DbSize => words("DBSIZE"),
        Cmd::Keys => words("KEYS *"),
        Cmd::Watch(keys) => on("WATCH", keys),
        Cmd::Exec(_) | Cmd::Snapshot => unreachable!("made of several requests"),
    }
}
