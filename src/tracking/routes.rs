//! The redirections of all clients of the node (`CLIENT TRACKING ... REDIRECT`).
//!
//! The shard that sees a change sends the invalidation straight to the target's shard. A detour through the shard of
//! the tracking client would let the messages that the same write publishes overtake it.
//!
//! Each shard looks routes up through its own [`RouteCache`]. A look-up takes the shared lock only while some client
//! redirects, and only once per shard and client until the routes change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use super::Tracker;
use super::settings::Interest;
use crate::base::shrinking::Map;

/// The maximum number of clients in one [`RouteCache`]. A full cache is cleared, which also drops disconnected clients.
const MAX_CACHED_CLIENTS: usize = 16 * 1024;

/// Where a client's invalidations go, and which of them it wants.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub target: Tracker,
    pub interest: Interest,
}

#[derive(Default)]
pub struct Routes {
    has_any: AtomicBool,
    /// Counts the changes to `by_client`.
    version: AtomicU64,
    by_client: RwLock<Map<Tracker, Route>>,
}

impl Routes {
    fn get(&self, client: Tracker) -> Option<Route> {
        self.by_client.read().unwrap_or_else(PoisonError::into_inner).get(&client).copied()
    }

    /// Sets or removes a client's route. Only the client's own shard calls this.
    pub fn set(&self, client: Tracker, route: Option<Route>) {
        if route.is_none() && !self.has_any.load(Ordering::Acquire) {
            return;
        }
        let mut routes = self.by_client.write().unwrap_or_else(PoisonError::into_inner);
        let before = match route {
            Some(route) => routes.insert(client, route),
            None => routes.remove(&client),
        };
        if before.is_some() || route.is_some() {
            self.version.fetch_add(1, Ordering::Release);
            self.has_any.store(!routes.is_empty(), Ordering::Release);
        }
    }
}

/// One shard's cache of look-ups in [`Routes`]. The cache is valid until the routes change.
#[derive(Default)]
pub struct RouteCache {
    version: u64,
    by_client: Map<Tracker, Option<Route>>,
}

impl RouteCache {
    /// The current route of a client, if it redirects.
    pub fn get(&mut self, routes: &Routes, client: Tracker) -> Option<Route> {
        if !routes.has_any.load(Ordering::Acquire) {
            return None;
        }
        // Read the version before the route, so that an outdated route is never cached under a newer version.
        let version = routes.version.load(Ordering::Acquire);
        if version != self.version || self.by_client.len() >= MAX_CACHED_CLIENTS {
            *self = RouteCache { version, by_client: Map::default() };
        }
        *self.by_client.entry(client).or_insert_with(|| routes.get(client))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::runtime::SocketId;
    use crate::tracking::Settings;

    fn client(index: usize) -> Tracker {
        Tracker { shard: 0, socket: SocketId { index: index as u32, generation: 0 } }
    }

    fn route_to(index: usize) -> Option<Route> {
        Some(Route { target: client(index), interest: Settings::default().interest() })
    }

    fn targets(cache: &mut RouteCache, routes: &Routes) -> [Option<u32>; 2] {
        [0, 1].map(|index| cache.get(routes, client(index)).map(|route| route.target.socket.index))
    }

    #[test]
    fn a_repeated_look_up_takes_no_lock() {
        let (routes, mut cache) = (Routes::default(), RouteCache::default());
        routes.set(client(0), route_to(7));
        targets(&mut cache, &routes);
        routes.set(client(2), None);
        let (report, found) = mpsc::channel();
        thread::scope(|scope| {
            let _locked = routes.by_client.write().expect("no panic yet");
            scope.spawn(|| report.send(targets(&mut cache, &routes)));
            assert_eq!(found.recv_timeout(Duration::from_secs(30)), Ok([Some(7), None]));
        });
    }

    #[test]
    fn a_cache_follows_every_change_and_is_bounded() {
        let (routes, mut cache) = (Routes::default(), RouteCache::default());
        for (index, route, expected) in [
            (0, route_to(7), [Some(7), None]),
            (1, route_to(8), [Some(7), Some(8)]),
            (0, route_to(9), [Some(9), Some(8)]),
            (1, None, [Some(9), None]),
            (0, None, [None, None]),
            (1, route_to(7), [None, Some(7)]),
        ] {
            routes.set(client(index), route);
            assert_eq!(targets(&mut cache, &routes), expected);
        }
        assert!((2..2 * MAX_CACHED_CLIENTS).all(|index| cache.get(&routes, client(index)).is_none()));
        assert!(cache.by_client.len() <= MAX_CACHED_CLIENTS);
        assert_eq!(targets(&mut cache, &routes), [None, Some(7)]);
    }
}
