//! Tests of a cluster whose shards are groups.

mod losses;
mod monitoring;
mod scene;
mod transfers;
