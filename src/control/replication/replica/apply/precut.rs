//! Cuts a part of the stream in advance, without knowing what precedes it (`inbound/lots.rs`).
//!
//! The part may begin within a value or a MULTI block, so the cutter guesses where a unit begins. A wrong guess costs
//! only time: the applier adopts a *precut* if its own parser has ended a unit exactly there, and if the database, the
//! slot map and the conditions are as assumed. The parser gets all other bytes.

use bytes::Bytes;

use super::cutter::{Cutter, Totals};
use super::{Applier, Conditions, IN_FLIGHT_UNITS};
use crate::base::swarm::rare_path;
use crate::base::transit::{self, Transit};
use crate::control::replication::replica::stream::{Stream, scan};
use crate::journal::backlog::MAX_BLOCK_BYTES;
use crate::shard::Stretch;
use crate::slots::SlotMap;

/// After this many guesses that gave no stretch, the parser gets the rest. Each may have scanned the whole text.
const MAX_FAILED_GUESSES: usize = 64;
/// The parser gets all of a text with more gaps before its stretches. A gap such as a RENAME takes a round trip, which the
/// parser shares among many. Blocks at both ends of a text cause three gaps.
const MAX_GAPS: usize = 4;

/// Consecutive bytes of the stream, and the stretch that they are assumed to form.
pub(crate) struct Section {
    pub text: Bytes,
    pub precut: Option<Precut>,
}

pub(crate) struct Precut {
    stretch: Stretch,
    totals: Totals,
    slots: SlotMap,
    conditions: Conditions,
    /// `None` if the text begins with a SELECT.
    database_before: Option<u16>,
    database_after: u16,
    /// A copy of the text, for the backlog.
    blocks: Vec<Vec<u8>>,
    _transit: Transit,
}

/// The state with which another thread cuts one part of the stream.
pub(crate) struct Precutter {
    cutter: Cutter,
    conditions: Conditions,
    database: u16,
    databases: u16,
    /// Whether `database` comes from a SELECT in the text.
    has_selected: bool,
}

impl Precutter {
    /// Divides all of `whole` into sections.
    pub(crate) fn cut(mut self, whole: Bytes) -> Vec<Section> {
        let (mut text, mut sections, mut guess, mut failures, mut gaps) = (whole.clone(), Vec::new(), 0, 0, 0);
        while guess < text.len() && failures < MAX_FAILED_GUESSES {
            if let Some(section) = self.cut_stretch(text.slice(guess..)) {
                gaps += usize::from(guess > 0);
                if gaps > MAX_GAPS {
                    return vec![Section { text: whole, precut: None }];
                }
                sections.extend((guess > 0).then(|| Section { text: text.slice(..guess), precut: None }));
                (text, guess) = (text.slice(guess + section.text.len()..), 0);
                sections.push(section);
            } else {
                failures += 1;
                guess += 1 + text[guess..].windows(2).position(|pair| pair == b"\n*").unwrap_or(text.len());
            }
        }
        sections.extend((!text.is_empty()).then_some(Section { text, precut: None }));
        sections
    }

    /// Cuts one stretch from the start of `text`.
    fn cut_stretch(&mut self, mut text: Bytes) -> Option<Section> {
        let (room, mut database_before, mut end) = (self.conditions.room(), Some(self.database), 0);
        loop {
            end = self.cutter.add_scanned(&text, end, self.database, room);
            // The first SELECT begins a stretch, so that a wrong database spoils only what precedes it.
            match scan::select(&text, end) {
                Some((database, after)) if database < self.databases && (end == 0 || self.has_selected) => {
                    database_before = database_before.filter(|_| end > 0);
                    (self.database, self.has_selected, end) = (database, true, after);
                }
                Some(_) | None => break,
            }
        }
        if self.cutter.is_empty() {
            return None;
        }
        text.truncate(end);
        let (stretch, totals) = self.cutter.finish(text.clone());
        let (blocks, _transit) = transit::counted(|| text.chunks(MAX_BLOCK_BYTES).map(<[u8]>::to_vec).collect());
        let (slots, conditions, database_after) = (self.cutter.slots().clone(), self.conditions, self.database);
        let precut = Precut { stretch, totals, slots, conditions, database_before, database_after, blocks, _transit };
        Some(Section { text, precut: Some(precut) })
    }
}

impl Applier {
    /// Returns whether the shards could apply more than they get. One shard applies more slowly than the applier cuts.
    pub(crate) fn has_underfed_shards(&self) -> bool {
        self.accepts_units()
            && !self.slots().owns_all_slots(0)
            && self.in_flight_steps < IN_FLIGHT_UNITS / 2
            && self.in_flight_bytes < self.max_in_flight_bytes / 2
    }

    pub(crate) fn precutter(&self, stream: &Stream) -> Precutter {
        Precutter {
            cutter: self.cutter.fork(self.conditions),
            conditions: self.conditions,
            database: stream.database(),
            databases: stream.databases(),
            has_selected: false,
        }
    }

    /// Queues the precut of the bytes that the stream would receive next, and returns them for the backlog. Returns `None`
    /// if the stream must receive them after all.
    pub(crate) fn adopt(&mut self, stream: &mut Stream, precut: Precut) -> Option<Vec<Vec<u8>>> {
        let fits = self.accepts_units()
            && stream.may_skip()
            && precut.database_before.is_none_or(|database| database == stream.database())
            && (&precut.slots, precut.conditions) == (self.slots(), self.conditions);
        if !fits {
            rare_path!("a precut does not fit");
            return None;
        }
        rare_path!("a replica adopts a precut");
        let start = stream.offset();
        stream.skip(precut.blocks.iter().map(Vec::len).sum(), precut.database_after);
        self.taken = stream.offset();
        self.queue_stretch(start..self.taken, precut.stretch, precut.totals);
        Some(precut.blocks)
    }
}
