//! Random histories in which clients on several shards contend for keys with pipelines of commands, MULTI blocks and
//! scripts (see [`workload`](super::workload)). Ticks of different shards overlap, writes are paused, slots move, and
//! clients may disconnect at any step.
//!
//! Every history checks that it terminates with all locks free, and that a single shard running the requests one
//! by one explains every reply (see [`history`](super::history)). The final state is read like any other, which shows
//! that no entry was lost or left on the wrong shard.
//!
//! A client's requests must take effect in order. Some histories have `shards-pipeline-order no`. Two requests are then
//! ordered only if they share a key, or if either is a block or a command on several shards.

use std::collections::VecDeque;

use super::history::{Operation, check};
use super::workload::{Form, Request, Workload};
use super::world::{Peer, World};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::keyspace::Rng;
use crate::shard::WritePauseReason;
use crate::slots::SlotMap;

/// Steps after which a history counts as stuck. Slot moves and scripts use real timers, during which steps pass idly.
const MAX_STEPS: usize = 1_000_000;

/// The parameters of a history, derived from its seed.
struct HistoryParameters {
    /// Total requests of all clients.
    requests: usize,
    /// Maximum unanswered requests per client.
    depth: usize,
    /// Maximum messages that a shard receives from another shard per tick.
    messages: usize,
    /// Each of these happens once per this many steps on average; 0 means never.
    kill_every: usize,
    pause_every: usize,
    move_every: usize,
    /// Other shards run in the middle of this shard's tick.
    overlap_every: usize,
    keeps_order: bool,
}

struct SimulatedClient {
    peer: Peer,
    /// The numbers of its unanswered requests, in the order sent.
    unanswered: VecDeque<usize>,
    /// Output that is not yet the complete answer to a request.
    received: String,
}

impl SimulatedClient {
    fn connect(world: &World, rng: &mut Rng) -> SimulatedClient {
        let peer = world.connect(world.any_shard(rng));
        SimulatedClient { peer, unanswered: VecDeque::new(), received: String::new() }
    }
}

pub(super) struct Scenario {
    setting: HistoryParameters,
    workload: Workload,
    rng: Rng,
    deaths: Disconnects,
    now: usize,
    pub world: World,
    clients: Vec<SimulatedClient>,
    /// Whether messages are slow, indexed by sender and receiver.
    slow: Vec<Vec<bool>>,
    /// Whether each shard has received its tick's messages, and has yet to end the tick.
    is_mid_tick: Vec<bool>,
    /// The requests so far, and their timing and replies under the same numbers.
    requests: Vec<Request>,
    operations: Vec<Operation>,
    /// In a history without pipelines, the numbers of the single-key commands and their clients' shards.
    lone_commands: Vec<(usize, usize)>,
}

impl Scenario {
    pub(super) fn new(seed: u64, deaths: Disconnects) -> Scenario {
        let mut rng = Rng::new(seed);
        let world = World::new([1, 2, 2, 3, 3, 4, 4][rng.below(7)]);
        let (cores, clients) = (world.cores.len(), 1 + rng.below(10));
        let mut setting = HistoryParameters {
            requests: clients * (1 + rng.below(8)),
            depth: [1, 2, 4, 8][rng.below(4)],
            messages: [1, 2, 10][rng.below(3)],
            kill_every: [0, 0, 300, 60, 15][rng.below(5)],
            pause_every: [0, 0, 0, 15][rng.below(4)],
            move_every: [0, 0, 0, 0, 20][rng.below(5)],
            overlap_every: [0, 4, 2][rng.below(3)],
            keeps_order: !seed.is_multiple_of(4),
        };
        if !setting.keeps_order {
            world.relax_pipeline_order();
        }
        if !matches!(deaths, Disconnects::Random) {
            // Keep the history short and free of real timers, because it is replayed once for each of its steps.
            (setting.requests, setting.move_every) = (setting.requests.min(15), 0);
        }
        Scenario {
            setting,
            workload: Workload::new(&mut rng),
            clients: (0..clients).map(|_| SimulatedClient::connect(&world, &mut rng)).collect(),
            // The last sender is the control executor.
            slow: (0..=cores).map(|_| (0..cores).map(|_| rng.below(8) == 0).collect()).collect(),
            is_mid_tick: vec![false; cores],
            rng,
            deaths,
            now: 0,
            world,
            requests: Vec::new(),
            operations: Vec::new(),
            lone_commands: Vec::new(),
        }
    }

    /// Runs the history to its end. Returns the number of steps, or the checker's objection.
    pub(super) fn run(mut self) -> Result<usize, String> {
        while self.has_requests_left() || self.clients.iter().any(|client| !client.unanswered.is_empty()) {
            self.step();
            assert!(self.now < MAX_STEPS, "the history does not terminate: {:#?}", self.operations);
        }
        let steps = self.now;
        self.end().map(|()| steps)
    }

    fn has_requests_left(&self) -> bool {
        self.requests.len() < self.setting.requests
    }

    fn happens(&mut self, every: usize) -> bool {
        every > 0 && self.rng.below(every) == 0
    }

    fn step(&mut self) {
        self.now += 1;
        self.maybe_kill_client();
        let client = self.rng.below(self.clients.len());
        let (core, room) = (self.clients[client].peer.core, self.setting.depth - self.clients[client].unanswered.len());
        // A tick handles its socket events before its messages.
        if room > 0 && self.has_requests_left() && !self.is_mid_tick[core] {
            for _ in 0..1 + self.rng.below(room) {
                let request = self.workload.request(&mut self.rng, self.requests.len());
                self.begin(client, request);
            }
            if !self.happens(self.setting.overlap_every) {
                self.advance(core);
            }
            return;
        }
        let (first, cores) = (self.world.any_shard(&mut self.rng), self.world.cores.len());
        let is_due = |core: &usize| self.is_mid_tick[*core] || self.world.is_due(*core);
        self.advance((first..first + cores).map(|core| core % cores).find(is_due).unwrap_or(first));
    }

    /// Runs a shard up to the end of its tick, or only up to its last message.
    fn advance(&mut self, core: usize) {
        if !std::mem::take(&mut self.is_mid_tick[core]) {
            let Scenario { world, rng, slow, setting, .. } = self;
            let mut senders = (0..slow.len()).filter(|from| *from != core);
            world.begin_tick(core, || {
                let from = senders.next().expect("one call per sender");
                if slow[from][core] && rng.below(8) > 0 { 0 } else { 1 + rng.below(setting.messages) }
            });
            if self.happens(self.setting.overlap_every) {
                self.is_mid_tick[core] = true;
                return;
            }
        }
        self.world.end_tick(core);
        self.collect_replies(core);
        self.world.run_tasks(core);
        self.maybe_disturb(core);
    }

    /// Pauses or resumes the writes of a shard, or starts a slot move.
    fn maybe_disturb(&mut self, core: usize) {
        if self.setting.pause_every > 0 {
            let begins = self.happens(self.setting.pause_every);
            let is_paused = self.world.with(core, |shard, _| shard.pauses.is_paused());
            if begins || is_paused && self.happens(4) {
                self.hold_writes(core, begins);
            }
        }
        if self.has_requests_left() && self.happens(self.setting.move_every) {
            self.world.move_slots(&mut self.rng);
        }
    }

    fn hold_writes(&self, core: usize, hold: bool) {
        self.world.with(core, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold));
    }

    fn maybe_kill_client(&mut self) {
        let every = self.setting.kill_every;
        let victim = match self.deaths {
            Disconnects::One { step, client } if step == self.now => client % self.clients.len(),
            Disconnects::Random if every > 0 && self.rng.below(every) == 0 => self.rng.below(self.clients.len()),
            Disconnects::One { .. } | Disconnects::Random | Disconnects::None => return,
        };
        self.world.hang_up(self.clients[victim].peer);
        self.clients[victim] = SimulatedClient::connect(&self.world, &mut self.rng);
    }

    // Clients

    fn begin(&mut self, client: usize, request: Request) {
        let slots = (self.setting.move_every == 0).then(|| SlotMap::even(self.world.cores.len()));
        let SimulatedClient { peer, unanswered, .. } = &mut self.clients[client];
        let must_precede = |earlier: &usize| {
            let earlier = &self.requests[*earlier];
            self.setting.keeps_order
                || earlier.shares_a_key(&request)
                || earlier.is_barrier(slots.as_ref())
                || request.is_barrier(slots.as_ref())
        };
        let mut after: Vec<usize> = unanswered.iter().copied().filter(must_precede).collect();
        let indirect: Vec<usize> = after.iter().flat_map(|earlier| self.operations[*earlier].after.clone()).collect();
        after.extend(indirect);
        after.sort_unstable();
        after.dedup();
        let number = self.requests.len();
        // A key's lock serves its waiters in arrival order, also those of different clients of one shard.
        let is_lone = self.setting.depth == 1 && request.form == Form::Command && request.keys.len() == 1;
        if is_lone && slots.is_some() && self.setting.pause_every == 0 {
            let same_queue = |(earlier, core): &&(usize, usize)| {
                *core == peer.core && self.requests[*earlier].shares_a_key(&request)
            };
            after.extend(self.lone_commands.iter().filter(same_queue).map(|(earlier, _)| *earlier));
            self.lone_commands.push((number, peer.core));
        }
        self.world.send(*peer, &request.commands);
        unanswered.push_back(number);
        let (commands, keys) = (request.commands.clone(), request.keys.clone());
        self.operations.push(Operation { commands, keys, after, invoked: self.now, returned: None, reply: None });
        self.requests.push(request);
    }

    /// Collects the replies that a shard sent at the end of its tick.
    fn collect_replies(&mut self, core: usize) {
        for client in self.clients.iter_mut().filter(|client| client.peer.core == core) {
            client.received += &self.world.replies(client.peer);
            while let Some(&number) = client.unanswered.front()
                && let Some(len) = length_of_replies(&client.received, self.requests[number].commands.lines().count())
            {
                let operation = &mut self.operations[number];
                (operation.returned, operation.reply) = (Some(self.now), Some(client.received.drain(..len).collect()));
                client.unanswered.pop_front();
            }
        }
    }

    // Final checks

    fn end(mut self) -> Result<(), String> {
        for core in 0..self.world.cores.len() {
            self.world.end_tick(core);
            self.hold_writes(core, false);
        }
        self.world.settle();
        self.world.assert_idle(&self.clients.iter().map(|client| client.peer).collect::<Vec<_>>());
        // Operations of disconnected clients have finished too.
        for operation in &mut self.operations {
            operation.returned = operation.returned.or(Some(self.now));
        }
        self.now += 1;
        let keys: Vec<String> = (0..self.workload.keys).map(|key| format!("k{key}")).collect();
        self.begin(0, Request { commands: format!("MGET {}\nDBSIZE", keys.join(" ")), keys, form: Form::Barrier });
        self.world.settle();
        (0..self.world.cores.len()).for_each(|core| self.collect_replies(core));
        assert!(self.clients[0].unanswered.is_empty(), "the last reader is answered");
        assert!(self.clients.iter().all(|client| client.received.is_empty()), "a reply without a request");
        check(&self.operations, &self.written()).map_err(|problem| {
            let line = |(number, operation)| format!("{number}: {operation:?}\n");
            let operations: String = self.operations.iter().enumerate().map(line).collect();
            format!("{problem}\n{operations}\n{}", self.world.log_as_text())
        })
    }

    /// Returns the operations that wrote, in log order.
    fn written(&self) -> Vec<usize> {
        let log = self.world.log_as_text();
        let names = log.split('#').skip(1).filter_map(|rest| rest.split(';').next());
        let mut written: Vec<usize> = names.map(|name| name.parse().expect("a number")).collect();
        written.dedup();
        written
    }
}

/// Returns the length of the first `count` replies in `output`, if they are complete. Each line ends with a blank.
fn length_of_replies(output: &str, mut count: usize) -> Option<usize> {
    let (mut lines, mut len) = (output.split_inclusive(' '), 0);
    while count > 0 {
        let line = lines.next()?;
        assert!(!line.starts_with('-'), "an error in {output}");
        let size = line[1..].trim_end().parse::<usize>();
        match (line.as_bytes()[0], size) {
            (b'*', Ok(items)) => count += items,
            (b'$', Ok(_)) => len += lines.next()?.len(),
            _ => {}
        }
        (len, count) = (len + line.len(), count - 1);
    }
    Some(len)
}

fn run_history(seed: u64, deaths: Disconnects) -> usize {
    let _printed_on_failure = Seed(seed, deaths);
    Scenario::new(seed, deaths).run().unwrap_or_else(|problem| panic!("{problem}"))
}

#[test]
fn random_histories() {
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 2) {
        run_history(seed, Disconnects::Random);
    }
}

/// Replays a history once per step, disconnecting a different client at that step each time.
#[test]
fn a_client_may_disconnect_at_every_step() {
    let mut left = number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) as usize / 5;
    for seed in seeds(u64::MAX) {
        let steps = run_history(seed, Disconnects::None);
        for step in 1..=steps {
            run_history(seed, Disconnects::One { step, client: seed as usize + step });
        }
        left = left.saturating_sub(steps);
        if left == 0 {
            break;
        }
    }
}
