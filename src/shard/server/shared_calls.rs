//! Lets concurrent calls of a command on the whole node share one result.
//!
//! The first call *leads*. Others may follow it until it begins to read, so no call gets a result from before its
//! arrival. If the leader fails, each follower computes its own result.

use std::hash::Hash;
use std::rc::Rc;

use hashbrown::HashMap;

use crate::observe::info::Sections;
use crate::runtime::task::{Receiver, Sender, Tasks};

#[derive(Default)]
pub(in crate::shard) struct SharedCalls {
    /// DBSIZE, by database.
    pub(super) counts: Followers<usize, usize>,
    pub(super) info: Followers<Sections, Rc<String>>,
}

/// The followers of each leader that has not begun to read, by their request.
#[derive(Default)]
pub(super) struct Followers<K, V>(HashMap<K, Vec<Sender<V>>>);

impl<K: Eq + Hash, V: 'static> Followers<K, V> {
    /// Follows the leader for a request. If there is none, the caller leads, and must call [`Followers::close`].
    pub(super) fn join(&mut self, tasks: &Tasks, request: K) -> Option<Receiver<V>> {
        let followers = self.0.try_insert(request, Vec::new()).err()?.entry.into_mut();
        let (sender, receiver) = tasks.oneshot();
        followers.push(sender);
        Some(receiver)
    }

    /// Returns the leader's followers. The next call leads again.
    pub(super) fn close(&mut self, request: &K) -> Vec<Sender<V>> {
        self.0.remove(request).unwrap_or_default()
    }
}
