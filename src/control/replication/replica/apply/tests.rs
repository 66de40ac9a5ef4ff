//! Tests the applier against simulated shards that run late and out of step.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::control::replication::replica::stream::StreamError;
use crate::resp::{Args, write_command};
use crate::slots::SlotMap;

const SHARDS: usize = 3;

type Data = BTreeMap<(u16, Vec<u8>), Vec<u8>>;

/// Applies a command to the model. A key's value identifies the command that wrote it.
fn run(data: &mut Data, args: &Args<'_>, database: u16) {
    if args.is(0, "set") {
        data.insert((database, args.get(1).into()), args.get(2).into());
    } else if args.is(0, "append") {
        data.entry((database, args.get(1).into())).or_default().extend_from_slice(args.get(2));
    } else if args.is(0, "del") {
        args.iter_from(1).for_each(|key| drop(data.remove(&(database, key.into()))));
    } else if args.is(0, "mset") {
        let words: Vec<&[u8]> = args.iter_from(1).collect();
        words.chunks(2).for_each(|pair| drop(data.insert((database, pair[0].into()), pair[1].into())));
    } else if args.is(0, "rename") {
        let value = data.remove(&(database, args.get(1).into()));
        data.extend(value.map(|value| ((database, args.get(2).into()), value)));
    } else if args.is(0, "flushdb") {
        data.retain(|(db, _), _| *db != database);
    }
}

fn keys<'a>(args: &Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let count = match args.get(0) {
        b"DEL" | b"MSET" | b"RENAME" => args.len() - 1,
        b"PUBLISH" | b"SPUBLISH" => 0,
        _ => 1,
    };
    let step = if args.is(0, "mset") { 2 } else { 1 };
    args.iter_from(1).take(count).step_by(step).collect::<Vec<_>>().into_iter()
}

/// Runs a stream in order, as one client would.
fn run_stream(data: &mut Data, bytes: &[u8]) {
    let mut stream = Stream::new(0, 0);
    stream.feed(bytes);
    while let Some(unit) = stream.unit().expect("a valid stream") {
        match unit {
            Unit::Nothing | Unit::GetAck | Unit::Marker(_) => {}
            Unit::Command { args, database } => run(data, &args, database),
            Unit::Block(block) => block.commands().for_each(|(args, database)| run(data, &args, database)),
        }
        stream.consume();
    }
    assert_eq!(stream.pending_bytes(), 0);
}

/// The simulated node: each shard's pending work, and the resulting data.
struct Node {
    applier: Applier,
    data: Data,
    stretches: VecDeque<Stretch>,
    /// The number of `stretches` that each shard has run.
    done: [usize; SHARDS],
    alone: Option<Vec<u8>>,
}

impl Node {
    fn new() -> Node {
        let applier = Applier::new(Arc::new(Commands::new()), SlotMap::even(SHARDS));
        Node { applier, data: Data::new(), stretches: VecDeque::new(), done: [0; SHARDS], alone: None }
    }

    /// Returns a node that has taken what it can of commands separated by `;`, and has run nothing.
    fn given(conditions: Conditions, text: &str) -> Node {
        let (mut node, mut stream) = (Node::new(), Stream::new(0, 0));
        node.applier.conditions = conditions;
        stream.feed(&encode(text));
        node.applier.take(&mut stream).expect("a valid stream");
        node.collect();
        node
    }

    fn collect(&mut self) {
        while let Some(ready) = self.applier.ready.pop_front() {
            assert!(self.alone.is_none(), "the virtual client is overtaken");
            match ready {
                Ready::Stretch { stretch, .. } => self.stretches.push_back(stretch),
                Ready::Notes(_) => {}
                Ready::Apply { bytes, .. } => self.alone = Some(bytes.concat()),
            }
        }
    }

    /// Runs a shard's steps of its next stretch. Returns whether there was one.
    fn execute(&mut self, shard: usize) -> bool {
        let Some(stretch) = self.stretches.get(self.done[shard]) else { return false };
        let applied = self.done.into_iter().min().expect("shards");
        if self.stretches.range(applied..self.done[shard]).any(Stretch::has_tail) {
            return false;
        }
        for (words, database) in stretch.commands_of(shard) {
            assert!(keys(&words.args()).all(|key| self.applier.slots().shard_of_key(key) == shard));
            run(&mut self.data, &words.args(), database);
        }
        self.done[shard] += 1;
        if self.done.iter().all(|done| *done >= self.done[shard]) {
            stretch.tail().iter().for_each(|step| run(&mut self.data, &stretch.args(step), step.database));
        }
        true
    }

    fn catch_up(&mut self) {
        while (0..SHARDS).any(|shard| self.execute(shard)) {}
    }

    fn report(&mut self) {
        let count = self.done.into_iter().min().expect("shards");
        self.done = self.done.map(|done| done - count);
        self.stretches.drain(..count);
        self.applier.on_stretches_applied(count);
    }

    fn run_alone(&mut self) {
        if let Some(bytes) = self.alone.take() {
            self.catch_up();
            run_stream(&mut self.data, &bytes);
            self.applier.on_virtual_client_done();
        }
    }

    fn finish(&mut self) {
        self.catch_up();
        self.report();
        self.run_alone();
    }
}

fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    text.split("; ").for_each(|line| write(&mut bytes, line));
    bytes
}

fn write(out: &mut Vec<u8>, text: &str) {
    let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
    write_command(out, words.len(), words.iter().copied());
}

/// Builds one command or MULTI block of the stream. `n` makes its values unique.
fn unit(kind: u8, keys: [u8; 3], n: usize) -> Vec<u8> {
    let [a, b, c] = keys.map(|key| key % 12);
    let mut out = Vec::new();
    match kind % 16 {
        0..=2 => write(&mut out, &format!("SET k{a} v{n}")),
        3 | 4 => write(&mut out, &format!("APPEND k{a} v{n}")),
        5 => write(&mut out, &format!("DEL k{a} k{b}")),
        6 => write(&mut out, &format!("MSET k{a} v{n} k{b} w{n} k{c} x{n}")),
        7 => write(&mut out, &format!("SELECT {}", a % 3)),
        8 => write(&mut out, if a % 2 == 0 { "PING" } else { "REPLCONF GETACK *" }),
        9 if a < 3 => write(&mut out, "FLUSHDB"),
        10 if c < 3 => write(&mut out, &format!("RENAME k{a} k{b}")),
        11 => out.extend(format!("MSET k{a} 'v {n}' k{b} w{n}\r\n").bytes()),
        12 if c == 0 => write(&mut out, &format!("MSET k{a} {} k{b} w{n}", "v".repeat(40_000))),
        _ => {
            write(&mut out, "MULTI");
            write(&mut out, &format!("SET {{t{a}}}x v{n}"));
            if b % 4 == 0 {
                write(&mut out, &format!("SELECT {}", c % 3));
            }
            let other = if b % 3 == 0 { b } else { a };
            write(&mut out, &format!("APPEND {{t{other}}}y v{n}"));
            if c == 1 {
                write(&mut out, &format!("RENAME {{t{a}}}y k{b}"));
            }
            write(&mut out, "EXEC");
        }
    }
    out
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn any_interleaving_equals_serial_execution(
        units in proptest::collection::vec((any::<u8>(), any::<[u8; 3]>()), 1..80),
        steps in proptest::collection::vec((0u8..8, any::<u8>()), 1..400),
        chunk in 1usize..200,
        [limits_memory, writes_snapshot, reports_changes] in any::<[bool; 3]>(),
    ) {
        let (mut bytes, mut ends) = (Vec::new(), vec![0u64]);
        for (n, (kind, keys)) in units.iter().enumerate() {
            bytes.extend(unit(*kind, *keys, n));
            ends.push(bytes.len() as u64);
        }
        let (mut node, mut stream) = (Node::new(), Stream::new(0, 0));
        node.applier.conditions = Conditions { limits_memory, writes_snapshot, reports_changes };
        let (mut fed, mut applied) = (0, 0);
        let mut steps = steps.iter();
        while fed < bytes.len() || node.applier.applied_offset() < bytes.len() as u64 {
            match steps.next() {
                Some((0 | 1, _)) => {
                    let end = (fed + chunk).min(bytes.len());
                    stream.feed(&bytes[fed..end]);
                    fed = end;
                    node.applier.take(&mut stream).expect("a valid stream");
                }
                Some((2..6, shard)) => _ = node.execute(usize::from(*shard) % SHARDS),
                Some((6, _)) => node.report(),
                Some(_) => node.run_alone(),
                None => {
                    stream.feed(&bytes[fed..]);
                    fed = bytes.len();
                    node.applier.take(&mut stream).expect("a valid stream");
                    node.collect();
                    node.finish();
                }
            }
            node.collect();
            prop_assert!(node.applier.applied_offset() >= applied, "the applied offset fell");
            applied = node.applier.applied_offset();
            prop_assert!(ends.contains(&applied), "{applied} is within a unit");
            // Everything reported as applied is visible, with nothing still in flight.
            if applied == bytes.len() as u64 {
                prop_assert!(node.applier.is_idle());
            }
        }
        let mut expected = Data::new();
        run_stream(&mut expected, &bytes);
        prop_assert_eq!(&node.data, &expected);
        prop_assert!(node.applier.is_idle());
        prop_assert_eq!(node.applier.failures.count, 0);
    }

    #[test]
    fn stretches_with_tails_equal_serial_execution(
        units in proptest::collection::vec((0u8..200, 0u16..300, 0u16..300), 100..400),
        part_bytes in 4000usize..20_000,
    ) {
        let lines: Vec<_> = units.iter().enumerate().map(|(n, (kind, a, b))| match *kind {
            0 => format!("MULTI; RENAME k{a} k{b}; APPEND k{b} v{n}; SELECT {}; EXEC", n % 2),
            1..30 => format!("RENAME k{a} k{b}"),
            30..50 => format!("MSET k{a} v{n} k{b} w{n}"),
            50..70 => format!("MULTI; APPEND k{a} v{n}; RENAME k{a} k{b}; APPEND k{b} w{n}; EXEC"),
            _ => format!("APPEND k{a} v{n}"),
        }).collect();
        apply_with_precuts(Node::new(), &encode(&lines.join("; ")), part_bytes, |_| {});
    }

    #[test]
    fn precuts_of_any_parts_equal_serial_execution(
        units in proptest::collection::vec((any::<u8>(), any::<[u8; 3]>()), 1..80),
        part_bytes in 20usize..900,
        limits_memory in any::<bool>(),
    ) {
        let mut bytes = Vec::new();
        for (n, (kind, keys)) in units.iter().enumerate() {
            let unit = unit(*kind, *keys, n);
            if *kind < 200 {
                bytes.extend(unit);
            } else {
                // A value that looks like commands.
                write_command(&mut bytes, 3, [&b"APPEND"[..], b"log", &unit.repeat(3)].into_iter());
            }
        }
        let mut node = Node::new();
        node.applier.conditions.limits_memory = limits_memory;
        apply_with_precuts(node, &bytes, part_bytes, |_| {});
    }
}

/// Precuts all parts of a stream, lets `change` happen, applies them, and checks the result. Returns the adopted bytes.
fn apply_with_precuts(mut node: Node, bytes: &[u8], part_bytes: usize, change: fn(&mut Applier)) -> usize {
    let (mut stream, mut backlog, mut adopted) = (Stream::new(0, 0), Vec::new(), 0);
    let cut = |part| node.applier.precutter(&stream).cut(Bytes::copy_from_slice(part));
    let sections: Vec<_> = bytes.chunks(part_bytes).flat_map(cut).collect();
    change(&mut node.applier);
    for Section { text, precut } in sections {
        if let Some(blocks) = precut.and_then(|precut| node.applier.adopt(&mut stream, precut)) {
            backlog.extend(blocks.concat());
            adopted += text.len();
        } else {
            stream.feed(&text);
        }
        node.applier.is_paused = false;
        let mut stop = StopReason::Busy;
        while stop == StopReason::Busy {
            stop = node.applier.take(&mut stream).expect("a valid stream");
            stream.drain(|bytes| backlog.extend_from_slice(bytes));
            node.collect();
            node.finish();
        }
    }
    let mut expected = Data::new();
    run_stream(&mut expected, bytes);
    assert_eq!((node.data, node.applier.applied_offset()), (expected, bytes.len() as u64));
    assert!(backlog == bytes);
    adopted
}

#[test]
fn nearly_all_of_an_ordinary_stream_is_precut() {
    for text in ["APPEND a xyz", "MULTI; APPEND a xyz; DEL bb cc; EXEC", "SELECT 1; APPEND a xy; SELECT 2; APPEND a yz"]
    {
        let bytes = encode(text).repeat(2000);
        assert!(apply_with_precuts(Node::new(), &bytes, 10_007, |_| {}) > bytes.len() * 98 / 100, "{text}");
    }
}

#[test]
fn cross_shard_commands_stay_together_so_that_they_share_round_trips() {
    let bytes = encode("SET a xyz; RENAME a b").repeat(30);
    assert_eq!(apply_with_precuts(Node::new(), &bytes, bytes.len(), |_| {}), 0);
}

#[test]
fn a_precut_is_dropped_if_the_node_has_changed() {
    let bytes = encode("MSET a xyz b xyz c xyz").repeat(5);
    let adopted = |change: fn(&mut Applier)| apply_with_precuts(Node::new(), &bytes, bytes.len(), change);
    assert_eq!(adopted(|_| {}), bytes.len());
    assert_eq!(adopted(|applier| applier.set_slots(SlotMap::even_over(2, SHARDS))), 0);
    assert_eq!(adopted(|applier| applier.conditions.limits_memory = true), 0);
    assert_eq!(adopted(|applier| applier.is_paused = true), 0);
}

#[test]
fn a_precut_leaves_a_missing_database_and_endless_guessing_to_the_parser() {
    let (node, mut stream) = (Node::new(), Stream::new(0, 0));
    stream.set_databases(16);
    let cut = |bytes: Vec<u8>| node.applier.precutter(&stream).cut(bytes.into());
    assert!(cut(encode("SELECT 16; SET a xyz"))[0].precut.is_none());
    assert_eq!([9, 99].map(|pings| cut([encode("PING").repeat(pings), encode("SET a xyz")].concat()).len()), [2, 1]);
}

#[test]
fn getack_is_answered_after_all_earlier_commands_are_applied() {
    let (mut node, mut stream, mut bytes) = (Node::new(), Stream::new(0, 0), Vec::new());
    write(&mut bytes, "SET a 1");
    let first = bytes.len() as u64;
    write(&mut bytes, "REPLCONF GETACK *");
    stream.feed(&bytes);
    assert_eq!(node.applier.take(&mut stream), Ok(StopReason::Empty));
    node.collect();
    assert_eq!((node.applier.applied_offset(), node.applier.take_acknowledgement()), (0, false));
    node.finish();
    assert!(node.applier.applied_offset() >= first && node.applier.take_acknowledgement());
    assert!(!node.applier.take_acknowledgement());
}

/// Applies commands separated by `;`. Returns the offset reached and why the stream stopped.
fn follow(text: &str) -> (u64, Result<StopReason, FollowError>) {
    let (mut node, mut stream, mut bytes) = (Node::new(), Stream::new(0, 0), Vec::new());
    text.split("; ").for_each(|line| write(&mut bytes, line));
    stream.feed(&bytes);
    loop {
        let stop = node.applier.take(&mut stream);
        node.collect();
        node.finish();
        if stop != Ok(StopReason::Busy) {
            assert_eq!(
                (node.applier.applied_offset(), node.applier.failures.count),
                (stream.offset(), 0),
                "all before is applied"
            );
            return (stream.offset(), stop);
        }
    }
}

#[test]
fn a_stream_ends_before_a_command_that_is_never_replicated() {
    let mut before = Vec::new();
    write(&mut before, "SET a 1");
    write(&mut before, "FLUSHDB");
    let before = before.len() as u64;
    let unknown = |command: &str| FollowError::Unknown(command.to_owned());
    let foreign = |command: &str| FollowError::NotReplicated(command.to_owned());
    let cases = [
        ("TS.DEL s", unknown("TS.DEL")),
        ("SET a", unknown("SET")),
        ("MULTI; SET a 2; TS.DEL s; EXEC", unknown("TS.DEL")),
        ("MULTI; FLUSHALL; SHUTDOWN; EXEC", foreign("shutdown")),
        ("MULTI; SET a 2; MULTI; EXEC", foreign("multi")),
        ("EXEC", foreign("exec")),
        ("REPLICAOF 127.0.0.1 1", foreign("replicaof")),
        ("QUIT", foreign("quit")),
        ("SHUTDOWN NOSAVE", foreign("shutdown")),
        ("CONFIG SET maxmemory 1", foreign("config|set")),
        ("DEBUG SLEEP 100", foreign("debug")),
        ("SUBSCRIBE a", foreign("subscribe")),
        ("MONITOR", foreign("monitor")),
        ("BLPOP a 0", foreign("blpop")),
        ("XREADGROUP GROUP g c STREAMS s >", foreign("xreadgroup")),
        ("CLIENT PAUSE 100000", foreign("client|pause")),
        ("PSYNC ? -1", foreign("psync")),
        ("WAIT 1 0", foreign("wait")),
        ("GET a", foreign("get")),
        ("SELECT 99999", FollowError::Stream(StreamError::NoSuchDatabase)),
    ];
    for (line, error) in cases {
        assert_eq!(follow(&format!("SET a 1; FLUSHDB; {line}; SET a 3")), (before, Err(error)), "{line}");
    }
}

#[test]
fn propagated_commands_are_accepted() {
    let lines = "PUBLISH a b; SPUBLISH a b; FLUSHALL; SWAPDB 0 1; PFCOUNT a; XGROUP CREATE CREATE g $ MKSTREAM; SCRIPT FLUSH; \
                 FUNCTION FLUSH; PING; SELECT 1; REPLCONF GETACK *; MULTI; PUBLISH a b; SET a 1; EXEC; SORT a STORE b";
    assert_eq!(follow(lines).1, Ok(StopReason::Empty));
}

#[test]
fn a_block_with_a_function_command_runs_on_the_virtual_client() {
    let (mut node, mut stream, mut bytes) = (Node::new(), Stream::new(0, 0), Vec::new());
    ["MULTI", "FUNCTION LOAD x", "SET a 1", "SCRIPT FLUSH", "EXEC"].iter().for_each(|line| write(&mut bytes, line));
    stream.feed(&bytes);
    assert_eq!(node.applier.take(&mut stream), Ok(StopReason::Busy));
    node.collect();
    assert!(node.alone.is_some_and(|alone| alone.ends_with(&bytes)));
}

/// A replica with its own memory limit may refuse a MULTI block, and then the SELECT inside the block has no effect.
#[test]
fn commands_after_a_block_reselect_their_database() {
    let conditions = Conditions { limits_memory: true, ..Conditions::default() };
    let node = Node::given(conditions, "MULTI; SET a 1; SELECT 1; SET b 1; EXEC; FLUSHDB");
    assert!(node.alone == Some(encode("SELECT 0; MULTI; SET a 1; SELECT 1; SET b 1; EXEC; SELECT 1; FLUSHDB")));
}

#[test]
fn units_without_dependent_keys_share_one_stretch() {
    let text = "MSET a 1 b 1; PING; UNLINK a b c; SELECT 2; MULTI; SET a 1; SELECT 1; PUBLISH c m; DEL a b; EXEC; \
                PUBLISH c m; MULTI; RENAME a {a}2; INCR b; EXEC";
    let node = Node::given(Conditions::default(), text);
    assert_eq!(node.stretches.iter().map(Stretch::step_count).collect::<Vec<_>>(), [12]);
    assert!(node.alone.is_none() && node.stretches[0].has_split_units);
}

#[test]
fn commands_with_dependent_keys_share_bounded_blocks() {
    let text = "SET a 1; RENAME a b; SET c 1; MULTI; COPY b a; DEL c; EXEC; FLUSHDB; SET a 2";
    let expected = "SELECT 0; MULTI; RENAME a b; SET c 1; COPY b a; DEL c; EXEC; FLUSHDB; SET a 2";
    assert!(Node::given(Conditions::default(), text).alone == Some(encode(expected)));
    // The PING prevents a tail.
    let full = "COPY a b REPLACE; ".repeat(message::MAX_SHARED_BLOCK_ARGS / 4);
    let node = Node::given(Conditions::default(), &format!("{}RENAME a b", full.replacen("; ", "; PING; ", 1)));
    assert!(node.alone == Some(encode(&format!("SELECT 0; MULTI; {full}EXEC; MULTI; RENAME a b; EXEC"))));
}

#[test]
fn only_joint_commands_and_their_dependents_form_the_tail() {
    let text = ["RENAME a b; SET c xyz; APPEND b xyz"; 50].join("; ");
    let node = Node::given(Conditions::default(), &text);
    assert!(node.alone.is_none());
    assert_eq!((node.stretches[0].step_count(), node.stretches[0].tail().len()), (50, 100));
    assert!(Node::given(Conditions { writes_snapshot: true, ..Conditions::default() }, &text).alone.is_some());
    let sparse = format!("RENAME a b{}", "; SET c xyz".repeat(500));
    assert!(Node::given(Conditions::default(), &sparse).alone.is_some());
}

#[test]
fn a_message_waits_for_the_events_of_earlier_writes() {
    let node = Node::given(Conditions { reports_changes: true, ..Conditions::default() }, "SET a 1; PUBLISH c m");
    assert!(node.alone.is_none() && node.stretches[0].step_count() == 1);
}

#[test]
fn a_failure_is_reported_once_and_oom_is_not_a_failure() {
    let mut node = Node::new();
    node.applier.failures.record(b"OOM command not allowed when used memory > 'maxmemory'.", "set");
    assert_eq!(node.applier.failures.take(), None);
    node.applier.failures.record(b"ERR value is not an integer or out of range", "incr");
    node.applier.failures.record(b"ERR no such key", "lset");
    let error = "ERR value is not an integer or out of range".to_owned();
    assert_eq!(node.applier.failures.take(), Some(FollowError::Failed { command: "incr".to_owned(), error }));
    assert_eq!((node.applier.failures.take(), node.applier.failures.count), (None, 3));
}

#[test]
fn unanswered_commands_pause_the_stream() {
    let (mut node, mut stream, mut bytes) = (Node::new(), Stream::new(0, 0), Vec::new());
    for n in 0..IN_FLIGHT_UNITS + 10 {
        write(&mut bytes, &format!("SET k{} v{n}", n % 100));
    }
    stream.feed(&bytes);
    assert_eq!(node.applier.take(&mut stream), Ok(StopReason::Busy));
    let held = stream.pending_bytes();
    assert!(held > 0);
    assert_eq!(node.applier.take(&mut stream), Ok(StopReason::Busy));
    assert_eq!(stream.pending_bytes(), held);
    node.collect();
    assert!(node.stretches.iter().all(|stretch| stretch.step_count() <= MAX_WAVE_STEPS));
    node.finish();
    assert_eq!(node.applier.take(&mut stream), Ok(StopReason::Empty));
    node.collect();
    node.finish();
    assert_eq!(node.applier.applied_offset(), bytes.len() as u64);
}

#[test]
fn few_costly_commands_are_in_flight() {
    let node = Node::given(Conditions::default(), &["ZUNIONSTORE {a}copy 1 {a}scores"; 1000].join("; "));
    let given: usize = node.stretches.iter().map(Stretch::step_count).sum();
    assert_eq!(given, IN_FLIGHT_UNITS / usize::from(NEW_VALUE_STEPS));
}
