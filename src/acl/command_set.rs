//! The set of commands that an ACL selector allows: one bit per command, plus the rules that produced the set.

use super::absent::is_absent;
use super::rules::{RuleError, SYNTAX_ERROR, has_whitespace_or_nul};
use crate::commands::Acl;
use crate::commands::lookup::{CommandId, Commands};
use crate::resp::Args;

const UNKNOWN_NAME_ERROR: RuleError = "Unknown command or category name in ACL";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Sign {
    Allow,
    #[default]
    Deny,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct CommandSet {
    /// The starting rule, `+@all` or `-@all`, which later rules modify.
    base: Sign,
    /// A bitmap, indexed by command ID. A set bit inverts `base` for that command: denied after `+@all`, allowed after
    /// `-@all`.
    exceptions: Vec<u64>,
    /// The commands that are allowed only with a specific first argument, as in the rule `+select|0`.
    first_arguments: Vec<(CommandId, Vec<u8>)>,
    /// The rules applied after `base`, in lower case. A later rule for the same name replaces an earlier one.
    rules: Vec<(Sign, Vec<u8>)>,
}

impl CommandSet {
    pub(super) fn all(base: Sign) -> CommandSet {
        CommandSet { base, ..CommandSet::default() }
    }

    #[inline]
    pub(super) fn allows(&self, id: CommandId, args: &Args<'_>) -> bool {
        let is_exception = self.exceptions.get(id.index() / 64).is_some_and(|bits| bits >> (id.index() % 64) & 1 == 1);
        let is_first = |word: &[u8]| args.opt(1).is_some_and(|first| first.eq_ignore_ascii_case(word));
        is_exception != (self.base == Sign::Allow)
            || self.first_arguments.iter().any(|(of, word)| *of == id && is_first(word))
    }

    pub(super) fn allows_all(&self) -> bool {
        self.base == Sign::Allow && self.exceptions.iter().all(|bits| *bits == 0)
    }

    /// Applies a rule. `name` is in lower case: `@category`, `command`, `command|subcommand` or `command|argument`.
    pub(super) fn apply(&mut self, sign: Sign, name: &[u8], commands: &Commands) -> Result<(), RuleError> {
        if is_absent(name) {
            // The rule is only recorded.
        } else if let Some(category) = name.strip_prefix(b"@") {
            commands.in_category(Acl::by_name(category).ok_or(UNKNOWN_NAME_ERROR)?).for_each(|id| self.set(id, sign));
        } else if let Some(id) = commands.find_original(name) {
            commands.subcommands(id).chain([id]).for_each(|id| self.set(id, sign));
        } else {
            self.allow_first_argument(sign, name, commands)?;
        }
        self.rules.retain(|(_, old)| !matches!(old.strip_prefix(name), Some([] | [b'|', ..])));
        self.rules.push((sign, name.to_vec()));
        Ok(())
    }

    fn allow_first_argument(&mut self, sign: Sign, name: &[u8], commands: &Commands) -> Result<(), RuleError> {
        let bar =
            name.iter().rposition(|byte| *byte == b'|').filter(|_| sign == Sign::Allow).ok_or(UNKNOWN_NAME_ERROR)?;
        let (command, argument) = (&name[..bar], &name[bar + 1..]);
        let id = commands.find_original(command).ok_or(UNKNOWN_NAME_ERROR)?;
        if command.contains(&b'|') {
            return Err("Allowing first-arg of a subcommand is not supported");
        }
        if argument.is_empty() || has_whitespace_or_nul(argument) {
            return Err(SYNTAX_ERROR);
        }
        if !commands.get(id).subcommands.is_empty() {
            return Err(UNKNOWN_NAME_ERROR);
        }
        let allowed = (id, argument.to_vec());
        if !self.first_arguments.contains(&allowed) {
            self.first_arguments.push(allowed);
        }
        Ok(())
    }

    fn set(&mut self, id: CommandId, sign: Sign) {
        let (word, bit) = (id.index() / 64, 1 << (id.index() % 64));
        self.exceptions.resize(self.exceptions.len().max(word + 1), 0);
        if sign == self.base {
            self.exceptions[word] &= !bit;
        } else {
            self.exceptions[word] |= bit;
        }
        self.first_arguments.retain(|(of, _)| *of != id);
    }

    pub(super) fn absent_names(&self) -> impl Iterator<Item = &[u8]> {
        self.rules.iter().map(|(_, name)| &name[..]).filter(|name| is_absent(name))
    }

    pub(super) fn remove_absent_rules(&mut self) {
        self.rules.retain(|(_, name)| !is_absent(name));
    }

    pub(super) fn rule_count(&self) -> usize {
        self.rules.len()
    }

    pub(super) fn describe(&self) -> Vec<u8> {
        let rule = |sign: Sign, name: &[u8]| [if sign == Sign::Allow { b"+" } else { b"-" }, name].concat();
        let mut words = vec![rule(self.base, b"@all")];
        words.extend(self.rules.iter().map(|(sign, name)| rule(*sign, name)));
        words.join(&b' ')
    }
}
