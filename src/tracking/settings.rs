//! The tracking options of one client.

use std::collections::BTreeSet;

use super::{Reason, Route, Tracker};

/// Which keys a client tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The keys that it has read.
    #[default]
    Reads,
    /// The keys read by the command after CLIENT CACHING YES.
    OptIn,
    /// The keys that it has read, except by the command after CLIENT CACHING NO.
    OptOut,
    /// All keys with one of its prefixes.
    Broadcast,
}

/// The client that receives the invalidations instead (REDIRECT).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The target's client ID.
    pub id: u64,
    /// `None` once the target is known to have disconnected.
    pub target: Option<Tracker>,
}

/// The options of a client that has tracking on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub mode: Mode,
    /// Whether the client is not notified of its own changes (NOLOOP).
    pub noloop: bool,
    /// Whether CLIENT CACHING was sent for the next command or transaction. Changing the tracking mode does not reset
    /// the flag.
    pub caching: bool,
    pub redirect: Option<Redirect>,
    /// The prefixes for [`Mode::Broadcast`]. The empty prefix matches all keys.
    pub prefixes: BTreeSet<Vec<u8>>,
}

/// The part of a client's settings that decides which invalidations it gets.
#[derive(Clone, Copy, Debug)]
pub struct Interest {
    broadcast: bool,
    noloop: bool,
}

impl Interest {
    pub fn wants(self, reason: Reason) -> bool {
        match reason {
            Reason::Read => !self.broadcast,
            Reason::Own => !self.broadcast && !self.noloop,
            Reason::Broadcast => self.broadcast,
            Reason::Redirected(_) => false,
        }
    }
}

impl Settings {
    pub fn interest(&self) -> Interest {
        Interest { broadcast: self.mode == Mode::Broadcast, noloop: self.noloop }
    }

    /// Returns where the invalidations of `client` must be sent, if these settings redirect them to another client.
    pub fn route(&self, client: Tracker) -> Option<Route> {
        let target = self.redirect?.target.filter(|target| *target != client)?;
        Some(Route { target, interest: self.interest() })
    }

    /// Whether the reads of the current command must be tracked.
    pub fn tracks_reads(&self) -> bool {
        match self.mode {
            Mode::Reads => true,
            Mode::OptIn => self.caching,
            Mode::OptOut => !self.caching,
            Mode::Broadcast => false,
        }
    }

    /// Returns whether the client redirects its invalidations to a client that is known to have disconnected.
    pub fn is_broken(&self) -> bool {
        self.redirect.is_some_and(|redirect| redirect.target.is_none())
    }
}
