//! Sends the keys of a repair while a save occupies the shards' one snapshot.
//!
//! The locks of the cut are kept until the names are known and every shard has copied its keys, so no old value needs
//! to be preserved. Clients wait for that time, which [`MAX_COPIED_BYTES`] and the number of names limit.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::Data;
use super::snapshot::{ChunkEncoder, empty_chunk, post_chunk};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Headroom;
use crate::keyspace::CopiedKeys;
use crate::rdb::frame::FrameEncoder;
use crate::runtime::Core;
use crate::shard::control::ControlRequest;
use crate::shard::limits::MAX_COPIED_BYTES;
use crate::shard::mesh::tasks::on_all;
use crate::shard::{Env, Shard, ShardIo, send_to_control};
use crate::snapshot::Chunk;
use crate::snapshot::bound::max_kept_bytes;

/// Starts sending the keys with these names as snapshot `id`. The caller holds all locks.
pub(crate) async fn copy_for_repair(core: &Rc<Core<Shard>>, id: u64, names: Arc<[Bytes]>) {
    rare_path!("a repair runs beside a save");
    on_all(core, move |shard, io| shard.data.copy_keys(&shard.env, io, id, &names)).await;
}

impl Data {
    fn copy_keys(&self, env: &Env, io: &mut ShardIo, id: u64, names: &[Bytes]) {
        // The save needs the other half.
        let max_bytes =
            threshold!(MAX_COPIED_BYTES).min(max_kept_bytes(Headroom::now(), env.shared.active_shards()) / 2);
        match self.keyspace.copy_named_keys(names, &self.policy, env.now.steady_ms, max_bytes).zip(env.executor()) {
            Some((keys, (core, tasks))) => tasks.spawn(send(core, id, env.id, keys)),
            None => {
                let error = "the keys of the repair are too large or cold to be copied during a save".to_owned();
                send_to_control(io, ControlRequest::SnapshotFailed { id, error });
            }
        }
    }
}

async fn send(core: Rc<Core<Shard>>, id: u64, shard: usize, mut keys: CopiedKeys) {
    let mut encoder = ChunkEncoder::new(Some(FrameEncoder::new()));
    while let Some(chunk) = keys.next_chunk() {
        core.with(|_, io| post_chunk(io, encoder.encode(id, shard, chunk).0));
        core.tasks.turn().await;
    }
    core.with(|_, io| post_chunk(io, Chunk { last: true, ..empty_chunk(id, shard) }));
}
