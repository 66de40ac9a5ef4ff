//! Redis Cluster: the node table, the bus protocol and failover, as a state machine without sockets, files and clock.

mod interface;

pub use interface::*;
