//! The result of a union, intersection or difference. It borrows the names from its sources, so that a reply which finds
//! no room has cost little memory.

use hashbrown::HashTable;

use crate::types::packed::Item;

/// Distinct members and their scores.
pub(super) type Combined<'a> = Vec<(Item<'a>, f64)>;

/// Sorts the members by score, then by name. A stable sort merges the sorted runs that the sources leave.
pub(super) fn sort(members: &mut Combined<'_>) {
    // Adding zero turns -0 into 0, so that both sort as equal.
    members.sort_by(|a, b| (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then_with(|| a.0.cmp_text(b.0)));
}

/// Members with a hash index from name to position.
pub(super) struct Indexed<'a> {
    members: Combined<'a>,
    places: HashTable<u32>,
}

impl<'a> Indexed<'a> {
    pub(super) fn with_capacity(members: usize) -> Indexed<'a> {
        Indexed { members: Vec::with_capacity(members), places: HashTable::with_capacity(members) }
    }

    pub(super) fn into_members(self) -> Combined<'a> {
        self.members
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn contains(&self, name: Item<'_>) -> bool {
        self.find(name.hash_text(), name).is_some()
    }

    #[inline]
    fn find(&self, hash: u64, name: Item<'_>) -> Option<usize> {
        let has_name = |place: &u32| self.members[*place as usize].0.cmp_text(name).is_eq();
        self.places.find(hash, has_name).map(|place| *place as usize)
    }

    /// Adds a member or, if it exists, combines the two scores with `aggregate`.
    pub(super) fn merge(&mut self, name: Item<'a>, score: f64, aggregate: impl FnOnce(f64, f64) -> f64) {
        let hash = name.hash_text();
        if let Some(place) = self.find(hash, name) {
            let kept = &mut self.members[place].1;
            *kept = aggregate(*kept, score);
            return;
        }
        let Ok(place) = u32::try_from(self.members.len()) else { panic!("a union of more than 2^32 members") };
        self.members.push((name, score));
        self.places.insert_unique(hash, place, |place| self.members[*place as usize].0.hash_text());
    }
}
