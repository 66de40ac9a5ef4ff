//! Fixed schedules of faults after which a group must make progress by itself.

use crate::common::wait_until;
use crate::group::support::Group;

#[test]
fn an_interrupted_hand_over_is_tried_again() {
    let group = Group::start_proxied(3, &[("group-timeout", "60000")]);
    let old = group.settle();
    // An uncommitted write keeps the hand-over from finishing.
    group.isolate(old);
    let mut writer = group[old].conn();
    writer.send(&["SET", "key", "value"]).unwrap();
    wait_until("the write has run", || group[old].info().number("group_commit_lag_bytes") > 0);
    group[old].conn().send(&["CONFIG", "SET", "replica-priority", "0"]).unwrap();
    wait_until("the hand-over begins", || group[old].log().contains("which is preferred"));
    group[old].conn().send(&["CONFIG", "SET", "group-timeout", "300"]).unwrap();
    wait_until("the hand-over ends", || group[old].log().contains("called off"));

    group.network().heal();
    group.primary_among(&group.others(old));
}
