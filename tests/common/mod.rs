//! The shared harness of the black-box suites: servers in temporary directories, a raw RESP client, and polling waits.
//!
//! Rules of the suites
//! - No test sleeps for a fixed time. `wait_until` polls a condition up to a timeout, and names the condition if it
//!   fails.
//! - A server writes only inside its temporary directory, listens on loopback, and is killed when its `Server` is
//!   dropped.
//! - A test that cannot run on this machine calls `skip` before it returns. One that leaves out checks calls
//!   `skip_part`.
//! - `BASALT_TEST_SERVER=/path/to/binary` replaces Basalt in every suite. It may be a `redis-server`, in which case the
//!   few Basalt-only tests report that they are skipped.
//! - `BASALT_TEST_IO_DRIVER=epoll` selects that I/O driver for every Basalt node, unless the test chooses one.
//! - `BASALT_TEST_BALANCE=shuffle` moves slots and connections between shards constantly. By default they do not move.
#![allow(dead_code, unused_imports)] // a general harness, of which the tests use a part

pub(crate) mod bloom;
pub(crate) mod cgroup;
pub(crate) mod command_docs;
pub(crate) mod conn;
pub(crate) mod container;
pub(crate) mod contents;
pub(crate) mod copying_tool;
pub(crate) mod deployment;
pub(crate) mod faketime;
pub(crate) mod json;
pub(crate) mod link;
mod modules;
pub(crate) mod node;
pub(crate) mod proc;
pub(crate) mod scripts;
pub(crate) mod sentinels;
pub(crate) mod server;
mod skip;
pub(crate) mod tls;
pub(crate) mod tool;

pub(crate) use conn::{Conn, Reply};
pub(crate) use link::Link;
pub(crate) use modules::Module;
pub(crate) use node::{Kind, Node};
pub(crate) use sentinels::Sentinels;
pub(crate) use server::{Flavour, Launch, Server, free_port, is_port_free, release_port};
pub(crate) use skip::{skip, skip_part};

use std::time::{Duration, Instant};

/// Default timeout for a condition. It is generous, because only failing tests wait this long.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns whether the server is this crate's build with debug assertions, which alone has the hooks of `base/swarm.rs`.
pub(crate) fn is_test_build() -> bool {
    cfg!(debug_assertions) && std::env::var_os("BASALT_TEST_SERVER").is_none()
}

pub(crate) fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

pub(crate) fn pong() -> Reply {
    Reply::Simple(b"PONG".to_vec())
}

/// Returns a directive's value from CONFIG GET.
#[track_caller]
pub(crate) fn config(conn: &mut Conn, name: &str) -> String {
    conn.cmd(&format!("CONFIG GET {name}")).items().get(1).unwrap_or_else(|| panic!("no directive {name}")).text()
}

/// Polls `condition` until it holds, and panics with `what` after `WAIT_TIMEOUT`.
#[track_caller]
pub(crate) fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_up_to(WAIT_TIMEOUT, what, condition);
}

#[track_caller]
pub(crate) fn wait_up_to(bound: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < bound, "gave up after {bound:?} waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns a test's size: `full` if `BASALT_FULL_SIZE` is set, as in `tests/long.sh`.
pub(crate) fn sized<T>(quick: T, full: T) -> T {
    if std::env::var_os("BASALT_FULL_SIZE").is_some() { full } else { quick }
}

/// Returns the amount of work that a variable asks for.
pub(crate) fn amount(variable: &str, default: usize) -> usize {
    std::env::var(variable)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// A small seeded generator (SplitMix64), so that a failing run can be repeated from its printed seed.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// Returns a generator for one named choice, which does not shift when other choices are added.
    pub(crate) fn named(seed: u64, name: &str) -> Rng {
        Rng(name.bytes().fold(seed, |state, byte| Rng(state).next() ^ u64::from(byte)))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be zero.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    pub(crate) fn between(&mut self, low: i64, high: i64) -> i64 {
        low + self.below((high - low + 1) as usize) as i64
    }

    pub(crate) fn chance(&mut self, one_in: usize) -> bool {
        self.below(one_in) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next() as u8).collect()
    }
}

/// Returns the seed for a randomised test: `BASALT_TEST_SEED`, or else a fixed one. `tests/long.sh` tries new seeds.
pub(crate) fn seed() -> u64 {
    let seed = match std::env::var("BASALT_TEST_SEED") {
        Ok(text) => text.parse().expect("BASALT_TEST_SEED must be a number"),
        Err(_) => {
            // Tests that share a generator would otherwise all try the same cases.
            let thread = std::thread::current();
            let (_suite, test) = thread.name().and_then(|name| name.split_once("::")).unwrap_or_default();
            Rng::named(0, test).next() >> 32
        }
    };
    println!("repeat with BASALT_TEST_SEED={seed}");
    seed
}

/// The hash slot of a key, as the cluster specification defines it.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    let tag = key
        .iter()
        .position(|&b| b == b'{')
        .and_then(|open| {
            let len = key[open + 1..].iter().position(|&b| b == b'}')?;
            (len > 0).then(|| &key[open + 1..open + 1 + len])
        })
        .unwrap_or(key);
    let mut crc: u16 = 0;
    for &byte in tag {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
        }
    }
    crc & 16383
}

/// Returns the shard that owns a key on a node with `shards` shards.
pub(crate) fn shard_of(key: &[u8], shards: usize) -> usize {
    (slot_of(key) as usize * shards) >> 14
}

/// The value of a field of INFO.
pub(crate) fn info_field(conn: &mut Conn, field: &str) -> Option<String> {
    let info = conn.cmd("INFO everything").text();
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':').map(str::to_owned))
}

#[track_caller]
pub(crate) fn info_number(conn: &mut Conn, field: &str) -> u64 {
    let text = info_field(conn, field).unwrap_or_else(|| panic!("INFO has no {field}"));
    text.trim().parse().unwrap_or_else(|_| panic!("INFO {field} is {text:?}"))
}

/// Returns a number from a shard's line in INFO.
pub(crate) fn shard_number(conn: &mut Conn, shard: usize, field: &str) -> u64 {
    let line = info_field(conn, &format!("shard{shard}")).expect("the shard's line").replace(',', " ");
    line_field(&line, field).and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no {field} in {line}"))
}

/// Returns the bytes that count towards `maxmemory`. `used_memory` also has the buffers for INFO's own reply, which vary.
pub(crate) fn data_bytes(conn: &mut Conn) -> u64 {
    let info = conn.cmd("INFO memory").text();
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).expect(name);
    field("used_memory:").saturating_sub(field("mem_not_counted_for_evict:"))
}

/// Waits until eviction has met a limit. The state of the INFO command that checks it takes a few kilobytes more.
#[track_caller]
pub(crate) fn wait_until_data_fits(conn: &mut Conn, limit: u64) {
    wait_until("the data is within the limit", || data_bytes(conn) <= limit + (8 << 10));
}

/// Waits until the SSD tier has written its filled extents. Until then, reads of their cold values bypass the disk.
#[track_caller]
pub(crate) fn wait_for_tier_writes(conn: &mut Conn) {
    wait_until("the tier's writes have finished", || info_number(conn, "tier_pending_writes") == 0);
}

/// One field of one line of CLIENT LIST.
pub(crate) fn line_field<'a>(line: &'a str, field: &str) -> Option<&'a str> {
    line.split_whitespace().find_map(|pair| pair.strip_prefix(field)?.strip_prefix('='))
}

/// Returns the machine's available memory in bytes, for tests that need a lot.
pub(crate) fn available_memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib =
        text.lines().find_map(|l| l.strip_prefix("MemAvailable:")?.trim().strip_suffix("kB")?.trim().parse().ok());
    kib.unwrap_or(0u64) * 1024
}

/// Raises the open-file limit as far as allowed, and returns the resulting limit.
pub(crate) fn raise_open_files(wanted: u64) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls read or write only the struct given.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) != 0 {
            return 1024;
        }
        let mut raised = libc::rlimit { rlim_cur: wanted.max(limit.rlim_cur), rlim_max: wanted.max(limit.rlim_max) };
        if libc::setrlimit(libc::RLIMIT_NOFILE, &raised) == 0 {
            return raised.rlim_cur;
        }
        raised = libc::rlimit { rlim_cur: wanted.min(limit.rlim_max).max(limit.rlim_cur), rlim_max: limit.rlim_max };
        if libc::setrlimit(libc::RLIMIT_NOFILE, &raised) == 0 { raised.rlim_cur } else { limit.rlim_cur }
    }
}

/// Whether a program is on PATH.
pub(crate) fn on_path(program: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(program).is_file()))
}
