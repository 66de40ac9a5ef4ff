//! Configuration changes (CONFIG SET, CONFIG REWRITE, certificate reloads after `tls-auto-reload-interval`, a new
//! memory limit of the container), applied one at a time on the first shard in arrival order. `config/get_set.rs`
//! validates the values.
//!
//! Invariants
//! - All executors have the same configuration whenever no change is in progress.
//! - A change starts from the result of the previous one, and completes when every executor has applied it.
//! - A failed change has no effect.
//!
//! A change never waits for a key, so a task that holds keys may wait for a change. `Shard::set_config` applies a
//! change to one shard.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};

use super::group_users;
use crate::acl::{self, Change, Users};
use crate::base::{cgroup, memory};
use crate::config::table::{self, Feature};
use crate::config::{self, Config, Origin, PrimaryAddress};
use crate::group::catalog::Receipt;
use crate::net::tls;
use crate::observe::{logging, oom_score};
use crate::rdb::readers;
use crate::runtime::{Core, file_limit, spawn_helper};
use crate::shard::control::ControlRequest;
use crate::shard::limits::THREAD_POLL;
use crate::shard::listeners;
use crate::shard::listeners::{Listeners, NewListeners};
use crate::shard::mesh::tasks::{ask, ask_control, on_all};
use crate::shard::rebalance::add_shards;
use crate::shard::rebalance::coordinator::{Coordinator, balancing, with_config_lock};
use crate::shard::{Env, Shard, ShardIo};

const SHUTTING_DOWN_REPLY: &str = "ERR server is shutting down";

/// Runs CONFIG SET, applying all pairs or none. Returns the receipt for a `requirepass` that the group replicates, or
/// the error reply.
pub(crate) async fn set(
    core: &Rc<Core<Shard>>,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    origin: Origin,
) -> Result<Option<Receipt>, String> {
    let set = with_config_lock(core, move |core| async move {
        let current = core.with(|shard, _| shard.env.config.clone());
        let (mut new, changed) = config::set(&current, &pairs, origin)?;
        let is_changed = |name: &str| changed.iter().any(|change| change.directive.name == name);
        let is_named = |wanted: &[u8]| pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(wanted));
        for (name, count) in [("shards", new.shards), ("shards-active", new.shards_active)] {
            if is_named(name.as_bytes()) {
                new.check_room_for_shards(count as usize).map_err(|reason| config_set_error_text(name, &reason))?;
            }
        }
        let shards = core.with(|shard, _| shard.coordinator.planned_shards().unwrap_or(shard.env.shards()));
        // An unchanged `shards` adds those for which the memory limit had no room at the start.
        let sets_shards = is_changed("shards") || (is_named(b"shards") && new.shards as usize > shards);
        if is_changed("maxclients") || new.listeners_per_shard() > current.listeners_per_shard() {
            let reserved = file_limit::reserved_descriptors(shards, new.listeners_per_shard());
            match file_limit::check_limit(new.maxclients, new.descriptors_per_client(), reserved) {
                Ok(()) => {}
                Err(reason) if is_changed("maxclients") => return Err(config_set_error_text("maxclients", &reason)),
                Err(reason) => warn!("The new listeners leave too few open files for 'maxclients'. {reason}."),
            }
        }
        // If any TLS directive is named, reload the certificates even if its value is unchanged: the files may have
        // been replaced.
        let mut named = pairs.iter().filter_map(|(name, _)| table::find(&String::from_utf8_lossy(name)));
        if let Some(directive) = named.find(|directive| directive.feature == Feature::Tls) {
            new.tls = load_tls(&core, Arc::new(new.clone())).await.map_err(|reason| {
                warn!("Failed to configure TLS. {reason}");
                config_set_error_text(directive.name, "Unable to update TLS configuration. Check server logs.")
            })?;
        }
        // `dir` and `appendonly` apply even if unchanged: the directory may have been replaced, and the file may have
        // failed to start.
        // So does `requirepass` in a group whose default user may have got another password from an earlier primary.
        let shares_password = new.replicates_users() && is_named(b"requirepass");
        if !is_named(b"dir") && !is_named(b"appendonly") && !shares_password && !sets_shards && new == *current {
            return Ok(None);
        }
        let listeners = match () {
            () if is_changed("tls-port") => {
                Some(open(&core, &new, "tls-port", "Unable to listen on this port. Check server logs.").await?)
            }
            () if is_changed("port") => {
                Some(open(&core, &new, "port", "Unable to listen on this port. Check server logs.").await?)
            }
            () if is_changed("bind") => {
                Some(open(&core, &new, "bind", "Failed to bind to specified addresses.").await?)
            }
            () => None,
        };
        if let Some(name) = ["appendonly", "dir"].into_iter().find(|name| new.appendonly && is_changed(name)) {
            let may_log = ask_control(&core, |answer| ControlRequest::MayLog { dir: new.dir.clone(), answer });
            may_log.await.unwrap_or_else(|| Err(SHUTTING_DOWN_REPLY.to_owned())).map_err(|error| {
                warn!("Unable to turn on AOF: {error}");
                config_set_error_text(name, "Unable to turn on AOF. Check server logs.")
            })?;
        }
        // Start new shards after the other checks, because their memory may cause evictions.
        let newcomers = match sets_shards {
            true => add_shards::start(&core, &new).await.map_err(|reason| config_set_error_text("shards", &reason))?,
            false => None,
        };
        configure_process(&current, &new, is_named(b"dir"))?;
        let shared = if shares_password { share_password(&core, &new).await } else { Ok(None) };
        if shared.is_err() {
            configure_process(&new, &current, is_named(b"dir"))?;
        }
        let receipt = shared?;
        // Nothing fails from here on.
        if newcomers.is_some() {
            balancing::start(&core);
        }
        if sets_shards {
            core.with(|shard, _| shard.coordinator.set_pending_shards(newcomers));
        }
        if is_changed("loglevel") {
            logging::set_level(new.loglevel);
        }
        logging::set_style(&new);
        readers::set_older(new.rdb_older_readers);
        let warnings = changed.iter().filter_map(|change| change.directive.warning(&new));
        warnings.for_each(|warning| warn!("CONFIG SET: {warning}"));
        if sets_shards || is_changed("shards-active") {
            let planned = core.with(|shard, _| shard.coordinator.planned_shards().unwrap_or(shard.env.shards()));
            new.warn_of_capped_shards(planned);
        }
        if is_changed("maxmemory") {
            new.log_maxmemory();
            warn_of_lower_limit(&new);
        }
        broadcast_config(&core, new).await;
        if let Some(listeners) = listeners {
            replace_listeners(&core, listeners).await;
        }
        Ok(receipt)
    });
    set.await.unwrap_or_else(|| Err(SHUTTING_DOWN_REPLY.to_owned()))
}

/// Makes `requirepass` the password of the group's default user. On failure, returns the error reply.
async fn share_password(core: &Rc<Core<Shard>>, new: &Config) -> Result<Option<Receipt>, String> {
    let default = core.with(|shard, _| shard.access.users.default_user().with_password(&new.requirepass));
    let change = Change { set: vec![default], ..Change::default() };
    let published = group_users::publish(core, &change).await;
    let receipt = published.map_err(|error| String::from_utf8_lossy(error.message()).into_owned())?;
    super::acl::apply(core, Arc::new(change), None).await;
    Ok(receipt)
}

/// Applies the OOM score and the working directory, both or neither. On failure, returns the error reply.
fn configure_process(current: &Config, new: &Config, sets_dir: bool) -> Result<(), String> {
    let sets_mode = new.oom_score_adj != current.oom_score_adj;
    let sets_score = sets_mode || new.oom_score_adj_values != current.oom_score_adj_values;
    if sets_score && !oom_score::configure(new) {
        let name = if sets_mode { "oom-score-adj" } else { "oom-score-adj-values" };
        return Err(config_set_error_text(name, "Failed to set current oom_score_adj. Check server logs."));
    }
    if sets_dir && let Err(error) = std::env::set_current_dir(&new.dir) {
        if sets_score {
            oom_score::configure(current);
        }
        return Err(config_set_error_text("dir", &error.to_string()));
    }
    Ok(())
}

/// Opens the configured listeners for newly added shards. The error text is meant for the operator.
pub(in crate::shard) async fn open_listeners_for_new_shards(core: &Rc<Core<Shard>>) -> Result<(), String> {
    let completed = with_config_lock(core, |core| async move {
        let config = core.with(|shard, _| shard.env.config.clone());
        let held = on_all(&core, |_, io| listeners::held(io)).await;
        replace_listeners(&core, listeners::reopen(&config, &held)?).await;
        Ok(())
    });
    completed.await.unwrap_or_else(|| Err(SHUTTING_DOWN_REPLY.to_owned()))
}

/// Records the node's primary in the configuration.
pub(crate) async fn set_primary(core: &Rc<Core<Shard>>, primary: Option<PrimaryAddress>) {
    let noted = with_config_lock(core, move |core| async move {
        let mut new = core.with(|shard, _| Config::clone(&shard.env.config));
        new.replicaof = primary;
        broadcast_config(&core, new).await;
    });
    // `None` means that the process is exiting.
    let _ = noted.await;
}

/// Runs CONFIG REWRITE. On failure, returns the error reply.
pub(crate) async fn rewrite(core: &Rc<Core<Shard>>) -> Result<(), String> {
    let written = with_config_lock(core, |core| async move {
        let current = core.with(|shard, _| with_users(&shard.env.config, &shard.access.users));
        config::rewrite(&current)
    });
    written.await.unwrap_or_else(|| Err(SHUTTING_DOWN_REPLY.to_owned()))
}

/// Returns the configuration to write to the file, including the current ACL users.
pub(in crate::shard) fn with_users(current: &Config, users: &Users) -> Config {
    let mut config = current.clone();
    config.rewritten_users = Some(acl::file::directives_for_rewrite(users, &config));
    // A cluster or a group records the primary itself, so leave `replicaof` out of the configuration file.
    let is_member = |primary: &PrimaryAddress| config.group.is_some() && config.imports_from.as_ref() != Some(primary);
    config.replicaof.take_if(|primary| config.cluster_enabled && config.group.is_none() || is_member(primary));
    config
}

/// Adjusts a percentage in `maxmemory` after the container's memory limit has changed.
pub(in crate::shard) fn follow_memory_limit(env: &Env) {
    if env.id == 0
        && let Some((core, tasks)) = env.executor()
        && cgroup::take_change()
    {
        let adjust = |core: Rc<Core<Shard>>| async move {
            let mut new = core.with(|shard, _| Config::clone(&shard.env.config));
            new.resolve_maxmemory();
            new.log_maxmemory();
            broadcast_config(&core, new).await;
        };
        tasks.spawn(async move {
            // `None` means that the process is exiting.
            let _ = with_config_lock(&core, adjust).await;
        });
    }
}

/// Adds shards after the container's CPU quota has risen, unless `shards` fixes their number.
pub(in crate::shard) fn follow_cpu_quota(env: &Env, coordinator: &mut Coordinator) {
    if env.id == 0
        && coordinator.planned_shards().is_none()
        && !env.shared.shards.moves_slots.load(Ordering::Relaxed)
        && coordinator.has_quota_risen(env.shared.shards.processors.quota())
        && env.config.shards == 0
        && let Some((core, tasks)) = env.executor()
    {
        let add = |core: Rc<Core<Shard>>| async move {
            let config = core.with(|shard, _| shard.env.config.clone());
            match add_shards::start(&core, &config).await {
                Ok(None) => {}
                Ok(newcomers) => {
                    balancing::start(&core);
                    core.with(|shard, _| shard.coordinator.set_pending_shards(newcomers));
                }
                Err(reason) => warn!("The CPU quota has risen, but no shard can be added: {reason}"),
            }
        };
        tasks.spawn(async move {
            // `None` means that the process is exiting.
            let _ = with_config_lock(&core, add).await;
        });
    }
}

/// Starts a check for changed certificates and keys, if `tls-auto-reload-interval` has passed since the last one.
pub(in crate::shard) fn check_tls_files(env: &Env, coordinator: &mut Coordinator) {
    let interval_ms = u64::from(env.config.tls_auto_reload_interval) * 1000;
    if env.id == 0
        && env.config.tls.is_some()
        && let Some((core, tasks)) = env.executor()
        && coordinator.begin_tls_check(env.now.steady_ms, interval_ms)
    {
        tasks.spawn(async move {
            reload_tls(&core).await;
            core.with(|shard, _| shard.coordinator.end_tls_check(shard.env.now.steady_ms));
        });
    }
}

/// Reloads certificates and keys if they have changed. They are read outside the configuration lock, so that a slow
/// disk cannot delay a failover.
async fn reload_tls(core: &Rc<Core<Shard>>) {
    let before = core.with(|shard, _| shard.env.config.clone());
    let loaded = match load_tls(core, before.clone()).await {
        Ok(loaded) => loaded,
        Err(reason) => return warn!("The TLS certificates in use are kept. {reason}"),
    };
    if loaded.as_ref().zip(before.tls.as_ref()).is_none_or(|(new, old)| new.has_same_files(old)) {
        return;
    }
    let taken = with_config_lock(core, move |core| async move {
        let mut new = core.with(|shard, _| Config::clone(&shard.env.config));
        // Skip the update if CONFIG SET has loaded other certificates in the meantime.
        if new.tls == before.tls {
            new.tls = loaded;
            broadcast_config(&core, new).await;
            info!("TLS certificates reloaded.");
        }
    });
    // `None` means that the process is exiting.
    let _ = taken.await;
}

/// Runs [`Config::load_tls`] on a separate thread, because reading files and decrypting keys can be slow.
async fn load_tls(core: &Core<Shard>, config: Arc<Config>) -> Result<Option<tls::Context>, String> {
    let loading = spawn_helper("tls-load", move || config.load_tls());
    let loading = loading.map_err(|error| format!("Failed to start a thread: {error}"))?;
    while !loading.is_finished() {
        core.tasks.sleep(THREAD_POLL).await;
    }
    loading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn config_set_error_text(argument: &str, reason: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{argument}') - {reason}")
}

fn warn_of_lower_limit(new: &Config) {
    let used = memory::data_bytes();
    if new.maxmemory > 0 && used as u64 > new.maxmemory {
        warn!(
            "The new maxmemory value set via CONFIG SET ({}) is smaller than the current memory usage ({used}). \
             This will result in key eviction and/or the inability to accept new write commands depending on the maxmemory-policy.",
            new.maxmemory
        );
    }
}

/// Sends a configuration to every executor and waits until all have applied it.
pub(in crate::shard) async fn broadcast_config(core: &Rc<Core<Shard>>, new: Config) {
    let config = Arc::new(new);
    let for_control = config.clone();
    let taken = ask_control(core, |answer| ControlRequest::Configure { config: for_control, answer });
    on_all(core, move |shard, io| {
        listeners::configure(io, &shard.env.config, &config);
        shard.set_config(config.clone());
    })
    .await;
    taken.await;
}

/// Opens the listeners that `new` adds. Clients see no change until [`replace_listeners`].
async fn open(core: &Rc<Core<Shard>>, new: &Config, argument: &str, reason: &str) -> Result<NewListeners, String> {
    let held = on_all(core, |_, io| listeners::held(io)).await;
    listeners::reopen(new, &held).map_err(|error| {
        warn!("{error}");
        config_set_error_text(argument, reason)
    })
}

/// Makes each shard accept on its new listeners and close the unwanted ones. Existing connections stay open.
async fn replace_listeners(core: &Rc<Core<Shard>>, new: NewListeners) {
    let NewListeners { opened, wanted } = new;
    let wanted = Arc::new(wanted);
    let take = |own: Listeners, wanted: Arc<Vec<_>>| {
        move |_: &mut Shard, io: &mut ShardIo| listeners::replace_listeners(io, own, &wanted)
    };
    let taken: Vec<_> =
        opened.into_iter().enumerate().map(|(shard, own)| ask(core, shard, take(own, wanted.clone()))).collect();
    for taken in taken {
        taken.await;
    }
}
