//! Compares replication with redis-server's: `cargo bench --bench replication -- [options]`.
//!
//! Method
//! - Groups take turns within each round, and each result is the median over all rounds.
//! - All primaries are filled before the first round and keep running. Replicas start empty. Every node uses
//!   `repl-diskless-sync yes` without a delay, and the load mode given by `--load`.
//! - A sync is timed from the reply to REPLICAOF until the replica reports `master_link_status:up`.
//! - A primary's memory is its resident set. For redis-server, the copy-on-write size that it reports is added.
//! - In steady state the primary has one CPU, the replica has the others, and the load generator is unpinned. With few
//!   CPUs the three compete, so a replica's apparent cost is the CPU time that it takes from the generator.
//!   `--primary-share` makes the primary the bottleneck, as it is when each has its own CPU.
//!
//! Basalt is cargo's build, or BASALT_TEST_SERVER. The peer is `redis-server`, or REDIS_SERVER, which may name a
//! valkey-server.

mod cluster;
mod failover;
mod load;
mod places;
mod steady;
mod sync;

// Shared code: node start-up, the raw client and the /proc reader from the tests, and statistics from `compare`.
#[path = "../../tests/cluster/support.rs"]
#[allow(dead_code)] // only partly used
mod cluster_support;
#[path = "../../tests/common/mod.rs"]
mod common;
#[path = "../compare/stats.rs"]
#[allow(dead_code)] // only partly used
mod stats;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use common::Kind;
use std::process::ExitCode;

pub type Error = Box<dyn std::error::Error>;

pub const VALUE_BYTES: usize = 64;

/// The command-line options.
pub struct Options {
    pub rounds: usize,
    pub keys: u64,
    pub clients: usize,
    pub requests: u64,
    pub shards: usize,
    pub load: String,
    pub without_redis: bool,
    /// The primary's CPU limit, in percent of one CPU.
    pub primary_share: Option<u64>,
}

fn command() -> Command {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let number = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("N").value_parser(value_parser!(u64).range(1..)).help(help)
    };
    Command::new("replication")
        .about("Measures replication of Basalt and redis-server")
        .arg(number("rounds", "Number of rounds; results are medians (default 5)"))
        .arg(number("keys", "Keys of a full sync (default 1000000)"))
        .arg(number("clients", "Connections that write during a sync (default 50)"))
        .arg(number("requests", "Writes of a run in steady state (default 3000000)"))
        .arg(number("shards", "Basalt's shards in a sync (default: one per CPU)"))
        .arg(
            Arg::new("load")
                .long("load")
                .value_name("HOW")
                .default_value("on-empty-db")
                .help("repl-diskless-load of all replicas"),
        )
        .arg(flag("quick", "One round of small sizes: to see that everything works"))
        .arg(flag("sync", "Only: full syncs, at rest and with clients that write"))
        .arg(flag("steady", "Only: a write load with and without a replica"))
        .arg(
            number("primary-share", "Limit the primary's serving thread to N percent of a CPU in steady state")
                .value_parser(value_parser!(u64).range(1..=90)),
        )
        .arg(flag("without-redis", "Leave redis-server out of the steady state: to compare two builds"))
        .arg(flag("failover", "Only: from the kill of a primary to the first write, under Sentinel"))
        .arg(flag("cluster", "Only: failover and resharding in a cluster"))
        // cargo bench passes this to every benchmark.
        .arg(Arg::new("bench").long("bench").action(ArgAction::SetTrue).hide(true))
}

impl Options {
    fn of(matches: &ArgMatches) -> Options {
        let quick = matches.get_flag("quick");
        let number = |name: &str, full: u64, small: u64| {
            matches.get_one::<u64>(name).copied().unwrap_or(if quick { small } else { full })
        };
        let processors = std::thread::available_parallelism().map_or(1, |n| n.get()) as u64;
        Options {
            rounds: number("rounds", 5, 1) as usize,
            keys: number("keys", 1_000_000, 50_000),
            clients: number("clients", 50, 50) as usize,
            requests: number("requests", 3_000_000, 200_000),
            shards: number("shards", processors, processors) as usize,
            without_redis: matches.get_flag("without-redis"),
            primary_share: matches.get_one::<u64>("primary-share").copied(),
            load: matches.get_one::<String>("load").cloned().unwrap_or_default(),
        }
    }
}

fn name(kind: Kind) -> String {
    match kind {
        Kind::Basalt(shards) => format!("basalt, {shards} shards"),
        Kind::Redis | Kind::Redis8 => "redis-server".to_owned(),
        Kind::Valkey => "valkey-server".to_owned(),
    }
}

fn run(matches: &ArgMatches) -> Result<(), Error> {
    let options = Options::of(matches);
    println!("{}", stats::machine());
    let only: Vec<&str> =
        ["sync", "steady", "failover", "cluster"].into_iter().filter(|name| matches.get_flag(name)).collect();
    let wanted = |name: &str| only.is_empty() || only.contains(&name);
    if wanted("sync") {
        sync::run(&options)?;
    }
    if wanted("steady") {
        steady::run(&options)?;
    }
    if wanted("cluster") {
        cluster::run(&options)?;
    }
    if wanted("failover") {
        failover::run(&options)?;
    }
    Ok(())
}

fn main() -> ExitCode {
    let matches = command().get_matches();
    if !matches.get_flag("bench") {
        // `cargo test --all-targets` runs benchmarks too, and must not take minutes for it.
        println!("replication: nothing to do without --bench, which `cargo bench --bench replication` passes");
        return ExitCode::SUCCESS;
    }
    match run(&matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("replication: {e}");
            ExitCode::FAILURE
        }
    }
}
