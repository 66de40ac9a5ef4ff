//! Installs a repair: removes the keys that it names, and moves the loaded keys into the live data set.
//!
//! Invariants
//! - All steps run under the locks of one barrier, and clients get `LOADING` meanwhile, so none sees a mixture.
//! - Once it has begun, the installation cannot fail.

use super::install_libraries;
use crate::base::swarm::{rare_path, threshold};
use crate::shard::role::Loading;
use crate::shard::{Shard, ShardIo};

/// The keys of one step: about a millisecond of work, after which the shard shows that it is alive.
const KEYS_PER_STEP: usize = 2048;

impl Shard {
    /// Installs a part of repair `id`. Returns whether more is left.
    pub(crate) fn install_some_of_repair(&mut self, id: u64) -> bool {
        let Some(load) = self.data.load.as_mut().filter(|load| load.id == id) else { return false };
        let has_more =
            self.data.keyspace.merge_some(&mut load.stale_names, &mut load.incoming, threshold!(KEYS_PER_STEP));
        if self.env.loading != Loading::Blocking {
            self.set_loading(Loading::Blocking);
        }
        has_more
    }

    /// Ends repair `id` after its last step on all shards.
    pub(crate) fn finish_repair(&mut self, io: &mut ShardIo, id: u64) {
        rare_path!("a replica is repaired");
        if let Some(load) = self.data.load.take_if(|load| load.id == id) {
            install_libraries(&self.env, load.libraries);
            self.serve_loaded_data(io, id);
        }
    }
}
