//! A discrete-event simulation of a node's event loops and its clients. It shares no formula with the policy's model.
//!
//! Times are in microseconds. `README.md` says which parts are measured.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::CoreLoad;
use crate::types::dice::Dice;

/// As in the runtime: with so many connections in a millisecond, a core sleeps until it has so many events or this time has passed.
const GATHER: (usize, usize, f64) = (16, 4, 25.0);

#[derive(Clone, Copy, Debug)]
pub struct Machine {
    pub processors: usize,
    /// Processor time of a read with its write, a wake-up, a batch's way to another core and back, and each command in it.
    pub read_write: f64,
    pub wake_up: f64,
    pub batch: f64,
    pub hop: f64,
    /// A client's time per round trip.
    pub client: f64,
    /// After this time a tick takes no further reads.
    pub turn: f64,
}

#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub connections: usize,
    pub pipeline: usize,
    pub command: f64,
    /// Requests per second of an open load; infinite for a closed loop.
    pub offered: f64,
    pub network: f64,
    /// All connections come from one thread, on the last processor without a neighbour.
    pub local_client: bool,
    /// So many of the last processors have another thread that always wants to run.
    pub neighbours: usize,
    /// The share of commands that go to one slot.
    pub hot: f64,
}

impl Workload {
    pub fn closed(connections: usize, pipeline: usize) -> Workload {
        let (command, offered) = (0.35, f64::INFINITY);
        Workload { connections, pipeline, command, offered, network: 0.0, local_client: false, neighbours: 0, hot: 0.0 }
    }

    /// Equal for equal arguments of [`Machine::serve`].
    pub fn key(self, shares: &[f64]) -> Vec<u64> {
        let Workload { connections, pipeline, command, offered, network, local_client, neighbours, hot } = self;
        let counts = [connections, pipeline, local_client.into(), neighbours].map(|count| count as u64);
        [command, offered, network, hot].iter().chain(shares).map(|figure| figure.to_bits()).chain(counts).collect()
    }

    pub fn open(offered: f64) -> Workload {
        Workload { offered, ..Workload::closed(1000, 1) }
    }
}

/// A steady state: the sum over the cores, and the processors that nobody uses.
#[derive(Clone, Copy)]
pub struct State {
    pub total: CoreLoad,
    pub idle: f64,
}

pub fn uniform(dice: &mut Dice) -> f64 {
    (dice.below(1 << 30) as f64 + 0.5) / f64::from(1 << 30)
}

pub fn log_uniform(dice: &mut Dice, low: f64, high: f64) -> f64 {
    low * (high / low).powf(uniform(dice))
}

impl Machine {
    pub fn measured(processors: usize) -> Machine {
        Machine { processors, read_write: 8.0, wake_up: 7.0, batch: 1.0, hop: 0.1, client: 15.0, turn: 500.0 }
    }

    /// Each cost is between half and twice what was measured.
    pub fn random(processors: usize, dice: &mut Dice) -> Machine {
        let mut machine = Machine::measured(processors);
        let Machine { read_write, wake_up, batch, hop, client, turn, .. } = &mut machine;
        for cost in [read_write, wake_up, batch, hop, client, turn] {
            *cost *= log_uniform(dice, 0.5, 2.0);
        }
        machine
    }

    /// `shares` has the part of the commands that each active core executes.
    pub fn serve(self, load: Workload, shares: &[f64]) -> State {
        let mut run = Run::new(self, load, shares);
        run.advance(3 * load.connections + 300);
        let began = run.now;
        for core in &mut run.cores {
            (core.tally, core.useful, core.began) = (CoreLoad::default(), 0.0, core.done.max(began));
        }
        run.advance(5 * load.connections + 3000);
        let (mut total, mut rounds) = (CoreLoad::default(), 0.0);
        for core in &run.cores {
            let span = (core.done.max(run.now) - core.began).max(1.0);
            total.add(&core.tally, 1.0 / span);
            // By the work done, since replies come in waves.
            rounds += core.useful / span / (self.read_write + load.pipeline as f64 * load.command);
        }
        for count in [&mut total.hops, &mut total.batches, &mut total.parks] {
            *count *= 1e6;
        }
        total.reads = rounds * 1e6;
        total.commands = total.reads * load.pipeline as f64;
        total.executing = total.commands * load.command / 1e6;
        total.clients = load.connections as f64;
        let client = if load.local_client { rounds * run.client_time() } else { 0.0 };
        let unshared = self.processors.saturating_sub(load.neighbours);
        let used = |core: &Core| core.tally.busy / (core.done.max(run.now) - core.began).max(1.0);
        State {
            total,
            idle: (unshared as f64 - run.cores.iter().take(unshared).map(used).sum::<f64>() - client).max(0.0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Of a connection.
    Request(u32),
    Reply(u32),
    /// Of a core.
    Post(u32),
    Tick(u32),
    Gathered(u32),
}

struct Batch {
    home: usize,
    /// The connection of each command.
    commands: Vec<u32>,
}

#[derive(Default)]
struct Core {
    reads: VecDeque<u32>,
    inbox: Vec<Batch>,
    outbox: Vec<(usize, Batch)>,
    is_awake: bool,
    /// When its last work ended.
    done: f64,
    connections: usize,
    recent_reads: VecDeque<f64>,
    tally: CoreLoad,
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
    /// A random entry is the owner of a random command.
    owners: Vec<usize>,
    cores: Vec<Core>,
    connections: Vec<Connection>,
    /// When each processor is free.
    free: Vec<f64>,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    now: f64,
    dice: Dice,
}

impl Run {
    fn new(machine: Machine, load: Workload, shares: &[f64]) -> Run {
        let entries = |(core, share): (usize, &f64)| std::iter::repeat_n(core, (share * 8192.0).round() as usize);
        let mut run = Run {
            machine,
            load,
            owners: shares.iter().enumerate().flat_map(entries).collect(),
            cores: shares.iter().map(|_| Core::default()).collect(),
            connections: Vec::new(),
            free: vec![0.0; machine.processors],
            events: BinaryHeap::new(),
            now: 0.0,
            dice: Dice::new(1),
        };
        // Each connection is on the core with the least work.
        let mut work: Vec<f64> = shares.iter().map(|share| share * load.pipeline as f64 * load.command).collect();
        for id in 0..load.connections {
            let home = (0..work.len()).min_by(|a, b| work[*a].total_cmp(&work[*b])).unwrap();
            work[home] += (machine.read_write + load.pipeline as f64 * machine.hop) / load.connections as f64;
            run.cores[home].connections += 1;
            run.connections.push(Connection { home, ..Connection::default() });
            run.ask(id as u32);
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
                    self.cores[home].reads.push_back(id);
                    self.wake(home);
                }
                Event::Reply(id) => {
                    replies -= 1;
                    self.ask(id);
                }
                Event::Post(core) => {
                    while let Some((to, batch)) = self.cores[core as usize].outbox.pop() {
                        self.cores[to].inbox.push(batch);
                        self.wake(to);
                    }
                }
                Event::Tick(core) => self.tick(core as usize),
                Event::Gathered(core) => self.wake(core as usize),
            }
        }
    }

    fn client_time(&self) -> f64 {
        self.machine.client * (1.0 + self.load.pipeline as f64 / 100.0)
    }

    fn ask(&mut self, id: u32) {
        let (load, time) = (self.load, self.client_time() * (0.5 + uniform(&mut self.dice)));
        let mut ready = self.now + time;
        if load.local_client {
            let free = &mut self.free[self.machine.processors.saturating_sub(load.neighbours + 1)];
            *free = free.max(self.now) + time;
            ready = *free;
        }
        let due = &mut self.connections[id as usize].due;
        *due -= uniform(&mut self.dice).ln() * 1e6 * (load.connections * load.pipeline) as f64 / load.offered;
        let arrival = due.max(ready + load.network);
        self.at(arrival, Event::Request(id));
    }

    /// Returns when the work ends.
    fn work(&mut self, id: usize, time: f64) -> f64 {
        let has_neighbour = id + self.load.neighbours >= self.machine.processors;
        let core = &mut self.cores[id];
        self.free[id] = self.free[id].max(self.now) + if has_neighbour { 2.0 * time } else { time };
        core.tally.busy += time;
        core.tally.waited += self.free[id] - core.done.max(self.now) - time;
        core.done = self.free[id];
        core.done
    }

    fn wake(&mut self, id: usize) {
        let core = &mut self.cores[id];
        let events = core.reads.len() + core.inbox.len();
        if core.is_awake || events == 0 {
            return;
        }
        let is_lively = core.recent_reads.get(GATHER.0 - 1).is_some_and(|read| self.now - read < 1000.0);
        let gathered = core.done + GATHER.2;
        if is_lively && core.connections >= GATHER.0 && events < GATHER.1 && self.now < gathered {
            return self.at(gathered, Event::Gathered(id as u32));
        }
        core.is_awake = true;
        core.tally.parks += 1.0;
        let awake = self.work(id, self.machine.wake_up);
        self.at(awake, Event::Tick(id as u32));
    }

    /// Reads and messages are handled, then messages leave, then replies, which take three quarters of `read_write`.
    fn tick(&mut self, id: usize) {
        let (Machine { read_write, batch, hop, turn, .. }, load) = (self.machine, self.load);
        let core = &mut self.cores[id];
        if core.reads.is_empty() && core.inbox.is_empty() {
            core.is_awake = false;
            return;
        }
        let (mut useful, mut answered, mut places) = (0.0, Vec::new(), [None::<u8>; 64]);
        while useful < turn
            && let Some(from) = core.reads.pop_front()
        {
            let connection = &mut self.connections[from as usize];
            connection.read_at = self.now;
            core.recent_reads.push_front(self.now);
            core.recent_reads.truncate(GATHER.0);
            for _ in 0..load.pipeline {
                let owner = self.owners[self.dice.below(self.owners.len())];
                if owner != id {
                    let place = places[owner].get_or_insert_with(|| {
                        core.outbox.push((owner, Batch { home: id, commands: Vec::new() }));
                        core.outbox.len() as u8 - 1
                    });
                    core.outbox[usize::from(*place)].1.commands.push(from);
                    connection.awaited += 1;
                }
            }
            useful += read_write / 4.0 + (load.pipeline - connection.awaited) as f64 * load.command;
            core.tally.hops += connection.awaited as f64;
            answered.extend((connection.awaited == 0).then_some(from));
        }
        core.tally.batches += core.outbox.len() as f64;
        // A third each for sending, executing and delivering.
        let handled = core.outbox.iter().map(|(_, sent)| sent).chain(&core.inbox);
        let crossing: f64 = handled.map(|each| (batch + hop * each.commands.len() as f64) / 3.0).sum();
        for message in core.inbox.drain(..) {
            if message.home != id {
                useful += message.commands.len() as f64 * load.command;
                core.outbox.push((message.home, message));
                continue;
            }
            for from in message.commands {
                let connection = &mut self.connections[from as usize];
                connection.awaited -= 1;
                if connection.awaited == 0 {
                    core.tally.queued += self.now - connection.read_at;
                    answered.push(from);
                }
            }
        }
        core.useful += useful + answered.len() as f64 * read_write * 0.75;
        let mut end = self.work(id, useful + crossing);
        self.at(end, Event::Post(id as u32));
        for to in answered {
            end = self.work(id, read_write * 0.75);
            self.at(end, Event::Reply(to));
        }
        self.at(end, Event::Tick(id as u32));
    }
}
