//! redis-rs's cluster client with its default settings, and the notices for other libraries. `tests/clients` runs other clients.

use super::{SLOT_B, after, fail_over, members, primary, start};
use crate::common::wait_until;
use basalt::shard::limits::MAX_REPORTED_RANGES;
use redis::cluster::ClusterClient;
use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

#[test]
fn redis_rs_works_through_transfers_and_failovers() {
    let mut cluster = start(&[("shards", "2"), ("group-replicate-acl", "yes")]);
    let client = ClusterClient::new(cluster.addresses().iter().map(|address| format!("redis://{address}"))).unwrap();
    let mut conn = client.get_connection().unwrap();
    // The client sends these two commands to all nodes.
    let script = "return redis.call('RPUSH', KEYS[1], ARGV[1])";
    let sha: String = redis::cmd("SCRIPT").arg("LOAD").arg(script).query(&mut conn).unwrap();
    // A replica refuses the change if it is asked before its primary.
    if let Err(error) = redis::cmd("ACL").arg(&["SETUSER", "shop", "on", ">secret"]).exec(&mut conn) {
        assert!(error.to_string().contains("users from its primary"), "{error}");
    }
    for member in members(&cluster) {
        wait_until("the member has the user", || !member.conn().cmd("AUTH shop secret").is_error());
    }

    let (sender, results) = mpsc::channel();
    let writer = thread::spawn(move || {
        for number in 0_u64.. {
            let result = redis::cmd("EVALSHA").arg(&sha).arg(1).arg("b").arg(number).exec(&mut conn);
            if result.is_err() {
                // The client asks only one node for the slots, and never replaces that connection if the node restarts.
                conn = client.get_connection().unwrap_or(conn);
            }
            if sender.send(result.map(|()| number)).is_err() {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
    });
    let (mut acknowledged, mut errors) = (BTreeSet::new(), Vec::new());
    let mut await_progress = || {
        let mut goal = None;
        wait_until("the client writes", || {
            for result in results.try_iter() {
                acknowledged.extend(result.map_err(|error| errors.push(error)));
            }
            acknowledged.len() >= *goal.get_or_insert(acknowledged.len() + 10)
        });
        errors.len()
    };
    await_progress();
    cluster.move_slots(0, 1, SLOT_B);
    assert_eq!(await_progress(), 0);
    fail_over(&cluster[1]);
    await_progress();
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        let old = cluster[1].settle();
        cluster[1][old].server().signal(signal);
        cluster[1][old].wait_for_end();
        cluster[1].primary_among(&cluster[1].others(old));
        // The blocking client reads the slots again only after a redirection, so it needs its last node to answer.
        cluster[1][old].start();
        await_progress();
    }
    drop(results);
    writer.join().unwrap();
    let list = cluster.conn(1).ok("LRANGE b 0 -1").items();
    let stored: BTreeSet<u64> = list.iter().map(|item| item.text().parse().unwrap()).collect();
    println!("{} acknowledged, {} sent twice, errors: {errors:?}", acknowledged.len(), list.len() - stored.len());
    assert_eq!(acknowledged.difference(&stored).count(), 0);
}

#[test]
fn a_transfer_is_reported_to_the_clients_that_ask_and_a_failover_is_not() {
    let cluster = start(&[("shards", "2")]);
    let [source, target] = [0, 1].map(|group| primary(&cluster[group]));
    let [mut asking, mut other] =
        ["HELLO 3; CLIENT MAINT_NOTIFICATIONS ON", "HELLO 3"].map(|lines| after(source, lines));
    cluster.move_slots(0, 1, 3300..=3310);
    let notice = asking.read().unwrap().items();
    assert_eq!(notice[0].text(), "SMIGRATED");
    let [transfer] = &notice[2].items()[..] else { panic!("{notice:?}") };
    let words = Vec::from_iter(transfer.items().iter().map(|word| word.text()));
    assert_eq!(words, [&source.address, &target.address, "3300-3310"]);
    let scattered = (0..=MAX_REPORTED_RANGES).map(|at| format!(" {0} {0}", 2 * at)).collect::<String>();
    cluster.ask_until_ok(0, &format!("CLUSTER GROUPS MOVE {}{scattered}", cluster[1].name));
    cluster.settle();
    assert_eq!(cluster.info(0).text("cluster_transfer_last_error"), "");
    fail_over(&cluster[0]);
    for conn in [&mut asking, &mut other] {
        assert_eq!(conn.ok("PING").text(), "PONG");
    }
}
