//! The path of a command from bytes to reply: parse, admit, route, run, reply.

pub mod admission;
pub mod call;
pub mod dispatch;
pub mod fairness;
pub mod lookahead;
pub mod metrics;
