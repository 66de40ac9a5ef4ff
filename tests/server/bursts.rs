//! No burst kills a full cache. Many clients send one command that returns or carries much data, to a node in a real
//! control group, beside a client with small requests.
//!
//! The cases cover all pairs of the factors. A fixed sample runs unless `BASALT_FULL_SIZE` is set. `BASALT_BURSTS` keeps
//! only the cases whose description contains its text. To cover a new command, add a line to [`COMMANDS`].

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::Barrier;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::common::cgroup::ControlGroup;
use crate::common::conn::encode;
use crate::common::{Conn, Rng, Server, info_number, proc, raise_open_files, sized, wait_until};

const MIB: usize = 1 << 20;
const SAMPLE: usize = 24;
/// Bounds the duration of a case. It is about what a container holds.
const MAX_BURST_BYTES: usize = 250 * MIB;
const MAX_BURST_ELEMENTS: usize = 2_000_000;
/// The most elements of one command.
const MAX_ELEMENTS: usize = 100_000;
/// The most elements that one command of the set-up stores.
const STEP_ELEMENTS: usize = 10_000;
const LONG_WAIT_WARNING: &str = "has waited for memory";
/// Longer than the time after which a client that does not read may be closed.
const SLOW_PHASE: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(90);

/// The command that stores the data, if any, and the burst's command.
///
/// - A word with `@` is repeated for each element, where `+` separates its arguments.
/// - `$` is an element, `$$` has the size of them all, and `%` is their number.
/// - `#` is the client's number, and each client then has a consumer group.
const COMMANDS: &[(&str, &str)] = &[
    ("SET k $$", "GET k"),
    ("SET k $$", "GETRANGE k 1 -1"),
    ("SET k $$", "DUMP k"),
    ("MSET k@+$", "MGET k@"),
    ("MSET {k}@+$", "MGET {k}@"),
    ("MSET k@$+1", "KEYS k*"),
    ("", "DEL k@$"),
    ("", "SUNION k@$"),
    ("HSET k @+$", "HGETALL k"),
    ("HSET k @+$", "HMGET k @"),
    ("HSET k @+$", "HSCAN k 0 COUNT 100000"),
    ("RPUSH k @$", "LRANGE k 0 -1"),
    ("RPUSH k @$", "SORT k ALPHA"),
    ("SADD k @$", "SMEMBERS k"),
    ("SADD k @$", "SUNION k other"),
    ("SADD k @$", "SRANDMEMBER k %"),
    ("ZADD k 1+@$", "ZRANGE k 0 -1 WITHSCORES"),
    ("ZADD k 1+@$", "ZUNION 2 k other"),
    ("GEOADD k 1+1+@$", "GEORADIUS k 1 1 9 km"),
    ("XADD k 1 @+$", "XRANGE k - +"),
    ("XADD k 1 @+$", "XREAD BLOCK 0 STREAMS k 0"),
    ("XADD k 1 @+$", "XREADGROUP GROUP g# c BLOCK 0 STREAMS k >"),
    ("", "SET k $$"),
    ("", "MSET k@+$"),
    ("HSET k @+$", "HSET k @+$"),
    ("SADD k @$", "SADD k @$"),
    ("", "ECHO $$"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Context {
    Alone,
    Pipelined,
    /// The command is sent twice, so that the second begins in the buffer of the first.
    Repeated,
    Block,
    Script,
    /// The clients block until the data is stored.
    Woken,
    /// The data is in the SSD tier.
    Cold,
}

const CONTEXTS: [Context; 7] = [
    Context::Alone,
    Context::Pipelined,
    Context::Repeated,
    Context::Block,
    Context::Script,
    Context::Woken,
    Context::Cold,
];
const SIZES: [usize; 5] = [2000, 110_000, 1_000_000, 6_000_000, 20_000_000];
const ELEMENT_SIZES: [usize; 3] = [2000, 200, 2];
const CLIENTS: [usize; 3] = [1, 40, 2000];
/// The container in MiB, `maxmemory` in percent of it, and the shards. The memory above `maxmemory` limits the shards.
const NODES: [(usize, usize, usize); 5] = [(256, 75, 1), (256, 75, 4), (512, 75, 1), (512, 75, 4), (512, 50, 16)];

/// The index of each factor: command, context, size, clients, whether they are slow, node, and element size.
type Choice = [usize; 7];
const LEVELS: Choice =
    [COMMANDS.len(), CONTEXTS.len(), SIZES.len(), CLIENTS.len(), 2, NODES.len(), ELEMENT_SIZES.len()];

#[derive(Debug)]
struct Case {
    setup: &'static str,
    command: &'static str,
    context: Context,
    bytes: usize,
    element_bytes: usize,
    clients: usize,
    is_slow: bool,
    node: (usize, usize, usize),
}

impl Case {
    /// Returns `None` if the factors do not go together.
    fn of([command, context, size, clients, pace, node, element]: Choice) -> Option<Case> {
        let (setup, command) = COMMANDS[command];
        let (context, bytes, node) = (CONTEXTS[context], SIZES[size], NODES[node]);
        let element_bytes = ELEMENT_SIZES[element];
        let elements = bytes / element_bytes;
        if elements > MAX_ELEMENTS {
            return None;
        }
        let clients = CLIENTS[clients].min(MAX_BURST_BYTES / bytes).min(MAX_BURST_ELEMENTS / elements);
        let fits_context = match context {
            Context::Woken => command.contains("BLOCK"),
            Context::Script => !command.contains("BLOCK"),
            Context::Cold => !setup.is_empty(),
            Context::Repeated => !command.contains("GROUP"),
            Context::Alone | Context::Pipelined | Context::Block => true,
        };
        let case = Case { setup, command, context, bytes, element_bytes, clients, is_slow: pace == 1, node };
        (fits_context && (bytes < 10 * MIB || node.0 > 256)).then_some(case)
    }

    /// Returns whether the clients leave large replies unread for a while, for which they may be closed.
    fn reads_late(&self) -> bool {
        self.is_slow || self.context == Context::Repeated && self.command.starts_with("ECHO")
    }

    fn elements(&self) -> usize {
        self.bytes / self.element_bytes
    }

    fn words(&self, line: &str, client: usize, elements: Range<usize>) -> Vec<String> {
        let count = elements.len();
        let fill = |word: &str| match word {
            "$$" => "v".repeat(self.bytes),
            _ => word
                .replace('%', &count.to_string())
                .replace('#', &client.to_string())
                .replace('$', &"v".repeat(self.element_bytes)),
        };
        let mut words = Vec::new();
        for word in line.split(' ') {
            if word.contains('@') {
                let parts = |element| word.split('+').map(move |part| part.replace('@', &format!("{element:05}")));
                words.extend(elements.clone().flat_map(parts).map(|part| fill(&part)));
            } else {
                words.push(fill(word));
            }
        }
        words
    }

    fn store(&self, conn: &mut Conn) {
        // A stream's elements are the fields of one entry.
        let step = if self.setup.starts_with("XADD") { MAX_ELEMENTS } else { STEP_ELEMENTS };
        for first in (0..self.elements()).step_by(step).filter(|_| !self.setup.is_empty()) {
            let reply = conn.argv(&self.words(self.setup, 0, first..self.elements().min(first + step)));
            assert!(!reply.is_error(), "{reply:?}");
        }
    }

    /// Returns a client's commands.
    fn commands(&self, client: usize) -> Vec<Vec<String>> {
        let mut command = self.words(self.command, client, 0..self.elements());
        let line = |text: &str| text.split(' ').map(str::to_owned).collect();
        match self.context {
            Context::Alone | Context::Woken | Context::Cold => vec![command],
            Context::Pipelined => vec![line("EXISTS a"), line("EXISTS b"), command, line("SET b 1")],
            Context::Repeated => vec![command.clone(), command],
            Context::Block => vec![line("MULTI"), command, line("EXEC")],
            Context::Script => {
                // Lua cannot unpack more.
                command.truncate(7001);
                vec![[line("EVAL return(redis.call(unpack(ARGV))) 1 k"), command].concat()]
            }
        }
    }

    fn start(&self, group: &ControlGroup) -> (Server, Conn) {
        let (limit_mib, percent, shards) = self.node;
        let launch = group.launch();
        let mut args = format!(
            "--shards {shards} --shards-active {shards} --maxmemory {percent}% --maxmemory-policy volatile-lru"
        );
        if self.context == Context::Cold {
            args += &format!(" --tier-dir {} --tier-size 1gb --tier-collections yes", launch.dir().display());
        }
        let server = launch.args(&args.split(' ').collect::<Vec<_>>()).start();
        let mut conn = server.conn();
        conn.set_timeout(TIMEOUT);
        // The last client is the reference.
        for client in (0..=self.clients).filter(|_| self.command.contains('#')) {
            conn.ok(&format!("XGROUP CREATE k g{client} 0 MKSTREAM"));
        }
        self.store(&mut conn);
        let filler = "f".repeat(100_000);
        for key in 0..limit_mib * MIB / 100 * percent / filler.len() {
            conn.argv(&["SET", &format!("filler{key}"), &filler, "EX", "9999"]);
        }
        (server, conn)
    }

    /// Returns the size of the replies that a lone client gets, or `None` if the node cannot serve even that one.
    fn reply_bytes(&self, server: &Server) -> Option<usize> {
        let mut conn = server.conn();
        conn.set_timeout(TIMEOUT);
        conn.ok("SET b 1");
        let commands = self.commands(self.clients);
        commands.iter().try_for_each(|command| conn.send(command)).ok()?;
        commands
            .iter()
            .map(|_| conn.read_raw().ok().filter(|(reply, _)| !reply.is_error()).map(|(_, raw)| raw.len()))
            .sum()
    }

    /// Sends a request and reads its replies, at first in small steps if the clients are slow.
    fn exchange(&self, stream: &mut TcpStream, mut request: &[u8], mut left: usize) -> io::Result<()> {
        let began = Instant::now();
        let step_bytes = || {
            let is_slow = self.is_slow && began.elapsed() < SLOW_PHASE;
            std::thread::sleep(Duration::from_millis(if is_slow { 100 } else { 0 }));
            if is_slow { 32 << 10 } else { 256 << 10 }
        };
        while !request.is_empty() {
            request = &request[stream.write(&request[..request.len().min(step_bytes())])?..];
        }
        let mut buffer = vec![0; left.min(256 << 10)];
        let mut is_first = true;
        while left > 0 {
            let count = stream.read(&mut buffer[..step_bytes().min(left)])?;
            let head = String::from_utf8_lossy(&buffer[..count.min(200)]);
            if count == 0 || std::mem::take(&mut is_first) && head.starts_with('-') || head.contains("-OOM") {
                return Err(io::Error::other(format!("{left} bytes are missing after {head:?}")));
            }
            left -= count;
        }
        Ok(())
    }

    fn run(&self, group: &ControlGroup) {
        let (mut server, mut conn) = self.start(group);
        let Some(reply_bytes) = self.reply_bytes(&server) else {
            assert!(server.running(), "one client has killed the node");
            return assert!(self.bytes > SIZES[2], "one client is not served");
        };
        let in_transit = |conn: &mut Conn| info_number(conn, "mem_not_counted_for_evict") as usize;
        let before = in_transit(&mut conn);
        if self.context == Context::Woken {
            conn.ok("DEL k");
            (0..self.clients).for_each(|client| _ = conn.ok(&format!("XGROUP CREATE k g{client} 0 MKSTREAM")));
        }
        let request = |client| self.commands(client).iter().flat_map(|command| encode(command)).collect::<Vec<_>>();
        let common_request = request(0);
        let ready = Barrier::new(self.clients + 1);
        let failures: Vec<io::Error> = std::thread::scope(|scope| {
            let start = |client| {
                let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                let own_request = self.command.contains('#').then(|| request(client));
                let (ready, common_request) = (&ready, &common_request);
                scope.spawn(move || {
                    ready.wait();
                    self.exchange(&mut stream, own_request.as_ref().unwrap_or(common_request), reply_bytes)
                })
            };
            let clients: Vec<_> = (0..self.clients).map(start).collect();
            ready.wait();
            if self.context == Context::Woken {
                wait_until("all are blocked", || info_number(&mut conn, "blocked_clients") == self.clients as u64);
                self.store(&mut conn);
            }
            while !clients.iter().all(|client| client.is_finished()) {
                send_small_requests(&mut conn);
            }
            clients.into_iter().filter_map(|client| client.join().unwrap().err()).collect()
        });
        assert!(server.running(), "the node was killed");
        assert!(
            failures.is_empty() || self.reads_late(),
            "{} clients failed: {}\n{}",
            failures.len(),
            failures[0],
            server.log()
        );
        assert!(
            self.reads_late() || !server.log().contains(LONG_WAIT_WARNING),
            "the clients have waited for each other"
        );
        // The small writes make the tier open its write buffers.
        let tolerated = if self.context == Context::Cold { 4 * MIB } else { MIB };
        wait_until("the buffers are freed", || in_transit(&mut conn) < before + tolerated);
    }
}

fn send_small_requests(conn: &mut Conn) {
    conn.ok(&format!("SET small {}", "s".repeat(5000)));
    for line in
        ["MGET a b c d small", "EVAL return(redis.call('GET','small')) 1 small", "MULTI", "HGETALL none", "EXEC"]
    {
        conn.ok(line);
    }
    std::thread::sleep(Duration::from_millis(5));
}

/// Returns cases that cover all possible pairs of factors. Each covers the most new pairs of a few random candidates.
fn all_pairs() -> Vec<Case> {
    let pairs_of =
        |choice: Choice| (0..choice.len()).flat_map(move |a| (0..a).map(move |b| (a, choice[a], b, choice[b])));
    let mut rng = Rng::new(1);
    let mut covered = HashSet::new();
    std::iter::from_fn(|| {
        let candidates =
            (0..3000).map(|_| LEVELS.map(|levels| rng.below(levels))).filter(|choice| Case::of(*choice).is_some());
        let news = |choice: &Choice| pairs_of(*choice).filter(|pair| !covered.contains(pair)).count();
        let best = candidates.max_by_key(news).filter(|best| news(best) > 0)?;
        covered.extend(pairs_of(best));
        Case::of(best)
    })
    .collect()
}

#[test]
fn every_burst_is_served_and_leaves_no_buffers() {
    raise_open_files(5000);
    let wanted = std::env::var("BASALT_BURSTS").unwrap_or_default();
    let cases = all_pairs().into_iter().filter(|case| format!("{case:?}").contains(&wanted));
    let mut failed = Vec::new();
    for case in cases.take(sized(SAMPLE, usize::MAX)) {
        let Some(group) = ControlGroup::new((case.node.0 * MIB) as u64) else { return };
        let began = Instant::now();
        let has_passed = std::panic::catch_unwind(|| case.run(&group)).is_ok();
        eprintln!("{} after {:.1?}: {case:?}", if has_passed { "passed" } else { "FAILED" }, began.elapsed());
        failed.extend((!has_passed).then_some(case));
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// Returns a burst of MGETs of `keys` values each, in the smallest container.
fn reads_of_many_keys(shards: usize, keys: usize, element_bytes: usize, clients: usize) -> Case {
    Case {
        setup: "MSET k@+$",
        command: "MGET k@",
        context: Context::Pipelined,
        bytes: keys * element_bytes,
        element_bytes,
        clients,
        is_slow: false,
        node: (256, 75, shards),
    }
}

#[test]
fn requests_that_fill_the_headroom_do_not_wait_for_each_other() {
    raise_open_files(5000);
    for shards in [1, 4] {
        for (keys, element_bytes, clients) in
            [(100_000, 2, 12), (4000, 400, 500), (1000, 1000, 1500), (1000, 2000, 200)]
        {
            let Some(group) = ControlGroup::new(256 << 20) else { return };
            reads_of_many_keys(shards, keys, element_bytes, clients).run(&group);
        }
    }
}

/// Four shards run only with `BASALT_FULL_SIZE`. They join 8 MB at the edge of the headroom, and can still close a client.
#[test]
fn replies_of_half_the_headroom_are_served_in_turn() {
    for shards in [1, 4].into_iter().take(sized(1, 2)) {
        let Some(group) = ControlGroup::new(256 << 20) else { return };
        reads_of_many_keys(shards, 20_000, 400, 40).run(&group);
    }
}

/// The long requests do not always leave small work without credit, and the reader may then finish.
#[test]
fn a_slow_reader_gives_way_when_small_work_starves() {
    for _ in 0..10 {
        let Some(group) = ControlGroup::new(256 << 20) else { return };
        if is_closed_beside_long_requests(&group) {
            return;
        }
    }
    panic!("the reader was never closed");
}

/// Returns whether a slow reader is closed. If it is not, small requests must have been served meanwhile.
fn is_closed_beside_long_requests(group: &ControlGroup) -> bool {
    const REPLY_BYTES: usize = 4000 * 5000;
    let case = reads_of_many_keys(4, 4000, 5000, 1);
    let (server, mut conn) = case.start(group);
    let mut reader = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    reader.set_read_timeout(Some(TIMEOUT)).unwrap();
    reader.write_all(&encode(&case.words("MGET k@", 0, 0..4000))).unwrap();
    reader.read_exact(&mut [0; 1]).unwrap();
    let watch = &encode(&case.words("WATCH k@", 0, 0..20_000));
    let read_bytes = AtomicUsize::new(0);
    let most_read_in_a_wait = std::thread::scope(|scope| {
        let start = |mut watcher: Conn| scope.spawn(move || watcher.send_raw(watch).and_then(|()| watcher.read_raw()));
        let watchers: Vec<_> = (0..20).map(|_| start(server.conn())).collect();
        let mut small = server.conn();
        let reading = scope.spawn(|| {
            while read_bytes.load(Relaxed) < REPLY_BYTES && info_number(&mut conn, "evicted_clients") == 0 {
                let Ok(bytes @ 1..) = reader.read(&mut [0; 64 << 10]) else { break };
                read_bytes.fetch_add(bytes, Relaxed);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let mget = case.words("MGET none@", 0, 0..500);
        let mut most_bytes = 0;
        while !reading.is_finished() {
            let before = read_bytes.load(Relaxed);
            assert!(!small.argv(&mget).is_error());
            most_bytes = most_bytes.max(read_bytes.load(Relaxed) - before);
        }
        watchers.into_iter().for_each(|watcher| _ = watcher.join().unwrap().unwrap());
        most_bytes
    });
    send_small_requests(&mut conn);
    let closed = info_number(&mut conn, "evicted_clients");
    assert!(closed == 1 || closed == 0 && most_read_in_a_wait < REPLY_BYTES / 2, "{closed}, {most_read_in_a_wait}");
    closed == 1
}

/// The pages of the first replies are free, but still resident, when the waiting blocks begin on all shards.
#[test]
fn blocks_that_follow_slow_readers_do_not_kill_the_node() {
    let keys = (0..20_000).map(|key| if key % 10 == 0 { format!("none{key}") } else { format!("k{}", key % 500) });
    let mget: Vec<String> = ["MGET".to_owned()].into_iter().chain(keys).collect();
    let request = [encode(&["MULTI"]), encode(&mget), encode(&["EXEC"])].concat();
    // The blocks overlap in about one round of eight.
    for _ in 0..sized(20, 60) {
        let Some(group) = ControlGroup::new(128 << 20) else { return };
        let args = ["--shards", "4", "--shards-active", "4", "--maxmemory", "64mb"];
        let mut server = group.launch().with_unix_socket().args(&args).start();
        let mut conn = server.conn();
        for (prefix, keys, bytes) in [("k", 500, 1000), ("filler", 13_000, 4000)] {
            let value = "v".repeat(bytes);
            (0..keys).for_each(|key| conn.send(&["SET", &format!("{prefix}{key}"), &value]).unwrap());
            (0..keys).for_each(|_| assert!(!conn.read().unwrap().is_error()));
        }
        let path = server.unix_socket();
        let read_late = || -> io::Result<()> {
            let mut client = Conn::open_unix(&path)?;
            client.send_raw(&request)?;
            std::thread::sleep(Duration::from_secs(1));
            (0..3).try_for_each(|_| client.skip().map(drop))
        };
        // Such a reader may be closed.
        std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(read_late)));
        assert!(server.running(), "the node was killed");
        send_small_requests(&mut conn);
    }
}

#[test]
fn small_blocks_do_not_wait_for_slow_readers() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let case = reads_of_many_keys(4, 1000, 5000, 1);
    let (server, mut conn) = case.start(&group);
    // The readers are closed after a second, so a slow machine may need another attempt.
    wait_until("the blocks run while the readers hold their memory", || {
        let closed = info_number(&mut conn, "evicted_clients");
        let mut readers = [(); 10].map(|()| server.conn());
        readers.iter_mut().for_each(|reader| reader.send(&case.words("MGET k@", 0, 0..1000)).unwrap());
        std::thread::sleep(Duration::from_millis(100));
        send_small_requests(&mut server.conn());
        info_number(&mut conn, "evicted_clients") == closed
    });
}

#[test]
fn a_client_blocks_on_many_keys() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let case = reads_of_many_keys(4, 1, 1, 1);
    let (_server, mut conn) = case.start(&group);
    assert!(conn.argv(&case.words("BLPOP list@ 0.1", 0, 0..40_000)).is_nil());
}

#[test]
fn a_pipeline_does_not_keep_the_buffer_of_a_long_command() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    Case { command: "MSET k@+$", context: Context::Repeated, ..reads_of_many_keys(4, 5000, 100, 100) }.run(&group);
}

#[test]
fn a_union_of_many_sets_is_not_copied() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let command = "SUNION k k k k k k k k k other";
    Case { setup: "SADD k @$", command, ..reads_of_many_keys(4, 3000, 2000, 16) }.run(&group);
}

#[test]
fn a_difference_needs_no_memory_for_the_subtracted_sets() {
    let server = Server::basalt(&["--shards", "1"]);
    let mut conn = server.conn();
    let fill =
        "for i = 1, 2000 do local m = {} for j = 1, 500 do m[j] = i * 500 + j end redis.call('SADD', i, unpack(m)) end";
    conn.argv(&["EVAL", fill, "0"]);
    conn.ok(&(0..1500).fold("SADD first".to_owned(), |line, member| format!("{line} -{member}")));
    let before = proc::peak_rss(server.pid());
    assert_eq!(
        conn.ok(&(1..=2000).fold("SDIFF first".to_owned(), |line, key| format!("{line} {key}"))).items().len(),
        1500
    );
    assert!(proc::peak_rss(server.pid()) < before + 16 * MIB as u64);
}

#[test]
fn a_command_with_too_many_keys_is_refused() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let (server, mut conn) = reads_of_many_keys(4, 1, 1, 1).start(&group);
    for (head, tail) in
        [("BLPOP", "1"), ("WATCH", "k"), ("SUBSCRIBE", "k"), ("SUNION", "k"), ("EVAL return(1) 200000", "k")]
    {
        let keys = (0..200_000).map(|key| key.to_string());
        let command: Vec<String> = head.split(' ').map(str::to_owned).chain(keys).chain([tail.to_owned()]).collect();
        let reply = format!("{:?}", conn.argv(&command));
        assert!(reply.contains("OOM"), "{head}: {reply}\n{}", server.log());
        if head == "SUNION" {
            conn.ok("MULTI");
            conn.argv(&command);
            assert!(format!("{:?}", conn.argv(&["EXEC"])).contains("OOM"));
        }
        send_small_requests(&mut conn);
    }
}

#[test]
fn repeated_keys_and_members_count_once() {
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let case = Case { setup: "ZADD k 1+@$", ..reads_of_many_keys(4, 10_000, 200, 1) };
    let (_server, mut conn) = case.start(&group);
    conn.ok(&format!("ZUNION 70{}", " k".repeat(70)));
    conn.ok(&format!("SUNION{}", " a b c d".repeat(25_000)));
}
