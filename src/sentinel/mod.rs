//! Sentinel: watches groups of nodes, agrees with other Sentinels when a primary is down, and lets a replica take its place.
//!
//! [`Sentinel`] is a machine that knows neither sockets nor a clock: events go in with the time, actions come out, and it says when it is to be woken.
//! [`driver`] is what stands between it and the executor.
//!
//! Guarantees
//! - one leader for each epoch: a vote is on disk before anybody hears of it, and there is one for each epoch
//! - among primaries of several epochs the one of the highest wins, everywhere
//! - every step follows from the event that allows it, not from the next look at the clock
//! - names that no longer resolve keep their addresses, so that a failover goes on without the name service
//!
//! Behaviour, names and texts are those of Redis 7.2's and Valkey 9's Sentinel; theirs can be in the same quorum.

pub mod address;
mod commands;
pub mod directives;
pub mod driver;
mod failover;
mod group;
pub mod hello;
mod history;
mod info;
mod instance;
pub mod link;
mod news;
mod periods;
mod planned;
mod restart;
pub mod scripts;
mod selection;
mod set;
#[cfg(test)]
mod simulator;
mod store;
mod tend;
#[cfg(test)]
mod tests;
mod vote;

use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::{debug, info, warn};

use crate::config::LogLevel;
use crate::keyspace::Dice;
use crate::resp::write_command;
use crate::types::byte_text;
use address::{Address, Names};
use group::{Group, Settings};
use instance::{Instance, Kind};
use link::{Asked, Line, Link, LinkId, Owner};
use news::News;
use periods::Periods;
use scripts::Scripts;

/// What happens to the machine.
pub enum Event<'a> {
    /// A connection is made; what the two ends are.
    Connected {
        link: LinkId,
        line: Line,
        own_ip: Option<IpAddr>,
        peer_ip: Option<IpAddr>,
    },
    /// It could not be made, or has ended. `refused`: nobody listens there.
    Lost {
        link: LinkId,
        line: Line,
        refused: bool,
    },
    Replied {
        link: LinkId,
        line: Line,
        reply: &'a crate::resp::reply::Reply,
    },
    Resolved {
        name: &'a str,
        ip: IpAddr,
    },
    /// A script has ended: with this code, or by this signal.
    ScriptEnded {
        job: u64,
        code: i32,
        signal: i32,
    },
    /// It is time to look around.
    Woken,
}

/// What the machine wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// [`Event::Connected`] or [`Event::Lost`] answers.
    Connect {
        link: LinkId,
        line: Line,
        address: Address,
    },
    Send {
        link: LinkId,
        line: Line,
        bytes: Vec<u8>,
    },
    /// No event of it follows.
    Close {
        link: LinkId,
        line: Line,
    },
    /// Ask for the address of a host name; [`Event::Resolved`] answers if there is one.
    Resolve {
        name: String,
    },
    /// Tell whoever has subscribed to the channel.
    Publish {
        channel: &'static str,
        message: String,
    },
    /// [`Event::ScriptEnded`] answers.
    RunScript {
        job: u64,
        words: Vec<String>,
    },
    KillScript {
        job: u64,
    },
    /// SIMULATE-FAILURE: end at once, as in a crash.
    Crash,
}

/// What an event is to the log and to scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    /// Scripts hear of it.
    Warning,
    Notice,
    /// In the log alone, if that is to be verbose.
    Debug,
}

/// The time, and when the machine wants to be woken.
#[derive(Debug, Default)]
struct Clock {
    now_ms: u64,
    wake_ms: u64,
}

impl Clock {
    /// Whether that moment has come; if not, the machine is woken then.
    fn is_due(&mut self, at_ms: u64) -> bool {
        let is_due = at_ms <= self.now_ms;
        if !is_due {
            self.wake_ms = self.wake_ms.min(at_ms);
        }
        is_due
    }

    /// The same for what is done again and again. It may be done a little early, so that most of it is done at the same time.
    fn comes_round(&mut self, last_ms: u64, period_ms: u64) -> bool {
        if self.now_ms + period_ms / 8 < last_ms + period_ms {
            return self.is_due(last_ms + period_ms);
        }
        // The next time: an answer that brings nothing new does not ask for it.
        self.is_due(self.now_ms + period_ms);
        true
    }
}

/// The longest time that nobody looks around.
const MAX_REST_MS: u64 = 1000;

/// What this Sentinel says of itself, and to other Sentinels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Empty until there is one.
    pub id: String,
    pub announce_ip: Option<String>,
    pub announce_port: Option<u16>,
    /// Where it listens.
    pub port: u16,
    pub sentinel_user: Option<String>,
    pub sentinel_pass: Option<String>,
    /// The own password, which other Sentinels have as well unless there is one of its own for that.
    pub requirepass: Option<String>,
}

/// SIMULATE-FAILURE: when to crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Crashes {
    after_election: bool,
    after_promotion: bool,
}

pub struct Sentinel {
    pub identity: Identity,
    names: Names,
    epoch: u64,
    groups: BTreeMap<String, Box<Group>>,
    links: BTreeMap<LinkId, Link>,
    next_link: LinkId,
    /// How many INFO commands were sent. Their numbers show whether a report is later than a step of a failover.
    infos_asked: u64,
    clock: Clock,
    /// Since when time has gone in jumps, so that nothing can be said of who is silent.
    tilt_since: Option<u64>,
    /// How often that has happened.
    tilts: u64,
    periods: Periods,
    scripts: Scripts,
    deny_scripts_reconfig: bool,
    crashes: Crashes,
    pub log_level: LogLevel,
    dice: Dice,
    /// What is to survive has changed.
    unsaved: bool,
    /// It could not be written down: when to try again.
    save_again_ms: Option<u64>,
    /// How long it has taken last to write that down.
    pub save_ms: u64,
    actions: Vec<Action>,
}

impl Sentinel {
    pub fn new(seed: u64, now_ms: u64) -> Sentinel {
        Sentinel {
            identity: Identity::default(),
            names: Names::default(),
            epoch: 0,
            groups: BTreeMap::new(),
            links: BTreeMap::new(),
            next_link: 0,
            infos_asked: 0,
            clock: Clock { now_ms, wake_ms: now_ms },
            tilt_since: None,
            tilts: 0,
            periods: Periods::default(),
            scripts: Scripts::default(),
            deny_scripts_reconfig: true,
            crashes: Crashes::default(),
            log_level: LogLevel::Notice,
            dice: Dice::new(seed),
            unsaved: false,
            save_again_ms: None,
            save_ms: 0,
            actions: Vec::new(),
        }
    }

    /// The directives have been read: says whom it watches.
    pub fn start(&mut self) {
        info!("Sentinel ID is {}", self.identity.id);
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

    /// What is to be done. To be asked for after each [`Sentinel::handle`] and each command.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Whether [`Sentinel::directives`] are to be written down before anybody hears of what has happened. [`Sentinel::saved`] is to be told how that went.
    pub fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.unsaved) | self.names.take_changed()
    }

    /// When to send [`Event::Woken`].
    pub fn wakes_at(&self) -> u64 {
        self.clock.wake_ms
    }

    /// The host names that are in use.
    pub fn host_names(&self) -> Vec<String> {
        let mut hosts: Vec<String> = self.links.values().map(|link| link.address.host.clone()).collect();
        hosts.retain(|host| host.parse::<IpAddr>().is_err());
        hosts.sort();
        hosts.dedup();
        hosts
    }

    /// Takes account of an event.
    pub fn handle(&mut self, event: Event<'_>, now_ms: u64) {
        self.set_time(now_ms);
        let link = match event {
            Event::Connected { link, .. } | Event::Lost { link, .. } | Event::Replied { link, .. } => Some(link),
            Event::Resolved { .. } | Event::ScriptEnded { .. } | Event::Woken => None,
        };
        let owner = link.and_then(|link| self.links.get(&link)).map(|link| link.owner.clone());
        match event {
            Event::Connected { link, line, own_ip, peer_ip } => self.connected(link, line, own_ip, peer_ip),
            Event::Lost { link, line, refused } => self.lost(link, line, refused),
            Event::Replied { link, line, reply } => {
                if self.replied(link, line, reply) == News::None {
                    return;
                }
            }
            Event::Resolved { name, ip } => self.names.learn(name, ip),
            Event::ScriptEnded { job, code, signal } => self.script_ended(job, code, signal),
            // Everything that waits for a moment says so again.
            Event::Woken => self.clock.wake_ms = now_ms + MAX_REST_MS,
        }
        match owner {
            Some(Owner::Primary { group } | Owner::Replica { group, .. }) => {
                self.with_group(&group, Sentinel::tend_group);
                self.tend_scripts();
            }
            Some(Owner::Sentinel { .. }) | None => self.tend(),
        }
    }

    /// Time goes on. If it has jumped, nobody can be called silent for a while.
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

    /// Looks at everything that time, or what has just happened, may have changed.
    pub fn tend(&mut self) {
        self.unsaved |= self.save_again_ms.is_some_and(|at_ms| self.clock.is_due(at_ms));
        self.names.trim(self.links.values().map(|link| link.address.host.as_str()));
        if let Some(since) = self.tilt_since
            && self.clock.is_due(since + self.periods.tilt_period_ms)
        {
            self.tilt_since = None;
            self.event(Level::Warning, "-tilt", None, "#tilt mode exited".to_owned());
        }
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.with_group(&name, Sentinel::tend_group);
        }
        self.tend_scripts();
    }

    /// Lets `f` work on a group and the rest of the machine at once.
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

    /// One group needs the link no more.
    fn leave_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.users -= 1;
        if link.users == 0 {
            self.disconnect(id);
            self.links.remove(&id);
        }
    }

    /// Closes both connections; they are made anew.
    fn disconnect(&mut self, id: LinkId) {
        self.close(id, Line::Commands);
        self.close(id, Line::Hellos);
    }

    fn close(&mut self, id: LinkId, line: Line) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if std::mem::take(link.state(line)) == link::State::Down {
            return;
        }
        if line == Line::Commands {
            link.asked.clear();
            link.silent_since.get_or_insert(self.clock.now_ms);
        }
        self.actions.push(Action::Close { link: id, line });
    }

    /// Sends a command whose answer is `asked`. Whether it could be sent.
    fn ask(&mut self, id: LinkId, words: &[&str], asked: Asked) -> bool {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_up()) else { return false };
        link.asked.push_back(asked);
        self.actions.push(send(id, Line::Commands, words));
        true
    }

    // Events

    /// How an instance is called in events: clients and scripts take these words apart.
    fn describe(&self, group: &Group, instance: &Instance) -> String {
        let own = format!(
            "{} {} {} {}",
            instance.kind.name(),
            instance.name,
            self.names.shown(&instance.address),
            instance.address.port
        );
        if instance.kind == Kind::Primary {
            return own;
        }
        let Group { name, primary, .. } = group;
        format!("{own} @ {name} {} {}", self.names.shown(&primary.address), primary.address.port)
    }

    /// Tells the log and subscribers, and of what is serious the script as well.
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

    /// The same about an instance of a group.
    fn tell(&mut self, level: Level, channel: &'static str, group: &Group, instance: &Instance, more: &str) {
        let message = self.describe(group, instance) + more;
        self.event(level, channel, Some(&group.settings), message);
    }

    fn group_event(&mut self, name: &str, level: Level, channel: &'static str, message: String) {
        self.with_group(name, |sentinel, group| sentinel.event(level, channel, Some(&group.settings), message));
    }
}

fn send(link: LinkId, line: Line, words: &[&str]) -> Action {
    let mut bytes = Vec::new();
    let words: Vec<Vec<u8>> = words.iter().map(|word| byte_text::decode(word)).collect();
    write_command(&mut bytes, words.len(), words.iter().map(Vec::as_slice));
    Action::Send { link, line, bytes }
}
