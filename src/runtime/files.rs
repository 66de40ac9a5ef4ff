//! The open-file limit (`RLIMIT_NOFILE`), and how many descriptors it leaves for clients.

/// Descriptors beside those of clients and executors, as many as Redis keeps: listeners, files, what a library opens for a moment.
const RESERVED_FILES: u64 = 32;

/// Raises the limit of open files to what so many clients need beside so many shards. The error is for whoever has asked for them.
pub fn check_limit(maxclients: u32, shards: usize) -> Result<(), String> {
    let reserved = reserved(shards);
    let served = raise_limit(u64::from(maxclients) + reserved).saturating_sub(reserved);
    if served >= maxclients.into() {
        return Ok(());
    }
    Err(format!("The operating system is not able to handle the specified number of clients, try with {served}"))
}

/// Descriptors that are not for clients, with so many shards and the replication executor.
pub fn reserved(shards: usize) -> u64 {
    RESERVED_FILES + (shards as u64 + 1) * super::FILES_AN_EXECUTOR
}

/// Raises the limit of open files to `wanted` as far as allowed; the limit that then holds.
pub fn raise_limit(wanted: u64) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: fills and reads a live local.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        if limit.rlim_cur >= wanted {
            return limit.rlim_cur;
        }
        let before = limit;
        // Who may raise the hard limit gets all, anybody else what the hard limit gives.
        for hard in [limit.rlim_max.max(wanted), limit.rlim_max] {
            limit = libc::rlimit { rlim_cur: hard.min(wanted), rlim_max: hard };
            if libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0 {
                return limit.rlim_cur;
            }
        }
        before.rlim_cur
    }
}
