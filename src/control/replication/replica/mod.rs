//! The replica's side of replication: the link to a primary, its snapshot, and its command stream.
//!
//! Invariants
//! - Each shard's data always equals the primary's at the offset that the shard has reached. The reported applied
//!   offset holds on all shards.
//! - Every read sees a prefix of the stream, in whole commands and MULTI blocks, and no later read sees a shorter one
//!   ([`dispatch`]).
//! - A link may break at any byte. An incomplete command or MULTI block has no effect, and the next link resumes after
//!   the last complete one.
//! - A snapshot replaces the data on all shards atomically, complete and verified, or not at all.
//! - A completely received snapshot is loaded even if the primary dies. A role change waits for it, unless the old data
//!   is still there.
//! - A replica that Sentinels or a cluster monitor does not copy a primary that has restarted empty ([`guard`]).
//! - Memory for unprocessed input is bounded. At the bound, the replica stops reading from the primary.
//!
//! [`io`] has the state, the socket and the clock, and `driver` carries out the link's actions. `sync` drives the
//! stages of a full resync, using [`load`] for the snapshot's content and a spool for its file. [`link`] (with
//! [`payload`]), [`stream`], [`apply`] and [`load`] are state machines without sockets, clocks or threads.
//! If the primary sends frames, all input passes through [`inbound`] first.

pub mod apply;
pub(crate) mod dispatch;
mod driver;
pub(crate) mod guard;
pub(crate) mod guard_driver;
pub mod inbound;
pub(crate) mod io;
pub(crate) mod late_reads;
pub(crate) mod link;
pub mod load;
pub(crate) mod payload;
pub(crate) mod position_state;
mod progress;
pub(in crate::control) mod repair;
mod slot_moves;
pub(crate) mod stream;
mod sync;
mod waves;
