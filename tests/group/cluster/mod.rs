//! Tests of a cluster whose shards are groups.

mod losses;
mod scene;
mod transfers;
