//! Comparisons of a stored string with a value or a digest: DIGEST, DELEX, DELIFEQ, and the conditions that SET shares
//! with them.

use xxhash_rust::xxh3::xxh3_64;

use super::{bytes_of, delete};
use crate::commands::options::keyword;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::StrRef;
use crate::resp::Args;

const DIGEST_DIGITS: usize = 16;

/// Returns the 64-bit XXH3 hash of `bytes` in hexadecimal.
fn digest_of(bytes: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(bytes))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    pub(crate) fn from_word(word: &[u8]) -> Option<Comparison> {
        const WORDS: [(&[u8], Comparison); 4] = [
            (b"ifeq", Comparison::Equal),
            (b"ifne", Comparison::NotEqual),
            (b"ifdeq", Comparison::DigestEqual),
            (b"ifdne", Comparison::DigestNotEqual),
        ];
        keyword(word, &WORDS)
    }

    /// Evaluates the comparison. A missing key differs from every operand. As in Redis, a digest operand is checked
    /// only for its length, and only if the key exists.
    pub(super) fn holds(self, value: Option<StrRef<'_>>, operand: &[u8]) -> Result<bool, Error> {
        let wants_equal = matches!(self, Comparison::Equal | Comparison::DigestEqual);
        let Some(value) = value else { return Ok(!wants_equal) };
        let mut digits = itoa::Buffer::new();
        let bytes = bytes_of(value, &mut digits);
        let is_equal = match self {
            Comparison::Equal | Comparison::NotEqual => bytes == operand,
            Comparison::DigestEqual | Comparison::DigestNotEqual => {
                if operand.len() != DIGEST_DIGITS {
                    return Err(Error::text("ERR must be exactly 16 hexadecimal characters"));
                }
                digest_of(bytes).as_bytes().eq_ignore_ascii_case(operand)
            }
        };
        Ok(is_equal == wants_equal)
    }
}

/// DIGEST key
pub(crate) fn digest(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    match ctx.keys.string(args.get(1))? {
        Some(value) => ctx.out.bulk_str(&digest_of(bytes_of(value, &mut itoa::Buffer::new()))),
        None => ctx.out.null(),
    }
    Ok(())
}

/// DELEX key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest]
pub(crate) fn delex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const NOT_A_STRING_ERROR: Error = Error::text("ERR Key should be of string type if conditions are specified");
    const INVALID_CONDITION_ERROR: Error = Error::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let key = args.get(1);
    let holds = match args.len() {
        2 => true,
        4 => match ctx.keys.string_for_write(key).map_err(|error| Error::of_value(error, NOT_A_STRING_ERROR))? {
            None => false,
            value => Comparison::from_word(args.get(2)).ok_or(INVALID_CONDITION_ERROR)?.holds(value, args.get(3))?,
        },
        _ => return Err(Error::arity("delex")),
    };
    let deleted = holds && delete(ctx, key);
    ctx.out.int(deleted.into());
    Ok(())
}

/// DELIFEQ key value
pub(crate) fn delifeq(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let deleted = Comparison::Equal.holds(ctx.keys.string_for_write(key)?, args.get(2))? && delete(ctx, key);
    ctx.out.int(deleted.into());
    Ok(())
}
