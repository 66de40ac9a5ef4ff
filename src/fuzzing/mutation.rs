//! Dictionaries, and the mutations of words that libFuzzer's mutations of bytes rarely amount to.

use std::collections::BTreeSet;
use std::ops::Range;

use super::input::SEPARATOR;
use crate::types::rng::Rng;

const ODD_WORDS: [&str; 12] = ["", "\"\"", "0", "-0", "inf", "-inf", "nan", "1e308", "5e-324", "0.5", "é", "a€😀"];
/// The powers of two near which limits and integer types end.
const BOUNDARY_BITS: [u32; 16] = [0, 1, 2, 4, 6, 7, 8, 14, 16, 31, 32, 48, 53, 62, 63, 64];

/// Returns the words of a seed that may be keywords of its format.
pub(super) fn keywords(seed: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let words = seed.split(|byte| !byte.is_ascii_alphabetic() && !b"-_".contains(byte));
    words.filter(|word| (4..40).contains(&word.len())).map(<[u8]>::to_vec)
}

/// Returns a dictionary in libFuzzer's format.
pub(super) fn dictionary(words: BTreeSet<Vec<u8>>) -> String {
    let escape = |word: &[u8]| word.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    words.iter().map(Vec::as_slice).chain([SEPARATOR, b"\r\n"]).map(|word| format!("\"{}\"\n", escape(word))).collect()
}

/// Changes one word or binary number of `input`, or cuts the input or a line short. The selector stays.
pub fn mutate_word(input: &[u8], seed: u32) -> Vec<u8> {
    let [selector, text @ ..] = input else { return Vec::new() };
    let rng = &mut Rng::new(seed.into());
    let at = rng.below(text.len() + 1);
    let word = word_at(text, at);
    let number = (1_i128 << BOUNDARY_BITS[rng.below(BOUNDARY_BITS.len())]) - 1 + rng.below(3) as i128;
    let next_digit = (at..text.len()).find(|&at| text[at].is_ascii_digit()).unwrap_or(at);
    let bytes_at = |len: usize| at..text.len().min(at + len);
    let width = 1 << rng.below(4);
    let (range, new): (_, Vec<u8>) = match rng.below(12) {
        0..3 => (word_at(text, next_digit), number.to_string().into()),
        3 => (word_at(text, next_digit), (-number).to_string().into()),
        4 => (word, ODD_WORDS[rng.below(ODD_WORDS.len())].into()),
        5 => (word, text[word_at(text, rng.below(text.len() + 1))].into()),
        6 => (word.end..(word.end..text.len()).find(|&at| text[at] < b' ').unwrap_or(text.len()), Vec::new()),
        7 => (at..text.len(), Vec::new()),
        8 => (at..at, text[bytes_at(1 + rng.below(6))].repeat(1 << rng.below(11))),
        9 => (bytes_at(width), number.to_le_bytes()[..width].into()),
        10 => (bytes_at(width), number.to_be_bytes()[16 - width..].into()),
        // A length of 64 bits in RDB data.
        _ => (bytes_at(1), [&[0x81], &(number as u64).to_be_bytes()[..]].concat()),
    };
    [&[*selector], &text[..range.start], &new, &text[range.end..]].concat()
}

fn word_at(text: &[u8], at: usize) -> Range<usize> {
    let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric();
    at - text[..at].iter().rev().take_while(is_inside).count()..at + text[at..].iter().take_while(is_inside).count()
}
