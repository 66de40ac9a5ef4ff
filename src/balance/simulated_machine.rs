//! A discrete-event simulation of a node's event loops and its clients. It shares no formula with the policy's model.
//!
//! Times are in microseconds. `README.md` says which parts are measured.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::LoadMetrics;
use crate::types::rng::Rng;

/// Event coalescing, as in the runtime: `(connections, events, wait)`. A shard with that many active connections per
/// millisecond sleeps until it has `events` events or `wait` has passed.
const GATHER: (usize, usize, f64) = (16, 4, 25.0);

#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    pub processors: usize,
    /// CPU time for a read with its write. The next fields are the CPU time for a wake-up, for a batch's round trip to
    /// another shard, and for each key in a batch.
    pub read_write: f64,
    pub wake_up: f64,
    pub batch: f64,
    pub hop: f64,
    /// A client's time per round trip.
    pub client: f64,
    /// The time after which an event-loop tick stops reading requests.
    pub turn: f64,
    /// Effects of several active shards that the policy's model does not know. Commands take `command_slowdown` times
    /// as long, as with contended cache lines. Each unit of work also blocks its shard for `stall` units of idle time.
    pub command_slowdown: f64,
    pub stall: f64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub connections: usize,
    pub pipeline: usize,
    pub command: f64,
    /// The keys per command. Each goes to its owner in a batch, and takes an equal part of the command's time.
    pub keys: usize,
    /// The requests per second that the clients send in an open loop. Infinite for a closed loop, in which clients wait
    /// for replies.
    pub offered: f64,
    pub network: f64,
    /// Whether all connections come from one client thread on the same machine. That thread runs on the last CPU that
    /// no other program uses.
    pub local_client: bool,
    /// The number of CPUs, counted from the last, that are shared with a *neighbour*: another program's thread that is
    /// always runnable.
    pub neighbours: usize,
    /// The share of commands that go to one slot.
    pub hot: f64,
}

impl Workload {
    pub(super) fn closed(connections: usize, pipeline: usize) -> Workload {
        let (command, offered) = (0.35, f64::INFINITY);
        Workload {
            connections,
            pipeline,
            command,
            keys: 1,
            offered,
            network: 0.0,
            local_client: false,
            neighbours: 0,
            hot: 0.0,
        }
    }

    /// Returns a cache key for the arguments of [`Machine::serve`].
    pub(super) fn key(self, shares: &[f64]) -> Vec<u64> {
        let Workload { connections, pipeline, command, keys, offered, network, local_client, neighbours, hot } = self;
        let counts = [connections, pipeline, keys, local_client.into(), neighbours].map(|count| count as u64);
        [command, offered, network, hot].iter().chain(shares).map(|metric| metric.to_bits()).chain(counts).collect()
    }

    pub(super) fn open(offered: f64) -> Workload {
        Workload { offered, ..Workload::closed(1000, 1) }
    }
}

/// A steady state: the load summed over the shards, and the number of idle CPUs.
#[derive(Clone, Copy)]
pub(super) struct State {
    pub total: LoadMetrics,
    pub idle: f64,
}

pub(super) fn uniform(rng: &mut Rng) -> f64 {
    (rng.below(1 << 30) as f64 + 0.5) / f64::from(1 << 30)
}

pub(super) fn log_uniform(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(uniform(rng))
}

impl Machine {
    pub(super) fn measured(processors: usize) -> Machine {
        Machine {
            processors,
            read_write: 8.0,
            wake_up: 7.0,
            batch: 1.0,
            hop: 0.25,
            client: 15.0,
            turn: 500.0,
            command_slowdown: 1.0,
            stall: 0.0,
        }
    }

    /// Returns a machine whose costs are each between half and twice the measured value.
    pub(super) fn random(processors: usize, rng: &mut Rng) -> Machine {
        let mut machine = Machine::measured(processors);
        let Machine { read_write, wake_up, batch, hop, client, turn, .. } = &mut machine;
        for cost in [read_write, wake_up, batch, hop, client, turn] {
            *cost *= log_uniform(rng, 0.5, 2.0);
        }
        machine
    }

    /// Simulates `load` and returns the steady state. `shares` holds the fraction of the commands that each active
    /// shard executes.
    pub(super) fn serve(self, load: Workload, shares: &[f64]) -> State {
        let slowdown = if shares.len() > 1 { self.command_slowdown } else { 1.0 };
        let load = Workload { command: slowdown * load.command, ..load };
        let mut run = Run::new(self, load, shares);
        run.advance(3 * load.connections + 300);
        let began = run.now;
        for shard in &mut run.shards {
            (shard.tally, shard.useful, shard.began) = (LoadMetrics::default(), 0.0, shard.done.max(began));
        }
        run.advance(5 * load.connections + 3000);
        let (mut total, mut rounds) = (LoadMetrics::default(), 0.0);
        for shard in &run.shards {
            let span = (shard.done.max(run.now) - shard.began).max(1.0);
            total.add(&shard.tally, 1.0 / span);
            // Estimate throughput from the work done. Counting replies would be noisy, since they come in waves.
            rounds += shard.useful / span / (self.read_write + load.pipeline as f64 * load.command);
        }
        for count in [&mut total.batches, &mut total.parks] {
            *count *= 1e6;
        }
        total.reads = rounds * 1e6;
        total.commands = total.reads * load.pipeline as f64;
        total.keys = total.commands * load.keys as f64;
        total.executing = total.commands * load.command / 1e6;
        total.clients = load.connections as f64;
        let client = if load.local_client { rounds * run.client_time() } else { 0.0 };
        let unshared = self.processors.saturating_sub(load.neighbours);
        let used = |shard: &SimulatedShard| shard.tally.busy / (shard.done.max(run.now) - shard.began).max(1.0);
        State {
            total,
            idle: (unshared as f64 - run.shards.iter().take(unshared).map(used).sum::<f64>() - client).max(0.0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// `Request` and `Reply` carry a connection index.
    Request(u32),
    Reply(u32),
    /// `Post`, `Tick` and `Gathered` carry a shard index.
    Post(u32),
    Tick(u32),
    Gathered(u32),
}

struct Batch {
    home: usize,
    /// The connection of each key.
    keys: Vec<u32>,
}

#[derive(Default)]
struct SimulatedShard {
    reads: VecDeque<u32>,
    inbox: Vec<Batch>,
    outbox: Vec<(usize, Batch)>,
    is_awake: bool,
    /// The time at which the shard's last work ended.
    done: f64,
    connections: usize,
    recent_reads: VecDeque<f64>,
    tally: LoadMetrics,
    useful: f64,
    began: f64,
}

#[derive(Default)]
struct Connection {
    home: usize,
    awaited: usize,
    read_at: f64,
    due: f64,
}

struct Run {
    machine: Machine,
    load: Workload,
    /// Shard indices, repeated in proportion to their share of the commands, for picking a random owner.
    owners: Vec<usize>,
    shards: Vec<SimulatedShard>,
    connections: Vec<Connection>,
    /// The time at which each CPU becomes free.
    free: Vec<f64>,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    now: f64,
    rng: Rng,
}

impl Run {
    fn new(machine: Machine, load: Workload, shares: &[f64]) -> Run {
        let entries = |(shard, share): (usize, &f64)| std::iter::repeat_n(shard, (share * 8192.0).round() as usize);
        let mut run = Run {
            machine,
            load,
            owners: shares.iter().enumerate().flat_map(entries).collect(),
            shards: shares.iter().map(|_| SimulatedShard::default()).collect(),
            connections: Vec::new(),
            free: vec![0.0; machine.processors],
            events: BinaryHeap::new(),
            now: 0.0,
            rng: Rng::new(1),
        };
        // Assign each connection to the shard with the least work.
        let mut work: Vec<f64> = shares.iter().map(|share| share * load.pipeline as f64 * load.command).collect();
        for id in 0..load.connections {
            let home = (0..work.len()).min_by(|a, b| work[*a].total_cmp(&work[*b])).unwrap();
            work[home] +=
                (machine.read_write + (load.pipeline * load.keys) as f64 * machine.hop) / load.connections as f64;
            run.shards[home].connections += 1;
            run.connections.push(Connection { home, ..Connection::default() });
            run.schedule_request(id as u32);
        }
        run
    }

    fn at(&mut self, time: f64, event: Event) {
        self.events.push(Reverse((time.to_bits(), event)));
    }

    fn advance(&mut self, mut replies: usize) {
        while replies > 0 {
            let Reverse((time, event)) = self.events.pop().unwrap();
            self.now = f64::from_bits(time);
            match event {
                Event::Request(id) => {
                    let home = self.connections[id as usize].home;
                    self.shards[home].reads.push_back(id);
                    self.wake(home);
                }
                Event::Reply(id) => {
                    replies -= 1;
                    self.schedule_request(id);
                }
                Event::Post(shard) => {
                    while let Some((to, batch)) = self.shards[shard as usize].outbox.pop() {
                        self.shards[to].inbox.push(batch);
                        self.wake(to);
                    }
                }
                Event::Tick(shard) => self.tick(shard as usize),
                Event::Gathered(shard) => self.wake(shard as usize),
            }
        }
    }

    fn client_time(&self) -> f64 {
        self.machine.client * (1.0 + self.load.pipeline as f64 / 100.0)
    }

    fn schedule_request(&mut self, id: u32) {
        let (load, time) = (self.load, self.client_time() * (0.5 + uniform(&mut self.rng)));
        let mut ready = self.now + time;
        if load.local_client {
            let free = &mut self.free[self.machine.processors.saturating_sub(load.neighbours + 1)];
            *free = free.max(self.now) + time;
            ready = *free;
        }
        let due = &mut self.connections[id as usize].due;
        *due -= uniform(&mut self.rng).ln() * 1e6 * (load.connections * load.pipeline) as f64 / load.offered;
        let arrival = due.max(ready + load.network);
        self.at(arrival, Event::Request(id));
    }

    /// Charges `time` of work to shard `id`, and returns the time at which the work ends.
    fn work(&mut self, id: usize, time: f64) -> f64 {
        let has_neighbour = id + self.load.neighbours >= self.machine.processors;
        let stall = if self.shards.len() > 1 { self.machine.stall * time } else { 0.0 };
        let shard = &mut self.shards[id];
        self.free[id] = self.free[id].max(self.now) + if has_neighbour { 2.0 * time } else { time };
        shard.tally.busy += time;
        shard.tally.waited += self.free[id] - shard.done.max(self.now) - time;
        self.free[id] += stall;
        shard.done = self.free[id];
        shard.done
    }

    fn wake(&mut self, id: usize) {
        let shard = &mut self.shards[id];
        let events = shard.reads.len() + shard.inbox.len();
        if shard.is_awake || events == 0 {
            return;
        }
        let is_lively = shard.recent_reads.get(GATHER.0 - 1).is_some_and(|read| self.now - read < 1000.0);
        let gathered = shard.done + GATHER.2;
        if is_lively && shard.connections >= GATHER.0 && events < GATHER.1 && self.now < gathered {
            return self.at(gathered, Event::Gathered(id as u32));
        }
        shard.is_awake = true;
        shard.tally.parks += 1.0;
        let awake = self.work(id, self.machine.wake_up);
        self.at(awake, Event::Tick(id as u32));
    }

    /// Handles reads and messages, then sends messages, then sends replies. A reply costs three quarters of
    /// `read_write`.
    fn tick(&mut self, id: usize) {
        let (Machine { read_write, batch, hop, turn, .. }, load) = (self.machine, self.load);
        let shard = &mut self.shards[id];
        if shard.reads.is_empty() && shard.inbox.is_empty() {
            shard.is_awake = false;
            return;
        }
        let (keys, key_time) = (load.pipeline * load.keys, load.command / load.keys as f64);
        let (mut useful, mut answered, mut places) = (0.0, Vec::new(), [None::<u8>; 64]);
        while useful < turn
            && let Some(from) = shard.reads.pop_front()
        {
            let connection = &mut self.connections[from as usize];
            connection.read_at = self.now;
            shard.recent_reads.push_front(self.now);
            shard.recent_reads.truncate(GATHER.0);
            for _ in 0..keys {
                let owner = self.owners[self.rng.below(self.owners.len())];
                if owner != id {
                    let place = places[owner].get_or_insert_with(|| {
                        shard.outbox.push((owner, Batch { home: id, keys: Vec::new() }));
                        shard.outbox.len() as u8 - 1
                    });
                    shard.outbox[usize::from(*place)].1.keys.push(from);
                    connection.awaited += 1;
                }
            }
            useful += read_write / 4.0 + (keys - connection.awaited) as f64 * key_time;
            answered.extend((connection.awaited == 0).then_some(from));
        }
        shard.tally.batches += shard.outbox.len() as f64;
        // The cost of a batch is charged in thirds: when it is sent, when it is executed, and when its replies arrive.
        let handled = shard.outbox.iter().map(|(_, sent)| sent).chain(&shard.inbox);
        let crossing: f64 = handled.map(|each| (batch + hop * each.keys.len() as f64) / 3.0).sum();
        for message in shard.inbox.drain(..) {
            if message.home != id {
                useful += message.keys.len() as f64 * key_time;
                shard.outbox.push((message.home, message));
                continue;
            }
            for from in message.keys {
                let connection = &mut self.connections[from as usize];
                connection.awaited -= 1;
                if connection.awaited == 0 {
                    shard.tally.queued += self.now - connection.read_at;
                    answered.push(from);
                }
            }
        }
        shard.useful += useful + answered.len() as f64 * read_write * 0.75;
        let mut end = self.work(id, useful + crossing);
        self.at(end, Event::Post(id as u32));
        for to in answered {
            end = self.work(id, read_write * 0.75);
            self.at(end, Event::Reply(to));
        }
        self.at(end, Event::Tick(id as u32));
    }
}
