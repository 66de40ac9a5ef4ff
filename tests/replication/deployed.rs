//! Tests the example group in `deploy/sentinel`, started by its script.

use crate::common::deployment::Deployment;
use crate::common::node::Info;
use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS};
use crate::common::{Conn, Flavour, Launch, wait_up_to};

/// Fetches a node's INFO. This can fail, because Sentinels disconnect a node's clients when they change its role.
fn node_info(port: u16) -> std::io::Result<Info> {
    let mut conn = Conn::try_open(&format!("127.0.0.1:{port}"))?;
    conn.send(&["AUTH", "PASSWORD-OF-THE-NODES"])?;
    conn.read()?;
    Info::from(&mut conn)
}

#[test]
fn one_command_starts_a_group_that_fails_over() {
    if Launch::basalt().flavour() == Flavour::Redis {
        return crate::common::skip("the files have a directive that only Basalt knows");
    }
    let group = Deployment::start("sentinel");
    let port = group.port;

    // Any of the Sentinels may become the leader.
    let [mut sentinel, ..] = [3, 4, 5].map(|number| {
        let mut sentinel = Conn::open(port + number);
        sentinel.ok("AUTH PASSWORD-OF-THE-SENTINELS");
        // Detect failure only by refused connections, because a live node can be silent on a busy machine.
        sentinel.ok(&format!("SENTINEL SET group down-after-milliseconds {NEVER_DOWN_MS}"));
        wait_up_to(FAILOVER_TIMEOUT, "the Sentinel knows all instances", || {
            let primary = sentinel.cmd("SENTINEL PRIMARY group");
            ["num-slaves", "num-other-sentinels"].iter().all(|name| primary.get(name).expect("a field").text() == "2")
        });
        sentinel
    });
    group.kill("primary");
    wait_up_to(FAILOVER_TIMEOUT, "a replica takes over", || {
        sentinel.cmd("SENTINEL GET-PRIMARY-ADDR-BY-NAME group").items()[1].text() != port.to_string()
    });
    // The script starts the old primary beside the five running processes.
    group.run_script();
    wait_up_to(FAILOVER_TIMEOUT, "the old primary is a replica", || node_info(port).is_ok_and(|info| info.link_up()));
}
