//! Checks that this build loads the JSON documents and Bloom filters that a released node saved.

use std::fs;

use crate::common::{Launch, info_number, wait_until};
use crate::upgrade::{assert_recorded_replies, sample};

for_each_version!(documents_and_filters_open_whole);

fn documents_and_filters_open_whole(version: &str) {
    for shards in ["1", "3"] {
        let launch = Launch::basalt().args(&["--shards", shards, "--enable-debug-command", "yes"]);
        fs::copy(sample(version, "modules.rdb"), launch.dir().join("dump.rdb")).unwrap();
        let server = launch.start();
        wait_until("the data is loaded", || info_number(&mut server.conn(), "loading") == 0);
        assert_recorded_replies(&server, version, "modules.json");
    }
}
