//! Client connections on one shard, in the order of their life. Per-client state is in [`crate::session`].
//!
//! - `listeners.rs` opens the listening sockets, and `in_process.rs` is the HTTP server's way in.
//!   `group_ports.rs` is that of a group's primary port.
//! - `accepting.rs` refuses a connection or assigns it to a shard. `tls.rs` handles its handshake.
//!   `reserve.rs` admits a group's members beyond `maxclients`.
//! - `input.rs` passes its bytes to the pipeline, and `output.rs` sends its replies.
//! - `memory.rs` sets the limits on what it holds. `postponing.rs` makes it wait if it does not read, and
//!   `evicting.rs` closes the largest clients. `stalls.rs` decides whether a client has stalled.
//! - `credit.rs` makes it wait for headroom: for a request in `intake.rs`, and for a reply in `replies.rs`.
//! - `pauses.rs` holds its commands during CLIENT PAUSE and the node's own write pauses. `short_load.rs` holds them
//!   while a starting node loads small files.
//! - `closing.rs` closes it, or `handover.rs` passes it to the control executor as a replica. `lingering.rs` closes
//!   the clients of a group's former primary.

pub(super) mod accepting;
mod closing;
pub(super) mod credit;
mod evicting;
pub(super) mod group_ports;
mod handover;
pub(super) mod in_process;
mod input;
mod intake;
pub(super) mod lingering;
pub(crate) mod listeners;
pub(super) mod memory;
pub(super) mod output;
pub(super) mod pauses;
mod postponing;
pub(super) mod replies;
pub(super) mod reserve;
pub(super) mod short_load;
mod stalls;
pub(super) mod tls;

/// What happens to a client after its input or output has been handled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposition {
    Keep,
    Close,
    /// Hand the connection over to the control executor.
    HandOver,
}
