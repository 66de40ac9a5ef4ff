//! Basalt's version and commit. `build.rs` in this folder is Cargo's build script, which finds the commit.

use std::fmt;

/// Identifies a build. It is displayed as `1.2.3`, `1.2.3 (0123abcd)` or `1.2.3 (0123abcd-dirty)`.
#[derive(Clone, Copy)]
pub(crate) struct Version<'a> {
    pub number: &'a str,
    /// Eight hexadecimal digits. An unknown commit is all zeros as in Redis, or empty in the INFO of version 0.1.0.
    pub commit: &'a str,
    /// Whether the sources differed from the commit.
    pub is_dirty: bool,
}

/// The version of this binary.
pub(crate) const VERSION: Version<'static> = Version {
    number: env!("CARGO_PKG_VERSION"),
    commit: env!("BASALT_GIT_SHA1"),
    is_dirty: matches!(env!("BASALT_GIT_DIRTY").as_bytes(), b"1"),
};

impl fmt::Display for Version<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.number)?;
        if self.commit.bytes().any(|digit| digit != b'0') {
            write!(f, " ({}{})", self.commit, if self.is_dirty { "-dirty" } else { "" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_commit_is_displayed() {
        let display = |commit, is_dirty| Version { number: "1.2.3", commit, is_dirty }.to_string();
        assert_eq!(display("0123abcd", false), "1.2.3 (0123abcd)");
        assert_eq!(display("0123abcd", true), "1.2.3 (0123abcd-dirty)");
        assert_eq!(display("00000000", false), "1.2.3");
        assert_eq!(display("", false), "1.2.3");
    }
}
