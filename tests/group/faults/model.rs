//! The sequential specification of the objects that clients use. Knows nothing about commands or connections.

use porcupine_rs::Model;

/// The value of a missing key or element. Clients write only positive numbers.
pub(super) const NIL: i64 = 0;
/// The number of keys of a `Kind::Triple`.
pub(super) const TRIPLE_KEYS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Register,
    Counter,
    Queue,
    /// Three registers, which transactions and scripts use together.
    Triple,
}

impl Kind {
    pub(super) const ALL: [Kind; 4] = [Kind::Register, Kind::Counter, Kind::Queue, Kind::Triple];

    /// The action that returns the whole state of such an object.
    pub(super) fn full_read(self) -> Action {
        match self {
            Kind::Register | Kind::Counter => Action::Get { key: 0 },
            Kind::Queue => Action::Range,
            Kind::Triple => Action::MultiRead,
        }
    }
}

/// The keys that are checked together. Linearisability is local, so each object has its own history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub kind: Kind,
    pub number: usize,
}

/// An operation on an object. `key` is the position of a key in the object.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Get {
        key: usize,
    },
    Set {
        value: i64,
    },
    CompareAndSet {
        expected: i64,
        value: i64,
    },
    Increment,
    Push {
        value: i64,
    },
    Pop,
    Range,
    /// Reads one key of a triple and writes the other two, in a MULTI block.
    MultiWrite {
        key: usize,
        value: i64,
    },
    MultiRead,
    /// Moves the values of a triple one key down and stores `value` in the last, in a script. Returns the old values.
    ScriptShift {
        value: i64,
    },
    ScriptRead,
    Mget,
    /// Deletes all keys of the object.
    Delete,
}

impl Action {
    pub(super) fn is_read(self) -> bool {
        matches!(self, Action::Get { .. } | Action::Range | Action::MultiRead | Action::ScriptRead | Action::Mget)
    }

    /// Changes the state, and returns the numbers that the reply must contain.
    fn apply(self, State { keys, queue }: &mut State) -> Vec<i64> {
        match self {
            Action::Get { key } => vec![keys[key]],
            Action::Set { value } => {
                keys[0] = value;
                Vec::new()
            }
            Action::CompareAndSet { expected, value } => {
                let found = keys[0];
                if found == expected {
                    keys[0] = value;
                }
                vec![found]
            }
            Action::Increment => {
                keys[0] += 1;
                vec![keys[0]]
            }
            Action::Push { value } => {
                queue.push(value);
                vec![queue.len() as i64]
            }
            Action::Pop => vec![if queue.is_empty() { NIL } else { queue.remove(0) }],
            Action::Range => queue.clone(),
            Action::MultiWrite { key, value } => {
                let found = keys[key];
                *keys = [value; TRIPLE_KEYS];
                keys[key] = found;
                vec![found]
            }
            Action::ScriptShift { value } => std::mem::replace(keys, [keys[1], keys[2], value]).to_vec(),
            Action::MultiRead | Action::ScriptRead | Action::Mget => keys.to_vec(),
            Action::Delete => {
                let found = keys.iter().chain(queue.first()).filter(|value| **value != NIL).count();
                (*keys, *queue) = Default::default();
                vec![found as i64]
            }
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    keys: [i64; TRIPLE_KEYS],
    queue: Vec<i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub action: Action,
    /// The numbers in the reply, or `None` if no reply arrived.
    pub output: Option<Vec<i64>>,
}

#[derive(Clone, Debug)]
pub(super) struct Specification;

impl Model for Specification {
    type State = State;
    type Op = Step;
    /// The port of the member that received the operation.
    type Metadata = u16;

    fn init() -> State {
        State::default()
    }

    fn step(state: &State, step: &Step) -> (bool, State) {
        let mut next = state.clone();
        let expected = step.action.apply(&mut next);
        (step.output.as_ref().is_none_or(|output| *output == expected), next)
    }
}
