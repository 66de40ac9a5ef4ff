//! The simulated node: several production shards on one thread, with the test as the outside world.
//!
//! The test plays the clock, the clients and the control executor. It decides which shard ticks, how many messages
//! arrive in the tick, and when tasks run. The shards' log is replayed by a replica, which is another such node with
//! one shard.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::upstream::Upstream;
use crate::base::clock;
use crate::base::random::random_hex;
use crate::commands::lookup::Commands;
use crate::config::{Config, MaxmemoryPolicy};
use crate::journal::log::LogBatch;
use crate::keyspace::{Next, Rng};
use crate::net::Endpoints;
use crate::observe::digest::key_digest;
use crate::runtime::Service;
use crate::runtime::{CONTROL, Core, SocketId, testing};
use crate::session::Session;
use crate::session::client::{Client, Connection, Input};
use crate::shard::barrier::{lock_all, run_at_barrier};
use crate::shard::control::ControlRequest;
use crate::shard::rebalance::coordinator::slot_moves::{MoveUrgency, move_slots};
use crate::shard::{Message, Shard, ShardIo, Shared, attach_executor};
use crate::slots::{SLOTS, SlotMap};

pub(super) const HASH_SEED: u64 = 7;
/// Earlier than any reading of the real clocks, which timers use.
const START_MS: u64 = 900_000_000_000;

/// Number of rounds without activity after which a node counts as idle.
const QUIET_ROUNDS: usize = 3;

/// Returns the first of the keys `{prefix}0`, `{prefix}1` and so on that `shard` owns.
pub(super) fn first_key(slots: &SlotMap, shard: usize, prefix: &str) -> String {
    let mut keys = (0..).map(|n| format!("{prefix}{n}"));
    keys.find(|key| slots.shard_of_key(key.as_bytes()) == shard).expect("there are enough")
}

/// A client, identified by its shard and socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub core: usize,
    pub socket: SocketId,
}

pub(super) struct World {
    pub cores: Vec<Rc<Core<Shard>>>,
    /// The control executor's end of the message mesh.
    replication: ShardIo,
    shared: Arc<Shared>,
    pub now_ms: u64,
    log: BTreeMap<u64, Box<LogBatch>>,
    /// The primary's stream, if the node follows one.
    pub upstream: Option<Upstream>,
}

impl World {
    pub(super) fn new(shards: usize) -> World {
        clock::simulated::set_step(0);
        let shared = Arc::new(Shared::new(shards, random_hex(), std::sync::mpsc::channel().0));
        let commands = Arc::new(Commands::new());
        let mut config = Config::default();
        (config.databases, config.maxmemory_policy) = (2, MaxmemoryPolicy::AllkeysRandom);
        let config = Arc::new(config);
        let mut ends = testing::mesh(shards).expect("rings");
        let replication = ends.remove(0);
        let core = |(id, io)| {
            let mut shard =
                Shard::new(id, SlotMap::even(shards), shared.clone(), config.clone(), commands.clone(), HASH_SEED);
            shard.set_initial_role(None);
            let core = testing::core(shard, io);
            attach_executor(&core);
            core
        };
        let cores = ends.into_iter().enumerate().map(core).collect();
        let world = World { cores, replication, shared, now_ms: START_MS, log: BTreeMap::new(), upstream: None };
        (0..shards).for_each(|core| world.with(core, |shard, _| shard.data.log_for_stream(true)));
        world
    }

    pub(super) fn with<R>(&self, core: usize, f: impl FnOnce(&mut Shard, &mut ShardIo) -> R) -> R {
        let now_ms = self.now_ms;
        self.cores[core].with(|shard, io| {
            shard.env.now = self.shared.clock.publish(|| clock::Now::simulated(now_ms));
            f(shard, io)
        })
    }

    /// Returns a key of a shard.
    pub(super) fn key_on(&self, shard: usize) -> String {
        self.with(0, |own, _| first_key(&own.env.slots, shard, "k"))
    }

    // Clients

    pub(super) fn connect(&self, core: usize) -> Peer {
        self.with(core, |shard, io| {
            let socket = io.reserve();
            let id = shard.env.shared.clients.next_id.fetch_add(1, Ordering::Relaxed);
            shard.env.shared.add_client(core);
            let mut client = Client::new(
                id,
                socket,
                Endpoints { peer: None, local: None },
                None,
                Session::internal(),
                shard.env.now.steady_ms,
            );
            // Pretend that a send is always in flight, so that replies stay where the test can read them.
            client.output.sending_bytes = 1;
            shard.clients.insert(Box::new(Connection { input: Input::default(), client }));
            Peer { core, socket }
        })
    }

    /// Connects a client with a real socket that never produces events.
    pub(super) fn connect_without_events(&self, core: usize) -> (Peer, UnixStream) {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let peer = self.with(core, |shard, io| {
            let socket = io.attach(ours.into());
            shard.env.shared.add_client(core);
            let client = Client::new(
                0,
                socket,
                Endpoints { peer: None, local: None },
                None,
                Session::internal(),
                shard.env.now.steady_ms,
            );
            shard.clients.insert(Box::new(Connection { input: Input::default(), client }));
            Peer { core, socket }
        });
        (peer, theirs)
    }

    /// Sends commands from a client, one per line.
    pub(super) fn send(&self, peer: Peer, lines: &str) {
        self.with(peer.core, |shard, io| {
            // A tick does this before its first socket event.
            shard.resume_after_pause(io);
            shard.read_inboxes(io);
        });
        self.send_without_catching_up(peer, lines);
    }

    /// Sends commands as if the shard had caught up just before its pending bundles got their places.
    pub(super) fn send_without_catching_up(&self, peer: Peer, lines: &str) {
        self.with(peer.core, |shard, io| {
            shard.serve(io, peer.socket, |shard, io, connection| {
                let bytes = lines.lines().map(|line| format!("{}\r\n", line.trim())).collect::<String>();
                shard.receive(io, connection, bytes.as_bytes());
            });
        });
    }

    /// Takes the replies that a client has received since the last call.
    pub(super) fn replies(&self, peer: Peer) -> String {
        self.with(peer.core, |shard, _| {
            let Some(connection) = shard.clients.get_mut(peer.socket) else { return "(gone)".to_owned() };
            String::from_utf8_lossy(&std::mem::take(&mut connection.client.output.ready).to_vec()).replace("\r\n", " ")
        })
    }

    /// Takes a client's replies once all its commands have been answered.
    pub(super) fn answer(&self, peer: Peer) -> Option<String> {
        let is_served = self.with(peer.core, |shard, _| {
            shard.clients.get_mut(peer.socket).is_some_and(|Connection { input, client }| {
                input.is_empty() && !client.paused_by.any() && client.output.replies.is_empty()
            })
        });
        is_served.then(|| self.replies(peer))
    }

    /// Pretends that `bytes` of a client's output are waiting for it to read.
    pub(super) fn leave_unread(&self, peer: Peer, bytes: usize) {
        self.with(peer.core, |shard, _| {
            shard.with_connection(peer.socket, |shard, connection| {
                connection.client.output.sending_bytes = bytes;
                shard.clients.mark_for_flush(&mut connection.client);
            });
        });
    }

    pub(super) fn hang_up(&self, peer: Peer) {
        self.with(peer.core, |shard, io| shard.close(io, peer.socket));
    }

    // Time and scheduling

    /// Runs one tick of a shard, delivering up to `most` messages from each other executor. Returns whether anything
    /// happened.
    pub(super) fn tick(&mut self, core: usize, most: impl FnMut() -> usize) -> bool {
        let before = self.with(core, |shard, _| shard.metrics.command_began());
        let moved = self.begin_tick(core, most);
        self.end_tick(core);
        moved || self.with(core, |shard, _| shard.metrics.command_began() != before || shard.fairness.has_queued())
    }

    /// Runs a tick up to its last message. Returns whether the shard had messages or runnable clients.
    pub(super) fn begin_tick(&self, core: usize, mut most: impl FnMut() -> usize) -> bool {
        self.with(core, |shard, io| {
            let mut moved = shard.clients.has_runnable()
                || shard.sequenced.is_deferred_read_due(&shard.env, &shard.clients, &shard.client_memory);
            shard.resume_waiting(io);
            for from in (0..io.shards()).chain([CONTROL]).filter(|from| *from != core) {
                for _ in 0..most() {
                    let Some(message) = testing::take(io, from) else { break };
                    shard.on_message(io, from, message);
                    moved = true;
                }
            }
            moved
        })
    }

    pub(super) fn end_tick(&mut self, core: usize) {
        self.with(core, |shard, io| {
            shard.end_tick(io);
            testing::flush(io);
        });
        self.take_log();
    }

    /// Returns whether a shard has messages or runnable clients.
    pub(super) fn is_due(&self, core: usize) -> bool {
        self.with(core, |shard, io| shard.clients.has_runnable() || testing::has_mail(io))
    }

    /// Runs a shard's runnable tasks. Returns whether there were any.
    pub(super) fn run_tasks(&mut self, core: usize) -> bool {
        let any = testing::run_tasks(&self.cores[core]);
        self.with(core, |shard, io| {
            shard.close_log(io);
            testing::flush(io);
        });
        self.take_log();
        any
    }

    /// Runs a tick of the control executor.
    pub(super) fn take_log(&mut self) {
        for from in 0..self.cores.len() {
            while let Some(message) = testing::take(&mut self.replication, from) {
                let message = match &mut self.upstream {
                    Some(upstream) => upstream.on_message(&mut self.replication, message),
                    None => Some(message),
                };
                let Some(message) = message else { continue };
                match message {
                    Message::Log(batch) => {
                        self.shared.sequencer.merged(batch.bytes.len());
                        self.log.insert(batch.number, batch);
                    }
                    // Answer for the control executor at once. The simulation has no replication stream to pause.
                    Message::Control(control) => match *control {
                        ControlRequest::FlushedAll { answer, .. } => answer.send(&mut self.replication, Ok(())),
                        ControlRequest::Status(answer) => answer.send(&mut self.replication, Default::default()),
                        ControlRequest::PauseStream(answer) => answer.send(&mut self.replication, None),
                        ControlRequest::ResumeStream(answer) | ControlRequest::SlotsMoved { answer, .. } => {
                            answer.send(&mut self.replication, ())
                        }
                        _ => {}
                    },
                    _ => {}
                }
            }
        }
        if let Some(upstream) = &mut self.upstream {
            upstream.end_tick(&mut self.replication, &self.shared);
        }
        testing::flush(&mut self.replication);
    }

    /// Runs ticks and tasks until nothing more happens.
    pub(super) fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..1_000_000 {
            let mut moved = false;
            for core in 0..self.cores.len() {
                moved |= self.tick(core, || usize::MAX);
                moved |= self.run_tasks(core);
            }
            // A slot move also sleeps between checks, so the node is not idle while one runs.
            moved |= self.shared.shards.moves_slots.load(Ordering::Relaxed);
            quiet = if moved { 0 } else { quiet + 1 };
            if quiet == QUIET_ROUNDS {
                return;
            }
        }
        panic!("the node never becomes idle");
    }

    /// Starts making all shards replicas at one moment, as REPLICAOF does.
    pub(super) fn begin_demotion(&self) {
        let core = self.cores[0].clone();
        self.cores[0].tasks.spawn(async move {
            let lock = lock_all(&core).await.expect("the node runs");
            run_at_barrier(&core, |shard, io| shard.become_replica(io)).await;
            core.with(|shard, io| shard.end_transaction(io, lock));
        });
    }

    /// Sets or lifts a memory limit that is always exceeded.
    pub(super) fn set_memory_pressure(&self, core: usize, pressed: bool) {
        self.with(core, |shard, _| {
            let mut config = (*shard.env.config).clone();
            config.maxmemory = u64::from(pressed);
            shard.set_config(Arc::new(config));
            // A limit of one byte only stands for a full node, so it must not bound the size of a value.
            shard.data.allow_any_growth();
        });
    }

    /// Starts a move to a random slot map from a random shard. The map often gives all slots to one shard, and pins
    /// some slots that have keys.
    pub(super) fn move_slots(&self, rng: &mut Rng) {
        let mut ends: Vec<u16> =
            (1..self.cores.len()).map(|_| [0, SLOTS, rng.below(SLOTS.into()) as u16][rng.below(3)]).collect();
        ends.sort_unstable();
        let starts = [0].into_iter().chain(ends.iter().copied());
        let counts: Vec<u16> =
            starts.zip(ends.iter().copied().chain([SLOTS])).map(|(start, end)| end - start).collect();
        let used = self.data().into_keys().map(|(_, key)| crate::slots::slot_of(key.as_bytes()));
        let chosen: Vec<u16> = used.filter(|_| rng.below(4) == 0).take(2).collect();
        let pins = chosen.into_iter().map(|slot| (slot, rng.below(self.cores.len())));
        let target = SlotMap::with_counts(&counts).expect("all slots").with_pins(pins);
        let core = self.cores[self.any_shard(rng)].clone();
        core.clone().tasks.spawn(async move { drop(move_slots(&core, &target, MoveUrgency::Required).await) });
    }

    pub(super) fn expire(&self, core: usize) {
        let now_ms = self.now_ms;
        self.with(core, |shard, io| while shard.observed_keys().expire_some(io, now_ms, 1000) {});
    }

    // Inspecting the final state

    /// Returns all keys, including expired ones, with digests of their values.
    pub(super) fn data(&self) -> BTreeMap<(usize, String), String> {
        let mut data = BTreeMap::new();
        for core in 0..self.cores.len() {
            self.with(core, |shard, _| {
                for db in 0..shard.data.keyspace().databases() {
                    let next = shard.data.keyspace().for_each_from(db, 0, usize::MAX, 0, |key, value, expiry| {
                        let digest = key_digest(key, value.warm().expect("no tier"), expiry.into()).hex();
                        let expires = expiry.map_or_else(String::new, |at_ms| format!(" until {at_ms}"));
                        data.insert((db, String::from_utf8_lossy(key).into_owned()), digest[..8].to_owned() + &expires);
                    });
                    assert_eq!(next, Next::End);
                }
            });
        }
        data
    }

    /// Returns the data of a replica that has replayed the whole log.
    pub(super) fn data_of_replica(&self) -> BTreeMap<(usize, String), String> {
        let mut replica = World::new(1);
        replica.now_ms = self.now_ms;
        replica.with(0, |shard, io| {
            shard.become_replica(io);
            shard.set_link_up(true);
        });
        assert!(self.log.keys().copied().eq(0..self.log.len() as u64), "numbers without gaps");
        let (mut stream, mut selected) = (Vec::new(), 0);
        for (db, bytes) in self.log.values().flat_map(|batch| batch.iter()) {
            if db != std::mem::replace(&mut selected, db) {
                stream.extend_from_slice(format!("SELECT {db}\r\n").as_bytes());
            }
            stream.extend_from_slice(bytes);
        }
        replica.with(0, |shard, io| shard.apply(io, &stream));
        replica.settle();
        assert!(!replica.with(0, |shard, _| shard.replication.is_applying()), "the stream is executed to its end");
        replica.data()
    }

    /// Returns the whole log as text, for failure messages.
    pub(super) fn log_as_text(&self) -> String {
        let text = |batch: &LogBatch| String::from_utf8_lossy(&batch.bytes).replace("\r\n", " ");
        self.log.values().map(|batch| format!("{}: {}\n", batch.number, text(batch))).collect()
    }

    fn blocked_clients(&self) -> usize {
        (0..self.cores.len()).map(|core| self.with(core, |shard, _| shard.transactions.blocked().len())).sum()
    }

    /// Asserts that no client waits, and no lock is held, without a reason.
    pub(super) fn assert_idle(&mut self, peers: &[Peer]) {
        // An existing stream may have nothing new for its waiters, so offer every key again and check that none is
        // served.
        let blocked = self.blocked_clients();
        for core in 0..self.cores.len() {
            self.with(core, |shard, _| {
                (0..shard.data.keyspace().databases()).for_each(|db| shard.rounds().database_changed(db))
            });
        }
        self.settle();
        assert_eq!(self.blocked_clients(), blocked, "a client was blocked on a ready key");
        assert_eq!(self.shared.blocked_moves.period(), None, "a move is still due");
        for core in 0..self.cores.len() {
            self.with(core, |shard, _| {
                assert!(
                    shard.transactions.lock_table().is_idle(),
                    "shard {core}: {} locks, {} waiting",
                    shard.transactions.lock_table().len(),
                    shard.transactions.lock_table().waiting()
                );
                assert!(shard.transactions.is_idle_except(0), "shard {core}: leftover transactions or reserved keys");
            });
        }
        for peer in peers {
            self.with(peer.core, |shard, _| {
                let Some(client) = shard.clients.get(peer.socket) else { return };
                let waits =
                    client.blocked.is_some() || client.paused_by.has(crate::session::client::PauseReason::ENDING);
                assert!(client.output.replies.is_empty(), "{peer:?} waits for replies");
                assert!(waits || !client.paused_by.any(), "{peer:?} is held up: {:?}", client.paused_by);
            });
        }
    }

    /// Sets `shards-pipeline-order no`.
    pub(super) fn relax_pipeline_order(&self) {
        for core in 0..self.cores.len() {
            self.with(core, |shard, _| Arc::make_mut(&mut shard.env.config).shards_pipeline_order = false);
        }
    }

    pub(super) fn any_shard(&self, rng: &mut Rng) -> usize {
        rng.below(self.cores.len())
    }
}
