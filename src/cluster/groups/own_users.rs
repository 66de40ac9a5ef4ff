//! The users that a primary offers to the other groups: a copy of its document, as far as a majority has saved it.
//!
//! Releases up to 0.5.0 compare digests of the sorted list, and fetch that list. Both take time in proportion to all users,
//! so they are made only for such a primary.

use std::cell::OnceCell;

use super::message::UsersState;
use crate::group::catalog::{Cursor, UserList};
use crate::group::wire::MAX_NUMBER;

#[derive(Default)]
pub(crate) struct OwnUsers {
    state: UsersState,
    cluster: u64,
    content: Vec<u8>,
    generation: u64,
    sorted: OnceCell<(UsersState, Vec<u8>)>,
}

impl OwnUsers {
    pub(crate) fn not_shared() -> OwnUsers {
        OwnUsers { state: UsersState::NotShared, ..OwnUsers::default() }
    }

    /// Starts a new document. `generation` must differ from those of the group's earlier documents.
    pub(crate) fn begin(generation: u64) -> OwnUsers {
        OwnUsers { generation: generation % MAX_NUMBER, ..OwnUsers::default() }
    }

    /// Appends confirmed bytes, after which the document has the users of `list`.
    pub(crate) fn extend(&mut self, more: &[u8], list: &UserList) {
        self.state = UsersState::Confirmed { changes: list.digest(true), others: list.digest(false) };
        self.cluster = list.cluster();
        self.content.extend_from_slice(more);
        self.sorted.take();
    }

    pub(super) fn state(&self, has_earlier_peer: bool) -> UsersState {
        if has_earlier_peer && self.state.changes().is_some() { self.sorted().0 } else { self.state }
    }

    pub(super) fn end(&self) -> Cursor {
        Cursor { generation: self.generation, bytes: self.content.len() as u64 }
    }

    /// Returns what a primary lacks that has merged up to `since`. One of an earlier release has no cursor.
    pub(super) fn after(&self, since: Option<Cursor>) -> &[u8] {
        match since {
            Some(since) => &self.content[since.offset_in(self.end())..],
            None => &self.sorted().1,
        }
    }

    fn sorted(&self) -> &(UsersState, Vec<u8>) {
        self.sorted.get_or_init(|| {
            let list = UserList::parse(&self.content, self.cluster);
            let state = UsersState::Confirmed { changes: list.sorted_digest(true), others: list.sorted_digest(false) };
            (state, list.encode())
        })
    }
}
