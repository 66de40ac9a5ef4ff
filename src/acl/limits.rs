//! Size limits for ACL users, the ACL log and the ACL file.

/// The maximum number of users. Every shard holds a copy of every user.
pub const MAX_USERS: usize = 100_000;

/// The maximum total of passwords, selectors, patterns and command rules per user. A check may scan all of them.
pub const MAX_RULES: usize = 10_000;

/// The maximum size of the ACL file, which is read into memory at once.
pub const MAX_FILE_BYTES: u64 = 64 << 20;

/// The length to which a log entry truncates client-chosen names: key, channel, user, client and library names.
pub const LOGGED_NAME_BYTES: usize = 1024;

/// The maximum number of denials logged per script. Further denials are only counted.
pub const MAX_LOGGED_PER_SCRIPT: usize = 128;

/// The number of newest ACL log entries that are searched for an identical denial. As in Redis, a new denial is merged
/// into an identical entry that was updated within `GROUPED_WITHIN_US`.
pub const GROUPED_ENTRIES: usize = 10;
pub const GROUPED_WITHIN_US: u64 = 60_000_000;

/// The maximum length of a password from ACL GENPASS, as in Redis.
pub const MAX_GENERATED_BITS: i64 = 4096;
