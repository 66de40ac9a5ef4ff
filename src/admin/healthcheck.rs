//! `basalt --healthcheck`: a health probe for container engines, Kubernetes and keepalived.

use std::io::{self, Write};

use clap::{Arg, ArgMatches, Command};

use super::client::{Client, Info, Options};
use crate::resp::reply::Reply;

const LEVELS_HELP: &str = "alive: the node responds, even if with an error.
ready: its data is loaded, no script blocks it, its cluster is up, and if it is a replica it is in sync.
primary: it is ready and is not a replica.";

pub(super) fn command() -> Command {
    Command::new("healthcheck")
        .bin_name("basalt --healthcheck")
        .about(
            "Checks a node or Sentinel. Exits with 0 if it is healthy; otherwise prints the reason and exits with 1.",
        )
        .arg(Arg::new("level").value_parser(["alive", "ready", "primary"]).default_value("ready").help(LEVELS_HELP))
}

pub(super) fn run(matches: &ArgMatches) -> io::Result<()> {
    let level = matches.get_one::<String>("level").map_or("ready", String::as_str);
    let options = Options::of(matches)?;
    if level == "alive" {
        check_alive(options)?;
    } else {
        let info = check_ready(&mut options.connect()?)?;
        require(level != "primary" || info.get("role") == Some("master"), "it is not a primary")?;
    }
    writeln!(io::stdout(), "{level}")
}

/// Checks that the node responds. Makes up to two attempts, which share the timeout.
fn check_alive(mut options: Options) -> io::Result<()> {
    options.timeout /= 2;
    match options.connect().and_then(|mut client| client.request(&["PING"])) {
        Ok(_) => Ok(()),
        // A changed password is no reason to restart a node.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // CLIENT PAUSE delays AUTH and PING, but ECHO without arguments still gets an immediate arity error. ECHO is
        // only the second attempt, because its error is counted in INFO errorstats.
        Err(_) => options.connect_anonymously()?.request(&["ECHO"]).map(drop),
    }
}

fn check_ready(client: &mut Client) -> io::Result<Info> {
    let info = match client.request(&["INFO", "persistence", "replication", "cluster"])? {
        Reply::Error(text) if text.starts_with("NOAUTH") => {
            Err(io::Error::other("it wants a password: use --pass-file or REDISCLI_AUTH"))
        }
        reply => Info::of(reply),
    }?;
    require(info.get("loading") != Some("1"), "it is loading its data")?;
    require(info.get("master_link_status") != Some("down"), "it is not synchronised with its primary")?;
    let is_busy = matches!(client.request(&["PING"])?, Reply::Error(text) if text.starts_with("BUSY"));
    require(!is_busy, "it is busy running a script")?;
    if info.get("cluster_enabled") == Some("1") {
        let cluster = Info::of(client.request(&["CLUSTER", "INFO"])?)?;
        require(cluster.get("cluster_state") == Some("ok"), "its cluster is down")?;
    }
    Ok(info)
}

fn require(holds: bool, otherwise: &'static str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}
