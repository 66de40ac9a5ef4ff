//! All users as one text, in which a group replicates them. It has the lines of ACL LIST, and so no clear password.

use std::collections::BTreeSet;

use tracing::warn;

use super::{Change, Compiler, DEFAULT_USER, User, Users};

/// Omits the rules for commands that Basalt lacks, because a member of an earlier release would disable their users.
pub(crate) fn describe(users: &Users) -> Vec<u8> {
    users.iter().flat_map(|user| user.without_absent_rules().describe().into_iter().chain([b'\n'])).collect()
}

/// Returns the change that turns `users` into those of `list`. A user whose rules this node cannot compile is disabled.
pub(crate) fn change_to(list: &[u8], users: &Users, compiler: Compiler<'_>) -> Change {
    let (mut set, mut listed) = (Vec::new(), BTreeSet::from([DEFAULT_USER]));
    for line in list.split(|byte| *byte == b'\n') {
        let mut words = line.split(|byte| *byte == b' ');
        let Some(name) = words.nth(1).and_then(|name| std::str::from_utf8(name).ok()) else { continue };
        listed.insert(name);
        if users.get(name.as_bytes()).is_none_or(|user| user.describe() != line) {
            let compiled = compiler.new_user(name.as_bytes()).and_then(|user| compiler.apply(user, words));
            set.push(compiled.unwrap_or_else(|error| {
                warn!("Group: user '{name}' is disabled on this member: {error}");
                User::without_permissions(name)
            }));
        }
    }
    let removed = users.iter().map(User::name).filter(|name| !listed.contains(name)).map(str::to_owned).collect();
    Change { set, removed }
}
