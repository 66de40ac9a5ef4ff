//! `pin yes` on hosts whose `/sys` is made up.

use std::fs;

use crate::common::server::TempDir;
use crate::common::{Server, skip};
use crate::server::hosts::start_with_mount;

fn cpu_of_shard(server: &Server, shard: usize) -> Option<usize> {
    fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten().find_map(|task| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        field("Name:").filter(|name| name.starts_with(&format!("basalt-{shard}")))?;
        field("Cpus_allowed_list:")?.parse().ok()
    })
}

#[test]
fn shards_follow_the_topology_or_else_the_numbers_of_the_cpus() {
    let [low, high, ..] = basalt::runtime::available_cpus()[..] else { return skip("this needs two CPUs") };
    let (system, both) = (TempDir::new(), format!("{low},{high}"));
    let write = |name: &str, text: &str| {
        let path = system.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let check = |expected: [usize; 2], case: &str| {
        let args = ["--pin", "yes", "--shards", "1", "--server-cpulist", &both];
        let Some(server) = start_with_mount(&system, "/sys/devices/system", &args) else { return };
        server.conn().ok("CONFIG SET shards 2");
        assert_eq!([0, 1].map(|shard| cpu_of_shard(&server, shard)), expected.map(Some), "{case}");
    };
    check([low, high], "an empty folder");

    write("cpu/online", &format!("{both}\n"));
    write("node/online", "0-1\n");
    for (node, cpu) in [high, low].into_iter().enumerate() {
        write(&format!("node/node{node}/cpulist"), &format!("{cpu}\n"));
        write(&format!("cpu/cpu{cpu}/cache/index0/level"), "1\n");
        for file in [
            "topology/physical_package_id",
            "topology/core_id",
            "topology/core_cpus_list",
            "cache/index0/shared_cpu_list",
        ] {
            write(&format!("cpu/cpu{cpu}/{file}"), &format!("{cpu}\n"));
        }
    }
    check([high, low], "the higher CPU is on the first node");

    for (file, text) in [("cache/index0/shared_cpu_list", ""), ("topology/physical_package_id", "-1\n")] {
        write(&format!("cpu/cpu{low}/{file}"), text);
        check([low, high], file);
        write(&format!("cpu/cpu{low}/{file}"), &format!("{low}\n"));
    }
}
