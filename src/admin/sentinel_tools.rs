//! `basalt --join` and `basalt --hand-over`: start and stop a Sentinel-managed node whose configuration file cannot
//! store its role.
//!
//! Invariants
//! - No decision is made unless a majority of the Sentinels responds. The highest configuration epoch wins.
//! - A restarted primary does not start while a replica could take over: it may have lost data, and its replicas would
//!   replicate the loss.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::time::Duration;
use std::{env, process};

use clap::{Arg, ArgMatches, Command, value_parser};

use super::client::{Address, Client, NODE_PORT, Options, accepted, entry, items, retry};
use crate::base::{sys, terminal};
use crate::resp::reply::Reply;

const SENTINEL_PORT: u16 = 26379;

pub(crate) fn join_command() -> Command {
    let arguments = Arg::new("arguments").last(true).num_args(0..).value_parser(value_parser!(OsString));
    command("join")
        .about("Starts a node in the role that the Sentinels assign to it.")
        .arg(arguments.help("The node's command line, without replicaof"))
}

pub(crate) fn hand_over_command() -> Command {
    command("hand-over")
        .about("If the node is the primary, asks the Sentinels for a failover and waits until it completes.")
}

fn command(name: &'static str) -> Command {
    let option = |name: &'static str, variable: &str, help: &str| {
        let option = Arg::new(name).long(name).value_name("HOST[:PORT]").help(format!("{help} [env: {variable}]"));
        match env::var(variable) {
            Ok(value) => option.default_value(value),
            Err(_) => option.required(true),
        }
    };
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
    Command::new(name)
        .bin_name(format!("basalt --{name}"))
        .after_help("The login and TLS options apply to the Sentinels. -h, -p, -s and the address in -u do not.")
        .args([
            Arg::new("group").required(true).help("The group's name"),
            option("node", "BASALT_NODE", "The node, exactly as the Sentinels name it"),
            option("sentinels", "BASALT_SENTINELS", "All Sentinels, separated by commas"),
            wait.default_value("60").help("Fail after this time"),
        ])
}

/// Waits for the Sentinels to name the primary, then replaces this process (`exec`) with a node that has the matching
/// role.
pub(crate) fn join(matches: &ArgMatches) -> io::Result<()> {
    // PID 1 in a container receives only the signals for which it has a handler.
    sys::exit_on_signal(libc::SIGTERM);
    let group = Group::of(matches)?;
    let primary = group.retry(|view| {
        if view.primary == group.node && (view.has_successor || view.is_failing_over) {
            return Err(io::Error::other("this node was the primary, and no replica has taken over yet"));
        }
        Ok(view.primary)
    })?;
    let mut node = process::Command::new(env::current_exe()?);
    node.args(matches.get_many::<OsString>("arguments").into_iter().flatten());
    node.args(["--replica-announce-ip", &group.node.host, "--replica-announce-port", &group.node.port.to_string()]);
    if primary != group.node {
        node.args(["--replicaof", &primary.host, &primary.port.to_string()]);
    }
    Err(node.exec())
}

pub(crate) fn hand_over(matches: &ArgMatches) -> io::Result<()> {
    let group = Group::of(matches)?;
    let primary = group.retry(|mut view| {
        if !view.is_failing_over {
            if view.primary != group.node || !view.has_successor {
                return Ok(view.primary);
            }
            group.query(&mut view.sentinel, "FAILOVER")?;
        }
        Err(io::Error::other("a failover is in progress"))
    })?;
    if primary == group.node {
        return Err(io::Error::other("there is no replica to hand over to"));
    }
    writeln!(terminal::stdout(), "The primary is {}:{}", primary.host, primary.port)
}

struct Group {
    name: String,
    node: Address,
    sentinels: Vec<Options>,
    wait: Duration,
}

/// One Sentinel's view of the group.
struct View {
    sentinel: Client,
    epoch: u64,
    primary: Address,
    is_failing_over: bool,
    /// Whether some replica is eligible for promotion and not known to be down.
    has_successor: bool,
}

impl Group {
    fn of(matches: &ArgMatches) -> io::Result<Group> {
        let text = |name| matches.get_one::<String>(name).map_or("", String::as_str);
        let options = Options::of(matches)?;
        let sentinel = |text| Address::parse(text, SENTINEL_PORT).map(|address| options.at(&address));
        Ok(Group {
            name: text("group").to_owned(),
            node: Address::parse(text("node"), NODE_PORT)?,
            sentinels: text("sentinels").split(',').map(sentinel).collect::<io::Result<_>>()?,
            wait: Duration::from_secs(matches.get_one::<u32>("wait").map_or(0, |seconds| (*seconds).into())),
        })
    }

    /// Retries `step` with the Sentinels' current view until it succeeds or `--wait` has passed.
    fn retry(&self, step: impl Fn(View) -> io::Result<Address>) -> io::Result<Address> {
        retry(self.wait, || self.newest_view().and_then(&step))
    }

    /// Queries all Sentinels and returns the view with the highest configuration epoch. `is_failing_over` and
    /// `has_successor` are each true in the result if they are true in any Sentinel's view.
    fn newest_view(&self) -> io::Result<View> {
        let (mut views, mut errors) = (Vec::new(), Vec::new());
        for sentinel in &self.sentinels {
            match self.view_of(sentinel) {
                Ok(view) => views.push(view),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let is_majority = views.len() > errors.len();
        let is_failing_over = views.iter().any(|view| view.is_failing_over);
        let has_successor = views.iter().any(|view| view.has_successor);
        match views.into_iter().max_by_key(|view| (view.epoch, view.has_successor)) {
            Some(newest) if is_majority => Ok(View { is_failing_over, has_successor, ..newest }),
            _ => Err(io::Error::other(format!("no majority of the Sentinels answers ({})", errors.join("; ")))),
        }
    }

    fn view_of(&self, sentinel: &Options) -> io::Result<View> {
        let malformed = || io::Error::other("a Sentinel's reply is malformed");
        let mut sentinel = sentinel.connect()?;
        let state = self.query(&mut sentinel, "MASTER")?;
        let replicas = self.query(&mut sentinel, "REPLICAS")?;
        // Query the primary's address last, so that the address is at least as recent as the epoch. During a failover,
        // GET-MASTER-ADDR-BY-NAME already returns the promoted replica, while SENTINEL MASTER does not.
        let address = self.query(&mut sentinel, "GET-MASTER-ADDR-BY-NAME")?;
        let [host, port] = items(&address) else { return Err(malformed()) };
        let may_succeed =
            |replica: &Reply| !has_flag(replica, "s_down") && field(replica, "slave-priority") != Some("0");
        Ok(View {
            sentinel,
            epoch: field(&state, "config-epoch").and_then(|epoch| epoch.parse().ok()).ok_or_else(malformed)?,
            primary: Address {
                host: host.text().ok_or_else(malformed)?.to_ascii_lowercase(),
                port: port.text().and_then(|port| port.parse().ok()).ok_or_else(malformed)?,
            },
            is_failing_over: has_flag(&state, "failover_in_progress"),
            has_successor: items(&replicas).iter().any(may_succeed),
        })
    }

    fn query(&self, sentinel: &mut Client, subcommand: &str) -> io::Result<Reply> {
        accepted(sentinel.request(&["SENTINEL", subcommand, &self.name])?)
    }
}

fn field<'a>(instance: &'a Reply, name: &str) -> Option<&'a str> {
    entry(instance, name).text()
}

fn has_flag(instance: &Reply, flag: &str) -> bool {
    field(instance, "flags").is_some_and(|flags| flags.split(',').any(|each| each == flag))
}
