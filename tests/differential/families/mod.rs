//! The command families. Each file defines the commands to generate, how replies are compared, and the intended
//! differences.

pub(crate) mod aggregate;
pub(crate) mod bitmap;
pub(crate) mod connection;
pub(crate) mod field_expiry;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod import;
pub(crate) mod list;
pub(crate) mod newer_stream;
pub(crate) mod polygon;
pub(crate) mod pubsub;
pub(crate) mod script;
pub(crate) mod server;
pub(crate) mod set;
pub(crate) mod sort;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transaction;
pub(crate) mod zset;

use crate::differential::generator::{Args, Gen, with, words};

/// Returns a SET of a random kind of value, for the family's other commands to work on.
pub(crate) fn set_some_value(g: &mut Gen) -> Args {
    let (key, value) = (g.key(), g.value());
    with(words("SET"), [key, value])
}

/// A SET with a random choice of its options, sometimes contradictory.
pub(crate) fn set_with_options(g: &mut Gen) -> Args {
    let (key, value) = (g.key(), g.value());
    let mut args = with(words("SET"), [key, value]);
    for _ in 0..g.rng.below(3) {
        match g.rng.below(9) {
            0 => args.push(g.spelled("NX")),
            1 => args.push(g.spelled("XX")),
            2 => args.push(g.spelled("GET")),
            3 => args.push(g.spelled("KEEPTTL")),
            4 => args.extend([g.spelled("EX"), g.ttl(1000)]),
            5 => args.extend([g.spelled("PX"), g.ttl(1)]),
            6 => args.extend([g.spelled("EXAT"), g.time(1000)]),
            7 => args.extend([g.spelled("PXAT"), g.time(1)]),
            _ => args.push(g.spelled("BOGUS")),
        }
    }
    args
}
