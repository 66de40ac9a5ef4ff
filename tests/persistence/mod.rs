//! Persistence tests: what a node writes and recovers after a clean shutdown, a kill at any moment or a disk failure,
//! and from Redis's files.

mod backup;
mod backup_pairs;
mod bloom;
mod checkers;
mod checksums;
mod consumers;
mod crash;
mod durability;
mod exchange;
mod faults;
mod files;
mod functions;
mod info;
mod json;
mod loading;
mod overlapping;
mod restart;
mod unloadable;

use crate::common::{Node, Reply, wait_until};

/// Waits until a node that was started again serves its data.
#[track_caller]
fn wait_loaded(node: &Node) {
    wait_until("the data are there", || {
        node.try_conn().is_ok_and(|mut conn| match conn.cmd("EXISTS key") {
            Reply::Error(error) => {
                assert!(error.starts_with(b"LOADING"), "{}", String::from_utf8_lossy(&error));
                false
            }
            _ => true,
        })
    });
}
