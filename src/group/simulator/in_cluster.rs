//! A world as one group of the simulator in `cluster/groups/`, which steps each member's other machine and writes to
//! the primary's stream.

use super::disk::{Disk, Persistence};
use super::process::Process;
use super::world::{Env, World};
use crate::group::{Epoch, Group, Rule, TransferStage};

const MEMBERS: usize = 3;

/// A running member between two ticks.
pub(crate) struct Member<'a> {
    process: &'a mut Process,
    env: &'a Env,
}

/// The state of a primary's stream.
#[derive(Clone, Copy)]
pub(crate) struct Stream {
    pub epoch: Epoch,
    pub end: u64,
    pub committed: u64,
    /// Whether the primary has its quorum and its lease.
    pub may_answer: bool,
}

pub(crate) struct Backup(Disk);

impl Member<'_> {
    pub(crate) fn group(&mut self) -> &mut Group {
        &mut self.process.machine
    }

    pub(crate) fn run(&self) -> u64 {
        self.process.machine.run
    }

    pub(crate) fn clock_ms(&self) -> u64 {
        self.process.clock.read(self.env)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.env.now_ms < self.process.stalled_until_ms
    }

    pub(crate) fn take_stepped(&mut self) -> bool {
        std::mem::take(&mut self.process.has_stepped)
    }

    pub(crate) fn step_soon(&mut self) {
        self.process.needs_step = true;
    }

    /// Returns `None` unless the shards have the primary's role.
    pub(crate) fn stream(&self) -> Option<Stream> {
        self.process.plane.stream(self.process.machine.orders(), self.clock_ms())
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = u64> {
        self.process.plane.data.iter().flat_map(|data| data.writes())
    }

    pub(crate) fn may_write(&self) -> bool {
        self.process.plane.admits_write(self.process.machine.orders(), self.env.now_ms)
    }

    /// Adds an entry to the primary's stream, and returns its offset.
    pub(crate) fn append(&mut self, entry: u64) -> u64 {
        let data = self.process.plane.data.as_mut().expect("a primary's data");
        data.push(entry);
        data.offset()
    }
}

impl World {
    /// Returns three nodes with `cluster-enabled` that have just been started, at `name:0` to `name:2`.
    pub(crate) fn for_cluster(seed: u64, name: &str, persistence: Persistence, omitted: Option<Rule>) -> World {
        let mut world = World::new(seed, MEMBERS, persistence);
        world.hosts.truncate(MEMBERS);
        let env = &mut world.env;
        (env.hosts, env.write_percent, env.wire_percent) = (MEMBERS, 1, 100);
        env.addresses = std::array::from_fn(|host| format!("{name}:{host}"));
        for settings in world.hosts.iter_mut().map(|host| &mut host.settings) {
            (settings.listed, settings.is_in_cluster) = (env.addresses[..MEMBERS].to_vec(), true);
            (settings.stall_timeout_ms, settings.omitted) = (1000, omitted);
        }
        world.mend();
        world
    }

    pub(crate) fn member(&mut self, host: usize) -> Option<Member<'_>> {
        Some(Member { process: self.hosts[host].process.as_mut()?, env: &self.env })
    }

    pub(crate) fn violation(&self) -> Option<String> {
        self.env.oracle.violation.clone()
    }

    /// Returns the stage that the host's last beacon requests.
    pub(crate) fn announced_stage(&self, host: usize) -> Option<TransferStage> {
        Some(self.machine(host).beacon.request.as_ref()?.transfer.as_ref()?.stage)
    }

    /// Repairs the network and the disks, and starts all members.
    pub(crate) fn mend(&mut self) {
        self.env.network.heal();
        self.hosts.iter_mut().for_each(|host| (host.disk.is_full, host.disk.max_delay_ms) = (false, 1));
        (0..MEMBERS).for_each(|host| self.start(host));
    }

    pub(crate) fn isolate(&mut self, host: usize) {
        self.note(format!("isolate {host}"));
        self.env.network.isolate(host);
    }

    pub(crate) fn stall(&mut self, host: usize, duration_ms: u64) {
        self.hosts[host].process.as_mut().expect("a running host").stalled_until_ms = self.env.now_ms + duration_ms;
    }

    /// Stops a member in a random way that leaves a majority its data. Returns false if there is none.
    pub(crate) fn stop_without_loss(&mut self, host: usize) -> bool {
        let is_safe = |machine: &Group| machine.holdings.is_intact() && machine.state() == machine.saved;
        let is_spare = self.is_settled() && self.machines().all(is_safe);
        let survives_restart = |machine: &Group| is_safe(machine) && machine.saved.relies_on_log;
        let is_durable =
            self.hosts[host].disk.persistence == Persistence::Always && self.machines().all(survives_restart);
        match self.env.dice.below(10) {
            _ if !is_spare && !is_durable => return false,
            kind @ 0..2 if is_spare => self.wipe(host, kind == 0),
            2 if is_durable => (0..MEMBERS).for_each(|host| self.cut_power(host)),
            3..5 => self.cut_power(host),
            _ => self.kill(host),
        }
        if self.env.dice.percent(50) {
            self.start(host);
        }
        true
    }

    pub(crate) fn back_up(&self, host: usize) -> Backup {
        Backup(self.hosts[host].disk.clone())
    }

    /// Starts a stopped host from a backup.
    pub(crate) fn restore(&mut self, host: usize, backup: &Backup) {
        self.hosts[host].disk = Disk { is_full: false, ..backup.0.clone() };
        self.start(host);
    }
}
