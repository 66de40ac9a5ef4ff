//! A running member: the production state machine, and a model of its driver (`control/group/mod.rs` and `links.rs`).

use super::data_plane::DataPlane;
use super::disk::{Disk, Persistence};
use super::host_at;
use super::network::Link;
use super::world::Env;
use crate::group::{Data, Group, Message, Saved, Settings};

const START_UNIX_MS: u64 = 1_800_000_000_000;
const RETRY_MS: u64 = 100;
/// How long a link may be silent before it is dialled again.
const PATIENCE_MS: u64 = 1000;

/// A host's clock, which has its own start and rate.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub start_ms: u64,
    pub per_mille: u64,
}

pub(super) struct Process {
    host: usize,
    pub clock: Clock,
    pub machine: Group,
    pub plane: DataPlane,
    pub needs_step: bool,
    pub has_stepped: bool,
    /// Until when the control executor does not run.
    pub stalled_until_ms: u64,
    pub is_exiting: bool,
    /// The hosts that the machine wants a link to, as bits.
    dials: u32,
    /// The write of the state file that is in progress, and its end.
    saving: Option<(u64, Saved)>,
}

impl Process {
    pub(super) fn start(env: &mut Env, host: usize, clock: Clock, settings: Settings, disk: &mut Disk) -> Process {
        let saved = disk.open(&settings, &mut env.dice);
        let settings = Settings { syncs_always: disk.persistence == Persistence::Always, ..settings };
        let mut machine = Group::new(settings, saved, env.dice.next(), clock.read(env));
        machine.set_dialled_as([&*env.addresses[host]].into_iter());
        machine.losses().committed = disk.bounds.as_ref().and_then(|bounds| bounds.committed);
        env.runs[host] = Some(machine.run);
        (0..env.hosts).for_each(|to| env.network.path(host, to).link = Link::Waiting { until_ms: 0 });
        let plane = DataPlane::start(env, host, disk);
        Process {
            host,
            clock,
            machine,
            plane,
            needs_step: true,
            has_stepped: false,
            stalled_until_ms: 0,
            is_exiting: false,
            dials: 0,
            saving: None,
        }
    }

    pub(super) fn tick(&mut self, env: &mut Env, disk: &mut Disk) {
        let clock_ms = self.clock.read(env);
        self.plane.serve(env, self.machine.orders(), clock_ms);
        if let Some((_, saved)) =
            self.saving.take_if(|(done_ms, _)| self.plane.hung_disk.end.max(*done_ms) <= env.now_ms)
        {
            if !disk.is_full {
                disk.write_state(&saved);
            }
            self.machine.on_saved(if disk.is_full { Err("No space left on device".into()) } else { Ok(()) });
            self.needs_step = true;
        }
        if env.now_ms < self.stalled_until_ms {
            return;
        }
        for other in 0..env.hosts {
            self.maintain_link(env, other);
            self.receive(env, other, clock_ms);
        }
        self.needs_step |= self.plane.work(env, disk, self.machine.id());
        let has_advanced = self.plane.advance(env, self.machine.orders());
        if self.needs_step || has_advanced && !self.machine.is_steady() || clock_ms >= self.machine.deadline_ms() {
            self.step(env, disk, clock_ms);
            self.keep_losses(env, disk);
        }
    }

    fn step(&mut self, env: &mut Env, disk: &Disk, clock_ms: u64) {
        self.machine.set_dialled_as([&*env.addresses[self.host]].into_iter());
        let wait = self.plane.longest_wait(env.now_ms);
        let longest_wait = wait.map(|(since_ms, trouble)| (self.clock.at(since_ms), trouble));
        let clock_origin_ms = self.machine.settings.is_in_cluster.then_some(START_UNIX_MS + env.now_ms - clock_ms);
        self.machine.step(Data { longest_wait, clock_origin_ms, ..self.plane.describe(env.now_ms) }, clock_ms);
        self.has_stepped = true;
        self.plane.obey(env, self.machine.orders());
        self.needs_step = self.plane.advance(env, self.machine.orders());
        self.dials = self.machine.addresses().into_iter().fold(0, |bits, address| bits | 1 << host_at(address));
        for (address, message) in self.machine.take_messages() {
            self.send(env, host_at(&address), message);
        }
        if let Some(saved) = self.machine.take_save() {
            self.saving = Some((env.now_ms + env.dice.between(disk.min_delay_ms.max(1), disk.max_delay_ms), saved));
        }
        for address in self.machine.take_check().into_iter().flatten() {
            let to = host_at(&address);
            if env.network.connects(self.host, to) {
                self.machine.on_probed(&address, if env.refuses_links[to] { Err("WRONGPASS".into()) } else { Ok(()) });
            }
        }
        self.machine.take_change_outcome();
    }

    /// Models `control/group/loss_keeper.rs`.
    fn keep_losses(&mut self, env: &mut Env, disk: &mut Disk) {
        let losses = self.machine.losses();
        if losses.must_keep {
            disk.kept.clone_from(&self.plane.data);
            losses.on_kept(Ok("kept".into()));
            if !env.oracle.is_async {
                env.oracle.fail(format!("lost write: host {} raises the alarm", self.host));
            }
        }
        disk.bounds.get_or_insert_default().committed = losses.committed;
    }

    fn maintain_link(&mut self, env: &mut Env, to: usize) {
        if to == self.host {
            return;
        }
        let now_ms = env.now_ms;
        let link = env.network.path(self.host, to).link;
        let link = match link {
            _ if self.dials & 1 << to == 0 => Link::Waiting { until_ms: 0 },
            Link::Waiting { until_ms } if now_ms < until_ms => return,
            Link::Waiting { .. } => self.dial(env, to),
            Link::Open { run, .. } if env.is_reset(self.host, to, run) => self.dial(env, to),
            Link::Open { worked_ms, .. } if now_ms < worked_ms + PATIENCE_MS => return,
            Link::Open { run, .. } if self.machine.is_up(&env.addresses[to]) => Link::Open { run, worked_ms: now_ms },
            Link::Open { .. } => self.dial(env, to),
        };
        env.network.path(self.host, to).link = link;
    }

    fn dial(&mut self, env: &mut Env, to: usize) -> Link {
        env.network.path(self.host, to).messages.clear();
        let is_rejected = env.network.rejects(self.host, to);
        if !is_rejected && (!env.network.connects(self.host, to) || env.is_off[to]) {
            return Link::Waiting { until_ms: env.now_ms + env.dice.between(RETRY_MS, PATIENCE_MS) };
        }
        self.needs_step = true;
        let run = env.runs[to].filter(|_| !is_rejected && !env.refuses_links[to]);
        self.machine.on_dialled(&env.addresses[to], run.map(|_| ()).ok_or("Connection refused".into()));
        let refused = Link::Waiting { until_ms: env.now_ms + RETRY_MS };
        run.map_or(refused, |run| Link::Open { run, worked_ms: env.now_ms })
    }

    /// Sends on the link that this member has dialled, or else answers on the recipient's.
    fn send(&mut self, env: &mut Env, to: usize, message: Message) {
        let run = match (self.dials & 1 << to != 0, env.network.path(self.host, to).link) {
            (true, Link::Open { run, .. }) => Some(run),
            (true, Link::Waiting { .. }) => None,
            (false, _) => env.runs[to].filter(|_| matches!(env.network.path(to, self.host).link, Link::Open { .. })),
        };
        let Some(run) = run else { return };
        if env.dice.percent(env.wire_percent) {
            let line = message.encode();
            assert_eq!(Message::decode(&line).as_ref(), Some(&message), "{line}");
        }
        if let Some(tapped) = &mut env.tapped {
            tapped.push((to, message.clone()));
        }
        let arrival_ms = env.network.arrival_ms(&mut env.dice, env.now_ms);
        env.network.send_message(self.host, to, arrival_ms, run, message);
    }

    fn receive(&mut self, env: &mut Env, from: usize, clock_ms: u64) {
        while let Some((run, message)) = env.network.receive_message(from, self.host, env.now_ms) {
            if run == self.machine.run {
                self.machine.on_message(message, clock_ms);
                self.needs_step = true;
            }
        }
    }

    /// Writes the files of an orderly exit.
    pub(super) fn close(&mut self, env: &Env, disk: &mut Disk) {
        let saved = self.machine.close(self.plane.describe(env.now_ms));
        self.plane.flush(disk);
        if !disk.is_full {
            disk.write_state(&saved);
        }
        self.save_snapshot(disk);
    }

    pub(super) fn save_snapshot(&self, disk: &mut Disk) {
        if !disk.is_full && disk.persistence != Persistence::Nothing && self.plane.data.is_some() {
            disk.snapshot.clone_from(&self.plane.data);
        }
    }

    /// Completes the writes that are in progress, which a kill may or may not do.
    pub(super) fn finish_writes(&self, disk: &mut Disk) {
        self.plane.flush(disk);
        if let Some((_, saved)) = self.saving.as_ref().filter(|_| !disk.is_full) {
            disk.write_state(saved);
        }
    }
}

impl Clock {
    pub(super) fn read(self, env: &Env) -> u64 {
        self.at(env.now_ms)
    }

    fn at(self, world_ms: u64) -> u64 {
        self.start_ms + world_ms * self.per_mille / 1000
    }
}
