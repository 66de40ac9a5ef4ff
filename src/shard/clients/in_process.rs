//! In-process clients: threads of the HTTP server that act on behalf of a remote peer.
//!
//! Invariants
//! - A connection is a socket pair, so it needs no listener and no other process can open one.
//! - The client carries its peer's addresses, for protected mode, CLIENT LIST and ACL LOG.
//! - `maxclients` does not apply, so that a full node can be monitored. The caller bounds its number of connections.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::accepting::{assign_to_shard, is_refused_by_protected_mode};
use crate::acl::Users;
use crate::config::Config;
use crate::net::Endpoints;
use crate::observe::stats::Counters;
use crate::runtime::Signal;
use crate::session::upstream::Path;
use crate::shard::listeners::Listener;
use crate::shard::{Arrival, Env, ShardIo, Token};

/// Maximum number of connections waiting for the first shard. Further ones are refused.
const MAX_WAITING: usize = 32;

/// Whether an in-process client is accepted when the default user, or the `user` that the client will log in as, has no
/// password.
pub(crate) enum PasswordlessAccess {
    /// Allowed, subject to protected mode.
    Allowed,
    Refused {
        user: Vec<u8>,
    },
}

/// The endpoint through which threads of this process connect to the node.
pub(crate) struct InProcess {
    signal: Signal,
    state: Mutex<State>,
}

struct State {
    waiting: Vec<(Arrival, PasswordlessAccess)>,
    config: Arc<Config>,
}

impl InProcess {
    pub(crate) fn new(config: Arc<Config>) -> io::Result<InProcess> {
        Ok(InProcess { signal: Signal::new()?, state: Mutex::new(State { waiting: Vec::new(), config }) })
    }

    /// Opens a connection to the node. If the node refuses it, it is closed without a reply.
    pub(crate) fn connect(&self, ends: Endpoints, open_node: PasswordlessAccess) -> io::Result<UnixStream> {
        let (own, other) = UnixStream::pair()?;
        let mut state = self.state();
        if state.waiting.len() >= MAX_WAITING {
            return Err(io::Error::other("the first shard does not accept connections"));
        }
        state
            .waiting
            .push((Arrival { fd: other.into(), ends, listener: Listener::InProcess, path: Path::Direct }, open_node));
        drop(state);
        self.signal.raise();
        Ok(own)
    }

    /// Returns the current configuration.
    pub(crate) fn config(&self) -> Arc<Config> {
        self.state().config.clone()
    }

    pub(in crate::shard) fn set_config(&self, config: Arc<Config>) {
        self.state().config = config;
    }

    /// Makes the shard that owns `io` accept in-process connections.
    pub(crate) fn listen(&self, io: &mut ShardIo) {
        io.watch(Token::InProcess, self.signal.fd());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Refuses the waiting connections or assigns them to shards. Returns those that this shard is to serve.
#[cold]
pub(in crate::shard) fn accept(env: &Env, users: &Users, counters: &mut Counters, io: &mut ShardIo) -> Vec<Arrival> {
    let Some(in_process) = &env.shared.process.in_process else { return Vec::new() };
    in_process.signal.take();
    let waiting = std::mem::take(&mut in_process.state().waiting);
    let mut own = Vec::new();
    for (arrival, open_node) in waiting {
        let is_refused = matches!(open_node, PasswordlessAccess::Refused { user }
            if users.allows_anonymous() || users.get(&user).is_some_and(|user| user.takes_any_password()));
        if is_refused_by_protected_mode(&env.config, users, &arrival.ends) || is_refused {
            counters.connections_rejected += 1;
        } else {
            own.extend(assign_to_shard(env, io, arrival));
        }
    }
    own
}
