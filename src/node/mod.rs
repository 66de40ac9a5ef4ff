//! Node start-up and shutdown: turns a configuration into running executors.
//!
//! Opens the listeners, starts one executor per shard plus the control executor, adds shards on request, and waits for
//! all executors to exit.
//!
//! Applies the start-up directives, such as `dir`, `shards`, `server-cpulist`, `pin`, `io-driver` and
//! `rename-command`, and lowers `maxclients` to fit the limit on open files.

mod check_config;

use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, mpsc};

use tracing::{error, info, warn};

use crate::acl::file::DeclaredUsers;
use crate::acl::{self, Change, Compiler, DEFAULT_USER};
use crate::admin::{self, http};
use crate::base::random::{random_hex, random_u64};
use crate::base::version::VERSION;
use crate::base::{cgroup, memory, terminal};
use crate::commands::Flags;
use crate::commands::identity::REPORTED_VERSION;
use crate::commands::lookup::Commands;
use crate::config::cli::{self, Startup};
use crate::config::{Balance, Config, IoDriver};
use crate::control::cluster::{ClusterSide, GroupClusterSide, MAX_BUS_LINKS};
use crate::control::group::{GroupSide, await_room};
use crate::control::persistence::{self as data, StartupFiles};
use crate::control::{ControlExecutor, Opened};
use crate::net::tls;
use crate::observe::daemon::{self, ParentPipe, PidFile, Signals, Supervisor};
use crate::observe::{crash, logging, oom_score, process_title};
use crate::persistence::check;
use crate::ports::OpenPorts;
use crate::rdb::readers;
use crate::runtime;
use crate::runtime::{CONTROL, CpuOrder, DriverKind, Executors, Members, Seat, executor_bytes, file_limit};
use crate::sentinel;
use crate::sentinel::driver::Watcher;
use crate::shard::rebalance::add_shards;
use crate::shard::rebalance::add_shards::{PendingShards, Request};
use crate::shard::{self, InProcess, Message, Shard, ShardIo, Shared, listeners};
use crate::slots::{ImplicitTags, SlotMap};
use crate::tier::{self, Tier};
use crate::types::quote::Quoted;

/// Shards added at run time may together use at most the memory limit divided by this number. The limit exists because
/// a shard's own memory is never freed, and allocating it may cause keys to be evicted.
const GROWTH_MEMORY_DIVISOR: u64 = 4;

/// Runs the process: parses the command line, loads the configuration and serves. As in redis-server, the exit code is
/// 0 after a clean shutdown and 1 otherwise.
pub fn main() -> ExitCode {
    let args = admin::expand_help(process_title::take_arguments());
    if let Some(code) = admin::main(args.clone()) {
        return code;
    }
    if cli::is_sentinel(args.clone()) {
        daemon::reexec_without_huge_pages(&args);
    }
    let config = match cli::from_args(args) {
        Ok(Startup::Serve(config)) => *config,
        Ok(Startup::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Ok(Startup::Check(checker, args)) => {
            return if check::main(checker, &args) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        Ok(Startup::CheckConfig(review)) => return check_config::main(&review),
        Err(error) => {
            terminal::report(&error);
            return ExitCode::from(error.exit_code());
        }
    };
    let mut launcher = None;
    let code = match serve(config, &mut launcher) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            error!("{message}");
            terminal::report(&message);
            if let Some(launcher) = launcher {
                launcher.report_failure(&message);
            }
            ExitCode::FAILURE
        }
    };
    logging::flush();
    code
}

/// Serves until shutdown. The error message is meant for the operator. If the process daemonizes, `launcher` is set to
/// a pipe to the parent process, so that the caller can forward the error.
fn serve(mut config: Config, launcher: &mut Option<ParentPipe>) -> Result<(), String> {
    daemon::ignore_signals();
    REPORTED_VERSION.get_or_init(|| config.reported_redis_version.clone());
    let (commands, errors) = renamed_commands(&config);
    errors.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))?;
    enter_dir(&config)?;
    // Threads inherit their CPUs, so this must happen before any is started.
    let cpu_warning = keep_to_listed_cpus(&config);
    let supervisor = Supervisor::detect(config.supervised);
    let in_background = config.daemonize && !supervisor.is_present();
    if in_background {
        // Daemonizing forks the process, so it must happen before any thread is started.
        *launcher = Some(daemon::daemonize().map_err(|error| error.to_string())?);
    }
    // From here on, SIGINT and SIGTERM cause a clean shutdown, whatever the process is doing.
    let signals = Signals::take().map_err(|error| format!("signalfd: {error}"))?;
    if config.sentinel.is_some() {
        logging::set_role(logging::Role::Sentinel);
    }
    logging::init(&config).map_err(|error| error.to_string())?;
    let commands = Arc::new(commands);
    // A trial has no log. Its parent shows what it prints to standard error.
    if !config.is_trial() {
        crash::install(commands.clone()).map_err(|error| format!("Can't prepare crash reports: {error}"))?;
    }
    config.warnings.iter().chain(&cpu_warning).for_each(|warning| warn!("{warning}"));
    oom_score::init(&config);
    readers::set_older(config.rdb_older_readers);
    ImplicitTags::new(config.implicit_tags().to_vec()).install();
    let declared = declared_users(&config, &commands)?;
    let cpus = runtime::available_cpus();
    let cpu_order = if config.pin { CpuOrder::of_host(&cpus) } else { CpuOrder::default() };
    let placement = cpu_order.place(shard_count(&config));
    let driver = runtime::Choice::new(match config.io_driver {
        // A Sentinel uses epoll. It has little traffic, and io_uring's ring buffers would make up a third of its memory
        // use.
        IoDriver::Auto if config.sentinel.is_some() => Some(DriverKind::Epoll),
        IoDriver::Auto => None,
        IoDriver::IoUring => Some(DriverKind::IoUring),
        IoDriver::Epoll => Some(DriverKind::Epoll),
    });
    let driver = driver.map_err(|error| format!("{error} Or set 'io-driver' to 'auto', to use epoll instead."))?;
    let shards = placement.shards.len();
    raise_file_limit_or_lower_maxclients(&mut config, shards)?;
    info!(
        "Basalt {VERSION} starts: {} on {}, PID: {}",
        terminal::count_of(shards, "shard"),
        terminal::count_of(cpus.len(), "CPU"),
        std::process::id()
    );
    if config.file.is_none() {
        warn!("No config file given, using the default config. To give one, use: basalt /path/to/basalt.conf");
    }
    config.warn_of_capped_shards(shards);
    config.log_maxmemory();
    config.tls = load_tls(&config)?;
    if !await_room(&config, &signals) {
        return Ok(());
    }
    let listeners = if config.is_trial() { vec![Vec::new()] } else { listeners::open(&config, shards)? };
    let pidfile = config
        .pidfile_path(in_background)
        .and_then(|path| PidFile::create(&path).inspect_err(|error| warn!("Failed to write PID file: {error}")).ok());
    let watcher = sentinel::driver::load(&config)?;
    let mut group = GroupSide::open(&mut config)?;
    let of_group = group.as_ref().and_then(|group| group.users());
    let users = Arc::new(of_group.map_or(declared, |list| users_of_group(list, &config, &commands)));
    let ports = OpenPorts::open(&config)?;
    warn_of_open_bus(&config);
    let cluster = ClusterSide::open(&mut config, shards)?;
    let group_cluster = GroupClusterSide::open(&config, shards)?;
    let topology = cluster.as_ref().map(|cluster| Arc::new(cluster.machine.topology()));
    let topology = topology.or_else(|| Some(group_cluster.as_ref()?.topology()));
    let id = random_hex();
    let found = if watcher.is_none() { data::find(&config, &id)? } else { StartupFiles::default() };
    let tier = open_tier(&config)?;
    // A node with data to load reports readiness only after loading.
    let restores = found.has_data();
    let file_bytes = restores.then(|| found.total_bytes());
    let listens = if restores { "Listening on" } else { "Ready to accept connections" };
    let config = Arc::new(config);
    let (starter, requests) = mpsc::channel();
    let mut shared = Shared::new(shards, id, starter);
    shared.choose_initial_shards(&config, restores);
    shared.process.group_ports = ports.as_ref().map(|ports| ports.exchange.clone());
    group.iter_mut().for_each(|group| group.prepare(&config, &shared, &users));
    shared.process.in_process = start_http(&config)?;
    let shared = Arc::new(shared);
    // All executor threads share this list, and each shard removes its own listeners from it.
    let listeners = Arc::new(Mutex::new(listeners));
    let control_state = Arc::new(Mutex::new(Some((watcher, Opened { signals, found, cluster, group, group_cluster }))));
    let seed = random_u64();
    let serve = {
        let (shared, config, commands) = (shared.clone(), config.clone(), commands.clone());
        move |seat: Seat<'_, Message>| {
            let id = seat.id();
            let (shared, config, commands) = (shared.clone(), config.clone(), commands.clone());
            if id == CONTROL {
                let (watcher, opened) =
                    with_locked(&control_state, Option::take).expect("there is only one control executor");
                if let Some((machine, store)) = watcher {
                    let make = |io: &mut ShardIo| Watcher::new(io, machine, store, config, opened.signals);
                    return seat.serve(make, sentinel::driver::start);
                }
                let make = |io: &mut ShardIo| ControlExecutor::new(io, opened, shared, config, commands, seed);
                return seat.serve(make, |_| ());
            }
            let listeners = with_locked(&listeners, |listeners| std::mem::take(&mut listeners[id]));
            let make = |io: &mut ShardIo| {
                listeners.into_iter().for_each(|(token, fd)| io.listen(token, fd));
                if let Some(in_process) = shared.process.in_process.as_ref().filter(|_| id == 0) {
                    in_process.listen(io);
                }
                if let Some(ports) = shared.process.group_ports.as_ref().filter(|_| id == 0) {
                    ports.listen(io);
                }
                let mut shard =
                    Shard::new(id, shared.shards.initial_slots.copy(), shared.clone(), config, commands, seed);
                shard.set_initial_role(file_bytes);
                shard.change_users(io, &users, None);
                if let Some(topology) = &topology {
                    shard.take_topology(io, topology.clone());
                }
                shard
            };
            let outcome = seat.serve(make, shard::start);
            if id == 0 {
                // The send fails only if the main thread has already failed.
                let _ = shared.process.starter.send(Request::End);
            }
            outcome
        }
    };
    let executors = runtime::start(driver, &placement, serve).map_err(|error| error.to_string())?;
    crash::note_driver(executors.driver());
    if let Some(tier) = &tier {
        runtime::storage::start(tier.0, executors.driver(), shards)
            .map_err(|error| format!("The tier's threads cannot start: {error}"))?;
    }
    ports.map_or(Ok(()), |ports| ports.start(config.clone(), commands.clone()))?;
    shared.memory.startup_bytes.store(memory::used_bytes(), Ordering::Relaxed);
    info!("Server initialized");
    for (kind, port) in config.ports() {
        for address in &config.bind {
            let condition = if address.optional { " (if that address is available)" } else { "" };
            info!("{listens} {kind} {}:{port}{condition}", address.host);
        }
    }
    if !config.unixsocket.is_empty() {
        info!("{listens} unix {}", config.unixsocket.display());
    }
    if !restores && let Err(error) = supervisor.ready("Ready to accept connections") {
        warn!("{error}");
    }
    if let Some(launcher) = launcher.take() {
        launcher.ready();
    }
    let outcome = Node { executors, cpus, cpu_order, shared, commands, seed }.run(&requests);
    if let Err(error) = supervisor.notify_stopping("Shutting down") {
        warn!("{error}");
    }
    if !config.unixsocket.is_empty() {
        // It is fine if the file has already been removed.
        let _ = std::fs::remove_file(&config.unixsocket);
    }
    drop(tier);
    if let Some(Err(error)) = pidfile.map(PidFile::remove) {
        warn!("{error}");
    }
    info!("Basalt is now ready to exit, bye bye...");
    outcome
}

/// Removes the tier's file when dropped, so that a failed start also frees the disk.
struct OpenTier(&'static Tier);

impl Drop for OpenTier {
    fn drop(&mut self) {
        self.0.file.remove();
    }
}

fn open_tier(config: &Config) -> Result<Option<OpenTier>, String> {
    let Some(dir) = tier_dir(config)? else { return Ok(None) };
    check_tier(config, dir)?.iter().for_each(|warning| warn!("{warning}"));
    Ok(Some(OpenTier(tier::open(dir, config.tier_size)?)))
}

/// Returns the tier's folder, or `None` if this process has no tier.
fn tier_dir(config: &Config) -> Result<Option<&Path>, String> {
    if config.is_trial() || config.sentinel.is_some() {
        return Ok(None);
    } else if config.tier_dir.is_empty() {
        return if config.tier_size == 0 { Ok(None) } else { Err("'tier-size' needs a 'tier-dir'.".to_owned()) };
    }
    Ok(Some(Path::new(&config.tier_dir)))
}

/// Returns the warnings about the tier, or the reason why it cannot be opened.
fn check_tier(config: &Config, dir: &Path) -> Result<Vec<String>, String> {
    tier::check(dir, config.tier_size)?;
    let unused = (config.maxmemory == 0).then(|| "The tier stays empty until 'maxmemory' is set.".to_owned());
    Ok(unused.into_iter().chain(tier::check_file_system(dir, config.tier_size, config.maxmemory)?).collect())
}

/// The state of the main thread while the executors run. Additional executors are started from the main thread, because
/// that thread is not pinned to a CPU and serves no clients.
struct Node {
    executors: Executors,
    cpus: Vec<usize>,
    cpu_order: CpuOrder,
    shared: Arc<Shared>,
    commands: Arc<Commands>,
    seed: u64,
}

impl Node {
    /// Handles requests to start shards, and returns when all executors have exited. Between requests it watches the
    /// container's limits, so that no shard has to read files.
    fn run(mut self, requests: &mpsc::Receiver<Request>) -> Result<(), String> {
        loop {
            match requests.recv_timeout(cgroup::REFRESH_INTERVAL) {
                // The receiver is gone only if the process is exiting.
                Ok(Request::Start { config, members, reply }) => drop(reply.send(self.start_shards(config, members))),
                Ok(Request::Joined(executors)) => self.executors.append(executors),
                Ok(Request::End) | Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    cgroup::refresh();
                    self.shared.shards.processors.read_quota();
                }
            }
        }
        self.executors.join()
    }

    fn start_shards(&self, config: Arc<Config>, members: Members<Message>) -> Result<Option<PendingShards>, String> {
        let placement = self.cpu_order.place(shard_count(&config));
        let new = members.shards()..placement.shards.len();
        if new.is_empty() {
            return Ok(None);
        }
        check_resources(&config, self.shared.shards.initial_slots.shard_count(), &new)?;
        let replication_cpus = config.pin.then(|| placement.replication.map_or(self.cpus.clone(), |cpu| vec![cpu]));
        let (admissions, waits): (Vec<_>, Vec<_>) =
            new.clone().map(|_| mpsc::channel()).map(|(admission, wait)| (admission, Mutex::new(wait))).unzip();
        let (shared, commands, seed, waits) = (self.shared.clone(), self.commands.clone(), self.seed, Arc::new(waits));
        let serve = move |seat: Seat<'_, Message>| {
            let (id, slots) = (seat.id(), SlotMap::even_over(1, new.end));
            let make = |_: &mut ShardIo| Shard::new(id, slots, shared.clone(), config.clone(), commands.clone(), seed);
            seat.serve_if(make, |core| with_locked(&waits[id - new.start], |wait| add_shards::join(core, wait)))
        };
        let (executors, mut shard_links) =
            self.executors.start_more(members, &placement, serve).map_err(|error| error.to_string())?;
        let replication_links = shard_links.remove(0);
        Ok(Some(PendingShards {
            executors,
            control_links: replication_links,
            shard_links,
            admissions,
            control_cpus: replication_cpus,
        }))
    }
}

/// Checks that there are enough memory, file descriptors and ports to add the shards in the range `new`. `first` is the
/// number of shards that the node started with.
fn check_resources(config: &Config, first: usize, new: &Range<usize>) -> Result<(), String> {
    let bytes = (executor_bytes(new.end) - executor_bytes(first)) as u64;
    let (limit, name) = match config.maxmemory {
        0 => (
            cgroup::available_bytes(),
            cgroup::memory_limit().map_or("this machine's memory", |_| "the container's memory"),
        ),
        limit => (limit, "'maxmemory'"),
    };
    if limit > 0 && bytes > limit / GROWTH_MEMORY_DIVISOR {
        let (shards, mib) = (new.end, bytes.div_ceil(1 << 20));
        return Err(format!(
            "{shards} shards would take {mib} MiB more than the {first} at the start, which is over 1/{GROWTH_MEMORY_DIVISOR} of {name}"
        ));
    }
    let per_client = config.descriptors_per_client();
    let reserved = file_limit::reserved_descriptors(new.end, config.listeners_per_shard());
    file_limit::check_limit(config.maxclients, per_client, reserved).map_err(|_| {
        let wanted = u64::from(config.maxclients) * per_client + reserved;
        format!("{} shards need a limit of {wanted} open files. Raise it, or lower 'maxclients'", new.end)
    })?;
    listeners::check_shard_ports(config, new.clone())
}

/// Starts the HTTP server on `metrics-port`, if that is configured. Returns the in-process endpoint through which HTTP
/// requests connect to the node. They wait until shard 0 listens on it.
fn start_http(config: &Arc<Config>) -> Result<Option<Arc<InProcess>>, String> {
    if config.metrics_port == 0 {
        return Ok(None);
    }
    let failed = |error| format!("Failed to serve 'metrics-port': {error}");
    let sockets = listeners::open_single(config, config.metrics_port, listeners::Listener::Tcp)?;
    let in_process = Arc::new(InProcess::new(config.clone()).map_err(failed)?);
    http::start(sockets.into_iter().map(|(_, fd)| fd), &in_process).map_err(failed)?;
    info!("Serving metrics over {} on port {}", if config.metrics_tls { "HTTPS" } else { "HTTP" }, config.metrics_port);
    Ok(Some(in_process))
}

fn with_locked<T, R>(shared: &Mutex<T>, f: impl FnOnce(&mut T) -> R) -> R {
    f(&mut shared.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
}

fn warn_of_open_bus(config: &Config) {
    if config.has_open_bus() {
        warn!(
            "The cluster bus has no password. Any host that reaches its port can pose as a node, take slots and obtain \
             'masterauth'. Keep the port behind a firewall, or set 'tls-cluster yes'."
        );
    }
}

fn declared_users(config: &Config, commands: &Commands) -> Result<Change, String> {
    let users = acl::file::load(Compiler { commands, config })
        .map_err(|error| format!("Aborting startup because of ACL errors: {error}"))?;
    password_warnings(config, &users).iter().for_each(|warning| warn!("{warning}"));
    acl::absent::warning(users.values()).iter().for_each(|warning| warn!("{warning}"));
    Ok(Change { set: users.into_values().collect(), ..Change::default() })
}

fn users_of_group(list: &[u8], config: &Config, commands: &Commands) -> Change {
    info!("Group: the users in group.users count instead of 'requirepass', 'user' and 'aclfile'.");
    acl::list::change_to(list, &acl::Users::new(&config.requirepass), Compiler { commands, config })
}

/// Returns the warnings about a default user who needs no password.
fn password_warnings(config: &Config, users: &DeclaredUsers) -> Vec<&'static str> {
    let user = &users[DEFAULT_USER];
    let mut warnings = Vec::new();
    if user.takes_any_password() && config.requirepass.is_set() {
        warnings.push("'requirepass' has no effect: the user 'default' is declared with 'nopass'.");
    }
    if user.takes_any_password() && user.is_enabled() && config.sentinel.is_none() && config.admits_other_machines() {
        warnings.push(
            "WARNING: protected mode is off and the default user has no password. Whoever can reach this node's port \
             can read and change all data. Set 'requirepass', or publish the port only to networks that you trust.",
        );
    }
    warnings
}

/// Returns the commands after all valid `rename-command` lines, and the index and error of each other line.
fn renamed_commands(config: &Config) -> (Commands, Vec<(usize, String)>) {
    let mut commands = if config.sentinel.is_some() { Commands::for_sentinel() } else { Commands::for_node() };
    let mut errors = Vec::new();
    for (index, (old, new)) in config.rename_command.iter().enumerate() {
        let original = commands.find_original(&new.to_ascii_lowercase()).filter(|id| commands.find(old) != Some(*id));
        let error = match commands.rename(old, new) {
            Err(error) => error.to_string(),
            // The primary's stream would run another command here, without an error.
            Ok(()) if config.group.is_some() && original.is_some_and(|id| commands.get(id).flags.has(Flags::WRITE)) => {
                "In a group, no other command may take the name of a write command".to_owned()
            }
            Ok(()) => continue,
        };
        errors.push((index, format!("rename-command {} {}: {error}", Quoted(old), Quoted(new))));
    }
    (commands, errors)
}

fn enter_dir(config: &Config) -> Result<(), String> {
    std::env::set_current_dir(&config.dir)
        .map_err(|error| format!("Can't chdir to '{}': {error}", config.dir.display()))
}

fn load_tls(config: &Config) -> Result<Option<tls::Context>, String> {
    config.load_tls().map_err(|reason| format!("Failed to configure TLS. {reason}"))
}

/// Applies `server-cpulist` to this thread. Returns a warning if that fails; as in Redis, the node then starts anyway.
fn keep_to_listed_cpus(config: &Config) -> Option<String> {
    let cpus = Some(config.listed_cpus()).filter(|cpus| !cpus.is_empty())?;
    let error = runtime::set_affinity(&cpus).err()?;
    Some(format!("'server-cpulist' has no effect: this process cannot run on any of those CPUs: {error}."))
}

/// Returns the default number of shards: the number of CPUs minus one, which leaves a CPU for the control executor and
/// other processes. With exactly two CPUs and `shards-balance yes`, returns 2, so that half of the machine is not left
/// idle.
fn default_shard_count(config: &Config) -> usize {
    // Unlike the affinity mask, this accounts for a container's CPU quota.
    match std::thread::available_parallelism().map_or(1, usize::from) {
        2 if config.balance() == Balance::Yes => 2,
        usable => (usable - 1).max(1),
    }
}

fn shard_count(config: &Config) -> usize {
    let wanted = match config.shards as usize {
        // A Sentinel has no keys to divide among shards.
        _ if config.sentinel.is_some() => 1,
        0 => default_shard_count(config),
        shards => shards,
    };
    if let Err(reason) = config.check_room_for_shards(wanted) {
        warn!("{reason}");
    }
    wanted.min(config.max_shards())
}

/// Raises the open file limit to what `maxclients` needs. If that is not permitted, lowers `maxclients` to fit the
/// limit.
fn raise_file_limit_or_lower_maxclients(config: &mut Config, shards: usize) -> Result<(), String> {
    let reserved = file_limit::reserved_descriptors(shards, config.listeners_per_shard());
    let per_client = config.descriptors_per_client();
    let wanted = u64::from(config.maxclients) * per_client + reserved;
    // Also request descriptors for the maximum number of cluster bus links. Few clusters need that many, so
    // `maxclients` is not lowered if this part of the request is refused.
    let for_bus = if config.cluster_enabled { MAX_BUS_LINKS as u64 } else { 0 };
    let for_http = if config.metrics_port == 0 { 0 } else { http::MAX_FILE_DESCRIPTORS };
    let has_reserve = config.group.is_some() || config.tls_port != 0;
    let for_reserve = if has_reserve { 2 * shard::limits::RESERVED_CONNECTIONS as u64 } else { 0 };
    let limit = file_limit::raise_limit(wanted + for_bus + for_http + for_reserve);
    if limit >= wanted {
        return Ok(());
    }
    if limit < reserved + per_client {
        return Err(format!(
            "The limit of open files is {limit}, too low for {shards} shards. Raise it to at least {wanted}: \
             'ulimit -n {wanted}', or LimitNOFILE={wanted} in a systemd unit."
        ));
    }
    let served = (limit - reserved) / per_client;
    warn!(
        "maxclients {} needs {wanted} open files, but the limit is {limit}: maxclients is now {served}. Raise the limit with 'ulimit -n'.",
        config.maxclients
    );
    // The value is below the old `maxclients`, so it fits in a `u32`.
    config.maxclients = served as u32;
    Ok(())
}
