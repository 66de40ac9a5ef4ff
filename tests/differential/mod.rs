//! Differential tests: seeded random scripts are sent to Basalt and to redis-server, and every reply is compared.
//!
//! How it works
//! - A `Family` is a weighted list of rules. A `Rule` builds one command from the `Gen` (keys from a small pool,
//!   edge-case values). Replies must match byte for byte unless the rule names a looser `Compare`.
//! - Commands are pipelined. Every `CHECKPOINT` commands, DEBUG DIGEST must agree. At the end the keys, types,
//!   encodings and expiry times of every database must agree too, and each key's DUMP must restore on the other server.
//! - Intended differences are listed in the family's `known`, with their reasons. Any other difference fails.
//! - The first failure is shrunk to a short script by replaying parts of it on emptied servers, and printed with the
//!   seed.
//! - Expiry times are far away or already past, so that no reply depends on a server's speed.
//! - A family may generate sequences of steps, with commands from a second connection in between.
//!
//! Each family runs with one shard and with two, over the same keys. No reply may reveal the shard count.
//!
//! `BASALT_DIFF_COMMANDS` (default 20000) sets the number of commands per family. `BASALT_TEST_SEED` repeats a run.
//!
//! To add a family, write its rules in a file in `families/` and add it to the list at the end of this file.
//! A family that needs Redis 8.8 or Valkey goes into the list in `peers/mod.rs` instead.

mod acl;
pub(crate) mod families;
pub(crate) mod generator;
mod peers;
mod runner;
mod swarm;

use runner::run;

macro_rules! family_tests {
    ($($(#[$attribute:meta])* $name:ident: $family:expr;)*) => {$(
        mod $name {
            $(#[$attribute])*
            #[test]
            fn one_shard() {
                super::run(&$family, 1);
            }

            $(#[$attribute])*
            #[test]
            fn two_shards() {
                super::run(&$family, 2);
            }
        }
    )*};
}

family_tests! {
    string: crate::differential::families::string::FAMILY;
    list: crate::differential::families::list::FAMILY;
    bitmap: crate::differential::families::bitmap::FAMILY;
    generic: crate::differential::families::generic::FAMILY;
    hash: crate::differential::families::hash::FAMILY;
    hyperloglog: crate::differential::families::hyperloglog::FAMILY;
    connection: crate::differential::families::connection::FAMILY;
    server: crate::differential::families::server::FAMILY;
    transaction: crate::differential::families::transaction::FAMILY;
    pubsub: crate::differential::families::pubsub::FAMILY;
    set: crate::differential::families::set::FAMILY;
    sort: crate::differential::families::sort::FAMILY;
    zset: crate::differential::families::zset::FAMILY;
    geo: crate::differential::families::geo::FAMILY;
    stream: crate::differential::families::stream::FAMILY;
    script: crate::differential::families::script::FAMILY;
}

/// A script can reach further shards one after another, which two shards cannot show.
#[test]
fn script_with_four_shards() {
    run(&families::script::FAMILY, 4);
}
