//! Moves of slots between groups.

use crate::common::wait_until;
use crate::support::Cluster;

#[test]
fn moved_keys_are_on_all_members_of_the_target_and_survive_its_primary() {
    let mut cluster = Cluster::start(2, &[]);
    let mut router = cluster.router();
    (0..100).for_each(|number| assert_eq!(router.run(&["INCR", &format!("k{number}")]).unwrap().int(), 1));
    cluster.move_slots(0, 1, cluster.share(0));
    for member in 0..3 {
        let sizes = || [0, 1].map(|group| cluster[group][member].conn().cmd("DBSIZE").int());
        wait_until("only the target has the keys", || sizes() == [0, 100]);
    }
    let old = cluster[1].primary();
    cluster[1][old].kill();
    cluster.settle();
    let mut router = cluster.router();
    (0..100).for_each(|number| assert_eq!(router.run(&["INCR", &format!("k{number}")]).unwrap().int(), 2));
}
