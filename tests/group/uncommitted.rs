//! What a primary's clients get while a write is uncommitted, while there is no lease or quorum, and in a hand-over.
//!
//! Stopping both followers keeps a write uncommitted, and the lease lasts for up to 250 ms more. On a slow machine it
//! may end before a check. A check that output is withheld then passes for the wrong reason, and a check that output
//! arrives is repeated.

use crate::common::conn::{encode, wait_readable};
use crate::common::{Conn, Reply, wait_until};
use crate::group::support::Group;
use std::thread;
use std::time::Duration;

/// How long a connection must stay silent to count as waiting.
const SILENCE: Duration = Duration::from_millis(25);
/// Longer than any lease that the followers have granted.
const AFTER_LEASE: Duration = Duration::from_millis(300);
const ATTEMPTS_WITHIN_LEASE: usize = 50;
/// Stands for this text in a command, whose words are otherwise separated by blanks.
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 'new' end)";
const EVENTS: &str = "SUBSCRIBE __keyspace@0__:a";
const TRACKS: &str = "HELLO 3; CLIENT TRACKING ON; GET a";

/// Commands are separated by semicolons. With three shards, the keys `a`, `b` and `c` are on different ones.
///
/// The columns: what each observer has done and had answered; what it is then blocked in; the write; what each observer
/// sends after the write; a part of the last thing that it receives once the write is committed.
const REVEALING: &[[&str; 5]] = &[
    ["", "", "SET a new", "GET a", "new"],
    ["SET a old", "", "DEL a", "GET a", "$-1"],
    ["", "", "MSET a new b new c new", "GET b", "new"],
    ["", "", "SET a new", "MGET a b c", "new"],
    ["", "", "SET a new", "MULTI; GET a; GET b; EXEC", "new"],
    ["", "", "MSET a new b new", "MGET c b", "new"],
    ["", "", "MSET a new b new", "EXISTS b c", ":1"],
    ["", "", "MULTI; SET a new; SET b new; EXEC", "GET b", "new"],
    ["", "", "MULTI; SET a new; SET b new; EXEC", "MULTI; GET c; MGET b c; EXEC", "new"],
    ["MSET a old b old", "", "DEL a b", "MGET b c", "$-1"],
    ["MSET a old b old", "", "DEL a b", "DEL b c", ":0"],
    ["MSET a old b old", "", "UNLINK a b", "TOUCH a c", ":0"],
    ["", "", "SET a new", "MGET a b; GET a; MSET b 1 c 1; ECHO last", "last"],
    ["", "", "SET a new", "CLIENT REPLY OFF; MSET b new c new; CLIENT REPLY ON", "OK"],
    ["", "BLPOP a 0", "MULTI; RPUSH a new new new; SET b new; EXEC", "", "new"],
    ["", "", "SET a new", "EVAL return(redis.call('GET','a')) 0", "new"],
    ["", "", "SET a new", "EVAL return(redis.call('DBSIZE')) 0", ":1"],
    ["", "", "SET a new", "EVAL error(redis.call('GET','a')) 1 a", "new"],
    ["", "", "SET a new", "SCAN 0 COUNT 1000", "\"a\""],
    ["", "", "SET a new", "KEYS *", "\"a\""],
    ["", "", "SET a new", "DBSIZE", ":1"],
    ["", "", "SET a new", "RANDOMKEY", "\"a\""],
    ["", "", "SET a new", "MEMORY USAGE a", ":"],
    ["", "", "SET a new", "DEBUG DIGEST", "+"],
    ["", "", "SET a new", "DEBUG OBJECT a", "encoding"],
    ["SADD b 1", "", "SET a1 new", "SORT_RO b GET a*", "new"],
    ["SADD b 1; SET a1 new", "", "SORT b GET a* STORE c", "LINDEX c 0", "new"],
    ["SET a old", "", "FLUSHALL", "GET a", "$-1"],
    ["SET a old", "", "SWAPDB 0 1", "GET a", "$-1"],
    ["", "", "FUNCTION LOAD LIBRARY", "FCALL f 0", "new"],
    ["", "", "FUNCTION LOAD LIBRARY", "FUNCTION LIST", "lib"],
    ["FUNCTION LOAD REPLACE LIBRARY", "", "FUNCTION DELETE lib", "FCALL f 0", "not found"],
    ["WATCH a; MULTI; GET a", "", "SET a new", "EXEC", "*-1"],
    ["", "BLPOP a 0", "RPUSH a new new new", "", "new"],
    ["", "BLMOVE a b LEFT LEFT 0", "RPUSH a new new new", "", "new"],
    ["", "XREAD BLOCK 0 STREAMS a 0", "XADD a * f new", "", "new"],
    ["", "", "SET a new", "DEBUG CORE-SLOTS MOVED; GET a", "new"],
    ["", "", "SET a new", "CLIENT REPLY OFF; SET b new; CLIENT REPLY ON", "OK"],
    ["", "", "SET a new", "CLIENT REPLY OFF; MULTI; SET b new; EXEC; CLIENT REPLY ON", "OK"],
    ["", "", "SET a new", "SET b new; QUIT", "OK"],
    ["SUBSCRIBE c", "", "PUBLISH c new", "", "new"],
    ["SUBSCRIBE c", "", "MULTI; PUBLISH c new; CONFIG GET port; EXEC", "", "new"],
    [EVENTS, "", "SET a new", "", "set"],
    [EVENTS, "", "MULTI; SET a new; DBSIZE; INFO; DBSIZE; EXEC", "", "set"],
    [EVENTS, "", "EVAL redis.call('SET','a',1);redis.call('DBSIZE');redis.call('DBSIZE') 0", "", "set"],
    [EVENTS, "", "MSET a new b new c new", "", "set"],
    [EVENTS, "", "MULTI; SET a new; SET b new; EXEC", "", "set"],
    [TRACKS, "", "SET a new", "", "invalidate"],
    [TRACKS, "", "MSET a new b new c new", "", "invalidate"],
    [TRACKS, "", "MULTI; SET a new; SET b new; EXEC", "", "invalidate"],
    [TRACKS, "", "MULTI; SET a new; DBSIZE; INFO; DBSIZE; EXEC", "", "invalidate"],
    [TRACKS, "", "FLUSHALL", "", "invalidate"],
];

/// The columns: what each reader has done; the write; a read that must not wait for it.
const UNRELATED: &[[&str; 3]] = &[
    ["", "SET a new", "GET {a}other"],
    ["", "MSET a new b new c new", "MGET {a}other {b}other {c}other"],
    ["", "MULTI; SET a new; SET b new; EXEC", "GET {a}other"],
    ["", "SET a new", "EVAL return(redis.call('GET',KEYS[2])) 2 {a}other {b}other"],
    ["", "MSET a new b new", "EXISTS {a}other {b}other c"],
    ["", "PUBLISH c new", "MGET a b c"],
    ["", "SET a new", "WATCH b c"],
    ["HELLO 3; CLIENT TRACKING ON", "SET a new", "GET b"],
];

struct Fixture {
    group: Group,
    primary: usize,
    shards: usize,
    admin: Conn,
}

impl Fixture {
    fn start(shards: usize) -> Fixture {
        let count = shards.to_string();
        let directives = [
            ("shards", count.as_str()),
            ("shards-balance", "no"),
            ("group-timeout", "60000"),
            ("notify-keyspace-events", "KA"),
            ("repl-ping-replica-period", "3600"),
        ];
        let group = Group::start(3, &directives);
        let primary = group.primary();
        Fixture { admin: group[primary].conn(), group, primary, shards }
    }

    /// Empties the node, and opens one connection per shard that has run `commands`.
    fn fresh_clients(&mut self, commands: &str) -> Vec<Conn> {
        run(&mut self.admin, "FLUSHALL; FUNCTION FLUSH");
        if self.shards == 3 {
            self.admin.ok("DEBUG CORE-SLOTS 5462 5461 5461");
        }
        wait_until("earlier clients are gone", || {
            self.admin.cmd("INFO clients").text().contains("connected_clients:1\r")
        });
        let mut conns: Vec<Conn> = (0..self.shards).map(|_| self.group[self.primary].conn()).collect();
        conns.iter_mut().for_each(|conn| run(conn, commands));
        conns
    }

    fn stop_followers(&mut self) {
        // A read returns only under a lease.
        self.admin.ok("DBSIZE");
        self.group.others(self.primary).into_iter().for_each(|member| self.group[member].pause());
    }

    fn resume_followers(&mut self) {
        self.group.others(self.primary).into_iter().for_each(|member| self.group[member].resume());
    }

    /// Stops the followers and runs a write. Returns the writer, which awaits the reply to the last command.
    fn write_uncommitted(&mut self, commands: &str) -> Conn {
        let mut writer = self.group[self.primary].conn();
        let (first, last) = commands.rsplit_once("; ").unwrap_or(("", commands));
        run(&mut writer, first);
        self.stop_followers();
        let before = self.offset();
        send(&mut writer, last);
        wait_until("the write has run", || self.offset() > before);
        writer
    }

    fn offset(&mut self) -> u64 {
        let info = self.admin.cmd("INFO replication").text();
        let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
        offset.and_then(|offset| offset.parse().ok()).expect("the offset")
    }
}

fn send(conn: &mut Conn, commands: &str) -> usize {
    fn word(word: &str) -> &str {
        if word == "LIBRARY" { LIBRARY } else { word }
    }
    let commands = commands.split("; ").filter(|command| !command.is_empty());
    let requests: Vec<Vec<u8>> = commands.map(|line| encode(&line.split(' ').map(word).collect::<Vec<_>>())).collect();
    conn.send_raw(&requests.concat()).expect("sending commands");
    requests.len()
}

fn run(conn: &mut Conn, commands: &str) {
    for _ in 0..send(conn, commands) {
        let reply = conn.read().expect("a reply");
        assert!(!reply.is_error(), "{commands}: {reply:?}");
    }
}

fn are_silent<'a>(conns: impl IntoIterator<Item = &'a Conn>) -> bool {
    let fds: Vec<_> = conns.into_iter().map(Conn::fd).collect();
    !wait_readable(&fds, SILENCE).expect("polling").contains(&true)
}

fn read_until(conn: &mut Conn, part: &str) {
    while !format!("{:?}", conn.read().unwrap_or_else(|e| panic!("waiting for {part}: {e}"))).contains(part) {}
}

fn check_nothing_is_revealed(shards: usize) {
    let mut fixture = Fixture::start(shards);
    let mut revealed = Vec::new();
    for case @ &[prepare, blocks, write, after, expected] in REVEALING {
        let mut observers = fixture.fresh_clients(prepare);
        let blocked: usize = observers.iter_mut().map(|observer| send(observer, blocks)).sum();
        wait_until("the observers are blocked", || {
            fixture.admin.cmd("INFO clients").text().contains(&format!("\nblocked_clients:{blocked}\r"))
        });
        let mut writer = fixture.write_uncommitted(write);
        let after = match after.strip_prefix("DEBUG CORE-SLOTS MOVED; ") {
            Some(rest) if shards == 3 => {
                fixture.admin.ok("DEBUG CORE-SLOTS 16382 1 1");
                rest
            }
            rest => rest.unwrap_or(after),
        };
        for observer in &mut observers {
            // The replies to MULTI and to queued commands reveal nothing.
            let queued = after.strip_suffix("; EXEC").filter(|queued| queued.starts_with("MULTI"));
            run(observer, queued.unwrap_or(""));
            send(observer, if queued.is_some() { "EXEC" } else { after });
        }
        if !are_silent(observers.iter().chain([&writer])) {
            revealed.push(case);
        }
        fixture.resume_followers();
        assert!(!writer.read().expect("the writer's reply").is_error(), "{case:?}");
        observers.iter_mut().for_each(|observer| read_until(observer, expected));
    }
    assert!(revealed.is_empty(), "output before the commit:\n{}", lines(&revealed));
}

fn lines(cases: &[impl std::fmt::Debug]) -> String {
    cases.iter().map(|case| format!("{case:?}")).collect::<Vec<_>>().join("\n")
}

#[test]
fn nothing_reveals_an_uncommitted_write_on_one_shard() {
    check_nothing_is_revealed(1);
}

#[test]
fn nothing_reveals_an_uncommitted_write_on_three_shards() {
    check_nothing_is_revealed(3);
}

#[test]
fn reads_of_other_keys_do_not_wait() {
    let mut fixture = Fixture::start(3);
    let mut is_answered = |&[prepare, write, read]: &[&str; 3]| {
        let mut readers = fixture.fresh_clients(prepare);
        let mut writer = fixture.write_uncommitted(write);
        for reader in &mut readers {
            send(reader, read);
        }
        let is_answered =
            readers.iter().all(|reader| wait_readable(&[reader.fd()], AFTER_LEASE).expect("polling") == [true]);
        fixture.resume_followers();
        writer.read().expect("the writer's reply");
        is_answered
    };
    let waiting: Vec<_> =
        UNRELATED.iter().filter(|case| !(0..ATTEMPTS_WITHIN_LEASE).any(|_| is_answered(case))).collect();
    assert!(waiting.is_empty(), "reads that wait:\n{}", lines(&waiting));
}

#[test]
fn without_a_lease_only_commands_about_the_server_are_answered() {
    let mut fixture = Fixture::start(3);
    let connect = |fixture: &Fixture, commands| {
        let mut conn = fixture.group[fixture.primary].conn();
        run(&mut conn, commands);
        conn
    };
    run(&mut fixture.admin, "FUNCTION LOAD LIBRARY");
    let reads = [
        ["", "GET a"],
        ["", "MGET a b c"],
        ["", "EXISTS a b c"],
        ["", "DEL a b c"],
        ["MULTI; GET a; GET b", "EXEC"],
        ["", "DBSIZE"],
        ["", "FCALL f 0"],
        ["", "FUNCTION LIST"],
        ["", "DEBUG DIGEST"],
        ["WATCH a; MULTI", "EXEC"],
        ["", "BLPOP a 0.001"],
    ];
    let mut readers = reads.map(|[prepare, _]| connect(&fixture, prepare));
    let mut tracker = connect(&fixture, TRACKS);
    fixture.stop_followers();
    thread::sleep(AFTER_LEASE);

    for (reader, [_, read]) in readers.iter_mut().zip(reads) {
        send(reader, read);
        assert!(are_silent([&*reader]), "{read} is answered without a lease");
    }
    let commands = "PING; INFO; ROLE; GROUP STATUS; CONFIG GET port; REPLCONF capa psync2; WATCH a b c";
    run(&mut tracker, commands);
    connect(&fixture, "EVAL return(1) 0; SUBSCRIBE c; PING");
    let mut loader = connect(&fixture, "PING");
    send(&mut loader, "SCRIPT LOAD return(2)");
    assert!(are_silent([&loader]), "SCRIPT LOAD is confirmed without a majority");

    fixture.resume_followers();
    readers.iter_mut().chain([&mut loader]).for_each(|conn| assert!(!conn.read().expect("a reply").is_error()));
}

#[test]
fn without_a_quorum_writers_are_closed_and_new_commands_are_refused() {
    let mut fixture = Fixture::start(3);
    let mut writer = fixture.write_uncommitted("SET a new");
    send(&mut writer, "SET b new; PING");
    send(&mut fixture.admin, "CONFIG SET group-timeout 200");
    writer.read().expect_err("the writer is closed without a reply");
    fixture.group.wait_for_field(fixture.primary, "group_state", "no-quorum");

    fixture.admin = fixture.group[fixture.primary].conn();
    let before = fixture.offset();
    let refused = [
        "SET c new",
        "MGET a b c",
        "MSET a 1 b 1 c 1",
        "FLUSHALL",
        "PUBLISH c new",
        "EVAL return(redis.call('SET','c',1)) 3 a b c",
        "FUNCTION LIST",
        "DEBUG DIGEST",
    ];
    for command in refused {
        let reply = fixture.group[fixture.primary].conn().cmd(command);
        assert!(reply.is_error() && reply.text().starts_with("NOQUORUM"), "{command}: {reply:?}");
    }
    assert_eq!(fixture.offset(), before, "a refused command has run");
    let mut conn = fixture.group[fixture.primary].conn();
    run(&mut conn, "PING; INFO; ROLE; GROUP STATUS; CONFIG GET port; REPLCONF capa psync2; WATCH a b c; MULTI");
    // The lease can outlast so short a `group-timeout`.
    thread::sleep(AFTER_LEASE);
    send(&mut conn, "EXEC");
    conn.read().expect_err("a reply that needs the quorum closes its client");
}

#[test]
fn a_hand_over_delivers_the_reply_of_every_write_that_ran() {
    const BIG_BYTES: usize = 8 << 20;
    let mut fixture = Fixture::start(1);
    let old = fixture.primary;
    fixture.admin.argv(&["SET", "big", &"x".repeat(BIG_BYTES)]);
    let mut blocked = fixture.group[old].conn();
    send(&mut blocked, "BLPOP list 0");
    // This client reads nothing until the hand-over is done, so its second reply waits for a send in flight.
    let mut slow = fixture.group[old].conn();
    send(&mut slow, "GET big");
    assert_eq!(wait_readable(&[slow.fd()], Duration::from_secs(20)).expect("polling"), [true]);
    send(&mut slow, "INCR slow");
    // This client never stops sending, so the primary has unread input when it closes.
    let mut busy = fixture.group[old].conn();
    let mut input = busy.writer();
    let sender = thread::spawn(move || while input.write_all(&encode(&["INCR", "busy"]).repeat(100)).is_ok() {});
    let mut acknowledged = busy.read().expect("the first reply");
    let receiver = thread::spawn(move || {
        while let Ok(reply) = busy.read() {
            acknowledged = reply;
        }
        busy.finish_writing();
        acknowledged.int()
    });
    wait_until("the slow client has written", || !fixture.admin.cmd("GET slow").is_nil());

    send(&mut fixture.admin, "FAILOVER");
    let new = fixture.group.primary_among(&fixture.group.others(old));
    fixture.group[new].conn().ok("RPUSH list job");
    assert_eq!(blocked.read().expect("the successor's reply").items()[1].text(), "job");
    assert!(blocked.closed());
    assert_eq!(slow.read().expect("the large reply").bytes().len(), BIG_BYTES);
    assert_eq!(slow.read().expect("the reply to the write"), Reply::Int(1));
    let acknowledged = receiver.join().expect("the receiver");
    sender.join().expect("the sender");
    assert_eq!(fixture.group[new].conn().cmd("GET busy").text(), acknowledged.to_string());
}
