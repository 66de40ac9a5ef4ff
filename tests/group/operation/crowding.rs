//! Members keep and open their links while clients are paused, killed, or too many.

use super::access::start_with_tls;
use super::start;
use crate::common::node::Info;
use crate::common::server::TempDir;
use crate::common::{Conn, wait_until};
use crate::group::support::Group;
use basalt::shard::limits::RESERVED_CONNECTIONS;

const PASSWORDS: [(&str, &str); 2] = [("requirepass", "pw"), ("masterauth", "pw")];
const FULL: &str = "ERR max number of clients reached";

/// Runs `line` on two members, and restarts the third. It must rejoin, and then follow or lead after a failover.
fn assert_links_open_after(mut group: Group, line: &str) {
    let primary = group.settle();
    let [restarted, other] = group.others(primary)[..] else { panic!("two replicas") };
    let mut admins = [primary, other].map(|member| group[member].conn());
    admins[0].ok("SET key 1");
    admins.iter_mut().for_each(|admin| _ = admin.ok(line));
    group[restarted].kill();
    group[restarted].start();
    let wait_for = |group: &Group, voters_up: i64| {
        let serves = |info: Info| {
            (info.number("group_voters_up"), info.number("group_caught_up")) == (voters_up, 1)
                && info.text("group_state") == "ok"
                && (info.text("group_primary") == group[primary].address) == (voters_up == 3)
        };
        wait_until(&format!("{voters_up} members serve"), || group[restarted].try_info().is_ok_and(serves));
    };
    wait_for(&group, 3);
    group[primary].kill();
    wait_for(&group, 2);
    wait_until("the key can be read", || group[restarted].conn().cmd("GET key").text() == "1");
}

#[test]
fn paused_members_take_new_links_and_fail_over() {
    assert_links_open_after(start(&PASSWORDS), "CLIENT PAUSE 600000 ALL");
    assert_links_open_after(start(&[]), "CLIENT PAUSE 600000 WRITE");
}

#[test]
fn full_members_take_new_links_and_fail_over() {
    assert_links_open_after(start(&[PASSWORDS[0], PASSWORDS[1], ("shards", "2")]), "CONFIG SET maxclients 1");
    let folder = TempDir::new();
    assert_links_open_after(start_with_tls(folder.path()), "CONFIG SET maxclients 1");
}

#[test]
fn clients_gain_nothing_from_the_reserve_and_cannot_fill_it() {
    let group = start(&[]);
    let member = &group[group.primary()];
    let mut admin = member.conn();
    admin.ok("CONFIG SET maxclients 1");
    for line in ["PING", "AUTH pw", "SET key 1", "PSYNC ? -1", "RESET", "NONSENSE"] {
        let mut conn = Conn::open(member.port);
        assert_eq!(conn.cmd(line).text(), FULL, "{line}");
        assert!(conn.closed());
    }
    let mut silent: Vec<Conn> = (0..2 * RESERVED_CONNECTIONS).map(|_| Conn::open(member.port)).collect();
    Conn::open(member.port).ok(&format!("REPLCONF group-link g to {}", member.address));
    assert!(admin.ok("CLIENT LIST TYPE normal").text().lines().count() < 2 * RESERVED_CONNECTIONS);
    silent.iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap().text(), FULL));
    assert!(Info::from(&mut admin).unwrap().number("rejected_connections") >= 6 + silent.len() as i64);
    admin.ok("CONFIG SET maxclients 10");
    group.settle();
}

#[test]
fn killed_and_idle_connections_cause_no_failover() {
    let group = start(&[]);
    let primary = group.settle();
    let epoch = group[primary].info().number("group_epoch");
    for member in group.current() {
        for filter in ["TYPE normal", "TYPE replica", "TYPE master", "USER default"] {
            group[member].conn().ok(&format!("CLIENT KILL {filter}"));
        }
    }
    group.set_on_all("timeout", "1");
    assert!(group[primary].conn().closed());
    group.set_on_all("timeout", "0");
    group[primary].conn().ok("SET key 1");
    assert_eq!(group[group.settle()].info().number("group_epoch"), epoch);
}
