//! The families that Redis 7.0 cannot answer, each with the peer that can. `tests/peers.sh` runs them.
//!
//! A family's rules are in `families/`, where the replication suite finds them too. Each family runs with one shard in
//! RESP2 and with two shards in RESP3. Values are compared by reading them, because the peers' digests differ.

mod bloom;
mod events;
mod json;

use crate::common::Kind;
use crate::differential::families;
use crate::differential::runner::{Setup, run_with};

macro_rules! peer_tests {
    ($($name:ident: $peer:expr, $family:expr;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
            fn one_shard() {
                run_with(&$family, Setup { peer: $peer, shards: 1, resp3: false });
            }

            #[test]
            #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
            fn two_shards_in_resp3() {
                run_with(&$family, Setup { peer: $peer, shards: 2, resp3: true });
            }
        }
    )*};
}

peer_tests! {
    aggregate: Kind::Redis8, families::aggregate::FAMILY;
    field_expiry_of_redis: Kind::Redis8, families::field_expiry::OF_REDIS;
    field_expiry_of_valkey: Kind::Valkey, families::field_expiry::OF_VALKEY;
    import: Kind::Valkey, families::import::FAMILY;
    polygon: Kind::Valkey, families::polygon::FAMILY;
    newer_stream_of_redis: Kind::Redis8, families::newer_stream::FAMILY;
}
