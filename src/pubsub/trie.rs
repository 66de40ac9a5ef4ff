//! A map from names whose copies share their memory: a hash trie with copy-on-write nodes.
//!
//! Copying the map costs one reference count. A change then copies only the nodes on its path. The leaves hold many
//! entries each, because a node per entry, as in the usual persistent maps, would double the memory of a channel.
//!
//! Invariants
//! - No node is empty.
//! - A leaf is sorted by hash and name. Branches use the hash from its highest bits on, so a walk has that order too.

use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock};

use rapidhash::quality::RandomState;

use super::Name;

/// The bits of a hash that select a child of a branch.
const BRANCH_BITS: u32 = 4;
/// A leaf with more entries becomes a branch, and a branch with a quarter of them becomes a leaf.
const MAX_LEAF_ENTRIES: usize = if cfg!(test) { 4 } else { 32 };

#[derive(Clone, Default)]
pub(super) struct Trie<V>(Option<Arc<Node<V>>>);

#[derive(Clone)]
enum Node<V> {
    Leaf(Vec<Entry<V>>),
    Branch { len: usize, children: Box<[Trie<V>; 1 << BRANCH_BITS]> },
}

#[derive(Clone)]
struct Entry<V> {
    hash: u64,
    name: Name,
    value: V,
}

impl<V: Clone + Default> Trie<V> {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn len(&self) -> usize {
        match self.0.as_deref() {
            None => 0,
            Some(Node::Leaf(entries)) => entries.len(),
            Some(Node::Branch { len, .. }) => *len,
        }
    }

    /// Returns the stored name and its value.
    pub(super) fn get(&self, name: &[u8]) -> Option<(&Name, &V)> {
        let mut node = self.0.as_deref()?;
        let hash = hash_of(name);
        let mut used_bits = 0;
        loop {
            match node {
                Node::Branch { children, .. } => node = children[child_index(hash, used_bits)].0.as_deref()?,
                Node::Leaf(entries) => {
                    let entry = &entries[search(entries, hash, name).ok()?];
                    return Some((&entry.name, &entry.value));
                }
            }
            used_bits += BRANCH_BITS;
        }
    }

    pub(super) fn for_each<'a>(&'a self, mut f: impl FnMut(&'a Name, &'a V)) {
        self.walk(&mut |entry| f(&entry.name, &entry.value));
    }

    /// Lets `change` edit the value of a name, which is the default if it has none. The name stays if `change` returns
    /// true.
    pub(super) fn update(&mut self, name: &Name, change: impl FnOnce(&mut V) -> bool) {
        self.update_below(0, hash_of(name), name, change);
    }

    fn update_below(&mut self, used_bits: u32, hash: u64, name: &Name, change: impl FnOnce(&mut V) -> bool) {
        match Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())))) {
            Node::Branch { len, children } => {
                let child = &mut children[child_index(hash, used_bits)];
                *len -= child.len();
                child.update_below(used_bits + BRANCH_BITS, hash, name, change);
                *len += child.len();
                if *len <= MAX_LEAF_ENTRIES / 4 {
                    let mut entries = Vec::with_capacity(*len);
                    self.walk(&mut |entry| entries.push(entry.clone()));
                    *self = Trie::leaf(entries);
                }
            }
            Node::Leaf(entries) => {
                let at = search(entries, hash, name).unwrap_or_else(|at| {
                    entries.reserve_exact(1);
                    entries.insert(at, Entry { hash, name: name.clone(), value: V::default() });
                    at
                });
                if !change(&mut entries[at].value) {
                    entries.remove(at);
                    entries.shrink_to_fit();
                }
                if entries.is_empty() {
                    self.0 = None;
                } else if entries.len() > MAX_LEAF_ENTRIES && used_bits < u64::BITS {
                    *self = Trie::branch(entries, used_bits);
                }
            }
        }
    }

    fn leaf(entries: Vec<Entry<V>>) -> Trie<V> {
        Trie((!entries.is_empty()).then(|| Arc::new(Node::Leaf(entries))))
    }

    fn branch(entries: &[Entry<V>], used_bits: u32) -> Trie<V> {
        let index_of = |entry: &Entry<V>| child_index(entry.hash, used_bits);
        let mut children: Box<[Trie<V>; 1 << BRANCH_BITS]> = Box::default();
        for group in entries.chunk_by(|a, b| index_of(a) == index_of(b)) {
            children[index_of(&group[0])] = Trie::leaf(group.to_vec());
        }
        Trie(Some(Arc::new(Node::Branch { len: entries.len(), children })))
    }

    fn walk<'a>(&'a self, f: &mut impl FnMut(&'a Entry<V>)) {
        match self.0.as_deref() {
            None => {}
            Some(Node::Leaf(entries)) => entries.iter().for_each(f),
            Some(Node::Branch { children, .. }) => children.iter().for_each(|child| child.walk(f)),
        }
    }
}

fn hash_of(name: &[u8]) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);
    HASHER.hash_one(name)
}

fn child_index(hash: u64, used_bits: u32) -> usize {
    (hash << used_bits >> (u64::BITS - BRANCH_BITS)) as usize
}

fn search<V>(entries: &[Entry<V>], hash: u64, name: &[u8]) -> Result<usize, usize> {
    entries.binary_search_by(|entry| entry.hash.cmp(&hash).then_with(|| (*entry.name).cmp(name)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::rng::Rng;

    fn assert_holds(trie: &Trie<u32>, model: &BTreeMap<Name, u32>) {
        let mut found = BTreeMap::new();
        trie.for_each(|name, value| assert_eq!(found.insert(name.clone(), *value), None));
        assert_eq!((&found, trie.len(), trie.is_empty()), (model, model.len(), model.is_empty()));
        assert!(model.iter().all(|entry| trie.get(entry.0) == Some(entry)));
        assert_eq!(trie.get(b"absent"), None);
    }

    #[test]
    fn copies_keep_their_content_while_the_original_grows_and_empties() {
        let mut rng = Rng::new(1);
        let mut trie = Trie::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        for step in 0..8000_u32 {
            let number = if step < 7500 { rng.next_u64() % 500 } else { u64::from(step % 500) };
            let name = Name::from(number.to_string().as_bytes());
            let stays = u64::from(step) < rng.next_u64() % 7500;
            trie.update(&name, |value| {
                assert_eq!(*value, model.remove(&name).unwrap_or(0));
                *value = step;
                stays
            });
            model.extend(stays.then_some((name, step)));
            if step % 97 == 0 {
                copies.push((trie.clone(), model.clone()));
            }
        }
        assert!(trie.is_empty());
        copies.iter().for_each(|(trie, model)| assert_holds(trie, model));
    }
}
