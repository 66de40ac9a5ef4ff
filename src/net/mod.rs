//! Networking: listeners, socket options, outgoing links, name resolution and TLS.
//!
//! Invariants
//! - No name is resolved on an executor, except during start-up or when the listeners change.
//! - An outgoing link has its [`SocketId`](crate::runtime::SocketId) from the start, and exactly one outcome: connected
//!   or failed.
//! - Send queues are bounded.
//!
//! Knows nothing of the protocol spoken on a connection.

mod connection;
mod known_names;
mod links;
mod listen;
pub(crate) mod resolver;
pub(crate) mod tls;

pub(crate) use connection::{
    Endpoints, disable_tcp_nodelay, endpoints, is_broken, prepare_tcp, refuse, retransmit_often,
};
pub use known_names::MAX_KNOWN_NAMES;
pub(crate) use links::{Links, Target};
pub(crate) use listen::{ListenError, OwnListener, addresses_overlap, check_address_is_free, listen_tcp, listen_unix};
pub use resolver::LOOKUP_PATIENCE;
pub(crate) use resolver::Resolver;
