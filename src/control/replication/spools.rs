//! Wakes the control executor when a [`Spool`] has completed a job.

use std::io;
use std::sync::Arc;

use crate::persistence::spool::Spool;
use crate::runtime::Signal;
use crate::shard::ShardIo;

pub(crate) const PRIMARY_SPOOLS_TOKEN: u32 = 16;
pub(crate) const REPLICA_SPOOLS_TOKEN: u32 = 15;

/// The signal that the spools of one side share. Its descriptor is created for the first spool.
#[derive(Default)]
pub(super) struct SpoolSignal<const TOKEN: u32>(Option<Arc<Signal>>);

impl<const TOKEN: u32> SpoolSignal<TOKEN> {
    /// Starts a spool whose completions make `TOKEN` readable.
    pub(super) fn start_spool<R: Send + 'static>(&mut self, io: &mut ShardIo) -> io::Result<Spool<R>> {
        Spool::start(self.get(io)?)
    }

    pub(super) fn get(&mut self, io: &mut ShardIo) -> io::Result<Arc<Signal>> {
        if let Some(signal) = &self.0 {
            return Ok(signal.clone());
        }
        let signal = self.0.insert(Arc::new(Signal::new()?));
        io.watch(TOKEN, signal.fd());
        Ok(signal.clone())
    }

    /// Call before taking the completions of all spools of this side.
    pub(super) fn reset(&self) {
        self.0.iter().for_each(|signal| signal.take());
    }
}
