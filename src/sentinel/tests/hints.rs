//! Unit tests of hello messages that may be false.

use super::*;
use crate::sentinel::hello::CHANNEL;
use crate::sentinel::hints::MAX_CANDIDATES;

/// Delivers a hello from `host` through the primary. Returns the links and hosts that are dialled.
fn hint(sentinel: &mut Sentinel, host: &str) -> Vec<(LinkId, String)> {
    let hello = format!("{host},26379,{OTHER_ID},7,group,10.9.9.9,6379,7");
    let reply = Reply::Array(["message", CHANNEL, &hello].map(|part| Reply::Bulk(part.into())).into());
    sentinel.handle(Event::Replied { link: PRIMARY, line: ConnectionKind::Hellos, reply: &reply }, 2);
    let dialled = |action| match action {
        Action::Connect { link, address, .. } => Some((link, address.host)),
        _ => None,
    };
    sentinel.take_actions().into_iter().filter_map(dialled).collect()
}

#[test]
fn a_flood_of_hints_is_bounded_and_leaves_nothing() {
    let mut sentinel = connecting_sentinel(&[]);
    let before = sentinel.directives();
    let dialled = (0..200).flat_map(|number| hint(&mut sentinel, &format!("10.0.9.{number}"))).count();
    assert_eq!(dialled, MAX_CANDIDATES);
    assert_eq!(sentinel.directives(), before);
    sentinel.handle(Event::Woken, 4000);
    assert_links_are_used(&mut sentinel);
}

#[test]
fn only_a_listed_peer_that_monitors_the_group_becomes_a_voter() {
    for (monitors, id, voters) in [(true, "real", &["real"][..]), (false, "real", &[]), (true, OWN_ID, &[])] {
        let mut sentinel = connecting_sentinel(&["peers 10.0.1.1", &format!("myid {OWN_ID}")]);
        assert_eq!(hint(&mut sentinel, "10.0.9.1"), [(1, "10.0.1.1".to_owned())]);
        sentinel.handle(connected(1, ConnectionKind::Commands), 3);
        while let Some(asked) = sentinel.links[&1].pending.front() {
            let reply = match asked {
                Pending::CandidateGroup if monitors => Reply::Array(vec![Reply::Null, Reply::Null]),
                Pending::CandidateId => Reply::Bulk(id.into()),
                _ => Reply::Null,
            };
            sentinel.handle(Event::Replied { link: 1, line: ConnectionKind::Commands, reply: &reply }, 4);
        }
        assert_eq!(sentinel.groups["group"].sentinels.keys().collect::<Vec<_>>(), voters);
    }
}

#[test]
fn a_peers_unknown_primary_is_adopted_only_once_a_node_follows_it() {
    for followed in ["10.0.0.1", "10.9.9.9"] {
        let mut sentinel = connecting_sentinel(&["known-replica group 10.0.0.2 6379"]);
        sentinel.handle(connected(REPLICA, ConnectionKind::Commands), 1);
        answer(&mut sentinel, REPLICA, &format!("role:slave\r\nmaster_host:{followed}\r\nmaster_port:6379\r\n"), 2);
        let hello = format!("PUBLISH {CHANNEL} 10.0.1.1,26379,{OTHER_ID},1,group,10.9.9.9,6379,1");
        command(&mut sentinel, &hello, 3, Disk::Works);
        assert_eq!(sentinel.groups["group"].primary.address.host, followed);
    }
}

#[test]
fn peers_are_checked_and_saved() {
    let mut sentinel = connecting_sentinel(&["peers one,10.0.1.1:7,[::1]:8,::2"]);
    for wrong in [",", "a,", "a:0", "a:x", "a:65536", "a b", "[::1", "a:1:2"] {
        assert!(sentinel.load_global("peers", wrong).is_err(), "{wrong}");
    }
    assert!(sentinel.directives().contains(&"sentinel peers one:26379,10.0.1.1:7,[::1]:8,[::2]:26379".to_owned()));
}

/// Returns a Sentinel whose link 1 leads to a peer that sends no direct hellos.
fn unreached_sentinel() -> Sentinel {
    let mut sentinel = connecting_sentinel(&[&format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}")]);
    sentinel.handle(connected(1, ConnectionKind::Commands), 1);
    answer(&mut sentinel, 1, "", 1);
    sentinel
}

#[test]
fn an_unreached_sentinel_asks_a_peer_for_the_failover_that_it_missed() {
    for (flags, expected) in [("master", ("10.0.0.2", 5)), ("master,failover_in_progress", ("10.0.0.1", 0))] {
        let mut sentinel = unreached_sentinel();
        hint(&mut sentinel, "10.0.1.1");
        hint(&mut sentinel, "10.0.1.1");
        assert_eq!(sentinel.links[&1].pending.len(), 1);
        let fields = ["ip", "10.0.0.2", "port", "6379", "flags", flags, "config-epoch", "5"];
        let reply = Reply::Array(fields.map(|part| Reply::Bulk(part.into())).into());
        sentinel.handle(Event::Replied { link: 1, line: ConnectionKind::Commands, reply: &reply }, 3);
        let group = &sentinel.groups["group"];
        assert_eq!((group.primary.address.host.as_str(), group.config_epoch), expected);
    }
}

#[test]
fn an_unreached_sentinel_asks_again_soon_but_not_for_ever() {
    for (now_ms, asks) in [(10, false), (100, true), (1500, false)] {
        let mut sentinel = unreached_sentinel();
        hint(&mut sentinel, "10.0.1.1");
        sentinel.handle(Event::Replied { link: 1, line: ConnectionKind::Commands, reply: &Reply::Null }, 3);
        sentinel.handle(Event::Woken, now_ms);
        assert_eq!(sentinel.links[&1].pending.iter().any(|it| matches!(it, Pending::Configuration { .. })), asks);
    }
}

#[test]
fn an_unreached_sentinel_learns_the_epoch_from_a_refused_vote() {
    let mut sentinel = unreached_sentinel();
    let reply = Reply::Array(vec![Reply::Int(1), Reply::Bulk("*".into()), Reply::Int(9)]);
    sentinel.with_group("group", |sentinel, group| sentinel.on_opinion(group, OTHER_ID, None, &reply));
    assert_eq!(sentinel.epoch, 9);
}

#[test]
fn a_quorum_of_one_does_not_fail_over_beside_sentinels_that_it_cannot_reach() {
    let mut sentinel = connecting_sentinel(&["down-after-milliseconds group 100"]);
    hint(&mut sentinel, "10.0.1.1");
    let started_ms = (100..10_000_u64).step_by(100).find(|now_ms| {
        sentinel.handle(Event::Woken, *now_ms);
        sentinel.epoch > 0
    });
    assert!(started_ms > Some(6000), "{started_ms:?}");
}
