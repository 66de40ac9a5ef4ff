//! A group whose members have an SSD tier.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use super::start;
use super::verify::assert_equal;
use crate::common::wait_until;

#[test]
fn a_primary_that_has_lost_a_value_hands_over_and_gets_it_again() {
    let group = start(&[("tier-dir", "."), ("tier-size", "80mb"), ("maxmemory", "8mb")]);
    let damaged = &group[group.settle()];
    damaged.conn().ok("DEBUG POPULATE 5000 key 4000");
    let digest = assert_equal(&group);
    let file = OpenOptions::new().write(true).open(damaged.dir().join("basalt.tier")).unwrap();
    file.write_all_at(b"damage", 100).and_then(|()| file.sync_all()).unwrap();
    assert!(damaged.conn().cmd("DEBUG DIGEST").text().starts_with("IOERR"));
    wait_until("it syncs again", || damaged.log().contains("The tier has lost values"));
    assert_ne!(group[group.settle()].address, damaged.address);
    assert_eq!(assert_equal(&group), digest);
}
