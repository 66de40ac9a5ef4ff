//! Records the operations of all clients, and has `porcupine-rs` check them.
//!
//! A write of unknown outcome never returns, so the checker may place it anywhere after its call, also after all other
//! operations, where it has no effect. A refused operation and a read without a reply are left out.

use super::model::{Action, Object, Specification, Step};
use super::requests::{Layout, Outcome, Session};
use crate::common::WAIT_TIMEOUT;
use crate::group::support::{Group, poll};
use porcupine_rs::{CheckResult, Operation, check_operations_info_timeout, check_operations_timeout};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::AddAssign;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The limit for one object. A check usually takes milliseconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const NEVER: i64 = i64::MAX;
/// An object is full after this many operations, which keeps the report of a violation readable.
const MAX_OPERATIONS: usize = 100;
/// An object is full after this many unknown writes, because each one at least doubles the checker's search.
const MAX_UNKNOWN_WRITES: usize = 3;

type Operations = Vec<Operation<Specification>>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub reads: u64,
    pub writes: u64,
    pub unknown: u64,
    pub refused: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.unknown += other.unknown;
        self.refused += other.refused;
    }
}

#[derive(Default)]
struct Records {
    objects: BTreeMap<Object, Operations>,
    counts: Counts,
}

pub(super) struct History {
    start: Instant,
    records: Mutex<Records>,
}

impl History {
    pub(super) fn new() -> History {
        History { start: Instant::now(), records: Mutex::default() }
    }

    /// Returns the time on the history's clock.
    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Runs an action and records it.
    pub(super) fn run(&self, session: &mut Session, object: Object, action: Action) -> Outcome {
        let call_time = self.now().as_nanos() as i64;
        let outcome = session.run(object, action);
        let now = self.now().as_nanos() as i64;
        let Records { objects, counts } = &mut *self.records();
        *match outcome {
            Outcome::Done(_) if action.is_read() => &mut counts.reads,
            Outcome::Done(_) => &mut counts.writes,
            Outcome::Refused => &mut counts.refused,
            Outcome::Unknown => &mut counts.unknown,
        } += 1;
        // The final read covers the objects of refused writes too.
        let operations = objects.entry(object).or_default();
        let (output, return_time) = match &outcome {
            Outcome::Done(output) => (Some(output.clone()), now),
            Outcome::Unknown if !action.is_read() => (None, NEVER),
            Outcome::Unknown | Outcome::Refused => return outcome,
        };
        let op = Step { action, output };
        operations.push(Operation { client_id: None, call_time, return_time, op, metadata: Some(session.port) });
        outcome
    }

    /// Whether clients should move on to another object.
    pub(super) fn is_full(&self, object: Object) -> bool {
        self.records().objects.get(&object).is_some_and(|operations| {
            let unknown_writes = operations.iter().filter(|operation| operation.return_time == NEVER).count();
            operations.len() >= MAX_OPERATIONS || unknown_writes >= MAX_UNKNOWN_WRITES
        })
    }

    /// Reads every object once more, which reveals lost writes to objects that the clients have left.
    pub(super) fn read_all_objects(&self, layout: Layout, group: &Group) {
        let mut unread: Vec<Object> = self.records().objects.keys().copied().collect();
        let mut moved_to = None;
        let finished = poll(WAIT_TIMEOUT, || {
            let port = moved_to.take().unwrap_or_else(|| group[group.primary()].port);
            let mut session = Session::open(layout, port, WAIT_TIMEOUT)?;
            while let Some(&object) = unread.last() {
                let Outcome::Done(_) = self.run(&mut session, object, object.kind.full_read()) else {
                    moved_to = session.moved_to;
                    return None;
                };
                unread.pop();
            }
            Some(())
        });
        assert!(finished.is_some(), "gave up reading {unread:?}");
    }

    pub(super) fn counts(&self) -> Counts {
        self.records().counts
    }

    /// Describes the first object whose history is not linearisable. Panics if the checker cannot decide in time.
    pub(super) fn find_violation(&self) -> Option<String> {
        for (object, operations) in &mut self.records().objects {
            operations.sort_by_key(|operation| operation.call_time);
            let result = check_operations_timeout(operations, CHECK_TIMEOUT);
            assert!(
                result != CheckResult::Unknown,
                "the checker timed out on {object:?}:\n{}",
                describe(operations, &[])
            );
            if result == CheckResult::Illegal {
                let listing = describe(operations, &longest_linearisation(operations));
                return Some(format!(
                    "{object:?} is not linearisable. The longest legal order is numbered:\n{listing}"
                ));
            }
        }
        None
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(|e| e.into_inner())
    }
}

fn longest_linearisation(operations: &Operations) -> Vec<usize> {
    let (_, info) = check_operations_info_timeout(operations, CHECK_TIMEOUT);
    info.partial_linearizations.into_iter().flatten().max_by_key(Vec::len).unwrap_or_default()
}

fn describe(operations: &Operations, order: &[usize]) -> String {
    let seconds = |time: i64| if time == NEVER { "never".to_owned() } else { format!("{:.4}", time as f64 / 1e9) };
    let mut text = String::new();
    for (index, Operation { call_time, return_time, op, metadata, .. }) in operations.iter().enumerate() {
        let place = order.iter().position(|&other| other == index).map_or("-".to_owned(), |place| place.to_string());
        let (call, end, port) = (seconds(*call_time), seconds(*return_time), metadata.unwrap_or_default());
        writeln!(text, "{place:>4} {call:>8} to {end:>8} port {port} {:?} {:?}", op.action, op.output).unwrap();
    }
    text
}
