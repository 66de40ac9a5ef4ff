//! The filters of CLIENT LIST and CLIENT KILL. They match Valkey 9's, which are a superset of Redis 8's.
//!
//! A client must pass all filters. If a filter is given twice, the last one applies. The exceptions are NOT-ID and the
//! ID filter of CLIENT LIST, whose IDs accumulate.

use std::mem::discriminant;
use std::net::SocketAddr;

use super::{ClientFlags, ClientInfo, ClientType, parse_word};
use crate::commands::Error;
use crate::commands::error::c_string;
use crate::resp::Args;
use crate::types::numbers::parse_i64;

/// Client flag letters that a filter accepts although no client of this server has them. Valkey uses them for slot
/// migrations.
const VALKEY_ONLY_FLAG_LETTERS: &[u8] = b"iE";

/// The server state that filter values are validated against.
pub(crate) struct FilterContext<'a> {
    pub databases: usize,
    pub is_user: &'a dyn Fn(&[u8]) -> bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subcommand {
    List,
    Kill,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    /// The client IDs to match, sorted. An empty list matches any client.
    ids: Vec<i64>,
    /// The client IDs given with NOT-ID, sorted.
    excluded_ids: Vec<i64>,
    /// The conditions that a client must meet, at most one of each kind.
    required: Vec<Condition>,
    /// The conditions of the `NOT-` forms, at most one of each kind.
    excluded: Vec<Condition>,
    skip_me: bool,
}

impl Filter {
    /// Returns a filter for the client with this address, which may be the calling client.
    pub(super) fn of_address(address: &[u8]) -> Filter {
        Filter { required: vec![Condition::Addr(address.to_vec())], ..Filter::default() }
    }

    /// Parses the filter arguments. Returns the filter, and the client IDs given with `ID` in argument order.
    pub(super) fn parse(
        args: &Args<'_>,
        of: Subcommand,
        existing: &FilterContext<'_>,
    ) -> Result<(Filter, Vec<i64>), Error> {
        let mut filter = Filter { skip_me: of == Subcommand::Kill, ..Filter::default() };
        let mut at = 2;
        while at < args.len() {
            let value = args.opt(at + 1).ok_or(Error::Syntax)?;
            let mut values = 1;
            match args.get(at).to_ascii_lowercase().as_slice() {
                b"id" if of == Subcommand::List => {
                    // As in Redis, CLIENT LIST accepts any integer as an ID, even zero or a negative one.
                    let ids: Vec<i64> = args.iter_from(at + 1).map_while(parse_i64).collect();
                    values = ids.len();
                    if values == 0 || at + values + 2 == args.len() {
                        return Err(Error::text("ERR Invalid client ID"));
                    }
                    filter.ids.extend(ids);
                }
                b"id" => {
                    filter.ids = parse_positive_ids(args, at + 1)?;
                    values = filter.ids.len();
                }
                b"not-id" => {
                    let ids = parse_positive_ids(args, at + 1)?;
                    values = ids.len();
                    filter.excluded_ids.extend(ids);
                }
                // Like Redis, report a stray final argument before validating the client type.
                b"type" if of == Subcommand::List && at + 3 == args.len() => return Err(Error::Syntax),
                b"skipme" => filter.skip_me = parse_word(value, "yes", "no")?,
                option => {
                    let condition = Condition::parse(option, value, existing)?;
                    let list = if option.starts_with(b"not-") { &mut filter.excluded } else { &mut filter.required };
                    list.retain(|earlier| discriminant(earlier) != discriminant(&condition));
                    list.push(condition);
                }
            }
            at += 1 + values;
        }
        let as_given = filter.ids.clone();
        filter.ids.sort_unstable();
        filter.excluded_ids.sort_unstable();
        Ok((filter, as_given))
    }

    /// Returns a cheap test of a client's ID and TCP peer address. A client that fails it does not pass the filter, and
    /// need not be described.
    pub(crate) fn preselection(&self) -> impl Fn(u64, Option<SocketAddr>) -> bool {
        let wanted = self.required.iter().find_map(|condition| match condition {
            Condition::Addr(text) => str::from_utf8(text).ok()?.parse::<SocketAddr>().ok(),
            _ => None,
        });
        move |id, peer| {
            (self.ids.is_empty() || self.ids.binary_search(&(id as i64)).is_ok())
                && wanted
                    .zip(peer)
                    .is_none_or(|(wanted, peer)| (wanted.port(), wanted.ip()) == (peer.port(), peer.ip()))
        }
    }

    /// Returns whether `client` passes the filter. `me` is the ID of the calling client.
    pub(super) fn matches(&self, client: &ClientInfo, me: u64) -> bool {
        let is_among = |ids: &[i64]| ids.binary_search(&(client.id as i64)).is_ok();
        (self.ids.is_empty() || is_among(&self.ids))
            && !is_among(&self.excluded_ids)
            && self.required.iter().all(|condition| condition.holds(client))
            && !self.excluded.iter().any(|condition| condition.holds(client))
            && !(self.skip_me && client.id == me)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Type(ClientType),
    User(Vec<u8>),
    Addr(Vec<u8>),
    LocalAddr(Vec<u8>),
    Ip(Vec<u8>),
    Name(Vec<u8>),
    LibName(Vec<u8>),
    LibVer(Vec<u8>),
    Database(usize),
    /// The client has all of these flag letters.
    Flags(Vec<u8>),
    Capabilities(Vec<u8>),
    /// The minimum age in seconds.
    Age(u64),
    Idle(u64),
}

impl Condition {
    /// Parses one filter. `option` must be in lower case.
    fn parse(option: &[u8], value: &[u8], existing: &FilterContext<'_>) -> Result<Condition, Error> {
        let is_flag = |letter| ClientFlags::is_letter(letter) || VALKEY_ONLY_FLAG_LETTERS.contains(&letter);
        let is_capability = |letter| letter == b'r';
        Ok(match option {
            b"type" | b"not-type" => Condition::Type(ClientType::parse(value)?),
            b"user" | b"not-user" if (existing.is_user)(value) => Condition::User(value.to_vec()),
            b"user" | b"not-user" => return Err(Error::concat(&[b"ERR No such user '", c_string(value), b"'"])),
            b"addr" | b"not-addr" => Condition::Addr(value.to_vec()),
            b"laddr" | b"not-laddr" => Condition::LocalAddr(value.to_vec()),
            b"ip" | b"not-ip" => Condition::Ip(value.to_vec()),
            b"name" | b"not-name" => Condition::Name(value.to_vec()),
            b"lib-name" | b"not-lib-name" => Condition::LibName(value.to_vec()),
            b"lib-ver" | b"not-lib-ver" => Condition::LibVer(value.to_vec()),
            b"db" => Condition::Database(database("DB", value, existing.databases)?),
            b"not-db" => Condition::Database(database("NOT-DB", value, existing.databases)?),
            b"flags" => Condition::Flags(letters("flags", "provided", value, is_flag)?),
            b"not-flags" => Condition::Flags(letters("flags", "NOT-FLAGS", value, is_flag)?),
            b"capa" => Condition::Capabilities(letters("capa", "provided", value, is_capability)?),
            b"not-capa" => Condition::Capabilities(letters("capa", "NOT-CAPA", value, is_capability)?),
            b"maxage" => Condition::Age(seconds("maxage", value)?),
            b"idle" => Condition::Idle(seconds("idle", value)?),
            _ => return Err(Error::Syntax),
        })
    }

    fn holds(&self, client: &ClientInfo) -> bool {
        // An unset attribute matches nothing, not even the empty string.
        let is = |own: &str, wanted: &[u8]| !own.is_empty() && own.as_bytes() == wanted;
        let has = |own: &str, wanted: &[u8]| wanted.iter().all(|letter| own.as_bytes().contains(letter));
        match self {
            Condition::Type(wanted) => client.flags.client_type() == *wanted,
            Condition::User(user) => client.user.as_ref().is_some_and(|own| is(own, user)),
            Condition::Addr(address) => is(&client.addr, address),
            Condition::LocalAddr(address) => is(&client.laddr, address),
            Condition::Ip(ip) => {
                client.addr.rsplit_once(':').is_some_and(|(own, _)| is(own.trim_matches(['[', ']']), ip))
            }
            Condition::Name(name) => is(&client.name, name),
            Condition::LibName(name) => is(&client.lib_name, name),
            Condition::LibVer(version) => is(&client.lib_ver, version),
            Condition::Database(database) => client.db == *database,
            Condition::Flags(letters) => has(&client.flags.letters(), letters),
            Condition::Capabilities(letters) => has(client.capabilities(), letters),
            Condition::Age(seconds) => client.age >= *seconds,
            Condition::Idle(seconds) => client.idle >= *seconds,
        }
    }
}

/// Parses one or more IDs, starting at argument `from`.
fn parse_positive_ids(args: &Args<'_>, from: usize) -> Result<Vec<i64>, Error> {
    let ids: Vec<i64> = args.iter_from(from).map_while(parse_i64).collect();
    if ids.is_empty() || ids.iter().any(|id| *id <= 0) {
        return Err(Error::text("ERR client-id should be greater than 0"));
    }
    Ok(ids)
}

fn parse_integer(option: &str, value: &[u8]) -> Result<i64, Error> {
    parse_i64(value).ok_or_else(|| Error::with(format!("ERR {option} is not an integer or out of range")))
}

fn seconds(option: &str, value: &[u8]) -> Result<u64, Error> {
    match parse_integer(option, value)? {
        seconds @ 1.. => Ok(seconds as u64),
        _ => Err(Error::with(format!("ERR {option} should be greater than 0"))),
    }
}

fn database(option: &str, value: &[u8], databases: usize) -> Result<usize, Error> {
    let number = usize::try_from(parse_integer(option, value)?).ok().filter(|number| *number < databases);
    number.ok_or_else(|| Error::with(format!("ERR {option} number should be between 0 and {}", databases - 1)))
}

/// Validates the letters in `value` and removes duplicates, so that a long filter value does not slow down matching
/// each client.
fn letters(what: &str, filter: &str, value: &[u8], is_known: impl Fn(u8) -> bool) -> Result<Vec<u8>, Error> {
    let mut letters = Vec::new();
    for letter in value {
        if !is_known(*letter) {
            let text = format!("ERR Unknown {what} found in the {filter} filter: ");
            return Err(Error::concat(&[text.as_bytes(), c_string(value)]));
        }
        if !letters.contains(letter) {
            letters.push(*letter);
        }
    }
    Ok(letters)
}
