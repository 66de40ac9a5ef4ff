//! GROUP VERIFY: what it compares, that it raises no false alarm, and how it ends.

use std::collections::HashSet;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{SAVES, assert_refused, make_primary, on_primary, prepare, start};
use crate::common::conn::encode_into;
use crate::common::{Conn, Kind, Node, Reply, Rng, seed, sized, wait_until};
use crate::differential::families::{
    aggregate, bitmap, field_expiry, generic, geo, hash, list, newer_stream, script, set, sort, stream, string, zset,
};
use crate::differential::generator::{Args, Family, Gen, Step, words};
use crate::group::support::{Group, Member};

/// A value of `rdb-key-save-delay` with which a snapshot or a digest of some thousand keys outlasts any test.
const ENDLESS_DELAY: &str = "10000000";

fn field(map: &Reply, name: &str) -> String {
    map.get(name).unwrap_or_else(|| panic!("no {name} in {map:?}")).text()
}

/// Returns a member's verdict, or the reason why it has none.
fn verdict(reply: &Reply, member: &Member) -> String {
    let members = reply.get("members").expect("the members").items();
    let own = members.iter().find(|own| field(own, "address") == member.address).expect("every member");
    field(own, if field(own, "verdict") == "unchecked" { "reason" } else { "verdict" })
}

/// Asserts that all members have the same data, and returns its digest.
#[track_caller]
pub(super) fn assert_equal(group: &Group) -> String {
    let reply = on_primary(group, "GROUP VERIFY");
    assert_eq!(field(&reply, "result"), "equal", "{reply:?}");
    field(&reply.get("members").unwrap().items()[0], "digest")
}

/// Starts members that store the same data in different ways.
fn start_unlike_members() -> Group {
    let mut group = prepare(&[]);
    group[0].configure("shards", "2");
    group[1].configure("shards", "3");
    group[1].configure("value-compression", "lz4");
    for (member, limit) in [(1, "1"), (2, "5000")] {
        for kind in ["hash-max-listpack", "set-max-listpack", "set-max-intset", "zset-max-listpack", "stream-node-max"]
        {
            group[member].configure(&format!("{kind}-entries"), limit);
        }
        for directive in ["list-max-listpack-size", "list-compress-depth", "hll-sparse-max-bytes"] {
            group[member].configure(directive, limit);
        }
    }
    group.started()
}

/// Sends GROUP VERIFY, and returns once `member` has got two markers, of which the second is the cut.
fn begin(group: &Group, member: usize) -> Conn {
    const ONE_MARKER_BYTES: i64 = 130;
    let primary = &group[group.settle()];
    let (mut conn, before) = (primary.conn(), primary.info().offset());
    conn.send(&["GROUP", "VERIFY"]).unwrap();
    wait_until("the member has reached the cut", || group[member].info().offset() > before + ONE_MARKER_BYTES);
    conn
}

#[test]
fn every_change_alters_the_digest_of_all_members_alike() {
    const LARGE_VALUES: &str = "redis.call('JSON.SET', 'J', '$', '[]') redis.call('BF.RESERVE', 'B', 0.01, 100000)
        for i = 1, 1000 do
            redis.call('RPUSH', 'L', i) redis.call('SADD', 'S', i) redis.call('ZADD', 'Z', i, i)
            redis.call('HSET', 'H', i, i) redis.call('XADD', 'X', i, 'f', i)
            redis.call('JSON.ARRAPPEND', 'J', '$', '\"' .. string.rep('j', 80) .. '\"')
        end";
    const CHANGES: &str = "SET a 1, SET a x, SETRANGE a 90000 x, RENAME a b, PEXPIREAT b 9000000000000, \
        PEXPIREAT b 9000000000001, MOVE b 1, RPUSH l a b, LMOVE l l LEFT RIGHT, SADD s a b, SADD s c, ZADD z -0 a 1 b, \
        ZADD z 2 b, HSET h a 1 b 2, HSET h a 2 b 1, HPEXPIREAT h 9000000000000 FIELDS 1 a, \
        HPEXPIREAT h 9000000000001 FIELDS 1 a, SPEXPIREAT s 9000000000000 MEMBERS 1 a, \
        SPEXPIREAT s 9000000000001 MEMBERS 1 a, PFADD p a, PFADD p b, JSON.SET j $ [1], JSON.SET j $[0] 2, \
        LSET L -1 x, SREM S 500, ZINCRBY Z 1 1000, HSET H 500 x, JSON.SET J $[-1] 1, BF.ADD B x, XDEL X 999, \
        XSETID X 2000, XGROUP CREATE X g 0, XGROUP CREATE X h 0, XGROUP SETID X h 1, XGROUP CREATECONSUMER X g d, \
        XREADGROUP GROUP g c STREAMS X >, XCLAIM X g c 0 1000 TIME 5 JUSTID, XCLAIM X g d 0 1000 TIME 5 JUSTID, \
        XCLAIM X g d 0 1000 TIME 5, XNACK X g FAIL IDS 1 998, XACK X g 997";
    let mut group = start_unlike_members();
    let mut conn = group[group.primary()].conn();
    let mut digests = HashSet::from([assert_equal(&group)]);
    let library = "#!lua name=l\nredis.register_function('f', function() end)";
    let first = [vec!["EVAL", LARGE_VALUES, "0"], vec!["FUNCTION", "LOAD", library]];
    for change in first.into_iter().chain(CHANGES.split(", ").map(|line| line.split(' ').collect())) {
        assert!(!conn.argv(&change).is_error(), "{change:?}");
        assert!(digests.insert(assert_equal(&group)), "{change:?} goes unnoticed");
    }
    let replica = group.others(group.primary())[0];
    group[replica].kill();
    group[replica].start();
    wait_until("the copy is equal too", || field(&on_primary(&group, "GROUP VERIFY"), "result") == "equal");
}

const FAMILIES: &[&Family] = &[
    &string::FAMILY,
    &generic::FAMILY,
    &bitmap::FAMILY,
    &list::FAMILY,
    &set::FAMILY,
    &zset::FAMILY,
    &geo::FAMILY,
    &hash::FAMILY,
    &field_expiry::OF_REDIS,
    &sort::FAMILY,
    &stream::FAMILY,
    &newer_stream::FAMILY,
    &aggregate::FAMILY,
];

fn random_command(make: &mut Gen, family: &Family) -> Args {
    loop {
        let (key, ms) = (make.rng.below(3000), 1 + make.rng.below(300));
        let args = match make.rng.below(8) {
            0 => words(&format!("SET short-{key} 1 PX {ms}")),
            1 => words(&format!("HSETEX fields-{} PX {ms} FIELDS 1 {key} 1", key % 10)),
            2 => words(&format!("INCR count-{key}")),
            _ => match family.step(make) {
                Step::Command(args, _) => args,
                _ => continue,
            },
        };
        let name = String::from_utf8_lossy(&args[0]).to_lowercase();
        let is_left_out = ["bl", "br", "bz", "config", "debug", "wait"].iter().any(|start| name.starts_with(start));
        if !is_left_out && !args.iter().any(|word| word.eq_ignore_ascii_case(b"block")) {
            return if make.rng.chance(20) { script::eval_with(make, vec![args]) } else { args };
        }
    }
}

#[test]
fn random_writers_raise_no_false_alarm() {
    let (group, seed) = (start_unlike_members(), seed());
    make_primary(&group, (seed % 3) as usize);
    let write = |mut conn: Conn, seed: u64| {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
        let mut make = Gen::new(Rng::new(seed), vec![b"no payload".to_vec()], now_ms);
        for _ in 0..sized(50, 1000) {
            let (mut pipeline, family) = (Vec::new(), make.rng.pick(FAMILIES));
            (0..200).for_each(|_| encode_into(&mut pipeline, &random_command(&mut make, family)));
            conn.send_raw(&pipeline).unwrap();
            (0..200).for_each(|_| _ = conn.read().unwrap());
        }
    };
    let writers = [0, 1].map(|number| {
        let conn = group[group.primary()].conn();
        std::thread::spawn(move || write(conn, seed ^ number))
    });
    for writer in writers {
        while !writer.is_finished() {
            assert_equal(&group);
        }
        writer.join().unwrap();
    }
    assert_equal(&group);
}

#[test]
fn a_member_with_another_value_is_found_and_repaired_by_the_manual() {
    let mut group = start(&[SAVES]);
    let [odd, other] = group.others(group.primary())[..] else { panic!("two replicas") };
    on_primary(&group, "SET key original");
    assert_equal(&group);
    group[odd].stop();
    let path = group[odd].dir().join("dump.rdb");
    let mut file = fs::read(&path).unwrap();
    let (value, end) = (file.windows(8).position(|bytes| bytes == b"original").unwrap(), file.len() - 8);
    file[value] ^= 1;
    let checksum = basalt::rdb::crc::crc64(&file[..end]);
    file[end..].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&path, file).unwrap();
    group[odd].start();
    let reply = group[group.settle()].conn().ok("GROUP VERIFY");
    assert_eq!(field(&reply, "result"), "different");
    assert_eq!([odd, other].map(|member| verdict(&reply, &group[member])), ["different", "equal"]);

    group[odd].stop();
    group[odd].lose_data();
    group[odd].start();
    wait_until("the member is repaired", || field(&on_primary(&group, "GROUP VERIFY"), "result") == "equal");
}

#[test]
fn other_replicas_and_the_loader_ignore_the_markers() {
    let mut group = start(&[("appendonly", "yes")]);
    let primary = group.primary();
    let outside =
        [Kind::Redis, Kind::Basalt(2)].map(|kind| Node::start(kind, &[("propagation-error-behavior", "panic")]));
    for node in &outside {
        node.replicate(group[primary].port);
        wait_until("the replica is linked", || node.info().link_up());
    }
    let before = group[primary].info().offset();
    let offset = on_primary(&group, "GROUP VERIFY").get("offset").unwrap().int();
    assert!((before..group[primary].info().offset()).contains(&offset));
    on_primary(&group, "SET key 1");
    for node in &outside {
        wait_until("the replica has the next write", || node.conn().ok("EXISTS key").int() == 1);
    }
    group[primary].stop();
    group[primary].start();
    group.settle();
    assert_equal(&group);
}

#[test]
fn it_waits_for_a_running_save_and_gives_way_to_a_new_one() {
    let group = start(&[]);
    let primary = group.primary();
    let replica = group.others(primary)[0];
    on_primary(&group, "DEBUG POPULATE 5000 key 20");
    assert_equal(&group);
    for member in [replica, primary] {
        group[member].set("rdb-key-save-delay", ENDLESS_DELAY);
        let mut conn = begin(&group, member);
        assert_eq!(group[member].info().number("rdb_bgsave_in_progress"), 0);
        group[member].conn().ok("BGSAVE");
        assert!(verdict(&conn.read().unwrap(), &group[member]).contains("has interrupted it"));
        wait_until("the save outlasts a timeout", || {
            verdict(&conn.ok("GROUP VERIFY TIMEOUT 300"), &group[member]).contains("writing a snapshot")
        });

        group[member].set("rdb-key-save-delay", "0");
        let before = group[primary].info().offset();
        conn.send(&["GROUP", "VERIFY"]).unwrap();
        wait_until("the round has begun", || group[member].info().offset() > before);
        group[member].conn().ok("BGSAVE CANCEL");
        assert_eq!(field(&conn.read().unwrap(), "result"), "equal");
    }
}

#[test]
fn it_ends_with_its_client_a_member_or_the_epoch() {
    let mut group = start(&[]);
    let primary = group.primary();
    let [slow, other] = group.others(primary)[..] else { panic!("two replicas") };
    assert_refused(&group[slow], "GROUP VERIFY", &group[primary].address);
    assert_refused(&group[primary], "GROUP VERIFY TIMEOUT 0", "greater than 0");
    assert_refused(&group[primary], "GROUP VERIFY NOW", "syntax error");
    on_primary(&group, "DEBUG POPULATE 5000");
    group[slow].set("rdb-key-save-delay", ENDLESS_DELAY);

    let conn = begin(&group, slow);
    assert_refused(&group[primary], "GROUP VERIFY", "already in progress");
    on_primary(&group, "SET served 1");
    drop(conn);
    wait_until("the round is cancelled", || !group[primary].conn().cmd("GROUP VERIFY TIMEOUT 1").is_error());

    group[slow].pause();
    wait_until("a stuck member leaves time for the others", || {
        let reply = group[primary].conn().ok("GROUP VERIFY TIMEOUT 600");
        assert_eq!(field(&reply, "result"), "incomplete");
        verdict(&reply, &group[other]) == "equal"
    });
    group[slow].resume();

    let mut conn = begin(&group, slow);
    group[slow].kill();
    assert!(verdict(&conn.read().unwrap(), &group[slow]).contains("is down"));
    group[slow].configure("rdb-key-save-delay", ENDLESS_DELAY);
    group[slow].start();

    let mut conn = begin(&group, slow);
    make_primary(&group, other);
    assert!(conn.read().ok().is_none_or(|reply| reply.is_error() || field(&reply, "result") == "incomplete"));
    group[slow].set("rdb-key-save-delay", "0");
    assert_equal(&group);

    group[other].set("rdb-key-save-delay", ENDLESS_DELAY);
    let mut conn = begin(&group, other);
    group[slow].kill();
    group[slow].start();
    assert!(verdict(&conn.read().unwrap(), &group[other]).contains("has interrupted it"));
}
