//! Bloom filters on a replica whose `bf-*` settings differ from its primary's.

use crate::common::bloom::{contents, create_large, write_randomly};
use crate::common::{Kind, Node, Rng, seed};
use crate::replication::support::wait_synced;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[test]
fn a_replica_has_the_same_filters() {
    let primary = Node::start(Kind::Basalt(2), &[("bf-initial-size", "5")]);
    let replica = Node::start(Kind::Basalt(3), &[("bf-error-rate", "0.2"), ("bf-expansion-factor", "0")]);
    let (mut conn, mut rng) = (primary.conn(), Rng::new(seed()));
    create_large(&mut conn, "large");
    write_randomly(&mut conn, &mut rng, &KEYS, 200);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);

    write_randomly(&mut conn, &mut rng, &KEYS, 500);
    for line in ["COPY large copy", "MULTI", "BF.ADD copy x", "BF.ADD in-block x", "EXEC", "RENAME copy renamed"] {
        conn.ok(line);
    }
    conn.ok("EVAL return{redis.call('BF.ADD',KEYS[1],'y'),redis.call('BF.MADD',KEYS[2],'y')} 2 large in-script");
    wait_synced(&primary, &[&replica]);
    assert_eq!(primary.info().number("sync_full"), 1);
    for key in ["large", "renamed", "in-block", "in-script"] {
        assert!(contents(&mut replica.conn(), key) == contents(&mut conn, key), "{key}");
    }
    assert_ne!(conn.ok("DEBUG DIGEST-VALUE large"), conn.ok("DEBUG DIGEST-VALUE renamed"));
}
