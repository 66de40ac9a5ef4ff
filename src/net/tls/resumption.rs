//! TLS session resumption (`tls-session-caching`): session tickets, and a session cache for TLS 1.2 clients without
//! ticket support. All shards share both, because a client may reconnect to any shard.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{NoServerSessionStorage, ProducesTickets, StoresServerSessions};

use crate::base::clock;

/// The capacity of the session cache when the configuration sets no limit.
const MAX_SESSIONS: usize = 1 << 20;
/// The size limit for a resumable TLS session. A session stores every certificate that the client sent, which can add
/// up to 64 KiB.
const MAX_SESSION_BYTES: usize = 8 << 10;

#[derive(Clone, Copy)]
pub struct Sessions {
    /// The cache capacity in sessions. 0 means [`MAX_SESSIONS`].
    pub cache_size: usize,
    pub timeout_s: u32,
}

pub(super) fn configure(server: &mut ServerConfig, sessions: Option<Sessions>) -> Result<(), rustls::Error> {
    let Some(Sessions { cache_size, timeout_s }) = sessions else {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        return Ok(());
    };
    let capacity = if cache_size == 0 { MAX_SESSIONS } else { cache_size };
    let store = Arc::new(Store { ticketer: Ticketer::new()?, cache: Mutex::default(), capacity, timeout_s });
    server.session_storage = store.clone();
    server.ticketer = store;
    server.send_tls13_tickets = 1;
    Ok(())
}

/// Issues session tickets and caches sessions, both with a timeout. The implementations in rustls have no timeout, and
/// the rustls cache allocates its full size up front.
struct Store {
    ticketer: Arc<dyn ProducesTickets>,
    cache: Mutex<Cache>,
    capacity: usize,
    timeout_s: u32,
}

#[derive(Default)]
struct Cache {
    sessions: HashMap<Vec<u8>, Vec<u8>>,
    /// Session IDs, the oldest first.
    order: VecDeque<Vec<u8>>,
}

impl Store {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_deadline(&self, session: &[u8]) -> Vec<u8> {
        let deadline_ms = clock::steady_ms() + u64::from(self.timeout_s) * 1000;
        [&deadline_ms.to_le_bytes(), session].concat()
    }
}

/// Returns the session from the output of [`Store::with_deadline`], unless it has expired.
fn session_if_unexpired(stored: &[u8]) -> Option<Vec<u8>> {
    let (deadline_ms, session) = stored.split_first_chunk()?;
    (clock::steady_ms() < u64::from_le_bytes(*deadline_ms)).then(|| session.to_vec())
}

impl ProducesTickets for Store {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.timeout_s.min(self.ticketer.lifetime())
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        if session.len() > MAX_SESSION_BYTES {
            return None;
        }
        self.ticketer.encrypt(&self.with_deadline(session))
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        session_if_unexpired(&self.ticketer.decrypt(ticket)?)
    }
}

impl StoresServerSessions for Store {
    fn put(&self, id: Vec<u8>, session: Vec<u8>) -> bool {
        if session.len() > MAX_SESSION_BYTES {
            return false;
        }
        let mut cache = self.cache();
        if cache.order.len() >= self.capacity
            && let Some(oldest) = cache.order.pop_front()
        {
            cache.sessions.remove(&oldest);
        }
        cache.order.push_back(id.clone());
        cache.sessions.insert(id, self.with_deadline(&session));
        true
    }

    fn get(&self, id: &[u8]) -> Option<Vec<u8>> {
        session_if_unexpired(self.cache().sessions.get(id)?)
    }

    fn take(&self, id: &[u8]) -> Option<Vec<u8>> {
        session_if_unexpired(&self.cache().sessions.remove(id)?)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// Omits the sessions, which hold secrets.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}
