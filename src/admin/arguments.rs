//! What the tools have in common on their command lines.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::client::Options;
use super::url;
use crate::base::{sys, terminal};

/// Parses a tool's own options and those of the connection, and runs the tool unless they are wrong or ask for help.
pub(super) fn parse_and_run(
    command: Command,
    args: Vec<OsString>,
    run: impl FnOnce(&ArgMatches) -> ExitCode,
) -> ExitCode {
    if url::misplaced_at(&args).is_some() {
        return fail(url::MISPLACED);
    }
    // Avoid clap's exit code 2, which container engines reserve.
    match Options::add_arguments_to(command).try_get_matches_from(args) {
        Ok(matches) => run(&matches),
        Err(usage) if usage.use_stderr() => fail(usage.to_string().trim_end()),
        Err(help) => {
            let text = terminal::wrap(&help.to_string(), terminal::STANDARD_COLUMNS);
            io::stdout().write_all(text.as_bytes()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
        }
    }
}

pub(super) fn fail(error: impl Display) -> ExitCode {
    terminal::report(error);
    ExitCode::FAILURE
}

pub(super) fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Returns the positional argument that `Options::of_node` reads.
pub(super) fn node(help: &'static str) -> Arg {
    Arg::new("node").value_name("HOST[:PORT]").conflicts_with_all(["url", "host", "socket"]).help(help)
}

/// Returns a tool that can be run again, with the option `--wait` after its own `args`.
pub(super) fn resumable(name: &'static str, about: &str, args: impl IntoIterator<Item = Arg>) -> Command {
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u16));
    Command::new(name)
        .bin_name(format!("basalt {name}"))
        .about(format!("{about} Run it again after an interruption."))
        .args(args)
        .arg(wait.default_value("300").help("Fail after this time without progress"))
}

/// Lets signals interrupt the tool, and returns how long it may make no progress.
pub(super) fn begin_resumable(matches: &ArgMatches) -> Duration {
    // PID 1 in a container receives only the signals for which it has a handler.
    [libc::SIGTERM, libc::SIGINT].into_iter().for_each(sys::exit_on_signal);
    Duration::from_secs(matches.get_one::<u16>("wait").copied().unwrap_or_default().into())
}
