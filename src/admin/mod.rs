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
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, Command};

use crate::config::cli;

/// Takes its name and its arguments.
type Tool = fn(Vec<OsString>) -> ExitCode;

/// Rewrites `basalt help [TOOL]` as `basalt [TOOL] --help`, unless `help` is a configuration file.
pub(crate) fn expand_help(mut args: Vec<OsString>) -> Vec<OsString> {
    if args.get(1).is_some_and(|first| first == "help") && !Path::new("help").is_file() {
        let topic = args.get(2).and_then(|topic| topic.to_str()).unwrap_or_default();
        let is_checker = matches!(topic, "check-config" | "check-rdb" | "check-aof");
        let name = [topic.to_owned(), format!("--{topic}")].into_iter().find(|name| is_checker || tool(name).is_some());
        let name = name.or_else(|| cli::is_mistyped_tool(topic).then(|| topic.to_owned()));
        args.truncate(1);
        args.extend(name.map(OsString::from));
        args.push("--help".into());
    }
    args
}

fn tool(name: &str) -> Option<Tool> {
    let tool: Tool = match name {
        "--join" => |args| run(args, sentinel_tools::join_command(), sentinel_tools::join),
        "--hand-over" => |args| run(args, sentinel_tools::hand_over_command(), sentinel_tools::hand_over),
        "--healthcheck" => |args| run(args, healthcheck::command(), healthcheck::run),
        "create-cluster" => |args| run(args, create_cluster::command(), create_cluster::run),
        "add-group" => |args| run(args, group_cluster::add_command(), group_cluster::add),
        "remove-group" => |args| run(args, group_cluster::remove_command(), group_cluster::remove),
        "rebalance" => |args| run(args, group_cluster::rebalance_command(), group_cluster::rebalance),
        "backup" => |args| run(args, backup::backup_command(), backup::create),
        "restore" => |args| run(args, backup::restore_command(), backup::restore),
        "top" => |args| run(args, top::command(), top::run),
        migration::NAME => migration::main,
        _ => return None,
    };
    Some(tool)
}

/// Runs the tool named by the first argument. Returns `None` if that argument is not a tool.
pub(crate) fn main(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.into_iter().skip(1).collect();
    tool(args.first()?.to_str()?).map(|tool| tool(args))
}

/// Runs a tool whose exit status is 0 or 1.
fn run(args: Vec<OsString>, command: Command, work: fn(&ArgMatches) -> io::Result<()>) -> ExitCode {
    arguments::parse_and_run(command, args, |matches| {
        work(matches).map_or_else(arguments::fail, |()| ExitCode::SUCCESS)
    })
}
