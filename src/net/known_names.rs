//! The last answer for each host name, shared by all threads, so that links can be made while the name service fails.
//!
//! Invariants
//! - A name that the service denies is forgotten, because its address may belong to another node by now. It stays while
//!   a connection to it is open, which proves the address.
//! - At most [`MAX_KNOWN_NAMES`] names are kept.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The most remembered names. A further one displaces the oldest answer, if possible one without a connection.
pub const MAX_KNOWN_NAMES: usize = 1024;
/// How long a changed answer is final. Otherwise a slow service that rotates its answers would end every new link.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// The names in the order of their last answers.
pub(super) struct KnownNames(Vec<KnownName>);

struct KnownName {
    name: String,
    addresses: Vec<SocketAddr>,
    moved_at: Option<Instant>,
    proof: Proof,
}

/// The token that an open connection holds for its name.
#[derive(Clone, Default)]
pub(super) struct Proof(Arc<()>);

pub(super) struct LastAnswer {
    pub addresses: Vec<SocketAddr>,
    /// Whether the name has just moved here, so that the next answer need not confirm it.
    pub is_final: bool,
}

impl KnownName {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.proof.0) > 1
    }
}

impl KnownNames {
    pub(super) fn lock() -> MutexGuard<'static, KnownNames> {
        static NAMES: Mutex<KnownNames> = Mutex::new(KnownNames(Vec::new()));
        NAMES.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the result of a lookup.
    pub(super) fn learn(&mut self, name: &str, found: &io::Result<Vec<SocketAddr>>) {
        match found {
            Ok(addresses) if !addresses.is_empty() => self.insert(name, addresses.clone()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {}
            Ok(_) | Err(_) => self.0.retain(|known| known.name != name || known.is_connected()),
        }
    }

    pub(super) fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        let known = self.0.iter().find(|known| known.name == name)?;
        let is_final = known.moved_at.is_some_and(|at| at.elapsed() < SETTLING_TIME);
        Some(LastAnswer { addresses: known.addresses.clone(), is_final })
    }

    pub(super) fn proof(&self, name: &str) -> Option<Proof> {
        self.0.iter().find(|known| known.name == name).map(|known| known.proof.clone())
    }

    fn insert(&mut self, name: &str, addresses: Vec<SocketAddr>) {
        let old = self.0.iter().position(|known| known.name == name).map(|place| self.0.remove(place));
        if self.0.len() == MAX_KNOWN_NAMES {
            self.0.remove(self.0.iter().position(|known| !known.is_connected()).unwrap_or(0));
        }
        let moved_at = match &old {
            Some(old) if old.addresses.iter().all(|address| addresses.contains(address)) => old.moved_at,
            Some(_) => Some(Instant::now()),
            None => None,
        };
        let proof = old.map(|old| old.proof).unwrap_or_default();
        self.0.push(KnownName { name: name.to_owned(), addresses, moved_at, proof });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learn(names: &mut KnownNames, name: &str) {
        names.learn(name, &Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))]));
    }

    #[test]
    fn a_denied_name_is_kept_only_while_it_is_connected() {
        let mut names = KnownNames(Vec::new());
        learn(&mut names, "a");
        names.learn("a", &Err(io::Error::other("no server answers")));
        let proof = names.proof("a").expect("a failure keeps the name");
        names.learn("a", &Err(io::ErrorKind::NotFound.into()));
        assert!(names.last_answer("a").is_some());
        drop(proof);
        names.learn("a", &Err(io::ErrorKind::NotFound.into()));
        assert!(names.last_answer("a").is_none());
    }

    #[test]
    fn a_name_beyond_the_limit_displaces_the_oldest_without_a_connection() {
        let mut names = KnownNames(Vec::new());
        (0..MAX_KNOWN_NAMES).for_each(|number| learn(&mut names, &number.to_string()));
        let _proof = names.proof("0");
        learn(&mut names, "new");
        assert_eq!(["0", "1", "2", "new"].map(|name| names.last_answer(name).is_some()), [true, false, true, true]);
    }
}
