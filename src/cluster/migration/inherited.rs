//! Slot imports and key removals in progress on a primary, as recorded in its replication stream or append-only file.
//! `control/cluster/migration/inherited.rs` acts on the record.
//!
//! A replica hides the keys of such imports. If it is promoted, it removes them and finishes the removals.
//!
//! Valkey and Redis announce imports with `CLUSTER SYNCSLOTS`. Basalt writes a [`Note`] as the message of a
//! PING, which every Redis version accepts and ignores. A client's PING is never replicated, so clients cannot forge a
//! note.
//!
//! A replica that reconnects or restarts forgets the removals, so the primary repeats their note every 200 ms. A
//! replica that restarts also forgets the imports, which a Basalt primary notes every second. A primary with a Redis 8
//! replica, and no Valkey or older Redis replica, adds Redis's record, `CLUSTER SYNCSLOTS CONF ASM-TASK`.
//!
//! Invariants
//! - Only a note makes keys removable. Without one, they stay.
//! - [`Note::Removed`] precedes every later write to its slots in the stream.

use std::collections::BTreeMap;

use super::status::ranges_text;
use crate::commands::options::slot;
use crate::resp::Args;
use crate::slots::SlotSet;

/// A record in the replication stream that announces a slot import or a removal of keys.
#[derive(Clone, Copy)]
pub(crate) enum Note {
    /// Lists all slots that are being imported atomically, replacing the previous list.
    Importing,
    /// The primary is removing all keys of these slots.
    Removing,
    /// The primary has finished removing the keys of these slots.
    Removed,
}

impl Note {
    const ALL: [Note; 3] = [Note::Importing, Note::Removing, Note::Removed];

    fn prefix(self) -> &'static str {
        match self {
            Note::Importing => "importing-slots:",
            Note::Removing => "removing-slots:",
            Note::Removed => "removed-slots:",
        }
    }

    /// Returns the PING argument that carries this announcement for `slots` in the replication stream.
    pub(crate) fn message(self, slots: &SlotSet) -> String {
        format!("{}{}", self.prefix(), ranges_text(slots))
    }

    /// Splits a PING argument into the kind of announcement and the text of its slot ranges.
    fn parse(message: &[u8]) -> Option<(Note, &[u8])> {
        Note::ALL.into_iter().find_map(|note| Some((note, message.strip_prefix(note.prefix().as_bytes())?)))
    }
}

/// The maximum number of tracked imports. The keys of further imports are treated as ordinary keys.
const MAX_IMPORTS: usize = 1024;
/// The length of the name prefix that identifies an import.
const NAME_BYTES: usize = 64;

/// Returns whether a PING or CLUSTER command in a replication stream announces a slot import or a removal of keys.
pub(crate) fn is_note(args: &Args<'_>) -> bool {
    args.opt(1).is_some_and(|word| Note::parse(word).is_some() || word.eq_ignore_ascii_case(b"syncslots"))
}

/// The message of the PING that precedes the DEL of a cluster node's MIGRATE. Replicas ignore it.
pub(crate) const MIGRATED_KEYS: &[u8] = b"migrated-keys";

/// Returns whether the message of a PING in a replication stream shows that keys are moving between nodes.
pub(crate) fn announces_move(message: &[u8]) -> bool {
    message == MIGRATED_KEYS || Note::parse(message).is_some_and(|(_, ranges)| !ranges.is_empty())
}

#[derive(Default)]
pub(crate) struct Inherited {
    by_name: BTreeMap<Vec<u8>, SlotSet>,
    /// The slots whose keys the primary has begun, but not finished, removing.
    removing: SlotSet,
    /// Whether `removing` has gained slots since [`Inherited::take_grown_removals`].
    has_new_removals: bool,
}

impl Inherited {
    /// Applies a [`Note`] carried by a PING, or a CLUSTER SYNCSLOTS command. Most SYNCSLOTS subcommands do not concern
    /// a replica.
    pub(crate) fn take_note(&mut self, args: &Args<'_>) {
        let words_after = |word: &'static str| {
            args.iter_from(0).skip_while(move |arg| !arg.eq_ignore_ascii_case(word.as_bytes())).skip(1)
        };
        if let Some((note, ranges)) = args.opt(1).and_then(Note::parse) {
            let slots = parse_ranges(ranges);
            match note {
                Note::Importing => {
                    self.forget_imports();
                    self.set(b"", slots);
                }
                Note::Removing => {
                    self.has_new_removals |= !slots.difference(&self.removing).is_empty();
                    self.removing = self.removing.union(&slots);
                }
                Note::Removed => self.removing = self.removing.difference(&slots),
            }
        } else if let Some(name) = words_after("name").next() {
            // Two SYNCSLOTS subcommands have a NAME. ESTABLISH lists slots, which starts an import. FINISH lists none,
            // which ends it.
            self.set(name, from_bounds(words_after("slotsrange")));
        } else if let Some(task) = words_after("asm-task").next()
            && let [_, _, _, b"import", state, ranges] = task.splitn(6, |byte| *byte == b':').collect::<Vec<_>>()[..]
        {
            let is_over = matches!(state, b"completed" | b"failed" | b"canceled");
            // One name is enough, because Redis runs one task at a time. It differs from that of `Note::Importing`,
            // because a Basalt primary logs both, and only its own note lists all of its imports.
            self.set(b"asm-task", if is_over { SlotSet::default() } else { parse_ranges(ranges) });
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

    pub(crate) fn forget_imports(&mut self) {
        self.by_name.clear();
    }

    /// Returns the slots whose keys the primary is removing, if any is new since the last call.
    pub(crate) fn take_grown_removals(&mut self) -> Option<&SlotSet> {
        std::mem::take(&mut self.has_new_removals).then_some(&self.removing)
    }

    /// Returns the slots whose keys the primary had not finished removing, and forgets them.
    pub(crate) fn take_removals(&mut self) -> SlotSet {
        std::mem::take(&mut self.removing)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = u16> {
        self.by_name.values().flat_map(SlotSet::iter)
    }
}

/// Parses slot ranges such as `0-9 20-20`.
fn parse_ranges(text: &[u8]) -> SlotSet {
    from_bounds(text.split(|byte| b" -".contains(byte)))
}

/// Parses pairs of first and last slot, up to the first word that is not a slot number.
fn from_bounds<'a>(words: impl Iterator<Item = &'a [u8]>) -> SlotSet {
    let mut bounds = words.map_while(|word| slot(word).ok());
    std::iter::from_fn(|| Some(bounds.next()?..=bounds.next()?)).flatten().take(crate::slots::SLOTS.into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::OwnedArgs;

    #[test]
    fn the_record_of_one_redis_task_leaves_the_other_imports_known() {
        let mut inherited = Inherited::default();
        for (note, slots) in [
            ("PING importing-slots:1-2", &[1_u16, 2][..]),
            ("CLUSTER SYNCSLOTS CONF ASM-TASK id:source:target:import:accumulate-buffer:1-1", &[1, 2][..]),
            ("CLUSTER SYNCSLOTS CONF ASM-TASK id:source:target:import:failed:1-1", &[1, 2][..]),
            ("CLUSTER SYNCSLOTS CONF ASM-TASK id:source:target:import:connecting:3-3", &[1, 2, 3][..]),
            ("PING importing-slots:", &[][..]),
        ] {
            let args: OwnedArgs = note.split(' ').collect();
            inherited.take_note(&args.args());
            let known: SlotSet = inherited.slots().collect();
            assert_eq!(known.iter().collect::<Vec<u16>>(), slots, "{note}");
        }
    }
}
