//! Runs the Sentinel state machine on its executor: sockets, client commands, the state file, scripts and the clock.
//!
//! Invariants
//! - A state change is saved to disk before any message that depends on it is sent.
//! - Each of the state machine's connections has one socket, and receives no events from an earlier socket.

use std::collections::HashMap;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{error, warn};

use super::link::{ConnectionKind, LinkId};
use super::store::Store;
use super::{Action, Event, Sentinel};
use crate::base::random::{random_hex, random_u64};
use crate::commands::Error;
use crate::config::{Config, ConfigError, SentinelLine};
use crate::net::{Links, Resolver, Target, resolver};
use crate::observe::daemon::{Signals, with_default_signals};
use crate::resp::reply::{self, MAX_REPLY_BYTES};
use crate::resp::{Out, OwnedArgs, Proto, Writer};
use crate::runtime::{Core, Event as SocketEvent, ExecutorId, Service, SocketId, tokens};
use crate::shard::control::ControlRequest;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};
use crate::types::byte_text;

tokens! {
    /// The descriptors that Sentinel's executor watches.
    enum Token {
        Signals,
        /// Names that links connect to.
        LinkResolver,
        /// Names that the state machine has asked for.
        Resolver,
    }
}

/// Maximum unsent bytes for an instance that is not reading. Beyond this, the link is closed.
const MAX_UNSENT_BYTES: usize = 256 * 1024;
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Timer granularity: deadlines are rounded up to a multiple of this, so that close ones fire together.
const TIMER_GRANULARITY_MS: u64 = 5;
/// Interval at which running scripts are polled.
const SCRIPT_POLL_MS: u64 = 100;
/// Exit code reported for a script that cannot be started. It causes no retry.
const SCRIPT_NOT_STARTED_EXIT_CODE: i32 = 2;
/// Exit code of a simulated crash, the same as in Redis.
const SIMULATED_CRASH_EXIT_CODE: i32 = 99;

struct Connection {
    socket: SocketId,
    input: Vec<u8>,
}

pub(crate) struct Watcher {
    machine: Sentinel,
    store: Store,
    config: Arc<Config>,
    started: Instant,
    /// Time of the state machine's next wake-up.
    alarm_ms: u64,
    links: Links,
    resolver: Option<Resolver>,
    sockets: HashMap<SocketId, (LinkId, ConnectionKind)>,
    connections: HashMap<(LinkId, ConnectionKind), Connection>,
    scripts: HashMap<u64, Child>,
    signals: Signals,
    stop: bool,
}

/// Builds the Sentinel state machine from the configuration, or returns `None` if this process is a data node. The
/// error text is for the operator.
pub(crate) fn load(config: &Config) -> Result<Option<(Sentinel, Store)>, String> {
    let Some(lines) = &config.sentinel else { return Ok(None) };
    let (store, directives) = Store::open(config, lines)?;
    store.check_writable(config)?;
    let mut machine = load_directives(lines, &directives, ConfigError::to_string).map_err(|mut all| all.remove(0))?;
    store.create()?;
    machine.log_level = config.loglevel;
    let identity = &mut machine.identity;
    identity.port = config.replication_port();
    identity.requirepass = config.requirepass.is_set().then(|| byte_text::encode(config.requirepass.expose()));
    if identity.id.is_empty() {
        identity.id = random_hex();
    }
    // A Sentinel that cannot save its state cannot vote. Fail at start-up instead of at the first failover.
    if !store.save(config, &machine.directives()) {
        return Err(
            "Sentinel cannot save its state, as the log says. Exiting... Let this user write to the config file, \
                    or name a 'sentinel state-file'."
                .to_owned(),
        );
    }
    Ok(Some((machine, store)))
}

/// Returns all errors that [`load`] could report, one line each. Writes nothing.
pub(crate) fn check(config: &Config) -> Vec<String> {
    let Some(lines) = &config.sentinel else { return Vec::new() };
    let (store, directives) = match Store::open(config, lines) {
        Ok(opened) => opened,
        Err(error) => return vec![error],
    };
    let mut errors = load_directives(lines, &directives, ConfigError::summary).err().unwrap_or_default();
    errors.extend(store.check_writable(config).err());
    errors
}

/// Builds the state machine from `directives`, or fails with at least one error. `show` formats the error of a
/// directive that is one of the configuration's `lines`.
fn load_directives(
    lines: &[SentinelLine],
    directives: &[Vec<String>],
    show: fn(&ConfigError) -> String,
) -> Result<Sentinel, Vec<String>> {
    let describe = |(index, error): (usize, String)| match lines.iter().find(|line| line.words == directives[index]) {
        Some(line) => show(&line.error(error)),
        None => format!("Invalid line 'sentinel {} ...' in the saved state: {error}", directives[index][0]),
    };
    let mut machine = Sentinel::new(random_u64(), 0);
    machine.load(directives).map_err(|errors| errors.into_iter().map(describe).collect::<Vec<_>>())?;
    Ok(machine)
}

/// Starts monitoring.
pub(crate) fn start(core: &Rc<Core<Watcher>>) {
    core.with(|watcher, io| {
        watcher.machine.start();
        for name in watcher.machine.host_names() {
            watcher.resolve(io, &name);
        }
        watcher.dispatch(io, Event::Woken);
    });
}

impl Service for Watcher {
    type Message = Message;

    fn on_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        if let Some(event) = self.links.on_event(io, event) {
            self.on_socket_event(io, event);
        }
    }

    fn on_message(&mut self, io: &mut ShardIo, _from: ExecutorId, message: Message) {
        match message {
            Message::Stop => self.stop = true,
            Message::Control(control) => self.on_control(io, *control),
            _ => error!("Sentinel received a message intended for a data node."),
        }
    }

    fn end_tick(&mut self, io: &mut ShardIo) {
        self.wake_if_due(io);
    }

    fn deadline(&self) -> Option<Instant> {
        self.started.checked_add(Duration::from_millis(self.alarm_ms))
    }

    fn stopping(&self) -> bool {
        self.stop
    }
}

impl Watcher {
    pub(crate) fn new(
        io: &mut ShardIo,
        machine: Sentinel,
        store: Store,
        config: Arc<Config>,
        signals: Signals,
    ) -> Watcher {
        io.watch(Token::Signals, signals.fd());
        Watcher {
            machine,
            store,
            config,
            started: Instant::now(),
            alarm_ms: 0,
            links: Links::new(Token::LinkResolver),
            resolver: None,
            sockets: HashMap::new(),
            connections: HashMap::new(),
            scripts: HashMap::new(),
            signals,
            stop: false,
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    // Time

    /// Wakes the state machine if the alarm is due, and re-arms the alarm. The alarm is never postponed, because a
    /// steady stream of ticks would then keep it from firing.
    fn wake_if_due(&mut self, io: &mut ShardIo) {
        if self.alarm_ms <= self.now_ms() {
            self.alarm_ms = u64::MAX;
            self.reap_scripts(io);
            self.links.check_timeouts(io, Instant::now());
            self.dispatch(io, Event::Woken);
        }
        let now_ms = self.now_ms();
        let poll_ms = if self.scripts.is_empty() { u64::MAX } else { now_ms + SCRIPT_POLL_MS };
        // Coalesce deadlines that are close together.
        let wakes_at = self.machine.wakes_at().min(poll_ms).max(now_ms + 1).next_multiple_of(TIMER_GRANULARITY_MS);
        self.alarm_ms = self.alarm_ms.min(wakes_at);
    }

    // The state machine

    fn dispatch(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.now_ms();
        self.machine.handle(event, now_ms);
        self.save();
        self.run_actions(io);
    }

    /// Saves any unsaved state. Returns whether the state is on disk.
    fn save(&mut self) -> bool {
        let mut is_saved = true;
        // Loop, because a save can change the state again: once its own vote is on disk, a Sentinel may be elected
        // immediately.
        while self.machine.take_unsaved() {
            let began_ms = self.now_ms();
            is_saved = self.store.save(&self.config, &self.machine.directives());
            self.machine.save_ms = self.now_ms() - began_ms;
            self.machine.saved(is_saved);
        }
        is_saved
    }

    fn run_actions(&mut self, io: &mut ShardIo) {
        for action in self.machine.take_actions() {
            match action {
                Action::Connect { link, line, address } => {
                    let target = Target {
                        host: address.host,
                        port: address.port,
                        from: self.config.bind_source_addr.parse().ok(),
                        keepalive: KEEPALIVE,
                        max_unsent_bytes: MAX_UNSENT_BYTES,
                        tls: self.config.replication_tls(),
                    };
                    let socket = self.links.open(io, target);
                    self.sockets.insert(socket, (link, line));
                    self.connections.insert((link, line), Connection { socket, input: Vec::new() });
                }
                Action::Send { link, line, bytes } => {
                    if let Some(connection) = self.connections.get(&(link, line)) {
                        // The outcome of the send is not checked, because an instance that stops reading is detected by
                        // its missing replies.
                        self.links.send(io, connection.socket, &bytes);
                    }
                }
                Action::Close { link, line } => self.close(io, link, line),
                Action::Resolve { name } => self.resolve(io, &name),
                Action::Publish { channel, message } => {
                    io.post(0, Message::order(Order::Publish { channel, message }));
                }
                Action::RunScript { job, words } => self.run_script(job, &words),
                Action::KillScript { job } => {
                    if let Some(Err(error)) = self.scripts.get_mut(&job).map(Child::kill) {
                        warn!("Failed to kill a script that timed out: {error}");
                    }
                }
                Action::Crash => std::process::exit(SIMULATED_CRASH_EXIT_CODE),
            }
        }
    }

    // Connections

    fn close(&mut self, io: &mut ShardIo, link: LinkId, line: ConnectionKind) {
        if let Some(connection) = self.connections.remove(&(link, line)) {
            self.sockets.remove(&connection.socket);
            self.links.close(io, connection.socket);
        }
    }

    fn on_socket_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        match event {
            SocketEvent::Readable { token } => match Token::from(token) {
                Token::Signals => self.handle_signals(io),
                Token::Resolver => self.on_resolved(io),
                Token::LinkResolver => {}
            },
            SocketEvent::Connected { socket, error: None } => self.on_connected(io, socket),
            SocketEvent::Connected { socket, error: Some(error) } | SocketEvent::SendFailed { socket, error } => {
                self.on_lost(io, socket, Some(&error));
            }
            SocketEvent::Ended { socket, error } => self.on_lost(io, socket, error.as_ref()),
            SocketEvent::Received { socket, data } => self.on_received(io, socket, data),
            SocketEvent::ReceivedInto { .. }
            | SocketEvent::Stopped { .. }
            | SocketEvent::SentPart { .. }
            | SocketEvent::Sent { .. }
            | SocketEvent::Accepted { .. }
            | SocketEvent::AcceptFailed { .. } => {}
        }
    }

    fn on_connected(&mut self, io: &mut ShardIo, socket: SocketId) {
        let Some((link, line)) = self.sockets.get(&socket).copied() else { return };
        io.start_receiving(socket);
        let ends = self.links.endpoints(socket);
        let ip = |address: Option<std::net::SocketAddr>| address.map(|address| address.ip().to_canonical());
        let (own_ip, peer_ip) = (ip(ends.and_then(|ends| ends.local)), ip(ends.and_then(|ends| ends.peer)));
        self.dispatch(io, Event::Connected { link, line, own_ip, peer_ip });
    }

    fn on_lost(&mut self, io: &mut ShardIo, socket: SocketId, error: Option<&std::io::Error>) {
        let Some((link, line)) = self.sockets.get(&socket).copied() else { return };
        self.close(io, link, line);
        let refused = error.is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused);
        self.dispatch(io, Event::Lost { link, line, refused });
    }

    fn on_received(&mut self, io: &mut ShardIo, socket: SocketId, data: &[u8]) {
        let Some((link, line)) = self.sockets.get(&socket).copied() else { return };
        let Some(connection) = self.connections.get_mut(&(link, line)) else { return };
        connection.input.extend_from_slice(data);
        let input = std::mem::take(&mut connection.input);
        let mut rest = &input[..];
        // Check the socket before each reply, because handling the previous reply may have closed the connection.
        while self.sockets.contains_key(&socket) {
            match reply::parse(rest) {
                Ok(Some((reply, len))) => {
                    rest = &rest[len..];
                    self.dispatch(io, Event::Replied { link, line, reply: &reply });
                }
                Ok(None) => {
                    debug_assert!(rest.len() < MAX_REPLY_BYTES);
                    if let Some(connection) = self.connections.get_mut(&(link, line)) {
                        connection.input = rest.to_vec();
                    }
                    return;
                }
                Err(reply::InvalidReply) => {
                    warn!("Invalid reply from a monitored instance: closing the connection.");
                    return self.on_lost(io, socket, None);
                }
            }
        }
    }

    // Names

    fn resolve(&mut self, io: &mut ShardIo, name: &str) {
        if self.resolver.is_none() {
            match Resolver::new(resolver::resolve_with_system) {
                Ok(resolver) => {
                    io.watch(Token::Resolver, resolver.fd());
                    self.resolver = Some(resolver);
                }
                Err(error) => return warn!("The host name {name} cannot be resolved: {error}"),
            }
        }
        if let Some(resolver) = &mut self.resolver {
            resolver.request(name);
        }
    }

    fn on_resolved(&mut self, io: &mut ShardIo) {
        let answers = self.resolver.as_mut().map(Resolver::answers).into_iter().flatten().collect::<Vec<_>>();
        for (name, found) in answers {
            match found.map(|addresses| addresses.first().map(|address| address.ip().to_canonical())) {
                Ok(Some(ip)) => self.dispatch(io, Event::Resolved { name: &name, ip }),
                Ok(None) => warn!("Failed to resolve hostname '{name}'"),
                Err(error) => warn!("Failed to resolve hostname '{name}': {error}"),
            }
        }
    }

    // Scripts

    fn run_script(&mut self, job: u64, words: &[String]) {
        let Some((path, arguments)) = words.split_first() else { return };
        let arguments = arguments.iter().map(|word| byte_text::decode_os(word));
        match with_default_signals(&mut Command::new(byte_text::decode_os(path)))
            .args(arguments)
            .stdin(Stdio::null())
            .spawn()
        {
            Ok(child) => {
                self.machine.script_started(job, child.id());
                self.scripts.insert(job, child);
            }
            Err(error) => {
                warn!("The script {path} cannot be started: {error}");
                let now_ms = self.now_ms();
                self.machine.handle(Event::ScriptEnded { job, code: SCRIPT_NOT_STARTED_EXIT_CODE, signal: 0 }, now_ms);
            }
        }
    }

    fn reap_scripts(&mut self, io: &mut ShardIo) {
        let mut ended = Vec::new();
        self.scripts.retain(|job, child| match child.try_wait() {
            Ok(None) => true,
            Ok(Some(status)) => {
                ended.push((*job, status.code().unwrap_or(0), status.signal().unwrap_or(0)));
                false
            }
            Err(error) => {
                warn!("Failed to get the exit status of a script: {error}");
                ended.push((*job, SCRIPT_NOT_STARTED_EXIT_CODE, 0));
                false
            }
        });
        for (job, code, signal) in ended {
            self.dispatch(io, Event::ScriptEnded { job, code, signal });
        }
    }

    // Requests from the client-facing shard, and signals

    fn on_control(&mut self, io: &mut ShardIo, control: ControlRequest) {
        match control {
            ControlRequest::Sentinel { args, proto, answer } => {
                let reply = self.command(&args, proto);
                answer.send(io, reply);
                self.run_actions(io);
            }
            ControlRequest::Configure { config, answer } => {
                self.machine.identity.requirepass =
                    config.requirepass.is_set().then(|| byte_text::encode(config.requirepass.expose()));
                self.config = config;
                answer.send(io, ());
            }
            ControlRequest::Status(answer) => answer.send(io, Default::default()),
            ControlRequest::ResetStats(answer) => answer.send(io, ()),
            ControlRequest::Kill { answer, .. } => answer.send(io, 0),
            ControlRequest::ShutDown { .. } => self.end_process(io),
            ControlRequest::AbortShutdown(answer) => answer.send(io, false),
            _ => error!("Sentinel received a request that only data nodes handle."),
        }
    }

    fn command(&mut self, args: &OwnedArgs, proto: Proto) -> Result<Out, Error> {
        let mut out = Out::default();
        let now_ms = self.now_ms();
        let answered = self.machine.command(&args.args(), now_ms, &mut Writer::new(&mut out, proto));
        let is_saved = self.save();
        self.machine.finish_reply(answered?, is_saved, &mut Writer::new(&mut out, proto))?;
        Ok(out)
    }

    fn handle_signals(&mut self, io: &mut ShardIo) {
        while let Some(signal) = self.signals.next() {
            warn!("Received {} scheduling shutdown...", signal.name());
            self.end_process(io);
        }
    }

    fn end_process(&self, io: &mut ShardIo) {
        io.post(0, Message::order(Order::ShutDown));
    }
}
