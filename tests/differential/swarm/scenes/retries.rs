//! Work that must be undone or aborted: scripts that restart after editing large values, and blocks under WATCH.

use super::{Scene, Twins};
use crate::common::Rng;
use crate::differential::generator::{with, words};
use crate::differential::swarm::plan::{Plan, one_of};

/// Each value has this many elements, so that a script saves only the parts that it changes.
const ELEMENTS: usize = 600;
/// `#` is an element, which exists half of the time. No edit gives the same result when it runs twice. Of two shards,
/// each has one of the strings `b` and `t`, so a script borrows one wherever its client is.
const EDITS: &str = "HINCRBY h # 1|HSETNX h # 1|HDEL h #|SADD s m#|SREM s m#|ZINCRBY z 1 #|ZREM z #|RPUSH l #|LPOP l|\
    APPEND b #|APPEND t #|SETBIT t # 1|EXPIRE h 9999 NX|PERSIST h";
/// Ways to change the watched key `w` of database 1, or to leave it alone.
const CHANGES: &str =
    "SWAPDB 1 2|SWAPDB 2 3|FLUSHDB|DEL w|MSET v 1 w 1|COPY w v|MOVE w 2|SELECT 2;MOVE w 1|SELECT 2;FLUSHDB";

pub(super) const RETRIES: Scene = Scene {
    name: "retries",
    plan: |seed| Plan::plain(seed, &[3]),
    paths: &["a script is rolled back"],
    min_plays: 2,
    play: |twins, rng| {
        restart_scripts(twins, "", "6 h s z l b t", rng);
        change_watched_keys(twins);
    },
};

/// The tier would spill the edited values while a script is suspended.
pub(super) const COLD_RETRIES: Scene = Scene {
    name: "cold-retries",
    plan: |seed| Plan { has_tier: true, thresholds: "MAX_WARM_BYTES=0".to_owned(), ..Plan::plain(seed, &[2]) },
    paths: &["a script is rolled back", "a value is spilled", "a borrowed value is spilled"],
    min_plays: 1,
    play: |twins, rng| restart_scripts(twins, "(function() for n = 1, 1e6 do end return 0 end)(),", "0", rng),
};

/// `pause` is a Lua expression after the edits. `keys` is what the scripts declare.
fn restart_scripts(twins: &mut Twins, pause: &str, keys: &str, rng: &mut Rng) {
    let fill = (0..ELEMENTS).map(|n| format!("HSET h {n} 1;SADD s m{n};ZADD z 1 {n};RPUSH l {n};APPEND t {n:040};"));
    twins.run_lines(&format!("FLUSHALL;{}COPY t b", fill.collect::<String>()));
    for _ in 0..30 {
        let call = |_| {
            let edit = one_of(rng, EDITS).replace('#', &rng.below(2 * ELEMENTS).to_string());
            format!("redis.call('{}'),", edit.replace(' ', "','"))
        };
        // DBSIZE needs the whole node, so the script runs again.
        let script = format!("return {{{}{pause}redis.call('DBSIZE')}}", (0..5).map(call).collect::<String>());
        twins.run(&[with(words("EVAL"), [script.into_bytes()].into_iter().chain(words(keys)))]);
    }
    twins.assert_equal(twins.nodes.primary());
}

fn change_watched_keys(twins: &Twins) {
    let mut watcher = twins.another();
    let mut writer = twins.another();
    for change in CHANGES.split('|') {
        for database in 1..=3 {
            writer.run_lines(&format!("FLUSHALL;SELECT {database};SET w 1;SELECT 1"));
            watcher.run_lines("SELECT 1;WATCH w");
            writer.run_lines(change);
            watcher.run_lines("MULTI;GET w;EXEC");
        }
    }
}
