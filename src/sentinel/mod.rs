//! Sentinel: monitors groups of nodes, agrees with other Sentinels that a primary is down, and promotes a replica.
//!
//! `Sentinel` is a state machine without sockets or a clock. It takes events with the current time, and returns
//! actions and its next wake-up time. `driver` connects it to the executor.
//!
//! Tilt mode (TILT) is entered and left in this file. The Sentinel enters it (`+tilt`) when an event or a command
//! arrives more than `tilt-trigger` (2 s by default) after the scheduled wake-up, for example because the process was
//! stalled. It leaves the mode (`-tilt`) once `tilt-period` (30 s by default) has passed without another such delay. In
//! between it keeps monitoring, but marks no instance down and advances no failover except a planned hand-over.
//!
//! Invariants
//! - Each epoch has at most one leader: a Sentinel votes once per epoch, and saves its vote before revealing it.
//! - Every Sentinel adopts the primary with the highest configuration epoch, unless the nodes contradict it.
//! - A hello that arrives through a node is only a hint, which a Sentinel or the nodes must confirm.
//! - Each step runs as soon as the event that enables it arrives, without waiting for a timer.
//! - A name that stops resolving keeps its last address, so failovers work without DNS.
//!
//! Behaviour, names and texts match the Sentinels of Redis 7.2 and Valkey 9, which can be in the same quorum.

pub(crate) mod address;
mod claims;
mod commands;
pub(crate) mod directives;
pub(crate) mod driver;
mod failover;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_entries;
mod group;
pub(crate) mod hello;
mod hints;
mod history;
mod info;
mod instance;
pub(crate) mod link;
mod monitor;
mod peers;
mod periods;
mod planned;
mod replies;
mod restart;
mod runtime_config;
pub(crate) mod scripts;
mod selection;
#[cfg(test)]
mod simulator;
mod store;
#[cfg(test)]
mod tests;
mod vote;

use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::{debug, info, warn};

use crate::config::LogLevel;
use crate::keyspace::Rng;
use crate::resp::write_command;
use crate::types::byte_text;
use address::{Address, HostNameCache};
use group::{Group, Settings};
pub use hints::{CANDIDATE_LIFETIME_MS, MAX_CANDIDATES};
use instance::{Instance, Kind};
use link::{ConnectionKind, Link, LinkId, Owner, Pending};
use periods::Periods;
use replies::Change;
use scripts::Scripts;

/// An input to the state machine.
pub(crate) enum Event<'a> {
    /// A connection was established, with these local and peer addresses.
    Connected {
        link: LinkId,
        line: ConnectionKind,
        own_ip: Option<IpAddr>,
        peer_ip: Option<IpAddr>,
    },
    /// A connection failed or ended. `refused` means that no process listens on the port.
    Lost {
        link: LinkId,
        line: ConnectionKind,
        refused: bool,
    },
    Replied {
        link: LinkId,
        line: ConnectionKind,
        reply: &'a crate::resp::reply::Reply,
    },
    Resolved {
        name: &'a str,
        ip: IpAddr,
    },
    /// A script exited with `code`, or was killed by `signal`.
    ScriptEnded {
        job: u64,
        code: i32,
        signal: i32,
    },
    /// The wake-up timer fired.
    Woken,
}

/// An output of the state machine, for the driver to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Opens a connection. The result is [`Event::Connected`] or [`Event::Lost`].
    Connect {
        link: LinkId,
        line: ConnectionKind,
        address: Address,
    },
    Send {
        link: LinkId,
        line: ConnectionKind,
        bytes: Vec<u8>,
    },
    /// Closes a connection. No further events are delivered for it.
    Close {
        link: LinkId,
        line: ConnectionKind,
    },
    /// Resolves a host name. [`Event::Resolved`] follows on success.
    Resolve {
        name: String,
    },
    /// Publishes a message to the channel's subscribers.
    Publish {
        channel: &'static str,
        message: String,
    },
    /// Runs a script. [`Event::ScriptEnded`] follows.
    RunScript {
        job: u64,
        words: Vec<String>,
    },
    KillScript {
        job: u64,
    },
    /// Exits immediately, for SIMULATE-FAILURE.
    Crash,
}

/// The severity of an event, which decides where it is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    /// Logged as a warning, published, and passed to the notification script.
    Warning,
    Notice,
    /// Only logged, at debug level.
    Debug,
}

/// The current time and the next wake-up time.
#[derive(Debug, Default)]
struct Clock {
    now_ms: u64,
    wake_ms: u64,
}

impl Clock {
    /// Returns whether `at_ms` has been reached. If not, schedules a wake-up for that time.
    fn is_due(&mut self, at_ms: u64) -> bool {
        let is_due = at_ms <= self.now_ms;
        if !is_due {
            self.wake_ms = self.wake_ms.min(at_ms);
        }
        is_due
    }

    /// Returns whether a periodic task is due, and schedules its next wake-up. A task may run up to an eighth of its
    /// period early, so that most tasks share a wake-up.
    fn is_period_due(&mut self, last_ms: u64, period_ms: u64) -> bool {
        if self.now_ms + period_ms / 8 < last_ms + period_ms {
            return self.is_due(last_ms + period_ms);
        }
        // Schedule the next run right away, because a reply that changes nothing does not schedule it.
        self.is_due(self.now_ms + period_ms);
        true
    }
}

/// Maximum time between wake-ups.
const MAX_SLEEP_MS: u64 = 1000;

/// This Sentinel's ID, announced address and credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    /// This Sentinel's run ID. Empty until it is loaded or generated.
    pub id: String,
    pub announce_ip: Option<String>,
    pub announce_port: Option<u16>,
    /// The listening port.
    pub port: u16,
    pub sentinel_user: Option<String>,
    pub sentinel_pass: Option<String>,
    /// This Sentinel's own password. It is also sent to other Sentinels unless `sentinel_pass` is set.
    pub requirepass: Option<String>,
    /// `sentinel peers`: the only addresses at which to look for other Sentinels. If empty, hints give the addresses.
    pub peers: Vec<Address>,
}

/// The points in a failover at which SENTINEL SIMULATE-FAILURE makes this process crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SimulatedCrashes {
    after_election: bool,
    after_promotion: bool,
}

pub(crate) struct Sentinel {
    pub identity: Identity,
    names: HostNameCache,
    epoch: u64,
    groups: BTreeMap<String, Box<Group>>,
    links: BTreeMap<LinkId, Link>,
    next_link: LinkId,
    /// The number of INFO commands sent. Each gets a sequence number, which shows whether its reply was requested after
    /// a given step of a failover.
    infos_requested: u64,
    clock: Clock,
    /// The time at which tilt mode was entered, or `None` outside it. The mode follows a stall of this process, after
    /// which timeouts cannot be trusted.
    tilt_since: Option<u64>,
    /// Number of times tilt mode was entered.
    tilts: u64,
    periods: Periods,
    scripts: Scripts,
    deny_scripts_reconfig: bool,
    crashes: SimulatedCrashes,
    pub log_level: LogLevel,
    rng: Rng,
    /// The persistent state has changed since it was last saved.
    unsaved: bool,
    /// When to retry after a failed save.
    save_again_ms: Option<u64>,
    /// How long the last save of the Sentinel's state to disk took.
    pub save_ms: u64,
    actions: Vec<Action>,
}

impl Sentinel {
    pub(crate) fn new(seed: u64, now_ms: u64) -> Sentinel {
        Sentinel {
            identity: Identity::default(),
            names: HostNameCache::default(),
            epoch: 0,
            groups: BTreeMap::new(),
            links: BTreeMap::new(),
            next_link: 0,
            infos_requested: 0,
            clock: Clock { now_ms, wake_ms: now_ms },
            tilt_since: None,
            tilts: 0,
            periods: Periods::default(),
            scripts: Scripts::default(),
            deny_scripts_reconfig: true,
            crashes: SimulatedCrashes::default(),
            log_level: LogLevel::Notice,
            rng: Rng::new(seed),
            unsaved: false,
            save_again_ms: None,
            save_ms: 0,
            actions: Vec::new(),
        }
    }

    fn warn_without_peers(&self) {
        if self.identity.peers.is_empty() {
            warn!(
                "Any client that may publish on a monitored node can pose as a Sentinel, and obtain the Sentinels' \
                 password. To prevent that, list the Sentinels: 'sentinel peers HOST:PORT,HOST:PORT,...'."
            );
        }
    }

    /// Logs the ID and emits `+monitor` for each group. Call after loading the directives.
    pub(crate) fn start(&mut self) {
        info!("Sentinel ID is {}", self.identity.id);
        self.warn_without_peers();
        let monitored: Vec<(String, String)> = self
            .groups
            .values()
            .map(|group| {
                let message = format!("{} quorum {}", self.describe(group, &group.primary), group.settings.quorum);
                (group.name.clone(), message)
            })
            .collect();
        for (name, message) in monitored {
            self.group_event(&name, Level::Warning, "+monitor", message);
        }
    }

    /// Takes the pending actions. Call after each [`Sentinel::handle`] and each command.
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Returns whether [`Sentinel::directives`] must be saved before any action or reply is sent, and clears the flag.
    /// Report the outcome of the save to [`Sentinel::saved`].
    pub(crate) fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.unsaved) | self.names.take_changed()
    }

    /// When to send [`Event::Woken`].
    pub(crate) fn wakes_at(&self) -> u64 {
        self.clock.wake_ms
    }

    /// The host names that are in use.
    pub(crate) fn host_names(&self) -> Vec<String> {
        let mut hosts: Vec<String> = self.links.values().map(|link| link.address.host.clone()).collect();
        hosts.retain(|host| host.parse::<IpAddr>().is_err());
        hosts.sort();
        hosts.dedup();
        hosts
    }

    /// Processes an event.
    pub(crate) fn handle(&mut self, event: Event<'_>, now_ms: u64) {
        self.set_time(now_ms);
        let link = match event {
            Event::Connected { link, .. } | Event::Lost { link, .. } | Event::Replied { link, .. } => Some(link),
            Event::Resolved { .. } | Event::ScriptEnded { .. } | Event::Woken => None,
        };
        let owner = link.and_then(|link| self.links.get(&link)).map(|link| link.owner.clone());
        match event {
            Event::Connected { link, line, own_ip, peer_ip } => self.on_connected(link, line, own_ip, peer_ip),
            Event::Lost { link, line, refused } => self.on_connection_lost(link, line, refused),
            Event::Replied { link, line, reply } => {
                if self.on_reply(link, line, reply) == Change::None {
                    return;
                }
            }
            Event::Resolved { name, ip } => self.names.learn(name, ip),
            Event::ScriptEnded { job, code, signal } => self.script_ended(job, code, signal),
            // Every task that is still waiting schedules its wake-up again below.
            Event::Woken => self.clock.wake_ms = now_ms + MAX_SLEEP_MS,
        }
        match owner {
            Some(Owner::Primary { group } | Owner::Replica { group, .. } | Owner::Candidate { group, .. }) => {
                self.with_group(&group, Sentinel::monitor_group);
                self.schedule_scripts();
            }
            Some(Owner::Sentinel { .. }) | None => self.run_due_work(),
        }
    }

    /// Advances the clock. If the scheduled wake-up is long overdue, enters tilt mode, in which no instance is marked
    /// down.
    fn set_time(&mut self, now_ms: u64) {
        let late = now_ms.saturating_sub(self.clock.wake_ms);
        self.clock.now_ms = now_ms;
        if late > self.periods.tilt_trigger_ms {
            self.clock.wake_ms = now_ms;
            self.tilt_since = Some(now_ms);
            self.tilts += 1;
            self.event(Level::Warning, "+tilt", None, "#tilt mode entered".to_owned());
        }
    }

    /// Runs all work that the passage of time or the last event may have made due.
    pub(crate) fn run_due_work(&mut self) {
        self.unsaved |= self.save_again_ms.is_some_and(|at_ms| self.clock.is_due(at_ms));
        self.expire_candidates();
        self.names.trim(self.links.values().map(|link| link.address.host.as_str()));
        if let Some(since) = self.tilt_since
            && self.clock.is_due(since + self.periods.tilt_period_ms)
        {
            self.tilt_since = None;
            self.event(Level::Warning, "-tilt", None, "#tilt mode exited".to_owned());
        }
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.with_group(&name, Sentinel::monitor_group);
        }
        self.schedule_scripts();
    }

    /// Calls `f` with mutable access to both a group and the rest of the state machine.
    fn with_group<R>(&mut self, name: &str, f: impl FnOnce(&mut Sentinel, &mut Group) -> R) -> Option<R> {
        let (name, mut group) = self.groups.remove_entry(name)?;
        let result = f(self, &mut group);
        self.groups.insert(name, group);
        Some(result)
    }

    // Links

    fn new_link(&mut self, owner: Owner, address: &Address) -> LinkId {
        let id = self.next_link;
        self.next_link += 1;
        self.links.insert(id, Link::new(owner, address.clone(), self.clock.now_ms));
        id
    }

    /// Drops one monitored group's reference to a link, and closes the link if that was the last reference.
    fn release_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.users -= 1;
        if link.users == 0 {
            self.disconnect(id);
            self.links.remove(&id);
        }
    }

    /// Closes the link's command connection and its hello connection. Both are reopened later.
    fn disconnect(&mut self, id: LinkId) {
        self.close(id, ConnectionKind::Commands);
        self.close(id, ConnectionKind::Hellos);
    }

    fn close(&mut self, id: LinkId, line: ConnectionKind) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if std::mem::take(link.state(line)) == link::State::Down {
            return;
        }
        if line == ConnectionKind::Commands {
            link.pending.clear();
            link.silent_since.get_or_insert(self.clock.now_ms);
        }
        self.actions.push(Action::Close { link: id, line });
    }

    /// Sends a command and queues `asked` to handle its reply. Returns whether the command was sent.
    fn request(&mut self, id: LinkId, words: &[&str], asked: Pending) -> bool {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_up()) else { return false };
        link.pending.push_back(asked);
        self.actions.push(send(id, ConnectionKind::Commands, words));
        true
    }

    // Events

    /// Formats an instance for an event message. Clients and scripts parse this format.
    fn describe(&self, group: &Group, instance: &Instance) -> String {
        let own = format!(
            "{} {} {} {}",
            instance.kind.name(),
            instance.name,
            self.names.announced_host(&instance.address),
            instance.address.port
        );
        if instance.kind == Kind::Primary {
            return own;
        }
        let Group { name, primary, .. } = group;
        format!("{own} @ {name} {} {}", self.names.announced_host(&primary.address), primary.address.port)
    }

    /// Logs and publishes an event. Warnings also go to the notification script.
    fn event(&mut self, level: Level, channel: &'static str, settings: Option<&Settings>, message: String) {
        match level {
            Level::Warning => warn!("{channel} {message}"),
            Level::Notice => info!("{channel} {message}"),
            Level::Debug => return debug!("{channel} {message}"),
        }
        if let Some(script) = settings.and_then(|settings| settings.notification_script.as_ref())
            && level == Level::Warning
        {
            self.scripts.add(vec![script.clone(), channel.to_owned(), message.clone()]);
        }
        self.actions.push(Action::Publish { channel, message });
    }

    /// Logs and publishes an event about an instance of a group.
    fn instance_event(&mut self, level: Level, channel: &'static str, group: &Group, instance: &Instance, more: &str) {
        let message = self.describe(group, instance) + more;
        self.event(level, channel, Some(&group.settings), message);
    }

    fn group_event(&mut self, name: &str, level: Level, channel: &'static str, message: String) {
        self.with_group(name, |sentinel, group| sentinel.event(level, channel, Some(&group.settings), message));
    }
}

fn send(link: LinkId, line: ConnectionKind, words: &[&str]) -> Action {
    let mut bytes = Vec::new();
    let words: Vec<Vec<u8>> = words.iter().map(|word| byte_text::decode(word)).collect();
    write_command(&mut bytes, words.len(), words.iter().map(Vec::as_slice));
    Action::Send { link, line, bytes }
}
