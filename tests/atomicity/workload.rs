//! Generates the requests of one window from a seed: commands, MULTI blocks and Lua scripts, alone or in pipelines,
//! blocks under WATCH, pauses, and clients that disconnect without reading their replies.

use crate::atomicity::model::{BitOp, Cmd, FIRST_SINK, Id, KEYS, Key, Values};
use crate::common::Rng;

/// Units that a client sends in a window, so that a window of 50 clients has some 400 commands.
const UNITS: usize = 4;
/// On average, one in this many units ends with the client being dropped.
const DROPPED_ONE_IN: usize = 150;
/// On average, one in this many commands operates on whole databases.
const WIDE_ONE_IN: usize = 60;
/// On average, one in this many scripts runs for longer than its time slice.
const LONG_ONE_IN: usize = 40;
/// On average, one in this many units that may take locks is preceded by a short CLIENT PAUSE.
const PAUSE_ONE_IN: usize = 200;
/// Of a hundred units, how many may take locks, in consecutive windows. The keys are hot, so commands over several
/// shards run without locks only while few others take any.
pub(crate) const LOCKING_PERCENT: [usize; 4] = [100, 0, 30, 5];
pub(crate) const SHARDS: usize = 4;

/// Runs the commands in ARGV, each preceded by its length, and replies as EXEC would. The first argument is a number of
/// idle iterations after each command.
const RUN_COMMANDS: &str = "local replies, at = {}, 2
    while ARGV[at] do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
        for _ = 1, tonumber(ARGV[1]) do end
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

/// A command, a block or a Lua script, as a part of a pipeline.
struct Item {
    cmd: Cmd,
    /// The last request's reply is that of `cmd`. The others are acknowledged.
    requests: Vec<Args>,
}

/// The requests of one client in one window.
pub(crate) struct Script {
    pub planned: Vec<Planned>,
    pub units: Vec<Unit>,
}

/// The database that a client stays in.
pub(crate) fn database_of(client: usize) -> u8 {
    u8::from(client % 6 == 5)
}

pub(crate) struct ScriptBuilder<'a> {
    rng: Rng,
    database: u8,
    values: &'a mut Values,
    /// The prefix of every value in this script. `written` counts the values.
    prefix: String,
    written: usize,
    /// Whether the current unit may have commands that take locks.
    may_lock: bool,
    script: Script,
}

/// Returns the script of one client in one window. It is deterministic for a given seed.
pub(crate) fn script(seed: u64, window: usize, client: usize, values: &mut Values) -> Script {
    let mut rng = Rng::new(seed ^ (window as u64) << 20 ^ client as u64);
    rng.next();
    let script = Script { planned: Vec::new(), units: Vec::new() };
    let prefix = format!("{window}.{client}.");
    let database = database_of(client);
    let mut maker = ScriptBuilder { rng, database, values, prefix, written: 0, may_lock: true, script };
    for _ in 0..UNITS {
        maker.may_lock = maker.rng.below(100) < LOCKING_PERCENT[window % LOCKING_PERCENT.len()];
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
        if self.may_lock && self.rng.chance(WIDE_ONE_IN) {
            return self.wide();
        }
        match self.rng.below(if self.may_lock { 40 } else { 28 }) {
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
            25 | 26 => Cmd::Del(self.keys()),
            27 => Cmd::Exists(self.keys()),
            28 | 29 => Cmd::MSetNx(self.pairs()),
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
        if self.may_lock && self.rng.chance(PAUSE_ONE_IN) {
            let pause = ["CLIENT", "PAUSE", "2", self.rng.pick(&["WRITE", "ALL"])];
            self.push(vec![pause.map(Vec::from).to_vec()], vec![Expect::Ack], Then::Read);
        }
        match self.rng.below(20) {
            0..=5 => {
                let items = (0..2 + self.rng.below(4)).map(|_| self.item()).collect();
                self.pipeline(items, then);
            }
            6 => {
                let cmds = self.block();
                self.transaction(cmds, None, then);
            }
            7 | 8 if self.may_lock => {
                let watch = self.watch();
                let mut cmds = self.block();
                // A block under WATCH usually reads the watched keys.
                match &self.script.planned[watch].cmd {
                    Cmd::Watch(keys) if !self.rng.chance(3) => cmds.insert(0, Cmd::MGet(keys.clone())),
                    _ => {}
                }
                self.transaction(cmds, Some(watch), then);
            }
            _ => {
                let item = self.item();
                self.pipeline(vec![item], then);
            }
        }
    }

    fn item(&mut self) -> Item {
        match self.rng.below(7) {
            0 => {
                let cmds = self.block();
                let commands = cmds.iter().map(|cmd| args(cmd, self.values));
                let requests =
                    [vec!["MULTI".into()]].into_iter().chain(commands).chain([vec!["EXEC".into()]]).collect();
                Item { cmd: Cmd::Exec(cmds), requests }
            }
            1 if self.may_lock => self.eval(),
            _ => {
                let cmd = self.command();
                self.plain(cmd)
            }
        }
    }

    fn plain(&self, cmd: Cmd) -> Item {
        Item { requests: vec![args(&cmd, self.values)], cmd }
    }

    fn block(&mut self) -> Vec<Cmd> {
        let count = 1 + self.rng.below(4);
        (0..count).map(|_| self.command()).collect()
    }

    /// Returns a Lua script, which the checker treats as a transaction. It declares the keys of all its commands or of
    /// only the first few. In the second case it begins with a write, which must be undone if another client holds a
    /// later key.
    fn eval(&mut self) -> Item {
        let mut cmds = self.block();
        let mut declaring = cmds.len();
        if self.rng.chance(2) {
            cmds.insert(0, Cmd::Append(self.key(), self.value()));
            declaring = self.rng.below(cmds.len());
        }
        let commands: Vec<Args> = cmds.iter().map(|cmd| args(cmd, self.values)).collect();
        let mut keys = commands[..declaring].concat();
        keys.retain(|word| KEYS.iter().any(|key| key.as_bytes() == word));
        let mut request: Args = vec!["EVAL".into(), RUN_COMMANDS.into(), keys.len().to_string().into()];
        request.extend(keys);
        request.push(if self.rng.chance(LONG_ONE_IN) { "200000" } else { "0" }.into());
        for words in commands {
            request.push(words.len().to_string().into());
            request.extend(words);
        }
        Item { cmd: Cmd::Exec(cmds), requests: vec![request] }
    }

    fn plan(&mut self, cmd: Cmd, after: Vec<usize>, watch: Option<usize>) -> usize {
        self.script.planned.push(Planned { cmd, after, watch });
        self.script.planned.len() - 1
    }

    fn push(&mut self, requests: Vec<Args>, takes: Vec<Expect>, then: Then) {
        self.script.units.push(Unit { requests, expects: takes, then });
    }

    /// Adds a pipeline, whose items must take effect in order.
    fn pipeline(&mut self, items: Vec<Item>, then: Then) {
        let first = self.script.planned.len();
        let (mut requests, mut expects) = (Vec::new(), Vec::new());
        for (i, item) in items.iter().enumerate() {
            let after = (first..first + i).collect();
            requests.extend_from_slice(&item.requests);
            expects.resize(requests.len() - 1, Expect::Ack);
            expects.push(Expect::Reply(self.plan(item.cmd.clone(), after, None)));
        }
        self.push(requests, expects, then);
    }

    /// Adds a WATCH and possibly a read of the watched keys. Each is answered before the transaction begins.
    fn watch(&mut self) -> usize {
        let mut keys = self.keys();
        // The keys are hot, so a transaction that watches many of them would rarely commit.
        keys.truncate(2);
        self.pipeline(vec![self.plain(Cmd::Watch(keys.clone()))], Then::Read);
        let watch = self.script.planned.len() - 1;
        match self.rng.below(4) {
            0 => self.pipeline(vec![self.plain(Cmd::MGet(keys))], Then::Read),
            // The client's own write aborts its transaction, like any other client's.
            1 if self.rng.chance(3) => {
                let cmd = self.command();
                self.pipeline(vec![self.plain(cmd)], Then::Read);
            }
            _ => {}
        }
        watch
    }

    fn transaction(&mut self, cmds: Vec<Cmd>, watch: Option<usize>, then: Then) {
        let mut requests = vec![vec![b"MULTI".to_vec()]];
        requests.extend(cmds.iter().map(|cmd| args(cmd, self.values)));
        let mut takes = vec![Expect::Ack; requests.len()];
        if watch.is_none() || self.rng.chance(3) {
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
