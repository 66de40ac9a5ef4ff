//! Imports that a node learns of from its primary's stream or from its append-only file. It hides their keys, and removes them if it becomes a primary.
//!
//! Valkey and Redis announce them with `CLUSTER SYNCSLOTS`. Basalt lists the slots in the message of a PING, which every Redis accepts and ignores.

use std::collections::BTreeMap;

use super::status::ranges_text;
use crate::commands::options::slot;
use crate::resp::Args;
use crate::slots::SlotSet;

/// What the message of such a PING begins with.
const NOTE_PREFIX: &str = "importing-slots:";

/// Imports that are tracked; the keys of further ones are treated like any other.
const MAX_IMPORTS: usize = 1024;
/// Bytes of an import's name that tell it from others.
const NAME_BYTES: usize = 64;

/// The message that says which slots are being imported now.
pub fn note(slots: &SlotSet) -> String {
    format!("{NOTE_PREFIX}{}", ranges_text(slots))
}

/// Whether a PING or CLUSTER command of a stream is about slot migration.
pub fn is_note(args: &Args<'_>) -> bool {
    args.opt(1).is_some_and(|word| word.starts_with(NOTE_PREFIX.as_bytes()) || word.eq_ignore_ascii_case(b"syncslots"))
}

#[derive(Default)]
pub struct Inherited {
    by_name: BTreeMap<Vec<u8>, SlotSet>,
}

impl Inherited {
    /// Takes such a PING, or any CLUSTER SYNCSLOTS. Most of the latter mean nothing to a replica.
    pub fn take_note(&mut self, args: &Args<'_>) {
        let behind = |word: &'static str| {
            args.iter_from(0).skip_while(move |arg| !arg.eq_ignore_ascii_case(word.as_bytes())).skip(1)
        };
        if let Some(ranges) = args.opt(1).and_then(|message| message.strip_prefix(NOTE_PREFIX.as_bytes())) {
            self.by_name.clear();
            self.set(b"", parse_ranges(ranges));
        } else if let Some(name) = behind("name").next() {
            // ESTABLISH has slots, FINISH has none.
            self.set(name, from_bounds(behind("slotsrange")));
        } else if let Some(task) = behind("asm-task").next()
            && let [_, _, _, b"import", state, ranges] = task.splitn(6, |byte| *byte == b':').collect::<Vec<_>>()[..]
        {
            let is_over = matches!(state, b"completed" | b"failed" | b"canceled");
            // Redis runs one task at a time.
            self.set(b"", if is_over { SlotSet::default() } else { parse_ranges(ranges) });
        }
    }

    fn set(&mut self, name: &[u8], slots: SlotSet) {
        let name = name.get(..NAME_BYTES).unwrap_or(name);
        if slots.is_empty() {
            self.by_name.remove(name);
        } else if self.by_name.len() < MAX_IMPORTS {
            self.by_name.insert(name.to_vec(), slots);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.by_name.values().flat_map(SlotSet::iter)
    }
}

/// Of `0-9 20-20`.
fn parse_ranges(text: &[u8]) -> SlotSet {
    from_bounds(text.split(|byte| b" -".contains(byte)))
}

/// Of first and last slots in turn, up to the first word that is no slot.
fn from_bounds<'a>(words: impl Iterator<Item = &'a [u8]>) -> SlotSet {
    let mut bounds = words.map_while(|word| slot(word).ok());
    std::iter::from_fn(|| Some(bounds.next()?..=bounds.next()?)).flatten().take(crate::slots::SLOTS.into()).collect()
}
