//! Tests of a cluster whose shards are groups.

mod behaviour;
mod deployed;
mod links;
mod losses;
mod monitoring;
mod scene;
mod tools;
mod transfers;
