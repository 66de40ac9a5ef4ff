//! Users as text, in which a group replicates them. It has the lines of ACL LIST, and so no clear password.
//!
//! A list can be *amended* by appending to it: a user's last line counts, and the line `-NAME` deletes a user. Other lines
//! without a space are skipped.

use std::collections::BTreeMap;

use tracing::warn;

use super::{Change, Compiler, DEFAULT_USER, User, Users};

/// Omits the rules for commands that Basalt lacks, because a member of an earlier release would disable their users.
pub(crate) fn describe<'a>(users: impl IntoIterator<Item = &'a User>) -> Vec<u8> {
    users.into_iter().flat_map(|user| user.without_absent_rules().describe().into_iter().chain(*b"\n")).collect()
}

/// Returns the name of the user that `line` is about, and the line itself unless it is a deletion.
pub(crate) fn parse_line(line: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    match line.split(|byte| *byte == b' ').nth(1) {
        Some(name) => Some((name, Some(line))),
        None => Some((line.strip_prefix(b"-")?, None)),
    }
}

/// Returns the change that turns `users` into those of `list`.
pub(crate) fn change_to(list: &[u8], users: &Users, compiler: Compiler<'_>) -> Change {
    let deletions = users.iter().map(|user| (user.name(), None));
    compile(deletions.chain(lines(list)), users, compiler)
}

/// Returns the change that `amendments` make to `users`.
pub(crate) fn change_by(amendments: &[u8], users: &Users, compiler: Compiler<'_>) -> Change {
    compile(lines(amendments), users, compiler)
}

fn lines(list: &[u8]) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
    let parsed = list.split(|byte| *byte == b'\n').filter_map(parse_line);
    parsed.filter_map(|(name, line)| Some((str::from_utf8(name).ok()?, line)))
}

/// A user whose rules this node cannot compile is disabled.
fn compile<'a>(
    lines: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    users: &Users,
    compiler: Compiler<'_>,
) -> Change {
    let mut latest = BTreeMap::new();
    latest.extend(lines);
    let mut change = Change::default();
    for (name, line) in latest {
        let old = users.get(name.as_bytes());
        match line {
            Some(line) if old.is_none_or(|user| user.describe() != line) => {
                let rules = line.split(|byte| *byte == b' ').skip(2);
                let compiled = compiler.new_user(name.as_bytes()).and_then(|user| compiler.apply(user, rules));
                change.set.push(compiled.unwrap_or_else(|error| {
                    warn!("Group: user '{name}' is disabled on this member: {error}");
                    User::without_permissions(name)
                }));
            }
            None if old.is_some() && name != DEFAULT_USER => change.removed.push(name.to_owned()),
            Some(_) | None => {}
        }
    }
    change
}
