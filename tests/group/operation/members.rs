//! GROUP ADD, REMOVE and REPLACE, while clients write.

use super::writers::Writers;
use super::{assert_refused, on_primary, start, wait_for_problem};
use crate::common::free_port;
use basalt::control::group::MAX_MEMBERS;

#[test]
fn a_group_grows_to_five_and_shrinks_to_three() {
    let mut group = start(&[]);
    let added = [group.add_member(), group.add_member()];
    let writers = Writers::on(&group);
    for member in added {
        group[member].start();
        wait_for_problem(&group[member], &format!("GROUP ADD {}", group[member].address));
        group[1].conn().ok(&format!("GROUP ADD {}", group[member].address));
    }
    let primary = group.settle();
    for leaving in [primary, group.others(primary)[1]] {
        let asked = group.others(leaving).into_iter().find(|member| *member != group.primary()).unwrap();
        group[asked].conn().ok(&format!("GROUP REMOVE {}", group[leaving].address));
        group.retire(leaving);
        group.settle();
        group.wait_for_field(leaving, "group_state", "removed");
        assert_refused(&group[leaving], "GET key", "NOQUORUM");
        writers.wait_for_progress();
    }
    writers.assert_nothing_lost(&group);
}

#[test]
fn the_primary_is_replaced_and_later_added_again() {
    let mut group = start(&[]);
    let (old, new) = (group.primary(), group.add_member());
    let writers = Writers::on(&group);
    let [old_address, new_address] = [old, new].map(|member| group[member].address.clone());
    group[group.others(old)[0]].conn().ok(&format!("GROUP REPLACE {old_address} {new_address}"));
    // The old member keeps its vote until the new one has caught up.
    writers.wait_for_progress();
    assert_eq!(group[old].info().number("group_voters_up"), 3);
    group[new].start();
    group.retire(old);
    group.settle();
    group.wait_for_field(old, "group_state", "removed");

    on_primary(&group, &format!("GROUP ADD {old_address}"));
    group.wait_for_field(old, "group_voters_up", "4");
    group.wait_for_field(old, "group_caught_up", "1");
    writers.assert_nothing_lost(&group);
}

#[test]
fn changes_that_make_no_sense_are_refused() {
    let mut group = start(&[]);
    let primary = group.primary();
    let [dead, alive] = group.others(primary)[..] else { panic!("two replicas") };
    let unused = || format!("127.0.0.1:{}", free_port());
    assert_refused(&group[alive], "GROUP ADD nowhere", "HOST:PORT");
    assert_refused(&group[alive], &format!("GROUP ADD {}", group[dead].address), "already a member");
    assert_refused(&group[alive], &format!("GROUP REMOVE {}", unused()), "is not a member");
    for _ in 3..MAX_MEMBERS {
        group[alive].conn().ok(&format!("GROUP ADD {}", unused()));
    }
    assert_refused(&group[alive], &format!("GROUP ADD {}", unused()), "at most");
    // Members that have not caught up do not count.
    group[dead].kill();
    on_primary(&group, "SET key 1");
    group[alive].kill();
    group.wait_for_field(primary, "group_state", "no-quorum");
    assert_refused(&group[primary], &format!("GROUP REMOVE {}", group[dead].address), "NOQUORUM");
}
