//! The bounds on what peers and files can make the machine hold.

/// Further nodes are not added: gossip about them is ignored, and CLUSTER MEET fails.
pub const MAX_NODES: usize = 16384;
/// Handshakes in progress. Further MEET messages are ignored, which their senders repeat; CLUSTER MEET fails.
pub const MAX_HANDSHAKES: usize = 2048;
/// Incoming links whose node is not known. The oldest is closed for a new one. Well below the driver's limit of all links, or they would keep members out.
pub const MAX_UNIDENTIFIED_LINKS: usize = 1024;
/// Entries of the blacklist. The one that expires first is dropped for a new one.
pub const MAX_FORGOTTEN: usize = 4096;
/// A frame with a published message, from a known node. A longer one closes the link.
pub const MAX_FRAME_BYTES: usize = (1 << 30) + MAX_CONTROL_FRAME_BYTES;
/// Any other frame: enough for gossip about all nodes, the blacklist and all slots open. A longer one closes the link.
pub const MAX_CONTROL_FRAME_BYTES: usize = 4 << 20;
/// Longer names are cut.
pub const MAX_NAME_BYTES: usize = 255;
/// A message with more core endpoints is invalid.
pub const MAX_CORES: u16 = 4096;
/// A message or file with a greater epoch is invalid, and epochs do not grow beyond it.
pub const MAX_EPOCH: u64 = i64::MAX as u64;
