//! The SLOWLOG, COMMANDLOG and LATENCY commands. Each shard keeps its own log, and a query merges them.
//! `shard/pipeline/metrics.rs` decides what is logged.

use std::rc::Rc;

use super::info::command_names;
use crate::base::{clock, memory};
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::observe::commandlog::{self, Kind};
use crate::observe::latency::{self, LatencyMonitor};
use crate::observe::latency_report::{self, DoctorInput};
use crate::observe::stats::{CommandStats, ShardStats};
use crate::resp::Out;
use crate::shard::mesh::tasks::{TaskCall, build_reply};

pub(super) async fn slowlog(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let args = call.args();
    if args.len() > 3 {
        return Err(Error::subcommand_syntax(&args));
    }
    log_command(&call, id, b"slow").await
}

/// Runs COMMANDLOG, which is SLOWLOG with the kind of log as the last argument.
pub(super) async fn commandlog(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let args = call.args();
    log_command(&call, id, args.get(args.len() - 1)).await
}

async fn log_command(call: &TaskCall, id: CommandId, kind: &[u8]) -> Result<Out, Error> {
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    let count = if name == "get" { commandlog::parse_get_count(call.args().opt(2))? } else { 0 };
    let kind = Kind::parse(kind)?;
    if name == "reset" {
        call.on_all(move |shard, _| shard.metrics.log(kind).reset()).await;
        return call.ok();
    }
    let logs = call.reports(&call.all(), move |shard, _| shard.metrics.log(kind).entries()).await;
    let merged = commandlog::merge(logs, call.here(|shard, _| shard.metrics.log(kind).max_len()));
    build_reply(call.proto, |out| {
        match name {
            "get" => commandlog::write_get(out, &merged, count),
            _ => commandlog::write_len(out, &merged),
        }
        Ok(())
    })
}

pub(super) async fn latency(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let args = call.args();
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    match name {
        "histogram" => return histogram(&call).await,
        "reset" => {
            let names: Vec<Vec<u8>> = args.iter_from(2).map(<[u8]>::to_vec).collect();
            let forgotten =
                call.on_all(move |shard, _| shard.metrics.latency.reset(names.iter().map(Vec::as_slice))).await;
            return call.int(latency::count_distinct_reset_events(forgotten));
        }
        _ => {}
    }
    let monitors = call.reports(&call.all(), |shard, _| shard.metrics.latency.clone()).await;
    let mut merged = LatencyMonitor::new(call.here(|shard, _| shard.env.config.latency_monitor_threshold));
    for monitor in &monitors {
        merged.merge(monitor);
    }
    build_reply(call.proto, |out| {
        match name {
            "history" => latency::write_history(out, &merged, args.get(2)),
            "latest" => latency::write_latest(out, &merged),
            "graph" => latency::write_graph(out, &merged, args.get(2), clock::unix_ms() / 1000)?,
            _ => out.verbatim(&latency_report::doctor(&merged, doctor_input(&call))),
        }
        Ok(())
    })
}

async fn histogram(call: &TaskCall) -> Result<Out, Error> {
    let args = call.args();
    let stats = call.reports(&call.all(), |shard, _| shard.metrics.stats.clone()).await;
    let (names, mut merged) =
        call.here(|shard, _| (command_names(&shard.env.commands), ShardStats::new(shard.env.commands.count())));
    for one in &stats {
        merged.merge(one);
    }
    let wanted: Vec<&[u8]> = args.iter_from(2).collect();
    let commands: &[CommandStats] = merged.commands();
    build_reply(call.proto, |out| {
        latency::write_histogram(out, &names, commands, &wanted);
        Ok(())
    })
}

fn doctor_input(call: &TaskCall) -> DoctorInput {
    call.here(|shard, _| DoctorInput {
        unix_time_seconds: shard.env.now.unix_ms / 1000,
        slowlog_slower_than_us: shard.env.config.slowlog_log_slower_than,
        hz: shard.env.config.hz.into(),
        anon_huge_pages: memory::huge_page_bytes(),
    })
}
