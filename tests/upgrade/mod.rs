//! Upgrades from released versions: their files open whole, and their nodes replicate with this one.
//!
//! | folder | format version | written by commit |
//! |---|---|---|
//! | `v1` | 1 | 87393bf |
//! | `v1-group` | 1 of `group.state` | the one that added the folder |
//! | `v1-modules` | 1, with JSON documents and Bloom filters | the one that added the folder |
//! | `v2` | 2 | 7163354 |
//! | `v3` | 3, only the files that differ from 2 | the one that added the folder |
//! | `v4` | 4, only the framed link, with a string in pieces | the one that added the folder |
//! | `v5` | 5, only `group.state` and `group.routes` in a cluster of groups | the one that added the folder |
//! | `v6` | 6, only the users' version and stamps, and a repair in the append-only file | the one that added the folder |
//! | `v7` | 7, only the records that are appended to a group's users and scripts | the one that added the folder |
//!
//! `record.py` writes such a folder. Its JSON files hold commands with the replies of the build that wrote the samples.
//! `released.sh` builds the released commits and runs the tests that need their binaries.

/// Makes each function a test for each format version. The function gets the name of the version's folder.
macro_rules! for_each_version {
    ($($test:ident),+) => {
        for_each_version!(v1: $($test),+);
        for_each_version!(v2: $($test),+);
    };
    ($version:ident: $($test:ident),+) => {
        mod $version {
            $(#[test]
            fn $test() {
                super::$test(stringify!($version));
            })+
        }
    };
}

mod catalog;
mod files;
mod group;
mod group_cluster;
mod library_paths;
mod modules;
mod proofs;
mod replication;
mod rolling;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;

use crate::common::server::TempDir;
use crate::common::{Launch, Reply, Server};

fn sample(version: &str, name: &str) -> PathBuf {
    let path = |suffix| Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/upgrade/{version}{suffix}/{name}"));
    ["", "-group", "-modules"].map(path).into_iter().find(|path| path.exists()).expect("the sample exists")
}

fn released() -> Launch {
    Launch::of(released_binary())
}

/// Starts a node from the `node.conf` and the data in its folder.
fn start_in(launch: Launch, folder: &Arc<TempDir>, port: u16) -> Server {
    launch.port(port).again(folder, &folder.path().join("node.conf")).start()
}

fn released_binary() -> PathBuf {
    std::env::var_os("BASALT_RELEASED").expect("BASALT_RELEASED names the released binary").into()
}

/// Asserts that the server gives the replies that are recorded in the JSON file `name`.
#[track_caller]
fn assert_recorded_replies(server: &Server, version: &str, name: &str) {
    let recorded: Vec<(String, Value)> = serde_json::from_slice(&fs::read(sample(version, name)).unwrap()).unwrap();
    assert!(!recorded.is_empty());
    let mut conn = server.conn();
    for (command, expected) in recorded {
        assert_eq!(as_json(&conn.cmd(&command)), expected, "{command}");
    }
}

fn as_json(reply: &Reply) -> Value {
    match reply {
        Reply::Int(number) => Value::from(*number),
        Reply::Array(items) => items.iter().map(as_json).collect(),
        text => Value::from(text.text()),
    }
}
