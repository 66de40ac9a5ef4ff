//! Checks that every read on a replica sees a prefix of the primary's stream, and no later read a shorter one.

use std::panic::catch_unwind;

use super::world::{Peer, World};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::base::clock;
use crate::control::replication::replica::apply::MAX_UNAPPLIED_WAVES;
use crate::keyspace::Rng;
use crate::shard::limits::OUTBOX_BATCHES;
use crate::shard::sequenced::omission::{OMITTED, Rule};
use crate::transaction::summary::Refusal;

const SHARDS: usize = 3;
/// Two keys for each of three shards. Of two shards, the first has `b` and the second has `a`.
const KEYS: [&str; 6] = ["b", "c", "a", "{b}2", "{c}2", "{a}2"];
const STEPS: usize = 400;

struct Reader {
    peer: Peer,
    /// The keys of each read in flight, in pipeline order.
    reads: Vec<Vec<usize>>,
    /// The longest prefix that any client had seen when they were sent.
    seen: usize,
}

struct History {
    world: World,
    rng: Rng,
    /// The values of the keys after each unit of the stream. A value is the number of the unit that wrote it.
    states: Vec<[usize; KEYS.len()]>,
    seen: usize,
    /// Whether some units need the virtual client, which then also takes most of the others.
    has_dependent_keys: bool,
}

impl History {
    fn new(seed: u64) -> History {
        let mut world = World::replica(SHARDS);
        world.replicate(&KEYS.map(|key| format!("SET {key} 0")).join("\n"));
        world.settle();
        History {
            world,
            rng: Rng::new(seed),
            states: vec![[0; KEYS.len()]],
            seen: 0,
            has_dependent_keys: seed % 3 == 2,
        }
    }

    fn next_unit(&mut self) -> String {
        let n = self.states.len();
        let keys = [(); 2].map(|()| self.rng.below(KEYS.len()));
        let [one, other] = keys.map(|key| KEYS[key]);
        let (written, lines) = match self.rng.below(30) {
            0 | 6 | 7 => (2, format!("MSET {one} {n} {other} {n}\n")),
            1 | 8 | 9 => (2, format!("MULTI\nSET {one} {n}\nSET {other} {n}\nEXEC\n")),
            10 => (2, format!("MULTI\nDEL {one} {other}\nPUBLISH c m\nMSET {one} {n} {other} {n}\nEXEC\n")),
            11 => (2, format!("MULTI\nXADD queue {n}-1 job x\nMSET {one} {n} {other} {n}\nEXEC\nPING\n")),
            12 => (1, format!("MULTI\nSELECT 1\nSET {other} x\nSELECT 0\nSET {one} {n}\nEXEC\n")),
            13 if self.has_dependent_keys => (1, format!("SET spare {n}\nRENAME spare {one}\n")),
            14 if self.has_dependent_keys && one != other => {
                (2, format!("MULTI\nSET {one} {n}\nCOPY {one} {other} REPLACE\nEXEC\n"))
            }
            15..18 if self.has_dependent_keys && one != other => {
                // These copies change nothing, but are enough for a tail.
                let copies = format!("COPY {one} {other}\n").repeat(64);
                (2, format!("{copies}MULTI\nSET {one} {n}\nCOPY {one} {other} REPLACE\nEXEC\n"))
            }
            2..6 => (1, format!("SET {one} {n}\nXADD queue {n}-1 job x\n")),
            _ => (1, format!("SET {one} {n}\n")),
        };
        let mut state = self.states[n - 1];
        keys[..written].iter().for_each(|key| state[*key] = n);
        self.states.push(state);
        lines
    }

    fn next_read(&mut self) -> (Vec<usize>, String) {
        let keys = [(); 3].map(|()| self.rng.below(KEYS.len()));
        let [a, b, c] = keys.map(|key| KEYS[key]);
        let script = format!("\"return {{redis.call('get','{a}'),redis.call('get','{b}'),redis.call('get','{c}')}}\"");
        let lines = match self.rng.below(12) {
            0 => format!("EVAL_RO {script} 3 {a} {b} {c}\n"),
            1 => format!("EVAL_RO {script} 1 {a}\n"),
            2 => format!("MULTI\nGET {a}\nMGET {b} {c}\nEXEC\n"),
            3 => format!("MULTI\nGET {a}\nLCS {a} {b} LEN\nMGET {b} {c}\nEXEC\n"),
            4 if self.rng.below(4) == 0 => format!("MULTI\nGET {a}\nDBSIZE\nMGET {b} {c}\nEXEC\n"),
            4..7 => format!("MGET {a} {b} {c}\n"),
            _ => return (vec![keys[0]], format!("GET {a}\n")),
        };
        (keys.into(), lines)
    }

    /// Checks a reader's replies, if they are complete. Returns whether they were.
    fn check(&mut self, reader: &mut Reader) -> Result<bool, String> {
        let Some(reply) = self.world.answer(reader.peer) else { return Ok(false) };
        let mut values = reply.split(' ').filter_map(|word| word.parse::<usize>().ok());
        for keys in reader.reads.drain(..) {
            let view: Vec<_> = keys.iter().map(|key| (*key, values.next().expect(&reply))).collect();
            let fits = |n: &usize| view.iter().all(|(key, value)| self.states[*n][*key] == *value);
            let prefix = (reader.seen..self.states.len()).find(fits);
            reader.seen = prefix.ok_or_else(|| format!("no prefix from {} on has {view:?}", reader.seen))?;
        }
        self.seen = self.seen.max(reader.seen);
        Ok(true)
    }

    fn read(&mut self, reader: &mut Reader) -> Result<(), String> {
        if self.check(reader)? {
            let lines: String;
            (reader.reads, lines) = (0..=self.rng.below(2)).map(|_| self.next_read()).unzip();
            reader.seen = self.seen;
            self.world.send(reader.peer, &lines);
        }
        Ok(())
    }

    /// Blocks on the queue again once a job has arrived. A job's id shows how far the stream has been applied.
    fn consume(&mut self, worker: Peer) {
        let Some(reply) = self.world.answer(worker) else { return };
        let jobs = reply.split(' ').filter_map(|word| word.strip_suffix("-1")?.parse().ok());
        self.seen = jobs.fold(self.seen, usize::max);
        self.world.send(worker, &format!("XREAD BLOCK 0 STREAMS queue {}-1", self.seen));
    }

    fn run(mut self, moves_slots: bool) -> Result<(), String> {
        let mut readers =
            [0, 1, 2, 1].map(|core| Reader { peer: self.world.connect(core), reads: Vec::new(), seen: 0 });
        let worker = self.world.connect(self.rng.below(SHARDS));
        let move_step = moves_slots.then(|| self.rng.below(STEPS / 2));
        for step in 0..STEPS {
            if move_step == Some(step) {
                self.world.move_slots(&mut self.rng);
            }
            let core = self.rng.below(SHARDS);
            match self.rng.below(16) {
                0 => {
                    let lines: String = (0..=self.rng.below(5)).map(|_| self.next_unit()).collect();
                    self.world.replicate(&lines);
                }
                1 => self.consume(worker),
                2..5 => {
                    let reader = self.rng.below(readers.len());
                    self.read(&mut readers[reader])?;
                }
                5..8 => _ = self.world.run_tasks(core),
                _ => _ = self.world.tick(core, || self.rng.below(4)),
            }
        }
        // A shard that diverts bundles on its own keys sends no message for some ticks, which looks like an idle node.
        (0..10).for_each(|_| self.world.settle());
        assert!(self.world.upstream().applier.is_idle(), "the stream is applied");
        for reader in &mut readers {
            assert!(self.check(reader)?, "every read is answered");
            (reader.reads, reader.seen) = (vec![(0..KEYS.len()).collect()], self.states.len() - 1);
            self.world.send(reader.peer, &format!("MGET {}", KEYS.join(" ")));
            self.world.settle();
            assert!(self.check(reader)?, "the last read is answered");
        }
        self.world.assert_idle(&[worker]);
        Ok(())
    }
}

fn apply_all(world: &mut World) {
    // A diverted wave's task sleeps, which looks like an idle node.
    let began = std::time::Instant::now();
    while !world.upstream().applier.is_idle() {
        assert!(began.elapsed().as_secs() < 60, "the wave is never placed");
        world.settle();
    }
}

#[test]
fn readers_see_a_growing_prefix_of_the_stream() {
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 10) {
        let _seed = Seed(seed, Disconnects::None);
        assert_eq!(History::new(seed).run(seed % 4 == 0), Ok(()));
    }
}

#[test]
fn without_the_order_or_the_lock_check_readers_see_no_prefix() {
    for rule in [Rule::Order, Rule::LockCheck] {
        OMITTED.set(Some(rule));
        // Without a rule, a command may fail too. Only the readers' verdict counts.
        let is_noticed = (0..100).any(|seed| matches!(catch_unwind(|| History::new(seed).run(false)), Ok(Err(_))));
        OMITTED.set(None);
        assert!(is_noticed, "{rule:?}");
    }
}

#[test]
fn without_catching_up_a_reader_sees_half_a_command() {
    for (omitted, value) in [(None, "$1 1 "), (Some(Rule::CatchUp), "$-1 ")] {
        let mut world = World::replica(2);
        let readers = [world.connect(0), world.connect(1)];
        world.replicate("MSET a 1 b 1");
        world.tick(0, || usize::MAX);
        OMITTED.set(omitted);
        world.send(readers[0], "GET b");
        world.send(readers[1], "GET a");
        OMITTED.set(None);
        assert_eq!(readers.map(|reader| world.replies(reader)), ["$1 1 ", value]);
    }
}

#[test]
fn a_stalled_shard_gets_a_bounded_number_of_waves() {
    let mut world = World::replica(2);
    for n in 0..MAX_UNAPPLIED_WAVES + 10 {
        world.replicate(&format!("MSET a {n} {{b}}{n} x"));
        world.tick(0, || usize::MAX);
    }
    assert_eq!(world.data().len(), MAX_UNAPPLIED_WAVES);
    world.settle();
    assert_eq!(world.data().len(), MAX_UNAPPLIED_WAVES + 11);
}

#[test]
fn the_stream_waits_for_the_stalled_shard_of_a_listener() {
    for (listen, command) in [("SUBSCRIBE c", "PUBLISH c text"), ("MONITOR", "SET b text")] {
        let mut world = World::replica(2);
        let listener = world.connect(1);
        world.send(listener, listen);
        world.settle();
        // The mailbox counts only the messages since it has last grown.
        let count = 5 * OUTBOX_BATCHES;
        for _ in 0..count {
            world.replicate(command);
            world.tick(0, || usize::MAX);
            world.run_tasks(0);
        }
        assert!(world.upstream().applier.ready.len() > OUTBOX_BATCHES, "{listen}");
        apply_all(&mut world);
        assert_eq!(world.replies(listener).matches("text").count(), count);
    }
}

#[test]
fn split_units_do_not_wait_for_a_stalled_shard() {
    let mut world = World::replica(2);
    let reader = world.connect(1);
    world.replicate("SET b 0\nMSET a 1 b 1\nPING\nMULTI\nINCR a\nPUBLISH c m\nINCR b\nEXEC\nDEL b {a}2\nINCR a");
    world.send(reader, "GET a");
    assert_eq!(world.replies(reader), "$1 3 ");
    world.tick(1, || usize::MAX);
    assert_eq!(world.upstream().applier.applied_offset(), 0, "the first shard has applied nothing");
    world.settle();
    assert!(world.upstream().applier.is_idle());
    assert_eq!(world.data().len(), 1);
}

#[test]
fn commands_with_dependent_keys_share_one_check_out() {
    let mut world = World::replica(2);
    let reader = world.connect(1);
    world.replicate(&"INCR a\nRENAME a b\nINCR b\nRENAME b a\n".repeat(20));
    world.settle();
    world.send(reader, "GET a");
    assert_eq!(world.replies(reader), "$2 40 ");
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.transactions), 1);
}

#[test]
fn a_tail_sees_the_earlier_steps_of_its_wave() {
    let mut world = World::replica(SHARDS);
    let reader = world.connect(1);
    let copies = "COPY a b\nINCR c\n".repeat(50);
    world.replicate(&format!("{copies}RENAME c a\nINCR a\nINCR c\nPING"));
    apply_all(&mut world);
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles_diverted), 1);
    world.send(reader, "MGET a b c");
    world.settle();
    assert_eq!(world.replies(reader), "*3 $2 51 $-1 $1 1 ");
    world.assert_idle(&[reader]);
}

/// The owner of the cached key stalls after each number of ticks, while the client reads the block's other key.
#[test]
fn a_caching_client_never_holds_half_a_block() {
    for stalls_at in 0..6 {
        let mut world = World::replica(2);
        let tracker = world.connect(0);
        world.send(tracker, "HELLO 3\nCLIENT TRACKING ON\nGET {a}cached");
        world.settle();
        world.replies(tracker);
        world.replicate("MULTI\nSET {a}cached new\nSET b new\nEXEC");
        for round in 0..12 {
            for core in 0..if round < stalls_at { 2 } else { 1 } {
                world.tick(core, || usize::MAX);
                world.run_tasks(core);
            }
        }
        world.send(tracker, "GET b");
        world.settle();
        let output = world.replies(tracker);
        assert!(output.split("new").next().is_some_and(|before| before.contains("cached")), "{output}");
        world.assert_idle(&[tracker]);
    }
}

#[test]
fn a_wave_without_keys_passes_backpressure() {
    let mut world = World::replica(2);
    let subscriber = world.connect(1);
    world.send(subscriber, "SUBSCRIBE c");
    world.settle();
    world.replies(subscriber);
    world.with(0, |shard, _| shard.transactions.lock_table().summary().set_refusal(Refusal::AllWrites));
    world.replicate("PUBLISH c 1\nPUBLISH c 2");
    world.settle();
    assert_eq!(world.replies(subscriber), "*3 $7 message $1 c $1 1 *3 $7 message $1 c $1 2 ");
    assert!(world.upstream().applier.is_idle());
}

#[test]
fn a_wave_waits_for_a_reader_that_has_some_of_its_locks() {
    for (omitted, values) in [(None, "$-1 $-1 "), (Some(Rule::LockCheck), "$-1 $1 1 ")] {
        let mut world = World::replica(2);
        let reader = world.connect(0);
        world.send(reader, "EVAL_RO \"return {redis.call('get', 'b'), redis.call('get', 'a')}\" 1 b");
        world.tick(0, || 0);
        OMITTED.set(omitted);
        world.replicate("SET b 1\nSET a 1");
        world.settle();
        OMITTED.set(None);
        assert_eq!(world.replies(reader), format!("*2 {values}"));
        assert_eq!(world.data().len(), 2);
    }
}

#[test]
fn commands_after_a_keyless_one_keep_their_order() {
    let mut world = World::replica(2);
    world.relax_pipeline_order();
    let readers = [world.connect(0), world.connect(1)];
    world.upstream().applier.conditions.reports_changes = true;
    world.replicate("PUBLISH channel message\nSET a 1\nSET b 1");
    (0..3).for_each(|_| _ = world.tick(0, || usize::MAX));
    for (reader, read) in readers.into_iter().zip(["GET b", "GET a"]) {
        world.send(reader, read);
        assert_eq!(world.replies(reader), "$1 1 ", "{read}");
    }
}

#[test]
fn the_virtual_client_does_not_overtake_a_placed_read() {
    let mut world = World::replica(2);
    let reader = world.connect(0);
    world.send(reader, "MGET b a");
    (0..2).for_each(|_| _ = world.tick(0, || 0));
    world.upstream().applier.conditions.reports_changes = true;
    world.replicate("PUBLISH channel message\nSET b 1\nSET a 1");
    (0..3).for_each(|_| _ = world.tick(0, || usize::MAX));
    world.settle();
    assert_eq!(world.replies(reader), "*2 $-1 $-1 ");
}

#[test]
fn a_long_script_on_one_shard_sees_a_prefix() {
    let mut world = World::replica(1);
    let reader = world.connect(0);
    clock::simulated::set_step(1_000_000);
    let script = "local a = redis.call('get', 'a') for i = 1, 1e6 do end return {a, redis.call('get', 'b')}";
    world.send(reader, &format!("EVAL_RO \"{script}\" 1 a"));
    clock::simulated::set_step(0);
    world.replicate("SET a 1\nSET b 1");
    world.settle();
    assert_eq!(world.replies(reader), "*2 $1 1 $1 1 ");
}

#[test]
fn backpressure_stops_the_stream_after_a_short_wave() {
    let mut world = World::replica(2);
    world.upstream().applier.conditions.writes_snapshot = true;
    world.replicate(&(0..100).map(|n| format!("APPEND {{a}}{n} x\nSET {{b}}{n} x\n")).collect::<String>());
    world.tick(1, || usize::MAX);
    world.with(1, |shard, _| shard.transactions.lock_table().summary().set_refusal(Refusal::AllWrites));
    for _ in 0..5 {
        world.tick(0, || usize::MAX);
        world.run_tasks(0);
    }
    assert_eq!(world.data().len(), 31);
    assert!(world.with(0, |shard, _| shard.transactions.lock_table().is_idle()), "reads continue");
    apply_all(&mut world);
    assert_eq!(world.data().len(), 200);
}

#[test]
fn a_wave_does_not_overtake_the_orders_of_a_migration_note() {
    let mut world = World::replica(2);
    world.replicate("CLUSTER SYNCSLOTS FINISH STATE failed NAME job");
    assert_eq!(world.upstream().applier.migration_notes.len(), 1);
    world.replicate("SET a 1");
    world.tick(1, || 0);
    assert!(world.data().is_empty());
    world.settle();
    assert_eq!(world.data().len(), 1);
}
