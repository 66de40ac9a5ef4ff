//! What operators look at a node with.
//!
//! All of it is a client of the node and speaks RESP to it: access control applies, and the cores do nothing for it but answer commands.

pub mod client;
mod console;
mod group;
mod healthcheck;
pub mod http;
mod metrics;
mod sample;
mod top;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the tool that a command line names by its first word. `None`: it names none.
pub fn main(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.into_iter().skip(1).collect();
    let (command, run): (clap::Command, fn(&clap::ArgMatches) -> std::io::Result<()>) = match args.first()?.to_str()? {
        "--join" => (group::join_command(), group::join),
        "--hand-over" => (group::hand_over_command(), group::hand_over),
        "--healthcheck" => (healthcheck::command(), healthcheck::run),
        "top" => (top::command(), top::run),
        _ => return None,
    };
    // Never clap's exit code 2, which container engines reserve.
    let has_failed = match client::Options::add_to(command).try_get_matches_from(args) {
        Ok(matches) => run(&matches).inspect_err(|error| eprintln!("{error}")).is_err(),
        Err(usage) => usage.print().is_err() || usage.use_stderr(),
    };
    Some(ExitCode::from(u8::from(has_failed)))
}
