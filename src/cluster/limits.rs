//! Limits on the state that peers and files can make the cluster state machine hold.

/// The maximum size of the node table. Beyond it, gossip about new nodes is ignored and CLUSTER MEET fails.
pub(super) const MAX_NODES: usize = 16384;
/// The maximum number of handshakes in progress. Beyond it, CLUSTER MEET fails and MEET messages are ignored. Their
/// senders retry.
pub(super) const MAX_HANDSHAKES: usize = 2048;
/// The maximum number of incoming links from unknown nodes. The oldest is closed to make room. This is well below the
/// driver's total link limit, so that such links cannot lock members out.
pub(super) const MAX_UNIDENTIFIED_LINKS: usize = 1024;
/// The maximum size of the blacklist of forgotten nodes. The entry that expires first is dropped to make room.
pub(super) const MAX_FORGOTTEN_NODES: usize = 4096;
/// The maximum size of a frame with a published message from a known node. A longer frame closes the link.
pub(super) const MAX_FRAME_BYTES: usize = (1 << 30) + MAX_CONTROL_FRAME_BYTES;
/// The maximum size of a frame that carries no published message. It is enough for gossip about all nodes, the whole
/// blacklist and a migration state for every slot. A longer frame closes the link.
pub(super) const MAX_CONTROL_FRAME_BYTES: usize = 4 << 20;
/// The maximum length of a name that comes from a peer or from nodes.conf, such as a host name. Longer names are
/// truncated.
pub(super) const MAX_NAME_BYTES: usize = 255;
/// The maximum number of per-shard endpoints in a valid message.
pub(super) const MAX_SHARD_ENDPOINTS: u16 = 4096;
/// The maximum epoch. Epochs do not grow beyond it, and a message or file with a greater one is invalid.
pub(super) const MAX_EPOCH: u64 = i64::MAX as u64;
