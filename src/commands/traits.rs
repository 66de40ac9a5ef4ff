//! The combined flags of several commands, from which a node decides whether a whole transaction may run.

use super::{Command, Flags, Handler, Server};

/// The combined flags of a group of commands, such as a MULTI block, for checking whether the node's state allows them
/// all. It records the flags that at least one command has, and the flags that at least one command lacks. An empty
/// group passes every check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CombinedFlags {
    has: Flags,
    lacks: Flags,
}

impl CombinedFlags {
    pub(crate) fn of(command: &Command) -> CombinedFlags {
        let mut flags = command.flags;
        if matches!(command.handler, Handler::Server(Server::ReplicaOf)) {
            // Unlike in Redis, REPLICAOF is allowed while the node loads data, because it is the way to abort a load
            // that never ends.
            flags = flags.without(Flags::NO_ASYNC_LOADING) | Flags::LOADING;
        }
        CombinedFlags::of_flags(flags)
    }

    pub(crate) fn of_flags(flags: Flags) -> CombinedFlags {
        CombinedFlags { has: flags, lacks: Flags(!flags.0) }
    }

    pub(crate) fn and(self, other: CombinedFlags) -> CombinedFlags {
        CombinedFlags { has: self.has | other.has, lacks: self.lacks | other.lacks }
    }

    /// Returns the flags that at least one of the commands has.
    pub(crate) fn flags(self) -> Flags {
        self.has
    }

    /// Returns the flags that at least one of the commands lacks.
    pub(crate) fn missing_flags(self) -> Flags {
        self.lacks
    }

    /// Returns whether any of the commands may be propagated to replicas.
    pub(crate) fn may_propagate(self) -> bool {
        self.has.has(Flags::WRITE) || self.has.has(Flags::MAY_REPLICATE)
    }
}
