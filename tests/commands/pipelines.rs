//! Pipelines of commands and MULTI blocks with keys on several shards: their replies and side effects must equal
//! Redis's, and their memory must stay bounded.

use crate::common::conn::{encode, encode_into, escape};
use crate::common::{Conn, Reply, Rng, Server, info_field, info_number, line_field, ok, pong, seed, wait_until};
use std::collections::BTreeMap;
use std::io::Write;
use std::thread;

const MIB: u64 = 1024 * 1024;
/// With four shards, each of these keys is on another one.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const END: &str = "the end";

fn basalt(args: &[&str]) -> Server {
    Server::basalt(&[&["--shards", "4", "--enable-debug-command", "yes"], args].concat())
}

fn both(args: &[&str]) -> [Server; 2] {
    [basalt(args), Server::redis(&[&["--enable-debug-command", "yes"], args].concat())]
}

/// Sends lines as one pipeline, and returns all that arrives up to their last reply.
fn exchange<L: AsRef<str>>(conn: &mut Conn, lines: &[L]) -> Vec<Reply> {
    let mut bytes = Vec::new();
    lines.iter().for_each(|line| encode_into(&mut bytes, &line.as_ref().split(' ').collect::<Vec<_>>()));
    encode_into(&mut bytes, &["ECHO", END]);
    let (mut writer, end) = (conn.writer(), Reply::Bulk(END.into()));
    thread::scope(|scope| {
        scope.spawn(move || writer.write_all(&bytes).expect("sending a pipeline"));
        std::iter::repeat_with(|| conn.read().expect("a reply")).take_while(|reply| *reply != end).collect()
    })
}

#[track_caller]
fn assert_same_replies<L: AsRef<str>>(conns: &mut [Conn; 2], lines: &[L]) {
    let [ours, theirs] = conns.each_mut().map(|conn| exchange(conn, lines));
    if ours != theirs {
        let at = ours.iter().zip(&theirs).take_while(|(one, other)| one == other).count();
        let shown: Vec<String> = lines.iter().take(200).map(|line| escape(line.as_ref().as_bytes())).collect();
        panic!("reply {at} is {:?}, instead of {:?}, to\n{}", ours.get(at), theirs.get(at), shown.join("\n"));
    }
}

/// Returns the counters that must not depend on how a command was executed.
fn counters(server: &Server) -> BTreeMap<String, String> {
    let info = server.conn().cmd("INFO everything").text();
    let is_compared = |name: &str| {
        let is_used = |command| !["ping", "info", "client|reply"].contains(&command);
        name.strip_prefix("cmdstat_").is_some_and(is_used)
            || name.starts_with("errorstat_")
            || ["keyspace_hits", "keyspace_misses", "total_error_replies", "rdb_changes_since_last_save"]
                .contains(&name)
    };
    let fields = info.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| is_compared(name));
    let untimed = |value: &str| value.split(',').filter(|part| !part.starts_with("usec")).collect::<Vec<_>>().join(",");
    fields.map(|(name, value)| (name.to_owned(), untimed(value))).collect()
}

/// A generator of pipelines, including malformed commands and commands on keys of the wrong type.
struct Pipelines(Rng);

impl Pipelines {
    fn key(&mut self) -> String {
        format!("{{{}}}{}", self.0.pick(&KEYS), self.0.below(3))
    }

    fn keys(&mut self) -> Vec<String> {
        let count = if self.0.chance(30) { 150 } else { 1 + self.0.below(5) };
        (0..count).map(|_| self.key()).collect()
    }

    fn value(&mut self) -> String {
        match self.0.below(200) {
            0 => "large".repeat(self.0.pick(&[1000, 4000, 30_000])),
            1..10 => String::new(),
            10..100 => self.0.below(1000).to_string(),
            _ => format!("v{}", self.0.below(1000)),
        }
    }

    fn command(&mut self) -> String {
        let (key, keys, value) = (self.key(), self.keys(), self.value());
        let all = keys.join(" ");
        match self.0.below(64) {
            0..12 => format!("MGET {all}"),
            12..22 => keys.iter().fold("MSET".to_owned(), |line, key| format!("{line} {key} {}", self.value())),
            22..30 => format!("{} {all}", self.0.pick(&["DEL", "UNLINK"])),
            30..36 => format!("{} {all}", self.0.pick(&["EXISTS", "TOUCH"])),
            36..44 => {
                format!("{} {key}", self.0.pick(&["GET", "INCR", "LPOP", "TYPE", "GETDEL", "HGETALL", "PERSIST"]))
            }
            44..56 => format!("{} {key} {value}", self.0.pick(&["SET", "APPEND", "RPUSH", "GETSET", "HSET"])),
            56 => format!("HSET {key} field {value}"),
            57 => format!("SET {key} {value} EX 100000"),
            // An even number of keys is an odd number of arguments.
            58 => format!("MSET {key} {all}"),
            59 => self.0.pick(&["MGET", "DEL", "MSET a", "NOSUCH a b"]).to_owned(),
            60 => format!("{} {key} {}", self.0.pick(&["RENAME", "COPY", "MSETNX"]), keys[0]),
            61 => format!("EVAL return(redis.pcall('GET',KEYS[1])) 1 {key}"),
            62 => format!("SELECT {}", self.0.below(2)),
            _ => "ECHO between".to_owned(),
        }
    }

    fn add_request(&mut self, lines: &mut Vec<String>) {
        if !self.0.chance(4) {
            return lines.push(self.command());
        }
        if self.0.chance(10) {
            lines.push(format!("WATCH {}", self.key()));
        }
        lines.push("MULTI".into());
        lines.extend((0..self.0.below(6)).map(|_| self.command()));
        lines.push(if self.0.chance(20) { "DISCARD" } else { "EXEC" }.into());
    }

    fn pipeline(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for _ in 0..1 + self.0.below(30) {
            let mode = self.0.chance(20).then(|| self.0.pick(&["SKIP", "OFF"]));
            lines.extend(mode.map(|mode| format!("CLIENT REPLY {mode}")));
            self.add_request(&mut lines);
            if mode == Some("OFF") {
                self.add_request(&mut lines);
                lines.push("CLIENT REPLY ON".into());
            }
        }
        lines
    }
}

/// Returns the keyspace events that a subscriber has received, in order for each key.
fn events_by_key(subscriber: &mut Conn, publisher: &mut Conn) -> BTreeMap<String, Vec<String>> {
    publisher.ok("PUBLISH __keyspace@end end");
    let mut events: BTreeMap<String, Vec<String>> = BTreeMap::new();
    loop {
        let message = subscriber.read().expect("an event").items();
        if message[3].text() == "end" {
            return events;
        }
        events.entry(message[2].text()).or_default().push(message[3].text());
    }
}

/// Compares random pipelines, which connections on all shards send one after another, half of them in RESP3.
fn compare_random_pipelines(servers: &[Server; 2], count: usize) {
    let mut clients = [2, 3, 2, 3, 3].map(|version| {
        let mut conns = servers.each_ref().map(Server::conn);
        conns.iter_mut().for_each(|conn| drop(conn.ok(&format!("HELLO {version}"))));
        conns
    });
    let mut pipelines = Pipelines(Rng::new(seed()));
    for turn in 0..count {
        assert_same_replies(&mut clients[turn % 5], &pipelines.pipeline());
    }
    assert_same_replies(&mut clients[0], &["DEBUG DIGEST"]);
}

#[test]
fn replies_and_counters_equal_those_of_redis() {
    let servers = both(&[]);
    compare_random_pipelines(&servers, 400);
    assert_eq!(counters(&servers[0]), counters(&servers[1]));
}

#[test]
fn keyspace_events_equal_those_of_redis() {
    let servers = both(&["--notify-keyspace-events", "KAmn"]);
    let mut subscribers = servers.each_ref().map(Server::conn);
    subscribers.iter_mut().for_each(|subscriber| drop(subscriber.ok("PSUBSCRIBE __keyspace@*")));
    compare_random_pipelines(&servers, 100);
    let [ours, theirs] = [0, 1].map(|at| events_by_key(&mut subscribers[at], &mut servers[at].conn()));
    assert!(ours.keys().eq(theirs.keys()), "{:?}", ours.keys());
    ours.iter().for_each(|(key, events)| assert_eq!(*events, theirs[key], "{key}"));
}

/// The reference has one shard, because a full Redis also refuses to queue reads.
#[test]
fn refusals_equal_those_of_one_shard() {
    const LINES: &str = "MGET a b c d; MSET a 2 b 2; GET a; SET c 2; EXISTS a b; MULTI; GET a; GET b; EXEC; \
        MULTI; GET a; SET b 2; EXEC; MGET a b; MULTI; DEL c d; GET a; EXEC; DEL a b; MGET a b c d";
    let primary = Server::redis(&[]);
    let follow = format!("REPLICAOF 127.0.0.1 {}", primary.port);
    let servers = [basalt(&[]), Server::basalt(&["--shards", "1"])];
    // Keeps the replicas' own data, because they are not allowed to synchronise.
    primary.conn().ok("CONFIG SET requirepass secret");
    let mut admins = servers.each_ref().map(Server::conn);
    for (begin, end) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"),
        (&follow, "REPLICAOF NO ONE"),
    ] {
        for _ in KEYS {
            // These blocks are queued before writes are refused, and executed afterwards.
            let mut queued = servers.each_ref().map(Server::conn);
            assert_same_replies(&mut admins, &["MSET a 1 b 1 c 1 d 1"]);
            for line in ["MULTI", "SET a 3", "SET b 3"] {
                queued.iter_mut().for_each(|conn| drop(conn.ok(line)));
            }
            assert_same_replies(&mut admins, &[begin]);
            assert_same_replies(&mut queued, &["EXEC"]);
            assert_same_replies(&mut queued, &LINES.split("; ").collect::<Vec<_>>());
            assert_same_replies(&mut admins, &[end]);
        }
    }
}

/// The commands, keys and bytes of these pipelines exceed what a shard sends to others at once.
#[test]
fn large_pipelines_equal_those_of_redis() {
    let servers = both(&[]);
    let mut conns = servers.each_ref().map(Server::conn);
    let many = |verb: &str, word: fn(usize) -> String| (0..10_000).fold(verb.to_owned(), |line, n| line + &word(n));
    let [mget, exists, del] = ["MGET", "EXISTS", "DEL"].map(|verb| many(verb, |n| format!(" key:{}", n * 2)));
    let mset = many("MSET", |n| format!(" key:{n} {n}"));
    assert_same_replies(&mut conns, &["MGET a b", &mset, &mget, "INCR key:2", &mget, &exists, &del, &mget]);

    let commands = (0..9000).map(|n| match n % 3 {
        0 => format!("MSET {} {n} key:{n} {n}", KEYS[n % 4]),
        1 => format!("APPEND {} .", KEYS[n % 4]),
        _ => "MGET a b c d".to_owned(),
    });
    let commands: Vec<String> = commands.collect();
    assert_same_replies(&mut conns, &commands);
    let block = [&["MGET a b".into(), "MULTI".into()], &commands[..], &["EXEC".into(), "MGET a b".into()]].concat();
    assert_same_replies(&mut conns, &block);

    let large = format!("MSET a {0} b small c {0}", "x".repeat(3 * MIB as usize));
    let lines =
        ["MGET a b", &large, "MGET a b c a", "MULTI", "APPEND a y", "GET a", "GET c", "EXEC", "DEL a c", "GET a"];
    assert_same_replies(&mut conns, &lines);
    assert_same_replies(&mut conns, &["DEBUG DIGEST"]);
}

#[test]
fn watchers_trackers_and_blocked_clients_notice_the_writes() {
    let server = basalt(&[]);
    let mut writers = KEYS.map(|_| server.conn());
    let [mut watcher, mut tracker, mut waiter] = [(); 3].map(|()| server.conn());
    tracker.ok("HELLO 3");
    tracker.ok("CLIENT TRACKING ON");
    let writes: [&[&str]; 4] = [
        &["MSET a 1 b 1 c 1 d 1"],
        &["DEL a b c d"],
        &["MULTI", "INCR a", "INCR b", "MSET c 1 d 1", "EXEC"],
        &["MGET a b", "INCR a", "INCR b", "INCR c", "INCR d"],
    ];
    let reads: [&[&str]; 3] =
        [&["MGET a b c d"], &["MULTI", "GET a", "GET b", "EXISTS c d", "EXEC"], &["EXISTS a b", "GET c", "STRLEN d"]];
    for (turn, write) in writes.iter().cycle().take(48).enumerate() {
        let (writer, key) = (&mut writers[turn / 12], KEYS[turn / 4 % 4]);
        watcher.ok(&format!("WATCH {key}"));
        exchange(&mut tracker, reads[turn % 3]);
        exchange(writer, write);
        assert_eq!(exchange(&mut watcher, &["MULTI", "EXEC"]), [ok(), Reply::NilArray], "{key} after {write:?}");
        let pushes = exchange(&mut tracker, &["GET none"]).into_iter().filter(|reply| matches!(reply, Reply::Push(_)));
        let mut keys: Vec<String> = pushes.flat_map(|push| push.items()[1].items()).map(|key| key.text()).collect();
        keys.sort();
        assert_eq!(keys, KEYS, "read by {:?}, written by {write:?}", reads[turn % 3]);
    }
    for writer in &mut writers {
        waiter.send(&["BLPOP", "{a}list", "0"]).unwrap();
        wait_until("the client is blocked", || info_number(writer, "blocked_clients") == 1);
        // The blocked client is served after the whole block, and before the next command.
        let lines = ["MULTI", "RPUSH {a}list 1 2", "SET b 1", "LPOP {a}list", "EXEC", "EXISTS {a}list {b}none"];
        let replies = exchange(writer, &lines);
        assert_eq!(format!("{:?}", &replies[4..]), "[[:2, +OK, \"1\"], :0]");
        assert_eq!(waiter.read().unwrap().items()[1].text(), "2");
    }
}

#[test]
fn the_reads_of_a_tracker_that_has_left_do_not_make_writes_take_locks() {
    let server = basalt(&[]);
    let (mut writer, mut tracker) = (server.conn(), server.conn());
    let mut is_write_sequenced = || {
        assert_eq!(info_number(&mut writer, "tracking_total_keys"), 1, "the read stays recorded");
        let locked = |conn: &mut Conn| -> u64 {
            let info = conn.cmd("INFO shards").text();
            let counts = info.split([',', '\r']).filter_map(|field| field.strip_prefix("transactions="));
            counts.map(|count| count.parse::<u64>().unwrap()).sum()
        };
        let transactions = locked(&mut writer);
        writer.ok("MSET a 1 b 1 c 1 d 1");
        locked(&mut writer) == transactions
    };
    tracker.ok("HELLO 3");
    tracker.ok("CLIENT TRACKING ON");
    assert!(tracker.cmd("GET {a}never-written").is_nil());
    assert!(!is_write_sequenced());
    drop(tracker);
    wait_until("MSET takes no locks", is_write_sequenced);
}

#[test]
fn the_slow_log_and_monitors_show_each_command_once() {
    let server = basalt(&["--slowlog-log-slower-than", "0"]);
    let (mut conn, mut monitor) = (server.conn(), server.conn());
    let lines = ["MSET a 1 b 2 c 3", "MGET a b c", "GET d", "MULTI", "INCR a", "DEL b c", "EXEC", "EXISTS a b"];
    monitor.ok("MONITOR");
    conn.ok("SLOWLOG RESET");
    exchange(&mut conn, &lines);
    let words = |entry: &Reply| entry.items()[3].items().iter().map(Reply::text).collect::<Vec<_>>().join(" ");
    let logged: Vec<String> = conn.ok("SLOWLOG GET 100").items().iter().map(words).collect();
    let shown = std::iter::repeat_with(|| monitor.read().expect("a line").text().replace('"', ""));
    let shown: Vec<String> = shown.take_while(|line| !line.ends_with(END)).collect();
    for line in lines {
        assert_eq!(logged.iter().filter(|entry| *entry == line).count(), usize::from(line != "EXEC"), "{logged:?}");
        assert_eq!(shown.iter().filter(|entry| entry.ends_with(line)).count(), 1, "{line} in {shown:?}");
    }
}

#[test]
fn expired_keys_are_missing_and_counted_once() {
    let server = basalt(&[]);
    let mut conn = server.conn();
    conn.ok("DEBUG SET-ACTIVE-EXPIRE 0");
    let reads = [("MGET a b a", "[$-1, $-1, $-1]"), ("EXISTS a b", ":0"), ("TOUCH a b", ":0"), ("DEL a b", ":0")];
    for (turn, (read, expected)) in reads.into_iter().enumerate() {
        let replies = exchange(&mut conn, &["SET a 1 PX 1", "SET b 1 PX 1", "DEBUG SLEEP 0.003", "PING", read]);
        assert_eq!(format!("{:?}", replies[4]), expected);
        assert_eq!(info_number(&mut conn, "expired_keys"), 2 * (turn as u64 + 1), "{read}");
        assert_eq!(info_field(&mut conn, "db0"), None, "{read}");
    }
}

/// A few bytes of a command can allocate any amount, so the next command must see the memory that it took.
#[test]
fn a_pipeline_stops_writing_at_maxmemory() {
    let server = basalt(&["--maxmemory", "20mb"]);
    let writes = (0..40).map(|n| format!("SETRANGE key:{n} {} x", 4 * MIB));
    let replies = exchange(&mut server.conn(), &["MGET a b".to_owned()].into_iter().chain(writes).collect::<Vec<_>>());
    let written = replies.iter().filter(|reply| matches!(reply, Reply::Int(_))).count();
    assert!((1..=12).contains(&written), "{replies:?}");
}

/// The first command is sequenced, so the others follow it without waiting for its reply.
#[test]
fn a_client_that_does_not_read_holds_bounded_memory() {
    const REQUESTS: usize = 1500;
    const MEMBERS: usize = 20;
    let server = basalt(&[]);
    if !server.is_basalt_or_skip("pausing clients that do not read") {
        return;
    }
    let mut conn = server.conn();
    // Small enough to be copied into the output: at least 800 kB per request, and 1.2 GB in all.
    let value = "v".repeat(10_000);
    for key in KEYS {
        conn.argv(&["SET", key, &value]);
        conn.argv(&[&["RPUSH", &format!("{{{key}}}list")][..], &[value.as_str(); MEMBERS]].concat());
    }
    let mget = encode(&[&["MGET"][..], &KEYS.repeat(MEMBERS)].concat());
    let ranges = KEYS.map(|key| format!("LRANGE {{{key}}}list 0 -1\r\n")).concat();
    conn.argv(&["HSET", "hash", "f", &value]);
    let hmget = encode(&[&["HMGET", "hash"][..], &["f"; 400]].concat());
    conn.argv(&[&["RPUSH", "long"][..], &[value.as_str(); 400]].concat());
    let [block, sort] = [format!("MULTI\r\n{ranges}EXEC\r\n"), "MULTI\r\nSORT long BY nosort\r\nEXEC\r\n".to_owned()];
    let before = server.peak_rss();
    for request in [mget, hmget, block.into_bytes(), sort.into_bytes(), ranges.into_bytes()] {
        let mut slow = server.conn();
        let list = format!("CLIENT LIST ID {}", slow.cmd("CLIENT ID").int());
        let pipeline = [b"MGET {a}none {b}none\r\n".to_vec(), request.repeat(REQUESTS)].concat();
        let mut writer = slow.writer();
        // The write fails if the client is killed first.
        let sender = thread::spawn(move || drop(writer.write_all(&pipeline)));
        wait_until("its output has reached the bound", || {
            line_field(&conn.cmd(&list).text(), "omem").is_some_and(|bytes| bytes.parse::<u64>().unwrap() > 50 * MIB)
        });
        for _ in 0..50 {
            assert_eq!(conn.cmd("EXISTS a b c d"), Reply::Int(4));
        }
        conn.ok(&list.replace("LIST", "KILL"));
        sender.join().expect("the sender");
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(10));
        let held = (server.peak_rss() - before) / MIB;
        assert!(held < 350, "{held} MiB held for a client that does not read {}", escape(&request));
    }
    assert_eq!(conn.cmd("PING"), pong());
}

#[test]
fn a_command_with_very_many_keys_takes_little_memory_per_key() {
    const COUNT: u64 = 1_000_000;
    let keys: Vec<String> = (0..COUNT).map(|number| format!("k:{number}")).collect();
    let request: Vec<&str> = std::iter::once("DEL").chain(keys.iter().map(String::as_str)).collect();
    let bytes_per_key = || {
        let server = basalt(&["--shards-active", "4"]);
        let before = server.peak_rss();
        assert_eq!(server.conn().argv(&request), Reply::Int(0));
        (server.peak_rss() - before) / COUNT
    };
    // The peak depends on which freed pages the allocator uses again.
    let least = (0..3).map(|_| bytes_per_key()).min().unwrap();
    assert!(least < 112, "{least} bytes per key");
}
