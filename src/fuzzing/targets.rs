//! The table of targets. Add an entry point at the end of its list, because saved inputs select it by its index.

use super::{Target, acl, append_only, commands, languages, links, requests, snapshots, values};
use crate::cluster::groups::simulator::fuzz_entries as groups;
use crate::cluster::simulator::fuzz_entries as cluster;
use crate::config::fuzz_entries as config;
use crate::group::catalog::fuzz_entries as catalog;
use crate::group::simulator::fuzz_entries as group;
use crate::sentinel::fuzz_entries as sentinel;

pub const COMMANDS: Target = Target {
    entries: &[commands::SESSION, requests::REQUESTS, commands::HYPERLOGLOG, commands::BLOOM_CHUNKS],
    sources: "resp/parser/ commands/ types/ keyspace/entry/ base/slab/",
    words: commands::tokens,
};

pub const DUMP: Target = Target {
    entries: &[values::PAYLOAD, values::PACKED, values::LZF],
    sources: "rdb/packed_read/ rdb/stream/ rdb/module/ rdb/",
    words: Vec::new,
};

pub const SNAPSHOTS: Target = Target {
    entries: &[snapshots::FILE, snapshots::RECORDS, snapshots::FRAMES],
    sources: "rdb/reader/ rdb/frame/ rdb/pieces/ rdb/ persistence/check/",
    words: Vec::new,
};

pub const REPLICATION: Target = Target {
    entries: &[
        append_only::COMMANDS,
        append_only::FOLDER,
        append_only::MANIFEST,
        links::FRAMES,
        links::HANDSHAKE,
        requests::REPLIES,
    ],
    sources: "persistence/ control/replication/frames/ control/replication/replica/ resp/reply.rs resp/framing.rs",
    words: Vec::new,
};

pub const CLUSTER: Target = Target {
    entries: &[cluster::PACKET, cluster::BUS, cluster::NODES_FILE, sentinel::TEXTS, sentinel::SESSION],
    sources: "cluster/wire/ cluster/nodes_conf.rs cluster/ sentinel/hello.rs sentinel/info.rs sentinel/",
    words: Vec::new,
};

pub const GROUP: Target = Target {
    entries: &[
        group::MESSAGES,
        group::STATE_FILE,
        group::BOUNDS_FILE,
        catalog::NOTES,
        catalog::FILE,
        groups::GOSSIP,
        groups::ROUTES_FILE,
        crate::control::fuzz_entries::GROUP_LINES,
    ],
    sources: "group/wire.rs group/catalog/ group/ cluster/groups/",
    words: Vec::new,
};

pub const SETTINGS: Target = Target {
    entries: &[config::FILE, config::SET, acl::RULES, acl::FILE, crate::admin::backup::fuzz_entries::MANIFEST],
    sources: "config/ acl/ admin/backup/manifest.rs",
    words: commands::names,
};

pub const LANGUAGES: Target = Target {
    entries: &[languages::JSON_PATH, languages::LUA_LIBRARIES, languages::SCRIPT, languages::GLOB],
    sources: "types/json/path/ types/json/ script/libs/ script/stdlib/ script/ types/glob.rs",
    words: Vec::new,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzzing::input::{Folder, root};

    #[test]
    fn every_entry_point_accepts_its_seeds() {
        let targets = [COMMANDS, DUMP, SNAPSHOTS, REPLICATION, CLUSTER, GROUP, SETTINGS, LANGUAGES];
        assert_eq!(root().join("tests/fuzz/targets").read_dir().unwrap().count(), targets.len());
        for target in targets {
            target.prepare(&Folder::new().0).unwrap();
            assert_eq!(target.sources.split(' ').find(|path| !root().join("src").join(path).exists()), None);
        }
    }
}
