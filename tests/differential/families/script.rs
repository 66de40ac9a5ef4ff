//! Scripts and functions: several calls over keys of all types, declared or not, and the ways in which a script ends.
//!
//! A script that writes and then touches an undeclared key may be undone and run again, which no reply may show.

use super::transaction;
use crate::differential::generator::{Args, Compare, Family, Gen, Step, with, words};
use sha1::{Digest, Sha1};

pub(crate) const FAMILY: Family =
    Family { name: "script", rules: &[], special: Some((1, step)), known: &[], check_dumps: false };

/// Commands, separated by commas, whose replies are the same in all versions, under the prefix of their keys.
/// `K` is a key, `V` a value, `M` one of a few members, `N` a small number, `ID` that of a stream entry, and `LONG` a
/// member too long for a listpack.
const COMMANDS: [(&str, &str); 10] = [
    ("string", "SET K V, SET K N NX GET, GET K, INCRBY K N, APPEND K V, MSET K V K N, MGET K K, SETBIT K N 1"),
    (
        "list",
        "RPUSH K V M M, LPUSH K M, LPOP K, RPOP K 2, LMOVE K K LEFT RIGHT, LRANGE K 0 N, LSET K N V, LREM K 0 M, \
         LTRIM K 1 N, LINSERT K BEFORE M V, LMPOP 2 K K LEFT",
    ),
    ("hash", "HSET K M V M N, HSETNX K M V, HDEL K M, HINCRBY K M N, HMGET K M M, HGETALL K"),
    ("set", "SADD K N N N, SREM K N, SMOVE K K N, SUNIONSTORE K K K, SDIFFSTORE K K K, SMISMEMBER K N N, SCARD K"),
    (
        "zset",
        "ZADD K N M N M, ZINCRBY K 0.5 M, ZREM K M, ZPOPMIN K, ZSCORE K M, ZRANGE K 0 N WITHSCORES, \
         ZUNIONSTORE K 2 K K AGGREGATE MAX, ZREMRANGEBYSCORE K N N, ZRANGESTORE K K 0 N, GEOADD K N N M",
    ),
    (
        "stream",
        "XADD K ID M V, XADD K MAXLEN 5 ID M V, XDEL K ID, XRANGE K - +, XGROUP CREATE K group 0 MKSTREAM, \
         XREADGROUP GROUP group M COUNT 2 STREAMS K >, XACK K group ID, XPENDING K group, DEL K",
    ),
    (HYPERLOGLOG, "PFADD K M N, PFMERGE K K, PFCOUNT K K, DEL K"),
    (
        SORTABLE,
        "SADD K N N N, RPUSH K N M, ZADD K N M N LONG, SETNX K V, DEL K, DEL K K, SORT K ALPHA GET string:* STORE list:0",
    ),
    (
        ANY_TYPE,
        "DEL K K, UNLINK K, TYPE K, EXISTS K K, EXPIRE K 1000000, EXPIRE K -1, PERSIST K, MOVE K 1, \
         RENAME K K, COPY K K REPLACE",
    ),
    (ANY_TYPE, "SELECT 1, SELECT 0, SELECT 99, PING, ECHO V, PUBLISH nobody V"),
];
const ANY_TYPE: &str = "";
/// HyperLogLog keys are never mixed with other types, because string commands would corrupt them. The rows before this
/// one are mixed.
const HYPERLOGLOG: &str = "hyperloglog";
/// Sortable keys are never mixed with other types. Their sorted sets start as skiplists, because Redis converts any
/// that it sorts.
const SORTABLE: &str = "sortable";
const MIXED_TYPES: usize = 6;

/// Commands that a script may not call, or that involve every shard.
const RARE_COMMANDS: &str =
    "NOSUCH, GET, SET K, MULTI, WATCH K, SUBSCRIBE M, EVAL return 0, SWAPDB 0 1, KEYS list:1, FLUSHDB";

/// Lua values for a reply or an argument.
const VALUES: &[&str] = &[
    "nil",
    "true",
    "false",
    "3.75",
    "-3.75",
    "2^53",
    "''",
    "'a\\0\\r\\n'",
    "{}",
    "{1, nil, 3}",
    "{1, {true, {false, 'x'}}}",
    "{a = 1}",
    "{ok = 'a\\r\\nb'}",
    "{ok = 1}",
    "{err = 'CODE text'}",
    "{double = 1.5}",
    "{double = 1 / 0}",
    "{big_number = '12345678901234567890'}",
    "{map = {a = {1}}}",
    "{set = {a = true}}",
    "{verbatim_string = {format = 'txt', string = 'text'}}",
    "type",
    "cjson.null",
    "#KEYS",
    "KEYS[1]",
    "#ARGV",
    "redis.status_reply('FINE')",
    "redis.error_reply('CODE text')",
    "redis.error_reply('word')",
    "redis.sha1hex('abc')",
    "cjson.encode(r)",
    "cmsgpack.pack(r)",
    "cmsgpack.unpack(cmsgpack.pack(r))",
    "struct.pack('>Hs', #r, 'x')",
    "bit.tohex(bit.bnot(#r))",
];

const FAILURES: &[&str] = &[
    "error('text')",
    "error('text', 0)",
    "error({err = 'CODE text'})",
    "assert(false)",
    "r = r + 1",
    "r = undefined",
    "global = 1",
    "redis.call = nil",
    "redis.call()",
    "redis.call('GET', {})",
    "redis.setresp(4)",
    "redis.sha1hex()",
    "cjson.decode('{')",
    "cmsgpack.unpack('\\193')",
    "struct.unpack('i', '')",
    "bit.band('x')",
];

const FLAGS: [&str; 7] = ["", "", "no-writes", "allow-oom", "allow-stale", "allow-cross-slot-keys", "nosuch"];

/// A script that collects its results in the table `r`.
struct Script {
    lines: Vec<String>,
    keys: Args,
    arguments: Args,
    /// How many of four keys are declared, on average.
    declared_of_four: usize,
}

impl Script {
    fn new(g: &mut Gen) -> Script {
        let declared_of_four = g.rng.pick(&[0, 2, 4, 4]);
        Script { lines: Vec::new(), keys: Vec::new(), arguments: Vec::new(), declared_of_four }
    }

    fn random(g: &mut Gen) -> Script {
        let mut script = Script::new(g);
        for _ in 0..g.count(7) {
            match g.rng.below(40) {
                0 => script.lines.push(g.rng.pick(FAILURES).to_owned()),
                1 | 2 => script.lines.push(format!("redis.setresp({})", g.rng.pick(&[2, 3, 3]))),
                3..=5 => script.collect(g.rng.pick(VALUES)),
                6 => script.collect(&format!("redis.pcall('ECHO', {})", g.rng.pick(VALUES))),
                7 if g.rng.chance(3) => script.call(filled(g, "list", RARE_COMMANDS), g),
                7..=11 => script.call(of_other_families(g), g),
                _ => script.call(typed(g), g),
            }
        }
        script
    }

    fn collect(&mut self, expression: &str) {
        self.lines.push(format!("r[#r + 1] = {expression}"));
    }

    fn call(&mut self, command: Args, g: &mut Gen) {
        let operands = command.into_iter().map(|word| {
            // Nearly all keys contain a colon, and declaring a non-key is harmless.
            let declared = word.contains(&b':') && g.rng.below(4) < self.declared_of_four;
            let (name, list) = if declared { ("KEYS", &mut self.keys) } else { ("ARGV", &mut self.arguments) };
            list.push(word);
            format!("{name}[{}]", list.len())
        });
        let operands = operands.collect::<Vec<_>>().join(", ");
        self.collect(&match g.rng.below(10) {
            0..=2 => format!("redis.call({operands})"),
            3 => format!("{{pcall(redis.call, {operands})}}"),
            4 => format!("coroutine.wrap(function() return redis.pcall({operands}) end)()"),
            _ => format!("redis.pcall({operands})"),
        });
    }

    fn body(&self, g: &mut Gen) -> String {
        format!("local r = {{}}\n{}\nreturn {}", self.lines.join("\n"), if g.rng.chance(5) { "r[#r]" } else { "r" })
    }

    fn source(&self, g: &mut Gen) -> String {
        let shebang = if g.rng.chance(6) { format!("#!lua flags={}\n", g.rng.pick(&FLAGS)) } else { String::new() };
        shebang + &self.body(g)
    }

    /// `target` is the source, its digest or the name of a function.
    fn request(&self, verb: &str, target: &str) -> Args {
        let head = vec![verb.into(), target.into(), self.keys.len().to_string().into()];
        [head, self.keys.clone(), self.arguments.clone()].concat()
    }
}

/// An EVAL that mixes these commands with others of all types, and sometimes fails after its writes.
#[allow(dead_code)] // for the write load of other tests
pub(crate) fn eval_with(g: &mut Gen, commands: Vec<Args>) -> Args {
    let mut script = Script::new(g);
    for command in commands {
        script.call(command, g);
        script.call(typed(g), g);
    }
    script.request("EVAL", &script.body(g))
}

fn typed(g: &mut Gen) -> Args {
    let (prefix, commands) = g.rng.pick(&COMMANDS);
    let prefix = if prefix == ANY_TYPE { g.rng.pick(&COMMANDS[..MIXED_TYPES]).0 } else { prefix };
    filled(g, prefix, commands)
}

fn filled(g: &mut Gen, prefix: &str, commands: &str) -> Args {
    let command = g.rng.pick(&commands.split(", ").collect::<Vec<_>>());
    let fill = |word: &str| match word {
        "K" => {
            let mixed = !matches!(prefix, HYPERLOGLOG | SORTABLE) && g.rng.chance(40);
            let prefix = if mixed { g.rng.pick(&COMMANDS[..MIXED_TYPES]).0 } else { prefix };
            format!("{prefix}:{}", g.rng.below(5)).into()
        }
        "V" => g.short_value(),
        "M" => format!("member{}", g.rng.below(8)).into(),
        "N" => g.small_int(),
        "LONG" => vec![b'x'; 65],
        "ID" => format!("{}-1", g.rng.below(20)).into(),
        word => word.into(),
    };
    command.split(' ').map(fill).collect()
}

/// Returns a command from another family. Excludes replies near 2^63, whose conversion from a double is undefined in C,
/// and encodings, which differ between versions.
fn of_other_families(g: &mut Gen) -> Args {
    loop {
        let command = transaction::exact(g);
        let name = command[0].to_ascii_uppercase();
        let excluded = ["INCR", "DECR", "BITFIELD", "PEXPIRETIME", "OBJECT"];
        // A script may run twice, and then compares two expiry times that differ by the server's speed.
        let compares = |word: &Vec<u8>| word.eq_ignore_ascii_case(b"GT") || word.eq_ignore_ascii_case(b"LT");
        let depends_on_speed = name.ends_with(b"EXPIRE") && command.iter().any(compares);
        if !depends_on_speed && !excluded.iter().any(|start| name.starts_with(start.as_bytes())) {
            return command;
        }
    }
}

fn read_only_sometimes(g: &mut Gen, verb: &str) -> String {
    format!("{verb}{}", if g.rng.chance(8) { "_RO" } else { "" })
}

fn eval(g: &mut Gen) -> Args {
    let script = Script::random(g);
    script.request(&read_only_sometimes(g, "EVAL"), &script.source(g))
}

fn by_digest(g: &mut Gen) -> Vec<Args> {
    let script = Script::random(g);
    let source = script.source(g);
    let digest: String = Sha1::digest(&source).iter().map(|byte| format!("{byte:02x}")).collect();
    let load =
        if g.rng.chance(3) { script.request("EVAL", &source) } else { with(words("SCRIPT LOAD"), [source.into()]) };
    let between = if g.rng.chance(10) { "SCRIPT FLUSH".to_owned() } else { format!("SCRIPT EXISTS {digest} nosuch") };
    vec![load, words(&between), script.request(&read_only_sometimes(g, "EVALSHA"), &digest)]
}

fn by_function(g: &mut Gen) -> Vec<Args> {
    let (script, number) = (Script::random(g), g.rng.below(3));
    let flags =
        Some(g.rng.pick(&FLAGS)).filter(|flag| !flag.is_empty()).map_or(String::new(), |flag| format!("'{flag}'"));
    let library = format!(
        "#!lua name=library{number}\nlocal function run(KEYS, ARGV)\n{}\nend\n\
         redis.register_function{{function_name = 'run{number}', callback = run, flags = {{{flags}}}}}",
        script.body(g)
    );
    // Loading the same text twice is refused without REPLACE.
    let loads = [(); 2]
        .map(|()| with(words(g.rng.pick(&["FUNCTION LOAD", "FUNCTION LOAD REPLACE"])), [library.clone().into()]));
    let mut commands = vec![words(&format!("FUNCTION DELETE library{number}"))];
    commands.extend(loads.into_iter().take(g.count(2)));
    commands.push(script.request(&read_only_sometimes(g, "FCALL"), &format!("run{number}")));
    commands.push(words(&format!("FUNCTION LIST LIBRARYNAME library{} WITHCODE", g.rng.below(3))));
    commands
}

fn sequence(g: &mut Gen) -> Step {
    let mut commands = match g.rng.below(10) {
        0 => return Step::Command(words(g.rng.pick(&["HELLO 2", "HELLO 3"])), Compare::Kind),
        1..=3 => by_digest(g),
        4..=6 => by_function(g),
        _ => vec![typed(g), eval(g), eval(g), typed(g)],
    };
    if g.rng.chance(3) {
        commands = [vec![words("MULTI")], commands, vec![words("EXEC")]].concat();
        if g.rng.chance(3) {
            g.next.push_back(Step::Command(words("WATCH string:0 list:0 hash:0 set:0"), Compare::Exact));
            let other = eval(g);
            g.next.push_back(Step::Aside(other, Compare::Exact));
        }
    }
    g.next.extend(commands.into_iter().map(|command| Step::Command(command, Compare::Exact)));
    g.next.pop_front().expect("a sequence has steps")
}

/// Commands about scripts, most of them wrong. A valid FUNCTION FLUSH can crash Redis 8.2.3.
const OTHERS: &str = "EVAL return -1, EVAL return 2 K, EVAL return M, EVAL return, EVAL return( 0, EVAL #!lua 0, \
    EVALSHA M 0, FCALL M 0, SCRIPT KILL, SCRIPT FLUSH M, SCRIPT FLUSH ASYNC, SCRIPT LOAD end, SCRIPT M, FUNCTION KILL, \
    FUNCTION FLUSH M, FUNCTION LOAD return, FUNCTION LIST M, FUNCTION STATS, COMMAND GETKEYS EVAL return 2 K K V";

/// Generates a step directly. Rules sometimes mutate a command, and the resulting errors differ between versions.
fn step(g: &mut Gen) -> Step {
    let command = match g.rng.below(200) {
        0 => {
            let fuzz = include_str!("../../../src/script/libs/fuzz.lua");
            with(vec!["EVAL".into(), fuzz.into()], words(&format!("0 {} 2", g.rng.below(1 << 31))))
        }
        1..8 => filled(g, "string", OTHERS),
        8..40 => return sequence(g),
        40..90 => typed(g),
        _ => eval(g),
    };
    Step::Command(command, Compare::Exact)
}
