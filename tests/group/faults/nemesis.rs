//! Applies random faults to a group, and heals them. In a cluster, each group has its own nemesis.
//!
//! Invariants
//! - At most a minority of the members is without data: a fault that can cost data begins in a settled group.
//! - After each fault, all current members run and the fault's routes are open. The group may still be recovering.

use super::clients::Workload;
use crate::common::{Reply, Rng, WAIT_TIMEOUT, skip_part};
use crate::group::support::{Group, Route, TIMEOUT_MS, poll};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

/// After this time the machine may be too busy for the short `group-timeout`, so the members get a relaxed one.
const USUAL_RECOVERY: Duration = Duration::from_secs(4);
pub(super) const RELAXED_TIMEOUT_MS: &str = "3000";
const MIN_MEMBERS: usize = 3;
const MAX_MEMBERS: usize = 5;
/// The writes that a recovered group must acknowledge. Meanwhile most clients find the primary and meet the next fault.
const WRITES_AFTER_RECOVERY: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// kill -9 of a minority, which restarts with its files.
    Kill,
    /// kill -9 of all members. Needs `appendfsync always`.
    KillAll,
    /// SIGTERM and a restart.
    Terminate,
    /// kill -9 of a minority, which restarts with only its state file.
    LoseData,
    /// kill -9 of a minority, which restarts with an empty folder.
    Wipe,
    Pause,
    /// A full disk, a hung disk or a hung shard on one member.
    Impair,
    ClockJump,
    Partition,
    OneWayPartition,
    /// Two sides cannot reach each other, but one member reaches both.
    BridgedPartition,
    /// Each direction of each pair gets a random route.
    RandomRoutes,
    ResetLinks,
    /// A minority or the whole group loses one or both directions to other groups.
    CutOff,
    PlannedFailover,
    Add,
    Remove,
    Replace,
}

impl Fault {
    const ALL: [Fault; 18] = [
        Fault::Kill,
        Fault::KillAll,
        Fault::Terminate,
        Fault::LoseData,
        Fault::Wipe,
        Fault::Pause,
        Fault::Impair,
        Fault::ClockJump,
        Fault::Partition,
        Fault::OneWayPartition,
        Fault::BridgedPartition,
        Fault::RandomRoutes,
        Fault::ResetLinks,
        Fault::CutOff,
        Fault::PlannedFailover,
        Fault::Add,
        Fault::Remove,
        Fault::Replace,
    ];

    /// Whether the fault costs no data, and so may begin while the group recovers from the previous one.
    fn may_overlap(self) -> bool {
        use Fault::*;
        match self {
            Pause | ClockJump | Partition | OneWayPartition | BridgedPartition | RandomRoutes | ResetLinks | CutOff => {
                true
            }
            Kill | KillAll | Terminate | LoseData | Wipe | Impair | PlannedFailover | Add | Remove | Replace => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// How often a primary was seen serving in a new epoch. Epochs that end unseen do not count.
    pub failovers: u64,
    /// How often a recovery took longer than `USUAL_RECOVERY`.
    pub slow_recoveries: u64,
    pub faults: BTreeMap<Fault, u64>,
}

/// What the members of a group allow the nemesis to do.
pub(super) struct Abilities {
    /// Whether members run with `appendfsync always`.
    pub is_durable: bool,
    /// The library with which members run, if their clocks are faked.
    pub faketime: Option<PathBuf>,
    /// The `Network`'s numbers of each other group in the cluster.
    pub other_groups: Vec<Vec<usize>>,
}

pub(super) struct Nemesis<'a> {
    group: &'a mut Group,
    workload: &'a Workload,
    tally: &'a mut Tally,
    abilities: Abilities,
    rng: Rng,
    /// The faults to come. Drawing without replacement gives short runs many kinds.
    deck: Vec<Fault>,
    /// The routes that the current fault has set, by the `Network`'s numbers.
    routes: Vec<(usize, usize)>,
    /// The last primary that was seen, and its epoch.
    primary: usize,
    epoch: i64,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        group: &'a mut Group,
        workload: &'a Workload,
        tally: &'a mut Tally,
        abilities: Abilities,
        rng: Rng,
    ) -> Nemesis<'a> {
        let primary = group.primary();
        let epoch = group[primary].info().number("group_epoch");
        Nemesis { group, workload, tally, abilities, rng, deck: Vec::new(), routes: Vec::new(), primary, epoch }
    }

    pub(super) fn failovers(&self) -> u64 {
        self.tally.failovers
    }

    /// Applies one fault and heals it.
    pub(super) fn strike(&mut self) {
        let fault = self.draw();
        *self.tally.faults.entry(fault).or_default() += 1;
        if self.rng.chance(2) || !fault.may_overlap() {
            self.await_recovery();
        }
        self.log(&format!("{fault:?}, with primary {} in epoch {}", self.primary, self.epoch));
        if self.rng.chance(2) {
            self.make_a_replica_lag();
        }
        match fault {
            Fault::Kill | Fault::KillAll | Fault::Terminate | Fault::LoseData | Fault::Wipe => self.restart(fault),
            Fault::Pause => self.pause(),
            Fault::Impair => self.impair(),
            Fault::ClockJump => self.jump_clocks(),
            Fault::Partition | Fault::OneWayPartition | Fault::BridgedPartition => self.partition(fault),
            Fault::RandomRoutes => self.randomise_routes(),
            Fault::ResetLinks => self.reset_links(),
            Fault::CutOff => {
                let members = if self.rng.chance(2) { self.group.current() } else { self.split().0 };
                self.cut_off(&members);
                // The longer time makes the groups consider each other down.
                let longest = self.rng.pick(&[1200, 1200, 6000]);
                self.wait_ms(longest / 2, longest);
            }
            Fault::PlannedFailover => self.plan_failover(),
            Fault::Add | Fault::Remove | Fault::Replace => self.change_members(fault),
        }
        self.observe();
        self.log("healed");
        self.heal();
        self.routes.clear();
    }

    /// Waits until the group has settled and has acknowledged new writes.
    pub(super) fn await_recovery(&mut self) {
        self.await_patiently("the group settles and accepts writes", Self::recovers_within);
    }

    /// Waits for progress that a busy machine may not make under the short `group-timeout`.
    pub(super) fn await_patiently(&mut self, what: &str, happens_within: impl Fn(&Self, Duration) -> bool) {
        if !happens_within(self, USUAL_RECOVERY) {
            self.log("the recovery is slow, so group-timeout is raised until its end");
            self.tally.slow_recoveries += 1;
            self.group.set_on_all("group-timeout", RELAXED_TIMEOUT_MS);
            assert!(happens_within(self, WAIT_TIMEOUT), "gave up waiting until {what}");
            self.group.set_on_all("group-timeout", TIMEOUT_MS);
        }
        self.observe();
    }

    fn recovers_within(&self, timeout: Duration) -> bool {
        let writes = || self.workload.history.counts().writes;
        poll(timeout, || self.group.settled_primary()).is_some_and(|_| {
            let goal = writes() + WRITES_AFTER_RECOVERY;
            // In a cluster, the clients' slots may all be in groups that have faults.
            !self.abilities.other_groups.is_empty() || poll(timeout, || (writes() >= goal).then_some(())).is_some()
        })
    }

    fn draw(&mut self) -> Fault {
        loop {
            if self.deck.is_empty() {
                self.deck = Fault::ALL.to_vec();
            }
            let size = self.group.current().len();
            match self.deck.swap_remove(self.rng.below(self.deck.len())) {
                Fault::KillAll if !self.abilities.is_durable => {}
                Fault::ClockJump if self.abilities.faketime.is_none() => {}
                Fault::CutOff if self.abilities.other_groups.is_empty() => {}
                Fault::Add if size == MAX_MEMBERS => {}
                Fault::Remove if size == MIN_MEMBERS => {}
                fault => return fault,
            }
        }
    }

    /// Leaves a replica without the latest acknowledged writes, so that it matters who wins the next election.
    fn make_a_replica_lag(&mut self) {
        let replica = self.rng.pick(&self.group.others(self.primary));
        let route = self.rng.pick(&[Route::Blackholed, Route::Delayed(Duration::from_millis(100))]);
        self.log(&format!("from {} to {replica}: {route:?}", self.primary));
        self.set_routes(&[self.primary], &[replica], route);
        self.wait_ms(50, 150);
    }

    fn restart(&mut self, fault: Fault) {
        let victims = if fault == Fault::KillAll { self.group.current() } else { self.split().0 };
        self.log(&format!("ending {victims:?}"));
        for &victim in &victims {
            let member = &mut self.group[victim];
            if fault == Fault::Terminate {
                let status = member.stop();
                assert!(status.success(), "member {victim} ended with {status} after SIGTERM");
            } else {
                member.kill();
            }
            if fault == Fault::LoseData {
                member.lose_data();
            } else if fault == Fault::Wipe {
                member.wipe();
            }
        }
        // A restart before the others have noticed is the harder case.
        if self.rng.chance(2) {
            self.wait_ms(100, 700);
        }
        victims.iter().for_each(|&victim| self.group[victim].start());
        self.wait_ms(0, 400);
    }

    fn pause(&mut self) {
        let (victims, _) = self.split();
        self.log(&format!("pausing {victims:?}"));
        victims.iter().for_each(|&victim| self.group[victim].pause());
        self.wait_ms(200, 1200);
        victims.iter().for_each(|&victim| self.group[victim].resume());
    }

    fn impair(&mut self) {
        let (victim, kind) = (self.victim(), self.rng.pick(&["full disk", "hung disk", "hung shard"]));
        self.log(&format!("a {kind} on {victim}"));
        let member = &self.group[victim];
        member.set("group-stall-timeout", "500");
        member.set_disk_full(kind == "full disk");
        let hung =
            (kind != "full disk").then(|| if kind == "hung disk" { member.hang_disk() } else { member.hang_shard() });
        if matches!(hung, Some(Err(_))) {
            skip_part("hung threads need ptrace");
        }
        self.wait_ms(400, 1500);
        drop(hung);
        self.group[victim].set_disk_full(false);
        self.group[victim].set("group-stall-timeout", "10000");
    }

    /// The clocks jump within two seconds, often during a partition, and keep their offsets.
    fn jump_clocks(&mut self) {
        let mut random_offset = || self.rng.pick(&[0, 5, 60, 3600, 400 * 86_400]) * self.rng.pick(&[-1, 1]);
        let offsets: Vec<_> = self.group.current().into_iter().map(|member| (member, random_offset())).collect();
        self.log(&format!("clock offsets in seconds: {offsets:?}"));
        offsets.iter().for_each(|&(member, seconds)| self.group[member].set_clock_offset(seconds));
        if self.rng.chance(2) {
            self.partition(Fault::Partition);
        }
        let has_jumped = |&(member, seconds): &(usize, i64)| {
            let expected = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs() as i64 + seconds;
            let info = self.group[member].try_info();
            info.is_ok_and(|info| (info.number("server_time_usec") / 1_000_000 - expected).abs() <= 1)
        };
        for offset in &offsets {
            poll(WAIT_TIMEOUT, || has_jumped(offset).then_some(())).expect("libfaketime moves the member's clock");
        }
    }

    fn partition(&mut self, fault: Fault) {
        let (mut senders, mut receivers) = self.split();
        if fault == Fault::BridgedPartition {
            receivers.pop();
        }
        if self.rng.chance(2) {
            std::mem::swap(&mut senders, &mut receivers);
        }
        let route = self.rng.pick(&[Route::Blackholed, Route::Blackholed, Route::Refused]);
        self.log(&format!("from {senders:?} to {receivers:?}: {route:?}"));
        self.set_routes(&senders, &receivers, route);
        if fault != Fault::OneWayPartition {
            self.set_routes(&receivers, &senders, route);
        }
        if self.rng.chance(2) {
            self.cut_off(&senders);
        }
        self.wait_ms(300, 1200);
    }

    /// Disturbs the routes between these members and each other group.
    fn cut_off(&mut self, members: &[usize]) {
        let own = self.nodes(members);
        for other in self.abilities.other_groups.clone() {
            let delayed = Route::Delayed(Duration::from_millis(200));
            let choices = [Route::Open, delayed, Route::Blackholed, Route::Blackholed, Route::Refused];
            let (out, back) = (self.rng.pick(&choices), self.rng.pick(&choices));
            self.log(&format!("from {members:?} to the group of node {}: {out:?}, and back: {back:?}", other[0]));
            self.set_node_routes(&own, &other, out);
            self.set_node_routes(&other, &own, back);
        }
    }

    fn nodes(&self, members: &[usize]) -> Vec<usize> {
        members.iter().map(|&member| self.group.node(member)).collect()
    }

    fn set_routes(&mut self, senders: &[usize], receivers: &[usize], route: Route) {
        self.set_node_routes(&self.nodes(senders), &self.nodes(receivers), route);
    }

    fn set_node_routes(&mut self, senders: &[usize], receivers: &[usize], route: Route) {
        for (&from, &to) in senders.iter().flat_map(|from| receivers.iter().map(move |to| (from, to))) {
            self.group.network().set(from, to, route);
            self.routes.push((from, to));
        }
    }

    /// Opens the routes of the current fault. The faults of other groups continue.
    fn heal(&self) {
        self.routes.iter().for_each(|&(from, to)| self.group.network().set(from, to, Route::Open));
    }

    fn randomise_routes(&mut self) {
        let mut routes = Vec::new();
        for from in self.group.current() {
            for to in self.group.others(from) {
                let delayed = Route::Delayed(Duration::from_millis(self.rng.between(10, 400) as u64));
                let route = self.rng.pick(&[Route::Open, Route::Open, delayed, Route::Blackholed, Route::Refused]);
                self.set_routes(&[from], &[to], route);
                routes.push((from, to, route));
            }
        }
        self.log(&format!("{routes:?}"));
        self.wait_ms(500, 1200);
    }

    fn reset_links(&mut self) {
        for _ in 0..3 {
            let victim = self.victim();
            self.log(&format!("resetting the links of {victim}"));
            self.group.network().reset(self.group.node(victim));
            self.wait_ms(0, 150);
        }
    }

    /// The hand-over may fail, for example because its target lags.
    fn plan_failover(&mut self) {
        let target = self.rng.pick(&self.group.others(self.primary));
        let to = format!("TO {} ", self.group[target].address.replace(':', " "));
        let command = format!("FAILOVER {}TIMEOUT 500", self.rng.pick(&["", to.as_str()]));
        self.send(self.primary, &command);
        self.wait_ms(100, 400);
    }

    fn change_members(&mut self, fault: Fault) {
        let old = (fault != Fault::Add).then(|| self.victim());
        let staying: Vec<usize> = self.group.current().into_iter().filter(|&member| Some(member) != old).collect();
        let new = (fault != Fault::Remove).then(|| self.group.add_member());
        old.into_iter().for_each(|old| self.group.retire(old));
        if let Some(new) = new {
            if let Some(library) = &self.abilities.faketime {
                self.group[new].fake_clock(library);
            }
            self.group[new].start();
        }
        let involved: Vec<usize> = self.group.current().into_iter().chain(old).collect();
        self.workload.set_members(self.group, &involved);
        self.request_change(fault, old, new, &staying);
        if self.rng.chance(2) {
            self.partition(Fault::Partition);
            self.observe();
            self.heal();
        }
        self.await_recovery();
        old.into_iter().for_each(|old| self.group[old].kill());
    }

    /// Repeats a GROUP command until it is recorded. An attempt without an OK may still have taken effect.
    fn request_change(&mut self, fault: Fault, old: Option<usize>, new: Option<usize>, staying: &[usize]) {
        let addresses: Vec<&str> = old.iter().chain(&new).map(|&member| self.group[member].address.as_str()).collect();
        let command = format!("GROUP {} {}", format!("{fault:?}").to_uppercase(), addresses.join(" "));
        let asked = self.rng.pick(staying);
        let is_listed = |member: usize| {
            let (info, entry) = (self.group[asked].info(), format!("address={},", self.group[member].address));
            (0..info.number("group_members")).any(|at| info.text(&format!("group_member{at}")).starts_with(&entry))
        };
        let recorded = poll(WAIT_TIMEOUT, || {
            let is_ok = self.send(asked, &command).is_some_and(|reply| !reply.is_error());
            self.heal();
            (is_ok || new.map_or_else(|| !old.is_some_and(is_listed), is_listed)).then_some(())
        });
        assert!(recorded.is_some(), "gave up repeating {command}");
    }

    fn send(&self, member: usize, command: &str) -> Option<Reply> {
        let mut conn = self.group[member].conn();
        let reply = conn.send(&command.split(' ').collect::<Vec<_>>()).and_then(|()| conn.read());
        self.log(&format!("{command} on {member}: {reply:?}"));
        reply.ok()
    }

    /// Returns a member: mostly the primary.
    fn victim(&mut self) -> usize {
        let members = self.group.current();
        let any = self.rng.pick(&members);
        if self.rng.chance(3) || !members.contains(&self.primary) { any } else { self.primary }
    }

    /// Returns a minority, which mostly includes the primary, and the other members in random order.
    fn split(&mut self) -> (Vec<usize>, Vec<usize>) {
        let first = self.victim();
        let mut others = self.group.others(first);
        for at in 1..others.len() {
            others.swap(at, self.rng.below(at + 1));
        }
        let further = self.rng.below(others.len() / 2);
        ([first].into_iter().chain(others.drain(..further)).collect(), others)
    }

    fn observe(&mut self) {
        if let Some((primary, epoch)) = self.group.find_primary(&self.group.current())
            && epoch > self.epoch
        {
            (self.primary, self.epoch) = (primary, epoch);
            self.tally.failovers += 1;
        }
    }

    /// Lets a fault last. The test's verdict does not depend on the duration.
    fn wait_ms(&mut self, shortest: i64, longest: i64) {
        thread::sleep(Duration::from_millis(self.rng.between(shortest, longest) as u64));
    }

    /// Writes a line to the test's output and to each member's log, with the time on the history's clock.
    fn log(&self, text: &str) {
        let line = format!("{:.4} {}: {text}", self.workload.history.now().as_secs_f64(), self.group.name);
        println!("{line}");
        self.group.current().into_iter().for_each(|member| self.group[member].note(&line));
    }
}
