//! Client eviction: closes the node's largest clients when all clients together exceed `maxmemory-clients`.
//!
//! Without that directive, stalled clients are closed only where pausing is not enough:
//! - Backlogs (`memory.rs`) would take the node far beyond `maxmemory`. They mostly belong to subscribers and monitors.
//! - The last replies of paused clients would get the node killed, by the limit of its container or machine.
//!
//! The shard that notices the excess asks all shards for their largest clients, and then has them closed.
//!
//! Invariants
//! - One shard at a time chooses clients, so an excess is not made up for twice.
//! - Clients with CLIENT NO-EVICT count, but stay. Replicas and the link to the primary do neither.

use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use tracing::info;

use super::memory::{ClientLimits, input_bytes, safe_bytes, total_bytes};
use crate::resp::held;
use crate::runtime::{Core, ExecutorId, SocketId};
use crate::session::client::{Client, Connection};
use crate::shard::limits::{
    CLIENT_EVICTION_PAUSE, CLIENT_EVICTIONS_PER_ROUND, CLOSABLE_AFTER_MS, STALLED_BACKLOG_FACTOR,
};
use crate::shard::mesh::tasks::on_each;
use crate::shard::pipeline::admission::acl::loggable_line;
use crate::shard::server::describe_connection;
use crate::shard::{Env, Shard, ShardIo};

/// The reason for closing clients.
#[derive(Clone, Copy)]
enum Excess {
    /// All clients together may exceed `maxmemory-clients`.
    Total { limit: usize },
    /// The backlogs take `bytes`, which exceeds `limit`.
    Backlog { bytes: usize, limit: usize },
    /// All memory that is held for clients takes `bytes`, which exceeds `limit`.
    Held { bytes: usize, limit: usize },
}

impl Excess {
    fn find(env: &Env, limits: ClientLimits) -> Option<Excess> {
        let totals = &env.shared.client_totals;
        if limits.total > 0 {
            return (totals.total_bytes() > limits.total).then_some(Excess::Total { limit: limits.total });
        }
        let (backlog, held) = (totals.backlog_bytes(), held::total_bytes());
        if limits.budget == 0 || backlog.max(held) <= limits.reserve() {
            return None;
        }
        // Reading ahead stops at the limit. The margin keeps its overshoot from closing anyone.
        let limit = limits.backlog(env).saturating_add(limits.reserve() / 2);
        let safe = limit.max(safe_bytes(env));
        if held > safe {
            return Some(Excess::Held { bytes: held, limit: safe });
        }
        (backlog > limit).then_some(Excess::Backlog { bytes: backlog, limit })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    bytes: usize,
    shard: ExecutorId,
    socket: SocketId,
}

/// One shard's answer: the size of all its clients that count, and the largest ones that may be closed.
#[derive(Default)]
struct Survey {
    bytes: usize,
    /// The size of the largest client that counts, even if it may not be closed.
    largest: usize,
    candidates: Vec<Candidate>,
}

/// Returns the largest clients, as many as must be closed to end the excess.
fn choose(excess: Excess, surveys: Vec<Survey>) -> Vec<Candidate> {
    let all: usize = surveys.iter().map(|survey| survey.bytes).sum();
    let largest = surveys.iter().map(|survey| survey.largest).max().unwrap_or(0);
    let mut left = match excess {
        Excess::Total { limit } => all.saturating_sub(limit),
        // Clients share messages, and buffers have spare capacity, so sizes and memory differ. Close the same proportion.
        Excess::Backlog { bytes, limit } | Excess::Held { bytes, limit } => {
            (all as f64 * (bytes - limit) as f64 / bytes as f64).ceil() as usize
        }
    };
    let mut candidates: Vec<Candidate> = surveys.into_iter().flat_map(|survey| survey.candidates).collect();
    if !matches!(excess, Excess::Total { .. }) {
        // Closing small clients cannot make up for a large one that must stay.
        candidates.retain(|candidate| candidate.bytes >= largest / 2);
    }
    candidates.sort_by_key(|candidate| Reverse(candidate.bytes));
    candidates.truncate(CLIENT_EVICTIONS_PER_ROUND);
    candidates.retain(|candidate| {
        let is_needed = left > 0;
        left = left.saturating_sub(candidate.bytes);
        is_needed
    });
    candidates
}

async fn evict_clients(core: Rc<Core<Shard>>) {
    while let Some(excess) = core.with(|shard, _| Excess::find(&shard.env, shard.client_memory.limits)) {
        let live = core.with(|shard, _| shard.env.live.clone());
        let chosen = choose(excess, on_each(&core, &live, move |shard, _| shard.survey_clients(excess)).await);
        let pause = if chosen.is_empty() { CLIENT_EVICTION_PAUSE.end() } else { CLIENT_EVICTION_PAUSE.start() };
        if !chosen.is_empty() {
            let close = move |shard: &mut Shard, io: &mut ShardIo| {
                let here = shard.env.id;
                chosen.iter().filter(|client| client.shard == here).for_each(|client| shard.evict(io, client.socket));
            };
            on_each(&core, &live, close).await;
        }
        core.tasks.sleep(*pause).await;
    }
    core.with(|shard, _| shard.env.shared.client_totals.is_evicting.store(false, Ordering::Release));
}

fn may_evict(client: &Client) -> bool {
    !client.session.no_evict && !client.disconnected && client.replica_handover.is_none()
}

impl Shard {
    /// Starts closing clients if they hold too much memory, unless a shard already does.
    #[inline]
    pub(super) fn enforce_client_limits(&mut self) {
        let is_evicting = &self.env.shared.client_totals.is_evicting;
        if Excess::find(&self.env, self.client_memory.limits).is_some()
            && !is_evicting.load(Ordering::Relaxed)
            && let Some((core, tasks)) = self.env.executor()
            && !is_evicting.swap(true, Ordering::Acquire)
        {
            tasks.spawn(evict_clients(core));
        }
    }

    /// Returns whether a client that has just been charged exceeds `maxmemory-clients` on its own, and reports its
    /// eviction if so. No other shard has to be asked then, and the caller closes it before it gets another reply.
    #[inline]
    pub(super) fn evicts_at_once(&mut self, io: &mut ShardIo, connection: &Connection) -> bool {
        let evicts =
            connection.client.output.charge.total > self.client_memory.limits.total && may_evict(&connection.client);
        if evicts {
            self.report_eviction(io, connection);
        }
        evicts
    }

    fn survey_clients(&self, excess: Excess) -> Survey {
        let mut survey = Survey::default();
        for Connection { input, client } in self.clients.iter().filter(|connection| !connection.client.disconnected) {
            let is_reading = self.env.now_ms.abs_diff(client.output.sent_ms) < CLOSABLE_AFTER_MS;
            let has_long_pipeline = client.output.paced.as_ref().is_some_and(|paced| paced.long.is_some());
            let holds_output = client.output.sending_bytes > 0 || client.output.charge.backlog > 0 || has_long_pipeline;
            let is_exempt = match excess {
                Excess::Total { .. } => false,
                Excess::Backlog { .. } if client.output.charge.backlog == 0 => continue,
                // A client that still reads gets time to take a burst.
                Excess::Backlog { bytes, limit } => is_reading && bytes / STALLED_BACKLOG_FACTOR < limit,
                Excess::Held { .. } if !holds_output => continue,
                Excess::Held { bytes, limit } => {
                    is_reading && (client.output.charge.backlog == 0 || bytes / STALLED_BACKLOG_FACTOR < limit)
                }
            };
            let bytes = total_bytes(self.pubsub.registry(), input_bytes(input), client);
            survey.bytes += bytes;
            survey.largest = survey.largest.max(bytes);
            if may_evict(client) && !is_exempt {
                survey.candidates.push(Candidate { bytes, shard: self.env.id, socket: client.socket });
            }
        }
        survey.candidates.sort_by_key(|candidate| Reverse(candidate.bytes));
        survey.candidates.truncate(CLIENT_EVICTIONS_PER_ROUND);
        survey
    }

    /// Closes a chosen client, unless it has left or become exempt meanwhile.
    fn evict(&mut self, io: &mut ShardIo, socket: SocketId) {
        if self.clients.get(socket).is_some_and(may_evict) {
            self.with_connection(socket, |shard, connection| shard.report_eviction(io, connection));
            self.close(io, socket);
        }
    }

    #[cold]
    fn report_eviction(&mut self, io: &mut ShardIo, connection: &Connection) {
        let description = describe_connection(&self.env, self.pubsub.registry(), io, connection);
        info!("Evicting client: {}", loggable_line(description));
        self.metrics.stats.counters.evicted_clients += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(excess: Excess, exempt_bytes: usize, shards: &[&[usize]]) -> Vec<usize> {
        let socket = SocketId { index: 0, generation: 0 };
        let survey = |sizes: &&[usize]| Survey {
            bytes: sizes.iter().sum(),
            largest: sizes[0],
            candidates: sizes.iter().map(|&bytes| Candidate { bytes, shard: 0, socket }).collect(),
        };
        let exempt = Survey { bytes: exempt_bytes, largest: exempt_bytes, candidates: Vec::new() };
        choose(excess, shards.iter().map(survey).chain([exempt]).collect()).iter().map(|client| client.bytes).collect()
    }

    #[test]
    fn the_largest_clients_of_the_node_are_closed_until_the_rest_fits() {
        let shards: &[&[usize]] = &[&[30, 5], &[40, 20, 5]];
        assert_eq!(chosen(Excess::Total { limit: 100 }, 0, shards), [0; 0]);
        assert_eq!(chosen(Excess::Total { limit: 60 }, 0, shards), [40]);
        assert_eq!(chosen(Excess::Total { limit: 60 }, 1, shards), [40, 30]);
        assert_eq!(chosen(Excess::Backlog { bytes: 10, limit: 5 }, 0, shards), [40, 30]);
        assert_eq!(chosen(Excess::Held { bytes: 10, limit: 5 }, 1000, shards), [0; 0]);
    }
}
