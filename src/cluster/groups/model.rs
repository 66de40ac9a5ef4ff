//! An exhaustive breadth-first check of one transfer between two groups, within bounds.
//!
//! The model is abstract, and follows `transfer.rs` arm by arm. It takes for granted what `group/model.rs` checks.
//! - A record is an atomic register. A primary's request enters it later, and the primary learns of that later still.
//! - A primary learns the other group's records late, and may skip some. A new primary may know none of them.
//! - A failover can happen at any moment, and loses the uncommitted writes. The old request stays on its way.
//! - The slot has one key, which clients set, delete and flush. There is no time, so a timeout may strike at once.
//!
//! In every state at most one group serves the slot, and it has the last committed value. From every state the transfer
//! must be able to end without a further fault, with one owner and no second copy.
//!
//! `BASALT_TRANSFER_MODEL=FAILOVERS,COMMANDS` replaces the default bounds.

use std::collections::VecDeque;

use hashbrown::HashMap;

const SOURCE: usize = 0;
const TARGET: usize = 1;

/// `None` if the key does not exist.
type Value = Option<u8>;

/// What may still happen, in both groups together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Bounds {
    failovers: u8,
    commands: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// Raft's leader accepts a request for this stage from the primary of an earlier epoch.
    NoEpochCondition(Stage),
    /// A new primary does not abort the transfer that it finds.
    NoAbort,
    /// This group does not wait for its commit.
    NoCommit(usize),
    FlushWhileClosed,
    PreparedTimesOut,
}

/// A group's assignment. It has no transfer in the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Owner,
    Stranger,
    Exporting,
    Importing,
    Prepared,
    Given,
    Purging,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Progress {
    #[default]
    NotStarted,
    Running,
    Complete,
    Failed,
}

/// What a primary has done on top of one assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Round {
    copy: Progress,
    is_frozen: bool,
    request: Option<Stage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    /// The committed assignments, by serial number.
    records: Vec<Stage>,
    /// The serial numbers that the primary knows: of its own group, and of the other.
    serial: usize,
    peer_serial: usize,
    /// Whether the epoch has changed since the group began the transfer.
    has_new_epoch: bool,
    /// What earlier primaries have requested on top of the last record.
    stale_requests: Vec<Stage>,
    round: Round,
    committed: Value,
    /// The uncommitted writes, each with whether it is a client's command on a served slot.
    tail: VecDeque<(Value, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Packet {
    Begin,
    Write(Value),
    End,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    groups: [Group; 2],
    link: VecDeque<Packet>,
    /// The result of the last committed command.
    expected: Value,
    left: Bounds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Decide,
    Record,
    LearnRecord,
    LearnSummary,
    Commit,
    Copy,
    TimeOut,
    RecordStale(usize),
    Set,
    Delete,
    Flush,
    /// An operator cancels, the other group seems down, or the copy's link breaks.
    Disturb,
    FailOver,
}

/// The steps that are sure to happen, and all others.
const FAIR_STEPS: [Step; 7] =
    [Step::Decide, Step::Record, Step::LearnRecord, Step::LearnSummary, Step::Commit, Step::Copy, Step::TimeOut];
const OTHER_STEPS: [Step; 7] =
    [Step::RecordStale(0), Step::RecordStale(1), Step::Set, Step::Delete, Step::Flush, Step::Disturb, Step::FailOver];

impl Group {
    fn stage(&self) -> Stage {
        self.records[self.serial]
    }

    fn value(&self) -> Value {
        self.tail.back().map_or(self.committed, |(value, _)| *value)
    }

    fn is_closed(&self) -> bool {
        self.round.is_frozen || matches!(self.stage(), Stage::Prepared | Stage::Given)
    }

    fn serves(&self) -> bool {
        matches!(self.stage(), Stage::Owner | Stage::Exporting) && !self.is_closed()
    }

    fn may_abort(&self) -> bool {
        matches!(self.stage(), Stage::Exporting | Stage::Importing)
    }

    fn abort(&mut self) {
        let request = Some(if self.stage() == Stage::Exporting { Stage::Owner } else { Stage::Purging });
        self.round = Round { copy: Progress::Failed, is_frozen: false, request };
    }

    fn record(&mut self, stage: Stage) {
        self.records.push(stage);
        self.stale_requests.clear();
    }

    fn renew_round(&mut self) {
        (self.serial, self.round) = (self.records.len() - 1, Round::default());
    }

    /// Returns the primary's request, if it is based on the last record.
    fn pending_request(&self) -> Option<Stage> {
        self.round.request.filter(|_| self.serial + 1 == self.records.len())
    }

    fn fail_over(&mut self) {
        self.stale_requests.extend(self.pending_request().filter(|stage| !self.stale_requests.contains(stage)));
        self.renew_round();
        self.tail.clear();
        (self.peer_serial, self.has_new_epoch) = (0, self.serial > 0);
    }
}

impl State {
    fn first(value: Value, left: Bounds) -> State {
        let group = |stage, committed| Group { records: vec![stage], committed, ..Group::default() };
        let groups = [group(Stage::Owner, value), group(Stage::Stranger, None)];
        State { groups, link: VecDeque::new(), expected: value, left }
    }

    /// Returns the other group's stage as `side` knows it, unless that is from before the transfer.
    fn counterpart(&self, side: usize) -> Option<Stage> {
        let serial = self.groups[side].peer_serial;
        (serial > 0).then(|| self.groups[1 - side].records[serial])
    }

    fn after(mut self, side: usize, step: Step, flaw: Option<Flaw>) -> Option<State> {
        let published = self.groups[1 - side].serial;
        let own = &mut self.groups[side];
        match step {
            Step::Decide => self.decide(side, flaw)?,
            Step::Record => own.record(own.pending_request()?),
            Step::RecordStale(index) => {
                own.record(*own.stale_requests.get(index).filter(|it| flaw == Some(Flaw::NoEpochCondition(**it)))?);
            }
            Step::LearnRecord => (own.serial + 1 < own.records.len()).then(|| own.renew_round())?,
            Step::LearnSummary => own.peer_serial = published.min(own.peer_serial + 1),
            Step::Commit => {
                let (value, is_command) = own.tail.pop_front()?;
                (own.committed, self.expected) = (value, if is_command { value } else { self.expected });
            }
            Step::Copy if side == SOURCE => self.export(flaw)?,
            Step::Copy => self.import()?,
            Step::TimeOut => {
                let is_flawed = own.stage() == Stage::Prepared && flaw == Some(Flaw::PreparedTimesOut);
                (own.round.request.is_none() && (own.round.is_frozen || is_flawed)).then(|| own.abort())?;
            }
            Step::Set | Step::Delete | Step::Flush => self.run_command(side, step, flaw)?,
            Step::Disturb => own.may_abort().then(|| own.round.copy = Progress::Failed)?,
            Step::FailOver => {
                self.left.failovers = self.left.failovers.checked_sub(1)?;
                own.fail_over();
            }
        }
        Some(self)
    }

    /// Models `offer`, `accept_offer` and `advance_transfer`.
    fn decide(&mut self, side: usize, flaw: Option<Flaw>) -> Option<()> {
        use Stage::{Exporting, Given, Importing, Owner, Prepared, Purging, Stranger};
        let theirs = self.counterpart(side);
        let own = Some(&mut self.groups[side]).filter(|own| own.round.request.is_none())?;
        let has_committed = own.tail.is_empty() || flaw == Some(Flaw::NoCommit(side));
        match (own.stage(), own.round.copy, theirs) {
            (Owner, ..) if own.serial == 0 => own.round.request = Some(Exporting),
            (Stranger, _, Some(Exporting)) if own.serial == 0 => own.round.request = Some(Importing),
            (Exporting | Importing | Prepared, _, Some(Owner | Stranger | Purging)) => own.abort(),
            (Exporting | Importing, ..) if own.has_new_epoch && flaw != Some(Flaw::NoAbort) => own.abort(),
            (Exporting | Importing, Progress::Failed, _) => own.abort(),
            (Exporting, Progress::Complete, Some(Prepared)) => own.round.request = Some(Given),
            // The copy catches up, or falls behind again.
            (Exporting, Progress::Running, _) => own.round.is_frozen ^= true,
            (Importing, Progress::Complete, _) if !own.round.is_frozen => own.round.is_frozen = true,
            (Importing, Progress::Complete, _) if has_committed => own.round.request = Some(Prepared),
            (Prepared, _, Some(Given)) => own.round.request = Some(Owner),
            (Given, _, Some(Owner)) => own.round.request = Some(Purging),
            (Purging, ..) if own.value().is_some() => own.tail.push_back((None, false)),
            (Purging, ..) if own.tail.is_empty() => own.round.request = Some(Stranger),
            _ => return None,
        }
        Some(())
    }

    fn export(&mut self, flaw: Option<Flaw>) -> Option<()> {
        let is_awaited = self.counterpart(SOURCE) == Some(Stage::Importing);
        let own = Some(&mut self.groups[SOURCE]).filter(|own| own.stage() == Stage::Exporting && !own.has_new_epoch)?;
        own.round.copy = match own.round.copy {
            Progress::NotStarted if is_awaited => {
                self.link.push_back(Packet::Begin);
                self.link.extend(own.value().map(|value| Packet::Write(Some(value))));
                Progress::Running
            }
            Progress::Running
                if own.round.is_frozen && (own.tail.is_empty() || flaw == Some(Flaw::NoCommit(SOURCE))) =>
            {
                self.link.push_back(Packet::End);
                Progress::Complete
            }
            _ => return None,
        };
        Some(())
    }

    fn import(&mut self) -> Option<()> {
        let own = Some(&mut self.groups[TARGET]).filter(|own| own.stage() == Stage::Importing && !own.has_new_epoch)?;
        match (own.round.copy, self.link.pop_front()?) {
            (Progress::NotStarted, Packet::Begin) => own.round.copy = Progress::Running,
            (Progress::Running, Packet::Write(value)) => own.tail.push_back((value, false)),
            (Progress::Running, Packet::End) => own.round.copy = Progress::Complete,
            _ => return None,
        }
        Some(())
    }

    /// A flush deletes hidden keys too, and makes the copy fail.
    fn run_command(&mut self, side: usize, step: Step, flaw: Option<Flaw>) -> Option<()> {
        self.left.commands = self.left.commands.checked_sub(1)?;
        let (own, value) = (&mut self.groups[side], (step == Step::Set).then_some(self.left.commands));
        let may_flush = !own.is_closed() || flaw == Some(Flaw::FlushWhileClosed);
        (own.serves() || step == Step::Flush && may_flush).then(|| own.tail.push_back((value, own.serves())))?;
        match own.round.copy {
            Progress::Running | Progress::Complete if step == Step::Flush => own.round.copy = Progress::Failed,
            Progress::Running => self.link.push_back(Packet::Write(value)),
            Progress::NotStarted | Progress::Complete | Progress::Failed => {}
        }
        Some(())
    }

    fn violation(&self) -> Option<&'static str> {
        let mut owners = self.groups.iter().filter(|group| group.serves());
        match (owners.next()?.committed, owners.next()) {
            (_, Some(_)) => Some("two owners"),
            (value, None) if value == self.expected => None,
            _ => Some(if self.expected.is_some() { "lost key" } else { "revived key" }),
        }
    }

    fn has_ended(&self) -> bool {
        let rests = |group: &Group| group.round.request.is_none() && group.tail.is_empty();
        self.groups[SOURCE].serial > 0
            && self.groups.iter().all(rests)
            && self.groups.iter().any(|group| group.stage() == Stage::Owner)
            && self.groups.iter().any(|group| group.stage() == Stage::Stranger && group.committed.is_none())
    }
}

/// A state, with the index of the state and the step that first led to it.
type Found = (State, Option<(usize, usize, Step)>);

fn describe(violation: &str, found: &[Found], index: usize) -> String {
    let way = std::iter::successors(found[index].1, |(before, ..)| found[*before].1);
    let mut steps: Vec<String> = way.map(|(_, side, step)| format!("{} {step:?}", ["S", "T"][side])).collect();
    steps.reverse();
    format!("{violation}: {}", steps.join(", "))
}

/// Returns the number of states, or the shortest way to a violation.
fn check(bounds: Bounds, flaw: Option<Flaw>) -> Result<usize, String> {
    let mut found: Vec<Found> = [Some(u8::MAX), None].map(|value| (State::first(value, bounds), None)).into();
    let mut seen: HashMap<State, usize> = found.iter().map(|(state, _)| state.clone()).zip(0..).collect();
    let (mut fair_edges, mut index) = (Vec::new(), 0);
    while let Some((state, _)) = found.get(index).cloned() {
        if let Some(violation) = state.violation() {
            return Err(describe(violation, &found, index));
        }
        for (side, step) in FAIR_STEPS.into_iter().chain(OTHER_STEPS).flat_map(|it| [(SOURCE, it), (TARGET, it)]) {
            let Some(next) = state.clone().after(side, step, flaw).filter(|next| *next != state) else { continue };
            let to = *seen.entry(next).or_insert_with_key(|next| {
                found.push((next.clone(), Some((index, side, step))));
                found.len() - 1
            });
            fair_edges.extend(FAIR_STEPS.contains(&step).then_some((index, to)));
        }
        index += 1;
    }
    assert!(found.iter().any(|(state, _)| state.has_ended() && state.groups[TARGET].serves()), "the slot never moves");
    let mut can_end: Vec<bool> = found.iter().map(|(state, _)| state.has_ended()).collect();
    while fair_edges.iter().any(|(from, to)| can_end[*to] && !can_end[*from]) {
        fair_edges.iter().rev().for_each(|(from, to)| can_end[*from] |= can_end[*to]);
    }
    can_end.iter().position(|can| !can).map_or(Ok(found.len()), |stuck| Err(describe("no end", &found, stuck)))
}

#[test]
fn every_state_is_safe_and_the_transfer_can_end() {
    let text = std::env::var("BASALT_TRANSFER_MODEL").unwrap_or("2,1".into());
    let numbers: Vec<u8> = text.split(',').map(|number| number.parse().expect("a number")).collect();
    let [failovers, commands] = numbers[..] else { panic!("BASALT_TRANSFER_MODEL=FAILOVERS,COMMANDS") };
    let bounds = Bounds { failovers, commands };
    println!("{bounds:?}: {} states", check(bounds, None).unwrap_or_else(|way| panic!("{way}")));
}

#[test]
fn each_flaw_has_a_counterexample() {
    for (flaw, violation) in [
        (Flaw::NoEpochCondition(Stage::Prepared), "key"),
        (Flaw::NoEpochCondition(Stage::Given), "key"),
        (Flaw::NoAbort, "no end"),
        (Flaw::NoCommit(SOURCE), "key"),
        (Flaw::NoCommit(TARGET), "key"),
        (Flaw::FlushWhileClosed, "key"),
        (Flaw::PreparedTimesOut, "no end"),
    ] {
        let way = check(Bounds { failovers: 1, commands: 1 }, Some(flaw)).expect_err(&format!("{flaw:?} is harmless"));
        println!("{flaw:?}: {way}");
        assert!(way.contains(violation));
    }
}
