//! Upgrades from released versions: their files open whole, and their nodes replicate with this one.
//!
//! | folder | format version | written by commit |
//! |---|---|---|
//! | `v1` | 1 | 87393bf |
//! | `v1-group` | 1 of `group.state` | the one that added the folder |
//! | `v1-modules` | 1, with JSON documents and Bloom filters | the one that added the folder |
//!
//! `record.py` writes such a folder. Its JSON files hold commands with the replies of the build that wrote the samples.
//! `released.sh` builds the released commit and runs the tests that need its binary.

#[path = "../common/mod.rs"]
mod common;
#[path = "../differential/families/mod.rs"]
#[allow(dead_code)] // only partly used
mod families;
#[path = "../differential/generator.rs"]
#[allow(dead_code)]
mod generator;
#[path = "../replication/support/mod.rs"]
mod support;

mod files;
mod group;
mod library_paths;
mod modules;
mod replication;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use common::{Reply, Server};

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade/v1").join(name)
}

/// Asserts that the server gives the replies that are recorded in the JSON file `name`.
#[track_caller]
fn assert_recorded_replies(server: &Server, name: &str) {
    let recorded: Vec<(String, Value)> = serde_json::from_slice(&fs::read(sample(name)).unwrap()).unwrap();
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
