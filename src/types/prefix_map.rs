//! A map that finds the entries whose keys are prefixes of a text. That takes one lookup per distinct length of key.

use std::collections::BTreeMap;

use crate::base::shrinking::Map;

#[derive(Debug, Default)]
pub(crate) struct PrefixMap<V> {
    /// None of the inner maps is empty.
    by_length: BTreeMap<usize, Map<Box<[u8]>, V>>,
}

impl<V: Default> PrefixMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_length.values().map(|entries| entries.len()).sum()
    }

    pub(crate) fn get_mut(&mut self, prefix: &[u8]) -> Option<&mut V> {
        self.by_length.get_mut(&prefix.len())?.get_mut(prefix)
    }

    pub(crate) fn get_or_default(&mut self, prefix: &[u8]) -> &mut V {
        self.by_length.entry(prefix.len()).or_default().entry(prefix.into()).or_default()
    }

    pub(crate) fn remove(&mut self, prefix: &[u8]) {
        let Some(entries) = self.by_length.get_mut(&prefix.len()) else { return };
        entries.remove(prefix);
        if entries.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    /// Iterates over the values of the prefixes of `text`.
    #[inline]
    pub(crate) fn matching(&self, text: &[u8]) -> impl Iterator<Item = &V> {
        self.by_length.range(..=text.len()).filter_map(|(length, entries)| entries.get(&text[..*length]))
    }

    /// Iterates over the prefixes of `text`, with their values.
    pub(crate) fn matching_mut(&mut self, text: &[u8]) -> impl Iterator<Item = (&[u8], &mut V)> {
        let fitting = self.by_length.range_mut(..=text.len());
        let found = fitting.filter_map(|(length, entries)| entries.get_key_value_mut(&text[..*length]));
        found.map(|(prefix, value)| (&**prefix, value))
    }
}
