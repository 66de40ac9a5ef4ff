//! The data of Redis modules in RDB streams. Basalt skips a module's global (AUX) record, and refuses its keys.

use std::fmt;

use super::{Reason, length, string, take};

/// The type bytes of module keys, before and since Redis 4.0.
pub(super) const TYPES: [u8; 2] = [6, 7];

// Each item that a module saves follows one of these opcodes.
const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// The ID of a module's data type: nine 6-bit characters above a 10-bit version. It is displayed as those characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(u64);

impl ModuleId {
    fn read(input: &mut &[u8]) -> Result<ModuleId, Reason> {
        length::read_plain(input).map(ModuleId)
    }
}

impl fmt::Display for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        (0..9).try_for_each(|i| {
            let index = self.0 >> (10 + 6 * (8 - i)) & 63;
            write!(f, "{}", char::from(CHARACTERS[index as usize]))
        })
    }
}

/// Returns why the module key at `input`, which follows its type byte, cannot be read.
#[cold]
pub(super) fn refuse_key(input: &mut &[u8], max_string_bytes: u64) -> Reason {
    let id = string::skip(input, max_string_bytes).and_then(|()| ModuleId::read(input));
    id.map_or_else(|reason| reason, Reason::ModuleKey)
}

/// Consumes an AUX record after its opcode, and returns its owner.
pub(super) fn skip_aux(input: &mut &[u8], max_string_bytes: u64) -> Result<ModuleId, Reason> {
    let id = ModuleId::read(input)?;
    loop {
        match length::read_plain(input)? {
            END => return Ok(id),
            SIGNED | UNSIGNED => drop(length::read_plain(input)?),
            FLOAT => drop(take(input, size_of::<f32>())?),
            DOUBLE => drop(take(input, size_of::<f64>())?),
            STRING => string::skip(input, max_string_bytes)?,
            opcode => return Err(Reason::ModuleOpcode(opcode)),
        }
    }
}
