//! Tools for operators: metrics, the web console, `basalt top`, the health check, backups, the check before a migration,
//! and the Sentinel and cluster helpers.
//!
//! Every tool is an ordinary RESP client of the node. Access control therefore applies, and the shards do no work for
//! the tools except answering commands.

mod arguments;
pub(crate) mod backup;
pub(crate) mod client;
mod cluster_nodes;
mod console;
mod create_cluster;
mod group_cluster;
mod healthcheck;
pub(crate) mod http;
mod metrics;
mod migration;
mod progress;
mod sample;
pub(crate) mod sentinel_tools;
mod top;
mod url;
mod users;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use crate::config::cli;

type Tool = (clap::Command, fn(&clap::ArgMatches) -> std::io::Result<()>);

/// Rewrites `basalt help [TOOL]` as `basalt [TOOL] --help`, unless `help` is a configuration file.
pub(crate) fn expand_help(mut args: Vec<OsString>) -> Vec<OsString> {
    if args.get(1).is_some_and(|first| first == "help") && !Path::new("help").is_file() {
        let topic = args.get(2).and_then(|topic| topic.to_str()).unwrap_or_default();
        let is_checker = matches!(topic, "check-config" | "check-rdb" | "check-aof" | migration::NAME);
        let name = [topic.to_owned(), format!("--{topic}")].into_iter().find(|name| is_checker || tool(name).is_some());
        let name = name.or_else(|| cli::is_mistyped_tool(topic).then(|| topic.to_owned()));
        args.truncate(1);
        args.extend(name.map(OsString::from));
        args.push("--help".into());
    }
    args
}

/// Returns a tool whose exit status is 0 or 1.
fn tool(name: &str) -> Option<Tool> {
    let tool: Tool = match name {
        "--join" => (sentinel_tools::join_command(), sentinel_tools::join),
        "--hand-over" => (sentinel_tools::hand_over_command(), sentinel_tools::hand_over),
        "--healthcheck" => (healthcheck::command(), healthcheck::run),
        "create-cluster" => (create_cluster::command(), create_cluster::run),
        "add-group" => (group_cluster::add_command(), group_cluster::add),
        "remove-group" => (group_cluster::remove_command(), group_cluster::remove),
        "rebalance" => (group_cluster::rebalance_command(), group_cluster::rebalance),
        "backup" => (backup::backup_command(), backup::create),
        "restore" => (backup::restore_command(), backup::restore),
        "top" => (top::command(), top::run),
        _ => return None,
    };
    Some(tool)
}

/// Runs the tool named by the first argument. Returns `None` if that argument is not a tool.
pub(crate) fn main(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.into_iter().skip(1).collect();
    let name = args.first()?.to_str()?;
    if name == migration::NAME {
        return Some(migration::main(args));
    }
    let (command, run) = tool(name)?;
    Some(arguments::parse_and_run(command, args, |matches| match run(matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => arguments::fail(error),
    }))
}
