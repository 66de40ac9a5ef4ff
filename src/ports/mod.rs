//! The two ports through which clients find a group's primary: `group-sentinel-port` and `group-primary-port`.
//!
//! Both run on one thread of their own, which exists only on a member. It learns the group's status, the configuration
//! and the users through [`GroupPorts`].
//!
//! Invariants
//! - No client of these ports causes work on the control executor, except for one SENTINEL FAILOVER at a time.
//! - Only a serving primary is named or dialled. A status that the control executor has not confirmed for
//!   `group-timeout` has no primary, because the others may have elected one meanwhile.
//! - Both ports speak TLS if the members' listed ports do.
//!
//! Knows nothing about keys, or about how the group decides.

pub mod limits;
mod primary;
mod sentinel;

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::acl::{Change, Users};
use crate::base::clock;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::observe::group::{GroupState, GroupStatus};
use crate::runtime::{self, Event, ExecutorId, Io, Service, tokens};
use crate::shard::GroupPorts;
use crate::shard::listeners::{self, Listeners};
use limits::{MIN_SWEEP_INTERVAL, SWEEP_INTERVAL};
use primary::PrimaryPort;
use sentinel::SentinelPort;

tokens! {
    /// The descriptors that the ports' executor listens on or watches.
    enum Token {
        SentinelListener,
        PrimaryListener,
        News,
        Resolver,
    }
}

type PortIo = Io<()>;

/// The listeners of a member's ports, before their thread starts.
pub(crate) struct OpenPorts {
    listeners: Listeners,
    pub exchange: Arc<GroupPorts>,
}

impl OpenPorts {
    /// Opens the configured ports, if there are any. The error is a message for the operator.
    pub(crate) fn open(config: &Config) -> Result<Option<OpenPorts>, String> {
        if config.group.is_none() {
            return Ok(None);
        }
        let sentinel_port = config.sentinel_port_of_group().unwrap_or(0);
        if sentinel_port == 0 && config.group_sentinel_port != 0 {
            warn!("Group: there is no Sentinel port, because 'port' + 20000 exceeds 65535. Set 'group-sentinel-port'.");
        }
        let mut listeners = Listeners::new();
        let ports = [
            ("group-sentinel-port", sentinel_port, Token::SentinelListener),
            ("group-primary-port", config.group_primary_port, Token::PrimaryListener),
        ];
        for (directive, port, token) in ports.into_iter().filter(|(_, port, _)| *port != 0) {
            let opened = listeners::open_single(config, port, token);
            listeners.extend(opened.map_err(|error| format!("Failed to open '{directive}': {error}"))?);
            info!(
                "Group: '{directive}' is {port}{}.",
                if config.replication_tls().is_some() { ", with TLS" } else { "" }
            );
        }
        if listeners.is_empty() {
            return Ok(None);
        }
        let exchange = GroupPorts::new().map_err(|error| format!("eventfd: {error}"))?;
        Ok(Some(OpenPorts { listeners, exchange: Arc::new(exchange) }))
    }

    /// Starts the thread, which runs until the process exits. The first shard must have published its users.
    pub(crate) fn start(self, config: Arc<Config>, commands: Arc<Commands>) -> Result<(), String> {
        let OpenPorts { listeners, exchange } = self;
        let make = move |io: &mut PortIo| {
            listeners.into_iter().for_each(|(token, fd)| io.listen(token, fd));
            io.watch(Token::News, exchange.news_signal().fd());
            Ports::new(exchange, config, commands)
        };
        runtime::start_alone("basalt-ports", make)
            .map_err(|error| format!("Failed to serve the group's ports: {error}"))
    }
}

/// What both ports know about the node.
struct Env {
    exchange: Arc<GroupPorts>,
    config: Arc<Config>,
    users: Users,
    /// The status to act on.
    status: GroupStatus,
    /// The start of the tick.
    now: Instant,
    /// When the ports next check their deadlines.
    next_sweep: Instant,
}

impl Env {
    /// Schedules a sweep for `deadline`, and returns that.
    fn wake_at(&mut self, deadline: Instant) -> Instant {
        self.next_sweep = self.next_sweep.min(deadline);
        deadline
    }

    fn wake_after(&mut self, delay: Duration) -> Instant {
        self.wake_at(self.now + delay)
    }
}

struct Ports {
    env: Env,
    /// The status that the control executor has published last.
    published: GroupStatus,
    is_stale: bool,
    /// Set while the process's exit waits for the relays.
    exit: Option<mpsc::Sender<()>>,
    sentinel: SentinelPort,
    primary: PrimaryPort,
}

impl Ports {
    fn new(exchange: Arc<GroupPorts>, config: Arc<Config>, commands: Arc<Commands>) -> Ports {
        let name = config.group.as_ref().map(|line| line.name.clone()).unwrap_or_default();
        let status = GroupStatus { name, ..GroupStatus::default() };
        let (users, now) = (Users::new(&config.requirepass), Instant::now());
        Ports {
            sentinel: SentinelPort::new(&config, commands),
            primary: PrimaryPort::new(),
            published: status.clone(),
            is_stale: true,
            exit: None,
            env: Env { exchange, config, users, status, now, next_sweep: now },
        }
    }

    fn on_status(&mut self, io: &mut PortIo) {
        let status = &mut self.env.status;
        status.clone_from(&self.published);
        if self.is_stale && status.primary.take().is_some() {
            status.state = GroupState::Electing;
        }
        self.sentinel.on_status(io, &mut self.env);
        self.primary.on_status(io, &mut self.env);
    }
}

impl Service for Ports {
    type Message = ();

    fn begin_tick(&mut self, io: &mut PortIo) {
        self.env.now = Instant::now();
        // Read the confirmation first, so that it never vouches for an earlier status than its own.
        let confirmed_ms = self.env.exchange.confirmed_ms();
        let news = self.env.exchange.take_news().unwrap_or_default();
        if let Some(config) = news.config {
            listeners::configure(io, &self.env.config, &config);
            self.env.config = config;
        }
        if !news.users.is_empty() {
            let removed = news.users.iter().filter(|(_, user)| user.is_none()).map(|(name, _)| name.clone()).collect();
            self.env.users.apply(&Change { removed, set: news.users.into_values().flatten().collect() });
            let users = &self.env.users;
            self.sentinel.close_users(io, |name| !users.get(name.as_bytes()).is_some_and(|user| user.is_enabled()));
        }
        if !news.killed_users.is_empty() {
            self.sentinel.close_users(io, |name| news.killed_users.contains(name));
        }
        let has_changed = news.status.map(|status| self.published = status).is_some();
        let is_stale = clock::lease_ms() >= confirmed_ms + self.published.timeout_ms;
        if std::mem::replace(&mut self.is_stale, is_stale) != is_stale || has_changed {
            self.on_status(io);
        }
        if let Some(verdict) = news.verdict {
            self.sentinel.on_verdict(io, &mut self.env, verdict);
        }
        if news.exit.is_some() {
            self.exit = news.exit;
            io.retain_listeners(|_, _| false);
            self.primary.begin_exit(io, &mut self.env);
        }
    }

    fn on_event(&mut self, io: &mut PortIo, event: Event<'_>) {
        match event {
            _ if event.is_readable(Token::News) => {
                self.env.exchange.news_signal().take();
                // More news may have come since the tick began.
                io.tick_again();
            }
            Event::Accepted { .. } if self.exit.is_some() => {}
            Event::Accepted { listener, fd } if Token::from(listener) == Token::SentinelListener => {
                self.sentinel.accept(io, &self.env, fd)
            }
            Event::Accepted { fd, .. } => self.primary.accept(io, &mut self.env, fd),
            Event::AcceptFailed { error, .. } => {
                warn!("Accepting a connection failed: {error}. Raise the limit of open files if there are too many.");
            }
            event if self.sentinel.owns(&event) => self.sentinel.on_event(io, &mut self.env, event),
            event => self.primary.on_event(io, &mut self.env, event),
        }
    }

    fn on_message(&mut self, _: &mut PortIo, _: ExecutorId, (): ()) {}

    fn end_tick(&mut self, io: &mut PortIo) {
        let env = &mut self.env;
        if env.now >= env.next_sweep {
            env.next_sweep = env.now + SWEEP_INTERVAL;
            self.sentinel.sweep(io, env);
            self.primary.sweep(io, env);
            env.next_sweep = env.next_sweep.max(env.now + MIN_SWEEP_INTERVAL);
        }
        env.exchange.report_relays(self.primary.relays());
        if self.exit.is_some() {
            self.exit.take_if(|_| self.primary.may_exit(io));
            // No event reports that a send queue has become empty.
            env.wake_after(MIN_SWEEP_INTERVAL);
        }
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.env.next_sweep)
    }

    fn stopping(&self) -> bool {
        false
    }
}
