//! LZF compression, which RDB uses for strings.
//!
//! A control byte `n` below 32 starts a run of `n + 1` literal bytes. Any other control byte starts a copy of earlier
//! output. Its top three bits are the length minus 2 (if 7, the next byte is added). Its low five bits and one more
//! byte are the distance minus 1.
//!
//! Invariants
//! - Decompression writes exactly the declared number of bytes or fails. A copy never reads before the start of the
//!   output.
//! - Compression finds the same matches as liblzf in Redis (64 Ki slots, "very fast" setting), so payloads are
//!   byte-identical. This explains the odd hash, why position 0 is never matched, and why copies stop short of the end
//!   of the input.

use super::{Reason, take, take_array};

/// The maximum length of a run of literal bytes.
const MAX_LITERALS: usize = 1 << 5;
const MAX_COPY: usize = (1 << 8) + (1 << 3);
const MAX_DISTANCE: usize = 1 << 13;

const SLOT_BITS: u32 = 16;
const SLOTS: usize = 1 << SLOT_BITS;

/// The largest expansion ratio: three input bytes can copy [`MAX_COPY`] bytes.
pub(crate) const MAX_EXPANSION: u64 = MAX_COPY as u64 / 3;

/// An LZF compressor that reuses its table of recent positions between calls.
pub(crate) struct Compressor {
    /// For each hash, the last input position with that hash, stored with `base` added. A stored value of `base` or
    /// less counts as empty: it comes from an earlier input or from position 0.
    slots: Box<[u32; SLOTS]>,
    base: u32,
    /// The output of the last call to `compress`.
    out: Vec<u8>,
}

/// The largest output buffer that is kept between calls.
const MAX_RETAINED_BUFFER_BYTES: usize = 64 * 1024;

impl Default for Compressor {
    fn default() -> Compressor {
        let slots = vec![0; SLOTS].into_boxed_slice().try_into().unwrap_or_else(|_| unreachable!());
        Compressor { slots, base: 0, out: Vec::new() }
    }
}

impl Compressor {
    /// Compresses `input`. Returns `None` if the result would exceed `max_len` bytes.
    pub(crate) fn compress(&mut self, input: &[u8], max_len: usize) -> Option<&[u8]> {
        if input.is_empty() || max_len == 0 {
            return None;
        }
        self.avoid_position_overflow(input.len())?;
        let base = self.base;
        self.base += input.len() as u32;
        let out = Output::new(&mut self.out, max_len);
        let fits = Encoder { slots: &mut self.slots, base, input, at: 0, out }.run();
        fits.then_some(&self.out[..])
    }

    /// Returns the sizes of its allocations.
    pub(crate) fn capacities(&self) -> [usize; 2] {
        [size_of_val(&*self.slots), self.out.capacity()]
    }

    /// Frees the buffer of the last result, unless it is small.
    pub(crate) fn free_large_output(&mut self) {
        if self.out.capacity() > MAX_RETAINED_BUFFER_BYTES {
            self.out = Vec::new();
        }
    }

    /// Ensures that `base + len` fits in a `u32`, clearing the table if necessary.
    fn avoid_position_overflow(&mut self, len: usize) -> Option<()> {
        let len = u32::try_from(len).ok()?;
        if self.base.checked_add(len).is_none() {
            self.slots.fill(0);
            self.base = 0;
        }
        Some(())
    }
}

/// The compressed output. It ends with an open literal run, whose control byte is filled in later.
struct Output<'a> {
    bytes: &'a mut Vec<u8>,
    max_len: usize,
    literals: usize,
}

impl Output<'_> {
    fn new(bytes: &mut Vec<u8>, max_len: usize) -> Output<'_> {
        bytes.clear();
        bytes.reserve(max_len.min(MAX_RETAINED_BUFFER_BYTES));
        bytes.push(0);
        Output { bytes, max_len, literals: 0 }
    }

    fn push_literal(&mut self, byte: u8) {
        self.bytes.push(byte);
        self.literals += 1;
        if self.literals == MAX_LITERALS {
            self.end_run();
            self.start_run();
        }
    }

    fn start_run(&mut self) {
        self.bytes.push(0);
        self.literals = 0;
    }

    /// Writes the control byte of the current run of literal bytes, or removes it if the run is empty.
    fn end_run(&mut self) {
        if self.literals == 0 {
            self.bytes.pop();
        } else {
            let control = self.bytes.len() - self.literals - 1;
            self.bytes[control] = (self.literals - 1) as u8;
        }
    }

    fn push_copy(&mut self, distance: usize, len: usize) {
        self.end_run();
        let (distance, len) = (distance - 1, len - 2);
        if len < 7 {
            self.bytes.push((distance >> 8) as u8 | (len as u8) << 5);
        } else {
            self.bytes.extend([(distance >> 8) as u8 | 7 << 5, (len - 7) as u8]);
        }
        self.bytes.push(distance as u8);
        self.start_run();
    }

    fn has_room_for_copy(&self) -> bool {
        self.bytes.len() - usize::from(self.literals == 0) + 4 < self.max_len
    }

    fn has_room_for_literal(&self) -> bool {
        self.bytes.len() < self.max_len
    }

    /// Returns whether the final literals fit. There are at most three.
    fn has_room_for_end(&self) -> bool {
        self.bytes.len() + 3 <= self.max_len
    }
}

struct Encoder<'a> {
    slots: &'a mut [u32; SLOTS],
    base: u32,
    input: &'a [u8],
    at: usize,
    out: Output<'a>,
}

impl Encoder<'_> {
    /// Compresses the input and returns whether the output fits.
    fn run(mut self) -> bool {
        let last_start = self.input.len().saturating_sub(2);
        while self.at < last_start {
            match self.find_and_remember() {
                Some(earlier) => {
                    if !self.out.has_room_for_copy() {
                        return false;
                    }
                    self.copy_from(earlier);
                }
                None => {
                    if !self.out.has_room_for_literal() {
                        return false;
                    }
                    self.out.push_literal(self.input[self.at]);
                    self.at += 1;
                }
            }
        }
        if !self.out.has_room_for_end() {
            return false;
        }
        self.input[self.at..].iter().for_each(|&byte| self.out.push_literal(byte));
        self.out.end_run();
        true
    }

    /// Records the current position in the table. Returns the position that it replaces, if that is in range and starts
    /// with the same three bytes.
    fn find_and_remember(&mut self) -> Option<usize> {
        let before = std::mem::replace(&mut self.slots[self.slot_of(self.at)], self.base + self.at as u32);
        let earlier = before.checked_sub(self.base).filter(|&position| position > 0)? as usize;
        let in_reach = self.at - earlier <= MAX_DISTANCE;
        (in_reach && self.input[earlier..earlier + 3] == self.input[self.at..self.at + 3]).then_some(earlier)
    }

    fn copy_from(&mut self, earlier: usize) {
        let len = self.copy_len(earlier);
        self.out.push_copy(self.at - earlier, len);
        self.at += len;
        // As in liblzf, add only the last two positions of the matched bytes to the hash table.
        if self.at < self.input.len() - 2 {
            for position in [self.at - 2, self.at - 1] {
                self.slots[self.slot_of(position)] = self.base + position as u32;
            }
        }
    }

    /// Returns the length of the match between the bytes at `earlier` and those at the current position.
    ///
    /// To produce the same output as liblzf, a match stops two bytes before the end of the input. The exceptions are
    /// the lengths that liblzf compares without checking for the end.
    fn copy_len(&self, earlier: usize) -> usize {
        let rest = &self.input[self.at..];
        let bound = (rest.len() - 2).min(MAX_COPY);
        let limit = bound.max(if bound > 16 { 19 } else { 3 });
        let equal = rest.iter().zip(&self.input[earlier..]).take(limit).take_while(|(a, b)| a == b);
        equal.count()
    }

    fn slot_of(&self, position: usize) -> usize {
        let bytes = &self.input[position..position + 3];
        let value = u32::from(bytes[0]) << 16 | u32::from(bytes[1]) << 8 | u32::from(bytes[2]);
        (value >> (24 - SLOT_BITS)).wrapping_sub(value.wrapping_mul(5)) as usize & (SLOTS - 1)
    }
}

/// Decompresses `input`. Returns `None` if it is invalid or does not expand to exactly `len` bytes.
pub(crate) fn decompress(input: &[u8], len: usize) -> Option<Vec<u8>> {
    if len as u64 > input.len() as u64 * MAX_EXPANSION {
        return None;
    }
    let mut out = Vec::with_capacity(len);
    decompress_to(&mut out, input, len).map(|()| out)
}

/// Consumes whole runs and copies until they expand to at least `bytes`. Returns them with their expanded length.
pub(super) fn take_instructions<'a>(input: &mut &'a [u8], bytes: usize) -> Result<(&'a [u8], usize), Reason> {
    let (all, mut len) = (*input, 0);
    while len < bytes {
        let [control] = take_array(input)?.map(usize::from);
        len += match control >> 5 {
            0 => take(input, control + 1)?.len(),
            7 => 9 + usize::from(take_array::<2>(input)?[0]),
            count => take(input, 1).map(|_| count + 2)?,
        };
    }
    Ok((&all[..all.len() - input.len()], len))
}

/// Decompresses one string in the pieces that [`take_instructions`] returns.
#[derive(Default)]
pub(super) struct Expander {
    /// The latest output, to which the next piece may refer.
    out: Vec<u8>,
}

impl Expander {
    /// Returns the next `len` bytes, or `None` if `piece` does not expand to them.
    pub(super) fn expand(&mut self, piece: &[u8], len: usize) -> Option<&[u8]> {
        self.out.drain(..self.out.len().saturating_sub(MAX_DISTANCE));
        let start = self.out.len();
        decompress_to(&mut self.out, piece, start + len).map(|()| &self.out[start..])
    }
}

/// Appends the expansion of `input`, after which `out` must have exactly `len` bytes.
fn decompress_to(out: &mut Vec<u8>, mut input: &[u8], len: usize) -> Option<()> {
    while let Some((&control, rest)) = input.split_first() {
        input = rest;
        let control = usize::from(control);
        if control < MAX_LITERALS {
            let (literals, rest) = input.split_at_checked(control + 1)?;
            input = rest;
            if literals.len() > len - out.len() {
                return None;
            }
            out.extend_from_slice(literals);
        } else {
            let mut next = || {
                let (&byte, rest) = input.split_first()?;
                input = rest;
                Some(usize::from(byte))
            };
            let mut count = (control >> 5) + 2;
            if count == 9 {
                count += next()?;
            }
            let distance = ((control & 0x1f) << 8) + next()? + 1;
            if count > len - out.len() {
                return None;
            }
            append_copy(out, distance, count)?;
        }
    }
    (out.len() == len).then_some(())
}

/// Appends `count` bytes starting `distance` bytes before the end of `out`. The source may overlap the appended bytes.
fn append_copy(out: &mut Vec<u8>, distance: usize, count: usize) -> Option<()> {
    let from = out.len().checked_sub(distance)?;
    let mut left = count;
    while left > 0 {
        // Each pass doubles the bytes available for copying.
        let piece = left.min(out.len() - from);
        out.extend_from_within(from..from + piece);
        left -= piece;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn round_trip(input: &[u8]) -> Option<usize> {
        let mut compressor = Compressor::default();
        let compressed = compressor.compress(input, input.len().saturating_sub(4))?;
        assert!(compressed.len() <= input.len() - 4);
        assert_eq!(decompress(compressed, input.len()).as_deref(), Some(input));
        Some(compressed.len())
    }

    #[test]
    fn repetition_is_compressed_and_noise_is_not() {
        assert!(round_trip(&[b'a'; 100_000]).is_some_and(|len| len < 100_000 / 80));
        assert!(round_trip(&b"the quick brown fox ".repeat(50)).is_some());
        let mut state = 1u64;
        let noise: Vec<u8> = (0..3000)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 56) as u8
            })
            .collect();
        assert_eq!(round_trip(&noise), None);
        for len in 0..20 {
            round_trip(&vec![b'x'; len]);
        }
    }

    #[test]
    fn output_does_not_depend_on_earlier_inputs() {
        let mut reused = Compressor::default();
        for seed in 0..200u32 {
            let input: Vec<u8> = (0..500u32).map(|i| (i * (seed % 7 + 1) % 23) as u8).collect();
            assert_eq!(reused.compress(&input, 490), Compressor::default().compress(&input, 490));
        }
        reused.base = u32::MAX - 100;
        let input = b"0123456789".repeat(20);
        assert_eq!(reused.compress(&input, 190), Compressor::default().compress(&input, 190));
        assert!(reused.base < 1000);
    }

    #[test]
    fn inconsistent_input_is_refused() {
        for (input, len) in [
            (&b"\x02ab"[..], 3),
            (b"\x00a", 2),
            (b"\x01ab", 1),
            (b"", 0),
            (b"", 1),
            (b"\x00a\x20\x01", 4),
            (b"\x00a\x20", 4),
            (b"\x00a\xe0\x01", 11),
            (b"\x00a\x20\x00", 3),
            (b"\x00a\x20\x00", 5),
            (b"\x00a", usize::MAX),
        ] {
            assert_eq!(decompress(input, len).filter(|out| !out.is_empty()), None, "{input:?}");
        }
        assert_eq!(decompress(b"\x00a\x20\x00", 4).unwrap(), b"aaaa");
        assert_eq!(decompress(b"\x01ab\xe0\x03\x01", 14).unwrap(), b"ababababababab");
    }

    proptest! {
        #[test]
        fn any_bytes_round_trip(runs in prop::collection::vec((any::<u8>(), 1..40usize, 1..4u8), 0..60)) {
            let bytes: Vec<u8> =
                runs.iter().flat_map(|&(byte, len, step)| (0..len).map(move |i| byte.wrapping_add(i as u8 / step))).collect();
            round_trip(&bytes);
        }

        #[test]
        fn garbage_is_refused_or_bounded(input in prop::collection::vec(any::<u8>(), 0..60), len in 0..3000usize) {
            if let Some(out) = decompress(&input, len) {
                prop_assert_eq!(out.len(), len);
                prop_assert!(len as u64 <= input.len() as u64 * MAX_EXPANSION);
            }
        }
    }
}
