//! Communication between shards. A shard never touches another shard's data; it sends a message or a closure.
//!
//! - A **message** is a variant of [`Message`](message::Message) or [`Notice`](message::Notice), listed in
//!   `message.rs`. Use one for anything on the path of an ordinary command, and for each step of a protocol whose order
//!   matters: command batches, borrowing keys, pub/sub, blocking, tracking. Its buffers can be reused, and its handler
//!   is found by name.
//! - A **closure** travels in `Message::Question`, and runs on the receiver with the whole shard. Use one when a task
//!   does rare work and awaits the result: INFO, CONFIG SET, FLUSHALL, KEYS, slot moves. It costs several allocations.
//!   Closures are listed nowhere. Each is written at its call site, mostly in `server/` and `rebalance/`, as an
//!   argument of `ask`, `ask_task`, `on_all`, `on_each` or a [`TaskCall`](tasks::TaskCall) method named `on…`.
//!
//! Both use the same mailbox, so they arrive in the order in which they were posted. A batch is posted only when it is
//! full or at the end of a tick, so a later message or closure can overtake the commands in it.
//!
//! `batches/` carries commands and their replies, `held_back.rs` queues those that cannot run yet, and
//! `backpressure.rs` slows their senders. `tasks/` runs commands that query several shards.

pub(crate) mod backpressure;
pub(crate) mod batches;
pub(crate) mod held_back;
pub(crate) mod message;
pub(crate) mod slow_shards;
pub(crate) mod tasks;
