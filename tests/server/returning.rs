//! What a burst takes, it gives back. Each table that clients can grow is grown, and then the cause ends. The node must
//! return to the memory and the descriptors that it had before.
//!
//! To cover a new table, add a line to [`BURSTS`].

use std::io::Write;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::common::conn::encode;
use crate::common::{Conn, Reply, Server, info_number, proc, raise_open_files, shard_number, sized, wait_until};

const ENTRIES: usize = 60_000;
const TOLERATED_BYTES: u64 = 1 << 20;
/// The slowest to return, the reads of a tracking client, take under five seconds on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a burst is made, and how its cause ends.
#[derive(Clone, Copy)]
enum Shape {
    /// One client sends the commands, which end the cause themselves. It stays connected.
    Stays,
    /// One client sends the commands, and disconnects.
    Leaves,
    /// Thousands of clients each send the commands for a few entries, and disconnect.
    Crowd,
    /// Like `Crowd`, but the last command blocks.
    BlockedCrowd,
}

/// A burst is a list of commands, separated by `;`. A tab stands for a space within an argument.
///
/// - A command with `#` is sent once per entry, with the entry's number in its place.
/// - A word with `@` is repeated for each entry within one command, where `+` separates its arguments.
/// - `%` is the number of entries.
const BURSTS: &[(Shape, &str)] = &[
    (Shape::Leaves, "SUBSCRIBE c@"),
    (Shape::Leaves, "PSUBSCRIBE c#*"),
    (Shape::Leaves, "PSUBSCRIBE *c@"),
    (Shape::Leaves, "SSUBSCRIBE c#"),
    (Shape::Stays, "SUBSCRIBE kept c@;UNSUBSCRIBE c#"),
    (Shape::Leaves, "WATCH k@"),
    (Shape::Stays, "WATCH k@;UNWATCH"),
    (Shape::Leaves, "CLIENT TRACKING ON;GET k#"),
    (Shape::Stays, "CLIENT TRACKING ON;EXISTS k@;MSET k@+1;DEL k@"),
    (Shape::Stays, "SET k# 1 EX 1000;DEL k#"),
    (Shape::Stays, "SET k# 1 PX 100"),
    (Shape::Stays, "HSETEX k# PX 100 FIELDS 1 field 1"),
    (Shape::Stays, "MSET k@+1;FLUSHALL"),
    (Shape::Stays, "MGET k@"),
    (Shape::Stays, "SUNION k@"),
    (Shape::Stays, "MSETNX k@+1;UNLINK k@"),
    (Shape::Stays, "MULTI;GET k#;EXEC"),
    (Shape::Stays, "WATCH other;MULTI;INCR k#;DEL k#;EXEC"),
    (Shape::Stays, "CONFIG SET notify-keyspace-events KEA;MSET k@+1;DEL k@"),
    (Shape::Stays, "SADD s m@;SUNIONSTORE copy s;SORT s ALPHA;SRANDMEMBER s %;DUMP s;DEL s copy"),
    (Shape::Stays, "EVAL for\t_,key\tin\tipairs(KEYS)\tdo\tredis.call('incr',key)\tend % k@;DEL k@"),
    (Shape::Stays, "EVAL for\ti=0,%\tdo\tredis.call('incr','k'..i)\tend 0;FLUSHALL"),
    (Shape::Stays, "EVAL local\tall={}\tfor\ti=1,%0\tdo\tall[i]='s'..i\tend 0"),
    (Shape::Stays, "CONFIG SET slowlog-max-len % slowlog-log-slower-than 0;GET k#;SLOWLOG RESET"),
    (Shape::Crowd, "SET k# 1;DEL k#"),
    (Shape::Crowd, "SUBSCRIBE shared"),
    (Shape::Crowd, "CLIENT TRACKING ON REDIRECT 1;GET shared"),
    (Shape::Crowd, "CLIENT TRACKING ON BCAST PREFIX+p@:"),
    (Shape::BlockedCrowd, "BLPOP k@ 0"),
    (Shape::BlockedCrowd, "XREAD BLOCK 100000 STREAMS shared $"),
    (Shape::BlockedCrowd, "BLMOVE from to LEFT LEFT 0"),
    (Shape::BlockedCrowd, "WAIT 1 0"),
];

/// Returns the encoded commands of a burst for some entries.
fn expand(burst: &str, entries: Range<usize>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in burst.replace('%', &entries.len().to_string()).split(';') {
        let repeats = if line.contains('#') { entries.clone() } else { 0..1 };
        for entry in repeats {
            let mut args = Vec::new();
            for word in line.replace('#', &entry.to_string()).split(' ') {
                for entry in if word.contains('@') { entries.clone() } else { 0..1 } {
                    args.extend(word.replace('@', &entry.to_string()).split('+').map(|arg| arg.replace('\t', " ")));
                }
            }
            bytes.extend(encode(&args));
        }
    }
    bytes
}

/// Sends commands, and reads their replies, none of which may be an error.
fn run(conn: &mut Conn, commands: &[u8]) {
    let end = Reply::Bulk(b"end".to_vec());
    let end_for_subscribers = Reply::Array(vec![Reply::Bulk(b"pong".to_vec()), end.clone()]);
    let mut writer = conn.writer();
    std::thread::scope(|scope| {
        scope.spawn(move || writer.write_all(&[commands, b"PING end\r\n"].concat()).unwrap());
        let replies = std::iter::repeat_with(|| conn.read().unwrap());
        let error =
            replies.take_while(|reply| *reply != end && *reply != end_for_subscribers).filter(Reply::is_error).last();
        assert_eq!(error, None);
    });
}

/// Makes a burst and ends its cause. Returns the client that stays, if any.
fn make_burst(server: &Server, (shape, burst): (Shape, &str), entries: usize, clients: usize) -> Option<Conn> {
    let clients = if let Shape::Stays | Shape::Leaves = shape { 1 } else { clients };
    let each = entries / clients;
    let mut conns: Vec<Conn> = (0..clients).map(|_| server.conn()).collect();
    for (number, conn) in conns.iter_mut().enumerate() {
        let commands = expand(burst, number * each..(number + 1) * each);
        if let Shape::BlockedCrowd = shape { conn.send_raw(&commands).unwrap() } else { run(conn, &commands) }
    }
    if let Shape::BlockedCrowd = shape {
        let mut admin = server.conn();
        wait_until("all clients are blocked", || info_number(&mut admin, "blocked_clients") == clients as u64);
    }
    conns.pop().filter(|_| matches!(shape, Shape::Stays))
}

/// Returns what the node still holds after a burst, if that is too much.
fn leftover_of(shards: usize, (shape, burst): (Shape, &str)) -> Option<String> {
    let server = Server::basalt(&["--shards", &shards.to_string()]);
    let mut admin = server.conn();
    let burst = burst.replace("REDIRECT 1", &format!("REDIRECT {}", admin.cmd("CLIENT ID").int()));
    // Each shard allocates some state when it first serves a client or a command.
    drop(make_burst(&server, (shape, &burst), 20 * shards, 2 * shards));
    let warming: Vec<Conn> = (0..2 * shards).map(|_| server.conn()).collect();
    warming.into_iter().for_each(|mut conn| run(&mut conn, b"PING\r\n"));
    wait_until("the first clients have left", || info_number(&mut admin, "connected_clients") == 1);
    let start_bytes = info_number(&mut admin, "used_memory");
    let start_descriptors = proc::open_files(server.pid()).len();

    let staying = make_burst(&server, (shape, &burst), ENTRIES, sized(3000, 9000));
    let ended = Instant::now();
    loop {
        let bytes = info_number(&mut admin, "used_memory").saturating_sub(start_bytes);
        let descriptors = proc::open_files(server.pid()).len().saturating_sub(start_descriptors + staying.iter().len());
        if bytes <= TOLERATED_BYTES && descriptors == 0 {
            println!("{shards} shards, {:>4} KiB after {:.1?}: {burst}", bytes >> 10, ended.elapsed());
            return None;
        } else if ended.elapsed() > TIMEOUT {
            return Some(format!("{} KiB and {descriptors} descriptors stay after {burst}", bytes >> 10));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn check_all_bursts(shards: usize) {
    raise_open_files(20_000);
    let leftovers: Vec<String> = BURSTS.iter().filter_map(|burst| leftover_of(shards, *burst)).collect();
    assert!(leftovers.is_empty(), "{leftovers:#?}");
}

#[test]
fn every_burst_ends_on_one_shard() {
    check_all_bursts(1);
}

#[test]
fn every_burst_ends_on_four_shards() {
    check_all_bursts(4);
}

#[test]
fn every_burst_ends_on_sixteen_shards() {
    check_all_bursts(16);
}

#[test]
fn a_channel_takes_little_more_than_on_redis_however_many_shards_there_are() {
    // Redis 8.8 takes 187 bytes per channel.
    const MAX_BYTES: u64 = 120_000 * 187 * 3 / 2;
    for shards in ["4", "16"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut admin = server.conn();
        let mut gateways: Vec<Conn> = (0..10).map(|_| server.conn()).collect();
        let start_bytes = info_number(&mut admin, "used_memory");
        for (number, gateway) in gateways.iter_mut().enumerate() {
            run(gateway, &expand("SUBSCRIBE user:#", number * 12_000..(number + 1) * 12_000));
        }
        assert_eq!(info_number(&mut admin, "pubsub_channels"), 120_000);
        wait_until("the channels fit", || info_number(&mut admin, "used_memory") - start_bytes <= MAX_BYTES);
    }
}

#[test]
fn the_logged_form_of_a_long_write_is_no_data() {
    let server = Server::basalt(&["--shards", "1", "--appendonly", "yes"]);
    let mut conn = server.conn();
    let mut data_bytes_after = |command: &[&str]| {
        conn.argv(command);
        info_number(&mut conn, "used_memory") - info_number(&mut conn, "mem_not_counted_for_evict")
    };
    let start_bytes = data_bytes_after(&["PING"]);
    data_bytes_after(&["SET", "long", &"v".repeat(8 << 20), "EX", "1000"]);
    wait_until("only the value and the backlog are left", || data_bytes_after(&["PING"]) < start_bytes + (12 << 20));
}

#[test]
fn a_rewritten_log_returns_its_disk_space() {
    let server = Server::basalt(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut conn = server.conn();
    (0..20).for_each(|_| _ = conn.ok("INCR count"));
    conn.ok("BGREWRITEAOF");
    let first_part = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    wait_until("the first part is deleted", || !first_part.exists());
    let is_deleted_part = |file: &String| file.contains("appendonly.aof") && file.ends_with("(deleted)");
    wait_until("no deleted part is open", || !proc::open_files(server.pid()).iter().any(is_deleted_part));
}

#[test]
fn writes_of_keys_that_are_no_longer_tracked_need_no_locks() {
    let server = Server::basalt(&["--shards", "4"]);
    let (mut reader, mut writer) = (server.conn(), server.conn());
    run(&mut reader, &expand("CLIENT TRACKING ON;EXISTS k@", 0..200));
    let mut lockings_of_writes = || {
        let count = |conn: &mut Conn| (0..4).map(|shard| shard_number(conn, shard, "bundles_diverted")).sum::<u64>();
        let before = count(&mut writer);
        run(&mut writer, &expand("SET k# 1", 0..200));
        count(&mut writer) - before
    };
    assert!(lockings_of_writes() > 0);
    wait_until("the filter has forgotten the keys", || lockings_of_writes() == 0);
}
