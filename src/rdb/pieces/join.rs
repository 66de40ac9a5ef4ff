//! Decodes large records from their pieces. A value grows with each piece, and is returned only when it is complete.

use std::collections::HashMap;

use super::MAX_OPEN_RECORDS;
use super::paused::{Outcome, Paused};
use crate::base::swarm::rare_path;
use crate::rdb::source::Source;
use crate::rdb::{Access, Reason, Record, value};
use crate::types::Encodings;
use crate::types::value::Value;

/// The content of a large record.
pub(crate) struct Joined {
    pub value: Value,
    pub expire_at_ms: Option<u64>,
    pub access: Access,
}

/// The records whose last piece has not arrived, by database and key. Dropping it frees their values.
#[derive(Default)]
pub(crate) struct Joiner {
    open: HashMap<(u16, Vec<u8>), Paused<Joined>>,
}

impl Joiner {
    /// Decodes one piece. Returns the record that it completes, unless that is an empty collection.
    pub(crate) fn add(
        &mut self,
        database: u16,
        piece: &Record<'_>,
        max_string_bytes: u64,
        encodings: &Encodings,
    ) -> Result<Option<Joined>, Reason> {
        let (bytes, is_last) = super::read(&mut { piece.value })?;
        let name = (database, piece.key.to_vec());
        let mut decoder = match (self.open.remove(&name), piece.part) {
            (Some(decoder), true) => decoder,
            (None, false) if self.open.len() < MAX_OPEN_RECORDS => start(piece, max_string_bytes, *encodings)?,
            (None, false) => return Err(Reason::NoRoomForPieces),
            (None, true) | (Some(_), false) => return Err(Reason::OrphanPart),
        };
        match decoder.feed(bytes) {
            None if is_last => Err(Reason::Incomplete { missing: 1 }),
            None => {
                self.open.insert(name, decoder);
                Ok(None)
            }
            Some(Outcome { result: Ok(joined), unread: 0 }) if is_last => Ok(Some(joined)),
            Some(Outcome { result: Err(Reason::Empty), unread: 0 }) if is_last => Ok(None),
            Some(Outcome { result, .. }) => result.and(Err(Reason::Trailing)),
        }
    }
}

fn start(first: &Record<'_>, max_string_bytes: u64, encodings: Encodings) -> Result<Paused<Joined>, Reason> {
    rare_path!("a value is loaded in pieces");
    let Record { expire_at_ms, access, .. } = *first;
    Paused::new(move |input| {
        let [kind] = input.array()?;
        Ok(Joined { value: value::read(kind, input, max_string_bytes, &encodings)?, expire_at_ms, access })
    })
}
