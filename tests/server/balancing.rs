//! Tests how load and configuration determine the number of active shards. A busy node's decisions depend on the
//! machine, and are left to `balance`'s simulator.

use crate::common::{Conn, Server, info_field, info_number, wait_until};

fn start(args: &[&str]) -> Server {
    Server::basalt(&[&["--shards", "4", "--shards-balance", "yes", "--enable-debug-command", "yes"], args].concat())
}

fn serves(conn: &mut Conn, shard: usize) -> bool {
    let line = info_field(conn, &format!("shard{shard}")).expect("a line");
    !line.starts_with("slots=0,keys=0,expires=0,connections=0,")
}

fn slot_map(conn: &mut Conn) -> String {
    info_field(conn, "slot_map").expect("a field")
}

#[track_caller]
fn wait_for_active(conn: &mut Conn, active: usize) {
    wait_until(&format!("{active} shards serve"), || {
        info_number(conn, "active_shards") == active as u64
            && (0..4).all(|shard| serves(conn, shard) == (shard < active))
    });
}

#[test]
fn shards_are_activated_and_deactivated() {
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
    conn.ok("CONFIG SET shards-active 0");
    wait_until("the idle node deactivates a shard", || server.log().contains("from 2 to 1 active shards:"));
    assert!(!server.log().contains("processors"), "{}", server.log());
    wait_for_active(&mut conn, 1);
    others.iter_mut().for_each(|other| assert_eq!(other.ok("DEBUG DIGEST"), digest));
}

#[test]
fn deactivating_a_shard_loses_no_tracked_keys() {
    let server = start(&["--shards-active", "2", "--shards-balance", "no", "--tracking-table-max-keys", "4000"]);
    let (mut conn, mut reader) = (server.conn(), server.conn());
    conn.ok("DEBUG POPULATE 400000");
    reader.ok("CLIENT TRACKING ON");
    let keys: String = (0..3000).map(|n| format!(" key:{n}")).collect();
    reader.ok(&format!("EXISTS{keys}"));
    conn.ok("CONFIG SET shards-active 1");
    // Each read makes the tracking table enforce its limit.
    wait_until("one shard serves", || {
        (0..100).for_each(|n| drop(reader.ok(&format!("GET key:{n}"))));
        info_number(&mut conn, "active_shards") == 1
    });
    assert_eq!(info_number(&mut conn, "tracking_total_keys"), 3000);
}

#[test]
fn a_huge_slot_moves_only_on_demand() {
    let server = start(&["--shards-active", "2", "--shards-balance", "no"]);
    let mut conn = server.conn();
    // Without expiring fields it would take most of a million keys.
    conn.argv(&[
        "EVAL",
        "for n = 1, 20000 do redis.call('HSETEX', '{a}' .. n, 'EX', 100000, 'FIELDS', 1, 'f', 'v') end",
        "1",
        "a",
    ]);
    conn.ok("CONFIG SET shards-active 4 shards-balance yes");
    wait_for_active(&mut conn, 4);
    assert!(slot_map(&mut conn).ends_with("-15494=3,15495=1,15496-16383=3"), "the others have moved around it");
    conn.ok("CONFIG SET shards-active 0");
    wait_until("the move is put off", || server.log().contains("so many keys"));
    assert_eq!(slot_map(&mut conn), "0-8191=0,8192-16383=1", "the shards after its own are deactivated");
    conn.ok("CONFIG SET shards 1");
    wait_for_active(&mut conn, 1);
    assert_eq!(conn.ok("DBSIZE").int(), 20000);
}

#[test]
fn a_slot_with_slow_commands_gets_the_second_shard_to_itself() {
    let server = start(&["--shards", "2"]);
    let (mut heavy, mut light) = (server.conn(), server.conn());
    heavy.ok("SETRANGE a 20000000 x");
    // Load is sampled by command time, so the other slot must use some too.
    light.ok("SETRANGE b 1000000 x");
    let mut work = || {
        (0..10).for_each(|_| drop(heavy.ok("BITCOUNT a")));
        light.ok("BITCOUNT b");
    };
    let mut observer = server.conn();
    wait_until("the slot is isolated", || {
        work();
        slot_map(&mut observer) == "0-15494=0,15495=1,15496-16383=0"
    });
    let others: Vec<Conn> = (0..8).map(|_| server.conn()).collect();
    wait_until("the other clients are on the first shard", || {
        work();
        let line = info_field(&mut observer, "shard1").expect("a line");
        line.contains(",connections=0,") || line.contains(",connections=1,")
    });
    drop(others);
}

#[test]
fn more_active_shards_than_shards_are_accepted_with_one_warning() {
    let server = start(&["--shards-active", "6"]);
    let mut conn = server.conn();
    for change in ["maxmemory-samples 7", "shards-active 7", "shards 5 shards-active 5", "shards 3"] {
        conn.ok(&format!("CONFIG SET {change}"));
    }
    for (wanted, most) in [(6, 4), (7, 4), (5, 3)] {
        let warning = format!("'shards-active {wanted}' is capped at the number of shards, {most}.");
        wait_until(&warning, || server.log().contains(&warning));
    }
    assert_eq!(server.log().matches("is capped at").count(), 3);
}

#[test]
fn a_pause_postpones_a_requested_move() {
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

#[test]
fn a_slow_script_does_not_reverse_a_move() {
    let server = start(&["--shards-active", "4"]);
    let mut conn = server.conn();
    // Expiring fields give the move many steps with little data.
    let fill = "for n = 1, 200 do redis.call('HSETEX', KEYS[1] .. n, 'EX', 100000, 'FIELDS', 1, 'f', 'v') end";
    for tag in 0..200 {
        conn.argv(&["EVAL", fill, "1", format!("{{{tag}}}").as_str()]);
    }
    assert_eq!(conn.ok("DBSIZE").int(), 40000);
    conn.ok("CONFIG SET shards-active 0");
    let (mut reached, mut has_run_script) = (4096, false);
    wait_until("the first shard has all slots", || {
        // Polling with INFO would load all shards of a busy machine, and keep them active.
        let slots = conn.ok("DEBUG CORE-SLOTS").items()[0].int();
        assert!(slots >= reached, "the first shard went back from {reached} to {slots} slots");
        if slots > reached && !has_run_script {
            conn.argv(&["EVAL", "for i = 1, 1e7 do end", "1", "key"]);
            has_run_script = true;
        }
        reached = slots;
        slots == 16384
    });
}
