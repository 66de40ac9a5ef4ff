//! Renews the node's filter of cached keys ([`CachedKeys`]), so that a write's cost depends on the keys that are tracked
//! now, and not on all that were ever read.
//!
//! A task on the first shard begins a renewal when the filter holds many more keys than the tracking tables. It ends the
//! renewal when every live shard has added its keys again.
//!
//! Invariants
//! - A shard adds the keys of its table, and of its tracking clients' queued blocks. It waits for those clients' commands
//!   in flight, whose reads add their keys when they are recorded. A client that takes no replies delays the renewal.
//! - Blocked reads and transactions are not awaited. The lock summaries keep writes without locks away from their keys.
//! - A key that enters a table is added at that moment, so it does not matter which slots the shard has visited.

use std::rc::Rc;
use std::time::Duration;

use super::{Tracking, announce_reads};
use crate::runtime::{Core, SocketId};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::mesh::tasks::on_each;
use crate::shard::{Env, Shard, ShardIo};
use crate::tracking::{CachedKeys, Mode};

/// The pause between two looks at the filter, or at a shard that waits.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The keys after which a shard's step ends with the current slot: about a millisecond of work.
const KEYS_PER_STEP: usize = 16_000;
const STEP_INTERVAL: Duration = Duration::from_millis(10);

/// One shard's part in renewals.
#[derive(Default)]
pub(super) struct Renewal {
    /// Whether the task runs. Only the first shard sets this.
    has_task: bool,
    /// The first slot whose keys have yet to be added.
    next_slot: Option<u16>,
    /// The tracking clients that had commands in flight at the start, each with the number of the last one's reply.
    awaited: Vec<(SocketId, u32)>,
}

impl Tracking {
    /// Starts the task while a client tracks. Part of housekeeping.
    pub(in crate::shard) fn start_renewals(&mut self, env: &Env) {
        if env.id == 0
            && !self.renewal.has_task
            && cached_keys(env).has_clients()
            && let Some((core, tasks)) = env.executor()
        {
            self.renewal.has_task = true;
            tasks.spawn(keep_renewing(core));
        }
    }

    fn begin_renewal(&mut self, env: &Env, clients: &ClientTable) {
        self.renewal.next_slot = Some(0);
        let reads =
            |client: &&Client| client.tracking.as_ref().is_some_and(|settings| settings.mode != Mode::Broadcast);
        for client in clients.iter().map(|connection| &connection.client).filter(reads) {
            for (id, args) in client.block.queued.iter().flat_map(|multi| multi.batch.commands()) {
                announce_reads(env, env.commands.get(id), &args);
            }
            if !client.output.replies.is_empty() {
                self.renewal.awaited.push((client.socket, client.output.replies.next_sequence().wrapping_sub(1)));
            }
        }
    }

    /// Runs one step. Returns the pause before the next, or `None` if this shard has finished its part.
    fn continue_renewal(&mut self, env: &Env, clients: &ClientTable) -> Option<Duration> {
        let Renewal { next_slot, awaited, .. } = &mut self.renewal;
        if let Some(slot) = next_slot.filter(|_| self.lent_table_has_keys.is_none()) {
            *next_slot = self.table.visit_keys(slot, KEYS_PER_STEP, |key| cached_keys(env).add(key));
        }
        awaited
            .retain(|(socket, last)| clients.get(*socket).is_some_and(|client| client.output.replies.contains(*last)));
        awaited.shrink_to_fit();
        if next_slot.is_some() && self.lent_table_has_keys.is_none() {
            return Some(STEP_INTERVAL);
        }
        (next_slot.is_some() || !awaited.is_empty()).then_some(CHECK_INTERVAL)
    }
}

fn cached_keys(env: &Env) -> &CachedKeys {
    &env.shared.tracking.cached
}

/// Runs until the filter is empty and no client tracks.
async fn keep_renewing(core: Rc<Core<Shard>>) {
    loop {
        core.tasks.sleep(CHECK_INTERVAL).await;
        let (filtered_keys, live) = core.with(|shard, _| (cached_keys(&shard.env).min_keys(), shard.env.live.clone()));
        if filtered_keys > 0 {
            let tables = on_each(&core, &live, |shard, _| shard.tracking.table.keys()).await;
            if filtered_keys > tables.into_iter().sum::<usize>() * 3 / 2 {
                renew_cached_keys(&core).await;
            }
        } else if !core.with(|shard, _| shard.env.shared.has_tracking_clients()) {
            return core.with(|shard, _| shard.tracking.renewal.has_task = false);
        }
    }
}

pub(in crate::shard) async fn renew_cached_keys(core: &Rc<Core<Shard>>) {
    let live = core.with(|shard, _| {
        cached_keys(&shard.env).begin_renewal();
        shard.env.live.clone()
    });
    on_each(core, &live, |shard, _| shard.tracking.begin_renewal(&shard.env, &shard.clients)).await;
    let step = |shard: &mut Shard, _: &mut ShardIo| shard.tracking.continue_renewal(&shard.env, &shard.clients);
    while let Some(pause) = on_each(core, &live, step).await.into_iter().flatten().min() {
        core.tasks.sleep(pause).await;
    }
    core.with(|shard, _| cached_keys(&shard.env).end_renewal());
}
