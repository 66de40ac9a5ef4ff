//! Argument parsing and reply formatting for the CLIENT commands and HELLO (NOPROTO).
//!
//! `shard/` owns the connections and executes the requests parsed here. For CLIENT LIST and CLIENT KILL it builds a
//! [`ClientInfo`] per connection, possibly on several shards.

mod filter;
mod info;
mod select;
#[cfg(test)]
mod tests;
mod tracking;

pub(crate) use filter::{Filter, FilterContext};
pub(crate) use info::{ClientFlags, ClientInfo, ClientType, Events};
pub(crate) use select::{KillRequest, ListRequest};
pub(crate) use tracking::{
    NO_SUCH_REDIRECT, TrackingRequest, Wanted as TrackingWanted, redirect_client_id, set_caching, write_tracking_info,
};

use super::Error;
use super::error::c_string;
use super::options::int;
use crate::commands::identity::{Mode, reported_version};
use crate::resp::{Args, Proto, Writer};
use crate::types::numbers::parse_i64;

fn proto_number(proto: Proto) -> i64 {
    match proto {
        Proto::Resp2 => 2,
        Proto::Resp3 => 3,
    }
}

/// Returns true if `word` equals `yes` and false if it equals `no`, ignoring case. Any other word is a syntax error.
fn parse_word(word: &[u8], yes: &str, no: &str) -> Result<bool, Error> {
    if word.eq_ignore_ascii_case(yes.as_bytes()) {
        Ok(true)
    } else if word.eq_ignore_ascii_case(no.as_bytes()) {
        Ok(false)
    } else {
        Err(Error::Syntax)
    }
}

/// The argument of CLIENT NO-EVICT, NO-TOUCH and IMPORT-SOURCE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    On,
    Off,
}

impl Switch {
    /// Parses `on` or `off`.
    pub(crate) fn parse(word: &[u8]) -> Result<Switch, Error> {
        parse_word(word, "on", "off").map(|on| if on { Switch::On } else { Switch::Off })
    }
}

/// The argument of CLIENT REPLY. The command itself gets a reply only for `On`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppresses the next command's reply. Has no effect while replies are off.
    Skip,
}

impl ReplyMode {
    pub(crate) fn parse(word: &[u8]) -> Result<ReplyMode, Error> {
        if word.eq_ignore_ascii_case(b"skip") {
            return Ok(ReplyMode::Skip);
        }
        parse_word(word, "on", "off").map(|on| if on { ReplyMode::On } else { ReplyMode::Off })
    }
}

/// The commands that CLIENT PAUSE suspends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseMode {
    All,
    Write,
}

/// The parsed arguments of CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PauseRequest {
    pub mode: PauseMode,
    /// The end of the pause on the steady clock. It is 0 for a timeout of 0, which pauses no client.
    pub until_ms: i64,
}

impl PauseRequest {
    pub(crate) fn parse(args: &Args<'_>, now_ms: i64) -> Result<PauseRequest, Error> {
        let mode = match args.len() {
            3 => PauseMode::All,
            4 if args.is(3, "write") => PauseMode::Write,
            4 if args.is(3, "all") => PauseMode::All,
            4 => return Err(Error::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
            _ => return Err(Error::subcommand_syntax(args)),
        };
        let timeout_ms = parse_i64(args.get(2)).ok_or(Error::text("ERR timeout is not an integer or out of range"))?;
        let until_ms = match timeout_ms {
            ..0 => return Err(Error::text("ERR timeout is negative")),
            0 => 0,
            1.. => now_ms.checked_add(timeout_ms).ok_or(Error::text("ERR timeout is out of range"))?,
        };
        Ok(PauseRequest { mode, until_ms })
    }
}

/// How CLIENT UNBLOCK ends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnblockReason {
    Timeout,
    /// The blocked command fails with an error.
    Error,
}

/// The parsed arguments of CLIENT UNBLOCK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnblockRequest {
    /// The client to unblock. For an unknown ID the reply is 0.
    pub id: i64,
    pub reason: UnblockReason,
}

impl UnblockRequest {
    pub(crate) fn parse(args: &Args<'_>) -> Result<UnblockRequest, Error> {
        let reason = match args.len() {
            3 => UnblockReason::Timeout,
            4 if args.is(3, "timeout") => UnblockReason::Timeout,
            4 if args.is(3, "error") => UnblockReason::Error,
            4 => return Err(Error::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
            _ => return Err(Error::subcommand_syntax(args)),
        };
        Ok(UnblockRequest { id: int(args.get(2))?, reason })
    }
}

/// Accepts only printable ASCII without spaces, so that a line of CLIENT LIST can be split at spaces.
fn parse_attribute(value: &[u8]) -> Option<String> {
    let plain = value.iter().all(|byte| (b'!'..=b'~').contains(byte));
    if plain { String::from_utf8(value.to_vec()).ok() } else { None }
}

/// Parses a client name for CLIENT SETNAME and HELLO. An empty name removes the current one.
pub(crate) fn parse_name(name: &[u8]) -> Result<String, Error> {
    parse_attribute(name).ok_or(Error::text("ERR Client names cannot contain spaces, newlines or special characters."))
}

/// The attribute that CLIENT SETINFO sets. An empty value removes the attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SetInfo {
    LibName(String),
    LibVer(String),
}

impl SetInfo {
    /// Parses the option's name and value.
    pub(crate) fn parse(option: &[u8], value: &[u8]) -> Result<SetInfo, Error> {
        let set: fn(String) -> SetInfo = if option.eq_ignore_ascii_case(b"lib-name") {
            SetInfo::LibName
        } else if option.eq_ignore_ascii_case(b"lib-ver") {
            SetInfo::LibVer
        } else {
            return Err(Error::concat(&[b"ERR Unrecognized option '", c_string(option), b"'"]));
        };
        let refused = [b"ERR ", c_string(option), b" cannot contain spaces, newlines or special characters."];
        parse_attribute(value).map(set).ok_or_else(|| Error::concat(&refused))
    }
}

/// The parsed arguments of HELLO. The caller applies them in the order of the fields, and applies none if
/// authentication fails.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hello<'a> {
    /// User and password.
    pub auth: Option<(&'a [u8], &'a [u8])>,
    pub name: Option<String>,
    /// The new protocol, or `None` to keep the current one.
    pub proto: Option<Proto>,
}

/// The error for HELLO from a client that must authenticate and has not.
pub(crate) const HELLO_NOAUTH: Error = Error::text(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
     option can be used to authenticate the client and select the RESP protocol version at the same time",
);

impl<'a> Hello<'a> {
    pub(crate) fn parse(args: &Args<'a>) -> Result<Hello<'a>, Error> {
        let mut hello = Hello::default();
        let Some(version) = args.opt(1) else { return Ok(hello) };
        hello.proto = match parse_i64(version) {
            Some(2) => Some(Proto::Resp2),
            Some(3) => Some(Proto::Resp3),
            Some(_) => return Err(Error::text("NOPROTO unsupported protocol version")),
            None => return Err(Error::text("ERR Protocol version is not an integer or out of range")),
        };
        let mut i = 2;
        while i < args.len() {
            if args.is(i, "auth") && i + 2 < args.len() {
                hello.auth = Some((args.get(i + 1), args.get(i + 2)));
                i += 3;
            } else if args.is(i, "setname") && i + 1 < args.len() {
                hello.name = Some(parse_name(args.get(i + 1))?);
                i += 2;
            } else {
                return Err(Error::concat(&[b"ERR Syntax error in HELLO option '", c_string(args.get(i)), b"'"]));
            }
        }
        Ok(hello)
    }
}

/// Writes the reply to HELLO. `out` must already use the negotiated protocol.
pub(crate) fn write_hello(out: &mut Writer<'_>, client_id: u64, mode: Mode, role: &str, zone: &str) {
    out.map(if zone.is_empty() { 7 } else { 8 });
    out.bulk_str("server");
    out.bulk_str("redis");
    out.bulk_str("version");
    out.bulk_str(reported_version());
    out.bulk_str("proto");
    out.int(proto_number(out.proto()));
    out.bulk_str("id");
    out.int(client_id as i64);
    out.bulk_str("mode");
    out.bulk_str(mode.name());
    out.bulk_str("role");
    out.bulk_str(role);
    out.bulk_str("modules");
    match mode {
        Mode::Standalone | Mode::Cluster => super::modules::write_list(out),
        Mode::Sentinel => out.array(0),
    }
    if !zone.is_empty() {
        out.bulk_str("availability_zone");
        out.bulk_str(zone);
    }
}
