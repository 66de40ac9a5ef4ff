//! HOTKEYS. Its subcommands run under the configuration lock, so that all shards count for the same START.
//! `observe/hotkeys/` does the counting.

use std::hash::RandomState;
use std::rc::Rc;

use super::session::mode;
use crate::base::clock;
use crate::base::random::random_u64;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Outcome};
use crate::observe::hotkeys::{HotKeys, Options, write_report};
use crate::resp::Out;
use crate::runtime::Core;
use crate::shard::Shard;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, build_reply, on_all};
use crate::shard::pipeline::metrics::read_times;
use crate::shard::rebalance::coordinator::with_config_lock;

pub(super) async fn hotkeys(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let (name, mode) = call.here(|shard, _| (shard.env.commands.get(id).name, mode(&shard.env.config)));
    match name {
        "start" => {
            let options = Options::parse(&call.args(), mode);
            with_config_lock(&call.core, |core| start(core, options)).await.ok_or(SHUTTING_DOWN)??;
            call.ok()
        }
        "stop" => {
            let was_active = with_config_lock(&call.core, stop).await.ok_or(SHUTTING_DOWN)?;
            build_reply(call.proto, |out| {
                if was_active {
                    out.ok()
                } else {
                    out.null()
                }
                Ok(())
            })
        }
        "reset" => {
            with_config_lock(&call.core, reset).await.ok_or(SHUTTING_DOWN)??;
            call.ok()
        }
        _ => {
            let per_shard = with_config_lock(&call.core, collect).await.ok_or(SHUTTING_DOWN)?;
            build_reply(call.proto, |out| {
                write_report(out, &per_shard, read_times());
                Ok(())
            })
        }
    }
}

/// Starts a hot-key tracking session. As in Redis, the error for a session in progress takes precedence over an error
/// for invalid options.
async fn start(core: Rc<Core<Shard>>, options: Result<Options, Error>) -> Outcome {
    if has_foreground_session(&core) && is_active(&core) {
        return Err(Error::text("ERR hotkey tracking session already in progress"));
    }
    let (options, now, hasher) = (options?, read_times(), RandomState::new());
    if options.is_background && has_foreground_session(&core) {
        return Err(Error::text("ERR hotkey tracking results are kept, reset them first"));
    }
    let fresh = move || HotKeys::new(options.clone(), now, hasher.clone(), random_u64());
    on_all(&core, move |shard, _| shard.metrics.set_hot_keys(Some(fresh()))).await;
    Ok(())
}

/// Stops the hot-key tracking session. Returns whether one was active.
async fn stop(core: Rc<Core<Shard>>) -> bool {
    let was_active = is_active(&core);
    on_all(&core, |shard, _| shard.metrics.stop_hot_keys()).await;
    was_active
}

async fn reset(core: Rc<Core<Shard>>) -> Outcome {
    if has_foreground_session(&core) && is_active(&core) {
        return Err(Error::text("ERR hotkey tracking session in progress, stop tracking first"));
    }
    on_all(&core, |shard, _| shard.metrics.set_hot_keys(None)).await;
    Ok(())
}

async fn collect(core: Rc<Core<Shard>>) -> Vec<HotKeys> {
    let now_ms = clock::steady_ms();
    let per_shard = on_all(&core, move |shard, _| {
        shard.metrics.stop_overdue_hot_keys(now_ms);
        shard.metrics.hot_keys().cloned()
    });
    per_shard.await.into_iter().flatten().collect()
}

/// Returns whether there is a hot-key tracking session, active or not, that was started without BACKGROUND.
fn has_foreground_session(core: &Core<Shard>) -> bool {
    core.with(|shard, _| shard.metrics.hot_keys().is_some_and(|run| !run.is_background()))
}

fn is_active(core: &Core<Shard>) -> bool {
    core.with(|shard, _| {
        shard.metrics.stop_overdue_hot_keys(clock::steady_ms());
        shard.metrics.hot_keys().is_some_and(HotKeys::is_active)
    })
}
