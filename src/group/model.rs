//! An exhaustive breadth-first check of the protocol for three members, within bounds.
//!
//! The model is abstract, but decides with the production [`is_electable`], [`Commits`] and [`History::position_at`].
//! - Raft is an atomic register. A member learns any of its values at any later time, or never.
//! - There is no time. An epoch may be sealed at any moment, and a lease lasts until its grantor reports.
//! - Acknowledgements and reports stay valid after their sender has crashed, as if they were still on their way.
//! - The voters do not change. The simulator covers that.
//!
//! In every state, each primary that may answer must have all revealed data. From every state, each majority of intact
//! members must be able to get a serving primary without the third member.
//!
//! `BASALT_GROUP_MODEL=EPOCHS,WRITES,CRASHES` replaces the default bounds.

use hashbrown::{HashMap, HashSet};

use super::leader::is_electable;
use super::position::Position;
use super::{Commits, EpochId, History};

const MEMBERS: usize = 3;
const MAJORITY: usize = 2;
/// The size of tables by epoch. It allows for the further epoch that a recovery needs.
const EPOCHS: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Bounds {
    epochs: u8,
    writes: u8,
    crashes: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    NoFencing,
    NoLease,
    EmptyRestartCounts,
    /// The primary answers once a majority has the earlier epochs' writes, even without its own marker.
    NoMarker,
    NoChecksums,
    NoSyncedBound,
    NoStateBound,
}

/// The epoch of each entry, in four bits. An epoch has one writer, so the epoch and the offset identify an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Log(u64);

impl Log {
    fn len(self) -> u8 {
        (u64::BITS - self.0.leading_zeros()).div_ceil(4) as u8
    }

    fn with(self, epoch: u8) -> Log {
        Log(self.0 << 4 | u64::from(epoch))
    }

    fn up_to(self, offset: u8) -> Log {
        Log(self.0 >> (4 * self.len().saturating_sub(offset)))
    }

    fn contains(self, other: Log) -> bool {
        self.up_to(other.len()) == other
    }
}

/// A value of the register: twice the epoch, plus one once that is sealed.
type Version = u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    log: Log,
    known: Version,
    /// The epoch and the start in the replication ID. Epoch 0 stands for an ID that no other member has.
    id: (u8, u8),
    /// On a primary: the epoch of its previous ID.
    previous_id: u8,
    data_epoch: u8,
    /// Whether the data is dropped for a full sync.
    is_dropped: bool,
    is_intact: bool,
    /// The epoch and the offset that the member must reach to be intact again.
    target: (u8, u8),
    /// The epoch that this run has been appointed for, and the one that it leads. 0 means none.
    appointed: u8,
    leads: u8,
    committed: Option<u8>,
    /// For each epoch: the acknowledged offset, and whether a lease that the member has granted may be running.
    acknowledged: [u8; EPOCHS],
    promises: u8,
    /// The report for the epoch that is sealed now.
    report: Option<(u8, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    members: [Member; MEMBERS],
    version: Version,
    /// The longest log that a client may have seen.
    revealed: Log,
    has_diverged: bool,
    writes: u8,
    crashes: u8,
}

#[derive(Clone, Copy, Debug)]
enum Files {
    Complete,
    /// The member has acknowledged from memory, and its state file says so.
    LastEntryLost,
    Empty,
    /// The synced log has lost its last entry, which only the synced position shows.
    Cut,
    /// The last entry has changed, which only a checksum shows.
    Flipped,
    /// The state file and the data are those of an orderly exit before the last entry, which only the serial number
    /// shows. The member's new ID is modelled as a vote that counts once it has caught up.
    OlderState,
}

const FILES: [Files; 6] =
    [Files::Complete, Files::LastEntryLost, Files::Empty, Files::Cut, Files::Flipped, Files::OlderState];
/// An entry that no primary writes.
const WRONG_ENTRY: u64 = 15;

#[derive(Clone, Copy, Debug)]
enum Step {
    Seal,
    Learn(usize, Version),
    Report(usize),
    Appoint(usize),
    HandOver {
        from: usize,
        to: usize,
    },
    Write(usize),
    /// One step of replication: taking the ID, dropping the data, loading a snapshot, or receiving an entry.
    Replicate {
        from: usize,
        to: usize,
    },
    Commit(usize),
    Crash(usize, Files),
}

struct Model {
    bounds: Bounds,
    flaw: Option<Flaw>,
    /// The results of [`History::position_at`], which is slow because it parses an ID.
    positions: HashMap<((u8, u8), u8, u8), Position>,
}

impl Model {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn position(&mut self, member: &Member) -> Position {
        let ((epoch, start), offset) = (member.id, member.log.len());
        *self.positions.entry((member.id, offset, member.data_epoch)).or_insert_with(|| {
            let id = EpochId { tag: u64::from(epoch > 0), epoch: epoch.into(), start: start.into() }.to_id();
            let history = History { id, offset: offset.into(), has_data: offset > 0, ..History::default() };
            history.position_at(offset.into(), 1, member.data_epoch.into())
        })
    }

    /// Whether the member may answer clients.
    fn serves(&self, state: &State, member: usize) -> bool {
        let Member { leads, committed, .. } = state.members[member];
        let has_lease = self.has(Flaw::NoLease) || state.members.iter().any(|other| other.promises & 1 << leads != 0);
        leads > 0 && committed.is_some() && has_lease
    }

    fn is_safe(&self, state: &State) -> bool {
        let has_all = |member: &Member| member.log.up_to(member.committed.unwrap_or(0)).contains(state.revealed);
        !state.has_diverged && (0..MEMBERS).all(|at| !self.serves(state, at) || has_all(&state.members[at]))
    }

    /// Returns the state after `step`, if that is possible.
    fn apply(&mut self, state: &State, step: Step) -> Option<State> {
        let (mut next, epoch, is_sealed) = (*state, state.version / 2, state.version % 2 == 1);
        match step {
            Step::Seal => next.version += (!is_sealed).then_some(1)?,
            Step::Learn(at, version) => self.learn(&mut next.members[at], version),
            Step::Report(at) => {
                let member = &state.members[at];
                require(is_sealed && member.known == state.version && member.leads == 0 && !member.is_dropped)?;
                let position = self.position(member);
                next.members[at].promises = 0;
                if member.is_intact {
                    next.members[at].report = Some((position.epoch as u8, position.offset as u8));
                }
            }
            Step::Appoint(at) => {
                let member = &state.members[at];
                require(is_sealed && member.known == state.version && member.leads == 0 && !member.is_dropped)?;
                let position = |(epoch, offset): (u8, u8)| Position { epoch: epoch.into(), offset: offset.into() };
                let reports: Vec<Position> = state.members.iter().filter_map(|m| m.report.map(position)).collect();
                require(is_electable(self.position(member), &reports, MAJORITY))?;
                next.appoint(at);
            }
            Step::HandOver { from, to } => {
                let (primary, heir) = (&state.members[from], &state.members[to]);
                let end = primary.log.len();
                require(primary.leads == epoch && !is_sealed && primary.committed == Some(end))?;
                require(heir.acknowledged[usize::from(epoch)] == end && heir.is_intact && heir.log == primary.log)?;
                next.members[from].step_down();
                next.appoint(to);
            }
            Step::Write(at) => {
                let member = &mut next.members[at];
                require(member.leads > 0)?;
                (member.log, next.writes) = (member.log.with(member.leads), state.writes + 1);
            }
            Step::Replicate { from, to } => self.replicate(&state.members[from], &mut next.members[to])?,
            Step::Commit(at) => self.commit(&mut next, at)?,
            Step::Crash(at, files) => {
                self.restart(&mut next.members[at], files);
                next.crashes += 1;
            }
        }
        for at in 0..MEMBERS {
            if self.serves(&next, at) {
                next.reveal(next.members[at].log.up_to(next.members[at].committed?));
            }
        }
        Some(next)
    }

    fn learn(&self, member: &mut Member, version: Version) {
        member.known = version;
        if !self.has(Flaw::NoFencing) {
            member.step_down();
        }
        if version == 2 * member.appointed {
            let epoch = member.appointed;
            (member.previous_id, member.id) = (member.id.0, (epoch, member.log.len()));
            (member.log, member.data_epoch, member.is_intact) = (member.log.with(epoch), epoch, true);
            (member.leads, member.committed, member.target) = (epoch, None, (0, 0));
        }
        if version >= 2 * member.appointed {
            member.appointed = 0;
        }
    }

    fn replicate(&mut self, primary: &Member, member: &mut Member) -> Option<()> {
        let epoch = primary.leads;
        let follows = member.known == 2 * epoch || self.has(Flaw::NoFencing) && member.known > 2 * epoch;
        require(epoch > 0 && follows && member.leads == 0)?;
        if !member.is_intact && member.target.0 < epoch {
            member.target = (epoch, primary.log.len());
        }
        if member.is_dropped {
            (member.log, member.id, member.is_dropped) = (primary.log, primary.id, false);
        } else if member.id == primary.id {
            if member.log.len() < primary.log.len() {
                member.log = member.log.with((primary.log.up_to(member.log.len() + 1).0 & 15) as u8);
            }
        } else if member.id.0 > 0 && member.id.0 == primary.previous_id && member.log.len() <= primary.id.1 {
            member.id = primary.id;
        } else {
            (member.log, member.id, member.is_dropped) = (Log::default(), (0, 0), true);
            return Some(());
        }
        let position = self.position(member);
        member.data_epoch = member.data_epoch.max(position.epoch as u8);
        member.acknowledged[usize::from(epoch)] = member.log.len();
        if position.epoch == u64::from(epoch) || self.has(Flaw::NoMarker) {
            member.promises |= 1 << epoch;
        }
        if position.epoch == u64::from(epoch) && member.log.len() >= member.target.1 {
            (member.is_intact, member.target) = (true, (0, 0));
        }
        Some(())
    }

    fn commit(&self, state: &mut State, at: usize) -> Option<()> {
        let primary = state.members[at];
        require(primary.leads > 0)?;
        let others = [(at + 1) % MEMBERS, (at + 2) % MEMBERS];
        let mut commits = Commits::new(primary.id.1.saturating_sub(self.has(Flaw::NoMarker).into()).into());
        for other in others {
            commits.acknowledge(other as u64, state.members[other].acknowledged[usize::from(primary.leads)].into());
        }
        commits.advance(primary.log.len().into(), &others.map(|other| other as u64));
        state.members[at].committed = primary.committed.max(Some(commits.committed()? as u8));
        Some(())
    }

    fn restart(&self, member: &mut Member, files: Files) {
        member.step_down();
        (member.appointed, member.target) = (0, (0, 0));
        let kept = match files {
            Files::Complete if !member.is_dropped => member.log.len(),
            Files::Flipped if self.has(Flaw::NoChecksums) => member.log.len(),
            Files::LastEntryLost | Files::Cut | Files::OlderState => member.log.len().saturating_sub(1),
            Files::Complete | Files::Empty | Files::Flipped => 0,
        };
        let seems_complete = match files {
            Files::Complete => true,
            Files::LastEntryLost | Files::Empty => false,
            Files::Cut => kept == member.log.len() || self.has(Flaw::NoSyncedBound),
            Files::Flipped => self.has(Flaw::NoChecksums),
            Files::OlderState => self.has(Flaw::NoStateBound),
        };
        if matches!(files, Files::Flipped) && kept > 0 {
            member.log.0 |= WRONG_ENTRY;
        }
        let is_complete = seems_complete && !member.is_dropped;
        member.is_intact = member.is_intact && is_complete || self.has(Flaw::EmptyRestartCounts);
        (member.log, member.is_dropped) = (member.log.up_to(kept), false);
        member.id = if kept == 0 { (0, 0) } else { member.id };
        member.data_epoch = if member.is_intact { member.data_epoch } else { 0 };
    }

    /// Returns the steps that the bounds allow in `state`.
    fn steps(&self, state: &State) -> Vec<Step> {
        let may_appoint = state.version / 2 < self.bounds.epochs;
        let mut steps = Vec::with_capacity(48);
        steps.extend(may_appoint.then_some(Step::Seal));
        for (at, member) in state.members.iter().enumerate() {
            steps.extend((member.known + 1..=state.version).map(|version| Step::Learn(at, version)));
            steps.extend([Step::Report(at), Step::Appoint(at), Step::Commit(at)]);
            steps.extend((state.writes < self.bounds.writes).then_some(Step::Write(at)));
            for to in (0..MEMBERS).filter(|to| *to != at && member.leads > 0) {
                steps.push(Step::Replicate { from: at, to });
                steps.extend(may_appoint.then_some(Step::HandOver { from: at, to }));
            }
            if state.crashes < self.bounds.crashes {
                steps.extend(FILES.map(|files| Step::Crash(at, files)));
            }
        }
        steps
    }

    /// Whether members `a` and `b` alone can go from `state` to a safe state in which one of them serves.
    fn recovers(&mut self, state: &State, a: usize, b: usize) -> Option<()> {
        let mut state = self.apply(state, Step::Seal).unwrap_or(*state);
        for at in [a, b] {
            state = self.apply(&state, Step::Learn(at, state.version))?;
            state = self.apply(&state, Step::Report(at))?;
        }
        let elect = |(from, to)| Some((from, to, self.apply(&state, Step::Appoint(from))?));
        let (from, to, mut state) = [(a, b), (b, a)].into_iter().find_map(elect)?;
        for at in [a, b] {
            state = self.apply(&state, Step::Learn(at, state.version))?;
        }
        while state.members[to].log != state.members[from].log {
            state = self.apply(&state, Step::Replicate { from, to })?;
        }
        state = self.apply(&state, Step::Commit(from))?;
        require(self.serves(&state, from) && self.is_safe(&state))
    }

    fn is_live(&mut self, state: &State) -> bool {
        let has_data = |at: usize| state.members[at].is_intact && !state.members[at].is_dropped;
        [(0, 1), (0, 2), (1, 2)]
            .into_iter()
            .all(|(a, b)| !(has_data(a) && has_data(b)) || self.recovers(state, a, b).is_some())
    }

    /// Visits every reachable state. Returns their number, or a shortest way to one that is unsafe or cannot recover.
    /// With a flaw, only safety is checked.
    fn check(bounds: Bounds, flaw: Option<Flaw>) -> Result<usize, String> {
        assert!(usize::from(bounds.epochs) + 1 < EPOCHS && bounds.epochs + bounds.writes < 15, "{bounds:?}");
        let mut model = Model { bounds, flaw, positions: HashMap::new() };
        let members = [Member { known: 1, is_intact: true, ..Member::default() }; MEMBERS];
        let first = State { members, version: 1, revealed: Log::default(), has_diverged: false, writes: 0, crashes: 0 };
        // Each state comes with the index of its predecessor, and the step from there.
        let (mut found, mut seen) = (vec![(first, 0, Step::Seal)], HashSet::new());
        let mut index = 0;
        while let Some(&(state, ..)) = found.get(index) {
            if !model.is_safe(&state) || flaw.is_none() && !model.is_live(&state) {
                let way = std::iter::successors(Some(index), |index| Some(found[*index].1)).take_while(|i| *i > 0);
                let mut steps: Vec<Step> = way.map(|index| found[index].2).collect();
                steps.reverse();
                return Err(format!("{steps:?}\nleads to {state:x?}"));
            }
            for step in model.steps(&state) {
                if let Some(next) = model.apply(&state, step).filter(|next| *next != state)
                    && seen.insert(next.key())
                {
                    found.push((next, index, step));
                }
            }
            index += 1;
        }
        Ok(found.len())
    }
}

impl Member {
    fn step_down(&mut self) {
        (self.leads, self.committed, self.previous_id) = (0, None, 0);
    }
}

impl State {
    fn appoint(&mut self, member: usize) {
        let epoch = self.version / 2 + 1;
        (self.version, self.members[member].appointed) = (2 * epoch, epoch);
        self.members.iter_mut().for_each(|member| member.report = None);
    }

    fn reveal(&mut self, log: Log) {
        self.has_diverged |= !log.contains(self.revealed) && !self.revealed.contains(log);
        self.revealed = self.revealed.max(log);
    }

    /// Returns what states with the same future have in common. The members are interchangeable, and what they have
    /// sent to a primary that has stopped no longer matters.
    fn key(mut self) -> State {
        let led = self.members.iter().fold(0u8, |bits, member| bits | 1 << member.leads);
        for member in &mut self.members {
            member.promises &= led;
            (1..EPOCHS).filter(|epoch| led & 1 << epoch == 0).for_each(|epoch| member.acknowledged[epoch] = 0);
        }
        self.members.sort_unstable();
        self
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// Enough for a failover after a failover, and enough for a majority to lose its data.
const DEFAULT_BOUNDS: [Bounds; 2] =
    [Bounds { epochs: 3, writes: 0, crashes: 1 }, Bounds { epochs: 2, writes: 1, crashes: 2 }];

#[test]
fn every_state_is_safe_and_can_recover() {
    let requested = std::env::var("BASALT_GROUP_MODEL").ok().map(|text| {
        let numbers: Vec<u8> = text.split(',').map(|number| number.parse().expect("a number")).collect();
        let [epochs, writes, crashes] = numbers[..] else { panic!("BASALT_GROUP_MODEL=EPOCHS,WRITES,CRASHES") };
        vec![Bounds { epochs, writes, crashes }]
    });
    for bounds in requested.unwrap_or(DEFAULT_BOUNDS.into()) {
        let states = Model::check(bounds, None).unwrap_or_else(|way| panic!("{bounds:?}: {way}"));
        println!("{bounds:?}: {states} states");
    }
}

#[test]
fn each_flaw_has_a_counterexample() {
    for (flaw, bounds) in [
        (Flaw::NoFencing, DEFAULT_BOUNDS[1]),
        (Flaw::NoLease, DEFAULT_BOUNDS[1]),
        (Flaw::EmptyRestartCounts, DEFAULT_BOUNDS[1]),
        (Flaw::NoChecksums, DEFAULT_BOUNDS[1]),
        (Flaw::NoSyncedBound, DEFAULT_BOUNDS[1]),
        (Flaw::NoStateBound, DEFAULT_BOUNDS[1]),
        // It takes four epochs for an old tail to win.
        (Flaw::NoMarker, Bounds { epochs: 4, writes: 1, crashes: 0 }),
    ] {
        println!("{flaw:?}: {}", Model::check(bounds, Some(flaw)).expect_err(&format!("{flaw:?} goes unnoticed")));
    }
}
