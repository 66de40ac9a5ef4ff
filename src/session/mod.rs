//! Who sends commands, and what is kept for them.
//!
//! A [`Session`] is what commands run under (database, protocol, modes), whoever sends them: a client, or the stream of a primary. A [`client::Client`] is a
//! session with its input, its replies and its MULTI block; the [`table::ClientTable`] has those of one core.
//!
//! Guarantee: replies leave in the order of their commands, whichever core answers first ([`reply_queue`]).
//!
//! Never reads or writes a socket, and knows nothing of how keys are stored. `shard/clients/` does the I/O.

pub mod batch;
pub mod client;
pub mod limits;
pub mod multi;
pub mod placement;
pub mod query_buffer;
pub mod reply_queue;
pub mod table;
pub mod usage;

use std::rc::Rc;

use crate::acl::{User, Users};
use crate::commands::clients::ReplyMode;
use crate::resp::Proto;

/// What makes a client's commands go another way than straight to their execution. All false for nearly every client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modes {
    /// Commands are queued since MULTI.
    pub in_multi: bool,
    /// The commands of EXEC are running.
    pub in_block: bool,
    /// The commands come from the primary's replication stream.
    pub applies: bool,
}

impl Modes {
    #[inline]
    pub fn any(self) -> bool {
        self != Modes::default()
    }
}

/// What the redirection of a command depends on in cluster mode. It travels with the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Routing(u8);

impl Routing {
    pub const ASKING: Routing = Routing(1);
    pub const READ_ONLY: Routing = Routing(1 << 1);
    /// Of the client's connection: they decide which address of another node it is told.
    pub const TLS: Routing = Routing(1 << 2);
    pub const IPV6: Routing = Routing(1 << 3);

    #[inline]
    pub fn has(self, flag: Routing) -> bool {
        self.0 & flag.0 != 0
    }

    #[inline]
    pub fn with(self, flag: Routing, on: bool) -> Routing {
        Routing(self.0 & !flag.0 | if on { flag.0 } else { 0 })
    }
}

/// `U` stands for the user: a core's own copy, or its name while the session is between two cores.
pub struct Session<U = Rc<User>> {
    pub database: usize,
    pub proto: Proto,
    /// `None` for what the node runs on its own behalf, such as the stream of its primary.
    user: Option<U>,
    /// It has logged in, or the default user needs no password.
    authenticated: bool,
    /// It has given a password, or came when none was needed.
    logged_in: bool,
    is_checked: bool,
    pub no_evict: bool,
    pub no_touch: bool,
    /// READONLY: a replica does not redirect its reads.
    pub read_only: bool,
    /// ASKING: the next command, or MULTI block, may use a slot that is being imported.
    pub asking: bool,
    /// How the commands to come are answered.
    pub reply_mode: ReplyMode,
    pub modes: Modes,
}

impl<U> Session<U> {
    fn with_user<V>(&self, user: Option<V>) -> Session<V> {
        let Session { database, proto, authenticated, logged_in, is_checked, .. } = *self;
        let Session { no_evict, no_touch, read_only, asking, reply_mode, modes, .. } = *self;
        Session {
            database,
            proto,
            user,
            authenticated,
            logged_in,
            is_checked,
            no_evict,
            no_touch,
            read_only,
            asking,
            reply_mode,
            modes,
        }
    }
}

impl Session<String> {
    /// A client's session on the core that has these users. `None` if its user is not among them.
    pub fn attach(&self, users: &Users) -> Option<Session> {
        let mut session = self.with_user(Some(users.get(self.user.as_ref()?.as_bytes())?.clone()));
        session.update_user(users);
        Some(session)
    }
}

impl Session {
    /// The form in which it can be sent to another core.
    pub fn detach(self) -> Session<String> {
        self.with_user(self.user.as_ref().map(|user| user.name().to_owned()))
    }

    /// A session of the node itself, which may do everything.
    pub fn internal() -> Session {
        Session {
            database: 0,
            proto: Proto::Resp2,
            user: None,
            authenticated: true,
            logged_in: true,
            is_checked: false,
            no_evict: false,
            no_touch: false,
            read_only: false,
            asking: false,
            reply_mode: ReplyMode::On,
            modes: Modes::default(),
        }
    }

    /// The session of a new connection.
    pub fn new(users: &Users) -> Session {
        let mut session = Session { logged_in: users.are_open(), ..Session::internal() };
        session.set_user(users.default_user().clone(), users.are_open());
        session
    }

    /// A command has been answered.
    pub fn end_asking(&mut self) {
        self.asking &= self.modes.in_multi;
    }

    pub fn log_in(&mut self, user: Rc<User>) {
        self.logged_in = true;
        self.set_user(user, true);
    }

    /// Follows a change of users. Who has logged in stays so, also if the user is switched off or gets another password.
    pub fn update_user(&mut self, users: &Users) {
        if let Some(user) = self.user.as_ref().and_then(|user| users.get(user.name().as_bytes())) {
            self.set_user(user.clone(), self.logged_in || users.are_open());
        }
    }

    fn set_user(&mut self, user: Rc<User>, authenticated: bool) {
        self.authenticated = authenticated;
        self.is_checked = !authenticated || !user.is_unrestricted();
        self.user = Some(user);
    }

    pub fn user(&self) -> Option<&Rc<User>> {
        self.user.as_ref()
    }

    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// Whether there is any command that it may not use: it is not authenticated, or its user is restricted.
    #[inline]
    pub fn is_checked(&self) -> bool {
        self.is_checked
    }

    /// The user, if its commands have to be checked.
    #[inline]
    pub fn restricted_user(&self) -> Option<&Rc<User>> {
        self.user.as_ref().filter(|_| self.is_checked)
    }
}
