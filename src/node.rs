//! The node: from a configuration to running executors.
//!
//! Opens the listeners, builds one shard an executor and the replication executor beside them, and waits until they end.

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use tracing::{error, info, warn};

use crate::acl::{self, Change, Compiler, DEFAULT_USER};
use crate::admin::{self, http};
use crate::base::memory;
use crate::base::random::{random_hex, random_u64};
use crate::commands::lookup::Commands;
use crate::config::cli::{self, Startup};
use crate::config::{Balance, Config, IoDriver};
use crate::observe::daemon::{self, Launcher, PidFile, Signals, Supervisor};
use crate::observe::logging;
use crate::persistence::check;
use crate::replication::cluster::{ClusterSide, MAX_BUS_LINKS};
use crate::replication::files::{self as data, Found};
use crate::replication::{self, Replication};
use crate::runtime::{self, DriverKind, Seat, files};
use crate::sentinel;
use crate::sentinel::driver::Watcher;
use crate::shard::{self, InProcess, Message, Shard, ShardIo, Shared, listeners};

/// From this many CPUs on, the replication executor has one of its own.
const CPUS_FOR_REPLICATION: usize = 4;

/// The whole process: command line, configuration, serving. Its exit code is redis-server's: 0 after an orderly end, 1 otherwise.
pub fn main() -> ExitCode {
    if let Some(code) = admin::main(std::env::args_os()) {
        return code;
    }
    if cli::is_sentinel(std::env::args_os()) {
        daemon::begin_with_small_pages();
    }
    let config = match cli::from_args(std::env::args_os()) {
        Ok(Startup::Serve(config)) => *config,
        Ok(Startup::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Ok(Startup::Check(checker, args)) => {
            return if check::main(checker, &args) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(error.exit_code());
        }
    };
    let mut launcher = None;
    match serve(config, &mut launcher) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            error!("{message}");
            eprintln!("{message}");
            if let Some(launcher) = launcher {
                launcher.failed(&message);
            }
            ExitCode::FAILURE
        }
    }
}

/// Serves until told to stop. The error is for the operator, and for the launcher should there be one by then.
fn serve(mut config: Config, launcher: &mut Option<Launcher>) -> Result<(), String> {
    daemon::ignore_signals();
    let commands = renamed_commands(&config)?;
    std::env::set_current_dir(&config.dir)
        .map_err(|error| format!("Can't chdir to '{}': {error}", config.dir.display()))?;
    let supervisor = Supervisor::detect(config.supervised);
    let in_background = config.daemonize && !supervisor.is_present();
    if in_background {
        // Before any thread exists.
        *launcher = Some(daemon::daemonize().map_err(|error| error.to_string())?);
    }
    // From here on they end the process in order, whatever it is doing.
    let signals = Signals::take().map_err(|error| format!("signalfd: {error}"))?;
    logging::init(config.loglevel, &config.logfile).map_err(|error| error.to_string())?;
    let users = Arc::new(declared_users(&config, &commands)?);
    let cpus = runtime::available_cpus();
    let placement = placement(&config, &cpus);
    let driver = runtime::Choice::new(match config.io_driver {
        // The rings of io_uring would be a third of its memory, and it has little to send.
        IoDriver::Auto if config.sentinel.is_some() => Some(DriverKind::Epoll),
        IoDriver::Auto => None,
        IoDriver::IoUring => Some(DriverKind::IoUring),
        IoDriver::Epoll => Some(DriverKind::Epoll),
    });
    let driver = driver.map_err(|error| format!("{error} Or set 'io-driver' to 'auto', to serve with epoll here."))?;
    fit_file_limit(&mut config, placement.len())?;
    let shards = placement.len() - 1;
    info!(
        "Basalt {} starts: {shards} shard{} on {} CPUs, PID: {}",
        env!("CARGO_PKG_VERSION"),
        if shards == 1 { "" } else { "s" },
        cpus.len(),
        std::process::id()
    );
    if config.file.is_none() {
        warn!("No config file given, using the default config. To give one, use: basalt /path/to/basalt.conf");
    }
    config.tls = config.load_tls().map_err(|reason| format!("Failed to configure TLS. {reason}"))?;
    let listeners = listeners::open(&config, shards)?;
    let pidfile = config
        .pidfile_path(in_background)
        .and_then(|path| PidFile::create(&path).inspect_err(|error| warn!("Failed to write PID file: {error}")).ok());
    let watcher = sentinel::driver::load(&config)?;
    let cluster = ClusterSide::open(&mut config, shards)?;
    let topology = cluster.as_ref().map(|cluster| Arc::new(cluster.machine.topology()));
    let id = random_hex();
    let found = if watcher.is_none() { data::find(&config, &id)? } else { Found::default() };
    // A node with data to load says that it is ready when it has them.
    let restores = found.has_data();
    let listens = if restores { "Listening on" } else { "Ready to accept connections" };
    if watcher.is_some() {
        logging::set_role(logging::Role::Sentinel);
    }
    let config = Arc::new(config);
    let mut shared = Shared::new(shards, id, restores);
    shared.choose_first_shards(&config);
    shared.in_process = start_http(&config)?;
    let shared = Arc::new(shared);
    let commands = Arc::new(commands);
    // Handed to the executors, each of which takes its own part.
    let listeners = Arc::new(Mutex::new(listeners));
    let beside = Arc::new(Mutex::new(Some((signals, watcher, found, cluster))));
    let seed = random_u64();
    let serve = {
        let (shared, config) = (shared.clone(), config.clone());
        move |seat: Seat<'_, Message>| {
            let id = seat.id();
            let (shared, config, commands) = (shared.clone(), config.clone(), commands.clone());
            if id == shards {
                let (signals, watcher, found, cluster) =
                    take(&beside, Option::take).expect("one executor beside the shards");
                if let Some((machine, store)) = watcher {
                    let make = |io: &mut ShardIo| Watcher::new(io, machine, store, config, signals);
                    return seat.serve(make, sentinel::driver::start);
                }
                let make = |io: &mut ShardIo| Replication::new(io, signals, shared, config, commands, found, cluster);
                return seat.serve(make, replication::start);
            }
            let listeners = take(&listeners, |listeners| std::mem::take(&mut listeners[id]));
            let make = |io: &mut ShardIo| {
                listeners.into_iter().for_each(|(token, fd)| io.listen(token, fd));
                if let Some(in_process) = shared.in_process.as_ref().filter(|_| id == 0) {
                    in_process.listen(io);
                }
                let mut shard = Shard::new(id, shared, config, commands, seed);
                shard.change_users(io, &users, None);
                if let Some(topology) = &topology {
                    shard.take_topology(io, topology.clone());
                }
                shard
            };
            seat.serve(make, shard::start)
        }
    };
    let executors = runtime::start(driver, &placement, serve).map_err(|error| error.to_string())?;
    shared.startup_memory.store(memory::used_bytes(), Ordering::Relaxed);
    info!("Server initialized");
    for (kind, port) in config.ports() {
        for address in &config.bind {
            info!("{listens} {kind} {address}:{port}");
        }
    }
    if !config.unixsocket.is_empty() {
        info!("{listens} unix {}", config.unixsocket);
    }
    if !restores && let Err(error) = supervisor.ready("Ready to accept connections") {
        warn!("{error}");
    }
    if let Some(launcher) = launcher.take() {
        launcher.ready();
    }
    let outcome = executors.join();
    if let Err(error) = supervisor.stopping("Shutting down") {
        warn!("{error}");
    }
    if !config.unixsocket.is_empty() {
        // A file that someone else removed already is as good.
        let _ = std::fs::remove_file(&config.unixsocket);
    }
    if let Some(Err(error)) = pidfile.map(PidFile::remove) {
        warn!("{error}");
    }
    info!("Basalt is now ready to exit, bye bye...");
    outcome
}

/// Opens `metrics-port`, if there is one. Its requests wait until the first shard listens to what is returned.
fn start_http(config: &Arc<Config>) -> Result<Option<Arc<InProcess>>, String> {
    if config.metrics_port == 0 {
        return Ok(None);
    }
    let failed = |error| format!("Failed to serve 'metrics-port': {error}");
    let sockets = listeners::open_single(config, config.metrics_port, listeners::LISTENER_TCP)?;
    let in_process = Arc::new(InProcess::new(config.clone()).map_err(failed)?);
    http::start(sockets.into_iter().map(|(_, fd)| fd), &in_process).map_err(failed)?;
    info!("Serving metrics over {} on port {}", if config.metrics_tls { "HTTPS" } else { "HTTP" }, config.metrics_port);
    Ok(Some(in_process))
}

fn take<T, R>(shared: &Mutex<T>, f: impl FnOnce(&mut T) -> R) -> R {
    f(&mut shared.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
}

fn declared_users(config: &Config, commands: &Commands) -> Result<Change, String> {
    let users = acl::file::load(Compiler { commands, config })
        .map_err(|error| format!("Aborting startup because of ACL errors: {error}"))?;
    if config.requirepass.is_set() && users[DEFAULT_USER].takes_any_password() {
        warn!("'requirepass' has no effect: the user 'default' is declared with 'nopass'.");
    }
    Ok(Change { set: users.into_values().collect(), ..Change::default() })
}

fn renamed_commands(config: &Config) -> Result<Commands, String> {
    let mut commands = if config.sentinel.is_some() { Commands::of_sentinel() } else { Commands::of_node() };
    for (old, new) in &config.rename_command {
        commands
            .rename(old.as_bytes(), new.as_bytes())
            .map_err(|error| format!("rename-command \"{old}\" \"{new}\": {error}"))?;
    }
    Ok(commands)
}

/// How many shards a node has that was not told: one CPU is left to the replication executor, and to whatever else runs on the machine. Of two CPUs that
/// would be half, so a node that follows its load may use both.
fn default_shards(config: &Config) -> usize {
    // Knows the quota of a container, which the affinity mask does not show.
    match std::thread::available_parallelism().map_or(1, usize::from) {
        2 if config.balance() == Balance::Yes => 2,
        usable => (usable - 1).max(1),
    }
}

/// The CPU of each executor, the replication executor last; `None` leaves it to the scheduler.
fn placement(config: &Config, cpus: &[usize]) -> Vec<Option<usize>> {
    let own_cpu = cpus.len() >= CPUS_FOR_REPLICATION;
    let shards = match config.shards as usize {
        // It has no keys that cores could share.
        _ if config.sentinel.is_some() => 1,
        0 => default_shards(config),
        shards => shards,
    };
    // More shards than CPUs share them, and are better left to the scheduler.
    let pinned = config.pin && shards <= cpus.len();
    let mut placement: Vec<_> = (0..shards).map(|shard| pinned.then(|| cpus[shard])).collect();
    placement.push(cpus.get(shards).copied().filter(|_| pinned && own_cpu));
    placement
}

/// Raises the limit of open files to what `maxclients` needs. Where that is not allowed, `maxclients` is lowered to what is.
fn fit_file_limit(config: &mut Config, executors: usize) -> Result<(), String> {
    let reserved = files::reserved(executors);
    let wanted = u64::from(config.maxclients) + reserved;
    // Few clusters need that many, so clients are not limited for their sake.
    let for_bus = if config.cluster_enabled { MAX_BUS_LINKS as u64 } else { 0 };
    let for_http = if config.metrics_port == 0 { 0 } else { http::MAX_FILES };
    let limit = files::raise_limit(wanted + for_bus + for_http);
    if limit >= wanted {
        return Ok(());
    }
    if limit <= reserved {
        return Err(format!(
            "The limit of open files is {limit}, too low for {executors} executors. Raise it to at least {wanted}: \
             'ulimit -n {wanted}', or LimitNOFILE={wanted} in a systemd unit."
        ));
    }
    let served = limit - reserved;
    warn!(
        "maxclients {} needs {wanted} open files, but the limit is {limit}: maxclients is now {served}. Raise the limit with 'ulimit -n'.",
        config.maxclients
    );
    // Lower than what it was, so it fits.
    config.maxclients = served as u32;
    Ok(())
}
