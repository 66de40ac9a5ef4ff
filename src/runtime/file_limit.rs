//! The open-file limit (`RLIMIT_NOFILE`), and how many descriptors it leaves for clients.

/// Descriptors reserved for single listeners, files and temporary use by libraries. The number is the same as in Redis.
const RESERVED_FILES: u64 = 32;

/// Raises the open-file limit to what `maxclients` clients need, at `per_client` descriptors each, beside the `reserved`
/// ones. The error message is meant for the user.
pub(crate) fn check_limit(maxclients: u32, per_client: u64, reserved: u64) -> Result<(), String> {
    let served = raise_limit(u64::from(maxclients) * per_client + reserved).saturating_sub(reserved) / per_client;
    if served >= maxclients.into() {
        return Ok(());
    }
    Err(format!("The operating system is not able to handle the specified number of clients, try with {served}"))
}

/// Returns the number of descriptors not available to clients, given `shards` shards with `listeners` each.
pub(crate) fn reserved_descriptors(shards: usize, listeners: u64) -> u64 {
    RESERVED_FILES + (shards as u64 + 1) * super::FILES_PER_EXECUTOR + (shards as u64 - 1) * listeners
}

/// Raises the open-file limit towards `wanted` as far as allowed, and returns the resulting limit.
pub(crate) fn raise_limit(wanted: u64) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the calls access only `limit`, a valid `rlimit`.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        if limit.rlim_cur >= wanted {
            return limit.rlim_cur;
        }
        let before = limit;
        // Try to raise the hard limit first, which needs privileges. Otherwise stay within it.
        for hard in [limit.rlim_max.max(wanted), limit.rlim_max] {
            limit = libc::rlimit { rlim_cur: hard.min(wanted), rlim_max: hard };
            if libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0 {
                return limit.rlim_cur;
            }
        }
        before.rlim_cur
    }
}
