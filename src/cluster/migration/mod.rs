//! Atomic slot migration: slots move to another node as a snapshot, the writes that follow it, and one hand-over.
//!
//! The source connects to the target's client port and speaks Valkey 9's `CLUSTER SYNCSLOTS`, so either side may be a Valkey:
//!
//! ```text
//! source                                      target
//! ESTABLISH                               ->  hides the slots, removes leftover keys, answers OK
//! keys as commands, and writes to them    ->  runs them; they reach its replicas and its append-only file
//! SNAPSHOT-EOF                            ->  waits for its replicas and syncs its append-only file
//! pauses writes                           <-  REQUEST-PAUSE
//! the last writes, PAUSED                 ->  the same, but the replicas get only a moment
//!                                         <-  REQUEST-FAILOVER
//! FAILOVER-GRANTED                        ->  claims the slots under a new epoch
//! answers MOVED, resumes, drops the keys  <-  (cluster bus)
//! ```
//!
//! [`Job`] is that exchange, [`Feed`] produces what the source sends and [`Intake`] checks it on the target. None of them has sockets or a clock; the
//! driver is `replication/cluster/migration`. Redis's `CLUSTER MIGRATION IMPORT` asks the source to begin the same exchange. Redis's own protocol
//! between nodes is not spoken: with a Redis on the other side the job fails at once, and slots move with MIGRATE instead.
//!
//! Failures
//! - Until the grant the source has all data and serves it. A lost link, silence for `repl-timeout`, a flush, a failover of either side, a command that
//!   fails on the target (for lack of memory, say), or more unsent writes than `client-output-buffer-limit replica` allows fail the job. The target
//!   then removes what it has received. So does a replica of it that is promoted, and a target that restarts from its append-only file ([`Inherited`]).
//! - A planned failover of either side that begins during the hand-over waits for its outcome ([`Job::delays`]).
//! - The pause holds all writes of the source, normally for milliseconds, and until the grant for `cluster-manual-failover-timeout` at most.
//! - After the grant the source cannot tell whether the target has claimed, so it stays paused, whatever becomes of the link. The target honours a grant
//!   only for a short time. If that time and one and a half node timeouts pass in a working cluster without news, no claim has reached the majority. The
//!   source then claims the slots itself, with an epoch above the one that the target may have saved, and resumes.
//! - The source removes its keys when it hears of the claim. A target that cannot save `nodes.conf` does not ask for the slots, and its claim waits for the
//!   disk for up to a quarter of the node timeout. If that one write fails or takes longer, and the target dies before it succeeds, only its replicas have the keys.
//! - Reads are not paused: between the claim and its arrival over the bus, the source may answer with a value that the target has just overwritten.

mod feed;
mod inherited;
mod intake;
mod job;
pub mod requests;
pub mod status;
mod values;

pub use feed::{Feed, Part, Wanted};
pub use inherited::{Inherited, Note, is_note};
pub use intake::Intake;
pub use job::{Direction, End, FLUSHED, Input, Job, OUT_OF_MEMORY, Phase, Step, Timeouts, Word};
