//! Generates the commands for hash fields that expire. Redis 8.8 also takes an option after the fields, and Valkey has
//! HSETEX with NX or XX.

use crate::common::conn::Reply;
use crate::differential::generator::{Args, Compare, Family, Gen, KnownDifference, Rule, rule, rule_with, with, words};

pub(crate) const OF_REDIS: Family = family("field_expiry of Redis", REDIS_RULES);
pub(crate) const OF_VALKEY: Family = family("field_expiry of Valkey", VALKEY_RULES);
const REDIS_RULES: &[Rule] = &rules::<true>();
const VALKEY_RULES: &[Rule] = &rules::<false>();

const fn family(name: &'static str, rules: &'static [Rule]) -> Family {
    Family { name, rules, special: None, known: KNOWN, check_dumps: true }
}

pub(super) const KNOWN: &[KnownDifference] = &[KnownDifference {
    reason: "Redis 8.0, Redis 8.8 and Valkey refuse a wrong list of fields in three ways, and Basalt as Redis 8.0 does",
    matches: |args, redis, basalt| {
        let is_about_list = |reply: &Reply| {
            let words = ["umber of", "numfields", "numFields", "FIELDS", "unknown argument", "syntax error"];
            reply.is_error() && words.iter().any(|word| reply.text().contains(word))
        };
        args[0].to_ascii_uppercase().starts_with(b"H")
            && redis.is_error()
            && basalt.is_error()
            && (is_about_list(redis) || is_about_list(basalt))
    },
}];

fn key(g: &mut Gen) -> Vec<u8> {
    format!("fields:{}", g.rng.below(8)).into_bytes()
}

fn field(g: &mut Gen) -> Vec<u8> {
    if g.rng.chance(60) { vec![b'f'; 70] } else { format!("f{}", g.rng.below(6)).into_bytes() }
}

/// Returns `FIELDS numfields` and the fields, each with a value if `has_values` is set.
fn fields(g: &mut Gen, has_values: bool) -> Args {
    let count = g.count(3);
    let mut args = vec![g.spelled("FIELDS"), count.to_string().into_bytes()];
    for _ in 0..count {
        args.push(field(g));
        args.extend(has_values.then(|| g.small_int()));
    }
    args
}

/// Returns a time that is long past or far ahead. Two times are equal or far apart, so that the clock decides no GT or
/// LT. Relative times are an odd number of half days, and never equal to an absolute one.
fn time(g: &mut Gen, is_absolute: bool, unit_ms: i64) -> Vec<u8> {
    const DAY_MS: i64 = 86_400_000;
    let ms = match (g.rng.chance(8), is_absolute) {
        (true, true) => 1000,
        (true, false) => 0,
        (false, true) => g.now_ms / 1000 * 1000 + g.rng.between(1, 9) * DAY_MS,
        (false, false) => g.rng.between(1, 9) * DAY_MS + DAY_MS / 2,
    };
    (ms / unit_ms).to_string().into_bytes()
}

fn lifetime(g: &mut Gen, other: &str) -> Args {
    match g.rng.below(6) {
        0 => vec![g.spelled("EX"), time(g, false, 1000)],
        1 => vec![g.spelled("PX"), time(g, false, 1)],
        2 => vec![g.spelled("EXAT"), time(g, true, 1000)],
        3 => vec![g.spelled("PXAT"), time(g, true, 1)],
        4 => vec![g.spelled(other)],
        _ => Vec::new(),
    }
}

fn maybe(g: &mut Gen, options: &[&'static str]) -> Option<Vec<u8>> {
    let option = g.rng.pick(options);
    g.rng.chance(2).then(|| g.spelled(option))
}

fn assemble<const REDIS: bool>(g: &mut Gen, head: Args, options: Args, fields: Args) -> Args {
    let parts = if REDIS && g.rng.chance(3) { [head, fields, options] } else { [head, options, fields] };
    parts.concat()
}

fn on_key(g: &mut Gen, command: &str) -> Args {
    with(words(command), [key(g)])
}

fn on_fields(g: &mut Gen, command: &str) -> Args {
    with(on_key(g, command), fields(g, false))
}

fn hsetex<const REDIS: bool>(g: &mut Gen) -> Args {
    let mut options = if REDIS { Vec::new() } else { Vec::from_iter(maybe(g, &["NX", "XX"])) };
    options.extend(maybe(g, &["FNX", "FXX"]));
    options.extend(lifetime(g, "KEEPTTL"));
    let (head, fields) = (on_key(g, "HSETEX"), fields(g, true));
    assemble::<REDIS>(g, head, options, fields)
}

fn hgetex<const REDIS: bool>(g: &mut Gen) -> Args {
    let (head, options, fields) = (on_key(g, "HGETEX"), lifetime(g, "PERSIST"), fields(g, false));
    assemble::<REDIS>(g, head, options, fields)
}

fn hexpire<const REDIS: bool>(g: &mut Gen) -> Args {
    let forms = [("HEXPIRE", false, 1000), ("HPEXPIRE", false, 1), ("HEXPIREAT", true, 1000), ("HPEXPIREAT", true, 1)];
    let (command, is_absolute, unit_ms) = g.rng.pick(&forms);
    let conditions: &[&str] = if is_absolute { &["NX", "XX", "GT", "LT"] } else { &["NX", "XX"] };
    let head = with(on_key(g, command), [time(g, is_absolute, unit_ms)]);
    let (options, fields) = (Vec::from_iter(maybe(g, conditions)), fields(g, false));
    assemble::<REDIS>(g, head, options, fields)
}

/// Keeps only whether each field has an expiry. The times are compared with the data.
fn without_times(reply: Reply) -> Reply {
    let Reply::Array(items) = reply else { return reply };
    Reply::Array(items.iter().map(|item| Reply::Int(item.int().min(1))).collect())
}

const fn rules<const REDIS: bool>() -> [Rule; 12] {
    [
        rule(20, hsetex::<REDIS>),
        rule(8, hgetex::<REDIS>),
        rule(12, hexpire::<REDIS>),
        rule(4, |g| on_fields(g, "HPERSIST")),
        rule(4, |g| on_fields(g, "HGETDEL")),
        rule_with(8, Compare::Normalised(without_times), |g| {
            let command = g.rng.pick(&["HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME"]);
            on_fields(g, command)
        }),
        rule(4, |g| with(on_key(g, "HSET"), [field(g), g.small_int()])),
        rule(2, |g| with(on_key(g, "HINCRBY"), [field(g), g.small_int()])),
        rule(2, |g| with(on_key(g, "HINCRBYFLOAT"), [field(g), b"0.5".to_vec()])),
        rule(2, |g| on_key(g, "HLEN")),
        rule(4, |g| on_key(g, "DEL")),
        rule(1, |g| with(on_key(g, "SET"), [g.small_int()])),
    ]
}
