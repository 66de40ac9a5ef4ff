//! Shutdown by signal and by command, also beside a stalled replica.

use crate::common::conn::{Conn, Reply};
use crate::common::{Launch, Server, free_port, info_number, is_port_free, ok, pong, proc, wait_until};
use std::fs;
use std::time::Duration;

#[test]
fn signals_shut_the_node_down_cleanly() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        for shards in ["1", "2"] {
            let mut server = Launch::basalt().args(&["--shards", shards, "--pidfile", "{dir}/node.pid"]).start();
            let pidfile = server.dir().join("node.pid");
            assert_eq!(fs::read_to_string(&pidfile).unwrap().trim(), server.pid().to_string());
            let mut conns: Vec<Conn> = (0..20).map(|_| server.conn()).collect();
            conns.iter_mut().for_each(|c| assert_eq!(c.cmd("PING"), pong()));
            server.signal(signal);
            assert_eq!(server.wait_for_end().code(), Some(0), "{}", server.log());
            assert!(conns.iter_mut().all(Conn::closed));
            assert!(!pidfile.exists(), "the pid file is removed");
            assert!(is_port_free(server.port), "the port is free again");
        }
    }
}

/// Returns a primary that is shutting down, and the stalled replica that it is waiting for.
fn waiting_primary(signal: libc::c_int) -> (Server, Server) {
    let primary = Server::basalt(&["--shutdown-timeout", "1000", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::basalt(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let mut conn = primary.conn();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    replica.signal(libc::SIGSTOP);
    wait_until("the replica stands still", || proc::is_stopped(replica.pid()));
    conn.ok("SET k v");
    assert!(!conn.cmd("INFO server").text().contains("shutdown_in_milliseconds"));
    primary.signal(signal);
    wait_until("the primary waits", || primary.log().contains("Waiting for replicas"));
    assert!((900_000..=1_000_000).contains(&info_number(&mut conn, "shutdown_in_milliseconds")));
    (primary, replica)
}

#[test]
fn a_second_interrupt_waits_for_nobody() {
    let (mut primary, _replica) = waiting_primary(libc::SIGINT);
    assert!(primary.running());
    primary.signal(libc::SIGINT);
    assert_eq!(primary.wait_for_end().code(), Some(0), "{}", primary.log());
}

/// A primary blocks writes during shutdown, so it acknowledges no write that its stalled replica might never get.
#[test]
fn writers_wait_while_a_primary_shuts_down() {
    let primary = Server::basalt(&["--shards", "2", "--shutdown-timeout", "1000", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::basalt(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (mut conn, mut admin, mut writer) = (primary.conn(), primary.conn(), primary.conn());
    let mut second = primary.conn();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    replica.signal(libc::SIGSTOP);
    wait_until("the replica stands still", || proc::is_stopped(replica.pid()));
    conn.ok("SET k v");
    // Aborting the shutdown immediately leaves no client blocked.
    for _ in 0..20 {
        conn.send(&["SHUTDOWN"]).unwrap();
        wait_until("it is called off", || admin.cmd("SHUTDOWN ABORT").text() == "OK");
        assert!(conn.read().unwrap().is_error());
        writer.ok("SET k v");
    }
    let waits = || primary.log().matches("Waiting for replicas").count();
    let before = waits();
    conn.send(&["SHUTDOWN"]).unwrap();
    wait_until("the primary waits", || waits() > before);
    // This lifts CLIENT PAUSE, but not the shutdown's pause.
    admin.ok("CLIENT UNPAUSE");
    writer.send(&["SET", "late", "1"]).unwrap();
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(writer.try_read().unwrap(), None);
    // A second SHUTDOWN gets the same outcome as the first.
    second.send(&["SHUTDOWN"]).unwrap();
    wait_until("the second one has asked", || primary.log().matches("User requested shutdown").count() > 21);
    // The log line precedes the request to the control core. This waits until every shard has sent what it had.
    admin.ok("CLIENT LIST");
    admin.ok("SHUTDOWN ABORT");
    assert_eq!(writer.read().unwrap().text(), "OK");
    assert!(conn.read().unwrap().is_error() && second.read().unwrap().is_error());
}

#[test]
fn a_shutdown_does_not_wait_for_a_replica_that_is_gone() {
    let (mut primary, replica) = waiting_primary(libc::SIGTERM);
    assert!(primary.running());
    drop(replica);
    assert_eq!(primary.wait_for_end().code(), Some(0), "{}", primary.log());
}

#[test]
fn shutdown_exits_cleanly() {
    for command in ["SHUTDOWN", "SHUTDOWN NOSAVE", "SHUTDOWN NOSAVE NOW FORCE"] {
        let mut server = Server::basalt(&["--shards", "2"]);
        let mut conn = server.conn();
        for refused in ["SHUTDOWN BOGUS", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"] {
            assert_eq!(conn.cmd(refused), Reply::Error(b"ERR syntax error".to_vec()), "{refused}");
        }
        assert_eq!(conn.cmd("SHUTDOWN ABORT"), Reply::Error(b"ERR No shutdown in progress.".to_vec()));
        conn.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(conn.read_to_end().unwrap(), b"", "no reply, only the end");
        assert_eq!(server.wait_for_end().code(), Some(0), "{}", server.log());
    }
}

/// A stopped node must not keep its successor from binding the port, whatever its clients were doing.
#[test]
fn a_successor_gets_the_port_at_once() {
    let port = free_port();
    for shards in ["1", "2", "2", "1"] {
        let mut server = Launch::basalt().port(port).args(&["--shards", shards]).start();
        let mut conns: Vec<Conn> = (0..10).map(|_| server.conn()).collect();
        let value = "v".repeat(1_000_000);
        assert_eq!(conns[0].argv(&["SET", "k", &value]), ok());
        // Some clients have unread replies in flight.
        for conn in &mut conns[5..] {
            (0..20).for_each(|_| conn.send(&["GET", "k"]).unwrap());
        }
        assert_eq!(server.stop().code(), Some(0), "{}", server.log());
    }
}
