//! Atomic slot migration: slots move to another node as a snapshot, the writes that follow it, and one hand-over.
//! `control/cluster/migration/mod.rs` drives it. Key-by-key migration is `shard/server/migrate/mod.rs`.
//!
//! The source connects to the target's client port and speaks Valkey 9's `CLUSTER SYNCSLOTS`, so either side may be a
//! Valkey node:
//!
//! ```text
//! source                                      target
//! ESTABLISH                               ->  hides the slots, removes leftover keys, answers OK
//! keys as commands, and writes to them    ->  runs them; they reach its replicas and its append-only file
//! SNAPSHOT-EOF                            ->  waits for its replicas and syncs its append-only file
//! pauses writes                           <-  REQUEST-PAUSE
//! the last writes, PAUSED                 ->  syncs its append-only file, waits briefly for its replicas
//!                                         <-  REQUEST-FAILOVER
//! FAILOVER-GRANTED                        ->  claims the slots under a new epoch
//! answers MOVED, resumes, drops the keys  <-  (cluster bus)
//! ```
//!
//! [`Job`] runs this exchange, [`Feed`] produces the source's output and [`Intake`] validates it on the target. None of
//! them has sockets or a clock: the driver is `control/cluster/migration`. Redis's `CLUSTER MIGRATION IMPORT`
//! asks the source to start the same exchange, with `SYNCSLOTS EXPORT` or else `MIGRATESLOTS`. With a Redis node on the
//! other side, the same job runs over Redis's protocol, which [`redis`] maps to these steps.
//!
//! Failures
//! - Until the grant, the source has all data and serves it. The job fails on a lost link, silence for `repl-timeout`,
//!   a flush, a failover of either side, a command that fails on the target (for example out of memory), or more unsent
//!   writes than `client-output-buffer-limit replica` allows. The target then removes the keys it has received. A
//!   promoted replica of the target and a target that restarts from its append-only file remove them too
//!   ([`Inherited`]).
//! - A planned failover of either side that begins during the hand-over waits for its outcome
//!   ([`Job::delays_failover`]).
//! - The pause blocks all writes on the source, normally for milliseconds. Before the grant it lasts at most
//!   `cluster-manual-failover-timeout`.
//! - After the grant the source cannot know whether the target has claimed the slots, so it stays paused even if the
//!   link is lost. The target honours a grant only briefly. If that time plus 1.5 node timeouts passes in a working
//!   cluster without a claim, none has reached the majority. The source then reclaims the slots, with an epoch above
//!   any that the target may have saved, and resumes.
//! - The source removes its keys when it learns of the claim. A target that cannot save `nodes.conf` does not request
//!   the slots, and its claim waits for the disk for up to a quarter of the node timeout. If that write fails or takes
//!   longer, and the target dies before it succeeds, only the target's replicas have the keys.
//! - Reads are not paused. Until the claim arrives over the bus, the source may return a value that the target has just
//!   overwritten.

mod feed;
mod inherited;
mod intake;
mod job;
mod json;
pub(crate) mod redis;
pub(crate) mod requests;
pub(crate) mod status;
mod values;

pub(crate) use feed::{Feed, Part, PartRequest};
pub(crate) use inherited::{Inherited, MIGRATED_KEYS, Note, announces_move, is_note};
pub(crate) use intake::Intake;
pub(crate) use job::{Direction, End, FLUSHED, Input, Job, OUT_OF_MEMORY, Phase, Protocol, Step, Subcommand, Timeouts};
pub(crate) use values::write_restore;
