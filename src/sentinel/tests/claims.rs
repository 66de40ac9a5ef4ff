//! Unit tests with peers that have believed a false hello.

use super::*;

const PEER: LinkId = 2;
const LEADS: &str = "role:master\r\n";
const FOLLOWS: &str = "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\n";

/// Returns a Sentinel with two peers, the first of which has just named the replica as the primary of epoch 7.
fn doubting_sentinel() -> Sentinel {
    let mut sentinel = sentinel_with_redis_peers();
    claim(&mut sentinel, 7);
    sentinel
}

fn sentinel_with_redis_peers() -> Sentinel {
    let mut sentinel = connecting_sentinel(&[
        &format!("myid {OWN_ID}"),
        "known-replica group 10.0.0.2 6379",
        &format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}"),
        &format!("known-sentinel group 10.0.1.2 26379 {:040}", 3),
    ]);
    for (link, info) in [(PRIMARY, LEADS), (REPLICA, FOLLOWS), (PEER, ""), (PEER + 1, "")] {
        sentinel.handle(connected(link, ConnectionKind::Commands), 1);
        answer(&mut sentinel, link, info, 1);
    }
    sentinel
}

fn claim(sentinel: &mut Sentinel, epoch: u64) {
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},{epoch},group,10.0.0.2,6379,{epoch}");
    command(sentinel, &hello, 1, Disk::Works);
}

fn configuration(sentinel: &Sentinel) -> (&str, u64) {
    let group = &sentinel.groups["group"];
    (&group.primary.address.host, group.config_epoch)
}

fn reply(sentinel: &mut Sentinel, link: LinkId, reply: &Reply) {
    sentinel.handle(Event::Replied { link, line: ConnectionKind::Commands, reply }, sentinel.clock.now_ms);
}

fn ballot(leader: &str, epoch: i64) -> Reply {
    Reply::Array(vec![Reply::Int(0), Reply::Bulk(leader.into()), Reply::Int(epoch)])
}

#[test]
fn only_a_report_requested_after_a_claim_refutes_it() {
    for (info, expected) in [(FOLLOWS, ("10.0.0.1", 0)), (LEADS, ("10.0.0.2", 8))] {
        let mut sentinel = doubting_sentinel();
        claim(&mut sentinel, 8);
        reply(&mut sentinel, REPLICA, &Reply::Bulk(FOLLOWS.into()));
        reply(&mut sentinel, REPLICA, &Reply::Bulk(info.into()));
        assert_eq!(configuration(&sentinel), expected);
    }
}

#[test]
fn a_claim_is_adopted_if_its_node_is_lost_or_silent() {
    let lost = Event::Lost { link: REPLICA, line: ConnectionKind::Commands, refused: false };
    for (event, now_ms) in [(lost, 2), (Event::Woken, 1001)] {
        let mut sentinel = doubting_sentinel();
        sentinel.handle(event, now_ms);
        assert_eq!(configuration(&sentinel), ("10.0.0.2", 7));
    }
}

#[test]
fn a_correction_needs_a_majority_and_yields_to_a_failover() {
    for (leader, info, has_voted, epoch) in
        [(OWN_ID, FOLLOWS, false, 8), ("*", FOLLOWS, false, 0), (OWN_ID, LEADS, false, 0), (OWN_ID, FOLLOWS, true, 0)]
    {
        let mut sentinel = doubting_sentinel();
        if has_voted {
            vote(&mut sentinel, "10.0.0.1", 1, OTHER_ID, Disk::Works);
        }
        answer(&mut sentinel, REPLICA, FOLLOWS, 2);
        sentinel.handle(Event::Woken, 100);
        save(&mut sentinel, Disk::Works);
        reply(&mut sentinel, PEER, &ballot("*", 0));
        reply(&mut sentinel, PEER, &ballot(leader, 8));
        answer(&mut sentinel, PEER, "", 101);
        answer(&mut sentinel, PEER + 1, "", 101);
        answer(&mut sentinel, PRIMARY, LEADS, 101);
        answer(&mut sentinel, REPLICA, info, 101);
        assert_eq!(configuration(&sentinel), ("10.0.0.1", epoch));
    }
}

#[test]
fn a_correction_yields_to_a_failover_that_asked_for_no_votes() {
    for (flags, epoch) in [("master,failover_in_progress,force_failover", 0), ("master", 8)] {
        let mut sentinel = doubting_sentinel();
        answer(&mut sentinel, REPLICA, FOLLOWS, 2);
        sentinel.handle(Event::Woken, 100);
        save(&mut sentinel, Disk::Works);
        answer(&mut sentinel, PRIMARY, LEADS, 101);
        answer(&mut sentinel, REPLICA, FOLLOWS, 101);
        for (peer, flags) in [(PEER, "master"), (PEER + 1, flags)] {
            reply(&mut sentinel, peer, &ballot(OWN_ID, 8));
            reply(&mut sentinel, peer, &ballot("*", 0));
            reply(&mut sentinel, peer, &Reply::Array(vec![Reply::Bulk("flags".into()), Reply::Bulk(flags.into())]));
        }
        assert_eq!(configuration(&sentinel), ("10.0.0.1", epoch));
    }
}

#[test]
fn a_split_vote_ends_once_the_last_peer_abstains_in_this_election() {
    let mut sentinel = doubting_sentinel();
    for _ in 0..2 {
        sentinel.with_group("group", Sentinel::start_failover);
        save(&mut sentinel, Disk::Works);
    }
    for (epoch, is_over) in [(8, false), (9, true)] {
        reply(&mut sentinel, PEER + 1, &ballot("rival", 9));
        reply(&mut sentinel, PEER, &ballot("*", 0));
        let failover = &sentinel.groups["group"].failover;
        assert_eq!(failover.stage.is_none() && failover.attempted_ms.is_none(), is_over, "the reply for epoch {epoch}");
    }
}

#[test]
fn a_redis_peer_gets_time_to_announce_its_promotion() {
    assert_late_demotion(sentinel_with_redis_peers());
}

#[test]
fn a_redis_peer_may_promote_a_replica_that_was_just_down() {
    let mut sentinel = sentinel_with_redis_peers();
    sentinel.groups.get_mut("group").unwrap().replicas.get_mut("10.0.0.2:6379").unwrap().last_down_ms = Some(1);
    assert_late_demotion(sentinel);
}

fn assert_late_demotion(mut sentinel: Sentinel) {
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},1,group,10.0.0.1,6379,0");
    let demoted_ms = (10..30_000).step_by(10).find(|&now_ms| {
        sentinel.handle(Event::Woken, now_ms);
        command(&mut sentinel, &hello, now_ms, Disk::Works);
        for (link, info) in [(PRIMARY, LEADS), (PEER, ""), (PEER + 1, "")] {
            answer(&mut sentinel, link, info, now_ms);
        }
        answer(&mut sentinel, REPLICA, LEADS, now_ms).iter().any(|word| word == "MULTI")
    });
    let promoted_ms = sentinel.groups["group"].replicas["10.0.0.2:6379"].role_since;
    let waited_ms = demoted_ms.expect("a demotion") - promoted_ms;
    assert!((2000..4000).contains(&waited_ms), "{waited_ms} ms");
}
