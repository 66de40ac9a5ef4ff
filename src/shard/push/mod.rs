//! Messages that a client receives without a request: Pub/Sub, invalidations and MONITOR lines.

pub mod monitor;
pub mod pubsub;
pub mod tracking;
