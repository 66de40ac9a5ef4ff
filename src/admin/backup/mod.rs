//! `basalt backup` and `basalt restore`, for a node, a group or a cluster.
//!
//! Invariants
//! - A folder is a backup once it has a manifest. Its files then have each slot exactly once.
//! - Before a restore changes anything, it reads the whole backup and sends the primaries a trial of all that they
//!   could reject, in commands that they check but that store nothing. It overwrites nothing.
//! - Neither tool holds a large value in memory, except to convert it for Redis or Valkey.

mod capacity;
mod catalog;
mod create;
mod download;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_entries;
mod manifest;
mod patient;
mod primaries;
mod restore;
mod sample;
mod scan;
mod upload;

use std::io::{self, Write};
use std::net::ToSocketAddrs;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};

pub(super) use create::create;
pub(super) use restore::restore;

use super::arguments::{begin_resumable, flag, node, resumable};
use super::client::{Address, NODE_PORT, Options};
use crate::base::terminal;
use primaries::Deployment;

fn command(name: &'static str, about: &str, folder_help: &'static str) -> Command {
    let folder = Arg::new("folder").value_name("FOLDER").required(true).value_parser(value_parser!(PathBuf));
    resumable(name, about, [folder.help(folder_help), node("Any of the nodes")])
        .after_help("The user, password and TLS options apply to all nodes.")
}

pub(super) fn backup_command() -> Command {
    command("backup", "Saves the keys, functions and users of a node, a group or a cluster.", "A new or empty folder")
}

pub(super) fn restore_command() -> Command {
    command("restore", "Loads a backup into an empty node, group or cluster of any size.", "The backup").args([
        Arg::new("slots")
            .long("slots")
            .value_name("FIRST-LAST,...")
            .value_parser(restore::parse_slots)
            .help("Restore only these slots, such as those of a lost group"),
        flag("merge", "Accept a target with keys. They keep their values, but deleted keys return"),
        flag("ignore-memory", "Accept a target whose maxmemory seems too low"),
        flag("dry-run", "Check the backup and the target, and stop"),
    ])
}

/// Reads the arguments that both tools have.
fn start(matches: &ArgMatches) -> io::Result<(PathBuf, Deployment)> {
    // Only a warning, because the name of a node that is starting may resolve later. The argument is not shown,
    // because a misplaced URL may contain a password.
    if matches.get_one::<String>("node").is_some_and(|node| !resolves(node)) {
        writeln!(
            terminal::stderr(),
            "Warning: the second argument is not a known address. The order is FOLDER HOST[:PORT]."
        )?;
    }
    let seed = Options::of_node(matches)?;
    Ok((matches.get_one("folder").cloned().unwrap_or_default(), Deployment::new(seed, begin_resumable(matches))))
}

fn resolves(node: &str) -> bool {
    Address::parse(node, NODE_PORT).is_ok_and(|address| (address.host, address.port).to_socket_addrs().is_ok())
}
