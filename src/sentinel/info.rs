//! Parses the fields of a node's INFO reply that Sentinel acts on.

use super::address::{Address, is_host};
use super::history::History;
use super::replies::MAX_REPLICAS;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Primary,
    Replica,
}

impl Role {
    /// Returns the role's name in replies and events. Clients match on this text.
    pub(super) fn name(self) -> &'static str {
        match self {
            Role::Primary => "master",
            Role::Replica => "slave",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub run_id: Option<String>,
    /// `None` if the node reports neither role. Such a node omits the other replication fields too.
    pub role: Option<Role>,
    pub replicas: Vec<Address>,
    pub primary: Option<Address>,
    pub link_up: bool,
    /// How long the link to the primary has been down.
    pub link_down_ms: u64,
    pub priority: Option<u64>,
    /// The value of `slave_repl_offset` in INFO.
    pub offset: u64,
    /// The value of `master_repl_offset` in INFO.
    pub stream_offset: u64,
    pub history: History,
    pub announced: bool,
    pub is_loading: bool,
    /// The node is a replica that accepts writes.
    pub is_writable: bool,
    /// A full sync is in progress.
    pub is_syncing: bool,
    /// The replica keeps its data instead of copying a primary that has restarted empty.
    pub refuses_sync: bool,
    /// The node's own FAILOVER command is in progress.
    pub is_failing_over: bool,
    /// Whether the node has any keys. `None` if the INFO reply has no keyspace section.
    pub has_keys: Option<bool>,
    /// Whether the node has no keys, or loaded none from its files at start-up. In the second case, clients may have
    /// written some since.
    pub started_empty: bool,
}

impl Report {
    pub(super) fn parse(text: &str) -> Report {
        let mut report = Report { announced: true, ..Report::default() };
        let (mut host, mut port) = (None, 0);
        let (mut parent, mut branch) = (None, None);
        let (mut has_keys, mut loaded_none, mut has_log) = (false, false, false);
        for (name, value) in text.lines().filter_map(|line| line.trim_end().split_once(':')) {
            match name {
                "run_id" if value.len() >= 40 => report.run_id = value.get(..40).map(str::to_owned),
                "role" => {
                    report.role = match value {
                        "master" => Some(Role::Primary),
                        "slave" => Some(Role::Replica),
                        _ => None,
                    }
                }
                "master_host" => host = Some(value).filter(|host| is_host(host)),
                "master_port" => port = value.parse().unwrap_or(0),
                "master_link_status" => report.link_up = value == "up",
                "master_link_down_since_seconds" => {
                    report.link_down_ms = value.parse::<u64>().map_or(0, |seconds| seconds.saturating_mul(1000));
                }
                "slave_priority" => report.priority = value.parse().ok(),
                "slave_repl_offset" => report.offset = value.parse().unwrap_or(0),
                "master_repl_offset" => report.stream_offset = value.parse().unwrap_or(0),
                "master_replid" => report.history.id = value.to_owned(),
                "master_replid2" => parent = Some(value.to_owned()),
                // This field is the first offset after the replication ID changed, or -1 if the ID has not changed.
                "second_repl_offset" => branch = value.parse::<u64>().ok().map(|first| first.saturating_sub(1)),
                "loading" | "async_loading" => report.is_loading |= value == "1",
                "slave_read_only" => report.is_writable = value == "0",
                "master_sync_in_progress" => report.is_syncing = value == "1",
                "master_sync_refused" => report.refuses_sync = value == "empty-primary",
                "master_failover_state" => report.is_failing_over = value != "no-failover",
                "rdb_last_load_keys_loaded" => loaded_none = value == "0",
                "aof_enabled" => has_log = value == "1",
                _ if name.starts_with("db") && value.starts_with("keys=") => has_keys = true,
                "replica_announced" => report.announced = value != "0",
                _ if report.replicas.len() < MAX_REPLICAS => report.replicas.extend(replica(name, value)),
                _ => {}
            }
        }
        report.primary = host.map(|host| Address::new(host, port));
        report.history.parent = parent.zip(branch);
        report.history.offset = if report.role == Some(Role::Replica) { report.offset } else { report.stream_offset };
        report.has_keys = text.contains("# Keyspace").then_some(has_keys);
        report.started_empty = report.has_keys == Some(false) || loaded_none && !has_log;
        report
    }
}

/// Parses a replica's address from an INFO line such as `slave0:ip=127.0.0.1,port=6380,state=online,...`. Very old
/// nodes send `slave0:127.0.0.1,6380,online`.
fn replica(name: &str, value: &str) -> Option<Address> {
    let number = name.strip_prefix("slave")?;
    if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let field = |key: &str| value.split(',').find_map(|field| field.strip_prefix(key));
    let (host, port) = match field("ip=") {
        Some(host) => (host, field("port=")?),
        None => {
            let mut fields = value.split(',');
            (fields.next()?, fields.next()?)
        }
    };
    let port = port.parse().ok().filter(|port| *port != 0)?;
    is_host(host).then(|| Address::new(host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_names_its_replicas() {
        let id = "0123456789".repeat(4);
        let text = format!(
            "# Server\r\nrun_id:{id}\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:3\r\n\
             slave0:ip=10.0.0.2,port=6380,state=online,offset=5,lag=0\r\nslave1:10.0.0.3,6381,online\r\n\
             slave2:ip=10.0.0.4,port=0,state=online\r\nslave3:ip=10.0.0.5 1,port=1\r\nslaves_waiting_psync:0\r\n"
        );
        let report = Report::parse(&text);
        assert_eq!((report.run_id, report.role), (Some(id), Some(Role::Primary)));
        assert_eq!(report.replicas, [Address::new("10.0.0.2", 6380), Address::new("10.0.0.3", 6381)]);
    }

    #[test]
    fn a_replica_reports_its_offset() {
        let text = "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
                    master_link_down_since_seconds:7\r\nslave_repl_offset:4711\r\nslave_priority:50\r\nreplica_announced:0\r\n";
        let report = Report::parse(text);
        assert_eq!(report.primary, Some(Address::new("10.0.0.1", 6379)));
        assert_eq!((report.link_up, report.link_down_ms, report.offset), (false, 7000, 4711));
        assert_eq!((report.priority, report.announced), (Some(50), false));
    }

    #[test]
    fn malformed_info_yields_an_empty_report() {
        for text in ["", "role", "slave0:", "run_id:\u{e9}\r\nslave0:ip=,port=x", "master_port:99999999999\nrole:king"]
        {
            let report = Report::parse(text);
            assert_eq!((report.run_id, report.role, report.replicas), (None, None, Vec::new()), "{text}");
        }
    }
}
