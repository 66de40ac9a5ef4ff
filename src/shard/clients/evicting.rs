//! Client eviction: closes the node's largest clients when all clients together exceed `maxmemory-clients`, or when the
//! headroom is short. In the second case, a client must hold memory and be in the way, unless the shortage is fatal.
//! It is in the way if it has stalled, or if it reads slowly while even the smallest work must wait.
//!
//! The shard that notices the excess asks all shards for their largest clients, and then has them closed.
//!
//! Invariants
//! - One shard at a time chooses clients, so an excess is not made up for twice.
//! - CLIENT NO-EVICT exempts a client from `maxmemory-clients`, but not from the headroom.
//! - Replicas and the link to the primary neither count nor are closed here.

use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};

use super::intake::request_bytes;
use super::memory::{ClientMemory, input_bytes, total_bytes};
use super::stalls::{ShardPauses, is_stalled};
use crate::base::memory;
use crate::base::transit::Headroom;
use crate::observe::stats::Counters;
use crate::pubsub::Registry;
use crate::runtime::{Core, ExecutorId, SocketId};
use crate::session::client::{Client, Connection};
use crate::session::table::ClientTable;
use crate::shard::limits::{CLIENT_EVICTION_PAUSE, CLIENT_EVICTIONS_PER_ROUND, MIN_CREDIT_BYTES};
use crate::shard::mesh::tasks::on_each;
use crate::shard::pipeline::admission::acl::loggable_line;
use crate::shard::server::describe_connection;
use crate::shard::{Env, Shard, ShardIo};
use crate::types::retired;

/// A smaller client is never closed for headroom.
const MIN_CLOSED_BYTES: usize = 16 << 10;

/// The reason for closing clients.
#[derive(Clone, Copy)]
enum Excess {
    /// All clients together may exceed `maxmemory-clients`.
    Total { limit: usize },
    /// The headroom of `size` lacks `bytes`.
    Headroom { size: usize, bytes: usize, urgency: Urgency },
}

/// The severity of a shortage, which decides the clients that may be closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// Small work continues. Only stalled clients are closed.
    Low,
    /// A request has waited for the least credit for a second, and still none is free. Slow readers are closed too.
    Starved,
    /// The kernel may soon kill the node. Any client is closed.
    Fatal,
}

impl Urgency {
    #[cold]
    fn of(env: &Env, headroom: Headroom) -> Urgency {
        let is_starved = env.shared.clients.totals.request_pass.is_starved(env);
        if headroom.is_fatal() {
            Urgency::Fatal
        } else if is_starved && headroom.is_critical() && !headroom.grants(MIN_CREDIT_BYTES) {
            Urgency::Starved
        } else {
            Urgency::Low
        }
    }
}

impl Excess {
    #[inline]
    fn find(env: &Env, memory: &ClientMemory) -> Option<Excess> {
        let bytes = memory.headroom.shortage(memory.wanted_bytes());
        if bytes > 0 {
            let urgency = Urgency::of(env, memory.headroom);
            return Some(Excess::Headroom { size: memory.headroom.bytes, bytes, urgency });
        }
        let limit = memory.limits.total;
        (limit > 0 && env.shared.clients.totals.bytes.load(Ordering::Relaxed) > limit)
            .then_some(Excess::Total { limit })
    }

    /// Returns the part of the excess that closing a client would free.
    fn bytes_of(self, registry: &Registry, Connection { input, client }: &Connection) -> usize {
        match self {
            Excess::Total { .. } => total_bytes(registry, input_bytes(input), client),
            Excess::Headroom { .. } => {
                let cold_bytes = client.output.cold.as_ref().map_or(0, |cold| cold.unfetched_bytes());
                let output_bytes = client.output_bytes().saturating_sub(cold_bytes + client.output.ready.cold_bytes());
                request_bytes(input, client) + output_bytes
            }
        }
    }

    fn is_in_the_way(self, io: &mut ShardIo, client: &mut Client, now_ms: u64, pauses: ShardPauses) -> bool {
        let (output, patience_ms) = (&client.output, pauses.patience_ms(now_ms));
        let reads_slowly = output.sending_bytes > 0 && now_ms.abs_diff(output.send_began_ms) >= patience_ms;
        is_stalled(io, client, now_ms, patience_ms)
            || reads_slowly && matches!(self, Excess::Headroom { urgency, .. } if urgency >= Urgency::Starved)
    }

    fn may_close(self, client: &Client, is_in_the_way: bool) -> bool {
        let is_spared = match self {
            Excess::Total { .. } => client.session.no_evict,
            Excess::Headroom { urgency, .. } => urgency < Urgency::Fatal && !is_in_the_way,
        };
        !is_spared && !client.disconnected && client.replica_handover.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    bytes: usize,
    shard: ExecutorId,
    socket: SocketId,
    /// Whether it is not in the way, and so is closed last.
    is_active: bool,
}

/// One shard's answer: the size of all its clients that count, and the largest ones that may be closed.
#[derive(Default)]
struct Survey {
    bytes: usize,
    /// The size of the largest client that counts, even if it may not be closed.
    largest: usize,
    /// The size of the clients that are in the way, and large enough to be closed.
    in_the_way: usize,
    candidates: Vec<Candidate>,
}

fn survey_clients(
    env: &Env,
    clients: &mut ClientTable,
    registry: &Registry,
    io: &mut ShardIo,
    excess: Excess,
    pauses: ShardPauses,
) -> Survey {
    let mut survey = Survey::default();
    let now_ms = env.now.steady_ms;
    for connection in clients.iter_mut().filter(|connection| !connection.client.disconnected) {
        let bytes = excess.bytes_of(registry, connection);
        let client = &mut connection.client;
        let is_in_the_way = bytes >= MIN_CLOSED_BYTES && excess.is_in_the_way(io, client, now_ms, pauses);
        survey.bytes += bytes;
        survey.largest = survey.largest.max(bytes);
        survey.in_the_way += if is_in_the_way { bytes } else { 0 };
        if excess.may_close(client, is_in_the_way) {
            let is_active = matches!(excess, Excess::Headroom { .. }) && !is_in_the_way;
            survey.candidates.push(Candidate { bytes, shard: env.id, socket: client.socket, is_active });
        }
    }
    survey.candidates.sort_by_key(|candidate| Reverse(candidate.bytes));
    survey.candidates.truncate(CLIENT_EVICTIONS_PER_ROUND);
    survey
}

/// Returns the largest clients, as many as must be closed to end the excess.
fn choose(excess: Excess, surveys: Vec<Survey>) -> Vec<Candidate> {
    let all: usize = surveys.iter().map(|survey| survey.bytes).sum();
    let largest = surveys.iter().map(|survey| survey.largest).max().unwrap_or(0);
    let in_the_way: usize = surveys.iter().map(|survey| survey.in_the_way).sum();
    let (mut left, min_bytes) = match excess {
        Excess::Total { limit } => (all.saturating_sub(limit), 0),
        // Closing clients cannot make up for memory that no client holds.
        Excess::Headroom { bytes, .. } if bytes > 2 * all => return Vec::new(),
        Excess::Headroom { bytes, .. } if in_the_way > largest => (bytes, MIN_CLOSED_BYTES),
        // Nor can a few small clients make up for a large one.
        Excess::Headroom { bytes, .. } => (bytes, (largest / 2).max(MIN_CLOSED_BYTES)),
    };
    let mut candidates: Vec<Candidate> = surveys.into_iter().flat_map(|survey| survey.candidates).collect();
    // If clients hold little, a replica or a snapshot is about to give way.
    let spares_active = matches!(excess, Excess::Headroom { size, .. } if all < size / 4);
    candidates.retain(|candidate| candidate.bytes >= min_bytes && !(candidate.is_active && spares_active));
    candidates.sort_by_key(|candidate| (candidate.is_active, Reverse(candidate.bytes)));
    candidates.truncate(CLIENT_EVICTIONS_PER_ROUND);
    candidates.retain(|candidate| {
        let is_needed = left > 0;
        left = left.saturating_sub(candidate.bytes);
        is_needed
    });
    candidates
}

async fn evict_clients(core: Rc<Core<Shard>>) {
    let find = |shard: &mut Shard, _: &mut ShardIo| {
        retired::sweep();
        shard.client_memory.read_headroom();
        shard.env.shared.clients.totals.wanted_bytes.store(shard.client_memory.unread.wanted_bytes, Ordering::Relaxed);
        Excess::find(&shard.env, &shard.client_memory)
    };
    while let Some(excess) = core.with(find) {
        let live = core.with(|shard, _| shard.env.live.clone());
        let survey = move |shard: &mut Shard, io: &mut ShardIo| {
            survey_clients(
                &shard.env,
                &mut shard.clients,
                shard.pubsub.registry(),
                io,
                excess,
                shard.client_memory.shard_pauses,
            )
        };
        let mut chosen = choose(excess, on_each(&core, &live, survey).await);
        // The shortage may have been the peak of one command, which has ended meanwhile.
        chosen.retain(|client| !client.is_active || Headroom::now().is_fatal());
        if !chosen.is_empty() {
            let close = move |shard: &mut Shard, io: &mut ShardIo| {
                let here = shard.env.id;
                chosen.iter().filter(|client| client.shard == here).for_each(|client| shard.evict(io, *client, excess));
                if matches!(excess, Excess::Headroom { .. }) {
                    // Other shards cannot use the pages of this one, and are about to refill the headroom.
                    memory::release();
                }
            };
            on_each(&core, &live, close).await;
        }
        core.tasks.sleep(CLIENT_EVICTION_PAUSE).await;
    }
    core.with(|shard, _| {
        let totals = &shard.env.shared.clients.totals;
        totals.wanted_bytes.store(0, Ordering::Relaxed);
        totals.is_evicting.store(false, Ordering::Release);
    });
}

impl ClientMemory {
    /// Starts closing clients if they hold too much memory, unless a shard already does.
    #[inline]
    pub(super) fn enforce_limits(&self, env: &Env) {
        let is_evicting = &env.shared.clients.totals.is_evicting;
        if Excess::find(env, self).is_some()
            && !is_evicting.load(Ordering::Relaxed)
            && let Some((core, tasks)) = env.executor()
            && !is_evicting.swap(true, Ordering::Acquire)
        {
            tasks.spawn(evict_clients(core));
        }
    }

    /// Reports the eviction of a client whose reply or value the node had no memory for.
    pub(super) fn report_oversized(
        &self,
        env: &Env,
        registry: &Registry,
        counters: &mut Counters,
        io: &mut ShardIo,
        connection: &mut Connection,
    ) {
        connection.client.output.ready.clear();
        report_eviction(
            env,
            registry,
            counters,
            io,
            connection,
            Excess::Headroom { size: self.headroom.bytes, bytes: 0, urgency: Urgency::Fatal },
        );
    }

    /// Charges a client. Returns whether it exceeds `maxmemory-clients` on its own, and reports its eviction if so. No
    /// other shard has to be asked then, and the caller closes it before it gets another reply.
    #[inline]
    pub(super) fn exceeds_maxmemory_clients(
        &mut self,
        env: &Env,
        registry: &Registry,
        counters: &mut Counters,
        io: &mut ShardIo,
        connection: &mut Connection,
    ) -> bool {
        if !self.charges(&connection.client) {
            return false;
        }
        self.charge(env, registry, connection);
        let client = &connection.client;
        let limit = self.limits.total;
        let evicts = client.output.charged_bytes > limit && Excess::Total { limit }.may_close(client, false);
        if evicts {
            report_eviction(env, registry, counters, io, connection, Excess::Total { limit });
        }
        evicts
    }
}

impl Shard {
    /// Closes a chosen client, unless it has left, become exempt or freed most of its memory meanwhile.
    fn evict(&mut self, io: &mut ShardIo, Candidate { socket, bytes, .. }: Candidate, excess: Excess) {
        let Some(connection) = self.clients.get_mut(socket) else { return };
        let is_in_the_way =
            excess.is_in_the_way(io, &mut connection.client, self.env.now.steady_ms, self.client_memory.shard_pauses);
        if excess.may_close(&connection.client, is_in_the_way)
            && excess.bytes_of(self.pubsub.registry(), connection) > bytes / 2
        {
            self.with_connection(socket, |shard, connection| {
                report_eviction(
                    &shard.env,
                    shard.pubsub.registry(),
                    &mut shard.metrics.stats.counters,
                    io,
                    connection,
                    excess,
                )
            });
            self.close(io, socket);
        }
    }
}

#[cold]
fn report_eviction(
    env: &Env,
    registry: &Registry,
    counters: &mut Counters,
    io: &mut ShardIo,
    connection: &Connection,
    excess: Excess,
) {
    let description = describe_connection(env, registry, io, connection);
    let line = loggable_line(description);
    match excess {
        Excess::Total { .. } => info!("Evicting client: {line}"),
        Excess::Headroom { size, .. } => warn!(
            "Evicting client: {line}. The headroom of {size} bytes has no room for it: lower maxmemory, or give the node more memory."
        ),
    }
    counters.evicted_clients += 1;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(excess: Excess, exempt_bytes: usize, shards: &[&[usize]]) -> Vec<usize> {
        let socket = SocketId { index: 0, generation: 0 };
        let survey = |sizes: &&[usize]| Survey {
            bytes: sizes.iter().sum(),
            largest: sizes[0],
            in_the_way: sizes.iter().sum(),
            candidates: sizes.iter().map(|&bytes| Candidate { bytes, shard: 0, socket, is_active: false }).collect(),
        };
        let exempt = Survey { bytes: exempt_bytes, largest: exempt_bytes, ..Survey::default() };
        choose(excess, shards.iter().map(survey).chain([exempt]).collect()).iter().map(|client| client.bytes).collect()
    }

    #[test]
    fn the_largest_clients_of_the_node_are_closed_until_the_rest_fits() {
        let shards: &[&[usize]] = &[&[30, 5], &[40, 20, 5]];
        assert_eq!(chosen(Excess::Total { limit: 100 }, 0, shards), [0; 0]);
        assert_eq!(chosen(Excess::Total { limit: 60 }, 0, shards), [40]);
        assert_eq!(chosen(Excess::Total { limit: 60 }, 1, shards), [40, 30]);
    }

    #[test]
    fn clients_are_closed_for_headroom_only_where_that_helps() {
        let shards: &[&[usize]] = &[&[3 << 20, 1 << 20], &[4 << 20]];
        let lack = |bytes| Excess::Headroom { size: 0, bytes, urgency: Urgency::Low };
        assert_eq!(chosen(lack(1), 0, shards), [4 << 20]);
        assert_eq!(chosen(lack(5 << 20), 0, shards), [4 << 20, 3 << 20]);
        assert_eq!(chosen(lack(1), 4 << 20, &[&[1 << 16; 100]]), [1 << 16]);
        assert_eq!(chosen(lack(1), 100 << 20, shards), [0; 0]);
        assert_eq!(chosen(lack(100 << 20), 0, shards), [0; 0]);
    }
}
