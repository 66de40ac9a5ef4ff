//! Random histories in which clients on several shards contend for a few keys with commands, MULTI blocks and WATCH,
//! and may disconnect at any step.
//!
//! Every history checks that it terminates with all locks free, and that a single shard running the commands in log
//! order explains every reply (see [`history`](super::history)). Single commands on a key run in arrival order. The
//! final state is read like any other, which shows that no entry was lost or left on the wrong shard.

use super::history::{Operation, check};
use super::world::{Peer, World};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::keyspace::Rng;

/// The parameters of a history, derived from its seed.
struct HistoryParameters {
    keys: usize,
    /// Total operations of all clients.
    operations: usize,
    /// Maximum messages that a shard receives from another shard per tick.
    messages: usize,
    /// Single commands per thousand operations. Of the remaining operations, `whole` per thousand lock whole shards.
    single: usize,
    whole: usize,
    /// Writes per thousand commands.
    writes: usize,
    /// A client is killed once per this many steps on average; 0 means never.
    kill_every: usize,
}

struct Scenario {
    setting: HistoryParameters,
    rng: Rng,
    deaths: Disconnects,
    now: usize,
    world: World,
    /// Each client with its unanswered operation, if any.
    clients: Vec<(Peer, Option<usize>)>,
    /// Whether messages are slow, indexed by sender and receiver.
    slow: Vec<Vec<bool>>,
    operations: Vec<Operation>,
}

impl Scenario {
    fn new(seed: u64, deaths: Disconnects) -> Scenario {
        let mut rng = Rng::new(seed);
        let world = World::new(1 + rng.below(4));
        let (cores, clients) = (world.cores.len(), 1 + rng.below(10));
        let mut setting = HistoryParameters {
            keys: 1 + rng.below(8),
            operations: clients * (1 + rng.below(8)),
            messages: [1, 2, 10][rng.below(3)],
            single: rng.below(800),
            whole: [0, 50, 200][rng.below(3)],
            writes: 100 + rng.below(900),
            kill_every: [0, 0, 300, 60, 15][rng.below(5)],
        };
        if !matches!(deaths, Disconnects::Random) {
            // Keep the history short, because it is replayed once for each of its steps.
            setting.operations = setting.operations.min(15);
        }
        let clients = (0..clients).map(|_| (world.connect(world.any_shard(&mut rng)), None)).collect();
        // The last sender is the control executor.
        let slow = (0..=cores).map(|_| (0..cores).map(|_| rng.below(8) == 0).collect()).collect();
        Scenario { setting, rng, deaths, now: 0, world, clients, slow, operations: Vec::new() }
    }

    /// Runs the history to its end and checks it. Returns the number of steps.
    fn run(mut self) -> usize {
        while self.operations.len() < self.setting.operations || self.clients.iter().any(|(_, work)| work.is_some()) {
            self.step();
            assert!(self.now < 100_000, "the history does not terminate: {:#?}", self.operations);
        }
        let steps = self.now;
        self.end();
        steps
    }

    fn step(&mut self) {
        self.now += 1;
        self.maybe_kill_client();
        let client = self.rng.below(self.clients.len());
        let core = if self.clients[client].1.is_none() && self.operations.len() < self.setting.operations {
            let commands = self.commands();
            self.begin(client, commands);
            self.clients[client].0.core
        } else {
            let first = self.world.any_shard(&mut self.rng);
            let cores = self.world.cores.len();
            (first..first + cores).map(|core| core % cores).find(|core| self.world.is_due(*core)).unwrap_or(first)
        };
        let Scenario { world, rng, slow, setting, .. } = self;
        let mut senders = (0..slow.len()).filter(|from| *from != core);
        world.tick(core, || {
            let from = senders.next().expect("one call per sender");
            if slow[from][core] && rng.below(8) > 0 { 0 } else { 1 + rng.below(setting.messages) }
        });
        self.collect_replies(core);
        self.world.run_tasks(core);
    }

    fn maybe_kill_client(&mut self) {
        let every = self.setting.kill_every;
        let victim = match self.deaths {
            Disconnects::One { step, client } if step == self.now => client % self.clients.len(),
            Disconnects::Random if every > 0 && self.rng.below(every) == 0 => self.rng.below(self.clients.len()),
            Disconnects::One { .. } | Disconnects::Random | Disconnects::None => return,
        };
        self.world.hang_up(self.clients[victim].0);
        self.clients[victim] = (self.world.connect(self.world.any_shard(&mut self.rng)), None);
    }

    // Clients

    fn begin(&mut self, client: usize, commands: String) {
        let (peer, work) = &mut self.clients[client];
        self.world.send(*peer, &commands);
        *work = Some(self.operations.len());
        self.operations.push(Operation::new(peer.core, commands, self.now));
    }

    /// Collects the replies that a shard sent at the end of its tick.
    fn collect_replies(&mut self, core: usize) {
        for (peer, work) in self.clients.iter_mut().filter(|(peer, _)| peer.core == core) {
            if let Some(number) = *work
                && let Some(reply) = self.world.answer(*peer)
            {
                let operation = &mut self.operations[number];
                (operation.returned, operation.reply) = (Some(self.now), Some(reply));
                *work = None;
            }
        }
    }

    /// Returns random commands for a client to send in one go.
    fn commands(&mut self) -> String {
        let (first, second) = (self.command(), self.command());
        if self.rng.below(1000) < self.setting.single {
            return first;
        }
        if self.rng.below(1000) < self.setting.whole {
            return match self.rng.below(3) {
                0 => "DBSIZE".into(),
                1 => format!("MULTI\n{first}\nDBSIZE\n{second}\nEXEC"),
                _ => format!("MULTI\n{first}\nFLUSHALL ASYNC\nSET {} {}\nEXEC", self.key(), self.value()),
            };
        }
        match self.rng.below(4) {
            0 => {
                let watched = self.key();
                format!("WATCH {watched}\nGET {watched}\nMULTI\n{first}\n{second}\nEXEC")
            }
            1 => format!("MULTI\n{first}\nEXEC"),
            _ => format!("MULTI\n{first}\n{second}\n{}\nEXEC", self.command()),
        }
    }

    fn command(&mut self) -> String {
        let (key, other, value) = (self.key(), self.key(), self.value());
        match (self.rng.below(1000) < self.setting.writes, self.rng.below(4)) {
            (true, 0) => format!("MSET {key} {value} {other} {value}"),
            (true, 1) => format!("APPEND {key} {value}"),
            (true, _) => format!("SET {key} {value}"),
            (false, 0) => format!("MGET {key} {other}"),
            (false, _) => format!("GET {key}"),
        }
    }

    fn key(&mut self) -> String {
        format!("k{}", self.rng.below(self.setting.keys))
    }

    /// Returns a value that identifies the operation that writes it.
    fn value(&self) -> String {
        format!("#{};", self.operations.len())
    }

    // Final checks

    fn end(mut self) {
        self.world.settle();
        self.world.assert_idle(&self.clients.iter().map(|(peer, _)| *peer).collect::<Vec<_>>());
        // Operations of disconnected clients have finished too.
        for operation in &mut self.operations {
            operation.returned = operation.returned.or(Some(self.now));
        }
        self.now += 1;
        let keys: String = (0..self.setting.keys).map(|key| format!(" k{key}")).collect();
        self.begin(0, format!("MGET{keys}\nDBSIZE"));
        self.world.settle();
        self.collect_replies(self.clients[0].0.core);
        assert!(self.clients[0].1.is_none(), "the last reader is answered");
        if let Err(problem) = check(&self.operations, &self.written()) {
            panic!("{problem}\n{:#?}\n{}", self.operations, self.world.log_as_text());
        }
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

fn run_history(seed: u64, deaths: Disconnects) -> usize {
    let _printed_on_failure = Seed(seed, deaths);
    Scenario::new(seed, deaths).run()
}

#[test]
fn random_histories() {
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 5) {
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
