//! What the executors and the thread of a member's extra ports (`ports/`) pass to each other.
//!
//! Invariants
//! - The lock is held only to move values in or out, so no executor waits for a client of those ports.
//! - Every queue has a limit.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::take;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};

use super::listeners::Listener;
use crate::acl::{Change, Denial, User};
use crate::config::Config;
use crate::observe::group::GroupStatus;
use crate::runtime::Signal;
use crate::shard::{Arrival, Env, Shard, ShardIo, Token};

/// The most connections, and the most denials, that wait for the first shard.
const MAX_WAITING: usize = 1024;

/// What has changed since the ports' thread last looked.
#[derive(Default)]
pub(crate) struct PortNews {
    pub status: Option<GroupStatus>,
    pub config: Option<Arc<Config>>,
    /// The changed users by name, with `None` for a deleted one.
    pub users: BTreeMap<String, Option<User>>,
    /// The users whose clients must be closed.
    pub killed_users: BTreeSet<String>,
    /// The reply to [`GroupPorts::ask_for_hand_over`].
    pub verdict: Option<Result<(), String>>,
    /// Announces the process's exit. The ports' thread drops the sender when its relays have ended.
    pub exit: Option<mpsc::Sender<()>>,
}

#[derive(Default)]
struct State {
    news: PortNews,
    connections: Vec<OwnedFd>,
    /// Each denial comes with a description of its client.
    denials: Vec<(Denial, String)>,
}

pub(crate) struct GroupPorts {
    state: Mutex<State>,
    has_news: AtomicBool,
    wants_hand_over: AtomicBool,
    /// When the control executor last confirmed the status, by [`lease_ms`](crate::base::clock::lease_ms).
    confirmed_ms: AtomicU64,
    relays: AtomicUsize,
    to_ports: Signal,
    to_control: Signal,
    to_shard: Signal,
}

impl GroupPorts {
    pub(crate) fn new() -> io::Result<GroupPorts> {
        Ok(GroupPorts {
            state: Mutex::default(),
            has_news: AtomicBool::new(false),
            wants_hand_over: AtomicBool::new(false),
            confirmed_ms: AtomicU64::new(0),
            relays: AtomicUsize::new(0),
            to_ports: Signal::new()?,
            to_control: Signal::new()?,
            to_shard: Signal::new()?,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // For the executors

    /// Changes the news, and wakes the ports' thread.
    pub(crate) fn publish(&self, change: impl FnOnce(&mut PortNews)) {
        change(&mut self.state().news);
        self.has_news.store(true, Ordering::Release);
        self.to_ports.raise();
    }

    pub(in crate::shard) fn publish_users(&self, change: &Change) {
        let removed = change.removed.iter().map(|name| (name.clone(), None));
        let users: Vec<_> =
            removed.chain(change.set.iter().map(|user| (user.name().to_owned(), Some(user.clone())))).collect();
        self.publish(|news| news.users.extend(users));
    }

    /// Records that the published status is still true. Returns the time of the previous call.
    pub(crate) fn confirm_status(&self, now_ms: u64) -> u64 {
        self.confirmed_ms.swap(now_ms, Ordering::AcqRel)
    }

    /// Returns the descriptor that signals a request for a hand-over.
    pub(crate) fn control_fd(&self) -> RawFd {
        self.to_control.fd()
    }

    pub(crate) fn take_hand_over_request(&self) -> bool {
        self.to_control.take();
        self.wants_hand_over.swap(false, Ordering::AcqRel)
    }

    /// Returns the number of clients that this member relays to another.
    pub(crate) fn relays(&self) -> usize {
        self.relays.load(Ordering::Relaxed)
    }

    /// Makes the shard that owns `io` take the connections and denials.
    pub(crate) fn listen(&self, io: &mut ShardIo) {
        io.watch(Token::GroupPorts, self.to_shard.fd());
    }

    // For the ports' thread

    pub(crate) fn news_signal(&self) -> &Signal {
        &self.to_ports
    }

    pub(crate) fn take_news(&self) -> Option<PortNews> {
        self.has_news.swap(false, Ordering::AcqRel).then(|| take(&mut self.state().news))
    }

    pub(crate) fn confirmed_ms(&self) -> u64 {
        self.confirmed_ms.load(Ordering::Acquire)
    }

    pub(crate) fn report_relays(&self, count: usize) {
        self.relays.store(count, Ordering::Relaxed);
    }

    /// Asks the group for a planned failover. The next request must wait for the verdict.
    pub(crate) fn ask_for_hand_over(&self) {
        self.wants_hand_over.store(true, Ordering::Release);
        self.to_control.raise();
    }

    /// Passes a new connection of the primary port to the shards. Returns it if too many are waiting.
    pub(crate) fn pass_connection(&self, fd: OwnedFd) -> Result<(), OwnedFd> {
        let mut state = self.state();
        if state.connections.len() >= MAX_WAITING {
            return Err(fd);
        }
        state.connections.push(fd);
        drop(state);
        self.to_shard.raise();
        Ok(())
    }

    /// Returns the number of passed connections that the first shard has not taken yet.
    pub(crate) fn passed_connections(&self) -> usize {
        self.state().connections.len()
    }

    /// Adds an entry to ACL LOG, unless too many are waiting.
    pub(crate) fn log_denial(&self, denial: Denial, client: String) {
        let mut state = self.state();
        if state.denials.len() < MAX_WAITING {
            state.denials.push((denial, client));
            drop(state);
            self.to_shard.raise();
        }
    }
}

impl Env {
    /// Returns the group's ports if this is the shard that keeps them informed.
    pub(in crate::shard) fn group_ports(&self) -> Option<&GroupPorts> {
        self.shared.process.group_ports.as_deref().filter(|_| self.id == 0)
    }
}

impl Shard {
    /// Takes the waiting connections and denials.
    #[cold]
    pub(in crate::shard) fn on_group_ports_signal(&mut self, io: &mut ShardIo) {
        let Some(ports) = self.env.group_ports() else { return };
        ports.to_shard.take();
        let mut state = ports.state();
        let connections = take(&mut state.connections);
        let denials = take(&mut state.denials);
        drop(state);
        for fd in connections {
            self.accept(io, Arrival::accepted(fd, Listener::Primary));
        }
        for (denial, client) in denials {
            self.authorizer().deny_outside(denial, client);
        }
    }
}
