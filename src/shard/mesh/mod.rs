//! Communication between shards: the messages, batches of commands for other shards, and tasks that query them.

pub mod backpressure;
pub mod batches;
pub mod held_back;
pub mod message;
pub mod tasks;
