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

type Tool = (clap::Command, fn(&clap::ArgMatches) -> std::io::Result<ExitCode>);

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
        "--join" => {
            (sentinel_tools::join_command(), |matches| sentinel_tools::join(matches).map(|()| ExitCode::SUCCESS))
        }
        "--hand-over" => (sentinel_tools::hand_over_command(), |matches| {
            sentinel_tools::hand_over(matches).map(|()| ExitCode::SUCCESS)
        }),
        "--healthcheck" => (healthcheck::command(), |matches| healthcheck::run(matches).map(|()| ExitCode::SUCCESS)),
        "create-cluster" => {
            (create_cluster::command(), |matches| create_cluster::run(matches).map(|()| ExitCode::SUCCESS))
        }
        "add-group" => {
            (group_cluster::add_command(), |matches| group_cluster::add(matches).map(|()| ExitCode::SUCCESS))
        }
        "remove-group" => {
            (group_cluster::remove_command(), |matches| group_cluster::remove(matches).map(|()| ExitCode::SUCCESS))
        }
        "rebalance" => (group_cluster::rebalance_command(), |matches| {
            group_cluster::rebalance(matches).map(|()| ExitCode::SUCCESS)
        }),
        "backup" => (backup::backup_command(), |matches| backup::create(matches).map(|()| ExitCode::SUCCESS)),
        "restore" => (backup::restore_command(), |matches| backup::restore(matches).map(|()| ExitCode::SUCCESS)),
        "top" => (top::command(), |matches| top::run(matches).map(|()| ExitCode::SUCCESS)),
        migration::NAME => (migration::command(), migration::run),
        _ => return None,
    };
    Some(tool)
}

/// Runs the tool named by the first argument. Returns `None` if that argument is not a tool.
pub(crate) fn main(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let mut args: Vec<OsString> = args.into_iter().skip(1).collect();
    let (command, run) = tool(args.first()?.to_str()?)?;
    if args[0] == migration::NAME {
        migration::mark_url(&mut args);
    }
    if url::misplaced_at(&args).is_some() {
        eprintln!("{}", url::MISPLACED);
        return Some(ExitCode::FAILURE);
    }
    // Avoid clap's exit code 2, which container engines reserve.
    Some(match client::Options::add_arguments_to(command).try_get_matches_from(args) {
        Ok(matches) => run(&matches).inspect_err(|error| eprintln!("{error}")).unwrap_or(ExitCode::FAILURE),
        Err(usage) => ExitCode::from(u8::from(usage.print().is_err() || usage.use_stderr())),
    })
}
