//! The write load: one thread with many connections, each with one pre-generated pipeline of SETs in flight. Every
//! reply is `+OK`, so replies are counted by length.

use crate::common::conn::{Conn, encode_into, wait_readable};
use crate::common::{Rng, proc};
use crate::stats::percentile;
use crate::{Error, VALUE_BYTES};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const OK_BYTES: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A key of 20 bytes.
pub(crate) fn key(number: u64) -> String {
    format!("key:{number:016}")
}

/// Sets all keys through one connection.
pub(crate) fn fill(port: u16, keys: u64) -> Result<(), Error> {
    const BATCH: u64 = 500;
    let mut conn = Conn::try_open(&format!("127.0.0.1:{port}"))?;
    let value = [b'v'; VALUE_BYTES];
    let mut bytes = Vec::new();
    for first in (0..keys).step_by(BATCH as usize) {
        let last = keys.min(first + BATCH);
        bytes.clear();
        (first..last).for_each(|i| encode_into(&mut bytes, &[b"SET", key(i).as_bytes(), &value]));
        conn.send_raw(&bytes)?;
        for _ in first..last {
            let reply = conn.read()?;
            if reply.is_error() {
                return Err(format!("SET: {reply:?}").into());
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(crate) struct Writers {
    pub port: u16,
    pub clients: usize,
    pub pipeline: usize,
    pub keys: u64,
    pub value_bytes: usize,
    /// Number of pre-generated pipelines. Each connection cycles through them from its own offset.
    pub pipelines: usize,
}

/// The condition on which the writers stop.
pub(crate) enum Until<'a> {
    Sent(u64),
    Flag(&'a AtomicBool),
}

/// The result of a run, with the completion time and latency (ns) of each pipeline.
pub(crate) struct Writes {
    pub requests: u64,
    pub took: Duration,
    pub answered: Vec<(Instant, u64)>,
}

pub(crate) struct Latency {
    pub p99_ms: f64,
    pub worst_ms: f64,
    pub count: usize,
}

impl Writes {
    /// Returns the latencies of the pipelines that completed between `from` and `to`.
    pub(crate) fn latency(&self, from: Instant, to: Instant) -> Latency {
        let within = self.answered.iter().filter(|(at, _)| *at >= from && *at <= to);
        let mut all: Vec<u64> = within.map(|(_, nanoseconds)| *nanoseconds).collect();
        all.sort_unstable();
        Latency {
            p99_ms: percentile(&all, 0.99) as f64 / 1e6,
            worst_ms: all.last().copied().unwrap_or(0) as f64 / 1e6,
            count: all.len(),
        }
    }
}

struct Client {
    conn: Conn,
    at: usize,
    sent: Instant,
    missing: usize,
}

impl Writers {
    pub(crate) fn new(port: u16, clients: usize, pipeline: usize, keys: u64) -> Writers {
        Writers { port, clients, pipeline, keys, value_bytes: VALUE_BYTES, pipelines: 2048 }
    }

    fn pipelines(&self) -> Vec<Vec<u8>> {
        let mut random = Rng::new(1);
        let value = vec![b'w'; self.value_bytes];
        let one = |random: &mut Rng| {
            let mut bytes = Vec::new();
            for _ in 0..self.pipeline {
                let key = key(random.next() % self.keys);
                encode_into(&mut bytes, &[b"SET", key.as_bytes(), &value]);
            }
            bytes
        };
        (0..self.pipelines).map(|_| one(&mut random)).collect()
    }

    pub(crate) fn run(&self, until: &Until) -> Result<Writes, Error> {
        let pipelines = self.pipelines();
        let start = Instant::now();
        let mut clients = Vec::new();
        for i in 0..self.clients {
            let conn = Conn::try_open(&format!("127.0.0.1:{}", self.port))?;
            clients.push(Client { conn, at: i * self.pipelines / self.clients, sent: start, missing: 0 });
        }
        let (mut sent, mut answered) = (0, Vec::new());
        let fds: Vec<_> = clients.iter().map(|client| client.conn.fd()).collect();
        loop {
            let going = |sent: u64| match until {
                Until::Sent(total) => sent < *total,
                Until::Flag(stop) => !stop.load(Ordering::Relaxed),
            };
            for client in clients.iter_mut().filter(|client| client.missing == 0) {
                if !going(sent) {
                    break;
                }
                client.sent = Instant::now();
                client.conn.send_raw(&pipelines[client.at % self.pipelines])?;
                (client.at, client.missing) = (client.at + 1, self.pipeline * OK_BYTES);
                sent += self.pipeline as u64;
            }
            if clients.iter().all(|client| client.missing == 0) {
                break;
            }
            let ready = wait_readable(&fds, TIMEOUT)?;
            if !ready.contains(&true) {
                return Err(format!("no reply for {TIMEOUT:?}").into());
            }
            for (client, _) in clients.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
                let got = client.conn.skip()?;
                client.missing = client.missing.checked_sub(got).ok_or("a reply that is not OK")?;
                if client.missing == 0 {
                    answered.push((Instant::now(), client.sent.elapsed().as_nanos() as u64));
                }
            }
        }
        Ok(Writes { requests: sent, took: start.elapsed(), answered })
    }
}

/// Peak resident bytes of a process while `run` runs.
pub(crate) fn peak<T>(pid: u32, run: impl FnOnce() -> T) -> (T, u64) {
    let (stop, most) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                most.fetch_max(proc::rss(pid), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let result = run();
        stop.store(true, Ordering::Relaxed);
        (result, most.load(Ordering::Relaxed))
    })
}
