//! Generates the commands of an import source under Valkey's `import-mode`, with expiry times in the past. An ordinary
//! client reads the same keys on the second connection.

use super::field_expiry::KNOWN;
use crate::differential::generator::{Args, Compare, Family, Gen, Rule, Step, rule, rule_with, with, words};

pub(crate) const FAMILY: Family =
    Family { name: "import", rules: RULES, special: Some((1, step)), known: KNOWN, check_dumps: false };

fn step(g: &mut Gen) -> Step {
    let exact = |line: &str| Step::Command(words(line), Compare::Exact);
    if g.focus.replace(Vec::new()).is_none() {
        let lines = ["CONFIG SET import-mode yes", "CLIENT IMPORT-SOURCE maybe", "CLIENT IMPORT-SOURCE ON"];
        g.next.extend(lines.map(exact));
        g.next.extend(["BGSAVE CANCEL", "BGSAVE SCHEDULE CANCEL"].map(exact));
        return exact("CLIENT IMPORT-SOURCE ON");
    }
    match g.rng.below(20) {
        0 => Step::Aside(on_keys(g, "MGET"), Compare::Exact),
        1 => Step::Aside(on_keys(g, "EXISTS"), Compare::Exact),
        2 => Step::Aside(words("KEYS imported:*"), Compare::AnyOrder),
        3 => Step::Scan(Vec::new()),
        _ => {
            let (args, compare) = FAMILY.command(g);
            Step::Command(args, compare)
        }
    }
}

fn key(g: &mut Gen) -> Vec<u8> {
    format!("imported:{}", g.rng.below(12)).into_bytes()
}

fn on_key(g: &mut Gen, command: &str) -> Args {
    with(words(command), [key(g)])
}

fn on_keys(g: &mut Gen, command: &str) -> Args {
    with(on_key(g, command), [key(g)])
}

fn time(g: &mut Gen) -> Vec<u8> {
    g.rng.pick(&["1000", "2000", "4000000000000"]).as_bytes().to_vec()
}

fn on_field(g: &mut Gen, command: &str, rest: &str) -> Args {
    words(&format!("{command} hash:{} {rest}", g.rng.below(3)))
}

const RULES: &[Rule] = &[
    rule(6, |g| with(on_key(g, "SET"), [g.small_int(), b"PXAT".to_vec(), time(g)])),
    rule(2, |g| with(on_key(g, "SET"), [g.small_int(), g.rng.pick(&["NX", "XX", "KEEPTTL"]).into()])),
    rule(4, |g| with(on_key(g, "PEXPIREAT"), [time(g)])),
    rule(2, |g| with(on_key(g, "GETEX"), [b"PXAT".to_vec(), time(g)])),
    rule(2, |g| on_key(g, "PERSIST")),
    rule(4, |g| on_key(g, "INCR")),
    rule(4, |g| on_key(g, "PEXPIRETIME")),
    rule(4, |g| on_keys(g, "MGET")),
    rule(1, |g| on_keys(g, "DEL")),
    rule(2, |g| on_keys(g, "RENAME")),
    rule(2, |g| on_keys(g, "COPY")),
    rule(2, |g| on_keys(g, "EVAL return{redis.call('GET',KEYS[1]),redis.call('GET',KEYS[2])} 2")),
    rule(2, |g| on_field(g, "HSETEX", "PXAT 1000 FIELDS 1 f 1")),
    rule(2, |g| on_field(g, "HINCRBY", "f 1")),
    rule(2, |g| on_field(g, "HPEXPIRETIME", "FIELDS 1 f")),
    rule(1, |g| on_field(g, "HPERSIST", "FIELDS 1 f")),
    rule(2, |_| words("DBSIZE")),
    rule_with(2, Compare::AnyOrder, |_| words("KEYS *")),
    rule_with(1, Compare::Kind, |_| words("RANDOMKEY")),
];
