//! How many cores serve: by the load and by the configuration. What a busy node decides depends on the machine, and is left to `balance`'s simulator.

use crate::common::{Conn, Server, info_field, info_number, wait_until};

fn start(args: &[&str]) -> Server {
    Server::basalt(&[&["--shards", "4", "--shards-balance", "yes", "--enable-debug-command", "yes"], args].concat())
}

fn serves(conn: &mut Conn, shard: usize) -> bool {
    let line = info_field(conn, &format!("shard{shard}")).expect("a line");
    !line.starts_with("slots=0,keys=0,expires=0,connections=0,")
}

#[track_caller]
fn wait_for_active(conn: &mut Conn, active: usize) {
    wait_until(&format!("{active} shards serve"), || {
        info_number(conn, "active_shards") == active as u64
            && (0..4).all(|shard| serves(conn, shard) == (shard < active))
    });
}

#[test]
fn cores_are_taken_into_service_and_out_of_it() {
    let server = start(&[]);
    let mut conn = server.conn();
    assert!(!serves(&mut conn, 1));
    conn.ok("DEBUG POPULATE 5000");
    let digest = conn.ok("DEBUG DIGEST");
    conn.ok("CONFIG SET shards-active 4");
    wait_for_active(&mut conn, 4);
    let mut others: Vec<Conn> = (0..8).map(|_| server.conn()).collect();
    conn.ok("CONFIG SET shards 2");
    wait_for_active(&mut conn, 2);
    assert!(conn.cmd("CONFIG SET shards 5").text().contains("more need a restart"));
    conn.ok("CONFIG SET shards-active 0");
    wait_until("the idle node gives a core back", || server.log().contains("from 2 to 1 active shards:"));
    wait_for_active(&mut conn, 1);
    others.iter_mut().for_each(|other| assert_eq!(other.ok("DEBUG DIGEST"), digest));
}

#[test]
fn a_huge_slot_moves_only_on_demand() {
    let server = start(&["--shards-active", "2", "--shards-balance", "no"]);
    let mut conn = server.conn();
    // Without expiring fields it would take over a million keys.
    conn.argv(&[
        "EVAL",
        "for n = 1, 20000 do redis.call('HSETEX', '{a}' .. n, 'EX', 100000, 'FIELDS', 1, 'f', 'v') end",
        "1",
        "a",
    ]);
    conn.ok("CONFIG SET shards-active 0 shards-balance yes");
    wait_until("the move is put off", || server.log().contains("so many keys"));
    assert!(info_field(&mut conn, "shard1").expect("a line").starts_with("slots=8192,"), "nothing moves in vain");
    conn.ok("CONFIG SET shards 1");
    wait_for_active(&mut conn, 1);
    assert_eq!(conn.ok("DBSIZE").int(), 20000);
}

#[test]
fn a_pause_puts_a_demanded_move_off() {
    let server = start(&[]);
    let mut conn = server.conn();
    conn.ok("CLIENT PAUSE 600000 WRITE");
    conn.ok("CONFIG SET shards-active 3");
    wait_until("the move is put off", || info_number(&mut conn, "rebalances_put_off") > 0);
    conn.ok("CLIENT UNPAUSE");
    wait_for_active(&mut conn, 3);
}

#[test]
fn shares_become_equal_when_balancing_is_turned_off() {
    let server = start(&["--shards-active", "4"]);
    let mut conn = server.conn();
    conn.ok("DEBUG CORE-SLOTS 16384 0 0 0");
    conn.ok("CONFIG SET shards-balance no");
    wait_until("the last shard has its share", || {
        info_field(&mut conn, "shard3").expect("a line").starts_with("slots=4096,")
    });
}
