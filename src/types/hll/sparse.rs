//! The sparse HyperLogLog encoding: runs of equal registers as opcodes of one or two bytes.
//!
//! | bits | opcode |
//! |---|---|
//! | `00nnnnnn` | n + 1 registers of 0 |
//! | `01nnnnnn nnnnnnnn` | n + 1 registers of 0 |
//! | `1vvvvvnn` | n + 1 registers of v + 1 |
//!
//! Many opcode sequences encode the same registers, and the one that Redis produces depends on the order of additions.
//! This module produces the same one: it splits the opcode of a raised register, then joins equal neighbours among five
//! opcodes, starting with the preceding one.

use std::fmt::Write;

use super::dense::Unpacked;
use super::estimate::Histogram;
use super::{Encoding, Error, HEADER_BYTES, REGISTER_VALUES, REGISTERS, RegisterUpdate, validate};

const LONG_ZERO: u8 = 0x40;
const VALUE: u8 = 0x80;
const MAX_SHORT_ZERO: usize = 64;
const MAX_VALUE: u8 = 32;
const MAX_VALUE_RUN: usize = 4;
/// The maximum size in bytes of the opcodes that replace one opcode when a register is increased: two long zero runs
/// with a value between them.
const MAX_SPLIT_BYTES: usize = 5;
/// The number of opcodes that are checked for merging with their successor after a register is increased.
const JOIN_WINDOW: usize = 5;
/// The distance in bytes between the two positions that a [`SearchHint`] remembers. A search re-reads at most twice
/// this many bytes.
const MARK_DISTANCE: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opcode {
    Zeros { run: usize },
    Value { value: u8, run: usize },
}

impl Opcode {
    /// Decodes the opcode at offset `at`, and returns it with its length. Fails at the end of the value.
    #[inline]
    fn at(value: &[u8], at: usize) -> Result<(Self, usize), Error> {
        let &first = value.get(at).ok_or(Error::Corrupted)?;
        if first & VALUE != 0 {
            Ok((Self::Value { value: (first >> 2 & 31) + 1, run: usize::from(first & 3) + 1 }, 1))
        } else if first & LONG_ZERO == 0 {
            Ok((Self::Zeros { run: usize::from(first) + 1 }, 1))
        } else {
            let &second = value.get(at + 1).ok_or(Error::Corrupted)?;
            Ok((Self::Zeros { run: (usize::from(first & 63) << 8 | usize::from(second)) + 1 }, 2))
        }
    }

    #[inline]
    fn run(self) -> usize {
        match self {
            Self::Zeros { run } | Self::Value { run, .. } => run,
        }
    }

    fn value(self) -> u8 {
        match self {
            Self::Zeros { .. } => 0,
            Self::Value { value, .. } => value,
        }
    }

    /// Returns an opcode with the same value and a different run length.
    fn with_run(self, run: usize) -> Self {
        match self {
            Self::Zeros { .. } => Self::Zeros { run },
            Self::Value { value, .. } => Self::Value { value, run },
        }
    }

    fn push(self, out: &mut Opcodes) {
        match self {
            Self::Zeros { run: 0 } | Self::Value { run: 0, .. } => {}
            Self::Value { value, run } => out.push((value - 1) << 2 | (run - 1) as u8 | VALUE),
            Self::Zeros { run } if run <= MAX_SHORT_ZERO => out.push((run - 1) as u8),
            Self::Zeros { run } => {
                out.push(((run - 1) >> 8) as u8 | LONG_ZERO);
                out.push((run - 1) as u8);
            }
        }
    }
}

/// A few encoded opcodes.
#[derive(Default)]
struct Opcodes {
    bytes: [u8; MAX_SPLIT_BYTES],
    len: usize,
}

impl Opcodes {
    fn push(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Appends the opcode for all-zero registers.
pub(super) fn push_empty(value: &mut Vec<u8>) {
    let mut opcodes = Opcodes::default();
    Opcode::Zeros { run: REGISTERS }.push(&mut opcodes);
    value.extend_from_slice(opcodes.as_slice());
}

/// Calls `visit` with each opcode and the index of its first register. Fails unless the runs cover all registers
/// exactly.
fn for_each_opcode(value: &[u8], mut visit: impl FnMut(Opcode, usize)) -> Result<(), Error> {
    let (mut at, mut first) = (HEADER_BYTES, 0);
    while at < value.len() {
        let (opcode, length) = Opcode::at(value, at)?;
        if first + opcode.run() > REGISTERS {
            return Err(Error::Corrupted);
        }
        visit(opcode, first);
        at += length;
        first += opcode.run();
    }
    if first == REGISTERS { Ok(()) } else { Err(Error::Corrupted) }
}

/// Counts the registers that hold each value.
pub(super) fn histogram(value: &[u8]) -> Result<Histogram, Error> {
    let mut counts = [0; REGISTER_VALUES];
    for_each_opcode(value, |opcode, _| counts[usize::from(opcode.value())] += opcode.run() as u32)?;
    Ok(counts)
}

/// Merges the registers into `into`, keeping the maximum of each.
pub(super) fn merge(value: &[u8], into: &mut Unpacked) -> Result<(), Error> {
    for_each_opcode(value, |opcode, first| {
        if let Opcode::Value { value, run } = opcode {
            (first..first + run).for_each(|index| into.raise(index, value));
        }
    })
}

/// Formats the opcodes for PFDEBUG DECODE. The value must be sparse, or it is reported as corrupted.
pub(crate) fn decode(value: &[u8]) -> Result<String, Error> {
    if validate(value)? != Encoding::Sparse {
        return Err(Error::Corrupted);
    }
    let (mut at, mut text) = (HEADER_BYTES, String::new());
    while at < value.len() {
        let (opcode, length) = Opcode::at(value, at)?;
        let separator = if text.is_empty() { "" } else { " " };
        // Writing to a `String` does not fail.
        let _ = match opcode {
            Opcode::Zeros { run } => write!(text, "{separator}{}:{run}", if length == 1 { 'z' } else { 'Z' }),
            Opcode::Value { value, run } => write!(text, "{separator}v:{value},{run}"),
        };
        at += length;
    }
    Ok(text)
}

/// An opcode and its location.
struct FoundOpcode {
    opcode: Opcode,
    length: usize,
    at: usize,
    /// Index of the run's first register.
    first: usize,
    /// Offset of the previous opcode.
    before: Option<usize>,
}

/// An opcode's offset and the index of its first register.
#[derive(Clone, Copy)]
struct OpcodePosition {
    at: usize,
    first: usize,
}

const START: OpcodePosition = OpcodePosition { at: HEADER_BYTES, first: 0 };

/// Two remembered positions in a sparse value, so that searches for registers in ascending order need not restart from
/// the beginning.
///
/// Both positions are at or before the opcode that precedes the last register found. Increasing that register changes
/// no earlier byte, so the positions stay valid.
pub(super) struct SearchHint {
    older: OpcodePosition,
    newer: OpcodePosition,
}

impl Default for SearchHint {
    fn default() -> Self {
        Self { older: START, newer: START }
    }
}

impl SearchHint {
    /// Finds the opcode of register `index`, which must not be lower than in the previous search.
    fn find(&mut self, value: &[u8], index: usize) -> Result<FoundOpcode, Error> {
        let OpcodePosition { mut at, mut first } = self.start(value, index)?;
        let mut before = None;
        loop {
            let (opcode, length) = Opcode::at(value, at)?;
            if index < first + opcode.run() {
                return Ok(FoundOpcode { opcode, length, at, first, before });
            }
            if at >= self.newer.at + MARK_DISTANCE {
                (self.older, self.newer) = (self.newer, OpcodePosition { at, first });
            }
            before = Some(at);
            at += length;
            first += opcode.run();
        }
    }

    /// Returns the position at which a search for register `index` starts. If possible, it is strictly before that
    /// register's opcode, so that the search also finds the preceding opcode.
    fn start(&self, value: &[u8], index: usize) -> Result<OpcodePosition, Error> {
        for mark in [self.newer, self.older] {
            if mark.first + Opcode::at(value, mark.at)?.0.run() <= index {
                return Ok(mark);
            }
        }
        Ok(START)
    }
}

/// Sets a register to `hit.pattern` if that is larger, and returns whether the register changed. Converts the value to
/// the dense encoding if the sparse encoding cannot hold the new register or would exceed `sparse_max_bytes`. `hint`
/// must be new, or come from earlier calls for lower registers of the same value.
pub(super) fn raise(
    value: &mut Vec<u8>,
    hit: RegisterUpdate,
    sparse_max_bytes: usize,
    hint: &mut SearchHint,
) -> Result<bool, Error> {
    if hit.pattern > MAX_VALUE {
        return raise_dense(value, hit);
    }
    let place = hint.find(value, hit.index)?;
    if place.opcode.value() >= hit.pattern {
        return Ok(false);
    }
    let opcodes = split(&place, hit)?;
    let grows = opcodes.len > place.length;
    if grows && value.len() + opcodes.len - place.length > sparse_max_bytes {
        return raise_dense(value, hit);
    }
    replace(value, place.at, place.length, opcodes.as_slice());
    join(value, place.before.unwrap_or(HEADER_BYTES));
    Ok(true)
}

fn raise_dense(value: &mut Vec<u8>, hit: RegisterUpdate) -> Result<bool, Error> {
    super::convert_to_dense(value)?;
    Ok(super::dense::raise(&mut value[HEADER_BYTES..], hit))
}

/// Splits an opcode into three: the run before the register, the raised register, and the run after it.
fn split(place: &FoundOpcode, hit: RegisterUpdate) -> Result<Opcodes, Error> {
    let end = place.first + place.opcode.run();
    if end > REGISTERS {
        return Err(Error::Corrupted);
    }
    let mut opcodes = Opcodes::default();
    place.opcode.with_run(hit.index - place.first).push(&mut opcodes);
    Opcode::Value { value: hit.pattern, run: 1 }.push(&mut opcodes);
    place.opcode.with_run(end - 1 - hit.index).push(&mut opcodes);
    Ok(opcodes)
}

/// Replaces the `length` bytes at `at` with `opcodes`.
fn replace(value: &mut Vec<u8>, at: usize, length: usize, opcodes: &[u8]) {
    let (old_end, new_end) = (at + length, at + opcodes.len());
    let old_len = value.len();
    if opcodes.len() > length {
        value.resize(old_len + opcodes.len() - length, 0);
    }
    value.copy_within(old_end..old_len, new_end);
    value.truncate(old_len + opcodes.len() - length);
    value[at..new_end].copy_from_slice(opcodes);
}

/// Joins adjacent runs of the same value that fit in one opcode.
fn join(value: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_WINDOW {
        // Ignore a decoding error here. The next function that reads this opcode reports it.
        let Ok((opcode, length)) = Opcode::at(value, at) else { return };
        match merge_with_next_opcode(value, opcode, at) {
            Some(both) => {
                let mut opcodes = Opcodes::default();
                both.push(&mut opcodes);
                replace(value, at, 2, opcodes.as_slice());
            }
            None => at += length,
        }
    }
}

/// Returns a single opcode that combines `here` with the following opcode, or `None` if they cannot be combined.
fn merge_with_next_opcode(value: &[u8], here: Opcode, at: usize) -> Option<Opcode> {
    let Opcode::Value { value: level, run } = here else { return None };
    match Opcode::at(value, at + 1) {
        Ok((Opcode::Value { value: next, run: more }, _)) if next == level && run + more <= MAX_VALUE_RUN => {
            Some(here.with_run(run + more))
        }
        _ => None,
    }
}
