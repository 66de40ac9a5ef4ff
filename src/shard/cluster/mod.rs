//! What a core does in cluster mode.

use std::sync::Arc;

use super::{Shard, ShardIo};
use crate::slots::Topology;

#[derive(Default)]
pub struct ClusterPart {
    pub topology: Option<Arc<Topology>>,
}

impl Shard {
    pub fn take_topology(&mut self, _io: &mut ShardIo, topology: Arc<Topology>) {
        self.cluster.topology = Some(topology);
    }
}
