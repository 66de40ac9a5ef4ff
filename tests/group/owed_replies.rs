//! A connection that ends in an orderly way gets the reply to each command that has run, also while that reply is on
//! another member or waits for a commit. A blocked client that has hung up takes no element.

use std::thread::sleep;
use std::time::Duration;

use basalt::shard::limits::FORWARDING_GRACE_MS;

use crate::common::conn::encode;
use crate::common::{Conn, wait_until};
use crate::group::operation::make_primary;
use crate::group::primary_port::{self, through};
use crate::group::support::Group;

/// Returns a group that tolerates stopped members, and its members, beginning with the primary.
fn start() -> (Group, [usize; 3]) {
    let group =
        primary_port::start(&[("shards", "1"), ("group-timeout", "20000"), ("group-forwarding-time", "3600000")]);
    let primary = group.settle();
    (group, [0, 1, 2].map(|step| (primary + step) % 3))
}

fn block(mut conn: Conn, key: &str) -> Conn {
    conn.send(&["BLPOP", key, "0"]).unwrap();
    conn
}

fn hand_over_blocked(group: &Group, primaries: &[usize], blocked: &str) {
    for &primary in primaries {
        make_primary(group, primary);
        group.wait_for_field(primary, "blocked_clients", blocked);
    }
}

fn outlast_grace() {
    sleep(Duration::from_millis(FORWARDING_GRACE_MS * 3 / 2));
}

fn push_for_blocked_client(producer: &mut Conn) {
    producer.ok("RPUSH jobs a");
    assert_eq!(producer.ok("LLEN jobs").int(), 0);
}

#[test]
fn forwarding_through_two_former_primaries_ends_without_losing_a_popped_element() {
    let (mut group, [first, second, third]) = start();
    let [mut served, mut waiting, leaving] = ["jobs", "later", "later"].map(|key| block(through(&group, first), key));
    hand_over_blocked(&group, &[first, second, third], "3");
    drop(leaving);
    group.wait_for_field(third, "blocked_clients", "2");

    // The member in the middle finds the end of its input before the primary's reply.
    group[second].pause();
    group[first].set("group-forwarding-time", "0");
    outlast_grace();
    let mut producer = group[third].conn();
    push_for_blocked_client(&mut producer);
    group[second].resume();
    assert_eq!(served.read_to_end().unwrap(), encode(&["jobs", "a"]));
    assert_eq!(waiting.read_to_end().unwrap(), b"");
    producer.ok("RPUSH later b");
    assert_eq!(producer.ok("LLEN later").int(), 1);
}

/// A member that stops ends its relays in the same way.
#[test]
fn a_relay_to_a_former_primary_is_half_closed_without_losing_a_popped_element() {
    let (mut group, [old, new, relay]) = start();
    let mut worker = block(through(&group, relay), "jobs");
    hand_over_blocked(&group, &[old, new], "1");
    group[old].pause();
    worker.finish_writing();
    // Time for the relay to pass that on.
    sleep(Duration::from_millis(200));
    push_for_blocked_client(&mut group[new].conn());
    group[old].resume();
    assert_eq!(worker.read_to_end().unwrap(), encode(&["jobs", "a"]));
}

#[test]
fn a_half_close_drops_a_blocked_command_but_no_earlier_reply() {
    let (mut group, [primary, replicas @ ..]) = start();
    let mut worker = group[primary].conn();
    worker.ok("SET done 0");
    replicas.iter().for_each(|member| group[*member].pause());
    worker.send_raw(b"INCR done\r\nBLPOP jobs 0\r\n").unwrap();
    group.wait_for_field(primary, "blocked_clients", "1");
    worker.finish_writing();
    group.wait_for_field(primary, "blocked_clients", "0");
    replicas.iter().for_each(|member| group[*member].resume());
    assert_eq!(worker.read_to_end().unwrap(), b":1\r\n");
}

#[test]
fn a_half_close_drops_a_paused_command_but_no_earlier_reply() {
    let (mut group, [primary, replicas @ ..]) = start();
    let [mut worker, mut operator] = [(); 2].map(|()| group[primary].conn());
    worker.ok("SET done 0");
    replicas.iter().for_each(|member| group[*member].pause());
    worker.send(&["INCR", "done"]).unwrap();
    wait_until("the write has run", || operator.ok("CLIENT LIST").text().contains(" cmd=incr "));
    operator.ok("CLIENT PAUSE 1000000 WRITE");
    worker.send(&["INCR", "done"]).unwrap();
    group.wait_for_field(primary, "blocked_clients", "1");
    worker.finish_writing();
    // Time for the primary to see that.
    sleep(Duration::from_millis(200));
    replicas.iter().for_each(|member| group[*member].resume());
    assert_eq!(worker.read_to_end().unwrap(), b":1\r\n");
    operator.ok("CLIENT UNPAUSE");
    assert_eq!(operator.ok("GET done").text(), "1");
}

#[test]
fn a_blocking_command_is_not_forwarded_after_its_client_has_hung_up() {
    let (mut group, [old, new, _]) = start();
    let mut worker = through(&group, old);
    worker.ok("SET done 0");
    make_primary(&group, new);
    worker.ok("RPUSH jobs a");
    group[new].pause();
    // The command in the middle runs on the former primary, and so waits for the first reply.
    worker.send_raw(b"INCR done\r\nCLIENT SETNAME worker\r\nBLPOP jobs 0\r\n").unwrap();
    worker.finish_writing();
    // Time for the former primary to see that.
    sleep(Duration::from_millis(200));
    group[new].resume();
    assert_eq!(worker.read_to_end().unwrap(), b":1\r\n+OK\r\n");
    assert_eq!(group[new].conn().ok("LLEN jobs").int(), 1);
}

#[test]
fn a_forwarded_client_that_hangs_up_behind_a_blocking_command_cancels_its_paused_pop() {
    let (mut group, [first, second, third]) = start();
    let mut far = through(&group, first);
    far.ok("RPUSH jobs a");
    make_primary(&group, second);
    // This keeps the session on its way through the second member.
    far.ok("WATCH other");
    let mut near = through(&group, second);
    near.ok("RPUSH jobs b");
    make_primary(&group, third);
    near.ok("RPUSH jobs c");
    let mut operator = group[third].conn();
    operator.ok("CLIENT PAUSE 1000000 WRITE");
    far.send_raw(b"LPOP jobs\r\nBLPOP jobs 0\r\n").unwrap();
    near.send(&["LPOP", "jobs"]).unwrap();
    group.wait_for_field(third, "blocked_clients", "2");
    // The member gets this command together with the hang-up, and so does not forward it.
    group[second].pause();
    near.send(&["BLPOP", "jobs", "0"]).unwrap();
    drop((far, near));
    group[second].resume();
    group.wait_for_field(third, "blocked_clients", "0");
    operator.ok("CLIENT UNPAUSE");
    assert_eq!(operator.ok("RPUSH jobs d").int(), 4);
}

/// Otherwise a second hand-over would drop the write, and a primary with 0.5.0 also the earlier replies.
#[test]
fn a_forwarded_write_outlasts_a_half_close_during_a_pause() {
    let (group, [old, new, _]) = start();
    let mut worker = through(&group, old);
    worker.ok("SET done 0");
    make_primary(&group, new);
    worker.ok("INCR done");
    let mut operator = group[new].conn();
    operator.ok("CLIENT PAUSE 1000000 WRITE");
    worker.send(&["INCR", "done"]).unwrap();
    group.wait_for_field(new, "blocked_clients", "1");
    worker.finish_writing();
    // Time for the former primary to see that.
    sleep(Duration::from_millis(200));
    operator.ok("CLIENT UNPAUSE");
    assert_eq!(worker.read_to_end().unwrap(), b":2\r\n");
}

#[test]
fn a_promoted_member_closes_a_client_only_after_the_commit_of_its_write() {
    let (mut group, [old, new, third]) = start();
    // A busy machine may need so long for a hand-over that the client is closed before its write.
    wait_until("the write runs", || {
        make_primary(&group, old);
        group[old].conn().ok("DEL count");
        let mut client = group[new].conn();
        client.ok("ROLE");
        // An idle client would be closed at once.
        client.send_raw(b"INCR ").unwrap();
        make_primary(&group, new);
        [old, third].into_iter().for_each(|member| group[member].pause());
        _ = client.send_raw(b"count\r\n");
        outlast_grace();
        [old, third].into_iter().for_each(|member| group[member].resume());
        let reply = client.read_to_end().unwrap();
        let has_run = group[new].conn().ok("EXISTS count").int() == 1;
        assert_eq!(reply, if has_run { &b":1\r\n"[..] } else { b"" });
        has_run
    });
}
