//! Checks the lock-free protocols under a weak memory model, with loom.
//!
//! The suite does not link the library. It includes the production files by path, in a module tree with the same names,
//! where `base::sync` is built on loom. Each test runs its models, and then shows that they fail when any one ordering
//! or fence in those files is weakened (`weakening.rs`). The test lists the exceptions, each with its reason.
//!
//! | models | production files |
//! |---|---|
//! | `shard.rs`, `transaction.rs`, `journal.rs` | `sequenced/order.rs`, `sequenced/inbox.rs`, `transaction/summary.rs`, `journal/sequencer.rs` |
//! | `runtime.rs` | `runtime/mailbox/queues.rs` |
//! | `slab.rs` | `base/slab/remote.rs` |
//!
//! A schedule has at most 2 preemptions. `BASALT_PREEMPTIONS=n` sets another bound, and also checks that no model needs
//! a listed exception. `--nocapture` prints which model detects each weakening.
//!
//! Limits of the evidence
//! - The models repeat the order of calls in `placing.rs`, `running.rs`, `transactions/locks.rs`, `slab/heap.rs` and
//!   the executor's loop. They do not notice a change there. They have at most three threads.
//! - Loom treats `SeqCst` accesses as `AcqRel`, with one addition: a `SeqCst` load skips a `SeqCst` store that another
//!   has overwritten. `base/sync.rs` stores each initial value with `SeqCst`, so that this rule covers it. Variables
//!   that have only `SeqCst` accesses are then sequentially consistent. No fence is added that could hide a missing
//!   one.
//! - Loom promises more than Rust in two ways: a `SeqCst` fence happens before the next one, and the order of `SeqCst`
//!   accesses is the schedule's, so it also agrees with what relaxed loads have seen.
//! - A load never sees a store that comes later in the schedule. Arm allows that for relaxed loads (load buffering).
//! - `SegQueue`, `rtrb` and `OnceLock` are trusted. Their stand-ins in `base/containers.rs` have these orderings:
//!
//! | type | assumption |
//! |---|---|
//! | `SegQueue` | `push` is a `SeqCst` update, and `pop` and `is_empty` are at least `SeqCst` loads of that word. |
//! | `rtrb` | The head, the tail and the flag of `is_abandoned` are written with `Release` and read with `Acquire`. |
//! | `OnceLock` | Initialisation is a `Release` store, and `get` is an `Acquire` load. |
//!
//! The first two come from the crates' source code, so compare them when either crate is upgraded.

mod base;
mod journal;
mod runtime;
mod shard;
mod slab;
mod transaction;
mod weakening;
