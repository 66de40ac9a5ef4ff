//! Faults that leave a member's process running: a full disk, and threads that hang.

use super::Member;
use crate::common::proc;
use std::{fs, io, ptr};

/// Threads that do not run until this is dropped.
pub(crate) struct HungThreads(Vec<libc::pid_t>);

impl Member {
    /// Makes every write of the member to a file fail, or lets them succeed again.
    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.limit_file_size(if is_full { 0 } else { libc::RLIM_INFINITY });
    }

    /// Makes a write fail at the point where its file would exceed `bytes`.
    pub(crate) fn limit_file_size(&self, bytes: u64) {
        let limit = libc::rlimit { rlim_cur: bytes, rlim_max: libc::RLIM_INFINITY };
        let pid = self.server().pid() as libc::pid_t;
        // SAFETY: `limit` is read during the call; nothing is written.
        let done = unsafe { libc::prlimit(pid, libc::RLIMIT_FSIZE, &limit, ptr::null_mut()) };
        assert_eq!(done, 0, "{}", io::Error::last_os_error());
    }

    /// Stops the threads that write the append-only file and the state file. Fails if ptrace is forbidden.
    pub(crate) fn hang_disk(&self) -> io::Result<HungThreads> {
        self.hang_threads(&["append-only", "group-state"])
    }

    /// Stops the first shard's thread. Fails if ptrace is forbidden.
    pub(crate) fn hang_shard(&self) -> io::Result<HungThreads> {
        self.hang_threads(&["basalt-0"])
    }

    /// Stops the threads whose names begin with one of `prefixes`. Fails if ptrace is forbidden.
    pub(crate) fn hang_threads(&self, prefixes: &[&str]) -> io::Result<HungThreads> {
        self.note(&format!("the threads {prefixes:?} hang"));
        let mut hung = HungThreads(Vec::new());
        for task in proc::tasks(self.server().pid()) {
            let name = fs::read_to_string(format!("{task}/comm")).unwrap_or_default();
            if !prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                continue;
            }
            let thread: libc::pid_t = task.rsplit('/').next().and_then(|id| id.parse().ok()).expect("a thread ID");
            // SAFETY: none of these calls is given an address.
            unsafe {
                if libc::ptrace(libc::PTRACE_SEIZE, thread, 0usize, 0usize) != 0 {
                    return Err(io::Error::last_os_error());
                }
                libc::ptrace(libc::PTRACE_INTERRUPT, thread, 0usize, 0usize);
                libc::waitpid(thread, ptr::null_mut(), libc::__WALL);
            }
            hung.0.push(thread);
        }
        assert!(!hung.0.is_empty(), "no thread is named {prefixes:?}");
        Ok(hung)
    }
}

impl Drop for HungThreads {
    fn drop(&mut self) {
        for &thread in &self.0 {
            // SAFETY: neither call is given an address. A thread that has died meanwhile must be reaped.
            unsafe {
                if libc::ptrace(libc::PTRACE_DETACH, thread, 0usize, 0usize) != 0 {
                    libc::waitpid(thread, ptr::null_mut(), libc::__WALL);
                }
            }
        }
    }
}
