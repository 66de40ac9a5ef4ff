//! Format version 3: the checksums in the append-only file, `group.bounds`, the serial number in `group.state`, and
//! the files of a group's users and scripts. Versions 6 and 7 add to those files.

use std::fs;
use std::path::Path;

use crate::common::{Launch, Server, free_port, wait_until};
use crate::upgrade::group::with_addresses;
use crate::upgrade::{released, sample};

/// Starts the recorded member `number`, after `edit` has changed the text of its increment.
fn start_member(number: usize, ports: [u16; 3], edit: fn(String) -> String) -> Server {
    let (from, addresses) = (sample("v3", &format!("member-{number}")), ports.map(|port| format!("127.0.0.1:{port}")));
    let launch = Launch::basalt().port(ports[number]).args(&["--appendonly", "yes", "--appendfsync", "always"]);
    let state = with_addresses(&fs::read_to_string(from.join("group.state")).unwrap(), &addresses);
    fs::write(launch.dir().join("group.state"), state).unwrap();
    fs::copy(from.join("group.bounds"), launch.dir().join("group.bounds")).unwrap();
    fs::create_dir(launch.dir().join("appendonlydir")).unwrap();
    for entry in fs::read_dir(from.join("appendonlydir")).unwrap().map(Result::unwrap) {
        let path = launch.dir().join("appendonlydir").join(entry.file_name());
        fs::copy(entry.path(), &path).unwrap();
        if path.extension().is_some_and(|extension| extension == "aof") {
            fs::write(&path, edit(fs::read_to_string(&path).unwrap())).unwrap();
        }
    }
    launch.args(&["--group-sentinel-port", "0", "--group", "cache"]).args(&addresses).start()
}

#[test]
fn a_killed_group_resumes_and_its_recorded_proofs_expose_damage() {
    let ports = [free_port(), free_port(), free_port()];
    let mut flipped = start_member(2, ports, |text| text.replace("acknowledged", "Acknowledged"));
    assert!(flipped.log().contains("do not match their checksum"), "{}", flipped.log());
    flipped.stop();
    let cut = start_member(2, ports, |text| text[..text.find("acknowledged").unwrap()].to_owned());
    wait_until("the member misses the end", || cut.log().contains("but had reached offset"));
    let whole = [0, 1].map(|number| start_member(number, ports, |text| text));
    for member in whole.iter().chain([&cut]) {
        wait_until("the member has the write", || member.conn().cmd("GET key").text_or_nil() == "acknowledged");
    }
}

#[test]
fn a_member_starts_with_its_recorded_users_logins_and_scripts() {
    assert_catalog_opens(&sample("v3", "catalog"), "no");
    assert_catalog_opens(&sample("v6", "stamps"), "yes");
}

#[test]
fn a_member_starts_with_its_recorded_amendments() {
    let member = assert_catalog_opens(&sample("v7", "amendments"), "yes");
    let names: Vec<String> = member.conn().ok("ACL USERS").items().iter().map(|name| name.text()).collect();
    assert_eq!(names, ["default", "large", "shop"]);
    assert!(member.conn().cmd("AUTH shop outdated").is_error());
    assert_eq!(member.conn().ok("SCRIPT EXISTS 06d3d9b2060dd51343d5f19f0e531f15c507e3d1").items()[0].int(), 1);
}

#[test]
fn a_recorded_repair_is_loaded_by_basalt_and_redis() {
    for launch in [Launch::basalt(), Launch::redis()] {
        let folder = launch.dir().join("appendonlydir");
        fs::create_dir(&folder).unwrap();
        for entry in fs::read_dir(sample("v6", "patch")).unwrap().map(Result::unwrap) {
            fs::copy(entry.path(), folder.join(entry.file_name())).unwrap();
        }
        let server = launch.args(&["--appendonly", "yes"]).start();
        wait_until("the data is loaded", || !server.conn().cmd("DBSIZE").is_error());
        assert_eq!(["GET kept", "GET changed"].map(|line| server.conn().ok(line).text()), ["2", "new"]);
        assert_eq!(server.conn().ok("DBSIZE").int(), 2);
    }
}

fn assert_catalog_opens(from: &Path, cluster_enabled: &str) -> Server {
    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let launch = Launch::basalt().port(ports[0]).args(&["--group-replicate-acl", "yes", "--group-sentinel-port", "0"]);
    let state = with_addresses(&fs::read_to_string(from.join("group.state")).unwrap(), &addresses);
    fs::write(launch.dir().join("group.state"), state).unwrap();
    for name in ["group.users", "group.logins", "group.scripts"] {
        fs::copy(from.join(name), launch.dir().join(name)).unwrap();
    }
    let member = launch.args(&["--cluster-enabled", cluster_enabled, "--group", "cache"]).args(&addresses).start();
    let mut conn = member.conn();
    conn.ok("aUtH link");
    conn.ok("AUTH shop secret");
    let exists = "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    wait_until("the script is loaded", || conn.ok(exists).items()[0].int() == 1);
    member
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_released_node_and_this_one_continue_each_others_append_only_file() {
    let folder = Launch::basalt().config("node.conf", "appendonly yes\nappendfsync always\n").shared_dir();
    for run in 1..=5 {
        let launch = if run % 2 == 0 { released() } else { Launch::basalt() };
        let server = launch.again(&folder, &folder.path().join("node.conf")).start();
        wait_until("the data is loaded", || !server.conn().cmd("GET runs").is_error());
        assert_eq!(server.conn().ok("INCR runs").int(), run);
    }
}
