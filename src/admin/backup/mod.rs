//! `basalt backup` and `basalt restore`, for a node, a group or a cluster.
//!
//! Invariants
//! - A folder is a backup once it has a manifest. Its files then have each slot exactly once.
//! - A restore reads the whole backup and checks all primaries before it changes anything. It overwrites nothing.
//! - Neither tool holds a large value in memory.

mod catalog;
mod create;
mod download;
mod manifest;
mod primaries;
mod restore;
mod scan;
mod upload;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

pub(super) use create::create;
pub(super) use restore::restore;

use super::client::{Address, Options};
use crate::base::sys;
use primaries::Deployment;

fn command(name: &'static str, about: &str, folder_help: &'static str) -> Command {
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u16));
    Command::new(name)
        .bin_name(format!("basalt {name}"))
        .about(format!("{about} Run it again after an interruption."))
        .after_help("The user, password and TLS options apply to all nodes.")
        .args([
            Arg::new("folder")
                .value_name("FOLDER")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help(folder_help),
            Arg::new("node").value_name("HOST[:PORT]").conflicts_with_all(["host", "socket"]).help("Any of the nodes"),
            wait.default_value("300").help("Fail after this time without progress"),
        ])
}

pub(super) fn backup_command() -> Command {
    command("backup", "Saves the keys, functions and users of a node, a group or a cluster.", "A new or empty folder")
}

pub(super) fn restore_command() -> Command {
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    command("restore", "Loads a backup into an empty node, group or cluster of any size.", "The backup").args([
        Arg::new("slots")
            .long("slots")
            .value_name("FIRST-LAST,...")
            .value_parser(restore::parse_slots)
            .help("Restore only these slots, such as those of a lost group"),
        flag("merge").help("Accept a target with keys. They keep their values, but deleted keys return"),
        flag("dry-run").help("Check the backup and the target, and stop"),
    ])
}

/// Reads the arguments that both tools have.
fn start(matches: &ArgMatches) -> io::Result<(PathBuf, Deployment)> {
    // PID 1 in a container receives only the signals for which it has a handler.
    [libc::SIGTERM, libc::SIGINT].into_iter().for_each(sys::exit_on_signal);
    let mut seed = Options::of(matches)?;
    if let Some(node) = matches.get_one::<String>("node") {
        seed = seed.at(&Address::parse(node, seed.port)?);
    }
    let wait = Duration::from_secs(matches.get_one::<u16>("wait").copied().unwrap_or_default().into());
    Ok((matches.get_one("folder").cloned().unwrap_or_default(), Deployment::new(seed, wait)))
}
