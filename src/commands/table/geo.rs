//! Command table entries for the geo commands.

use super::*;
use crate::commands::{BeginSearch, Ctx, FindKeys, KeyParser, Outcome, geo};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Geo, Handler::Data(run))
}

/// Returns the specification of the destination key that follows a STORE keyword.
const fn key_spec_after_keyword(word: &'static str, from: i8, parser: KeyParser) -> KeySpec {
    let one = FindKeys::Range { last: 0, step: 1, limit: 0 };
    KeySpec::new(BeginSearch::Keyword(word, from), one, OW_UPDATE).found_by(parser)
}

/// A key parser that finds no key, for the STOREDIST key specification. A call has only one destination key, and the
/// parser of the STORE specification finds it for both options.
const PARSER_WITHOUT_KEYS: KeyParser = |_| None;

const COMPLEXITY_BY_MEMBER: &str = "O(N) where N is the number of members asked for.";
const COMPLEXITY_GEO_SEARCH: &str = "O(N+log(M)) with N locations in the cells that cover the area, of M in total.";

pub(super) const COMMANDS: &[Command] = &[
    command("geoadd", -5, geo::geoadd)
        .about(
            "3.2.0",
            "O(log(N)) for each location, N being the size of the sorted set.",
            "Adds locations to a sorted set, or moves them.",
        )
        .syntax("key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]")
        .flags(WRITE_OOM)
        .keys(&[first(RW_UPDATE)]),
    command("geodist", -4, geo::geodist)
        .about("3.2.0", COMPLEXITY_O1, "Returns the distance between two locations.")
        .syntax("key member1 member2 [M | KM | FT | MI]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("geohash", -2, geo::geohash)
        .about("3.2.0", COMPLEXITY_BY_MEMBER, "Returns locations as standard geohashes.")
        .syntax("key [member [member ...]]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("geopos", -2, geo::geopos)
        .about("3.2.0", COMPLEXITY_BY_MEMBER, "Returns the longitudes and latitudes of locations.")
        .syntax("key [member [member ...]]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("georadius", -6, geo::georadius)
        .grows(Growth::Unknown)
        .about("3.2.0", COMPLEXITY_GEO_SEARCH, "Returns or stores the locations around a point.")
        .syntax(
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        )
        .flags(WRITE_OOM.or(Flags::MOVABLEKEYS))
        .keys(&[first(RO_ACCESS), key_spec_after_keyword("STORE", 6, geo::georadius_store_key), key_spec_after_keyword("STOREDIST", 6, PARSER_WITHOUT_KEYS)])
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument"),
    command("georadius_ro", -6, geo::georadius_ro)
        .about("3.2.10", COMPLEXITY_GEO_SEARCH, "Returns the locations around a point.")
        .syntax(
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        )
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument"),
    command("georadiusbymember", -5, geo::georadiusbymember)
        .grows(Growth::Unknown)
        .about("3.2.0", COMPLEXITY_GEO_SEARCH, "Returns or stores the locations around a member.")
        .syntax(
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        )
        .flags(WRITE_OOM.or(Flags::MOVABLEKEYS))
        .keys(&[first(RO_ACCESS), key_spec_after_keyword("STORE", 5, geo::georadiusbymember_store_key), key_spec_after_keyword("STOREDIST", 5, PARSER_WITHOUT_KEYS)])
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments"),
    command("georadiusbymember_ro", -5, geo::georadiusbymember_ro)
        .about("3.2.10", COMPLEXITY_GEO_SEARCH, "Returns the locations around a member.")
        .syntax(
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        )
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments"),
    command("geosearch", -7, geo::geosearch)
        .about("6.2.0", COMPLEXITY_GEO_SEARCH, "Returns the locations in a circle, a box or a polygon.")
        .syntax(
            "key [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | BYPOLYGON num-vertices <longitude latitude ...>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        )
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("geosearchstore", -8, geo::geosearchstore)
        .grows(Growth::NewValue)
        .about("6.2.0", COMPLEXITY_GEO_SEARCH, "Stores the locations in a circle, a box or a polygon.")
        .syntax(
            "destination source [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | BYPOLYGON num-vertices <longitude latitude ...>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        )
        .flags(WRITE_OOM)
        .keys(&[first(OW_UPDATE), KeySpec::one(2, RO_ACCESS)]),
];
