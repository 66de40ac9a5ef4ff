//! The random clients. All use the same few objects, so that an old and a new primary are asked about the same keys.

use super::history::History;
use super::model::{Action, Kind, NIL, Object, TRIPLE_KEYS};
use super::requests::{Layout, Outcome, Session};
use crate::common::Rng;
use crate::group::support::Group;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::Duration;

/// Short, so that a paused member does not delay the search for the primary.
const ROLE_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest pause between two operations of a client.
const MAX_THINK_MS: i64 = 20;
/// The distance from a member's port to its primary port, if it has one.
pub(super) const PRIMARY_PORT_OFFSET: u16 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// Leaves a member that is slow or refuses, and so finds a new primary early.
    Roaming,
    /// Stays on a member for as long as it claims to be the primary.
    Loyal,
    /// Stays like `Loyal`, and only reads, so that no uncommitted write of its own blocks it on an old primary.
    LoyalReader,
    /// Stays like `Loyal`, on any member's primary port.
    Relayed,
}

impl Habit {
    fn reply_timeout(self) -> Duration {
        match self {
            Habit::Roaming => Duration::from_millis(250),
            Habit::Loyal | Habit::LoyalReader | Habit::Relayed => Duration::from_secs(2),
        }
    }
}

/// What the clients of one group or cluster share.
pub(super) struct Workload {
    pub history: History,
    layout: Layout,
    /// The members' ports, by the name of their group.
    ports: Mutex<BTreeMap<String, Vec<u16>>>,
    /// The objects in use, one of each kind.
    objects: Mutex<[Object; Kind::ALL.len()]>,
    /// Every written value is unique, so a read names the write that it has seen.
    next_value: AtomicI64,
    is_stopped: AtomicBool,
}

impl Workload {
    pub(super) fn new(layout: Layout) -> Workload {
        Workload {
            history: History::new(),
            layout,
            ports: Mutex::default(),
            objects: Mutex::new(Kind::ALL.map(|kind| Object { kind, number: 0 })),
            next_value: AtomicI64::new(NIL + 1),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Sets the members of a group among which clients look for a primary.
    pub(super) fn set_members(&self, group: &Group, members: &[usize]) {
        let ports = members.iter().map(|&member| group[member].port).collect();
        self.ports.lock().unwrap().insert(group.name.clone(), ports);
    }

    pub(super) fn random_port(&self, rng: &mut Rng) -> u16 {
        rng.pick(&self.ports.lock().unwrap().values().flatten().copied().collect::<Vec<_>>())
    }

    pub(super) fn stop_on_drop(&self) -> StopOnDrop<'_> {
        StopOnDrop(self)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Runs one client on objects of these kinds, until the workload stops.
    pub(super) fn run_client(&self, habit: Habit, kinds: &[Kind], mut rng: Rng) {
        let mut session: Option<Session> = None;
        let mut last_port = None;
        let mut register_value = NIL;
        while !self.is_stopped() {
            thread::sleep(Duration::from_millis(rng.between(0, MAX_THINK_MS) as u64));
            let Some(open) = &mut session else {
                let offset = if habit == Habit::Relayed { PRIMARY_PORT_OFFSET } else { 0 };
                let port = last_port.take().unwrap_or_else(|| self.random_port(&mut rng) + offset);
                session = Session::open(self.layout, port, ROLE_TIMEOUT)
                    .inspect(|open| open.set_timeout(habit.reply_timeout()));
                continue;
            };
            last_port = (habit != Habit::Roaming).then_some(open.port);
            let object = self.current_object(rng.pick(kinds));
            let action = if habit == Habit::LoyalReader || rng.chance(3) {
                random_read(object.kind, &mut rng)
            } else if rng.chance(10) {
                Action::Delete
            } else {
                random_write(object.kind, self.next_value.fetch_add(1, Ordering::Relaxed), register_value, &mut rng)
            };
            match self.history.run(open, object, action) {
                Outcome::Done(output) if object.kind == Kind::Register => {
                    register_value = output.first().copied().unwrap_or(register_value);
                }
                Outcome::Done(_) => {}
                Outcome::Refused if open.moved_to.is_some() => (last_port, session) = (open.moved_to, None),
                Outcome::Refused if habit != Habit::Roaming => {}
                Outcome::Refused | Outcome::Unknown => session = None,
            }
        }
    }

    fn current_object(&self, kind: Kind) -> Object {
        let object = &mut self.objects.lock().unwrap()[kind as usize];
        if self.history.is_full(*object) {
            object.number += 1;
        }
        *object
    }
}

/// Stops the workload, also after a panic.
pub(super) struct StopOnDrop<'a>(&'a Workload);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn random_read(kind: Kind, rng: &mut Rng) -> Action {
    if kind != Kind::Triple {
        return kind.full_read();
    }
    let key = rng.below(TRIPLE_KEYS);
    rng.pick(&[Action::Get { key }, Action::MultiRead, Action::ScriptRead, Action::Mget])
}

/// `expected` is the value that the client last saw in the register.
fn random_write(kind: Kind, value: i64, expected: i64, rng: &mut Rng) -> Action {
    let key = rng.below(TRIPLE_KEYS);
    rng.pick(&match kind {
        Kind::Register => [Action::Set { value }, Action::CompareAndSet { expected, value }],
        Kind::Counter => [Action::Increment; 2],
        Kind::Queue => [Action::Push { value }, Action::Pop],
        Kind::Triple => [Action::MultiWrite { key, value }, Action::ScriptShift { value }],
    })
}
