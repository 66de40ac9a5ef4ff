//! `basalt add-group`, `remove-group` and `rebalance`.

use super::{PATIENT, SAVES, Tool, assert_fails, assert_says, count_to, create_line, fields, run};
use crate::common::{Rng, data_bytes, info_number, ok, slot_of, wait_until};
use crate::group::support::{Cluster, key_in};

/// Makes the transfers of a group's current primary stop before the slots close.
fn hold(cluster: &Cluster, group: usize, is_held: bool) {
    cluster.conn(group).ok(&format!("DEBUG SLOTMIGRATION PREVENT-PAUSE {}", u8::from(is_held)));
}

#[track_caller]
fn wait_for_export(cluster: &Cluster, group: usize) {
    wait_until("the copy has begun", || cluster.info(group).number("cluster_transfer_copied_slots") > 0);
}

#[track_caller]
fn crash_primary(cluster: &mut Cluster, group: usize) {
    let old = cluster[group].settle();
    cluster[group][old].kill();
    cluster[group].primary();
    cluster[group][old].start();
}

#[test]
fn a_group_comes_and_goes_through_interruptions_and_failovers() {
    let mut cluster = Cluster::start(2, &[PATIENT]);
    count_to(&cluster, 1);
    // Its dump is longer than other replies to the tools may be.
    let noise: String = Rng::new(1).bytes(1_200_000).iter().map(|byte| char::from(b'0' + byte % 64)).collect();
    let library =
        |body: &str| format!("#!lua name=lib\nredis.register_function('f', function() return 7 end) -- {body}");
    assert_eq!(cluster.conn(0).argv(&["FUNCTION", "LOAD", &library(&noise)]).text(), "lib");
    cluster.groups.push(cluster.prepare_group("g2", &[PATIENT]).started());
    let add = format!("add-group {} {}", cluster[2][1].address, cluster[0][1].address);
    assert_eq!(cluster.conn(2).argv(&["FUNCTION", "LOAD", &library("other")]).text(), "lib");
    assert_fails(&add, "other function libraries");
    assert_eq!(cluster.conn(2).cmd("FUNCTION FLUSH"), ok());

    (0..2).for_each(|group| hold(&cluster, group, true));
    let killed = Tool::start(&add);
    wait_for_export(&cluster, 0);
    drop(killed);
    assert_fails(&format!("{add} --wait 1"), "No progress");
    let tool = Tool::start(&add);
    hold(&cluster, 0, false);
    wait_for_export(&cluster, 1);
    crash_primary(&mut cluster, 1);
    tool.finish(0);
    assert_eq!(fields(&cluster, "slots"), ["5462", "5461", "5461"]);
    assert_eq!(cluster.conn(2).cmd("FCALL f 0").int(), 7);
    assert!(!run(&add).contains("Plan"));
    count_to(&cluster, 2);

    let remove = format!("remove-group --linger 0 g2 {}", cluster[0][cluster[0].primary()].address);
    run(&format!("{remove} --dry-run"));
    hold(&cluster, 2, true);
    let tool = Tool::start(&remove);
    wait_for_export(&cluster, 2);
    let target = usize::from(cluster.field(2, "transfer_peer") == "g1");
    crash_primary(&mut cluster, target);
    hold(&cluster, 2, false);
    assert_says(&tool.finish(0), "will be repeated");
    assert_says(&run(&create_line(&cluster, "")), "Group 'g2' has left");
    assert_says(&run(&remove), "Its members can be stopped");
    run(&format!("remove-group --linger 0 g2 {}", cluster[2][cluster[2].primary()].address));
    assert_fails(&remove.replace("g2", "g3"), "has no group 'g3'");
    assert_eq!((cluster.info(1).number("cluster_groups"), cluster.conn(2).cmd("DBSIZE").int()), (2, 0));
    assert!(!cluster.conn(2).ok("INFO keyspace").text().contains("db0"));
    assert_eq!([0, 1].map(|group| cluster.field(group, "ranges")), ["0-8191", "8192-16383"]);
    run(&add);
    count_to(&cluster, 3);
}

#[test]
fn disjoint_pairs_move_slots_at_the_same_time() {
    let cluster = Cluster::start(4, &[PATIENT]);
    count_to(&cluster, 1);
    let even = fields(&cluster, "ranges");
    for source in [0, 2] {
        cluster.move_slots(source + 1, source, cluster.share(source + 1));
        hold(&cluster, source, true);
    }
    let tool = Tool::start(&format!("rebalance {}", cluster[3][0].address));
    [0, 2].into_iter().for_each(|source| wait_for_export(&cluster, source));
    [0, 2].into_iter().for_each(|source| hold(&cluster, source, false));
    tool.finish(0);
    assert!(fields(&cluster, "ranges").iter().all(|range| even.contains(range)));
    count_to(&cluster, 2);
}

#[test]
fn a_cancellation_a_full_target_and_a_dead_group_are_explained() {
    let mut cluster = Cluster::start(2, &[PATIENT, ("maxmemory-policy", "noeviction")]);
    count_to(&cluster, 1);
    let remove = format!("remove-group g1 {}", cluster[0][0].address);
    hold(&cluster, 1, true);
    let tool = Tool::start(&remove);
    wait_for_export(&cluster, 1);
    cluster.ask_until_ok(1, "CLUSTER GROUPS CANCEL");
    assert_says(&tool.finish(1), "has cancelled");
    hold(&cluster, 1, false);

    cluster[0].set_on_all("maxmemory", "1");
    assert_fails(&remove, "The keys do not fit");
    let output = Tool::start(&format!("{remove} --ignore-memory")).finish(1);
    assert_says(output.split_once("has failed 3 times").expect(&output).1, "OOM");
    cluster[0].set_on_all("maxmemory", "0");
    count_to(&cluster, 2);

    (0..3).for_each(|member| cluster[1][member].kill());
    assert_fails(&remove, "CLUSTER GROUPS FORGET g1 FORCE");
    assert_eq!(cluster.field(0, "slots"), "8192");
}

#[test]
fn a_member_that_denies_the_tool_ends_it_without_a_wait() {
    let cluster = Cluster::start(2, &[PATIENT, ("group-replicate-acl", "no")]);
    let primary = cluster[0].settle();
    cluster[0][(primary + 1) % 3].conn().ok("ACL SETUSER default -info");
    let output = Tool::start(&format!("remove-group g1 {}", cluster[0][primary].address)).finish(1);
    assert!(output.contains("NOPERM") && !output.contains("No progress"), "{output}");
}

/// Writes values of 4000 bytes to a group's own slots.
fn fill(cluster: &Cluster, group: usize, count: usize) -> Vec<String> {
    let (mut conn, mut rng, slots) = (cluster.conn(group), Rng::new(1), cluster.share(group));
    let keys = (0..).map(|number| format!("key{number}")).filter(|key| slots.contains(&slot_of(key.as_bytes())));
    let keys: Vec<String> = keys.take(count).collect();
    keys.iter().for_each(|key| conn.send(&[b"SET", key.as_bytes(), &rng.bytes(4000)]).unwrap());
    keys.iter().for_each(|_| assert_eq!(conn.read().unwrap(), ok()));
    keys
}

/// Lowers a group's `maxmemory` to what it uses. It takes several rounds, because the use drops under a first limit.
fn leave_no_room(cluster: &Cluster, group: usize) {
    for _ in 0..3 {
        cluster[group].set_on_all("maxmemory", &data_bytes(&mut cluster.conn(group)).to_string());
        std::thread::sleep(std::time::Duration::from_millis(300));
    }
}

#[test]
fn a_full_cache_keeps_its_hot_keys_when_it_takes_over_a_larger_one() {
    let cluster = Cluster::start(2, &[PATIENT, ("maxmemory-policy", "allkeys-lfu"), ("lfu-log-factor", "0")]);
    let (keys, mut conn) = (fill(&cluster, 0, 1500), cluster.conn(0));
    fill(&cluster, 1, 1700);
    let hot = &keys[..40];
    hot.iter().cycle().take(20 * hot.len()).for_each(|key| drop(conn.ok(&format!("GET {key}"))));
    leave_no_room(&cluster, 0);
    assert_says(&run(&format!("remove-group g1 {}", cluster[0][0].address)), "so it will evict about");
    hot.iter().for_each(|key| assert_eq!(conn.ok(&format!("EXISTS {key}")).int(), 1, "{key}"));
}

#[test]
fn draining_a_full_cache_takes_few_saves() {
    let cluster = Cluster::start(2, &[PATIENT, SAVES, ("maxmemory-policy", "allkeys-lru")]);
    (0..2).for_each(|group| drop(fill(&cluster, group, 1500)));
    leave_no_room(&cluster, 0);
    let saves = |node: usize| info_number(&mut cluster[node / 3][node % 3].conn(), "rdb_saves");
    let before: Vec<u64> = (0..6).map(saves).collect();
    assert_says(&run(&format!("remove-group --linger 0 g1 {}", cluster[0][0].address)), "so it will evict about");
    let taken: Vec<u64> = (0..6).map(|node| saves(node) - before[node]).collect();
    assert!(taken.iter().all(|count| *count <= 5), "{taken:?}");
}

#[test]
fn no_transfer_overfills_a_cache_whose_large_keys_cannot_be_evicted() {
    let cluster = Cluster::start(2, &[PATIENT, ("maxmemory-policy", "volatile-lru")]);
    let (mut target, mut source, mut rng) = (cluster.conn(0), cluster.conn(1), Rng::new(2));
    assert_eq!(target.argv(&[b"SET", key_in(0..=99).as_bytes(), &rng.bytes(6_000_000)]), ok());
    fill(&cluster, 0, 200).iter().for_each(|key| drop(target.ok(&format!("EXPIRE {key} 9999"))));
    fill(&cluster, 1, 1500).iter().for_each(|key| drop(source.ok(&format!("EXPIRE {key} 9999"))));
    leave_no_room(&cluster, 0);
    let output = run(&format!("remove-group --linger 0 g1 {}", cluster[0][0].address));
    assert!(!output.contains("has failed"), "{output}");
}

#[test]
fn a_plan_measures_only_the_groups_that_give_keys() {
    let cluster = Cluster::start(2, &[PATIENT]);
    (0..2).for_each(|group| drop(fill(&cluster, group, 10)));
    (0..2).for_each(|group| drop(cluster.conn(group).ok("CONFIG RESETSTAT")));
    run(&format!("remove-group --dry-run g1 {}", cluster[0][0].address));
    let was_measured = |group: usize| cluster.conn(group).ok("INFO commandstats").text().contains("cluster|groups");
    assert_eq!([0, 1].map(was_measured), [false, true]);
}

#[test]
fn rebalance_can_weigh_by_memory() {
    let cluster = Cluster::start(2, &[PATIENT]);
    fill(&cluster, 0, 1000);
    // The other group's memory is mostly its backlog.
    let (mut conn, key) = (cluster.conn(1), key_in(cluster.share(1)));
    (0..10).for_each(|_| assert_eq!(conn.argv(&[b"SET", key.as_bytes(), &[0; 500_000]]), ok()));
    conn.ok(&format!("SET {key} 1"));
    run(&format!("rebalance --by-memory {}", cluster[0][0].address));
    let keys = [0, 1].map(|group| cluster.conn(group).ok("DBSIZE").int());
    assert!(keys[0] + keys[1] == 1001 && keys[0].abs_diff(keys[1]) < 200, "{keys:?}");
}

#[test]
fn rebalance_weighs_large_keys_and_names_a_slot_that_is_too_large() {
    let cluster = Cluster::start(2, &[PATIENT]);
    (0..2).for_each(|group| drop(fill(&cluster, group, 50)));
    let (mut conn, mut rng) = (cluster.conn(0), Rng::new(2));
    let large: Vec<String> = (0..10).map(|number| key_in(number * 100..=number * 100 + 99)).collect();
    large.iter().for_each(|key| assert_eq!(conn.argv(&[b"SET", key.as_bytes(), &rng.bytes(300_000)]), ok()));
    let rebalance = format!("rebalance --by-memory {}", cluster[0][0].address);
    assert_says(&run(&rebalance), "divided evenly");
    let kept: Vec<&String> = large.iter().filter(|key| !conn.cmd(&format!("STRLEN {key}")).is_error()).collect();
    assert_eq!(kept.len(), 5);
    assert!(!run(&rebalance).contains("Plan"));

    assert_eq!(conn.argv(&[b"SET", kept[0].as_bytes(), &rng.bytes(8_000_000)]), ok());
    assert_says(&run(&rebalance), &format!("stays uneven: slot {} has", slot_of(kept[0].as_bytes())));
    assert!(!run(&rebalance).contains("Plan"));
}

#[test]
fn the_sizes_of_slots_include_cold_values() {
    let cluster = Cluster::start(1, &[PATIENT, ("tier-dir", "."), ("tier-size", "80mb"), ("maxmemory", "8mb")]);
    let mut conn = cluster.conn(0);
    conn.ok("DEBUG POPULATE 5000 key 4000");
    wait_until("most values are cold", || info_number(&mut conn, "tier_values_bytes") > 10_000_000);
    let (mut cursor, mut bytes) = ("0".to_owned(), 0);
    loop {
        let reply = conn.ok(&format!("CLUSTER GROUPS SIZES {cursor}")).items();
        for pair in reply[1].text().split_whitespace() {
            bytes += pair.split_once(':').unwrap().1.parse::<u64>().unwrap();
        }
        cursor = reply[0].text();
        if cursor == "0" {
            break;
        }
    }
    assert!((20_000_000..24_000_000).contains(&bytes), "{bytes}");
    assert_eq!(conn.cmd("CLUSTER GROUPS SIZES x").text(), "ERR invalid cursor");
}

#[test]
fn create_cluster_does_not_refill_a_group_that_is_being_drained() {
    let cluster = Cluster::start(3, &[PATIENT]);
    let (first, last) = cluster.share(2).into_inner();
    let middle = first + 8192 - cluster.share(0).len() as u16;
    for (target, slots) in [(0, first..=middle - 1), (1, middle..=last)] {
        cluster.move_slots(2, target, slots);
        assert!(!run(&create_line(&cluster, "")).contains("Plan"));
    }
}

#[test]
fn a_new_group_gets_the_users_of_the_cluster() {
    let directives = [PATIENT, ("group-replicate-acl", "yes"), ("user", "former on >old ~* +@all")];
    let mut cluster = Cluster::start(1, &directives);
    for line in ["ACL DELUSER former", "ACL SETUSER app on >new ~app:* +get (~b +set)", "ACL SETUSER default -keys"] {
        cluster.conn(0).ok(line);
    }
    cluster.groups.push(cluster.prepare_group("g1", &directives).started());
    assert_says(&run(&create_line(&cluster, "")), "give 'g1' the users of 'g0', and delete 'former'");
    assert_eq!(cluster.conn(1).ok("ACL LIST"), cluster.conn(0).ok("ACL LIST"));
}

#[test]
fn moved_keys_keep_their_idle_time_or_frequency() {
    let cluster = Cluster::start(2, &[PATIENT]);
    for (source, policy, option) in [(0, "allkeys-lru", "IDLETIME"), (1, "allkeys-lfu", "FREQ")] {
        (0..2).for_each(|group| cluster[group].set_on_all("maxmemory-policy", policy));
        let mut conn = cluster.conn(source);
        for (key, line) in [("{b}s", "SET {b}s 17"), ("{b}h", "HSET {b}h a 1")] {
            conn.ok(line);
            let payload = conn.ok(&format!("DUMP {key}")).bytes();
            let restore: [&[u8]; 7] =
                [b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE", option.as_bytes(), b"200"];
            assert_eq!(conn.argv(&restore), ok());
        }
        cluster.move_slots(source, 1 - source, 0..=5999);
        let mut conn = cluster.conn(1 - source);
        for key in ["{b}s", "{b}h"] {
            assert!((190..300).contains(&conn.ok(&format!("OBJECT {option} {key}")).int()), "{option} {key}");
        }
        assert_eq!(conn.ok("OBJECT ENCODING {b}s").text(), "int");
    }
}
