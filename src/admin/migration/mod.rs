//! `basalt check-migration`: says whether Basalt can replace a running Redis or Valkey node, or a whole cluster.
//!
//! Invariants
//! - It sends only commands that read, and neither KEYS nor any that forks.
//! - The verdict is `ready` only if every check has run on every node.
//! - It prints no key, and no value of a directive that may hold a secret.

mod keys;
mod report;
mod server;
mod settings;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command, value_parser};

use super::arguments::{flag, node, parse_and_run};
use super::client::{Client, Info, Options, is_closed, is_final, refusal};
use super::cluster_nodes;
use crate::base::terminal;
use crate::commands::lookup::Commands;
use crate::resp::reply::Reply;
use report::{Findings, Report};

pub(super) const NAME: &str = "check-migration";

fn command() -> Command {
    Command::new(NAME)
        .bin_name("basalt check-migration")
        .about("Checks whether Basalt can replace a Redis or Valkey node, or its whole cluster. It only reads.")
        .override_usage("basalt check-migration [OPTIONS] [URL | HOST[:PORT]]")
        .after_help("Exit status: 0 ready, 1 the node cannot be examined, 3 blocked, 4 a part was not checked")
        .arg(node("The primary, or any node of a cluster"))
        .arg(flag("json", "Print the report as JSON"))
        .arg(
            Arg::new("sample")
                .long("sample")
                .value_name("KEYS")
                .value_parser(value_parser!(u64).range(1..))
                .default_value("200000")
                .help("How many keys to examine"),
        )
}

/// Runs the tool. The exit status is its verdict.
pub(super) fn main(mut args: Vec<OsString>) -> ExitCode {
    // This tool also takes a URL in the place of the node.
    if let Some(at) = super::url::misplaced_at(&args) {
        args.insert(at, "-u".into());
    }
    parse_and_run(command(), args, run)
}

fn run(matches: &ArgMatches) -> ExitCode {
    let mut report = Report::default();
    let sample = matches.get_one::<u64>("sample").copied().unwrap_or_default();
    if let Err(error) = Options::of_node(matches).and_then(|options| examine_all(&options, sample, &mut report)) {
        report.fail(&error);
    }
    // The exit status also holds if the reader of the report has gone.
    _ = match matches.get_flag("json") {
        true => io::stdout().write_all(report.json().as_bytes()),
        false => write!(terminal::stdout(), "{}", report.text()),
    };
    ExitCode::from(report.verdict() as u8)
}

/// A node under examination.
struct Source {
    client: Client,
    info: Info,
    /// Whether a replica needs a password.
    needs_login: bool,
}

impl Source {
    fn open(options: &Options) -> io::Result<Source> {
        let mut client = options.connect()?;
        let info = Info::of(Reply::Bulk(client.fetch("INFO all")?))?;
        if info.get("sentinel_masters").is_some() {
            return Err(refusal("it is a Sentinel: name the primary, and give the Sentinel's file to check-config"));
        } else if info.number("loading") > 0 {
            return Err(refusal("it is still loading its data"));
        }
        let needs_login = matches!(options.connect_anonymously()?.request(&["PING"])?, Reply::Error(_));
        Ok(Source { client, info, needs_login })
    }

    /// Returns the major and the minor version of Redis that the node reports.
    fn version(&self) -> (u32, u32) {
        parse_version(self.info.get("redis_version").unwrap_or_default())
    }

    fn is_primary(&self) -> bool {
        self.info.get("role") != Some("slave")
    }
}

fn parse_version(text: &str) -> (u32, u32) {
    let mut numbers = text.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

fn examine_all(options: &Options, sample: u64, report: &mut Report) -> io::Result<()> {
    let (commands, address) = (Commands::for_node(), options.address());
    let mut first = Source::open(options).map_err(|error| with_address(&address, error))?;
    let mut others = Vec::new();
    let mut primaries = 1;
    if first.info.number("cluster_enabled") > 0 {
        report.is_cluster = true;
        match cluster_nodes::read(&mut first.client) {
            Ok((own, rest)) => {
                primaries = rest.iter().chain([&own]).filter(|entry| entry.owns_slots()).count().max(1);
                others = rest;
            }
            Err(error) => report.on(&address, "cluster").not_checked(error),
        }
    } else if !first.is_primary() {
        let primary = ["master_host", "master_port"].map(|field| first.info.get(field).unwrap_or("?")).join(":");
        report.on(&address, "commands").not_checked(format!("this is a replica: name its primary, {primary}"));
    }
    let sample = sample.div_ceil(primaries as u64);
    examine(&mut first, &address, &commands, sample, report);
    for entry in others {
        let address = entry.address.to_string();
        match Source::open(&options.at(&entry.address)) {
            Ok(mut source) => examine(&mut source, &address, &commands, sample, report),
            Err(error) if is_final(&error) => report.on(&address, "node").not_checked(with_address(&address, error)),
            Err(error) => report.lose(&address, with_address(&address, error)),
        }
    }
    Ok(())
}

fn with_address(address: &str, error: io::Error) -> io::Error {
    if error.to_string().starts_with(address) { error } else { super::client::at(address, error) }
}

type Check<'a> = &'a dyn Fn(&mut Source, &mut Findings<'_>) -> io::Result<()>;

fn examine(source: &mut Source, address: &str, commands: &Commands, sample: u64, report: &mut Report) {
    report.nodes.push((address.to_owned(), server::product(&source.info)));
    let checks: [(&str, Check<'_>); 7] = [
        ("server", &server::check_replication),
        ("commands", &|source, findings| server::check_commands(source, commands, findings)),
        ("modules", &server::check_modules),
        ("functions", &server::check_functions),
        ("configuration", &settings::check_directives),
        ("users", &|source, findings| settings::check_users(source, commands, findings)),
        ("keys", &|source, findings| keys::check(source, sample, findings)),
    ];
    for (topic, check) in checks {
        let mut findings = report.on(address, topic);
        let Err(error) = check(source, &mut findings) else { continue };
        // After an error of the connection, a late reply could pass for that of the next command.
        let is_lost = error.kind() == io::ErrorKind::TimedOut || is_closed(&error);
        findings.not_checked(error);
        if is_lost {
            return report.lose(address, "the connection is lost, so the later checks have not run");
        }
    }
}
