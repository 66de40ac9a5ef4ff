//! JSON documents in a group.

use super::{crash_primary, start};
use crate::common::json::Generator;
use crate::common::seed;

#[test]
fn documents_survive_a_failover_and_reach_the_restarted_member() {
    let mut group = start(&[("enable-debug-command", "yes")]);
    let (mut conn, mut generator) = (group[group.settle()].conn(), Generator::new(seed(), "doc"));
    generator.fill(&mut conn);
    generator.run_writes(&mut conn, 40);
    let digest = conn.ok("DEBUG DIGEST");
    let primary = crash_primary(&mut group);
    let mut conn = group[primary].conn();
    assert_eq!(conn.ok("DEBUG DIGEST"), digest);

    generator.run_writes(&mut conn, 20);
    assert_eq!(conn.ok("WAIT 2 20000").int(), 2);
    for member in group.others(primary) {
        assert_eq!(group[member].conn().ok("DEBUG DIGEST"), conn.ok("DEBUG DIGEST"));
    }
}
