//! Compiles ACL rules into a user. The rules come from ACL SETUSER, a `user` directive or a line of the ACL file.
//! `acl-pubsub-default` decides the initial channel permissions.

use super::limits::MAX_RULES;
use super::selector::Selector;
use super::user::User;
use crate::commands::lookup::Commands;
use crate::config::{ChannelsDefault, Config};
use crate::types::quote::is_blank;

/// The reason why a rule is rejected, worded as in Redis.
pub(super) type RuleError = &'static str;

pub(super) const SYNTAX_ERROR: RuleError = "Syntax error";

/// The command table and configuration that rules are compiled against.
#[derive(Clone, Copy)]
pub struct Compiler<'a> {
    pub commands: &'a Commands,
    pub config: &'a Config,
}

impl Compiler<'_> {
    /// Creates a disabled user that may run no commands.
    pub fn new_user(self, name: &[u8]) -> Result<User, String> {
        match std::str::from_utf8(name) {
            _ if has_whitespace_or_nul(name) => Err("Usernames can't contain spaces or null characters".to_owned()),
            Ok("") | Err(_) => Err("Usernames must be valid UTF-8 and not empty".to_owned()),
            Ok(name) => Ok(User::new(name, self.new_selector())),
        }
    }

    pub(super) fn new_selector(self) -> Selector {
        let mut selector = Selector::default();
        selector.all_channels = self.config.acl_pubsub_default == ChannelsDefault::All;
        selector
    }

    /// Applies the rules to `user` in order. The error never contains a password.
    pub fn apply<'w>(self, mut user: User, words: impl Iterator<Item = &'w [u8]>) -> Result<User, String> {
        for rule in join_selectors(words)? {
            user.apply(&rule, self)
                .map_err(|error| format!("Error in ACL SETUSER modifier '{}': {error}", redacted(&rule)))?;
            if user.rule_count() > MAX_RULES {
                return Err(format!("A user can have at most {MAX_RULES} rules"));
            }
        }
        Ok(user)
    }
}

/// Joins the words of each parenthesized selector into a single rule.
fn join_selectors<'w>(mut words: impl Iterator<Item = &'w [u8]>) -> Result<Vec<Vec<u8>>, String> {
    let mut rules = Vec::new();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            let unmatched = || format!("Unmatched parenthesis in acl selector starting at '{}'.", redacted(first));
            rule.push(b' ');
            rule.extend_from_slice(words.next().ok_or_else(unmatched)?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// Returns the rule with any password redacted, because start-up errors are logged.
fn redacted(rule: &[u8]) -> String {
    let begins_word = |at: usize| at == 0 || rule[at - 1] == b'(' || rule[at - 1].is_ascii_whitespace();
    match (0..rule.len()).find(|at| b"<>".contains(&rule[*at]) && begins_word(*at)) {
        Some(at) => format!("{}(redacted)", String::from_utf8_lossy(&rule[..=at])),
        None => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// Returns whether `word` contains whitespace or NUL, so that it could not be written to a file as one word.
pub(super) fn has_whitespace_or_nul(word: &[u8]) -> bool {
    word.iter().any(|byte| *byte == 0 || is_blank(*byte))
}
