//! Runs the external load generators and parses their reports.

use crate::Error;
use crate::peers::{Cpus, pin, program};
use crate::rounds::{self, Round};
use std::path::PathBuf;
use std::process::{Command, Stdio};

pub(crate) const KEYS: u64 = 100_000;
pub(crate) const VALUE_BYTES: usize = 64;
/// Keys per MGET or MSET in the multi-key mix.
pub(crate) const KEYS_PER_COMMAND: usize = 10;

pub(crate) enum Generator {
    Memtier(PathBuf),
    RedisBenchmark(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mix {
    /// SET and GET, 1 to 10.
    SetGet,
    /// MSET and MGET of ten keys, 1 to 10.
    Multi,
    /// A load from the built-in generator.
    Round(Round),
}

pub(crate) enum Amount {
    Requests(u64),
    Seconds(u64),
}

pub(crate) struct Job {
    pub port: u16,
    pub clients: u64,
    pub pipeline: u64,
    pub mix: Mix,
    pub amount: Amount,
    /// The number of cluster nodes, for a load in cluster mode.
    pub nodes: Option<usize>,
    pub cpus: Cpus,
}

/// The result of one run. Latencies are in milliseconds, or NaN if the generator does not report them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub requests: f64,
    pub per_second: f64,
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
}

impl Generator {
    pub(crate) fn find() -> Result<Generator, Error> {
        if let Some(path) = program("MEMTIER", "memtier_benchmark") {
            return Ok(Generator::Memtier(path));
        }
        match program("REDIS_BENCHMARK", "redis-benchmark") {
            Some(path) => {
                println!("no memtier_benchmark: redis-benchmark sends GETs only, and reports no p99.9");
                Ok(Generator::RedisBenchmark(path))
            }
            None => Err("neither memtier_benchmark nor redis-benchmark is on PATH (or named by MEMTIER)".into()),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Generator::Memtier(_) => "memtier_benchmark",
            Generator::RedisBenchmark(_) => "redis-benchmark",
        }
    }

    /// Returns the key that the generator requests for `number`.
    pub(crate) fn key(&self, mix: Mix, number: u64) -> String {
        match (self, mix) {
            (_, Mix::Round(round)) => round.key(number),
            (Generator::Memtier(_), _) => format!("memtier-{}", number + 1),
            (Generator::RedisBenchmark(_), _) => format!("key:{number:012}"),
        }
    }

    pub(crate) fn can_do(&self, job_nodes: Option<usize>) -> bool {
        matches!(self, Generator::Memtier(_)) || job_nodes.is_none()
    }

    pub(crate) fn run(&self, job: &Job) -> Result<Load, Error> {
        if let Mix::Round(round) = job.mix {
            return rounds::run(round, job);
        }
        let mut command = match self {
            Generator::Memtier(path) => memtier(path, job),
            Generator::RedisBenchmark(path) => redis_benchmark(path, job),
        };
        pin(&mut command, job.cpus);
        let out = command.stdin(Stdio::null()).output().map_err(|e| format!("{}: {e}", self.name()))?;
        let (output, errors) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
        let load = match self {
            Generator::Memtier(_) => read_memtier(&output, &errors),
            Generator::RedisBenchmark(_) => read_redis_benchmark(&output, planned(job) as f64),
        };
        match load {
            Some(load) if out.status.success() => Ok(load),
            _ => Err(format!("{} failed ({}):\n{output}\n{errors}", self.name(), out.status).into()),
        }
    }
}

fn memtier(path: &PathBuf, job: &Job) -> Command {
    let mut command = Command::new(path);
    // In cluster mode each client holds a connection to every node.
    let clients = (job.clients / job.nodes.unwrap_or(1) as u64).max(1);
    command.args(["-s", "127.0.0.1", "-p", &job.port.to_string(), "-t", "1", "-c", &clients.to_string()]);
    command.args(["-d", &VALUE_BYTES.to_string(), "--key-minimum", "1", "--key-maximum", &KEYS.to_string()]);
    command.args(["--pipeline", &job.pipeline.to_string(), "--hide-histogram", "--print-percentiles", "50,99,99.9"]);
    // Without this option, all clients request the same keys in lockstep.
    command.arg("--distinct-client-seed");
    match job.mix {
        Mix::SetGet => {
            command.args(["--ratio", "1:10"]);
        }
        Mix::Multi => {
            let set = format!("MSET{}", " __key__ __data__".repeat(KEYS_PER_COMMAND));
            let get = format!("MGET{}", " __key__".repeat(KEYS_PER_COMMAND));
            command.args(["--command", &set, "--command-ratio", "1", "--command-key-pattern", "R"]);
            command.args(["--command", &get, "--command-ratio", "10", "--command-key-pattern", "R"]);
        }
        Mix::Round(_) => unreachable!("handled by the built-in generator"),
    }
    match job.amount {
        Amount::Requests(total) => command.args(["-n", &(total / clients).max(1).to_string()]),
        Amount::Seconds(seconds) => command.args(["--test-time", &seconds.to_string()]),
    };
    if job.nodes.is_some() {
        command.arg("--cluster-mode");
    }
    command
}

/// Parses memtier's output. The request count and rate come from the last progress line, which is correct for every
/// kind of command. Latencies come from the table.
fn read_memtier(output: &str, progress: &str) -> Option<Load> {
    let last = progress.rsplit(['\r', '\n']).find(|line| line.contains(" ops/sec"))?;
    let requests = last.split(" ops,").next()?.rsplit(' ').find(|w| !w.is_empty())?.parse().ok()?;
    let per_second = last.split("(avg:").nth(1)?.split(')').next()?.trim().parse().ok()?;
    let head = output.lines().find(|line| line.starts_with("Type "))?;
    // Column titles can have two words ("p99 Latency") and are separated by at least two spaces.
    let columns: Vec<&str> = head.split("  ").map(str::trim).filter(|title| !title.is_empty()).collect();
    let totals: Vec<&str> = output.lines().find(|line| line.starts_with("Totals"))?.split_whitespace().collect();
    let column = |title: &str| {
        let at = columns.iter().position(|&c| c == title)?;
        totals.get(at)?.parse::<f64>().ok()
    };
    Some(Load {
        requests,
        per_second,
        p50: column("p50 Latency")?,
        p99: column("p99 Latency")?,
        p999: column("p99.9 Latency")?,
    })
}

/// Builds the redis-benchmark command. The tool has no ratio or time limit, so it sends only GETs of random keys, and
/// `Amount::Seconds` becomes 100 000 requests per second.
fn redis_benchmark(path: &PathBuf, job: &Job) -> Command {
    let mut command = Command::new(path);
    command.args(["-h", "127.0.0.1", "-p", &job.port.to_string(), "-c", &job.clients.to_string()]);
    command.args(["-P", &job.pipeline.to_string(), "-r", &KEYS.to_string(), "-d", &VALUE_BYTES.to_string()]);
    command.args(["-n", &planned(job).to_string(), "--csv"]);
    match job.mix {
        Mix::SetGet => command.args(["-t", "get"]),
        Mix::Multi => command.arg("MGET").args(["key:__rand_int__"; KEYS_PER_COMMAND]),
        Mix::Round(_) => unreachable!("handled by the built-in generator"),
    };
    command
}

fn planned(job: &Job) -> u64 {
    match job.amount {
        Amount::Requests(total) => total,
        Amount::Seconds(seconds) => seconds * 100_000,
    }
}

/// Parses redis-benchmark's CSV output for a run of `requests` requests.
pub(crate) fn read_redis_benchmark(output: &str, requests: f64) -> Option<Load> {
    let fields: Vec<f64> = output
        .lines()
        .filter(|line| !line.starts_with("\"test\""))
        .find_map(|line| line.split("\",\"").skip(1).map(|n| n.trim_matches('"').parse().ok()).collect())?;
    // rate, then latencies: average, minimum, p50, p95, p99, maximum.
    let &[per_second, _, _, p50, _, p99, ..] = fields.as_slice() else { return None };
    Some(Load { requests, per_second, p50, p99, p999: f64::NAN })
}
