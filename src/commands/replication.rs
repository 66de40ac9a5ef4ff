//! Argument parsing for the replication commands REPLICAOF, FAILOVER and REPLCONF.

use super::Error;
use super::error::c_string;
use super::options::int;
use crate::config::PrimaryAddress;
use crate::rdb::Dialect;
use crate::resp::Args;
use crate::types::numbers::parse_i64;
use crate::types::quote::split_quoted;

/// The capability of a replica that reads the records of `rdb/pieces/` in a snapshot's frames.
pub(crate) const PIECES_CAPABILITY: &[u8] = b"basalt-pieces";

/// The capability of a member that answers GROUP VERIFY. The number is the version of the digest.
pub(crate) const VERIFY_CAPABILITY: &[u8] = b"basalt-verify-1";

/// The capability of a replica that accepts a repair. Its earlier histories follow, each as `,ID:offset`.
pub(crate) const REPAIR_CAPABILITY: &str = "basalt-repair-1";
const MAX_REPAIR_CAPABILITY_BYTES: usize = 1024;

/// The capability of a node that reads and writes the frames of `control/replication/frames/`.
pub(crate) const FRAMED_CAPABILITY: &[u8] = b"basalt-stream-1";

/// The properties that a connection announces with REPLCONF before it becomes a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaCapabilities {
    /// The replica's client port, or 0 if it was not announced.
    pub listening_port: u16,
    /// The address that the replica announces.
    pub ip_address: String,
    /// The replica accepts a snapshot that ends with an EOF marker.
    pub eof: bool,
    /// The replica accepts a new replication ID in the reply to PSYNC.
    pub psync2: bool,
    /// The replica has announced [`PIECES_CAPABILITY`].
    pub pieces: bool,
    /// The replica is a Basalt node, and accepts a snapshot in Basalt's own framed format (sync frames).
    pub frames: bool,
    /// The replica, or the source of a slot migration, has announced [`FRAMED_CAPABILITY`].
    pub framed: bool,
    /// The replica offers a second connection for its snapshot, which shows that it is Redis 8 or later.
    pub rdb_channel: bool,
    /// The replica has announced [`VERIFY_CAPABILITY`].
    pub verifies: bool,
    /// The histories that the replica has announced with [`REPAIR_CAPABILITY`].
    pub repair_ancestors: Option<Vec<(String, u64)>>,
    /// The version that the replica announced.
    pub version: String,
    /// The replica wants only the snapshot, without the replication stream that follows it.
    pub rdb_only: bool,
    /// Whether the replica asked for a snapshot without keys (`rdb-filter-only`).
    pub filtered: bool,
    /// If the replica is a member of a group: the start of the replication ID of the epoch that it follows, and its ID.
    pub group_member: Option<(String, u64)>,
}

impl ReplicaCapabilities {
    /// The first major version of Valkey with RDB types of its own.
    const FIRST_VALKEY_WITH_DIALECT: u32 = 9;

    pub(crate) fn major_version(&self) -> Option<u32> {
        self.version.split('.').next()?.parse().ok()
    }

    /// Returns the RDB dialect that the replica reads, or `None` for a client that only stores the snapshot. Redis
    /// announces no version. Basalt announces one of Valkey's, but loses nothing only in Redis's dialect.
    pub(crate) fn dialect(&self) -> Option<Dialect> {
        match self.major_version() {
            Some(Self::FIRST_VALKEY_WITH_DIALECT..) if !self.frames => Some(Dialect::Valkey),
            None if self.rdb_only => None,
            Some(_) | None => Some(Dialect::Redis),
        }
    }
}

/// FAILOVER [TO host port [FORCE]] [TIMEOUT milliseconds]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FailoverRequest {
    pub to: Option<(String, i64)>,
    pub timeout_ms: Option<u64>,
    /// On timeout, fail over even if the replica has not caught up.
    pub force: bool,
}

const INVALID_PORT_ERROR: Error = Error::text("ERR Invalid master port");
/// Maximum length of a host name or address.
const MAX_HOST_BYTES: usize = 255;

/// Parses the arguments of REPLICAOF. Returns `None` for NO ONE.
pub(crate) fn primary_address(args: &Args<'_>) -> Result<Option<PrimaryAddress>, Error> {
    if args.is(1, "no") && args.is(2, "one") {
        return Ok(None);
    }
    let port = parse_i64(args.get(2)).and_then(|port| u16::try_from(port).ok()).ok_or(INVALID_PORT_ERROR)?;
    let host = std::str::from_utf8(args.get(1))
        .ok()
        .filter(|host| is_valid_host(host))
        .ok_or(Error::text("ERR Invalid master host"))?;
    Ok(Some(PrimaryAddress { host: host.to_owned(), port }))
}

/// Returns whether `host` can be written safely to a line of the configuration file.
fn is_valid_host(host: &str) -> bool {
    !host.is_empty()
        && host.len() <= MAX_HOST_BYTES
        && host.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b'#'))
}

/// Parses the arguments of FAILOVER. Returns `None` for ABORT.
pub(crate) fn failover(args: &Args<'_>) -> Result<Option<FailoverRequest>, Error> {
    let (mut request, mut abort) = (FailoverRequest::default(), false);
    let mut i = 1;
    while i < args.len() {
        if args.is(i, "timeout") && i + 1 < args.len() && request.timeout_ms.is_none() {
            let timeout_ms = u64::try_from(int(args.get(i + 1))?).ok().filter(|timeout_ms| *timeout_ms > 0);
            request.timeout_ms = Some(timeout_ms.ok_or(Error::text("ERR FAILOVER timeout must be greater than 0"))?);
            i += 2;
        } else if args.is(i, "to") && i + 2 < args.len() && request.to.is_none() {
            let port = int(args.get(i + 2))?;
            request.to = Some((String::from_utf8_lossy(args.get(i + 1)).into_owned(), port));
            i += 3;
        } else if args.is(i, "abort") && !abort {
            abort = true;
            i += 1;
        } else if args.is(i, "force") && !request.force {
            request.force = true;
            i += 1;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((!abort).then_some(request))
}

/// An announced version is truncated to this length.
const MAX_VERSION_BYTES: usize = 64;

/// The reply to REPLCONF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplconfReply {
    Ok,
    /// No reply. Used for ACK and GETACK, which belong on replication links only.
    Nothing,
}

/// Applies the options of REPLCONF to `capabilities`. As in Redis, options before an error stay applied.
pub(crate) fn replconf(capabilities: &mut ReplicaCapabilities, args: &Args<'_>) -> Result<ReplconfReply, Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    for i in (1..args.len()).step_by(2) {
        let value = args.get(i + 1);
        if args.is(i, "listening-port") {
            // Redis accepts any number. An invalid port counts as not announced.
            capabilities.listening_port = u16::try_from(int(value)?).unwrap_or(0);
        } else if args.is(i, "ip-address") {
            capabilities.ip_address = parse_announced_address(value)?;
        } else if args.is(i, "capa") {
            capabilities.eof |= value.eq_ignore_ascii_case(b"eof");
            capabilities.verifies |= value == VERIFY_CAPABILITY;
            capabilities.repair_ancestors = repair_ancestors(value).or(capabilities.repair_ancestors.take());
            capabilities.pieces |= value == PIECES_CAPABILITY;
            capabilities.psync2 |= value.eq_ignore_ascii_case(b"psync2");
            capabilities.rdb_channel |= value.eq_ignore_ascii_case(b"rdb-channel-repl");
            capabilities.framed |= value.eq_ignore_ascii_case(FRAMED_CAPABILITY);
            capabilities.frames |= value.eq_ignore_ascii_case(b"basalt-frames");
        } else if args.is(i, "version") {
            capabilities.version = String::from_utf8_lossy(&value[..value.len().min(MAX_VERSION_BYTES)]).into_owned();
        } else if args.is(i, "rdb-only") {
            capabilities.rdb_only = match int(value)? {
                0 => false,
                1 => true,
                _ => return Err(Error::text("ERR value is out of range, value must between 0 and 1")),
            };
        } else if args.is(i, "rdb-filter-only") {
            check_filter(value)?;
            capabilities.filtered = true;
        } else if args.is(i, "group-member") {
            let parts = std::str::from_utf8(value).ok().and_then(|value| value.split_once(':'));
            let member = parts.and_then(|(epoch, id)| Some((epoch.to_owned(), id.parse().ok()?)));
            capabilities.group_member = Some(member.ok_or(Error::Syntax)?);
        } else if args.is(i, "ack") || args.is(i, "getack") {
            return Ok(ReplconfReply::Nothing);
        } else {
            let option = c_string(args.get(i));
            return Err(Error::concat(&[b"ERR Unrecognized REPLCONF option: ", option]));
        }
    }
    Ok(ReplconfReply::Ok)
}

fn repair_ancestors(capability: &[u8]) -> Option<Vec<(String, u64)>> {
    let mut parts =
        str::from_utf8(capability).ok().filter(|text| text.len() <= MAX_REPAIR_CAPABILITY_BYTES)?.split(',');
    parts.next().filter(|name| *name == REPAIR_CAPABILITY)?;
    parts.map(|part| part.split_once(':').and_then(|(id, end)| Some((id.to_owned(), end.parse().ok()?)))).collect()
}

/// Validates the value of `REPLCONF rdb-filter-only`, which lists what the snapshot should include. Only `functions` is
/// supported.
fn check_filter(value: &[u8]) -> Result<(), Error> {
    let words = split_quoted(value).ok_or(Error::text("ERR Missing rdb-filter-only values"))?;
    match words.iter().find(|word| !word.eq_ignore_ascii_case(b"functions")) {
        Some(other) => Err(Error::concat(&[b"ERR Unsupported rdb-filter-only option: ", c_string(other)])),
        None => Ok(()),
    }
}

/// Validates an announced address, which appears in INFO and is read by Sentinels.
fn parse_announced_address(value: &[u8]) -> Result<String, Error> {
    if value.len() > MAX_HOST_BYTES {
        let length = value.len();
        let text = format!("ERR REPLCONF ip-address provided by replica instance is too long: {length} bytes");
        return Err(Error::with(text));
    }
    let text = std::str::from_utf8(value).ok().filter(|text| !text.contains([',', '=', '\r', '\n']));
    text.map(str::to_owned).ok_or(Error::text("ERR REPLCONF ip-address provided by replica instance is invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::OwnedArgs;

    fn words(line: &str) -> OwnedArgs {
        line.split(' ').collect()
    }

    fn text<T>(result: Result<T, Error>) -> Result<T, String> {
        result.map_err(|error| String::from_utf8_lossy(error.message()).into_owned())
    }

    /// The expected errors come from redis-server 7.0.15.
    #[test]
    fn replicaof_arguments() {
        let address = |line: &str| text(primary_address(&words(line).args()));
        let some = |host: &str, port| Ok(Some(PrimaryAddress { host: host.to_owned(), port }));
        assert_eq!(address("replicaof NO one"), Ok(None));
        assert_eq!(address("replicaof db.example 6380"), some("db.example", 6380));
        assert_eq!(address("slaveof ::1 0"), some("::1", 0));
        for port in ["x", "-1", "65536", "1.5"] {
            assert_eq!(address(&format!("replicaof h {port}")), Err("ERR Invalid master port".to_owned()), "{port}");
        }
        // These hosts would not survive a round trip through the configuration file.
        assert_eq!(address("replicaof a\nport 1"), Err("ERR Invalid master host".to_owned()));
        assert_eq!(address("replicaof a#b 1"), Err("ERR Invalid master host".to_owned()));
    }

    /// The expected errors come from redis-server 7.0.15.
    #[test]
    fn failover_arguments() {
        let request = |line: &str| text(failover(&words(line).args()));
        assert_eq!(request("failover"), Ok(Some(FailoverRequest::default())));
        let all = FailoverRequest { to: Some(("a".to_owned(), 7)), timeout_ms: Some(5), force: true };
        assert_eq!(request("failover force TIMEOUT 5 to a 7"), Ok(Some(all)));
        assert_eq!(request("failover to a 7 Abort"), Ok(None));
        for line in ["x", "timeout", "to a", "force force", "timeout 1 timeout 2"] {
            assert_eq!(request(&format!("failover {line}")), Err("ERR syntax error".to_owned()), "{line}");
        }
        assert_eq!(request("failover timeout 0"), Err("ERR FAILOVER timeout must be greater than 0".to_owned()));
        assert_eq!(request("failover to a x"), Err("ERR value is not an integer or out of range".to_owned()));
    }

    /// The expected replies come from redis-server 7.0.15.
    #[test]
    fn replconf_records_replica_capabilities() {
        let mut capabilities = ReplicaCapabilities::default();
        let mut said = |line: &str| text(replconf(&mut capabilities, &words(line).args()));
        assert_eq!(said("replconf"), Ok(ReplconfReply::Ok));
        assert_eq!(said("replconf listening-port 6380 IP-Address 10.0.0.9"), Ok(ReplconfReply::Ok));
        assert_eq!(
            said("replconf capa eof capa psync2 capa later capa basalt-frames version 8.1.0"),
            Ok(ReplconfReply::Ok)
        );
        assert_eq!(said("replconf rdb-only 1"), Ok(ReplconfReply::Ok));
        let unsupported = "ERR Unsupported rdb-filter-only option: x".to_owned();
        assert_eq!(said("replconf rdb-filter-only x"), Err(unsupported));
        assert_eq!(said("replconf rdb-filter-only functions"), Ok(ReplconfReply::Ok));
        assert_eq!(said("replconf ack 5"), Ok(ReplconfReply::Nothing));
        assert_eq!(said("replconf getack *"), Ok(ReplconfReply::Nothing));
        assert_eq!(said("replconf capa"), Err("ERR syntax error".to_owned()));
        assert_eq!(said("replconf a b"), Err("ERR Unrecognized REPLCONF option: a".to_owned()));
        assert_eq!(said("replconf listening-port x"), Err("ERR value is not an integer or out of range".to_owned()));
        let out_of_range = "ERR value is out of range, value must between 0 and 1".to_owned();
        assert_eq!(said("replconf rdb-only 2"), Err(out_of_range));
        let long = "x".repeat(256);
        let too_long = "ERR REPLCONF ip-address provided by replica instance is too long: 256 bytes".to_owned();
        assert_eq!(said(&format!("replconf ip-address {long}")), Err(too_long));
        assert!(said("replconf ip-address 1,port=2").is_err());
        let expected = ReplicaCapabilities {
            repair_ancestors: None,
            framed: false,
            verifies: false,
            group_member: None,
            listening_port: 6380,
            ip_address: "10.0.0.9".to_owned(),
            eof: true,
            psync2: true,
            pieces: false,
            frames: true,
            rdb_channel: false,
            version: "8.1.0".to_owned(),
            rdb_only: true,
            filtered: true,
        };
        assert_eq!(capabilities, expected);
    }
}
