//! Tests of a cluster whose shards are groups.

mod transfers;
