//! The hosts, the time, and the things that can happen to a host.

use std::fmt::Write;

use super::data_plane::{Dataset, Packet};
use super::disk::{Disk, Persistence};
use super::network::Network;
use super::oracle::Oracle;
use super::process::{Clock, Process};
use super::{ADDRESSES, Dice, HOSTS, address, host_at};
use crate::group::record::Record;
use crate::group::{Group, Message, Rule, Settings};

pub(crate) const TICK_MS: u64 = 5;

/// Everything that a process can reach, apart from its disk.
pub(super) struct Env {
    pub now_ms: u64,
    pub dice: Dice,
    pub network: Network,
    pub oracle: Oracle,
    pub hosts: usize,
    pub addresses: [String; HOSTS],
    /// The run of each host's process, if it has one.
    pub runs: [Option<u64>; HOSTS],
    /// Whether a host has no power, and so does not even refuse connections.
    pub is_off: [bool; HOSTS],
    /// Whether a host refuses new links, and keeps the open ones.
    pub refuses_links: [bool; HOSTS],
    /// The chance that a primary gets a write in a tick.
    pub write_percent: u64,
    /// The share of the messages that are encoded and decoded.
    pub wire_percent: u64,
    /// The longest time that loading data takes. Role changes and pauses take a part of it.
    pub max_work_ms: u64,
    /// Whether a full sync drops the old data before it loads the new.
    pub drops_data: bool,
    /// Whether members that have diverged are repaired, and whether that wrongly keeps their own writes.
    pub repairs: bool,
    pub has_broken_repairs: bool,
    pub begun_repairs: u64,
    /// Copies of the sent messages with their recipients, if a test collects them.
    pub tapped: Option<Vec<(usize, Message)>>,
}

impl Env {
    pub(super) fn send_packet(&mut self, from: usize, to: usize, session: u64, packet: Packet) {
        let arrival_ms = self.network.arrival_ms(&mut self.dice, self.now_ms);
        self.network.path(from, to).packets.push_back((arrival_ms, session, packet));
    }

    /// Whether host `from` finds its connection to `run` on host `to` closed.
    pub(super) fn is_reset(&self, from: usize, to: usize, run: u64) -> bool {
        self.runs[to] != Some(run) && !self.is_off[to] && self.network.connects(from, to)
            || self.network.rejects(from, to)
    }
}

pub(super) struct Host {
    pub disk: Disk,
    pub process: Option<Process>,
    pub settings: Settings,
    clock: Clock,
}

pub(crate) struct World {
    pub(super) env: Env,
    pub(super) hosts: Vec<Host>,
    /// What has happened, for the report of a failure.
    trace: String,
}

impl World {
    /// Returns `members` hosts that list each other and two spare ones, none of them started.
    pub(super) fn new(seed: u64, members: usize, persistence: Persistence) -> World {
        let mut dice = Dice::new(seed);
        let listed: Vec<String> = (0..members).map(|host| address(host).to_owned()).collect();
        let settings = Settings {
            name: "g".into(),
            listed,
            timeout_ms: 400,
            stall_timeout_ms: 10_000,
            priority: 100,
            ..Settings::default()
        };
        let host = |_| Host {
            disk: Disk { persistence, max_delay_ms: 1, ..Disk::default() },
            process: None,
            settings: settings.clone(),
            clock: Clock { start_ms: dice.between(1000, 1 << 30), per_mille: dice.between(970, 1030) },
        };
        let hosts: Vec<Host> = (0..members + 2).map(host).collect();
        let env = Env {
            now_ms: 0,
            dice,
            network: Network::new(),
            oracle: Oracle::default(),
            hosts: hosts.len(),
            addresses: ADDRESSES.map(str::to_owned),
            runs: [None; HOSTS],
            is_off: [false; HOSTS],
            refuses_links: [false; HOSTS],
            write_percent: 20,
            wire_percent: 2,
            max_work_ms: 20,
            drops_data: true,
            repairs: seed % 2 == 1,
            has_broken_repairs: false,
            begun_repairs: 0,
            tapped: None,
        };
        World { env, hosts, trace: String::new() }
    }

    pub(super) fn omit(&mut self, rule: Option<Rule>) {
        self.hosts.iter_mut().for_each(|host| host.settings.omitted = rule);
    }

    /// Gives each of `hosts` a snapshot of one history. Each has more of it than the one before.
    pub(super) fn give_data(&mut self, hosts: &[usize]) {
        let mut data = Dataset::new(&mut self.env.dice);
        for host in hosts {
            data.push(self.env.dice.next());
            self.hosts[*host].disk.snapshot = Some(data.clone());
        }
        self.env.oracle.founded_with = data.mark();
    }

    pub(super) fn note(&mut self, event: impl AsRef<str>) {
        writeln!(self.trace, "{:6} {}", self.env.now_ms, event.as_ref()).expect("a string");
    }

    pub(crate) fn take_trace(&mut self) -> String {
        std::mem::take(&mut self.trace)
    }

    /// Returns the trace and the state of each member.
    pub(super) fn report(&self) -> String {
        let mut report = format!("{}{:6} end\n{:?}\n", self.trace, self.env.now_ms, self.record());
        for host in self.running() {
            let Group { beacon, orders, .. } = self.machine(host);
            let known = beacon.known.as_ref().map(|known| known.position);
            let beacon = crate::group::Beacon { known: None, history: None, ..beacon.clone() };
            let problem = self.machine(host).status().problem;
            writeln!(report, "{host}: {problem}\n   {known:?} {beacon:?}\n   {orders:?}").expect("a string");
        }
        report
    }

    // Time

    pub(crate) fn tick(&mut self) {
        self.env.now_ms += TICK_MS;
        for host in 0..self.hosts.len() {
            let Host { disk, process: Some(process), .. } = &mut self.hosts[host] else { continue };
            let epochs = self.env.oracle.epochs();
            process.tick(&mut self.env, disk);
            if process.is_exiting && process.machine.may_exit() {
                process.close(&self.env, disk);
                (self.hosts[host].process, self.env.runs[host]) = (None, None);
                self.note(format!("{host} has exited"));
            } else if self.env.oracle.epochs() > epochs {
                self.note(format!("{host} takes the role: {:?}", self.machine(host).orders.duty));
            }
        }
    }

    pub(super) fn run_for(&mut self, duration_ms: u64) {
        self.run_until(duration_ms, |_| false);
    }

    /// Runs until `is_done`, a violation or the limit. Returns whether it is done.
    pub(super) fn run_until(&mut self, limit_ms: u64, mut is_done: impl FnMut(&World) -> bool) -> bool {
        let end_ms = self.env.now_ms + limit_ms;
        while self.env.now_ms < end_ms && self.env.oracle.violation.is_none() {
            self.tick();
            if is_done(self) {
                return true;
            }
        }
        false
    }

    /// Runs until a new write is acknowledged. Returns whether that has happened within the limit.
    pub(super) fn writes_within(&mut self, limit_ms: u64) -> bool {
        let since_ms = self.env.now_ms;
        self.run_until(limit_ms, |world| world.env.oracle.acknowledged_ms > since_ms)
    }

    // Observation

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].process.is_some()).collect()
    }

    pub(super) fn machine(&self, host: usize) -> &Group {
        &self.hosts[host].process.as_ref().expect("a running host").machine
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = &Group> {
        self.hosts.iter().filter_map(|host| Some(&host.process.as_ref()?.machine))
    }

    /// Returns the running member that knows the latest record.
    pub(super) fn best_informed(&self) -> Option<&Group> {
        let version = |machine: &&Group| machine.consensus.as_ref().map(|consensus| consensus.known().version());
        self.machines().filter(|machine| machine.is_member()).max_by_key(version)
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.best_informed()?.record()
    }

    /// Returns the host that the latest record appoints.
    pub(crate) fn primary(&self) -> Option<usize> {
        Some(host_at(&self.best_informed()?.appointed()?.address))
    }

    // Events

    /// Starts the host's process, unless it runs.
    pub(super) fn start(&mut self, host: usize) {
        if self.hosts[host].process.is_some() {
            return;
        }
        self.note(format!("start {host}"));
        self.env.is_off[host] = false;
        let Host { disk, process, settings, clock } = &mut self.hosts[host];
        *process = Some(Process::start(&mut self.env, host, *clock, settings.clone(), disk));
    }

    pub(crate) fn kill(&mut self, host: usize) {
        let Host { disk, process, .. } = &mut self.hosts[host];
        let Some(process) = process.take() else { return };
        if self.env.dice.percent(50) {
            process.finish_writes(disk);
        }
        self.env.runs[host] = None;
        self.note(format!("kill {host}"));
    }

    pub(crate) fn cut_power(&mut self, host: usize) {
        self.note(format!("{host} loses power"));
        (self.hosts[host].process, self.env.runs[host], self.env.is_off[host]) = (None, None, true);
    }

    /// Kills the process, and deletes its data files, and also its state file if `with_state`.
    pub(crate) fn wipe(&mut self, host: usize, with_state: bool) {
        self.kill(host);
        self.note(format!("{host} loses its data{}", if with_state { " and its state" } else { "" }));
        self.hosts[host].disk.lose_data();
        self.hosts[host].disk.state.take_if(|_| with_state);
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&mut self, host: usize) {
        let Some(process) = self.hosts[host].process.as_mut().filter(|process| !process.is_exiting) else { return };
        process.machine.begin_exit(true);
        (process.is_exiting, process.needs_step) = (true, true);
        self.note(format!("terminate {host}"));
    }

    /// Runs an operator's command on a host.
    pub(super) fn command(
        &mut self,
        host: usize,
        name: &str,
        run: impl FnOnce(&mut Group) -> Result<(), String>,
    ) -> Result<(), String> {
        let process = self.hosts[host].process.as_mut().filter(|process| process.stalled_until_ms < self.env.now_ms);
        let process = process.ok_or("the host does not answer")?;
        process.needs_step = true;
        let result = run(&mut process.machine);
        self.note(format!("{name} on {host}: {result:?}"));
        result
    }

    /// Sends GROUP RECOVER FORCE.
    pub(crate) fn recover(&mut self, host: usize) -> Result<(), String> {
        self.command(host, "RECOVER FORCE", |machine| machine.recover(true))?;
        let process = self.hosts[host].process.as_ref().expect("a running host");
        let tag = process.machine.record().expect("a member").generation.tag;
        self.env.oracle.on_recovery(tag, process.plane.data.as_ref().map(Dataset::mark).unwrap_or_default());
        Ok(())
    }
}
