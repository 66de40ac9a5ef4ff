//! The commands and categories of Redis 8.8 that Basalt lacks. Rules may name them, so that existing users load.
//!
//! Such a rule has no effect. It stays in the user's description, so that a saved file means the same to Redis.

use std::collections::BTreeSet;

use super::User;

const CATEGORIES: &str = "@array @cms @cuckoo @search @tdigest @timeseries @topk";

/// The commands of arrays and vector sets.
const COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset \
    arnext arop arring arscan arseek arset \
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";

/// The part before the dot in the commands of modules that ship with Redis. Basalt has no command with these prefixes.
const MODULE_PREFIXES: &str = "_ft cf cms ft search tdigest timeseries topk ts";

/// Returns whether `name`, a rule in lower case without its sign, concerns only commands that Basalt lacks.
pub(super) fn is_absent(name: &[u8]) -> bool {
    let is_in = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    let Ok(name) = str::from_utf8(name) else { return false };
    let command = name.split_once('|').map_or(name, |(command, _)| command);
    let is_known = match command.split_once('.') {
        Some((prefix, rest)) => is_in(MODULE_PREFIXES, prefix) && is_word(rest),
        None => is_in(COMMANDS, command) || is_in(CATEGORIES, name),
    };
    is_known && name.split('|').all(is_word)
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
