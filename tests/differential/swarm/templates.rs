//! Commands from templates: those that no differential family generates, and those with large arguments and replies.
//!
//! Commas separate templates, and semicolons the commands of one. `a|b` is a choice, and `( ... )` repeats its words.
//! A key that ends in `#` gets one of a few numbers, and one that ends in `%` gets one of many. `~` is a space.
//!
//! | word | becomes |
//! |---|---|
//! | `V` | a value of any size up to the plan's limit |
//! | `M` | one of a few thousand members |
//! | `N` | a number below 10 |
//! | `C` | a count of up to a few thousand, and `-C` its opposite |
//! | `T` | a time far ahead, in milliseconds |

use super::plan::{Plan, half_of, one_of, size_up_to};
use crate::common::{Rng, bloom, json};
use crate::differential::generator::{Args, Compare, Family, Gen, Step, words};

const MAX_COUNT: usize = 3000;

/// Commands that Redis 7.0 answers as Basalt does, in rows that are chosen as a whole.
pub(super) const SIZED: &[&str] = &[
    "SET s# V, SET s# V GET, MSET ( s# V ), GET s#, GET s#, MGET s# s# s#, GETRANGE s# N -2, APPEND s# M, ECHO V",
    "MSET ( s% M ), MSET ( s% V ), MGET ( s% ), MGET ( s% ), DEL|UNLINK|EXISTS|TOUCH ( s% ), GET s%, INCR n%",
    "RPUSH|LPUSH l# ( V ), RPUSH l# ( M ), LRANGE l# 0 C, LRANGE l# 0 C, LPOP l# C, LMOVE l# l# LEFT RIGHT, LSET l# N V",
    "HSET h# ( M V ), HSET h# ( M N ), HMGET h# ( M ), HKEYS|HVALS h#, HDEL h# ( M ), HINCRBY h# M N",
    "SADD e# ( M ), SADD e# V, SMEMBERS e#, SINTER|SUNION|SDIFF e# e#, SREM e# ( M ), SUNIONSTORE e# e# e#",
    "ZADD z# ( C M ), ZADD z# N V, ZRANGE z# 0 C WITHSCORES, ZRANGE z# 0 C, ZPOPMIN z# C, ZINCRBY z# N M",
    "XADD x# 1-* f V, XADD x# 1-* ( M N ), XRANGE x# - + COUNT C, XREVRANGE x# + - COUNT N, XREAD COUNT 9 STREAMS x# 0",
    "SET s# V, RPUSH l# ( V ), RENAME s# s#, COPY l# l# REPLACE, UNLINK l# s#, EXPIRE s#|l# 1000000, LRANGE l# 0 C",
    "SET s# V, EVAL return{redis.call('GETSET',KEYS[1],ARGV[1]),redis.call('GET',ARGV[2])} 1 s# V s#",
    "EVAL return~redis.call('APPEND',KEYS[2]..redis.call('INCR',KEYS[1])%50,ARGV[1]) 2 jobs job# M",
];

const NEWER_COMMANDS: &str = "SET s# N, SET s# N IFEQ|IFNE N, DELEX s# IFEQ|IFNE N, DELIFEQ s# N, DIGEST s#, GET s#, \
    INCREX s# BYINT N UBOUND 30, MSETEX 2 t# V t# N PXAT T, PEXPIRETIME t#, RPUSH l# ( M ), LRANGE l# 0 C, \
    LMOVEM l# l# LEFT RIGHT COUNT|EXACTLY N OBO|BULK, BLMOVEM l# l# LEFT LEFT 0.001 COUNT 3 BULK, \
    SADD e# ( N ), SADDEX e# PXAT T MEMBERS 2 N N, SPEXPIREAT e# T|1 MEMBERS 1 N, SEXPIREAT e# 4000000000 MEMBERS 1 N, \
    SPERSIST|SEXPIRETIME|SPEXPIRETIME e# MEMBERS 2 N N, SUNIONCARD|SDIFFCARD 2 e# e#, SMEMBERS e#, \
    HSET h# N V, HGETDEL h# FIELDS 2 N N, XADD x# 1-* f V, XGROUP CREATE x# g 0, XREADGROUP GROUP g c STREAMS x# >|0, \
    XDELEX x# KEEPREF|DELREF|ACKED IDS 1 1-#, XACKDEL x# g IDS 2 1-# 1-#, XREAD MAXSIZE C STREAMS x# x# 0 0, \
    BF.MADD b# ( M ), BF.MEXISTS b# ( M ), BF.EXISTS b# M, BF.CARD|BF.INFO|BF.DEBUG b#, BF.SCANDUMP b# 0|1, \
    BF.LOADCHUNK b# 1 V";

pub(super) const NEWER: Family = family("newer", |g| {
    g.next.extend(Templates::new(&[NEWER_COMMANDS], 300).steps(&mut g.rng));
    g.next.pop_front().expect("a template has a command")
});

pub(super) const MODULES: Family = family("modules", |g| {
    let mut documents = json::Generator::new(g.rng.next(), "json:");
    let args = match g.rng.below(5) {
        0 => words(&bloom::random_write(&mut g.rng, &["bloom:0", "bloom:1", "bloom:2"])),
        1 | 2 => documents.read().into_iter().map(String::into_bytes).collect(),
        _ => documents.write().into_iter().map(String::into_bytes).collect(),
    };
    Step::Command(args, Compare::Exact)
});

const fn family(name: &'static str, step: fn(&mut Gen) -> Step) -> Family {
    Family { name, rules: &[], special: Some((1, step)), known: &[], check_dumps: false }
}

pub(super) struct Templates {
    all: Vec<&'static str>,
    max_value_bytes: usize,
}

impl Templates {
    pub(super) fn new(rows: &[&'static str], max_value_bytes: usize) -> Templates {
        Templates { all: rows.iter().flat_map(|row| row.split(", ")).collect(), max_value_bytes }
    }

    /// Chooses one of the rows, or about half of them.
    pub(super) fn some_of(rows: &[&'static str], plan: &Plan, rng: &mut Rng) -> Templates {
        let mut chosen = if rng.chance(3) { Vec::new() } else { half_of(rng, rows) };
        chosen.push(rng.pick(rows));
        Templates::new(&chosen, plan.max_value_bytes)
    }

    pub(super) fn steps(&self, rng: &mut Rng) -> Vec<Step> {
        let step = |args: Args| {
            let compare = if is_unordered(&args) { Compare::AnyOrder } else { Compare::Exact };
            Step::Command(args, compare)
        };
        self.sequence(rng).into_iter().map(step).collect()
    }

    /// Returns the commands of one template, a burst of them, or a MULTI block of several templates.
    pub(super) fn sequence(&self, rng: &mut Rng) -> Vec<Args> {
        match rng.below(10) {
            0 => {
                let queued = (0..size_up_to(rng, 8)).flat_map(|_| self.commands(rng));
                [words("MULTI")].into_iter().chain(queued).chain([words("EXEC")]).collect()
            }
            1 => self.repeat(2 + rng.below(20), rng),
            _ => self.commands(rng),
        }
    }

    pub(super) fn commands(&self, rng: &mut Rng) -> Vec<Args> {
        self.repeat(1, rng)
    }

    fn repeat(&self, times: usize, rng: &mut Rng) -> Vec<Args> {
        let commands = std::iter::repeat_n(rng.pick(&self.all), times).flat_map(|template| template.split("; "));
        commands.map(|command| self.expand(command, rng)).collect()
    }

    fn expand(&self, command: &str, rng: &mut Rng) -> Args {
        let (head, repeated) = command.strip_suffix(" )").and_then(|it| it.split_once(" ( ")).unwrap_or((command, ""));
        let count = if repeated.is_empty() { 1 } else { size_up_to(rng, MAX_COUNT.min(self.max_value_bytes / 10)) };
        let all = head.split(' ').chain(std::iter::repeat_n(repeated, count).flat_map(str::split_whitespace));
        all.map(|word| fill(one_of(rng, word), self.max_value_bytes / count, rng)).collect()
    }
}

pub(super) fn is_unordered(args: &Args) -> bool {
    matches!(&args[0][..], b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF")
}

fn fill(word: &str, max_value_bytes: usize, rng: &mut Rng) -> Vec<u8> {
    let text = match (word, word.split_at(word.len() - 1)) {
        ("V", _) => return value(rng, max_value_bytes),
        ("M", _) => format!("member:{}", rng.below(2 * MAX_COUNT)),
        ("N", _) => rng.below(10).to_string(),
        ("C" | "-C", (sign, _)) => format!("{sign}{}", size_up_to(rng, MAX_COUNT)),
        ("T", _) => (4_000_000_000_000 + rng.below(1 << 30)).to_string(),
        (_, (name, "#")) => format!("{name}{}", rng.below(4)),
        (_, (name, "%")) => format!("{name}:{}", rng.below(300)),
        _ => word.replace('~', " "),
    };
    text.into_bytes()
}

/// Returns a value of up to `max_bytes`. Some values compress well, and some do not.
pub(super) fn value(rng: &mut Rng, max_bytes: usize) -> Vec<u8> {
    let (len, period) = (size_up_to(rng, max_bytes), rng.pick(&[7, 301, 70_001]));
    let pattern: Vec<u8> = (0..len.min(period).div_ceil(8)).flat_map(|_| rng.next().to_le_bytes()).collect();
    let mut value = pattern[..len.min(period)].repeat(len.div_ceil(period));
    value.truncate(len);
    value
}
