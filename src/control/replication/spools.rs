//! Wakes the control executor when a [`Spool`] has completed a job.

use std::io;
use std::sync::Arc;

use crate::control::Token;
use crate::persistence::spool::Spool;
use crate::runtime::Signal;
use crate::shard::ShardIo;

/// The signal that the spools of one side share. Its descriptor is created for the first spool.
pub(super) struct SpoolSignal {
    token: Token,
    signal: Option<Arc<Signal>>,
}

impl SpoolSignal {
    pub(super) fn new(token: Token) -> SpoolSignal {
        SpoolSignal { token, signal: None }
    }

    /// Starts a spool whose completions raise this signal.
    pub(super) fn start_spool<R: Send + 'static>(&mut self, io: &mut ShardIo) -> io::Result<Spool<R>> {
        Spool::start(self.get(io)?)
    }

    pub(super) fn get(&mut self, io: &mut ShardIo) -> io::Result<Arc<Signal>> {
        if let Some(signal) = &self.signal {
            return Ok(signal.clone());
        }
        let signal = self.signal.insert(Arc::new(Signal::new()?));
        io.watch(self.token, signal.fd());
        Ok(signal.clone())
    }

    /// Call before taking the completions of all spools of this side.
    pub(super) fn reset(&self) {
        self.signal.iter().for_each(|signal| signal.take());
    }
}
