//! A memory limit that a server sees as its container's. Nothing enforces it.

use std::fs;
use std::process::Command;

use super::server::TempDir;
use super::{Launch, Server, skip};

/// A folder that replaces `/sys/fs/cgroup` in a server's own mount namespace.
pub(crate) struct Container {
    folder: TempDir,
    is_version_2: bool,
}

impl Container {
    /// Returns `None` if this machine forbids the namespace.
    pub(crate) fn new(limit_bytes: u64) -> Option<Container> {
        Container::of_version(true, limit_bytes)
    }

    /// Returns one container for each cgroup version, or none and skips the test.
    pub(crate) fn of_each_version(limit_bytes: u64) -> Vec<Container> {
        let containers: Vec<_> =
            [false, true].into_iter().filter_map(|is_2| Container::of_version(is_2, limit_bytes)).collect();
        if containers.is_empty() {
            skip("unshare cannot create a mount namespace");
        }
        containers
    }

    fn of_version(is_version_2: bool, limit_bytes: u64) -> Option<Container> {
        let container = Container { folder: TempDir::new(), is_version_2 };
        fs::create_dir(container.folder.path().join("memory")).expect("a writable folder");
        container.set_limit(limit_bytes);
        let [program, args @ ..] = container.wrapper();
        let probe = Command::new(program).args(args).arg("true").output();
        probe.is_ok_and(|output| output.status.success()).then_some(container)
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.write(
            if self.is_version_2 { "memory.max" } else { "memory/memory.limit_in_bytes" },
            &format!("{bytes}\n"),
        );
    }

    pub(crate) fn set_kernel_bytes(&self, bytes: u64) {
        if self.is_version_2 {
            self.write("memory.stat", &format!("anon 1\nkernel {0}\nslab 1\nsock {0}\n", bytes / 2));
        } else {
            self.write("memory/memory.kmem.usage_in_bytes", &format!("{bytes}\n"));
        }
    }

    fn write(&self, file: &str, text: &str) {
        let new = self.folder.path().join("new");
        fs::write(&new, text).expect("a writable folder");
        fs::rename(new, self.folder.path().join(file)).expect("a writable folder");
    }

    pub(crate) fn start(&self, args: &[&str]) -> Server {
        Launch::basalt().through(&self.wrapper()).args(args).start()
    }

    /// Returns the words that run a program in the container.
    pub(crate) fn wrapper(&self) -> [&str; 6] {
        let script = r#"mount --bind "$0" /sys/fs/cgroup && exec "$@""#;
        ["unshare", "-rm", "sh", "-c", script, self.folder.path().to_str().expect("a path in UTF-8")]
    }
}
