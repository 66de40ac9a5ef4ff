//! Compares the data types with Redis's: CPU time per request on large values, and bytes per element.
//!
//! Requests come from `redis-benchmark` (or REDIS_BENCHMARK), which picks a random element for each. The setup is 1
//! shard, 50 connections and pipeline 16, with the server and the generator on separate CPUs.

use crate::conn::{Conn, encode_into};
use crate::load::read_redis_benchmark;
use crate::peers::{Cpus, Kind, Peer, Running, Setup, pin, program, used_memory};
use crate::stats::{Table, format_number, median};
use crate::{Error, Options, proc};
use std::process::{Command, Stdio};

/// Number of elements in a large value.
const ELEMENTS: u64 = 1_000_000;
const REQUESTS: u64 = 1_000_000;
const PIPELINE: u64 = 16;
const ONE_SHARD: Setup = Setup { shards: 1, cpus: Cpus::Only(0), core_endpoints: false };

/// A command to measure, and the command that fills the server first.
struct Request {
    name: &'static str,
    /// The fill command, in which `N` stands for the element's number. Empty if nothing is filled.
    fill: &'static str,
    /// The measured command. `__rand_int__` is replaced with a random number in each request.
    command: &'static str,
    /// Divisor for the number of requests, for slow commands.
    part: u64,
    /// A Lua script, whose digest replaces `SHA` in the command.
    script: Option<&'static str>,
}

const fn request(name: &'static str, fill: &'static str, command: &'static str) -> Request {
    Request { name, fill, command, part: 1, script: None }
}

const fn script(name: &'static str, source: &'static str, command: &'static str, part: u64) -> Request {
    Request { name, fill: "", command, part, script: Some(source) }
}

const LOCK_RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const TOKEN_BUCKET: &str = "local capacity, rate, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
    local state = redis.call('HMGET', KEYS[1], 'tokens', 'time')
    local elapsed = math.max(0, now - (tonumber(state[2]) or now))
    local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + elapsed * rate)
    local allowed = tokens >= 1 and 1 or 0
    redis.call('HSET', KEYS[1], 'tokens', tokens - allowed, 'time', now)
    redis.call('EXPIRE', KEYS[1], 600)
    return allowed";
const CALL_LOOP: &str = "for _ = 1, 1000 do redis.call('INCR', KEYS[1]) end";
const JSON_ROUND_TRIP: &str = r#"return cjson.encode(cjson.decode([[{"id":12345,"name":"Ada Lovelace",
    "email":"ada@example.com","active":true,"score":98.5,"tags":["a","b","c"],"visits":[1,2,3,4,5,6,7,8],
    "address":{"city":"London","zip":"N1 9GU","geo":[51.5074,-0.1278]}}]]))"#;

const SET: &str = "SADD big member:N";
const HASH: &str = "HSET big field:N value:N";
const ZSET: &str = "ZADD big N member:N";
const LIST: &str = "RPUSH big element:N";
const STREAM: &str = "XADD big N-1 field value:N";
/// Spreads points over one square degree. The coordinates are a six-digit number and the same digits reversed.
const GEO: &str = "GEOADD big 0.REVERSED 50.SIX member:N";

const REQUESTS_OF_TYPES: &[Request] = &[
    request("HSET", HASH, "HSET big field:__rand_int__ value:__rand_int__"),
    request("HGET", HASH, "HGET big field:__rand_int__"),
    request("HSET small", "HSET key:N a 1 b 2 c 3 d 4 e 5", "HSET key:__rand_int__ c __rand_int__"),
    request("LPUSH", "", "LPUSH big element:__rand_int__"),
    request("LPOP", LIST, "LPOP big"),
    Request { part: 10, ..request("LRANGE 100", LIST, "LRANGE big 0 99") },
    request("SADD", SET, "SADD big member:__rand_int__"),
    request("SISMEMBER", SET, "SISMEMBER big member:__rand_int__"),
    request("ZADD", ZSET, "ZADD big __rand_int__ member:__rand_int__"),
    request("ZRANGE 10", ZSET, "ZRANGE big 500000 500009"),
    request("ZRANK", ZSET, "ZRANK big member:__rand_int__"),
    request("XADD", "", "XADD big * field value:__rand_int__"),
    Request { part: 2, ..request("XRANGE 10", STREAM, "XRANGE big __rand_int__ + COUNT 10") },
    request("PFADD", "PFADD big element:N", "PFADD big element:__rand_int__"),
    Request { part: 10, ..request("GEOSEARCH", GEO, "GEOSEARCH big FROMLONLAT 0.5 50.5 BYRADIUS 1 km COUNT 10 ASC") },
    Request {
        fill: "SET key:N token",
        ..script("EVAL release", LOCK_RELEASE, "EVALSHA SHA 1 key:__rand_int__ token", 4)
    },
    script("EVAL bucket", TOKEN_BUCKET, "EVALSHA SHA 1 key:__rand_int__ 100 10 __rand_int__", 5),
    script("EVAL loop", CALL_LOOP, "EVALSHA SHA 1 key:__rand_int__", 250),
    script("EVAL cjson", JSON_ROUND_TRIP, "EVALSHA SHA 0", 5),
];

/// The values whose memory is measured: one value with many elements, or many small values.
const VALUES: &[(&str, &str)] = &[
    ("sorted set", ZSET),
    ("set", SET),
    ("hash", HASH),
    (
        "small hashes of 5 fields",
        "HSET key:N field:1 value:N field:2 value:N field:3 value:N field:4 value:N field:5 value:N",
    ),
    ("list", LIST),
    ("stream", STREAM),
];

/// Sends a command for each number up to `count`.
pub(crate) fn fill(conn: &mut Conn, command: &str, count: u64) -> Result<(), Error> {
    const BATCH: u64 = 200;
    let words: Vec<&str> = command.split(' ').collect();
    for first in (1..=count).step_by(BATCH as usize) {
        let last = (count + 1).min(first + BATCH);
        let mut bytes = Vec::new();
        for n in first..last {
            // Names have twelve digits, as redis-benchmark writes them. Plain numbers must not have leading zeros.
            let (number, name, six) = (n.to_string(), format!("{n:012}"), format!("{:06}", n % 1_000_000));
            let reversed: String = six.chars().rev().collect();
            let word = |word: &&str| match *word {
                "N" => number.clone(),
                "N-1" => format!("{n}-1"),
                word => word.replace("REVERSED", &reversed).replace("SIX", &six).replace('N', &name),
            };
            encode_into(&mut bytes, &words.iter().map(word).collect::<Vec<_>>());
        }
        conn.send_raw(&bytes)?;
        for _ in first..last {
            let reply = conn.read()?;
            if reply.is_error() {
                return Err(format!("{command}: {reply:?}").into());
            }
        }
    }
    Ok(())
}

fn start(peer: &Peer, setup: &Setup, command: &str, count: u64) -> Result<(Running, Conn), Error> {
    let running = peer.start(setup)?;
    let mut conn = running.conn()?;
    if !command.is_empty() {
        fill(&mut conn, command, count)?;
    }
    Ok((running, conn))
}

/// Returns the CPU microseconds per request, and the requests per second.
fn measure(peer: &Peer, request: &Request, elements: u64, requests: u64) -> Result<(f64, f64), Error> {
    let path = program("REDIS_BENCHMARK", "redis-benchmark").ok_or("redis-benchmark is not on PATH")?;
    let (running, mut conn) = start(peer, &ONE_SHARD, request.fill, elements)?;
    let line = match request.script {
        Some(source) => {
            request.command.replace(" SHA ", &format!(" {} ", conn.argv(&["SCRIPT", "LOAD", source]).text()))
        }
        None => request.command.to_owned(),
    };
    let requests = (requests / request.part).next_multiple_of(PIPELINE);
    let mut command = Command::new(path);
    command.args(["-h", "127.0.0.1", "-p", &running.port.to_string(), "-c", "50", "-P", &PIPELINE.to_string()]);
    command.args(["-r", &elements.to_string(), "-n", &requests.to_string(), "--csv"]);
    command.args(line.split(' '));
    pin(&mut command, Cpus::Only(1));
    let before = proc::cpu(running.pid());
    let out = command.stdin(Stdio::null()).output()?;
    let cpu = proc::cpu(running.pid()).since(before).total;
    let said = String::from_utf8_lossy(&out.stdout);
    let load = read_redis_benchmark(&said, requests as f64).ok_or_else(|| format!("{}: {said}", request.command))?;
    Ok((cpu.as_secs_f64() * 1e6 / requests as f64, load.per_second))
}

/// Runs the `--types` benchmark.
pub(crate) fn run(options: &Options, peers: &[Peer]) -> Result<(), Error> {
    let part = if options.quick { 20 } else { 1 };
    let (elements, requests) = (options.keys.unwrap_or(ELEMENTS / part), options.requests.unwrap_or(REQUESTS / part));
    let peers: Vec<&Peer> = peers.iter().filter(|peer| peer.kind != Kind::Pogocache).collect();
    let wanted = |request: &&Request| {
        options.only.is_empty() || options.only.iter().any(|name| request.name.eq_ignore_ascii_case(name))
    };
    let chosen: Vec<&Request> = REQUESTS_OF_TYPES.iter().filter(wanted).collect();
    println!("{} rounds, values of {elements} elements, pipeline {PIPELINE}\n", options.rounds);
    let mut table = Table::new(&["request", "server", "ops/s", "CPU µs/req", "of redis"]);
    for request in chosen {
        let mut samples: Vec<Vec<(f64, f64)>> = peers.iter().map(|_| Vec::new()).collect();
        for _ in 0..options.rounds {
            for (peer, samples) in peers.iter().zip(&mut samples) {
                samples.push(measure(peer, request, elements, requests)?);
            }
        }
        let cpu = |samples: &[(f64, f64)]| median(&samples.iter().map(|(cpu, _)| *cpu).collect::<Vec<_>>());
        let redis = peers.iter().position(|peer| peer.name == "redis").map_or(f64::NAN, |at| cpu(&samples[at]));
        for (peer, samples) in peers.iter().zip(&samples) {
            let rate = median(&samples.iter().map(|(_, rate)| *rate).collect::<Vec<_>>());
            let cpu = cpu(samples);
            let cells = [
                request.name.to_owned(),
                peer.name.to_owned(),
                format_number(rate, 0),
                format_number(cpu, 2),
                format_number(cpu / redis, 2),
            ];
            table.row(cells.to_vec());
        }
    }
    table.print(2);
    Ok(())
}

/// Runs the `--type-memory` benchmark.
pub(crate) fn run_memory(options: &Options, peers: &[Peer]) -> Result<(), Error> {
    let count = options.keys.unwrap_or(if options.quick { ELEMENTS / 20 } else { ELEMENTS });
    let peers: Vec<&Peer> = peers.iter().filter(|peer| peer.kind != Kind::Pogocache).collect();
    println!("{count} elements, by used_memory\n");
    let mut table = Table::new(&["value", "server", "bytes/element", "of redis"]);
    for (name, command) in VALUES {
        let mut figures = Vec::new();
        for peer in &peers {
            let setup = Setup { cpus: Cpus::Any, ..ONE_SHARD };
            let (_running, mut conn) = start(peer, &setup, "", 0)?;
            let before = used_memory(&mut conn);
            fill(&mut conn, command, count)?;
            let after = used_memory(&mut conn);
            let bytes = before.zip(after).map_or(f64::NAN, |(before, after)| after.saturating_sub(before) as f64);
            figures.push(bytes / count as f64);
        }
        let redis = peers.iter().position(|peer| peer.name == "redis").map_or(f64::NAN, |at| figures[at]);
        for (peer, figure) in peers.iter().zip(&figures) {
            table.row(vec![
                (*name).to_owned(),
                peer.name.to_owned(),
                format_number(*figure, 1),
                format_number(figure / redis, 2),
            ]);
        }
    }
    table.print(2);
    Ok(())
}
