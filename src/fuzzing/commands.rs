//! Requests that run on a keyspace, with seeds from the syntax in the command table.

use std::collections::BTreeSet;

use super::input::{MAX_STEPS, join, parts, tagged};
use super::store::{Store, TABLE};
use super::{Entry, Seeds, requests};
use crate::commands::lookup::CommandId;
use crate::commands::syntax::{self, Argument, Kind};
use crate::commands::{Group, Handler};
use crate::keyspace::Value;
use crate::rdb::{self, Compression};
use crate::resp::OwnedArgs;
use crate::resp::parser::Limits;
use crate::types::Object;
use crate::types::rng::Rng;

/// A byte for [`Store::new`], then requests. A key that has the name of a sample starts with that value.
pub(super) const SESSION: Entry = Entry { name: "session", run: run_session, seeds: sessions };
/// A string that the HyperLogLog commands read.
pub(super) const HYPERLOGLOG: Entry = Entry { name: "hyperloglog", run: run_hyperloglog, seeds: hyperloglogs };
/// Parts that alternate between a cursor and a chunk for BF.LOADCHUNK.
pub(super) const BLOOM_CHUNKS: Entry = Entry { name: "bloom", run: run_bloom_chunks, seeds: bloom_chunks };

/// The name of each sample, its family, and the commands that create it as `k`. A command with `#` runs for 150 numbers.
const SAMPLES: &[(&str, Group, &str)] = &[
    ("number", Group::String, "set k 70000"),
    ("text", Group::String, "append k abc"),
    ("bits", Group::Bitmap, "setbit k 900 1"),
    ("hash", Group::Hash, "hset k a 1 b text 1 -70000 2 1.5"),
    ("fields", Group::Hash, "hset k a 1 b text 1 2;hexpire k 2 fields 1 a;hexpire k 900 fields 1 b"),
    ("bighash", Group::Hash, "hset k # #"),
    ("list", Group::List, "rpush k a b 1 2 a -300 70000 9000000 5000000000"),
    ("biglist", Group::List, "rpush k element-of-a-long-list-that-takes-up-more-than-one-of-its-nodes-#"),
    ("set", Group::Set, "sadd k a b 1 2"),
    ("ints", Group::Set, "sadd k 1 2 -70000"),
    ("members", Group::Set, "sadd k a b 1;sexpire k 2 members 1 a"),
    ("bigset", Group::Set, "sadd k m#"),
    ("zset", Group::SortedSet, "zadd k 1 a 1 b 2.5 1 inf 2"),
    ("bigzset", Group::SortedSet, "zadd k # #"),
    ("places", Group::Geo, "geoadd k 1 1 a 1.01 2 b 179 -80 1"),
    ("hll", Group::HyperLogLog, "pfadd k a b c d e f"),
    ("json", Group::Json, r#"json.set k $ '{"a":[1,2.5,"x",{"a":null}],"b":true,"n":1,"s":"é"}'"#),
    ("bigjson", Group::Json, r#"json.set k $ '{"a":[]}';json.set k $.m# #;json.arrappend k $.a '"a longer text #"'"#),
    ("bloom", Group::Bloom, "bf.reserve k 0.1 2;bf.madd k a b c d e"),
    (
        "stream",
        Group::Stream,
        "xadd k 1 a 1;xadd k 2 a b;xadd k 2-1 b 2 c 3;xadd k 4 a 1;xgroup create k a 0;\
         xreadgroup group a a count 3 streams k >;xdel k 2;xreadgroup group a a streams k 0",
    ),
    (
        "producers",
        Group::Stream,
        "xadd k 1 a 1;xadd k idmp a a * a 2;xgroup create k a 0;xreadgroup group a b streams k >;xnack k a fail ids 1 1",
    ),
    ("bigstream", Group::Stream, "xadd k #-1 a #;xgroup create k a 0;xreadgroup group a a streams k >"),
];

thread_local! {
    static SAMPLE_VALUES: [Vec<Value>; 2] = [0, 1].map(sample_values);
}

pub(super) fn sample_values(choice: u8) -> Vec<Value> {
    let create = |lines: &str| {
        let mut store = Store::new(choice);
        for line in lines.split(';') {
            for number in 0..if line.contains('#') { 150 } else { 1 } {
                assert!(store.run_lines(&line.replace('#', &number.to_string())), "{line}");
            }
        }
        store.get(b"k").expect("a value")
    };
    SAMPLES.iter().map(|(_, _, lines)| create(lines)).collect()
}

pub(super) fn sample(name: &[u8], choice: u8) -> Option<Value> {
    let index = SAMPLES.iter().position(|(known, ..)| known.as_bytes() == name)?;
    Some(SAMPLE_VALUES.with(|values| values[usize::from(choice & 1)][index].clone()))
}

fn run_session(input: &[u8]) -> Option<()> {
    let (store, has_succeeded) = execute(input)?;
    store.check_values();
    has_succeeded.then_some(())
}

/// Returns the resulting store, and whether any command has succeeded.
fn execute(input: &[u8]) -> Option<(Store, bool)> {
    let (&choice, bytes) = input.split_first()?;
    let requests = requests::parse(bytes, 0, &Limits::default());
    let mut store = Store::new(choice);
    let mut named = BTreeSet::new();
    let mut has_succeeded = false;
    for args in requests.iter().take(MAX_STEPS).map(OwnedArgs::args) {
        for word in args.iter_from(1) {
            if let Some(value) = sample(word, choice).filter(|_| named.insert(word)) {
                store.put(word, value);
            }
        }
        has_succeeded |= store.run(&args).is_some();
    }
    Some((store, has_succeeded))
}

fn all_commands() -> impl Iterator<Item = CommandId> {
    TABLE.named().flat_map(|id| TABLE.subcommands(id).chain([id]))
}

pub(super) fn names() -> Vec<String> {
    all_commands().map(|id| TABLE.full_name(id).to_owned()).collect()
}

pub(super) fn tokens() -> Vec<String> {
    let commands = all_commands().map(|id| TABLE.get(id)).filter(|it| matches!(it.handler, Handler::Data(_)));
    let words = commands.flat_map(|it| it.syntax.split(|c: char| !c.is_ascii_uppercase()).chain([it.name]));
    words.filter(|word| word.len() > 1).map(|word| format!(" {word} ")).collect()
}

/// Returns `count` random lines in the syntax of each command.
pub(super) fn lines(count: usize) -> impl Iterator<Item = Vec<String>> {
    all_commands().map(move |id| {
        let rng = &mut Rng::new(id.0.into());
        let group = TABLE.get(id).group;
        let has_samples = SAMPLES.iter().any(|sample| sample.1 == group);
        let keys: Vec<_> = SAMPLES.iter().filter(|it| !has_samples || it.1 == group).map(|it| it.0).collect();
        let arguments = syntax::arguments(TABLE.get(id));
        let line = |_| {
            let mut words: Vec<_> = TABLE.full_name(id).split('|').collect();
            arguments.iter().for_each(|argument| add_words(argument, &keys, rng, &mut words));
            words.join(" ")
        };
        (0..count).map(line).collect()
    })
}

fn add_words<'a>(argument: &Argument, keys: &[&'a str], rng: &mut Rng, words: &mut Vec<&'a str>) {
    if argument.optional && rng.below(2) == 0 {
        return;
    }
    words.extend(argument.token);
    let children = &argument.arguments;
    let choices: &[&str] = match (argument.kind, &*argument.display) {
        (Kind::PureToken, _) => return,
        (Kind::OneOf, _) => return add_words(&children[rng.below(children.len())], keys, rng, words),
        (Kind::Block, _) => return children.iter().for_each(|child| add_words(child, keys, rng, words)),
        (Kind::Key, _) if rng.below(8) == 0 => &["new"],
        (Kind::Key, _) => keys,
        (_, "path") => &["$", "$..*", "$.a", ".a", ".n", ".s"],
        (_, "encoding") => &["u8", "i64"],
        (_, "group" | "consumer") => &["a"],
        (_, "min" | "max") => &["-", "+", "[a", "(1", "(9", "1"],
        (Kind::Integer, name) if name.starts_with("num") => &["1"],
        (Kind::Integer, _) => &["0", "1", "1", "2", "-1", "100"],
        (Kind::Double, _) => &["1", "0.5", "80"],
        (Kind::UnixTime, _) => &["1700000002", "1700000002000"],
        (Kind::Pattern, _) => &["*", "[a-c]?", "#", "h*sh->a"],
        (Kind::String, _) => &["a", "b", "1", "1", "2", "'\"x\"'"],
    };
    words.push(choices[rng.below(choices.len())]);
}

fn sessions() -> Seeds {
    // These commands constrain their arguments more than their syntax says.
    const SPECIAL: [&str; 9] = [
        "xreadgroup group a b count 2 claim 1 streams stream producers > >",
        "xread streams stream bigstream $ +\nxrange bigstream (1-1 +",
        "zunionstore new 3 zset bigzset set weights 1 2 3 aggregate min\nzinter 2 zset ints\nzdiff 2 bigzset zset",
        "sintercard 2 set ints limit 1\nsdiff members set\nsunionstore set ints bigset",
        "geosearch places bypolygon 3 0 0 5 0 0 5 withdist",
        "bitop andor new bits text number\nbitfield bits overflow sat incrby i5 #3 100 set u63 7 1",
        "append bits x\nexpire bits 1\nsetrange bits 17000 y\nget bits\nrename bits text",
        "pfdebug todense hll\npfadd hll x\npfcount hll new",
        "eval s 1 a\nmigrate h 1 \"\" 0 1 auth2 a b keys a b\nsort ints by * get # limit 0 2 store new",
    ];
    let accepted = |lines: Vec<String>| {
        let seeds = lines.into_iter().zip(0..).map(|(line, choice)| tagged(choice, line + "\n"));
        seeds.filter(|seed| execute(seed).is_some_and(|(_, has_succeeded)| has_succeeded)).take(4)
    };
    // The target `dump` mutates payloads. These seeds are for the options.
    let payload = rdb::dump_exactly(sample(b"ints", 0).expect("a sample").as_ref(), Compression::None);
    let payload: String = payload.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    let restores = [("new 900", "idletime 9"), ("set 1700000002000", "replace absttl freq 9")]
        .map(|(key_and_ttl, options)| format!("restore {key_and_ttl} \"{payload}\" {options}"));
    let special = SPECIAL.map(String::from).into_iter().chain(restores);
    lines(60).flat_map(accepted).chain(special.map(|lines| tagged(0, lines + "\n"))).collect()
}

fn run_hyperloglog(input: &[u8]) -> Option<()> {
    const DENSE_BYTES: usize = 12_304;
    let mut bytes = input.to_vec();
    // The dense form is longer than any input. An unused byte of its header asks for the rest.
    if bytes.starts_with(b"HYLL\0+") {
        bytes.resize(DENSE_BYTES, 0);
    }
    let mut store = Store::new(0);
    store.put(b"k", Value::Str(bytes.into()));
    store.run_lines("pfdebug decode k");
    store.run_lines("pfcount k;pfadd k x y z;pfmerge new k;pfdebug todense k").then_some(())
}

fn hyperloglogs() -> Seeds {
    let Some(Value::Str(sparse)) = sample(b"hll", 0) else { panic!("no string") };
    vec![sparse.into(), b"HYLL\0+\0\0\0\0\0\0\0\0\0\x80\x41\x10\x04".into()]
}

fn run_bloom_chunks(input: &[u8]) -> Option<()> {
    let mut store = Store::new(0);
    for pair in parts(input).collect::<Vec<_>>().as_chunks::<2>().0 {
        store.run(&OwnedArgs::from_iter([b"bf.loadchunk", &b"k"[..], pair[0], pair[1]]).args())?;
    }
    super::values::exercise(store.get(b"k")?, 0);
    Some(())
}

fn bloom_chunks() -> Seeds {
    let Some(Value::Object(object)) = sample(b"bloom", 0) else { panic!("no object") };
    let Object::Bloom(filter) = *object else { panic!("no filter") };
    vec![join([b"1", &filter.outline().encode()[..], b"9", b"the bits"])]
}
