//! Checks that every command handler accesses only the keys that it claims, and writes only those claimed for writing.
//!
//! Calls are generated from each command's syntax. Option names are also used as keys, values, members and group names.
//! All keys belong to another shard, so a key that the handler accesses without fetching it is detected by
//! [`Keyspace::take_had_strays`].

use super::*;
use crate::base::clock::Now;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::sort::uses_pattern_keys;
use crate::commands::syntax::{self, Argument, Kind, Repeat};
use crate::commands::{Ctx, Group, Handler};
use crate::keyspace::{Policy, Rng};
use crate::resp::{Out, OwnedArgs, Proto, Writer};
use crate::slots;
use crate::types::Encodings;

const CALLS: usize = 200;
/// The number of generated commands after which the test keys are recreated.
const CALLS_PER_FILL: usize = 50;
const DATABASES: usize = 3;
const NOW_MS: u64 = 1_700_000_000_000;
const MAX_BULK_BYTES: u64 = 1 << 20;

/// The only slot of the executing shard. All keys are in other slots.
const OWN_SLOT: u16 = slots::SLOTS - 1;

/// Generates calls of a command from its syntax.
struct CallGenerator<'c> {
    words: &'c [String],
    rng: &'c mut Rng,
    call: Vec<String>,
    /// The position at which to insert the number of keys that follow.
    numkeys: Option<usize>,
}

impl CallGenerator<'_> {
    fn word(&mut self) -> String {
        let word = &self.words[self.rng.below(self.words.len())];
        if self.rng.below(2) == 0 { word.clone() } else { word.to_ascii_uppercase() }
    }

    fn one_of(&mut self, values: &[&str]) -> String {
        values[self.rng.below(values.len())].to_owned()
    }

    fn sequence(&mut self, arguments: &[Argument]) {
        arguments.iter().for_each(|argument| self.argument(argument));
    }

    fn argument(&mut self, argument: &Argument) {
        if argument.optional && self.rng.below(2) == 0 {
            return;
        }
        let times = if argument.repeat == Repeat::Once { 1 } else { 1 + self.rng.below(2) };
        if argument.kind == Kind::Key
            && let Some(at) = self.numkeys.take()
        {
            let wrong = usize::from(self.rng.below(8) == 0);
            self.call[at] = (times + wrong).to_string();
        }
        for time in 0..times {
            if let Some(token) = argument.token
                && (time == 0 || argument.repeat == Repeat::TokenAndValues)
            {
                self.call.push(token.to_owned());
            }
            self.value(argument);
        }
    }

    fn value(&mut self, argument: &Argument) {
        let value = match (argument.kind, &*argument.name) {
            (Kind::PureToken, _) => return,
            (Kind::OneOf, _) => {
                let chosen = self.rng.below(argument.arguments.len());
                return self.argument(&argument.arguments[chosen]);
            }
            (Kind::Block, _) => return self.sequence(&argument.arguments),
            (Kind::Key, _) => self.word(),
            (_, "numkeys") => {
                self.numkeys = Some(self.call.len());
                "1".to_owned()
            }
            (_, "id" | "stream-id" | "last-id" | "lastid" | "threshold") => self.one_of(&["0", "1-1", ">", "9-9"]),
            (_, "min" | "max" | "start" | "end" | "stop") => self.one_of(&["0", "1", "-1", "-", "+", "[a", "9"]),
            (_, "path") => self.one_of(&["$", "$.*", ".a"]),
            (_, "error_rate") => "0.1".to_owned(),
            (_, "encoding") => self.one_of(&["u8", "i4"]),
            (_, "numfields" | "min-idle-time") => self.one_of(&["1", "2"]),
            (Kind::UnixTime, _) => "4000000000".to_owned(),
            (Kind::Integer | Kind::Double, "milliseconds" | "seconds") => "1000".to_owned(),
            (Kind::Integer | Kind::Double, _) => self.one_of(&["0", "1", "2"]),
            (Kind::String | Kind::Pattern, _) => match self.rng.below(4) {
                0 => self.one_of(&["0", "1", "*"]),
                _ => self.word(),
            },
        };
        self.call.push(value);
    }
}

/// Collects all option names of a command's syntax.
fn words_of(arguments: &[Argument], words: &mut Vec<String>) {
    for argument in arguments {
        words.extend(argument.token.map(str::to_ascii_lowercase));
        words_of(&argument.arguments, words);
    }
}

struct Shards {
    commands: Commands,
    here: Keyspace,
    borrowed: Keyspace,
    owner: Keyspace,
    policy: Policy,
    encodings: Encodings,
}

impl Shards {
    fn new() -> Shards {
        let here = Keyspace::new(OWN_SLOT..OWN_SLOT + 1, DATABASES, 7);
        let borrowed = here.new_for_borrowed();
        let owner = Keyspace::new(0..slots::SLOTS, DATABASES, 7);
        let (policy, encodings) = (Policy::default(), Encodings::default());
        Shards { commands: Commands::new(), here, borrowed, owner, policy, encodings }
    }

    /// Runs a setup command on the shard that owns all keys. Errors are ignored, because the generated key names can
    /// repeat.
    fn prepare(&mut self, words: &[&str]) {
        let args = OwnedArgs::from_iter(words);
        let (_, command) = self.commands.resolve(&args.args()).expect("a command");
        let Handler::Data(handler) = command.handler else { panic!("{words:?}") };
        let mut out = Out::default();
        let view = self.owner.view(0, NOW_MS, &self.policy);
        let mut ctx = Ctx::new(view, Writer::new(&mut out, Proto::Resp2), MAX_BULK_BYTES, &self.encodings);
        drop(handler(&mut ctx, &args.args()));
    }

    /// Creates most of the keys named in `words`, with the data type of the command group. The members of each value
    /// are also taken from `words`.
    fn fill(&mut self, group: Group, words: &[String], rng: &mut Rng) {
        drop(self.owner.flush_all());
        for key in words.iter().flat_map(|word| [word.clone(), word.to_ascii_uppercase()]) {
            let kinds = [Group::String, Group::List, Group::Set, Group::SortedSet, Group::Hash, Group::Stream];
            let kind = if group == Group::Generic { kinds[rng.below(kinds.len())] } else { group };
            let large = "x".repeat(if rng.below(2) == 0 { 100 } else { 1 });
            let key = key.as_str();
            match (rng.below(8), kind) {
                (0, _) => {}
                (_, Group::List) => self.prepare(&["rpush", key, "0", "1", &large, &words[0]]),
                (_, Group::Set) => self.prepare(&["sadd", key, "0", "1", &large, &words[0]]),
                (_, Group::Hash) => self.prepare(&["hset", key, "0", "1", &large, "1", &words[0], "2"]),
                (_, Group::Json) => self.prepare(&["json.set", key, "$", r#"{"a":[1],"n":1,"t":true}"#]),
                (_, Group::Bloom) => self.prepare(&["bf.add", key, "0"]),
                (_, Group::HyperLogLog) => self.prepare(&["pfadd", key, "0", &words[0]]),
                (_, Group::SortedSet | Group::Geo) => {
                    self.prepare(&["geoadd", key, "0", "0", &large]);
                    for word in words {
                        self.prepare(&["geoadd", key, "0", "0", word, "1", "1", &word.to_ascii_uppercase()]);
                    }
                }
                (_, Group::Stream) => {
                    self.prepare(&["xadd", key, "1-1", "field", "value"]);
                    for word in words {
                        self.prepare(&["xgroup", "create", key, word, "0"]);
                        self.prepare(&["xgroup", "create", key, &word.to_ascii_uppercase(), "0"]);
                    }
                }
                _ => self.prepare(&["set", key, "12"]),
            }
        }
    }

    /// Runs a command on keys borrowed from the owning shard, and returns whether it succeeded.
    fn run(&mut self, id: CommandId, words: &[String]) -> bool {
        let owned = OwnedArgs::from_iter(words);
        let args = owned.args();
        let command = self.commands.get(id);
        let Handler::Data(handler) = command.handler else { return false };
        if !command.accepts_arg_count(args.len()) || uses_pattern_keys(command.name, &args) {
            return false;
        }
        let mut checkout = CheckOut::new(SocketId { index: 0, generation: 0 });
        for_each_claim(command, &args, 0, |db, key, changes| {
            if db < DATABASES {
                checkout.key(db, self.owner.hasher().hash(key), key, changes);
            }
        });
        checkout.collect(&mut self.owner, Now::simulated(NOW_MS));
        checkout.visit(&mut self.borrowed);
        let mut out = Out::default();
        let view = self.here.view(0, NOW_MS, &self.policy).with_borrowed(&mut self.borrowed);
        let mut ctx = Ctx::new(view, Writer::new(&mut out, Proto::Resp2), MAX_BULK_BYTES, &self.encodings);
        let outcome = handler(&mut ctx, &args);
        assert!(
            !self.here.take_had_strays(),
            "{words:?} touches a key that it does not claim, or changes one that it reads"
        );
        checkout.reclaim_entries(&mut self.borrowed);
        checkout.put_back(&mut self.owner);
        assert!((0..DATABASES).all(|db| self.borrowed.is_empty(db) && self.here.is_empty(db)), "{words:?}");
        outcome.is_ok()
    }
}

#[test]
fn commands_access_only_the_keys_they_lock() {
    // The generator cannot produce a RESTORE payload or the special key contents that these commands need.
    const NEVER_SUCCEED: &[&str] = &["restore", "restore-asking", "pfdebug"];
    let mut shards = Shards::new();
    let rng = &mut Rng::new(1);
    for id in (0..shards.commands.count()).map(|id| CommandId(id as u16)) {
        let command = shards.commands.get(id);
        if command.keys.is_empty() || !matches!(command.handler, Handler::Data(_)) {
            continue;
        }
        let name = shards.commands.full_name(id).to_owned();
        let arguments = syntax::arguments(command);
        let mut words = vec!["a".to_owned(), "b".to_owned()];
        words_of(&arguments, &mut words);
        let mut succeeded = 0;
        for number in 0..CALLS {
            if number % CALLS_PER_FILL == 0 {
                shards.fill(command.group, &words, rng);
            }
            let call = name.split('|').map(str::to_owned).collect();
            let mut maker = CallGenerator { words: &words, rng, call, numkeys: None };
            maker.sequence(&arguments);
            let call = maker.call;
            succeeded += usize::from(shards.run(id, &call));
        }
        assert!(succeeded > 0 || NEVER_SUCCEED.contains(&&*name), "no call of {name} succeeds");
    }
}

#[test]
fn a_write_locks_its_source_keys_exclusively() {
    let commands = Commands::new();
    let changes = |line: &str| {
        let args: OwnedArgs = line.split(' ').collect();
        let (_, command) = commands.resolve(&args.args()).expect("a command");
        let mut changes = Vec::new();
        for_each_claim(command, &args.args(), 0, |_, _, change| changes.push(change));
        changes
    };
    assert_eq!(changes("sunionstore d a b"), [true; 3]);
    assert_eq!(changes("copy a d"), [true; 2]);
    assert_eq!(changes("georadius a 0 0 1 m store d"), [true; 2]);
    assert_eq!(changes("georadius a 0 0 1 m"), [false]);
    assert_eq!(changes("sort a"), [false]);
    assert_eq!(changes("sunion a b"), [false; 2]);
}
