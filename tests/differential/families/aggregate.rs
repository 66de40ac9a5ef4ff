//! Generates unions and intersections of sorted sets with the AGGREGATE options of Redis 8.8.

use crate::differential::generator::{Args, Family, Gen, Rule, rule, with, words};

pub(crate) const FAMILY: Family =
    Family { name: "aggregate", rules: RULES, special: None, known: &[], check_dumps: true };

fn on_key(g: &mut Gen, command: &str) -> Args {
    with(words(command), [key(g)])
}

fn key(g: &mut Gen) -> Vec<u8> {
    format!("source:{}", g.rng.below(8)).into_bytes()
}

fn member(g: &mut Gen) -> Vec<u8> {
    if g.rng.chance(100) { vec![b'm'; 70] } else { g.rng.below(6).to_string().into_bytes() }
}

/// Returns a number that all servers print alike, also after sums and products.
fn number(g: &mut Gen) -> Vec<u8> {
    g.rng.pick(&["1", "2", "-3", "0.5", "7.25", "0", "inf", "-inf"]).as_bytes().to_vec()
}

fn combine(g: &mut Gen, mut args: Args) -> Args {
    let count = g.count(4);
    args.push(count.to_string().into_bytes());
    args.extend((0..count).map(|_| key(g)));
    for _ in 0..g.count(3) {
        if g.rng.chance(3) {
            args.push(g.spelled("WEIGHTS"));
            args.extend((0..count).map(|_| number(g)));
        } else {
            let aggregate = g.rng.pick(&["COUNT", "COUNT", "COUNT", "COUNT", "SUM", "MIN", "MAX", "MEAN"]);
            args.extend([g.spelled("AGGREGATE"), g.spelled(aggregate)]);
        }
    }
    args
}

const RULES: &[Rule] = &[
    rule(12, |g| with(on_key(g, "ZADD"), [number(g), member(g), number(g), member(g)])),
    rule(6, |g| with(on_key(g, "SADD"), [member(g), member(g)])),
    rule(2, |g| on_key(g, "DEL")),
    rule(12, |g| {
        let command = g.rng.pick(&["ZUNION", "ZINTER", "ZUNION", "ZINTER", "ZDIFF"]);
        with(combine(g, words(command)), words("WITHSCORES"))
    }),
    rule(8, |g| {
        let command = g.rng.pick(&["ZUNIONSTORE", "ZINTERSTORE"]);
        let head = with(words(command), [format!("result:{}", g.rng.below(20)).into_bytes()]);
        combine(g, head)
    }),
];
