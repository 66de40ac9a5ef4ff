//! Random set-ups and random faults.

use super::disk::Persistence;
use super::world::{Host, World};
use super::{Dice, address, host_at};
use crate::group::{Change, Rule, Saved};

/// Returns a world whose listed nodes have just been started.
pub(super) fn random_world(seed: u64, omitted: Option<Rule>) -> World {
    const MODES: [Persistence; 5] = [
        Persistence::Nothing,
        Persistence::Snapshot,
        Persistence::EverySecond,
        Persistence::Always,
        Persistence::Always,
    ];
    let mut dice = Dice::new(!seed);
    let (members, persistence) = (dice.pick(&[3, 3, 3, 5]), dice.pick(&MODES));
    let mut world = World::new(seed, members, persistence);
    let (is_async, timeout_ms) = (dice.percent(10), dice.pick(&[200, 400, 400, 1000]));
    let (is_mixed, has_priorities) = (dice.percent(20), dice.percent(20));
    for host in &mut world.hosts {
        (host.settings.is_async, host.settings.timeout_ms) = (is_async, timeout_ms);
        host.settings.stall_timeout_ms = 1000;
        host.settings.priority = if has_priorities { dice.pick(&[0, 50, 100, 100]) } else { 100 };
        host.disk.persistence = if is_mixed { dice.pick(&MODES) } else { persistence };
        host.disk.max_delay_ms = dice.pick(&[1, 10, 40]);
    }
    let env = &mut world.env;
    (env.oracle.is_async, env.drops_data) = (is_async, dice.percent(50));
    (env.write_percent, env.max_work_ms) = (dice.pick(&[5, 20, 60]), dice.pick(&[10, 80, 300]));
    env.network.max_delay_ms = dice.pick(&[1, 10, 30]);
    let with_data: Vec<usize> = (0..members).filter(|_| dice.percent(20)).collect();
    world.give_data(&with_data);
    world.omit(omitted);
    (0..members).for_each(|host| world.start(host));
    world.note(format!("{members} members, {persistence:?}, async {is_async}, {timeout_ms} ms, data on {with_data:?}"));
    world
}

impl World {
    /// Returns the hosts that the latest record names, or else those that are listed.
    pub(super) fn member_hosts(&self) -> Vec<usize> {
        let mut hosts: Vec<usize> = match self.record() {
            Some(record) => record.members.iter().map(|member| host_at(&member.address)).collect(),
            None => self.hosts[0].settings.listed.iter().map(|address| host_at(address)).collect(),
        };
        hosts.sort_unstable();
        hosts.dedup();
        hosts
    }

    /// Starts a host with a `group` line that has its own address and the current members.
    pub(super) fn start_listing_members(&mut self, host: usize) {
        if self.record().is_some() {
            let others = self.member_hosts().into_iter().filter(|other| *other != host);
            self.hosts[host].settings.listed = others.chain([host]).map(|host| address(host).to_owned()).collect();
        }
        self.start(host);
    }

    /// Whether a member other than `host` has saved its membership. If none has, a new group may be founded by right.
    fn is_remembered_without(&self, host: usize) -> bool {
        let is_member = |text: &String| Saved::decode(text).is_ok_and(|saved| saved.raft.is_some());
        let remembers = |other: usize| other != host && self.hosts[other].disk.state.as_ref().is_some_and(is_member);
        self.record().is_some() && self.member_hosts().into_iter().any(remembers)
    }

    pub(super) fn inject_fault(&mut self) {
        let members = self.member_hosts();
        let (any, other) = (self.env.dice.pick(&members), self.env.dice.pick(&members));
        let host = self.primary().filter(|_| self.env.dice.percent(40)).unwrap_or(any);
        match self.env.dice.between(0, 99) {
            0..22 => self.stop_somehow(host, &members),
            22..44 => members.iter().for_each(|host| self.start_listing_members(*host)),
            44..62 => self.disturb_network(host, other, &members),
            62..72 => {
                self.note("heal");
                self.env.network.heal();
                self.hosts.iter_mut().for_each(|host| host.disk.is_full = false);
            }
            72..85 => self.disturb_host(host),
            _ => self.operate(host, other),
        }
    }

    fn stop_somehow(&mut self, host: usize, members: &[usize]) {
        let may_lose = self.is_remembered_without(host);
        match self.env.dice.between(0, 15) {
            0..2 => self.cut_power(host),
            2..5 => self.terminate(host),
            5 => members.iter().for_each(|host| self.terminate(*host)),
            6 => members.iter().for_each(|host| self.cut_power(*host)),
            7..9 if may_lose => self.wipe(host, false),
            9..11 if may_lose => self.wipe(host, true),
            11 if may_lose => {
                self.kill(host);
                self.note(format!("{host} loses its append-only file"));
                self.hosts[host].disk.log = None;
            }
            _ => self.kill(host),
        }
        if self.env.dice.percent(50) {
            self.start_listing_members(host);
        }
    }

    pub(crate) fn disturb_network(&mut self, host: usize, other: usize, members: &[usize]) {
        match self.env.dice.between(0, 5) {
            0..2 => {
                self.env.network.rejecting = self.env.dice.percent(50).then_some(host);
                self.note(format!("isolate {host}, and refuse connections to {:?}", self.env.network.rejecting));
                self.env.network.isolate(host);
            }
            2 => {
                self.note(format!("cut {host} and {other}"));
                self.env.network.set_cut(host, other, true);
            }
            3 => {
                self.note(format!("cut from {host} to {other}"));
                self.env.network.path(host, other).is_cut = true;
            }
            4 => {
                self.note(format!("{host} receives nothing"));
                members.iter().for_each(|from| self.env.network.path(*from, host).is_cut = true);
            }
            _ => {
                self.note(format!("{host} loses the messages that it has sent, and its replication link"));
                members.iter().for_each(|to| self.env.network.path(host, *to).messages.clear());
                self.hosts[host].process.iter_mut().for_each(|process| process.plane.break_link(self.env.now_ms));
            }
        }
    }

    pub(crate) fn disturb_host(&mut self, host: usize) {
        let (dice, now_ms) = (&mut self.env.dice, self.env.now_ms);
        let Host { disk, process, .. } = &mut self.hosts[host];
        let event = match (dice.between(0, 7), process) {
            (kind @ 6.., Some(process)) => {
                let plane = &mut process.plane;
                let (part, times) =
                    if kind == 6 { ("shards", &mut plane.hung_shards) } else { ("disk", &mut plane.hung_disk) };
                *times = now_ms..now_ms + dice.between(500, 3000);
                format!("waits for its {part} until {}", times.end)
            }
            (0..2, Some(process)) => {
                process.stalled_until_ms = now_ms + dice.between(50, 1500);
                format!("stalls until {}", process.stalled_until_ms)
            }
            (2..4, Some(process)) => {
                process.save_snapshot(disk);
                "saves a snapshot".into()
            }
            (4, _) => {
                disk.is_full = true;
                "has a full disk".into()
            }
            _ => {
                disk.max_delay_ms = 400;
                "has a slow disk".into()
            }
        };
        self.note(format!("{host} {event}"));
    }

    /// Sends an operator's command, which may be refused.
    fn operate(&mut self, host: usize, other: usize) {
        let new = self.env.dice.between(0, self.hosts.len() as u64 - 1) as usize;
        let (old_address, new_address) = (address(other).to_owned(), address(new).to_owned());
        let change = match self.env.dice.between(0, 9) {
            0 => return drop(self.command(host, "FAILOVER", |machine| machine.fail_over(None, None))),
            1 => return drop(self.command(host, "FAILOVER TO", |machine| machine.fail_over(Some(&old_address), None))),
            2 => return drop(self.command(host, "SENTINEL FAILOVER", |machine| machine.ask_for_hand_over())),
            3 => return drop(self.recover(host)),
            4..6 => Change::Add { address: new_address },
            6..8 => Change::Remove { address: old_address },
            _ => Change::Replace { old: old_address, new: new_address },
        };
        let adds = !matches!(change, Change::Remove { .. });
        if self.command(host, &format!("{change:?}"), |machine| machine.request_change(change)).is_ok() && adds {
            self.start_listing_members(new);
        }
    }
}
