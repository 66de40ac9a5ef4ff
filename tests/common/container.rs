//! A memory limit that a server sees as its container's. Nothing enforces it.

use std::fs;
use std::process::Command;

use super::server::TempDir;

/// A folder that replaces `/sys/fs/cgroup` in a server's own mount namespace.
pub(crate) struct Container(TempDir);

impl Container {
    /// Returns `None` if this machine forbids the namespace.
    pub(crate) fn new(limit_bytes: u64) -> Option<Container> {
        let container = Container(TempDir::new());
        fs::write(container.0.path().join("memory.max"), format!("{limit_bytes}\n")).expect("a writable folder");
        let [program, args @ ..] = container.wrapper();
        let probe = Command::new(program).args(args).arg("true").output();
        probe.is_ok_and(|output| output.status.success()).then_some(container)
    }

    /// Returns the words that run a program in the container.
    pub(crate) fn wrapper(&self) -> [&str; 6] {
        let script = r#"mount --bind "$0" /sys/fs/cgroup && exec "$@""#;
        ["unshare", "-rm", "sh", "-c", script, self.0.path().to_str().expect("a path in UTF-8")]
    }
}
