//! The document of users, and how the groups of a cluster merge theirs.
//!
//! The document has the lines of ACL LIST. Each user that a command has changed or deleted in a cluster also has a *stamp*,
//! `#CLUSTER,DELETIONS,TIME,NAME`. Readers of the users skip that line, because it has no space.
//!
//! Invariants
//! - A merge takes each stamped user from the side with the higher stamp, so all orders of merges give the same users.
//! - A deletion outranks every change that was made without knowing of it.
//! - A user without a stamp stays as it is in each group.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::Xxh3;

use crate::group::wire::MAX_NUMBER;

/// The most deleted users that keep their stamp. A group that has missed more deletions can bring the oldest back.
pub const MAX_DELETED_USERS: usize = 10_000;

pub(crate) type UserName = Vec<u8>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    deletions: u64,
    unix_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    stamp: Option<Stamp>,
    /// `None` for a deleted user.
    line: Option<Vec<u8>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserList {
    cluster: u64,
    entries: BTreeMap<UserName, Entry>,
}

impl UserList {
    /// Reads a document, without the stamps of other clusters.
    pub(crate) fn parse(content: &[u8], cluster: u64) -> UserList {
        let mut entries = BTreeMap::<_, Entry>::new();
        for line in content.split(|byte| *byte == b'\n') {
            if let Some(name) = line.split(|byte| *byte == b' ').nth(1) {
                entries.entry(name.to_vec()).or_default().line = Some(line.to_vec());
            } else if let Some((name, stamp)) = parse_stamp(line, cluster) {
                entries.entry(name.to_vec()).or_default().stamp = Some(stamp);
            }
        }
        UserList { cluster, entries }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut content = Vec::new();
        self.entries.iter().for_each(|(name, entry)| self.write_entry(name, entry, &mut content));
        content
    }

    fn write_entry(&self, name: &[u8], Entry { stamp, line }: &Entry, out: &mut Vec<u8>) {
        if let Some(Stamp { deletions, unix_ms }) = stamp {
            out.extend([format!("#{},{deletions},{unix_ms},", self.cluster).as_bytes(), name, b"\n"].concat());
        }
        line.iter().for_each(|line| out.extend(line.iter().chain(b"\n")));
    }

    /// Returns the digest of the users with a stamp, or of those without. It is 0 if there are none.
    pub(crate) fn digest(&self, is_stamped: bool) -> u64 {
        let (mut hasher, mut bytes) = (None, Vec::new());
        for (name, entry) in self.entries.iter().filter(|(_, entry)| entry.stamp.is_some() == is_stamped) {
            bytes.clear();
            self.write_entry(name, entry, &mut bytes);
            hasher.get_or_insert_with(Xxh3::new).update(&bytes);
        }
        hasher.map_or(0, |hasher| hasher.digest() % MAX_NUMBER)
    }

    /// Takes the users with these names from `new`. Even an unchanged one gets a new stamp, because another group may
    /// have an earlier change that this one has not seen.
    pub(crate) fn change(&mut self, names: &[UserName], new: &UserList, unix_ms: u64) {
        for name in names {
            let (entry, line) = (self.entries.entry(name.clone()).or_default(), new.line_of(name));
            let old = entry.stamp.unwrap_or_default();
            let (deletions, unix_ms) = (old.deletions + u64::from(line.is_none()), unix_ms.max(old.unix_ms + 1));
            *entry = Entry { stamp: Some(Stamp { deletions, unix_ms }), line: line.map(Into::into) };
        }
        self.limit_deleted();
    }

    /// Takes the later changes of `other`. With `replaces`, it also takes the users without a stamp from there.
    pub(crate) fn merge(&mut self, other: &UserList, replaces: bool) {
        self.entries.retain(|_, entry| entry.stamp.is_some() || !replaces);
        for (name, theirs) in other.entries.iter().filter(|(_, entry)| entry.stamp.is_some() || replaces) {
            if self.entries.get(name) < Some(theirs) {
                self.entries.insert(name.clone(), theirs.clone());
            }
        }
        self.limit_deleted();
    }

    pub(crate) fn line_of(&self, name: &[u8]) -> Option<&[u8]> {
        self.entries.get(name)?.line.as_deref()
    }

    fn limit_deleted(&mut self) {
        let deleted = || self.entries.iter().filter(|(_, entry)| entry.line.is_none());
        if let excess @ 1.. = deleted().count().saturating_sub(MAX_DELETED_USERS) {
            let mut by_age: Vec<_> =
                deleted().map(|(name, it)| (it.stamp.map(|it| it.unix_ms), name.clone())).collect();
            by_age.sort_unstable();
            by_age[..excess].iter().for_each(|(_, name)| _ = self.entries.remove(name));
        }
    }
}

fn parse_stamp(line: &[u8], cluster: u64) -> Option<(&[u8], Stamp)> {
    let mut fields = line.strip_prefix(b"#")?.splitn(4, |byte| *byte == b',');
    let mut number = || str::from_utf8(fields.next()?).ok()?.parse().ok().filter(|number| *number <= MAX_NUMBER);
    number().filter(|of| *of == cluster)?;
    let stamp = Stamp { deletions: number()?, unix_ms: number()? };
    Some((fields.next()?, stamp))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> UserList {
        UserList::parse(text.as_bytes(), 7)
    }

    fn changed(mut users: UserList, name: &str, new: &str, unix_ms: u64) -> UserList {
        users.change(&[name.into()], &list(new), unix_ms);
        assert_eq!(UserList::parse(&users.encode(), 7), users);
        users
    }

    #[test]
    fn a_deletion_outranks_a_later_change_that_has_not_seen_it() {
        let deleted = changed(list("user a,b on"), "a,b", "", 10);
        let mut stale = changed(list("user a,b on"), "a,b", "user a,b on +get", 20);
        stale.merge(&deleted, false);
        assert_eq!(stale, deleted);
        stale.merge(&changed(deleted, "a,b", "user a,b off", 5), false);
        assert_eq!(stale.line_of(b"a,b"), Some(&b"user a,b off"[..]));
    }

    #[test]
    fn a_command_without_a_local_effect_outranks_an_earlier_change() {
        for line in ["", "user a off"] {
            let common = changed(list(""), "a", line, 1);
            let (mut enabled, repeated) = (changed(common.clone(), "a", "user a on", 2), changed(common, "a", line, 3));
            enabled.merge(&repeated, false);
            assert_eq!(enabled, repeated);
        }
    }

    #[test]
    fn users_without_a_stamp_of_this_cluster_stay_unless_they_are_replaced() {
        let (mut own, other) = (list("user own on"), list("#8,0,1,foreign\nuser foreign on\nuser own off"));
        own.merge(&other, false);
        assert_eq!(own, list("user own on"));
        own.merge(&other, true);
        assert_eq!(own, list("user foreign on\nuser own off"));
    }

    #[test]
    fn all_groups_forget_the_same_oldest_deletion() {
        let mut old = changed(list(""), "z", "", 1);
        let (mut new, names) = (old.clone(), (0..MAX_DELETED_USERS).map(|it| it.to_string().into_bytes()));
        new.change(&names.collect::<Vec<_>>(), &list(""), 2);
        old.merge(&new, false);
        assert!(old == new && new.entries.len() == MAX_DELETED_USERS && !new.entries.contains_key(&b"z"[..]));
    }
}
