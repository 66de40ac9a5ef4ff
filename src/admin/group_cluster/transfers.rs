//! Starts the transfers of a plan, each as soon as both of its groups are free, and waits for their end.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use super::memory::Weights;
use super::nodes::Nodes;
use super::plan::Move;
use super::view::View;
use crate::admin::client::{is_final, refusal};
use crate::admin::progress::Progress;
use crate::base::sort::IndirectSort;
use crate::cluster::groups::CANCELLED;
use crate::slots::Ranges;

/// How often a transfer may fail without a failover in between. Each attempt may copy all keys again.
const MAX_FAILURES: u32 = 3;
/// The delay grows by this with each failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

enum Stage {
    Due(Instant),
    /// The source has accepted the move, on top of its own and the target's assignments with these serial numbers.
    Running([u64; 2]),
    Done,
}

struct Task<'a> {
    planned: &'a Move,
    weights: &'a Weights,
    /// The slots that the target lacks. A target without room gets them in several transfers.
    rest: Ranges,
    /// The bytes that each of those transfers should reach.
    portion: u64,
    stage: Stage,
    failures: u32,
    /// The epochs of both groups at the last failure.
    epochs: [u64; 2],
}

/// Changes with every step of a transfer, and while keys arrive, are purged or are saved.
fn mark(groups: &[View]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for group in groups {
        let keys = matches!(group.own.transfer.as_deref(), Some("importing" | "purging"))
            .then_some((group.keys, group.saved_keys));
        (group.own.serial, group.copied_slots, keys).hash(&mut hasher);
    }
    hasher.finish()
}

fn check_idle(group: &View) -> io::Result<()> {
    let busy = |stage| Err(io::Error::other(format!("the transfer of group '{}' is at '{stage}'", group.name)));
    group.own.transfer.as_ref().map_or(Ok(()), busy)
}

/// Returns once every target owns its slots.
pub(super) fn run<'a>(
    nodes: &mut Nodes,
    groups: &[View],
    moves: &'a [Move],
    weights: &'a Weights,
    wait: Duration,
) -> io::Result<()> {
    let task = |planned: &'a Move| Task {
        planned,
        weights,
        rest: planned.slots.clone(),
        portion: weights.portion(planned, moves),
        stage: Stage::Due(Instant::now()),
        failures: 0,
        epochs: [0; 2],
    };
    let (mut tasks, mut groups) = (moves.iter().map(task).collect::<Vec<_>>(), groups.to_vec());
    let total = moves.iter().map(|it| it.slots.len()).sum();
    Progress::watch(wait, |progress| {
        let (mut is_taken, mut outcome) = (vec![false; groups.len()], Ok(()));
        tasks.indirect_sort_by_key(|task| !matches!(task.stage, Stage::Running(_)));
        for task in &mut tasks {
            let Move { from, to, .. } = *task.planned;
            if !is_taken[from] && !is_taken[to] {
                match task.step(nodes, &mut groups, progress) {
                    Err(error) if is_final(&error) => return Err(error),
                    result => outcome = outcome.and(result),
                }
                is_taken[to] = matches!(task.stage, Stage::Running(_));
                is_taken[from] = is_taken[to] || matches!(task.stage, Stage::Due(_)) && groups[from].is_busy();
            }
        }
        progress.advance(mark(&groups));
        progress.show(tasks.iter().map(|task| task.moved_slots(&groups)).sum(), total, "slots")?;
        outcome
    })
}

impl Task<'_> {
    /// Succeeds once the slots have moved. Until then the error says what the task waits for.
    fn step(&mut self, nodes: &mut Nodes, groups: &mut [View], progress: &mut Progress) -> io::Result<()> {
        let Move { from, to, ref slots, .. } = *self.planned;
        if matches!(self.stage, Stage::Done) {
            return Ok(());
        }
        // In this order, a source that has finished implies a target that shows the slots.
        groups[from] = nodes.refresh(&groups[from])?;
        groups[to] = nodes.refresh(&groups[to])?;
        let (source, target) = (&groups[from], &groups[to]);
        let rest = if target.is_in_cluster() { slots.without(&target.own.slots) } else { slots.clone() };
        if rest != self.rest {
            (self.rest, self.stage, self.failures) = (rest, Stage::Due(Instant::now()), 0);
        }
        if self.rest.is_empty() {
            self.stage = Stage::Done;
            return progress.report(&format!("Moved {}", self.planned.describe(groups)));
        }
        check_idle(source).and(check_idle(target))?;
        let serials = [source.own.serial, target.own.serial];
        match self.stage {
            Stage::Running(before) if serials[0] > before[0] => {
                // One side knows the cause, and the other may have seen only a closed link.
                let mut reasons = vec![source.last_error.trim_end_matches('.')];
                reasons.extend(
                    Some(target.last_error.trim_end_matches('.')).filter(|it| serials[1] > before[1] && !it.is_empty()),
                );
                reasons.dedup();
                self.fail(&reasons.join(". "), groups, progress)?
            }
            Stage::Due(at) if at <= Instant::now() && source.knows(target) => {
                match nodes.change(source, &self.command(target)) {
                    Ok(()) => self.stage = Stage::Running(serials),
                    Err(error) if error.kind() == ErrorKind::Unsupported => {
                        match nodes.refresh(source)?.own.serial > serials[0] {
                            true => self.stage = Stage::Running(serials),
                            false => self.fail(&error.to_string(), groups, progress)?,
                        }
                    }
                    Err(error) => return Err(error),
                }
            }
            Stage::Due(_) | Stage::Running(_) | Stage::Done => {}
        }
        Err(io::Error::other(format!("the transfer from '{}' to '{}' has not begun", source.name, target.name)))
    }

    fn command(&self, target: &View) -> String {
        let (slots, option) = match self.planned.keeps_keys {
            true => (self.rest.clone(), " KEEPKEYS"),
            false => (self.weights.next_transfer(&self.rest, target, self.portion), ""),
        };
        let ranges: Vec<_> = slots.pairs().iter().map(|(first, last)| format!("{first} {last}")).collect();
        format!("CLUSTER GROUPS MOVE {} {}{option}", target.own.id, ranges.join(" "))
    }

    fn fail(&mut self, reason: &str, groups: &[View], progress: &mut Progress) -> io::Result<()> {
        let (source, target) = (&groups[self.planned.from], &groups[self.planned.to]);
        let epochs = [source.own.epoch, target.own.epoch];
        self.failures = if epochs == self.epochs { self.failures + 1 } else { 1 };
        self.epochs = epochs;
        self.stage = Stage::Due(Instant::now() + RETRY_DELAY * self.failures);
        let what = format!("The transfer from '{}' to '{}' has failed", source.name, target.name);
        if reason.contains(CANCELLED) {
            return Err(refusal(format!("{what}: {reason}")));
        } else if self.failures < MAX_FAILURES {
            return progress.report(&format!("{what}, and will be repeated: {reason}"));
        }
        Err(refusal(format!("{what} {MAX_FAILURES} times: {reason}\nRemove the cause, and run this command again.")))
    }

    fn moved_slots(&self, groups: &[View]) -> usize {
        let copied = copied_slots(&groups[self.planned.from]).filter(|_| matches!(self.stage, Stage::Running(_)));
        self.planned.slots.len() - self.rest.len() + copied.unwrap_or(0)
    }
}

/// Returns `None` unless the group is the source of a transfer.
fn copied_slots(group: &View) -> Option<usize> {
    match group.own.transfer.as_deref()? {
        "exporting" => Some(group.copied_slots),
        "given" => Some(group.own.transfer_slots),
        _ => None,
    }
}

/// Returns [`Nodes::survey`] once no group has a transfer.
pub(super) fn await_calm(nodes: &mut Nodes, known: &[View], wait: Duration) -> io::Result<Vec<View>> {
    Progress::watch(wait, |progress| {
        let groups = nodes.survey(known)?;
        let sources = || groups.iter().filter_map(|group| Some((copied_slots(group)?, group.own.transfer_slots)));
        progress.advance(mark(&groups));
        progress.show(sources().map(|it| it.0).sum(), sources().map(|it| it.1).sum(), "slots")?;
        groups.iter().try_for_each(check_idle).map(|()| groups)
    })
}

/// Waits until the transfers have ended, and all working members route as the groups' primaries do.
pub(super) fn await_agreement(nodes: &mut Nodes, known: &[View], wait: Duration) -> io::Result<()> {
    Progress::watch(wait, |progress| {
        let groups = nodes.survey(known)?;
        progress.advance(mark(&groups));
        groups.iter().try_for_each(check_idle)?;
        for member in groups.iter().flat_map(|group| &group.members).filter(|member| member.is_caught_up) {
            let rows = match nodes.view(&member.address) {
                // A member that has just been removed is missing from the next survey.
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    return Err(io::Error::other(error.to_string()));
                }
                view => view?.rows,
            };
            let is_known = |it: &View| rows.iter().any(|row| row.id == it.own.id && row.serial == it.own.serial);
            if rows.len() != groups.len() || !groups.iter().all(is_known) {
                return Err(io::Error::other(format!("{} does not know all changes yet", member.address)));
            }
        }
        Ok(())
    })
}
