//! Replication between a released node and this one.

use std::fs;
use std::net::TcpListener;

use crate::common::link::Ending;
use crate::common::{Conn, Kind, Launch, Link, Server, info_field, info_number, seed, wait_until};
use crate::replication::support::fake::await_psync;
use crate::replication::support::{Load, Mix, wait_synced_to};
use crate::upgrade::{assert_recorded_replies, released, sample};

for_each_version!(a_replica_follows_the_recorded_sync_of_a_released_primary);

fn a_replica_follows_the_recorded_sync_of_a_released_primary(version: &str) {
    let (frames, stream) =
        (fs::read(sample(version, "sync.frames")).unwrap(), fs::read(sample(version, "sync.stream")).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let replica =
        Server::basalt(&["--shards", "3", "--enable-debug-command", "yes", "--replicaof", "127.0.0.1", &port]);
    let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
    await_psync(&mut link).unwrap();
    link.send_raw(&frames).unwrap();
    wait_link_up(&replica);
    let offset = || info_number(&mut replica.conn(), "slave_repl_offset");
    let end = offset() + stream.len() as u64;
    link.send_raw(&stream).unwrap();
    wait_until("the stream is applied", || offset() == end);
    replica.conn().ok("REPLICAOF NO ONE");
    assert_recorded_replies(&replica, version, "data.json");
}

#[test]
fn a_replica_follows_a_recorded_link_with_frames() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let replica = Server::basalt(&["--enable-debug-command", "yes", "--replicaof", "127.0.0.1", &port]);
    let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
    await_psync(&mut link).unwrap();
    link.send_raw(&fs::read(sample("v4", "link.frames")).unwrap()).unwrap();
    wait_link_up(&replica);
    wait_until("the stream is applied", || replica.conn().ok("LLEN list").int() == 15);
    assert_recorded_replies(&replica, "v4", "link.json");
}

fn wait_link_up(replica: &Server) {
    wait_until("the link is up", || info_field(&mut replica.conn(), "master_link_status").as_deref() == Some("up"));
}

/// A full sync under load, a partial one after a cut, and a FAILOVER that swaps the roles.
fn replicates(primary: Launch, replica: Launch) {
    let options = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "32mb"];
    let primary = primary.args(&options).args(&["--shards", "2"]).start();
    let replica = replica.args(&options).args(&["--shards", "3"]).start();
    let link = Link::to(primary.port);
    let load = Load::start(primary.port, seed(), Mix::of(Kind::Basalt(2)));
    load.wait_for(3000);
    replica.conn().ok(&format!("REPLICAOF 127.0.0.1 {}", link.port));
    wait_link_up(&replica);
    load.wait_for(2000);
    link.cut(Ending::Reset);
    wait_until("a partial sync", || info_number(&mut primary.conn(), "sync_partial_ok") == 1);
    load.wait_for(2000);
    load.stop();
    wait_synced_to(primary.port, &[replica.port]);
    assert_eq!(info_number(&mut primary.conn(), "sync_full"), 1);

    primary.conn().ok("FAILOVER");
    wait_link_up(&primary);
    let load = Load::start(replica.port, seed(), Mix::of(Kind::Basalt(3)));
    load.wait_for(2000);
    load.stop();
    wait_synced_to(replica.port, &[primary.port]);
    assert_eq!(info_number(&mut replica.conn(), "sync_full"), 0);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_primary_replicates_to_this_node() {
    replicates(released(), Launch::basalt());
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn this_node_replicates_to_a_released_replica() {
    replicates(Launch::basalt(), released());
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_node_reads_streams_with_active_times() {
    let node = Server::basalt(&["--repl-diskless-sync-delay", "0"]);
    for line in ["XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATECONSUMER s g never", "SAVE"] {
        node.conn().ok(line);
    }
    let launch = released();
    fs::copy(node.dir().join("dump.rdb"), launch.dir().join("dump.rdb")).unwrap();
    let old = launch.start();
    wait_until("the data is loaded", || info_number(&mut old.conn(), "loading") == 0);
    let inactive = || old.conn().ok("XINFO CONSUMERS s g").items()[0].get("inactive").unwrap().int();
    // Only later releases read the active times in a file.
    assert_eq!(old.conn().ok("XGROUP CREATECONSUMER s g never").int(), 0);
    old.conn().ok("DEL s");
    node.conn().ok(&format!("MIGRATE 127.0.0.1 {} s 0 60000 COPY REPLACE", old.port));
    assert_eq!(inactive(), -1);
    old.conn().ok(&format!("REPLICAOF 127.0.0.1 {}", node.port));
    wait_link_up(&old);
    assert_eq!(inactive(), -1);
}
