//! Generates the stream commands of Redis 8.4 to 8.8: idempotent producers, XNACK and XREADGROUP ... CLAIM, among the
//! older commands that share their state.
//!
//! Every stream starts far ahead of the clock, so that automatic IDs are predictable and no record expires.

use super::set_some_value;
use crate::common::conn::Reply;
use crate::differential::generator::{Args, Compare, Family, Gen, Rule, Step, rule, rule_with, words};

pub(crate) const FAMILY: Family =
    Family { name: "newer_stream", rules: RULES, special: Some((25, special)), known: &[], check_dumps: true };

const FUTURE_MS: &str = "9999999999999";
const TIMELESS: Compare = Compare::Normalised(timeless);

fn key(g: &mut Gen) -> &'static str {
    g.rng.pick(&["newer:a", "newer:a", "newer:b", "{t}:newer"])
}

/// Returns a key that is sometimes missing or has another type.
fn any_key(g: &mut Gen) -> &'static str {
    if g.rng.chance(15) { g.rng.pick(&["key:1", "key:2", "newer:none"]) } else { key(g) }
}

/// Picks from `usual`, and now and then from `odd`. `''` stands for an empty argument.
fn mostly(g: &mut Gen, usual: &[&'static str], odd: &[&'static str]) -> &'static str {
    if g.rng.chance(15) { g.rng.pick(odd) } else { g.rng.pick(usual) }
}

fn line(text: &str) -> Args {
    text.split_whitespace().map(|word| if word == "''" { Vec::new() } else { word.into() }).collect()
}

fn id(g: &mut Gen) -> String {
    if g.rng.chance(40) {
        return g.rng.pick(&["-", "x", "''", "0", FUTURE_MS]).to_owned();
    }
    format!("{FUTURE_MS}-{}", g.rng.below(12))
}

fn ids(g: &mut Gen, count: usize) -> String {
    (0..count).map(|_| id(g)).collect::<Vec<_>>().join(" ")
}

fn key_and_group(g: &mut Gen) -> String {
    format!("{} {}", any_key(g), group(g))
}

fn group(g: &mut Gen) -> &'static str {
    mostly(g, &["g", "g", "h"], &["none"])
}

fn consumer(g: &mut Gen) -> &'static str {
    g.rng.pick(&["alice", "bob", "carol", "''"])
}

/// Returns a minimum idle time whose effect does not depend on timing.
fn min_idle(g: &mut Gen) -> &'static str {
    mostly(g, &["0", "100000000", "100000000"], &["-1", "x", "9223372036854775807"])
}

fn producer(g: &mut Gen) -> &'static str {
    mostly(g, &["p", "q", "12"], &["''"])
}

fn iid(g: &mut Gen) -> &'static str {
    mostly(g, &["a", "b", "c", "1", "-2", "01"], &["''"])
}

/// Queues a command that must not be mutated, and returns a read to run before it.
fn unmutated(g: &mut Gen, text: &str) -> Args {
    g.next.push_back(Step::Command(line(text), TIMELESS));
    words("XLEN newer:a")
}

fn fresh_stream(g: &mut Gen) -> Args {
    let key = key(g);
    let mut first = unmutated(g, &format!("DEL {key}"));
    for seq in 0..g.count(8) {
        first = unmutated(g, &format!("XADD {key} {FUTURE_MS}-{seq} f v"));
    }
    for group in ["g", "h"] {
        first = unmutated(g, &format!("XGROUP CREATE {key} {group} 0"));
    }
    first
}

fn xadd(g: &mut Gen) -> Args {
    let mut options = vec!["NOMKSTREAM".to_owned()];
    for _ in 0..if g.rng.chance(20) { 2 } else { 1 } {
        options.push(match g.rng.below(2) {
            0 => format!("IDMP {} {}", producer(g), iid(g)),
            _ => format!("idmpauto {}", producer(g)),
        });
    }
    if g.rng.chance(10) {
        let trim = g.rng.pick(&["MAXLEN 0", "MAXLEN 6", "DELREF MAXLEN = 5", "KEEPREF"]);
        options.insert(g.rng.below(3), trim.to_owned());
    }
    let new = mostly(g, &["*"], &["5-*", "0-0", "7", "x"]);
    let fields = mostly(g, &["a 1", "a 1 b 2", "b 2 a 1", "a 2 b 1", "a 1 a 1", "a1 ''", "'' a1"], &["a", ""]);
    let text = format!("XADD {} {} {new} {fields}", any_key(g), options.join(" "));
    unmutated(g, &text)
}

fn xcfgset(g: &mut Gen) -> Args {
    let mut text = format!("XCFGSET {}", any_key(g));
    for _ in 0..g.count(2) {
        let name = mostly(g, &["IDMP-DURATION", "idmp-maxsize"], &["BOGUS"]);
        text += &format!(" {name} {}", mostly(g, &["1", "2", "3", "100"], &["0", "-1", "x", "10001", "86401"]));
    }
    line(&text)
}

fn xnack(g: &mut Gen) -> Args {
    let count = g.count(4);
    let announced = if g.rng.chance(15) { g.rng.pick(&["0", "1", "5", "x"]).to_owned() } else { count.to_string() };
    let mut options = vec![format!("IDS {announced} {}", ids(g, count))];
    if g.rng.chance(3) {
        options.insert(g.rng.below(2), "FORCE".to_owned());
    }
    if g.rng.chance(4) {
        let count = mostly(g, &["0", "7", "5000000000"], &["-1", "x", "9223372036854775807"]);
        options.insert(g.rng.below(2), format!("RETRYCOUNT {count}"));
    }
    let mode = mostly(g, &["SILENT", "FAIL", "fail", "FATAL"], &["BOGUS"]);
    line(&format!("XNACK {} {mode} {}", key_and_group(g), options.join(" ")))
}

fn xreadgroup(g: &mut Gen, block: &str) -> String {
    let mut text = format!("XREADGROUP GROUP {} {} {block}", group(g), consumer(g));
    if !g.rng.chance(4) {
        text += &format!(" CLAIM {}", min_idle(g));
    }
    text += g.rng.pick(&["", " COUNT 1", " COUNT 3", " COUNT 0", " COUNT 2 NOACK"]);
    let keys: Vec<&str> = (0..g.count(2)).map(|_| any_key(g)).collect();
    let from: Vec<&str> = keys.iter().map(|_| mostly(g, &[">"], &["0", "0", "$"])).collect();
    format!("{text} STREAMS {} {}", keys.join(" "), from.join(" "))
}

/// Returns a blocking read where it must not block: in a MULTI block. Or a read in a script.
fn special(g: &mut Gen) -> Step {
    if g.rng.chance(3) {
        let script = "local r=redis.call('XREADGROUP','GROUP','g','lua','CLAIM',0,'STREAMS',KEYS[1],'>') return r";
        // Any other error is a refusal by the node, which the client must see.
        let guard = "local p=redis.pcall('XPENDING',KEYS[1],'g') if p.err then return \
            (p.err:find('^NOGROUP') or p.err:find('^WRONGTYPE')) and 0 or p end";
        let guarded = format!("{guard} {script}");
        return Step::Command(vec![b"EVAL".into(), guarded.into(), b"1".into(), key(g).into()], TIMELESS);
    }
    let read = xreadgroup(g, "BLOCK 0");
    g.next.extend([Step::Command(line(&read), Compare::Exact), Step::Command(words("EXEC"), TIMELESS)]);
    Step::Command(words("MULTI"), Compare::Exact)
}

/// Removes times from a reply, except for the -1 of a released entry. Also removes the number of blocks, because
/// Redis keeps some that are empty.
fn timeless(reply: Reply) -> Reply {
    let mut items: Vec<Reply> = match reply {
        Reply::Array(items) => items.into_iter().map(timeless).collect(),
        Reply::Map(_) => {
            let flat = timeless(Reply::Array(reply.items())).items();
            return Reply::Map(flat.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect());
        }
        other => return other,
    };
    match items.as_mut_slice() {
        [Reply::Bulk(_), Reply::Bulk(owner), Reply::Int(-1), Reply::Int(_)] if owner.is_empty() => {}
        [Reply::Bulk(_), Reply::Bulk(_) | Reply::Array(_), time @ Reply::Int(_), Reply::Int(_)]
        | [Reply::Bulk(_), time @ Reply::Int(_), Reply::Int(_)] => *time = Reply::Int(0),
        _ => {}
    }
    for name in ["idle", "inactive", "seen-time", "active-time", "radix-tree-keys", "radix-tree-nodes"] {
        if let Some(at) = items.iter().position(|item| *item == Reply::Bulk(name.into())) {
            items[at + 1] = Reply::Int(items[at + 1].int().min(0));
        }
    }
    Reply::Array(items)
}

const RULES: &[Rule] = &[
    rule(1, set_some_value),
    rule(5, fresh_stream),
    rule(25, xadd),
    rule(3, xcfgset),
    rule(20, xnack),
    rule_with(20, TIMELESS, |g| line(&xreadgroup(g, ""))),
    rule(6, |g| line(&format!("XIDMPRECORD {} {} {} {}", any_key(g), producer(g), iid(g), id(g)))),
    rule(5, |g| {
        let option = g.rng.pick(&["", "JUSTID", "FORCE", "TIME 5", "TIME 0", "RETRYCOUNT 5000000000"]);
        line(&format!("XCLAIM {} {} {} {} {option}", key_and_group(g), consumer(g), min_idle(g), ids(g, 3)))
    }),
    rule(3, |g| line(&format!("XAUTOCLAIM {} {} {} 0 COUNT 2", key_and_group(g), consumer(g), min_idle(g)))),
    rule(3, |g| line(&format!("XACK {} {}", key_and_group(g), ids(g, 2)))),
    rule(2, |g| line(&format!("XDEL {} {}", key(g), id(g)))),
    rule(1, |g| line(&format!("XDELEX {} {} IDS 1 {}", key(g), g.rng.pick(&["DELREF", "ACKED"]), id(g)))),
    rule(1, |g| line(&format!("XACKDEL {} {} IDS 1 {}", key_and_group(g), g.rng.pick(&["DELREF", "ACKED"]), id(g)))),
    rule(1, |g| line(&format!("XGROUP DELCONSUMER {} {}", key_and_group(g), consumer(g)))),
    rule(1, |g| line(&format!("XGROUP SETID {} {}", key_and_group(g), id(g)))),
    rule(2, |g| line(&format!("XPENDING {}", key_and_group(g)))),
    rule_with(6, TIMELESS, |g| line(&format!("XPENDING {} IDLE {} - + 20", key_and_group(g), min_idle(g)))),
    rule_with(8, TIMELESS, |g| line(&format!("XINFO STREAM {} {}", key(g), g.rng.pick(&["", "FULL", "FULL COUNT 0"])))),
    rule_with(2, TIMELESS, |g| line(&format!("XINFO CONSUMERS {}", key_and_group(g)))),
    rule(1, |g| line(&format!("XREAD CLAIM 0 STREAMS {} 0", key(g)))),
    rule(1, |g| line(&format!("RENAME {} {}", key(g), key(g)))),
    rule(1, |g| {
        let name = g.rng.pick(&["stream-idmp-duration", "stream-idmp-maxsize"]);
        line(&format!("CONFIG SET {name} {}", g.rng.pick(&["2", "100", "0"])))
    }),
];
