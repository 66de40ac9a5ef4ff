//! A filter without its bits, and its encoding as the first chunk of BF.SCANDUMP.
//!
//! | bytes, little-endian | field |
//! |---|---|
//! | 8, 4, 4, 4 | items, layers, options, expansion |
//! | per layer: 8, 8, 8 | bytes, bits, items |
//! | 8, 8 | error rate, bits per item |
//! | 4, 8, 1 | hashes, capacity, logarithm of the bits |

use super::shape::MAX_ITEMS;
use super::{MAX_BYTES, MAX_LAYERS, Options, Refusal, Shape, TIGHTENING};

/// Everything about a filter except its bits. It may come from outside, so it is checked before it is used.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outline {
    pub options: Options,
    /// The capacity of a new layer, as a multiple of the previous layer's.
    pub expansion: u32,
    /// The shape of each layer and its number of items, oldest first.
    pub layers: Vec<(Shape, u64)>,
}

impl Outline {
    /// Returns the outline of an empty filter.
    pub(crate) fn new(capacity: u64, error_rate: f64, expansion: u32, scales: bool) -> Result<Outline, Refusal> {
        let options = Options::new(scales);
        // The rates of all layers add up to at most `error_rate`.
        let first_rate = if scales { error_rate * TIGHTENING } else { error_rate };
        Ok(Outline { options, expansion, layers: vec![(Shape::fitting(capacity, first_rate, options)?, 0)] })
    }

    /// Returns the size of all layers' bits, or why no filter can have this outline.
    pub(super) fn checked_bytes(&self) -> Result<usize, Refusal> {
        let has_valid_layers = self.layers.iter().all(|(shape, items)| shape.is_valid() && *items <= MAX_ITEMS);
        if !has_valid_layers || !(1..=MAX_LAYERS).contains(&self.layers.len()) {
            return Err(Refusal::Invalid);
        }
        let bytes = self.layers.iter().fold(0_usize, |sum, (shape, _)| sum.saturating_add(shape.bytes()));
        if bytes > MAX_BYTES { Err(Refusal::TooLarge) } else { Ok(bytes) }
    }

    fn items(&self) -> u64 {
        self.layers.iter().fold(0, |sum, (_, items)| sum.saturating_add(*items))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.items().to_le_bytes().to_vec();
        for field in [self.layers.len() as u32, self.options.bits().into(), self.expansion] {
            out.extend(field.to_le_bytes());
        }
        for (shape, items) in &self.layers {
            let rates = [shape.error_rate, shape.bits_per_item].map(f64::to_bits);
            for field in [shape.bits / 8, shape.bits, *items, rates[0], rates[1]] {
                out.extend(field.to_le_bytes());
            }
            out.extend(shape.hashes.to_le_bytes());
            out.extend(shape.capacity.to_le_bytes());
            out.push(shape.log_bits);
        }
        out
    }

    /// Returns `None` unless `input` is exactly one encoded outline.
    pub(crate) fn decode(mut input: &[u8]) -> Option<Outline> {
        let input = &mut input;
        let items = u64::from_le_bytes(take(input)?);
        let count = u32::from_le_bytes(take(input)?);
        let options = Options::from_bits(u32::from_le_bytes(take(input)?).into())?;
        let expansion = u32::from_le_bytes(take(input)?);
        if count as usize > MAX_LAYERS {
            return None;
        }
        let layers = (0..count).map(|_| decode_layer(input)).collect::<Option<_>>()?;
        let outline = Outline { options, expansion, layers };
        (input.is_empty() && outline.items() == items).then_some(outline)
    }
}

fn decode_layer(input: &mut &[u8]) -> Option<(Shape, u64)> {
    let bytes = u64::from_le_bytes(take(input)?);
    let bits = u64::from_le_bytes(take(input)?);
    let items = u64::from_le_bytes(take(input)?);
    let shape = Shape {
        bits,
        error_rate: f64::from_le_bytes(take(input)?),
        bits_per_item: f64::from_le_bytes(take(input)?),
        hashes: u32::from_le_bytes(take(input)?),
        capacity: u64::from_le_bytes(take(input)?),
        log_bits: u8::from_le_bytes(take(input)?),
    };
    (bytes == bits / 8).then_some((shape, items))
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*taken)
}
