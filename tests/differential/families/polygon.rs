//! Generates Valkey's searches by polygon: small and large, concave and self-crossing, and with options that conflict.

use crate::common::conn::Reply;
use crate::differential::generator::{Args, Family, Gen, KnownDifference, Rule, rule, with, words};

pub(crate) const FAMILY: Family =
    Family { name: "polygon", rules: RULES, special: None, known: KNOWN, check_dumps: true };

const KNOWN: &[KnownDifference] = &[KnownDifference {
    reason: "the errors for a missing area and for a missing member are Redis's",
    matches: |_, valkey, basalt| {
        let says = |reply: &Reply, text: &str| reply.is_error() && reply.text().starts_with(text);
        says(valkey, "ERR exactly one of BYRADIUS") && says(basalt, "ERR exactly one of BYRADIUS")
            || says(valkey, "ERR member ") && says(basalt, "ERR could not decode requested zset member")
    },
}];

/// The centres of the regions, and how many degrees they extend in each direction.
const REGIONS: [(f64, f64, f64); 5] =
    [(13.4, 52.5, 0.01), (-70.6, -33.4, 2.0), (179.0, 0.0, 0.99), (25.0, 82.0, 3.0), (0.0, 0.0, 84.0)];

fn key(region: usize) -> Vec<u8> {
    format!("region:{region}").into_bytes()
}

fn point(g: &mut Gen, region: usize) -> Args {
    let (longitude, latitude, reach) = REGIONS[region];
    let mut near = |centre: f64| centre + g.rng.between(-1_000_000, 1_000_000) as f64 / 1e6 * reach;
    words(&format!("{} {}", near(longitude), near(latitude)))
}

fn search(g: &mut Gen, head: Args, options: &[&'static str]) -> Args {
    const CONFLICTS: [&str; 4] = ["FROMLONLAT 1 1", "FROMMEMBER place:1", "BYRADIUS 1 km", "BYBOX 1 1 km"];
    let (region, vertices) = (g.rng.below(REGIONS.len()), 2 + g.rng.below(7));
    let count = if g.rng.chance(20) { g.int() } else { vertices.to_string().into_bytes() };
    let mut polygon = vec![g.spelled("BYPOLYGON"), count];
    polygon.extend((0..vertices).flat_map(|_| point(g, region)));
    if g.rng.chance(40) {
        polygon[3] = g.rng.pick(&["86", "abc"]).as_bytes().to_vec();
    }
    let mut parts = vec![polygon];
    for _ in 0..g.rng.below(4) {
        let option = if g.rng.chance(20) { g.rng.pick(&CONFLICTS) } else { g.rng.pick(options) };
        parts.insert(g.rng.below(parts.len() + 1), words(option));
    }
    with(with(head, [key(region)]), parts.concat())
}

const RULES: &[Rule] = &[
    rule(10, |g| {
        let region = g.rng.below(REGIONS.len());
        let args = with(with(words("GEOADD"), [key(region)]), point(g, region));
        with(args, [format!("place:{}", g.rng.below(150)).into_bytes()])
    }),
    rule(10, |g| {
        search(g, words("GEOSEARCH"), &["ASC", "DESC", "COUNT 3", "COUNT 2 ANY", "WITHDIST", "WITHHASH", "WITHCOORD"])
    }),
    rule(5, |g| {
        let head = words(&format!("GEOSEARCHSTORE found:{}", g.rng.below(20)));
        search(g, head, &["ASC", "DESC", "COUNT 3", "COUNT 2 ANY", "STOREDIST"])
    }),
];
