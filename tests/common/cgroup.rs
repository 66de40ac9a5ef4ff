//! A real memory control group, in which the kernel kills a server that exceeds the limit.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Launch, skip};

/// Declare it before its servers, because only an empty group can be removed.
pub(crate) struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Returns `None`, and skips the test, if this process may not create one.
    pub(crate) fn new(limit_bytes: u64) -> Option<ControlGroup> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let group = ControlGroup(format!("{parent}/basalt-test-{}-{number}", std::process::id()).into());
        let limit = group.0.join(file);
        let is_made =
            fs::create_dir(&group.0).is_ok() && limit.exists() && fs::write(limit, limit_bytes.to_string()).is_ok();
        if !is_made {
            skip("this user cannot create a memory control group");
        }
        is_made.then_some(group)
    }

    pub(crate) fn launch(&self) -> Launch {
        let folder = self.0.to_str().expect("a path in UTF-8");
        Launch::basalt().through(&["sh", "-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#, folder])
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        _ = fs::remove_dir(&self.0);
    }
}
