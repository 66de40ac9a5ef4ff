//! The writes that wait for room on a full node.
//!
//! A write waits on its client's shard. One that may store much more than it carries also waits on its key's shard, and
//! within a MULTI block that holds locks. Other writes in flight run at once, as their bytes are in memory already.
//!
//! A shard publishes the size of the data that it awaits, and the shard that evicts that far wakes it.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::{Demand, Evictor, level, own_report};
use crate::base::swarm::rare_path;
use crate::commands::room;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::BLOCK_EVICTION_STALL;
use crate::shard::orders::Order;
use crate::shard::{Message, Shard, ShardIo};
use crate::types::MemoryLimit;

const BLOCK_POLL: Duration = Duration::from_millis(1);
/// A block that does not wait may keep growing while the data is below this multiple of `maxmemory`.
const MAX_BLOCK_EXCESS_FACTOR: usize = 3;

#[derive(Default)]
pub(super) struct Waiting {
    /// In the order of their arrival.
    clients: Vec<(SocketId, Demand)>,
    /// The demand of the commands from other executors that are held back. `Gates::lacks_room` mirrors it.
    held: Option<Demand>,
    /// The number of blocks that wait between two commands.
    blocks: usize,
}

impl Waiting {
    #[inline]
    pub(super) fn any(&self) -> bool {
        !self.clients.is_empty() || self.held.is_some() || self.blocks > 0
    }
}

impl Evictor<'_> {
    /// Returns whether a write has to wait, and starts eviction if so.
    pub(crate) fn lacks_room(&mut self, demand: Demand) -> bool {
        let data = self.update_fullness();
        let lacks = self.gates.full && data > self.data.eviction.budget.admitting_bytes(level(self.env), demand);
        if lacks {
            self.start_evicting();
        }
        lacks
    }

    /// Parks the client and returns true if its command has to wait. The command is then retried later.
    #[cold]
    pub(crate) fn waits_for_memory(&mut self, client: &mut Client, demand: Demand) -> bool {
        let waits = self.lacks_room(demand);
        if waits {
            rare_path!("a client meets full memory");
            client.paused_by.add(PauseReason::MEMORY);
            self.data.eviction.waiting.clients.push((client.socket, demand));
        }
        waits
    }

    /// Returns whether writes from other executors have to wait. If so, `Gates::lacks_room` is on until they may run.
    pub(crate) fn holds_back(&mut self, demand: Demand) -> bool {
        if !self.gates.lacks_room && self.lacks_room(demand) {
            rare_path!("a batch meets full memory");
            self.data.eviction.waiting.held = Some(demand);
            self.gates.lacks_room = true;
        }
        self.gates.lacks_room
    }

    /// Lets the next command of a block add `maxmemory`, if all that the block has stored can be evicted after it.
    /// Otherwise the whole block may add that much to `base_bytes`.
    pub(crate) fn renew_ceiling(&mut self, base_bytes: usize) {
        let evicts_all = self.may_evict() && !self.data.policy.kind.is_volatile();
        self.data.encodings.memory.base_bytes = if evicts_all { self.stored_bytes() } else { base_bytes };
    }

    /// Renews the ceiling for a command of any block, which may be unable to wait.
    pub(crate) fn extend_ceiling(&mut self) {
        if self.stored_bytes() / MAX_BLOCK_EXCESS_FACTOR < self.env.config.maxmemory as usize {
            self.renew_ceiling(self.data.base_bytes());
        }
    }

    /// Returns whether a block's next command could store `bytes` if nothing were evicted first. A node that is
    /// already above the usual ceiling has no room for provisional data.
    pub(crate) fn is_below_ceiling(&mut self, bytes: usize) -> bool {
        let limit = self.data.encodings.memory;
        self.data.bytes_of_node(self.env) <= room::ceiling(MemoryLimit { base_bytes: 0, ..limit })
            && self.stored_bytes().saturating_add(bytes) <= room::ceiling(limit)
    }

    /// Returns the size of the data, including what running blocks and scripts have stored.
    fn stored_bytes(&mut self) -> usize {
        self.data.bytes_of_node(self.env) + self.data.eviction.budget.provisional_bytes()
    }

    /// Wakes the other shards whose writes have room now.
    pub(super) fn wake_other_shards(&mut self, io: &mut ShardIo) {
        let data = self.data.eviction.budget.data_bytes(self.env);
        for shard in (0..self.env.shards()).filter(|shard| *shard != self.env.id) {
            let awaited = &self.env.shared.of(shard).eviction.awaited_bytes;
            if awaited.load(Relaxed) > data && awaited.swap(0, Relaxed) > 0 {
                io.post(shard, Message::order(Order::Wake));
            }
        }
    }

    pub(super) fn resume_writes_with_room(&mut self, clients: &mut ClientTable, io: &mut ShardIo) {
        let data = self.update_fullness();
        let eviction = &mut self.data.eviction;
        let is_full = self.gates.full;
        let mut awaited = 0;
        let mut fits = |demand| {
            let admitting = eviction.budget.admitting_bytes(level(self.env), demand);
            let fits = !is_full || data <= admitting;
            if fits {
                io.tick_again()
            } else {
                awaited = admitting.max(awaited)
            }
            fits
        };
        eviction.waiting.held.take_if(|demand| fits(*demand));
        self.gates.lacks_room = eviction.waiting.held.is_some();
        for (socket, _) in eviction.waiting.clients.extract_if(.., |(_, demand)| fits(*demand)) {
            clients.resume_socket(&self.env.commands, socket, PauseReason::MEMORY);
        }
        own_report(self.env).awaited_bytes.store(awaited, Relaxed);
    }
}

/// Waits until the next command of a block has room. Returns false if eviction stalls, for the block may have locked all
/// the keys that are left.
pub(in crate::shard) async fn wait_within_block(core: &Rc<Core<Shard>>) -> bool {
    rare_path!("a block waits for eviction");
    let mut least = usize::MAX;
    let mut progressed = Instant::now();
    core.with(|shard, _| shard.data.eviction.waiting.blocks += 1);
    let has_room = loop {
        if !core.with(|shard, _| shard.evictor().lacks_room(Demand::OPEN_ENDED)) {
            break true;
        }
        let data = core.with(|shard, _| shard.evictor().update_fullness());
        if data < least {
            least = data;
            progressed = Instant::now();
        } else if progressed.elapsed() >= BLOCK_EVICTION_STALL {
            break false;
        }
        core.tasks.sleep(BLOCK_POLL).await;
    };
    core.with(|shard, _| shard.data.eviction.waiting.blocks -= 1);
    has_room
}
