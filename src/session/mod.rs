//! Sessions and clients: the state kept for each source of commands.
//!
//! A [`Session`] is the context that commands run in (database, protocol, modes), whether they come from a client or
//! from a primary's stream. A [`client::Client`] is a session plus its replies and MULTI state. The
//! [`table::ClientTable`] holds the clients of one shard, and `replying.rs` has its methods for writing a reply and
//! for resuming or ending a client.
//!
//! Replies are sent in command order, whichever shard responds first ([`reply_queue`]).
//!
//! Never reads or writes a socket, and knows nothing about how keys are stored. `shard/clients/` does the I/O.

pub(crate) mod batch;
pub(crate) mod client;
pub(crate) mod credit;
pub(crate) mod hold;
pub(crate) mod limits;
pub(crate) mod multi;
pub(crate) mod placement;
pub(crate) mod query_buffer;
pub(crate) mod reply_queue;
mod replying;
pub(crate) mod table;
pub(crate) mod upstream;
pub(crate) mod usage;
pub(crate) mod window;

use std::rc::Rc;

use crate::acl::{User, Users};
use crate::commands::clients::ReplyMode;
use crate::resp::Proto;

/// Session states in which commands need special handling instead of the fast path. For nearly every client, all fields
/// are false.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Modes {
    /// Whether commands are being queued after MULTI.
    pub in_multi: bool,
    /// Whether EXEC is running the queued commands.
    pub in_block: bool,
    /// Whether the commands come from the primary's replication stream.
    pub from_primary: bool,
}

impl Modes {
    #[inline]
    pub(crate) fn any(self) -> bool {
        self != Modes::default()
    }
}

/// The client flags that determine how a command is redirected in cluster mode, and which keys it sees. They are sent
/// along with a command that is forwarded to another shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routing(u8);

impl Routing {
    pub(crate) const ASKING: Routing = Routing(1);
    pub(crate) const READ_ONLY: Routing = Routing(1 << 1);
    /// The client uses TLS. This flag and `IPV6` select which address of another node a redirection gives.
    pub(crate) const TLS: Routing = Routing(1 << 2);
    pub(crate) const IPV6: Routing = Routing(1 << 3);
    pub(crate) const IMPORT_SOURCE: Routing = Routing(1 << 4);

    #[inline]
    pub(crate) fn has(self, flag: Routing) -> bool {
        self.0 & flag.0 != 0
    }

    #[inline]
    pub(crate) fn with(self, flag: Routing, on: bool) -> Routing {
        Routing(self.0 & !flag.0 | if on { flag.0 } else { 0 })
    }
}

/// The context that a client's commands run in. `U` is the type of the ACL user. It is normally a reference to the
/// shard's copy of the user, and is the user's name while the session moves between shards.
pub(crate) struct Session<U = Rc<User>> {
    pub database: usize,
    pub proto: Proto,
    /// The ACL user, or `None` for the node's internal sessions, such as the primary's stream.
    user: Option<U>,
    /// Whether the session has logged in, or the default user currently needs no password.
    authenticated: bool,
    /// Whether the session has supplied a valid password, or connected while no password was required.
    logged_in: bool,
    needs_acl_check: bool,
    /// Whether the connection was accepted beyond `maxclients`, and may only open a link between members.
    is_reserved: bool,
    pub no_evict: bool,
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: in `import-mode`, the session sees expired keys. Set it with `Client::set_import_source`.
    pub import_source: bool,
    /// The READONLY flag: a replica serves the session's reads instead of redirecting them.
    pub read_only: bool,
    /// The ASKING flag: the next command or MULTI block may use a slot that is being imported.
    pub asking: bool,
    /// The CLIENT REPLY mode for subsequent commands.
    pub reply_mode: ReplyMode,
    pub modes: Modes,
}

impl<U> Session<U> {
    fn with_user<V>(&self, user: Option<V>) -> Session<V> {
        let Session { database, proto, authenticated, logged_in, needs_acl_check: is_checked, .. } = *self;
        let Session { no_evict, no_touch, import_source, read_only, asking, reply_mode, modes, .. } = *self;
        Session {
            database,
            proto,
            user,
            authenticated,
            logged_in,
            needs_acl_check: is_checked,
            is_reserved: self.is_reserved,
            no_evict,
            no_touch,
            import_source,
            read_only,
            asking,
            reply_mode,
            modes,
        }
    }
}

impl Session<String> {
    /// Completes a session's move to another shard by looking up its user in that shard's `users`. Returns `None` if
    /// the user does not exist there.
    pub(crate) fn attach(&self, users: &Users) -> Option<Session> {
        let mut session = self.with_user(Some(users.get(self.user.as_ref()?.as_bytes())?.clone()));
        session.update_user(users);
        Some(session)
    }
}

impl Session {
    /// Converts the session to a form that can be sent to another shard.
    pub(crate) fn detach(self) -> Session<String> {
        self.with_user(self.user.as_ref().map(|user| user.name().to_owned()))
    }

    /// Creates an internal session, which has all permissions.
    pub(crate) fn internal() -> Session {
        Session {
            database: 0,
            proto: Proto::Resp2,
            user: None,
            authenticated: true,
            logged_in: true,
            needs_acl_check: false,
            is_reserved: false,
            no_evict: false,
            no_touch: false,
            import_source: false,
            read_only: false,
            asking: false,
            reply_mode: ReplyMode::On,
            modes: Modes::default(),
        }
    }

    /// Creates the session for a new connection.
    pub(crate) fn new(users: &Users) -> Session {
        let mut session = Session { logged_in: users.allows_anonymous(), ..Session::internal() };
        session.set_user(users.default_user().clone(), users.allows_anonymous());
        session
    }

    /// Marks the session of a connection that was accepted beyond `maxclients`. All its commands are then checked.
    pub(crate) fn reserved_if(self, is_reserved: bool) -> Session {
        Session { is_reserved, needs_acl_check: self.needs_acl_check || is_reserved, ..self }
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.is_reserved
    }

    /// Clears the ASKING flag after a command, unless a MULTI block is being queued.
    pub(crate) fn clear_asking_flag(&mut self) {
        self.asking &= self.modes.in_multi;
    }

    pub(crate) fn log_in(&mut self, user: Rc<User>) {
        self.logged_in = true;
        self.set_user(user, true);
    }

    /// Refreshes the user after an ACL change. A logged-in session stays logged in, even if its user is disabled or
    /// gets a new password.
    pub(crate) fn update_user(&mut self, users: &Users) {
        if let Some(user) = self.user.as_ref().and_then(|user| users.get(user.name().as_bytes())) {
            self.set_user(user.clone(), self.logged_in || users.allows_anonymous());
        }
    }

    fn set_user(&mut self, user: Rc<User>, authenticated: bool) {
        self.authenticated = authenticated;
        self.needs_acl_check = !authenticated || !user.is_unrestricted() || self.is_reserved;
        self.user = Some(user);
    }

    pub(crate) fn user(&self) -> Option<&Rc<User>> {
        self.user.as_ref()
    }

    #[inline]
    pub(crate) fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// Returns whether commands need permission checks, because the session is unauthenticated or its user is
    /// restricted.
    #[inline]
    pub(crate) fn needs_acl_check(&self) -> bool {
        self.needs_acl_check
    }

    /// Returns the user if its commands need permission checks.
    #[inline]
    pub(crate) fn restricted_user(&self) -> Option<&Rc<User>> {
        self.user.as_ref().filter(|_| self.needs_acl_check)
    }
}
