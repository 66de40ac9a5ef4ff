//! Generates set commands.
//!
//! Randomly picked members cannot be compared. SPOP therefore takes all members or none. For a partial SRANDMEMBER or
//! SPOP, only the shape of the reply is compared, and the sets are then made equal again.

use super::set_some_value;
use crate::common::conn::Reply;
use crate::differential::generator::{
    Args, Compare, Family, Gen, KnownDifference, Rule, Step, rule, rule_with, with, words,
};

pub(crate) const FAMILY: Family =
    Family { name: "set", rules: RULES, special: Some((25, sequence)), known: KNOWN, check_dumps: true };

const KNOWN: &[KnownDifference] = &[KnownDifference {
    reason: "small sets that are not of integers alone have an encoding of their own, listpack, from Redis 7.2 on",
    matches: |args, redis, basalt| args[0].eq_ignore_ascii_case(b"OBJECT") && is_newer_encoding(redis, basalt),
}];

/// Returns whether Basalt reports a listpack encoding that Redis has only from 7.2 on.
pub(crate) fn is_newer_encoding(redis: &Reply, basalt: &Reply) -> bool {
    let is = |reply: &Reply, name: &[u8]| matches!(reply, Reply::Bulk(text) if text == name);
    (is(redis, b"hashtable") || is(redis, b"quicklist")) && is(basalt, b"listpack")
}

/// Returns a member, usually from a small pool so that sets overlap. Some are integers or almost integers.
fn member(g: &mut Gen) -> Vec<u8> {
    match g.rng.below(24) {
        0 => g.short_value(),
        1 => g.int(),
        2 => {
            let len = g.rng.pick(&[63usize, 64, 65, 300]);
            vec![b'm'; len]
        }
        3 => g.rng.between(-70_000, 70_000).to_string().into_bytes(),
        4 => (g.rng.next() as i64 >> g.rng.below(40)).to_string().into_bytes(),
        5..=8 => format!("m{}", g.rng.below(400)).into_bytes(),
        9..=12 => format!("m{}", g.rng.below(12)).into_bytes(),
        _ => g.rng.between(0, 40).to_string().into_bytes(),
    }
}

/// Returns an integer member, usually from a small pool.
fn integer(g: &mut Gen) -> Vec<u8> {
    match g.rng.below(12) {
        0 => g.rng.between(-70_000, 70_000).to_string().into_bytes(),
        1 => (g.rng.next() as i64).to_string().into_bytes(),
        _ => g.rng.between(0, 60).to_string().into_bytes(),
    }
}

fn members(g: &mut Gen, most: usize) -> Args {
    let count = g.count(most);
    (0..count).map(|_| member(g)).collect()
}

fn sadd(g: &mut Gen) -> Args {
    let (key, members) = (g.key(), members(g, 6));
    with(with(words("SADD"), [key]), members)
}

fn sadd_integers(g: &mut Gen) -> Args {
    let key = g.key();
    let count = g.count(6);
    let integers: Args = (0..count).map(|_| integer(g)).collect();
    with(with(words("SADD"), [key]), integers)
}

/// Adds enough members to exceed a compact encoding.
fn sadd_many(g: &mut Gen) -> Args {
    let key = g.key();
    let (first, count) = (g.rng.below(1000), 100 + g.rng.below(450));
    let prefix = g.rng.pick(&["", "", "m"]);
    with(with(words("SADD"), [key]), (first..first + count).map(|i| format!("{prefix}{i}").into_bytes()))
}

fn srem(g: &mut Gen) -> Args {
    let (key, members) = (g.key(), members(g, 6));
    with(with(words("SREM"), [key]), members)
}

fn on_key(g: &mut Gen, command: &str) -> Args {
    let key = g.key();
    with(words(command), [key])
}

fn on_member(g: &mut Gen, command: &str) -> Args {
    let (key, member) = (g.key(), member(g));
    with(words(command), [key, member])
}

fn keys(g: &mut Gen, most: usize) -> Args {
    let count = g.count(most);
    g.keys(count)
}

fn on_keys(g: &mut Gen, command: &str) -> Args {
    let most = if g.rng.chance(20) { 14 } else { 4 };
    let keys = keys(g, most);
    with(words(command), keys)
}

fn store(g: &mut Gen) -> Args {
    let command = g.rng.pick(&["SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"]);
    let keys = keys(g, 4);
    let destination = g.key();
    with(with(words(command), [destination]), keys)
}

fn sintercard(g: &mut Gen) -> Args {
    let keys = keys(g, 4);
    let count = if g.rng.chance(10) { g.small_int() } else { keys.len().to_string().into_bytes() };
    let mut args = with(with(words("SINTERCARD"), [count]), keys);
    for _ in 0..[0, 0, 1, 1, 2][g.rng.below(5)] {
        match g.rng.below(8) {
            0 => args.push(g.spelled("BOGUS")),
            1 => args.extend([g.spelled("LIMIT"), g.int()]),
            _ => args.extend([g.spelled("LIMIT"), g.rng.between(0, 20).to_string().into_bytes()]),
        }
    }
    args
}

/// Returns an SPOP that takes all members or none, or has an invalid count.
fn spop(g: &mut Gen) -> Args {
    let key = g.key();
    let count = match g.rng.below(6) {
        0 => b"0".to_vec(),
        1 => b"-1".to_vec(),
        2 => b"x".to_vec(),
        _ => b"100000".to_vec(),
    };
    with(words("SPOP"), [key, count])
}

/// Returns a count that cannot produce a huge reply.
fn some_count(g: &mut Gen) -> Vec<u8> {
    const ODD: [&str; 6] = ["x", "", "-9223372036854775808", "9223372036854775807", "9223372036854775808", "0"];
    if g.rng.chance(8) {
        g.rng.pick(&ODD).as_bytes().to_vec()
    } else {
        g.rng.between(-30, 300).to_string().into_bytes()
    }
}

/// Returns a sequence of steps on a key that no other rule uses.
fn sequence(g: &mut Gen) -> Step {
    let name = format!("alone:{}", g.rng.below(4));
    let exact = |line: String| Step::Command(words(&line), Compare::Exact);
    let mut steps = vec![exact(format!("DEL {name}"))];
    match g.rng.below(4) {
        // A single member, so the popped member is known.
        0 => {
            let member = member(g);
            steps.push(Step::Command(with(words("SADD"), [name.clone().into_bytes(), member]), Compare::Exact));
            steps.push(exact(format!("SRANDMEMBER {name}")));
            steps.push(exact(format!("SPOP {name}{}", if g.rng.chance(2) { " 1" } else { "" })));
            steps.push(exact(format!("EXISTS {name}")));
        }
        // Pop some of many members, compare the remaining count, then pop the rest.
        1 => {
            let most = if g.rng.chance(3) { 700 } else { 40 };
            let count = 2 + g.rng.below(most);
            let prefix = g.rng.pick(&["", "m"]);
            let members = (0..count).map(|i| format!("{prefix}{i}").into_bytes());
            steps.push(Step::Command(with(with(words("SADD"), [name.clone().into_bytes()]), members), Compare::Exact));
            let taken = 1 + g.rng.below(count);
            // Use one block, because the two servers' sets differ in between.
            steps.insert(1, exact("MULTI".to_owned()));
            for line in [format!("SPOP {name} {taken}"), format!("SCARD {name}"), format!("SPOP {name} 100000")] {
                steps.push(exact(line));
            }
            steps.push(exact(format!("EXISTS {name}")));
            steps.push(Step::Command(words("EXEC"), Compare::Normalised(with_counts)));
        }
        // A full scan in one call.
        2 => {
            let count = 1 + g.rng.below(600);
            let prefix = g.rng.pick(&["", "m"]);
            let members = (0..count).map(|i| format!("{prefix}{i}").into_bytes());
            steps.push(Step::Command(with(with(words("SADD"), [name.clone().into_bytes()]), members), Compare::Exact));
            let mut scan = words(&format!("SSCAN {name} 0 COUNT 100000"));
            if g.rng.chance(2) {
                let pattern = g.rng.pick(&["*", "m*", "1*", "m[1-3]?", "nothing", "*9"]);
                scan.extend([g.spelled("MATCH"), pattern.as_bytes().to_vec()]);
            }
            steps.push(Step::Command(scan, Compare::Normalised(sorted_walk)));
            steps.push(exact(format!("DEL {name}")));
        }
        // Modifying a set keeps its TTL, and storing into it clears the TTL.
        _ => {
            let (member, other) = (member(g), g.key());
            let name = name.into_bytes();
            steps.push(Step::Command(with(words("SADD"), [name.clone(), member.clone()]), Compare::Exact));
            steps.push(Step::Command(with(words("EXPIRE"), [name.clone(), b"100000".to_vec()]), Compare::Exact));
            let change = g.rng.pick(&["SADD", "SREM", "SUNIONSTORE", "SMOVE"]);
            let change = match change {
                "SUNIONSTORE" => with(words(change), [name.clone(), other]),
                "SMOVE" => with(words(change), [other, name.clone(), member]),
                _ => with(words(change), [name.clone(), member, b"m1".to_vec()]),
            };
            steps.push(Step::Command(change, Compare::Exact));
            steps.push(Step::Command(with(words("TTL"), [name]), Compare::Within(2)));
        }
    }
    let first = steps.remove(0);
    g.next.extend(steps);
    first
}

/// Replaces each array in a block's replies with its length.
fn with_counts(reply: Reply) -> Reply {
    let Reply::Array(replies) = reply else { return reply };
    let counted = |reply: Reply| if let Reply::Array(items) = reply { Reply::Int(items.len() as i64) } else { reply };
    Reply::Array(replies.into_iter().map(counted).collect())
}

/// Sorts the members of a single-call SSCAN reply.
fn sorted_walk(reply: Reply) -> Reply {
    let Reply::Array(mut parts) = reply else { return reply };
    if let Some(Reply::Array(members)) = parts.get_mut(1) {
        members.sort_by_key(Reply::bytes);
    }
    Reply::Array(parts)
}

/// Returns an SSCAN with an invalid option or cursor, or on a missing key.
fn odd_scan(g: &mut Gen) -> Args {
    let key = if g.rng.chance(2) { b"none".to_vec() } else { g.key() };
    let cursor = g.rng.pick(&["abc", "1x", "18446744073709551616", "1.5", " 1"]).as_bytes().to_vec();
    let mut args = with(words("SSCAN"), [key, cursor]);
    if g.rng.chance(2) {
        args[2] = b"0".to_vec();
        args.extend(match g.rng.below(4) {
            0 => words("COUNT 0"),
            1 => words("COUNT x"),
            2 => words("MATCH"),
            _ => words("TYPE set"),
        });
    }
    args
}

const RULES: &[Rule] = &[
    rule(2, set_some_value),
    rule(26, sadd),
    rule(14, sadd_integers),
    rule(1, sadd_many),
    rule(12, srem),
    rule(10, |g| {
        let (source, destination, member) = (g.key(), g.key(), member(g));
        with(words("SMOVE"), [source, destination, member])
    }),
    rule(6, |g| on_key(g, "SCARD")),
    rule(8, |g| on_member(g, "SISMEMBER")),
    rule(5, |g| {
        let (key, members) = (g.key(), members(g, 5));
        with(with(words("SMISMEMBER"), [key]), members)
    }),
    rule_with(6, Compare::AnyOrder, |g| on_key(g, "SMEMBERS")),
    rule_with(7, Compare::AnyOrder, |g| on_keys(g, "SINTER")),
    rule_with(7, Compare::AnyOrder, |g| on_keys(g, "SUNION")),
    rule_with(7, Compare::AnyOrder, |g| on_keys(g, "SDIFF")),
    rule(18, store),
    rule(8, sintercard),
    rule_with(3, Compare::AnyOrder, spop),
    rule_with(3, Compare::Shape, |g| on_key(g, "SRANDMEMBER")),
    rule_with(6, Compare::Shape, |g| {
        let (key, count) = (g.key(), some_count(g));
        with(words("SRANDMEMBER"), [key, count])
    }),
    rule(2, odd_scan),
    rule(3, |g| on_key(g, "OBJECT ENCODING")),
    rule(4, |g| on_key(g, "DEL")),
    rule(1, |g| on_key(g, "TYPE")),
    rule(1, |g| {
        let keys = keys(g, 2);
        let destination = g.key();
        with(with(words("COPY"), [keys[0].clone(), destination]), [b"REPLACE".to_vec()])
    }),
    rule(1, |g| {
        let (key, other) = (g.key(), g.key());
        with(words("RENAME"), [key, other])
    }),
];
