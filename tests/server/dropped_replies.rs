//! A command whose reply finds no room runs again later. Its client, and other clients, must not notice.

use std::time::Duration;

use crate::common::{Conn, Reply, Server, info_number, ok, skip, wait_until};

/// Starts a node without any headroom, whose lists `{a}l` and `{b}l` have a reply of 100 kB.
fn start(args: &[&str]) -> Option<(Server, Conn)> {
    let server =
        Server::basalt(&[&["--shards", "3", "--shards-active", "3", "--enable-debug-command", "yes"], args].concat());
    let mut conn = server.conn();
    for list in ["{a}l", "{b}l"] {
        conn.ok(&format!("RPUSH {list}{}", format!(" {}", "v".repeat(1000)).repeat(100)));
    }
    if conn.cmd("DEBUG SHORT-MEMORY 0 1").is_error() {
        skip("needs the test build to simulate a shortage");
        return None;
    }
    // Housekeeping reads the headroom again.
    std::thread::sleep(Duration::from_millis(300));
    Some((server, conn))
}

fn block_consumers(server: &Server, conn: &mut Conn, count: usize, timeout_ms: u64) -> Vec<(i64, Conn)> {
    conn.ok("XGROUP CREATE s g $ MKSTREAM");
    let block = |_| {
        let mut consumer = server.conn();
        let id = consumer.ok("CLIENT ID").int();
        consumer.send_raw(format!("XREADGROUP GROUP g c BLOCK {timeout_ms} STREAMS s >\r\n").as_bytes()).unwrap();
        (id, consumer)
    };
    let consumers = (0..count).map(block).collect();
    wait_until("all are blocked", || info_number(conn, "blocked_clients") == count as u64);
    consumers
}

#[test]
fn a_dropped_command_counts_and_writes_once() {
    let Some((_server, mut conn)) = start(&[]) else { return };
    for list in ["{a}l", "{b}l"] {
        assert_eq!(conn.ok(&format!("LRANGE {list} 0 -1")).items().len(), 100);
    }
    assert_eq!(info_number(&mut conn, "keyspace_hits"), 2);
    let script = "return{redis.call('INCR',KEYS[1]),redis.call('LRANGE',KEYS[2],0,-1)}";
    for (count, keys) in (1..).zip(["{a}n {a}l", "{a}n {b}l"]) {
        assert_eq!(conn.ok(&format!("EVAL {script} 2 {keys}")).items()[0], Reply::Int(count));
    }
}

#[test]
fn dropped_consumers_stay_blocked_and_delay_no_read_during_a_pause() {
    let Some((server, mut conn)) = start(&[]) else { return };
    let mut consumers = block_consumers(&server, &mut conn, 20, 0);
    conn.send_raw(b"XADD s 1 f v\r\nCLIENT PAUSE 600000 WRITE\r\n").unwrap();
    assert_eq!((conn.read().unwrap().text(), conn.read().unwrap()), ("1-0".to_owned(), ok()));
    assert_eq!(conn.ok("LRANGE {a}l 0 -1").items().len(), 100);
    let unblocked: i64 = consumers.iter().map(|(id, _)| conn.ok(&format!("CLIENT UNBLOCK {id}")).int()).sum();
    let served =
        consumers.iter_mut().map(|(_, consumer)| consumer.read().unwrap()).filter(|reply| !reply.is_nil()).count();
    assert!(served <= 1 && unblocked == 20 - served as i64, "{served} served, {unblocked} unblocked");
}

#[test]
fn one_dropped_consumer_gets_the_entry_and_the_others_time_out() {
    let Some((server, mut conn)) = start(&[]) else { return };
    let mut consumers = block_consumers(&server, &mut conn, 5, 3000);
    conn.ok("XADD s 1 f v");
    let replies = consumers.iter_mut().map(|(_, consumer)| consumer.read().unwrap());
    assert_eq!(replies.filter(|reply| !reply.is_nil()).count(), 1);
}

#[test]
fn no_write_follows_a_dropped_read_after_its_client_was_killed() {
    let Some((server, mut conn)) = start(&["--shards-pipeline-order", "no"]) else { return };
    let mut seen = Vec::new();
    for (number, tag) in ["{a}", "{b}"].repeat(9).into_iter().enumerate() {
        let mut victim = server.conn();
        let id = victim.ok("CLIENT ID").int();
        victim
            .send_raw((format!("LRANGE {tag}l 0 -1\r\n").repeat(60) + &format!("SET {tag}{number} 1\r\n")).as_bytes())
            .unwrap();
        std::thread::sleep(Duration::from_millis(1));
        conn.ok(&format!("CLIENT KILL ID {id}"));
        let query = format!("EXISTS {tag}{number}");
        seen.push((conn.ok(&query), query));
    }
    std::thread::sleep(Duration::from_millis(200));
    seen.into_iter().for_each(|(reply, query)| assert_eq!(conn.ok(&query), reply, "{query}"));
}

#[test]
fn dropped_scripts_on_undeclared_keys_stay_atomic_while_slots_move() {
    let Some((server, mut conn)) = start(&[]) else { return };
    conn.ok("DEBUG POPULATE 200000");
    let keys = "a b c d e f g h";
    let request = format!(
        "EVAL \"for _, key in ipairs(ARGV) do redis.call('INCR', key) end return ('v'):rep(70000)\" 0 {keys}\r\n"
    );
    for active in [1, 3, 2, 3].repeat(2) {
        conn.ok(&format!("CONFIG SET shards-active {active}"));
        wait_until("the slots have moved", || {
            let mut clients = [(); 20].map(|()| server.conn());
            clients.iter_mut().for_each(|client| client.send_raw(request.as_bytes()).unwrap());
            clients.into_iter().for_each(Conn::reset);
            let counts = conn.ok(&format!("MGET {keys}")).items();
            assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
            info_number(&mut conn, "active_shards") == active
        });
    }
}
