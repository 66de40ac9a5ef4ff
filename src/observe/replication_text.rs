//! Formats INFO's replication section and the `loading_*` fields of its persistence section. Fields and their order
//! match Redis.

use std::fmt::Write;

use super::info::ReplicationInfo;
use crate::observe::replication::{LinkState, LinkStatus, LoadingStatus, ReplicaState, Status, SyncRefusal};
use crate::snapshot::progress::Transfer;

/// The `master_replid2` of a node that has no previous replication ID.
const EMPTY_REPLICATION_ID: &str = "0000000000000000000000000000000000000000";

/// Appends `name:value` lines. Writing to a `String` cannot fail, so the results are dropped.
macro_rules! lines {
    ($text:expr, $($name:literal: $value:expr;)*) => {
        $(let _ = write!($text, concat!($name, ":{}\r\n"), $value);)*
    };
}

/// Appends the section with its header.
pub(super) fn section(text: &mut String, replication: &ReplicationInfo) {
    let status = &replication.status;
    text.push_str("# Replication\r\n");
    lines!(text, "role": if status.link.is_some() { "slave" } else { "master" };);
    if let Some(link) = &status.link {
        write_link(text, replication, status, link);
    }
    lines!(text, "connected_slaves": status.replicas.len(););
    if let Some(good) = replication.good_replicas {
        lines!(text, "min_slaves_good_slaves": good;);
    }
    for (index, replica) in status.replicas.iter().enumerate() {
        let lag = if replica.state == ReplicaState::Online { replica.lag_s } else { 0 };
        let _ = write!(
            text,
            "slave{index}:ip={},port={},state={},offset={},lag={lag}\r\n",
            replica.ip,
            replica.port,
            replica.state.name(),
            replica.offset,
        );
    }
    let second = status.second_id.as_ref();
    let backlog = status.backlog.unwrap_or_default();
    lines!(text,
        "master_failover_state": status.failover.name();
        "master_replid": status.id;
        "master_replid2": second.map_or(EMPTY_REPLICATION_ID, |(id, _)| id.as_str());
        "master_repl_offset": status.offset;
        "second_repl_offset": second.map_or(-1, |(_, offset)| *offset as i64);
        "repl_backlog_active": u8::from(status.backlog.is_some());
        "repl_backlog_size": replication.backlog_size;
        "repl_backlog_first_byte_offset": backlog.first_offset;
        "repl_backlog_histlen": backlog.length;
    );
    write_transfers(text, status);
}

/// Appends the fields that Redis 7.0 lacks for the snapshots that the node receives or sends.
fn write_transfers(text: &mut String, status: &Status) {
    if status.link.is_some() {
        lines!(text,
            "replica_full_sync_buffer_size": status.sync_buffer_bytes;
            "replica_full_sync_buffer_peak": status.sync_buffer_peak_bytes;
        );
    }
    if let Some(link) = status.link.as_ref().filter(|link| link.sync.is_some()) {
        lines!(text, "master_sync_eta_seconds": eta_seconds(link.transfer););
    }
    // Tools parse the `slaveN` lines by position, so those stay as they are.
    for (index, replica) in status.replicas.iter().enumerate() {
        let Some(transfer) = replica.transfer else { continue };
        let _ = write!(
            text,
            "full_sync{index}:ip={},port={},sent_bytes={},total_bytes={},perc={:.2},eta_seconds={}\r\n",
            replica.ip,
            replica.port,
            transfer.done_bytes,
            transfer.total_bytes,
            transfer.percent(),
            eta_seconds(transfer),
        );
    }
}

/// Returns the remaining seconds, or -1 if they are unknown.
fn eta_seconds(transfer: Transfer) -> i64 {
    transfer.remaining_ms().map_or(-1, |ms| ms.div_ceil(1000) as i64)
}

const EMPTY_PRIMARY_ADVICE: &str = "the primary restarted without its data; promote this replica to keep its keys, or \
                                    repeat REPLICAOF or CLUSTER REPLICATE to discard them";

fn write_link(text: &mut String, replication: &ReplicationInfo, status: &Status, link: &LinkStatus) {
    let is_up = link.reported_state() == LinkState::Connected;
    lines!(text,
        "master_host": link.host;
        "master_port": link.port;
        "master_link_status": if is_up { "up" } else { "down" };
        "master_last_io_seconds_ago": if is_up { link.last_io_s } else { -1 };
        "master_sync_in_progress": u8::from(link.sync.is_some());
        "slave_read_repl_offset": link.read_offset.max(status.offset);
        "slave_repl_offset": status.offset;
    );
    if let Some((total, read, idle_s)) = link.sync {
        // A snapshot that ends with an EOF marker has only an estimated length.
        let total = total.max(link.transfer.total_bytes as i64).max(0);
        lines!(text,
            "master_sync_total_bytes": total;
            "master_sync_read_bytes": read;
            "master_sync_left_bytes": (total - read as i64).max(0);
            "master_sync_perc": format_args!("{:.2}", percent(read, total as u64));
            "master_sync_last_io_seconds_ago": idle_s;
        );
    }
    if !is_up {
        lines!(text, "master_link_down_since_seconds": link.down_since_s;);
    }
    if let Some(bytes) = link.catch_up_bytes {
        lines!(text, "master_catch_up_left_bytes": bytes;);
    }
    if link.sync_refusal == Some(SyncRefusal::EmptyPrimary) {
        // A Basalt Sentinel starts a failover when it sees this field in a replica's INFO.
        lines!(text, "master_sync_refused": "empty-primary";);
    }
    if let Some(reason) = link.refused.as_deref().or(link.sync_refusal.map(|_| EMPTY_PRIMARY_ADVICE)) {
        // This field is a Basalt extension. A Redis replica never refuses to replicate from its primary, even if their
        // data has diverged.
        lines!(text, "master_link_refused": reason;);
    }
    lines!(text,
        "slave_priority": replication.priority;
        "slave_read_only": u8::from(replication.read_only);
        "replica_announced": u8::from(replication.announced);
    );
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 * 100.0 }
}

/// Appends the fields for a load in progress. `now_ms` is on the steady clock.
pub(super) fn loading(text: &mut String, loading: &LoadingStatus, now_ms: u64) {
    let (total, loaded) = (loading.total_bytes, loading.loaded_bytes);
    let elapsed_s = now_ms.saturating_sub(loading.started.steady_ms) / 1000;
    let eta_s = match elapsed_s {
        // Too early for an estimate.
        0 => 1,
        // If the size is unknown, assume that one byte is left, as Redis does.
        _ if total == 0 => elapsed_s / (loaded + 1),
        _ => elapsed_s.saturating_mul(total.saturating_sub(loaded)) / (loaded + 1),
    };
    lines!(text,
        "loading_start_time": loading.started.unix_ms / 1000;
        "loading_total_bytes": total;
        "loading_rdb_used_mem": 0;
        "loading_loaded_bytes": loaded;
        "loading_loaded_perc": format_args!("{:.2}", percent(loaded, total));
        "loading_eta_seconds": eta_s;
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::replication::{BacklogStatus, Failover, ReplicaStatus};

    fn render_section(replication: &ReplicationInfo) -> String {
        let mut text = String::new();
        section(&mut text, replication);
        text
    }

    fn info(status: Status) -> ReplicationInfo {
        ReplicationInfo {
            status,
            backlog_size: 1_048_576,
            priority: 100,
            read_only: true,
            announced: true,
            good_replicas: None,
        }
    }

    fn replica(state: ReplicaState) -> ReplicaStatus {
        ReplicaStatus {
            client_id: 7,
            ip: "10.0.0.2".to_owned(),
            port: 6380,
            state,
            transfer: None,
            offset: 14,
            lag_s: 1,
            peer: None,
            local: None,
            name: String::new(),
            user: None,
            fd: 9,
            connected_ms: 0,
            active_ms: 0,
            output_bytes: 0,
            sent_bytes: 0,
        }
    }

    /// Expected output from redis-server 7.0.15, with its replication ID replaced.
    #[test]
    fn info_of_a_primary_without_replicas_matches_redis() {
        let text = render_section(&info(Status { id: "b".repeat(40), ..Status::default() }));
        let expected = format!(
            "# Replication\r\nrole:master\r\nconnected_slaves:0\r\nmaster_failover_state:no-failover\r\nmaster_replid:{}\r\n\
             master_replid2:0000000000000000000000000000000000000000\r\nmaster_repl_offset:0\r\nsecond_repl_offset:-1\r\n\
             repl_backlog_active:0\r\nrepl_backlog_size:1048576\r\nrepl_backlog_first_byte_offset:0\r\nrepl_backlog_histlen:0\r\n",
            "b".repeat(40)
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn info_of_a_primary_lists_its_replicas() {
        let mut info = info(Status {
            replicas: vec![replica(ReplicaState::Online), replica(ReplicaState::Sending)],
            failover: Failover::WaitingForSync,
            second_id: Some(("c".repeat(40), 77)),
            offset: 90,
            backlog: Some(BacklogStatus { bytes: 100, first_offset: 3, length: 88 }),
            ..Status::default()
        });
        info.good_replicas = Some(1);
        let text = render_section(&info);
        assert!(text.contains(
            "connected_slaves:2\r\nmin_slaves_good_slaves:1\r\nslave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=1\r\n\
             slave1:ip=10.0.0.2,port=6380,state=send_bulk,offset=14,lag=0\r\nmaster_failover_state:waiting-for-sync\r\n"
        ), "{text}");
        assert!(text.ends_with(
            "master_repl_offset:90\r\nsecond_repl_offset:77\r\nrepl_backlog_active:1\r\nrepl_backlog_size:1048576\r\n\
             repl_backlog_first_byte_offset:3\r\nrepl_backlog_histlen:88\r\n"
        ), "{text}");
    }

    /// The field names and their order come from redis-server 7.0.15.
    #[test]
    fn info_of_a_replica_has_the_redis_fields() {
        let link = LinkStatus {
            host: "db".to_owned(),
            port: 6379,
            state: LinkState::Sync,
            last_io_s: 3,
            sync: Some((200, 50, 1)),
            down_since_s: 9,
            ..LinkStatus::default()
        };
        let mut info = info(Status { link: Some(link), offset: 5, ..Status::default() });
        let text = render_section(&info);
        assert!(text.starts_with(
            "# Replication\r\nrole:slave\r\nmaster_host:db\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
             master_last_io_seconds_ago:-1\r\nmaster_sync_in_progress:1\r\nslave_read_repl_offset:5\r\nslave_repl_offset:5\r\n\
             master_sync_total_bytes:200\r\nmaster_sync_read_bytes:50\r\nmaster_sync_left_bytes:150\r\nmaster_sync_perc:25.00\r\n\
             master_sync_last_io_seconds_ago:1\r\nmaster_link_down_since_seconds:9\r\nslave_priority:100\r\nslave_read_only:1\r\n\
             replica_announced:1\r\nconnected_slaves:0\r\nmaster_failover_state:no-failover\r\n"
        ), "{text}");
        if let Some(link) = &mut info.status.link {
            (link.state, link.sync) = (LinkState::Connected, None);
            (link.read_offset, info.status.offset) = (9, 7);
        }
        let text = render_section(&info);
        assert!(text.contains(
            "master_link_status:up\r\nmaster_last_io_seconds_ago:3\r\nmaster_sync_in_progress:0\r\nslave_read_repl_offset:9\r\n\
             slave_repl_offset:7\r\nslave_priority:100\r\n"
        ), "{text}");
    }

    #[test]
    fn info_shows_the_progress_of_a_load() {
        let status = LoadingStatus {
            is_async: false,
            started: crate::base::clock::Now::simulated(10_000),
            total_bytes: 1000,
            loaded_bytes: 249,
        };
        let mut text = String::new();
        loading(&mut text, &status, 12_000);
        assert_eq!(
            text,
            "loading_start_time:10\r\nloading_total_bytes:1000\r\nloading_rdb_used_mem:0\r\nloading_loaded_bytes:249\r\n\
             loading_loaded_perc:24.90\r\nloading_eta_seconds:6\r\n"
        );
        text.clear();
        loading(&mut text, &LoadingStatus { total_bytes: 0, ..status }, 10_500);
        assert!(text.contains("loading_loaded_perc:0.00\r\nloading_eta_seconds:1\r\n"), "{text}");
    }
}
