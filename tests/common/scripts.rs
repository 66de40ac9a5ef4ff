//! Bursts of scripts that take turns on a shard.

use super::Conn;

/// Uses 10 ms of CPU time on a machine of any speed. It leaves out the gaps in which other scripts run.
pub(crate) const SHORT_SCRIPT: &str = "local used, last = 0, os.clock() while used < 0.01 do local now = os.clock() \
    used, last = used + math.min(now - last, 0.0001), now end return 1";

/// Sends `script` on `count` new connections. Connection `n` declares the key `{a}n`.
pub(crate) fn send_burst(port: u16, count: usize, script: &str) -> Vec<Conn> {
    let mut conns: Vec<Conn> = (0..count).map(|_| Conn::open(port)).collect();
    for (n, conn) in conns.iter_mut().enumerate() {
        conn.send(&["EVAL", script, "1", &format!("{{a}}{n}")]).expect("sent");
    }
    conns
}
