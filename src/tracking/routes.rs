//! The redirections of all clients of the node (`CLIENT TRACKING ... REDIRECT`).
//!
//! The shard that sees a change sends the invalidation straight to the target's shard. A detour through the shard of
//! the tracking client would let the messages that the same write publishes overtake it.
//!
//! The lock is taken only while some client redirects.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use hashbrown::HashMap;

use super::Tracker;
use super::settings::Interest;

/// Where a client's invalidations go, and which of them it wants.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub target: Tracker,
    pub interest: Interest,
}

#[derive(Default)]
pub struct Routes {
    has_any: AtomicBool,
    by_client: RwLock<HashMap<Tracker, Route>>,
}

impl Routes {
    pub fn get(&self, client: Tracker) -> Option<Route> {
        if !self.has_any.load(Ordering::Acquire) {
            return None;
        }
        self.by_client.read().unwrap_or_else(PoisonError::into_inner).get(&client).copied()
    }

    /// Sets or removes a client's route. Only the client's own shard does so.
    pub fn set(&self, client: Tracker, route: Option<Route>) {
        if route.is_none() && !self.has_any.load(Ordering::Acquire) {
            return;
        }
        let mut routes = self.by_client.write().unwrap_or_else(PoisonError::into_inner);
        match route {
            Some(route) => routes.insert(client, route),
            None => routes.remove(&client),
        };
        self.has_any.store(!routes.is_empty(), Ordering::Release);
    }
}
