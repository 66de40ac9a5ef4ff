//! Keys change while a slow or failing disk fetches their old values for a reply, a promotion, or reclaiming.

use std::thread::sleep;
use std::time::Duration;

use super::{Scene, Twins};
use crate::common::Rng;
use crate::differential::swarm::plan::{Plan, one_of};

const KEYS: usize = 300;
/// Lets the fetches and spills of one step end. A shorter wait would only make the races rarer.
const SETTLING: Duration = Duration::from_millis(15);
/// `#` is a key's number, and `$` a new value. Four reads promote a value.
const ACTIONS: &str = "GET s#;GET s#;GET s#;GET s#;SET s# $;|GET s#;GET s#;GET s#;GET s#;DEL s#;SET s# $;|\
    MGET s# s# s# s#;|MGET s# s# s# s#;SET new $;RENAME new s#;|SET s# $ PXAT 4000000000000;|GETRANGE s# 400 -2;|\
    HGET h# a;HGET h# a;HLEN h#;HGET h# b;DEL h#;HSET h# a $ b 1;|HGET h# a;HGET h# b;HVALS h#;HMGET h# b a;";
/// These wait for the disk.
const EDITS: &str = "APPEND s# x;|SETRANGE s# 3 y;|HINCRBY h# b 1;|COPY s# s0 REPLACE;|GETSET s# $;|PERSIST s#;|\
    EVAL return(redis.call('GET',KEYS[1])) 1 s#;|EVAL return(redis.call('GET','s#')) 0;|\
    MULTI;GET s#;HGET h# a;SET s# $;EXEC;";

pub(super) const LATE_FETCHES: Scene = Scene {
    name: "late-fetches",
    plan: |seed| Plan {
        has_tier: true,
        thresholds: "MAX_WARM_BYTES=0 EXTENT_BYTES=16384 MAX_EXTENTS=44 MIN_COLD_BYTES=45".to_owned(),
        encodings: vec!["hash-max-listpack-value 1000".to_owned()],
        ..Plan::plain(seed, &[2])
    },
    paths: &[
        "a cold value is promoted",
        "a fetched value's slot has left",
        "a promotion meets a newer cold value",
        "a read of a cold value is deferred",
        "a read of the tier is repeated",
        "a reply has a cold string",
        "a shard waits for the tier",
        "a value is spilled",
        "a write to the tier fails",
        "reclaiming meets a newer value",
        "the tier reclaims space",
    ],
    min_plays: 8,
    play: overtake_fetches,
};

pub(super) const COLD_COMPRESSED: Scene = Scene {
    name: "cold-compressed",
    plan: |seed| Plan { settings: vec!["value-compression lz4".to_owned()], ..(LATE_FETCHES.plan)(seed) },
    paths: &["a compressed string is spilled", "a cold value is promoted", "the tier reclaims space"],
    min_plays: 2,
    play: churn_compressed_strings,
};

/// All values have one length, so that only their content and their place on the disk differ.
fn lines(choices: &str, keys: impl Iterator<Item = usize>, rng: &mut Rng) -> String {
    let line = |key: usize| {
        let value = format!("{:020}", rng.next()).repeat(25);
        one_of(rng, choices).replace('#', &key.to_string()).replace('$', &value)
    };
    keys.map(line).collect()
}

fn overtake_fetches(twins: &mut Twins, rng: &mut Rng) {
    twins.run_lines(&format!("FLUSHALL;SELECT {}", rng.below(2)));
    twins.run_lines(&lines("SET s# $;HSET h# a $ b 1;", 0..KEYS, rng));
    for _ in 0..6 {
        sleep(SETTLING);
        twins.ask(&format!("DEBUG TIER-FAULTS 3000 {} {}", rng.pick(&[0, 3]), rng.pick(&[0, 0, 0, 0, 10])));
        twins.run_lines(&lines(ACTIONS, (rng.below(3)..KEYS).step_by(3), rng));
        for _ in 0..4 {
            twins.run_lines(&lines("SET s# $;", (rng.below(11)..KEYS).step_by(11), rng));
            sleep(Duration::from_millis(1));
        }
        if rng.chance(2) {
            twins.move_slots(rng);
        }
        twins.ask("DEBUG TIER-FAULTS 0 5 0");
        sleep(SETTLING);
        twins.run_lines(&lines(EDITS, (rng.below(20)..KEYS).step_by(20), rng));
        twins.assert_equal(twins.nodes.primary());
    }
}

/// Overwrites scattered keys, so that reclaiming moves the others.
fn churn_compressed_strings(twins: &mut Twins, rng: &mut Rng) {
    const USES: &str = "STRLEN s#;|MGET s# s# s# s#;|GETRANGE s# 400 -2;|APPEND s# x;|COPY s# s0 REPLACE;|\
        RENAME s# new;STRLEN new;RENAME new s#;|PEXPIREAT s# 4000000000000;STRLEN s#;";
    twins.run_lines("FLUSHALL");
    for step in [1, 2, 3, 5, 2, 3, 5] {
        let keys = (rng.below(step)..KEYS).step_by(step);
        let set = |key: usize| {
            let half: String = (0..60).map(|_| format!("{:016x}", rng.next())).collect();
            format!("SET s{key} {half}{half};")
        };
        twins.run_lines(&keys.map(set).collect::<String>());
        sleep(SETTLING);
        twins.run_lines(&lines(USES, (rng.below(7)..KEYS).step_by(7), rng));
    }
    twins.assert_equal(twins.nodes.primary());
}
