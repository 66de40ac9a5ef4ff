//! Tests the example group in `deploy/sentinel`, started by its script.

use crate::common::node::Info;
use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS};
use crate::common::server::{TempDir, basalt_binary};
use crate::common::{Conn, Flavour, Launch, free_port, wait_up_to};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Kills the processes that the script started, on drop.
struct Running(TempDir);

impl Running {
    fn pid_file(&self, name: &str) -> PathBuf {
        self.0.path().join(format!("{name}.pid"))
    }

    fn kill(&self, name: &str) {
        let file = self.pid_file(name);
        let pid = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<i32>().ok());
        if let Some(pid) = pid.filter(|pid| *pid > 1) {
            // SAFETY: kill only takes numbers.
            unsafe { libc::kill(pid, libc::SIGKILL) };
        }
        // The file may be missing if the group did not start.
        let _ = fs::remove_file(&file);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for name in ["sentinel-1", "sentinel-2", "sentinel-3", "primary", "replica-1", "replica-2"] {
            self.kill(name);
        }
    }
}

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
    let (group, port) = (Running(TempDir::new()), free_port());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/sentinel/start.sh");
    let mut start = Command::new(script);
    let start = start.arg(group.0.path()).env("PORT", port.to_string()).env("BASALT", basalt_binary());
    let output = start.output().expect("start.sh runs");
    assert!(output.status.success(), "{output:?}");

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
    let file = group.0.path().join("primary.conf");
    let status = Command::new(basalt_binary()).arg(file).status().expect("the old primary starts");
    assert!(status.success());
    wait_up_to(FAILOVER_TIMEOUT, "the old primary is a replica", || node_info(port).is_ok_and(|info| info.link_up()));
}
