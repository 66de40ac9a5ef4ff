//! Rules may name the commands and categories that Basalt leaves out, so that existing users load.
//!
//! Such a rule has no effect. It stays in the user's description, so that a saved file means the same to Redis.

use std::collections::BTreeSet;

use super::User;
use crate::types::left_out::Family;

/// Returns whether `name`, a rule in lower case without its sign, concerns only commands that Basalt lacks.
pub(super) fn is_absent(name: &[u8]) -> bool {
    let is_word = |word: &[u8]| !word.is_empty() && word.iter().all(u8::is_ascii_graphic);
    let mut words = name.split(|byte| *byte == b'|');
    let family = words.clone().next().and_then(Family::of_command).or_else(|| Family::of_acl_category(name));
    family.is_some() && words.all(is_word)
}

/// Returns one warning for all rules of `users` that name absent commands, if there are any.
pub(crate) fn warning<'u>(users: impl IntoIterator<Item = &'u User>) -> Option<String> {
    /// Keeps the log line short.
    const MAX_NAMES: usize = 50;
    let selectors = users.into_iter().flat_map(User::selectors);
    let names: BTreeSet<&[u8]> = selectors.flat_map(|selector| selector.commands.absent_names()).collect();
    let shown: Vec<_> =
        names.into_iter().take(MAX_NAMES).map(crate::commands::clipped).map(String::from_utf8_lossy).collect();
    (!shown.is_empty())
        .then(|| format!("ACL rules for commands that Basalt lacks have no effect: {}", shown.join(", ")))
}
