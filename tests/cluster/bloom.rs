//! Bloom filters in a slot migration.

use crate::cluster::migration::{await_state, begin_and_hold, digest};
use crate::cluster::support::Cluster;
use crate::common::bloom::{create_large, write_randomly};
use crate::common::{Kind, Rng, seed};

const KEYS: [&str; 3] = ["{b}1", "{b}2", "{b}3"];

#[test]
fn filters_migrate_with_their_bits_and_expiries() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[], &[]);
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    target.set("bf-initial-size", "7");
    let (mut conn, mut rng) = (source.conn(), Rng::new(seed()));
    create_large(&mut conn, "{b}large");
    conn.ok("PEXPIREAT {b}large 4000000000000");
    conn.ok("BF.RESERVE {b}empty 0.01 1000000");
    write_randomly(&mut conn, &mut rng, &KEYS, 100);
    begin_and_hold(&cluster);
    conn.ok("BF.ADD {b}large later");
    conn.ok("BF.ADD {b}new later");
    write_randomly(&mut conn, &mut rng, &KEYS, 100);
    let expected = digest(source);
    conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(source, "success");
    assert_eq!(digest(target), expected);
    assert_eq!(target.conn().ok("PEXPIRETIME {b}large").int(), 4_000_000_000_000);
}
