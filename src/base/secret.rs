//! Passwords that do not appear in debug output.

use std::fmt;

/// A password or other secret that cannot be printed by accident.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    pub fn new(bytes: &[u8]) -> Secret {
        Secret(bytes.to_vec())
    }

    /// Returns whether the secret is non-empty.
    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the secret in plain text, as CONFIG GET and CONFIG REWRITE need it.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "\"(redacted)\"" } else { "\"\"" })
    }
}
