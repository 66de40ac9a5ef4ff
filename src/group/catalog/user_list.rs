//! The document of users, and how the groups of a cluster merge theirs.
//!
//! The document has the lines of ACL LIST. Each user that a command has changed or deleted in a cluster also has a *stamp*,
//! `#CLUSTER,DELETIONS,TIME,NAME`. Readers of the users skip that line, because it has no space.
//!
//! A change appends *amendments*: the user's new stamp and line. `-NAME` first removes both if the user is deleted. The
//! document is written afresh when more than half of it is outdated, so the average cost of a change stays constant.
//!
//! Invariants
//! - A merge takes each stamped user from the side with the higher stamp, so all orders of merges give the same users.
//! - A deletion outranks every change that was made without knowing of it.
//! - A user without a stamp stays as it is in each group.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{Edit, MAX_DOCUMENT_BYTES, SMALL_FILE_BYTES};
use crate::acl::list::parse_line;
use crate::base::swarm::{rare_path, threshold};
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
    /// 0 outside a cluster, where users have no stamps.
    cluster: u64,
    entries: BTreeMap<UserName, Entry>,
    /// The deleted users, by the time of their stamps.
    deleted: BTreeSet<(u64, UserName)>,
    /// The sums of the hashes of the entries without and with a stamp.
    sums: [u64; 2],
    /// The length of the encoded list.
    bytes: usize,
    /// Whether the document has stamps of another cluster, which must not pass to a user's next line.
    has_foreign_stamps: bool,
}

impl UserList {
    /// Reads a document, without the stamps of other clusters.
    pub(crate) fn parse(content: &[u8], cluster: u64) -> UserList {
        let mut list = UserList { cluster, ..UserList::default() };
        list.amend(content);
        list
    }

    /// Reads the bytes that were appended to the document.
    pub(crate) fn amend(&mut self, amendments: &[u8]) {
        for line in amendments.split(|byte| *byte == b'\n') {
            if let Some((name, line)) = parse_line(line) {
                let stamp = self.remove(name).stamp.filter(|_| line.is_some());
                self.insert(name, Entry { stamp, line: line.map(Into::into) });
            } else if let Some((cluster, name, stamp)) = parse_stamp(line) {
                if cluster == self.cluster {
                    let line = self.remove(name).line;
                    self.insert(name, Entry { stamp: Some(stamp), line });
                } else {
                    self.has_foreign_stamps = true;
                }
            }
        }
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Applies `amendments`, and returns the edit that does the same to the document, which has `document_bytes`.
    pub(crate) fn edit(&mut self, mut amendments: Vec<u8>, document_bytes: usize) -> Edit {
        self.amend(&amendments);
        while self.deleted.len() > MAX_DELETED_USERS
            && let Some((_, name)) = self.deleted.pop_first()
        {
            self.remove(&name);
            self.write_amendment(&name, &Entry::default(), &mut amendments);
        }
        let has_room = document_bytes + amendments.len() <= MAX_DOCUMENT_BYTES.min(2 * self.bytes);
        let is_small = document_bytes < threshold!(SMALL_FILE_BYTES);
        if std::mem::take(&mut self.has_foreign_stamps) || is_small || !has_room {
            Edit::Replace(self.encode())
        } else {
            rare_path!("a change of users is appended");
            Edit::Append(amendments)
        }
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

    fn write_amendment(&self, name: &[u8], entry: &Entry, out: &mut Vec<u8>) {
        if entry.line.is_none() {
            out.extend([b"-", name, b"\n"].concat());
        }
        self.write_entry(name, entry, out);
    }

    /// Returns the digest of the users with a stamp, or of those without. It is 0 if there are none.
    pub(crate) fn digest(&self, is_stamped: bool) -> u64 {
        self.sums[usize::from(is_stamped)] % MAX_NUMBER
    }

    /// Returns the digest that releases up to 0.5.0 have in place of [`UserList::digest`]. It reads all users.
    pub(crate) fn sorted_digest(&self, is_stamped: bool) -> u64 {
        let (mut hasher, mut bytes) = (None, Vec::new());
        for (name, entry) in self.entries.iter().filter(|(_, entry)| entry.stamp.is_some() == is_stamped) {
            bytes.clear();
            self.write_entry(name, entry, &mut bytes);
            hasher.get_or_insert_with(Xxh3::new).update(&bytes);
        }
        hasher.map_or(0, |hasher| hasher.digest() % MAX_NUMBER)
    }

    /// Returns the amendments that take the users with these names from `new`. Even an unchanged one gets a new stamp,
    /// because another group may have an earlier change that this one has not seen.
    pub(crate) fn change(&self, names: &[UserName], new: &UserList, unix_ms: u64) -> Vec<u8> {
        let mut amendments = Vec::new();
        for name in names {
            let line = new.line_of(name);
            let old = self.entries.get(name).and_then(|entry| entry.stamp).unwrap_or_default();
            let deletions = old.deletions + u64::from(line.is_none());
            let stamp = (self.cluster != 0).then_some(Stamp { deletions, unix_ms: unix_ms.max(old.unix_ms + 1) });
            self.write_amendment(name, &Entry { stamp, line: line.map(Into::into) }, &mut amendments);
        }
        amendments
    }

    /// Returns the amendments that take the later changes of `other`. With `replaces`, they also take the users without a
    /// stamp from there.
    pub(crate) fn merge(&self, other: &UserList, replaces: bool) -> Vec<u8> {
        let mut amendments = Vec::new();
        let absent = Entry::default();
        let own_names = replaces.then(|| self.entries.keys().filter(|name| !other.entries.contains_key(*name)));
        for name in other.entries.keys().chain(own_names.into_iter().flatten()) {
            let [own, theirs] = [self, other].map(|list| list.entries.get(name).unwrap_or(&absent));
            let takes = if own.stamp.or(theirs.stamp).is_some() { own < theirs } else { replaces && own != theirs };
            if takes {
                self.write_amendment(name, theirs, &mut amendments);
            }
        }
        amendments
    }

    /// Whether the list has a line or a stamp for a user.
    pub(crate) fn mentions(&self, name: &[u8]) -> bool {
        self.entries.contains_key(name)
    }

    pub(crate) fn line_of(&self, name: &[u8]) -> Option<&[u8]> {
        self.entries.get(name)?.line.as_deref()
    }

    /// Adds the entry of a user that has none.
    fn insert(&mut self, name: &[u8], entry: Entry) {
        match (entry.stamp, &entry.line) {
            (None, None) => return,
            (Some(stamp), None) => _ = self.deleted.insert((stamp.unix_ms, name.to_vec())),
            (_, Some(_)) => {}
        }
        self.bytes += self.update_sum(name, &entry, u64::wrapping_add);
        self.entries.insert(name.to_vec(), entry);
    }

    fn remove(&mut self, name: &[u8]) -> Entry {
        let Some((name, entry)) = self.entries.remove_entry(name) else { return Entry::default() };
        self.bytes -= self.update_sum(&name, &entry, u64::wrapping_sub);
        if let Some(stamp) = entry.stamp {
            self.deleted.remove(&(stamp.unix_ms, name));
        }
        entry
    }

    /// Adds or subtracts the hash of an entry. Returns the entry's encoded length.
    fn update_sum(&mut self, name: &[u8], entry: &Entry, operation: fn(u64, u64) -> u64) -> usize {
        let mut text = Vec::new();
        self.write_entry(name, entry, &mut text);
        let sum = &mut self.sums[usize::from(entry.stamp.is_some())];
        *sum = operation(*sum, xxh3_64(&text));
        text.len()
    }
}

/// Returns the document with line ends in place of its deletions and outdated lines, or `None` if it has neither.
pub(super) fn blank_outdated_lines(content: &[u8]) -> Option<Vec<u8>> {
    let mut plain = None;
    let mut described = HashSet::new();
    let mut stamped = HashSet::new();
    let mut end = content.len();
    for line in content.rsplit(|byte| *byte == b'\n') {
        let counts = match parse_line(line) {
            Some((name, Some(_))) => described.insert(name),
            Some((name, None)) => {
                described.insert(name);
                stamped.insert(name);
                false
            }
            None => parse_stamp(line).is_none_or(|(_, name, _)| stamped.insert(name)),
        };
        if !counts {
            plain.get_or_insert_with(|| content.to_vec())[end - line.len()..end].fill(b'\n');
        }
        end = end.saturating_sub(line.len() + 1);
    }
    plain
}

/// Returns the cluster, the user's name and the stamp.
fn parse_stamp(line: &[u8]) -> Option<(u64, &[u8], Stamp)> {
    let mut fields = line.strip_prefix(b"#")?.splitn(4, |byte| *byte == b',');
    let mut number = || str::from_utf8(fields.next()?).ok()?.parse().ok().filter(|number| *number <= MAX_NUMBER);
    let cluster = number()?;
    let stamp = Stamp { deletions: number()?, unix_ms: number()? };
    Some((cluster, fields.next()?, stamp))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    fn list(text: &str) -> UserList {
        UserList::parse(text.as_bytes(), 7)
    }

    fn changed(mut users: UserList, name: &str, new: &str, unix_ms: u64) -> UserList {
        users.edit(users.change(&[name.into()], &list(new), unix_ms), 0);
        assert_eq!(UserList::parse(&users.encode(), 7), users);
        users
    }

    fn merge(own: &mut UserList, other: &UserList, replaces: bool) {
        own.edit(own.merge(other, replaces), 0);
    }

    #[test]
    fn an_amended_document_stays_short_and_means_the_same_in_its_plain_form() {
        for cluster in [0, 7] {
            let mut document: Vec<u8> =
                (0..50).flat_map(|n| format!("#8,0,1,{n}\nuser {n} {n:200}\n").into_bytes()).collect();
            let mut users = UserList::parse(&document, cluster);
            let mut rng = Rng::new(1);
            let mut rewrites = 0;
            for turn in 0..400 {
                let name = (rng.next_u64() % 60).to_string();
                let line = if turn % 4 == 0 { String::new() } else { format!("user {name} {turn:200}") };
                match users.edit(users.change(&[name.clone().into()], &list(&line), turn), document.len()) {
                    Edit::Append(more) => document.extend(more),
                    Edit::Replace(content) => {
                        assert_eq!(blank_outdated_lines(&content), None);
                        document = content;
                        rewrites += 1;
                    }
                }
                assert_eq!(users.line_of(name.as_bytes()).unwrap_or_default(), line.as_bytes());
                assert_eq!(UserList::parse(&document, cluster), users);
                assert!(document.len() <= 2 * users.encode().len());
                let plain = blank_outdated_lines(&document).unwrap_or_else(|| document.clone());
                assert_eq!((plain.len(), sorted_lines(&plain)), (document.len(), sorted_lines(&users.encode())));
            }
            assert!((2..12).contains(&rewrites), "{rewrites}");
        }
    }

    fn sorted_lines(text: &[u8]) -> Vec<&[u8]> {
        let mut lines: Vec<_> = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).collect();
        lines.sort_unstable();
        lines
    }

    #[test]
    fn a_deletion_outranks_a_later_change_that_has_not_seen_it() {
        let deleted = changed(list("user a,b on"), "a,b", "", 10);
        let mut stale = changed(list("user a,b on"), "a,b", "user a,b on +get", 20);
        merge(&mut stale, &deleted, false);
        assert_eq!(stale, deleted);
        merge(&mut stale, &changed(deleted, "a,b", "user a,b off", 5), false);
        assert_eq!(stale.line_of(b"a,b"), Some(&b"user a,b off"[..]));
    }

    #[test]
    fn a_command_without_a_local_effect_outranks_an_earlier_change() {
        for line in ["", "user a off"] {
            let common = changed(list(""), "a", line, 1);
            let (mut enabled, repeated) = (changed(common.clone(), "a", "user a on", 2), changed(common, "a", line, 3));
            merge(&mut enabled, &repeated, false);
            assert_eq!(enabled, repeated);
        }
    }

    #[test]
    fn users_without_a_stamp_of_this_cluster_stay_unless_they_are_replaced() {
        let (mut own, other) = (list("user own on"), list("#8,0,1,foreign\nuser foreign on\nuser own off"));
        merge(&mut own, &other, false);
        assert_eq!(own, list("user own on"));
        merge(&mut own, &other, true);
        assert_eq!(own, list("user foreign on\nuser own off"));
    }

    #[test]
    fn all_groups_forget_the_same_oldest_deletion() {
        let mut old = changed(list(""), "z", "", 1);
        let (mut new, names) = (old.clone(), (0..MAX_DELETED_USERS).map(|it| it.to_string().into_bytes()));
        new.edit(new.change(&names.collect::<Vec<_>>(), &list(""), 2), 0);
        merge(&mut old, &new, false);
        assert!(old == new && new.entries.len() == MAX_DELETED_USERS && !new.entries.contains_key(&b"z"[..]));
    }
}
