//! Unit tests of a Sentinel that monitors one primary.

mod claims;
mod failovers;
mod hints;

use super::link::State;
use super::*;
use crate::resp::reply::Reply;
use crate::resp::{Out, OwnedArgs, Proto, Writer};

const PRIMARY: LinkId = 0;
const REPLICA: LinkId = 1;
const OWN_ID: &str = "0000000000000000000000000000000000000001";
const OTHER_ID: &str = "0000000000000000000000000000000000000002";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Works,
    IsFull,
}

/// Saves the state, as the driver does before it sends anything.
fn save(sentinel: &mut Sentinel, disk: Disk) {
    while sentinel.take_unsaved() {
        sentinel.saved(disk == Disk::Works);
    }
}

/// Runs a client command and returns its reply.
fn command(sentinel: &mut Sentinel, command: &str, now_ms: u64, disk: Disk) -> String {
    let mut args = OwnedArgs::default();
    command.split(' ').for_each(|word| args.push(word.as_bytes()));
    let mut out = Out::default();
    let answered =
        sentinel.command(&args.args(), now_ms, &mut Writer::new(&mut out, Proto::Resp2)).expect("a valid command");
    save(sentinel, disk);
    let is_saved = disk == Disk::Works;
    sentinel.finish_reply(answered, is_saved, &mut Writer::new(&mut out, Proto::Resp2)).expect("a reply");
    String::from_utf8(out.to_vec()).expect("text")
}

/// Returns a Sentinel that has requested both connections to the primary.
fn connecting_sentinel(more: &[&str]) -> Sentinel {
    let mut sentinel = Sentinel::new(1, 0);
    let lines = ["monitor group 10.0.0.1 6379 1"].iter().chain(more);
    let words = |line: &&str| line.split(' ').map(str::to_owned).collect();
    sentinel.load(&lines.map(words).collect::<Vec<_>>()).expect("valid directives");
    assert_eq!(opened(&mut sentinel, Event::Woken, 0)[..2], [ConnectionKind::Commands, ConnectionKind::Hellos]);
    sentinel
}

/// Handles an event and returns the connections that the Sentinel requests.
fn opened(sentinel: &mut Sentinel, event: Event<'_>, now_ms: u64) -> Vec<ConnectionKind> {
    sentinel.handle(event, now_ms);
    let line = |action| if let Action::Connect { line, .. } = action { Some(line) } else { None };
    sentinel.take_actions().into_iter().filter_map(line).collect()
}

fn connected(link: LinkId, line: ConnectionKind) -> Event<'static> {
    Event::Connected { link, line, own_ip: None, peer_ip: None }
}

/// Answers all pending requests on a link. Returns the first word of each command sent to the node.
fn answer(sentinel: &mut Sentinel, link: LinkId, info: &str, now_ms: u64) -> Vec<String> {
    let mut words = Vec::new();
    for asked in sentinel.links[&link].pending.clone() {
        let reply = match asked {
            Pending::Ping => Reply::Simple("PONG".to_owned()),
            Pending::Info { .. } => Reply::Bulk(info.as_bytes().to_vec()),
            Pending::Opinion { group, .. } => {
                let epoch = sentinel.groups[&group].failover.epoch as i64;
                Reply::Array(vec![Reply::Int(1), Reply::Bulk(OWN_ID.into()), Reply::Int(epoch)])
            }
            _ => Reply::Simple("OK".to_owned()),
        };
        sentinel.handle(Event::Replied { link, line: ConnectionKind::Commands, reply: &reply }, now_ms);
        save(sentinel, Disk::Works);
        for action in sentinel.take_actions() {
            if let Action::Send { link: to, bytes, .. } = action
                && to == link
            {
                words.extend(String::from_utf8_lossy(&bytes).lines().nth(2).map(str::to_owned));
            }
        }
    }
    words
}

#[test]
fn a_failing_connection_is_not_reopened_immediately() {
    let mut sentinel = connecting_sentinel(&[]);
    let lost = || Event::Lost { link: PRIMARY, line: ConnectionKind::Commands, refused: false };
    opened(&mut sentinel, connected(PRIMARY, ConnectionKind::Commands), 1);
    assert_eq!(opened(&mut sentinel, lost(), 1), []);
    assert_eq!(opened(&mut sentinel, Event::Woken, 100), [ConnectionKind::Commands]);
    opened(&mut sentinel, connected(PRIMARY, ConnectionKind::Commands), 101);
    answer(&mut sentinel, PRIMARY, "", 102);
    assert_eq!(opened(&mut sentinel, lost(), 200), [ConnectionKind::Commands]);
    // A connection that ends right after its first replies is not reopened immediately either.
    opened(&mut sentinel, connected(PRIMARY, ConnectionKind::Commands), 201);
    answer(&mut sentinel, PRIMARY, "", 202);
    assert_eq!(opened(&mut sentinel, lost(), 203), []);
}

#[test]
fn a_refused_subscribe_closes_the_connection() {
    let mut sentinel = connecting_sentinel(&[]);
    sentinel.handle(connected(PRIMARY, ConnectionKind::Hellos), 1);
    sentinel.take_actions();
    let reply = Reply::Error("NOAUTH Authentication required.".to_owned());
    for _ in 0..2 {
        assert_eq!(sentinel.links[&PRIMARY].hellos, State::Up { since_ms: 1 });
        sentinel.handle(Event::Replied { link: PRIMARY, line: ConnectionKind::Hellos, reply: &reply }, 2);
    }
    assert_eq!(sentinel.take_actions(), [Action::Close { link: PRIMARY, line: ConnectionKind::Hellos }]);
    assert_eq!(opened(&mut sentinel, Event::Woken, 1001), []);
    assert_eq!(opened(&mut sentinel, Event::Woken, 1002), [ConnectionKind::Hellos]);
}

#[test]
fn the_first_ping_uses_the_renamed_command() {
    let mut sentinel = connecting_sentinel(&["rename-command group PING ALIVE"]);
    sentinel.handle(connected(PRIMARY, ConnectionKind::Commands), 1);
    let actions = sentinel.take_actions();
    assert!(actions.contains(&send(PRIMARY, ConnectionKind::Commands, &["ALIVE"])), "{actions:?}");
    assert!(!actions.contains(&send(PRIMARY, ConnectionKind::Commands, &["PING"])));
}

/// All Sentinels notice a misconfigured node at about the same time, so it may be fixed before this one's turn.
#[test]
fn a_node_is_checked_again_before_it_is_reconfigured() {
    const PLACE: &str = "10.0.0.2:6379";
    for is_right_then in [false, true] {
        let mut sentinel = connecting_sentinel(&["known-replica group 10.0.0.2 6379"]);
        for link in [PRIMARY, REPLICA] {
            sentinel.handle(connected(link, ConnectionKind::Commands), 1);
        }
        let mut sent = Vec::new();
        for now_ms in (100..20_000).step_by(100) {
            sentinel.handle(Event::Woken, now_ms);
            answer(&mut sentinel, PRIMARY, "role:master\r\n", now_ms);
            let is_found = sentinel.groups["group"].replicas[PLACE].recheck_ms.is_some();
            let info = match is_found && is_right_then {
                true => "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\n",
                false => "role:master\r\n",
            };
            sent.extend(answer(&mut sentinel, REPLICA, info, now_ms));
        }
        assert_eq!(sent.iter().any(|word| word == "SLAVEOF"), !is_right_then, "{sent:?}");
    }
}

/// Requests a vote in an epoch. Returns the ID that received the vote.
fn vote(sentinel: &mut Sentinel, primary: &str, epoch: u64, candidate: &str, disk: Disk) -> String {
    let words = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR {primary} 6379 {epoch} {candidate}");
    command(sentinel, &words, 1, disk).lines().nth(3).expect("an ID").to_owned()
}

#[test]
fn a_vote_that_cannot_be_saved_is_not_given() {
    let mut sentinel = connecting_sentinel(&[]);
    assert_eq!(vote(&mut sentinel, "10.0.0.1", 7, "a", Disk::IsFull), "*");
    assert_eq!(vote(&mut sentinel, "10.0.0.1", 7, "b", Disk::Works), "b");
    assert_eq!(vote(&mut sentinel, "10.0.0.1", 7, "a", Disk::Works), "b");
    assert_eq!(vote(&mut sentinel, "10.0.0.1", 8, "a", Disk::IsFull), "*");
}

#[test]
fn a_sentinel_that_cannot_save_its_vote_does_not_stand_for_election() {
    let (id, other) = (format!("myid {OWN_ID}"), format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}"));
    let mut sentinel = connecting_sentinel(&[&id, "down-after-milliseconds group 100", &other]);
    sentinel.handle(connected(1, ConnectionKind::Commands), 1);
    for (disk, from_ms) in [(Disk::IsFull, 100), (Disk::Works, 6000)] {
        let mut stands = false;
        for now_ms in (from_ms..from_ms + 5900).step_by(100) {
            sentinel.handle(Event::Woken, now_ms);
            save(&mut sentinel, disk);
            let asks = |action: &Action| match action {
                Action::Send { bytes, .. } => {
                    let text = String::from_utf8_lossy(bytes);
                    text.contains("is-master-down-by-addr") && text.contains(OWN_ID)
                }
                _ => false,
            };
            stands |= sentinel.take_actions().iter().any(asks);
        }
        assert_eq!(stands, disk == Disk::Works, "{disk:?}");
    }
}

#[test]
fn the_election_of_one_group_takes_no_vote_from_another() {
    let mut sentinel = connecting_sentinel(&["monitor other 10.0.0.9 6379 1"]);
    assert_eq!(vote(&mut sentinel, "10.0.0.9", 12, "a", Disk::Works), "a");
    assert_eq!(vote(&mut sentinel, "10.0.0.1", 11, "b", Disk::Works), "b");
    assert_eq!(vote(&mut sentinel, "10.0.0.9", 11, "b", Disk::Works), "a");
}

#[test]
fn one_sentinel_can_lead_simultaneous_failovers_of_several_groups() {
    const SENTINEL: LinkId = 2;
    let id = format!("myid {OWN_ID}");
    let mut lines = vec![id.clone(), "monitor other 10.0.0.9 6379 1".to_owned()];
    for group in ["group", "other"] {
        lines.push(format!("down-after-milliseconds {group} 100"));
        lines.push(format!("known-sentinel {group} 10.0.1.1 26379 {OTHER_ID}"));
    }
    let mut sentinel = connecting_sentinel(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    sentinel.handle(connected(SENTINEL, ConnectionKind::Commands), 1);
    let mut now_ms = 1;
    while sentinel.groups.values().any(|group| group.failover.stage.is_none()) {
        now_ms += 10;
        sentinel.handle(Event::Woken, now_ms);
        save(&mut sentinel, Disk::Works);
    }
    sentinel.take_actions();
    answer(&mut sentinel, SENTINEL, "", now_ms);
    let led = sentinel.groups.values().filter(|group| group.failover.timeline.elected_ms > 0).count();
    assert_eq!(led, 2);
}

/// Asserts that every link has a user. An orphaned link would stay connected forever.
#[track_caller]
fn assert_links_are_used(sentinel: &mut Sentinel) {
    let of = |group: &mut Box<Group>| group.instances().map(|instance| instance.link).collect::<Vec<_>>();
    let mut used: Vec<LinkId> = sentinel.groups.values_mut().flat_map(of).collect();
    used.sort_unstable();
    assert_eq!(used, sentinel.links.keys().copied().collect::<Vec<_>>());
}

#[test]
fn an_old_primary_also_known_as_a_replica_is_listed_once() {
    let mut sentinel = connecting_sentinel(&["known-replica group 10.0.0.1 6379", "known-replica group 10.0.0.2 6379"]);
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},1,group,10.0.0.2,6379,1");
    command(&mut sentinel, &hello, 1, Disk::Works);
    assert_eq!(sentinel.groups["group"].replicas.keys().collect::<Vec<_>>(), ["10.0.0.1:6379"]);
    assert_links_are_used(&mut sentinel);
}

#[test]
fn a_node_with_two_addresses_is_listed_once() {
    let places = ["10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5"];
    let lines = places.map(|place| format!("known-replica group {place} 6379"));
    let mut sentinel = connecting_sentinel(&lines.each_ref().map(String::as_str));
    let id = |number: u8| format!("run_id:{number:040}\r\n");
    // The second and third addresses are the same node, and the fourth is the primary.
    for (link, number) in [(1, 1), (2, 2), (3, 2), (4, 0)] {
        sentinel.handle(connected(link, ConnectionKind::Commands), 1);
        answer(&mut sentinel, link, &(id(number) + "role:slave\r\n"), 2);
    }
    sentinel.handle(connected(PRIMARY, ConnectionKind::Commands), 3);
    let named = "role:master\r\nslave0:ip=10.0.0.3,port=6379,state=online\r\n";
    answer(&mut sentinel, PRIMARY, &(id(0) + named), 4);
    // A replica that is currently disconnected stays known.
    assert_eq!(sentinel.groups["group"].replicas.keys().collect::<Vec<_>>(), ["10.0.0.2:6379", "10.0.0.3:6379"]);
    assert_links_are_used(&mut sentinel);
}

/// The pings must be sent even if the only events are the wake-ups that the Sentinel requests.
#[test]
fn a_primary_is_pinged_several_times_before_it_can_be_down() {
    let mut sentinel = connecting_sentinel(&["down-after-milliseconds group 1000"]);
    for line in [ConnectionKind::Commands, ConnectionKind::Hellos] {
        sentinel.handle(connected(PRIMARY, line), 1);
    }
    let mut now_ms = 1;
    while now_ms < 30_000 {
        answer(&mut sentinel, PRIMARY, "role:master\r\n", now_ms);
        let pinged_ms = sentinel.links[&PRIMARY].pinged_ms.expect("it was pinged");
        assert!(now_ms - pinged_ms <= 125, "at {now_ms} ms the last ping is of {pinged_ms}");
        now_ms = sentinel.wakes_at();
        sentinel.handle(Event::Woken, now_ms);
    }
}

/// Returns the commands sent to an instance, one line each.
fn sent(sentinel: &mut Sentinel, to: LinkId) -> Vec<String> {
    let line = |action| match action {
        Action::Send { link, bytes, .. } if link == to => {
            Some(String::from_utf8_lossy(&bytes).lines().skip(2).step_by(2).collect::<Vec<_>>().join(" "))
        }
        _ => None,
    };
    sentinel.take_actions().into_iter().filter_map(line).collect()
}

#[test]
fn votes_are_asked_for_in_the_epoch_of_the_election() {
    let (id, other) = (format!("myid {OWN_ID}"), format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}"));
    let mut sentinel = connecting_sentinel(&[&id, "monitor other 10.0.0.9 6379 1", &other]);
    sentinel.handle(connected(2, ConnectionKind::Commands), 1);
    for group in ["group", "other"] {
        sentinel.with_group(group, Sentinel::start_failover);
    }
    save(&mut sentinel, Disk::Works);
    let sent = sent(&mut sentinel, 2);
    assert!(sent.contains(&format!("SENTINEL is-master-down-by-addr 10.0.0.1 6379 1 {OWN_ID}")), "{sent:?}");
}

/// Returns a Sentinel with reports from the primary and one replica. The Sentinel knows the replica by name, while the
/// primary lists it by IP address.
fn with_replica(more: &[&str]) -> Sentinel {
    let mut sentinel =
        connecting_sentinel(&[&["known-replica group cache-2 6379", "announce-ip 10.0.1.9"], more].concat());
    sentinel.handle(Event::Resolved { name: "cache-2", ip: [10, 0, 0, 2].into() }, 1);
    for (link, info) in [(PRIMARY, "role:master\r\nslave0:ip=10.0.0.2,port=6379\r\n"), (REPLICA, "role:slave\r\n")] {
        sentinel.handle(connected(link, ConnectionKind::Commands), 1);
        answer(&mut sentinel, link, info, 2);
    }
    sentinel
}

#[test]
fn a_process_that_returns_within_refused_after_is_not_down() {
    let mut sentinel = connecting_sentinel(&["refused-after-milliseconds group 1000"]);
    for now_ms in 1..2000 {
        sentinel.handle(Event::Woken, now_ms);
        for line in [ConnectionKind::Commands, ConnectionKind::Hellos] {
            if matches!(sentinel.links.get_mut(&PRIMARY).expect("a link").state(line), State::Connecting { .. }) {
                let refused = Event::Lost { link: PRIMARY, line, refused: true };
                sentinel.handle(if now_ms < 900 { refused } else { connected(PRIMARY, line) }, now_ms);
            }
        }
    }
    assert_eq!(sentinel.groups["group"].primary.last_down_ms, None);
}

#[test]
fn the_epoch_catches_up_with_a_sentinel_that_is_far_ahead() {
    let mut sentinel = connecting_sentinel(&[]);
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},{},group,10.0.0.1,6379,0", 3_u64 << 32);
    for known in [0, 0, 1] {
        command(&mut sentinel, &hello, 1, Disk::Works);
        assert_eq!(sentinel.groups["group"].sentinels.len(), known);
    }
}

#[test]
fn another_sentinel_id_at_this_sentinels_address_is_removed() {
    let mut sentinel =
        connecting_sentinel(&[&format!("myid {OWN_ID}"), &format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}")]);
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OWN_ID},0,group,10.0.0.1,6379,0");
    command(&mut sentinel, &hello, 1, Disk::Works);
    assert!(sentinel.groups["group"].sentinels.is_empty());
    assert_links_are_used(&mut sentinel);
}

#[test]
fn a_vote_for_an_invalid_id_is_ignored() {
    let mut sentinel = connecting_sentinel(&[&format!("known-sentinel group 10.0.1.1 26379 {OTHER_ID}")]);
    let reply = Reply::Array(vec![Reply::Int(1), Reply::Bulk("a\n+switch-master".into()), Reply::Int(1)]);
    sentinel.with_group("group", |sentinel, group| sentinel.on_opinion(group, OTHER_ID, None, &reply));
    assert_eq!(sentinel.groups["group"].sentinels[OTHER_ID].opinion.leader, None);
}

#[test]
fn replacing_a_replica_at_the_same_address_leaks_no_link() {
    let mut sentinel = connecting_sentinel(&[]);
    for (name, other) in [("cache-2", "cache-3"), ("cache-3", "cache-2")] {
        sentinel.names.learn(name, [10, 0, 0, 2].into());
        sentinel.names.learn(other, [10, 0, 0, 3].into());
        sentinel.with_group("group", |sentinel, group| sentinel.add_replica(group, Address::new(name, 6379)));
    }
    assert_links_are_used(&mut sentinel);
}

#[test]
fn a_save_that_has_failed_is_tried_again() {
    let mut sentinel = connecting_sentinel(&[]);
    sentinel.saved(false);
    let saves = (1..20).filter(|second| {
        sentinel.handle(Event::Woken, second * 1000);
        let is_unsaved = sentinel.unsaved;
        save(&mut sentinel, Disk::Works);
        is_unsaved
    });
    assert_eq!(saves.count(), 1);
}

#[test]
fn a_script_starts_immediately_on_its_triggering_event() {
    let mut sentinel = connecting_sentinel(&["notification-script group /bin/sh", "down-after-milliseconds group 100"]);
    sentinel.handle(Event::Lost { link: PRIMARY, line: ConnectionKind::Commands, refused: false }, 100);
    assert!(sentinel.take_actions().iter().any(|action| matches!(action, Action::RunScript { .. })));
}

#[test]
fn damaged_epochs_and_ids_are_refused() {
    let id = format!("myid {}", ",".repeat(40));
    for line in ["current-epoch 18446744073709551615", "leader-epoch group 7x", "config-epoch group -1", &id] {
        assert!(connecting_sentinel(&[]).load(&[line.split(' ').map(str::to_owned).collect()]).is_err(), "{line}");
    }
}

#[test]
fn no_instance_is_down_after_a_clock_jump() {
    let mut sentinel = connecting_sentinel(&[]);
    sentinel.handle(Event::Woken, 60_000);
    let info = sentinel.info();
    assert!(["sentinel_tilt:1", "sentinel_total_tilt:1", "status=ok"].iter().all(|part| info.contains(part)), "{info}");
}

#[test]
fn saved_state_loads_after_host_names_were_switched_off() {
    let mut sentinel =
        connecting_sentinel(&["resolve-hostnames yes", "monitor other cache-1 6379 1", &format!("myid {OWN_ID}")]);
    command(&mut sentinel, "SENTINEL CONFIG SET resolve-hostnames no", 1, Disk::Works);
    let words = |line: &String| line.split(' ').skip(1).map(str::to_owned).collect();
    assert_eq!(Sentinel::new(1, 0).load(&sentinel.directives().iter().map(words).collect::<Vec<_>>()), Ok(()));
}

/// A second failover, not yet announced to this Sentinel, may have promoted the old primary again.
#[test]
fn an_old_primary_is_not_demoted_on_reports_from_before_the_switch() {
    let mut sentinel = with_replica(&[]);
    let hello = format!("PUBLISH __sentinel__:hello 10.0.1.1,26379,{OTHER_ID},1,group,10.0.0.2,6379,1");
    command(&mut sentinel, &hello, 1500, Disk::Works);
    let demoted_ms = (1500..20_000).step_by(100).find(|now_ms| {
        sentinel.handle(Event::Woken, *now_ms);
        answer(&mut sentinel, REPLICA, "role:master\r\n", *now_ms);
        answer(&mut sentinel, PRIMARY, "role:master\r\n", *now_ms).iter().any(|word| word == "SLAVEOF")
    });
    assert!(demoted_ms >= Some(1500 + 8000), "{demoted_ms:?}");
}

#[test]
fn no_node_is_pointed_at_a_disconnected_primary() {
    let mut sentinel = with_replica(&[]);
    for now_ms in (100..20_000).step_by(100) {
        sentinel.handle(Event::Woken, now_ms);
        answer(&mut sentinel, PRIMARY, "role:master\r\n", now_ms);
        if now_ms == 5000 {
            sentinel.handle(Event::Lost { link: PRIMARY, line: ConnectionKind::Commands, refused: false }, now_ms);
        }
        let commands = answer(&mut sentinel, REPLICA, "role:master\r\n", now_ms);
        assert!(!commands.iter().any(|word| word == "SLAVEOF"), "at {now_ms} ms");
    }
}

#[test]
fn a_primary_that_follows_a_dead_node_is_promoted_if_no_replica_can_be() {
    let (dead, unknown) = ("10.0.9.1", "10.0.9.2");
    for (host, link, priority, promotes) in
        [(dead, "down", 100, true), (dead, "up", 100, false), (dead, "down", 0, false), (unknown, "down", 100, false)]
    {
        let mut sentinel =
            connecting_sentinel(&["down-after-milliseconds group 1000", &format!("known-replica group {dead} 6379")]);
        sentinel.handle(connected(PRIMARY, ConnectionKind::Commands), 1);
        let info = format!(
            "role:slave\r\nmaster_host:{host}\r\nmaster_port:6379\r\nmaster_link_status:{link}\r\nslave_priority:{priority}\r\n"
        );
        let is_promoted = (100..30_000).step_by(100).any(|now_ms| {
            sentinel.handle(Event::Woken, now_ms);
            answer(&mut sentinel, PRIMARY, &info, now_ms).iter().any(|word| word == "SLAVEOF")
        });
        assert_eq!((is_promoted, sentinel.groups["group"].config_epoch), (promotes, u64::from(promotes)), "{info}");
    }
}

/// Returns a Sentinel whose links `REPLICA` and `REPLICA + 1` lead to cache-2 and cache-3. The last known address of
/// cache-2 is the one that cache-3 has.
fn with_inherited_address() -> Sentinel {
    let mut sentinel = connecting_sentinel(&[
        "resolve-hostnames yes",
        "announce-hostnames yes",
        "known-replica group cache-2 6379",
        "known-replica group cache-3 6379",
    ]);
    for name in ["cache-2", "cache-3"] {
        sentinel.handle(Event::Resolved { name, ip: [10, 0, 0, 2].into() }, 1);
    }
    sentinel
}

#[test]
fn a_last_known_address_is_dropped_when_another_name_resolves_to_it() {
    let mut sentinel = with_inherited_address();
    sentinel.handle(Event::Lost { link: REPLICA, line: ConnectionKind::Commands, refused: false }, 1);
    sentinel.handle(Event::Woken, 200);
    sentinel.handle(connected(REPLICA, ConnectionKind::Commands), 201);
    sentinel.handle(Event::Woken, 300);
    assert!(sentinel.links[&REPLICA].is_up());
    sentinel.handle(connected(REPLICA + 1, ConnectionKind::Commands), 301);
    sentinel.handle(Event::Woken, 400);
    assert!(!sentinel.links[&REPLICA].is_up() && sentinel.links[&(REPLICA + 1)].is_up());
    assert_eq!(sentinel.names.ip("cache-2"), None);
}

#[test]
fn two_replicas_at_one_address_are_looked_up_again() {
    let mut sentinel = with_inherited_address();
    for link in [PRIMARY, REPLICA, REPLICA + 1] {
        sentinel.handle(connected(link, ConnectionKind::Commands), 1);
    }
    answer(&mut sentinel, PRIMARY, "role:master\r\nslave0:ip=cache-2,port=6379\r\nslave1:ip=cache-3,port=6379\r\n", 2);
    // Both links reconnect, because either DNS answer may be the outdated one.
    assert!(!sentinel.links[&REPLICA].is_up() && !sentinel.links[&(REPLICA + 1)].is_up());
}

#[test]
fn lookups_of_colliding_names_back_off() {
    let mut sentinel = with_inherited_address();
    let named = ["cache-2", "cache-3"].map(|name| Address::new(name, 6379));
    let looks_up = |_: &u32| {
        named.iter().for_each(|address| sentinel.names.learn(&address.host, [10, 0, 0, 2].into()));
        sentinel.with_group("group", |sentinel, group| sentinel.recheck_shared_addresses(group, &named));
        sentinel.names.is_unknown("cache-2")
    };
    assert_eq!((1..20).filter(looks_up).collect::<Vec<_>>(), [1, 2, 4, 8, 16]);
}
