//! Reads and writes strings in RDB data. A string is a length and the bytes, an integer of 8, 16 or 32 bits, or LZF
//! data.

use std::cell::RefCell;
use std::ops::Deref;

use bytes::Bytes;

use super::length::{self, Length};
use super::lzf::{self, Compressor};
use super::source::{Arriving, Source, TRUSTED_BYTES};
use super::{Reason, take, take_array};
use crate::base::transit::Transit;
use crate::types::numbers::parse_i64;
use crate::types::value::Value;

/// The `rdbcompression` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Lzf,
}

impl Compression {
    pub fn from_directive(compresses: bool) -> Self {
        if compresses { Self::Lzf } else { Self::None }
    }
}

const INT8: u8 = 0;
const INT16: u8 = 1;
const INT32: u8 = 2;
const LZF: u8 = 3;

/// The longest decimal form of a 32-bit integer.
const MAX_INT32_CHARS: usize = 11;

/// The minimum length of a string that is compressed. The compressed form is used only if it saves at least
/// [`LZF_MIN_SAVED_BYTES`] bytes.
const LZF_MIN_BYTES: usize = 21;
const LZF_MIN_SAVED_BYTES: usize = 4;

/// The decoded bytes in one chunk of a string.
const CHUNK_BYTES: usize = 16 << 10;

thread_local! {
    static COMPRESSOR: RefCell<Option<(Compressor, Transit)>> = const { RefCell::new(None) };
}

/// Frees this thread's compressor, which the next compressed string allocates again.
pub(crate) fn free_compressor() {
    COMPRESSOR.take();
}

/// Appends an integer as a string, in the shortest encoding, as Redis chooses it.
#[inline]
pub(crate) fn write_number(out: &mut Vec<u8>, value: i64) {
    if !write_int(out, value) {
        write_plain(out, itoa::Buffer::new().format(value).as_bytes());
    }
}

/// Appends a string, in the shortest encoding, as Redis chooses it.
#[inline]
pub(crate) fn write_bytes(out: &mut Vec<u8>, bytes: &[u8], compression: Compression) {
    if bytes.len() <= MAX_INT32_CHARS && parse_i64(bytes).is_some_and(|value| write_int(out, value)) {
        return;
    }
    if compression == Compression::Lzf && bytes.len() >= LZF_MIN_BYTES && write_lzf(out, bytes) {
        return;
    }
    write_plain(out, bytes);
}

/// Appends `value` in an integer encoding. Returns false, and appends nothing, if it needs more than 32 bits.
#[inline]
fn write_int(out: &mut Vec<u8>, value: i64) -> bool {
    if let Ok(value) = i8::try_from(value) {
        length::write_encoding(out, INT8);
        out.extend(value.to_le_bytes());
    } else if let Ok(value) = i16::try_from(value) {
        length::write_encoding(out, INT16);
        out.extend(value.to_le_bytes());
    } else if let Ok(value) = i32::try_from(value) {
        length::write_encoding(out, INT32);
        out.extend(value.to_le_bytes());
    } else {
        return false;
    }
    true
}

/// Appends the compressed string. Returns false, and appends nothing, if compression is not worthwhile.
fn write_lzf(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let max_len = bytes.len() - LZF_MIN_SAVED_BYTES;
    COMPRESSOR.with_borrow_mut(|kept| {
        let (compressor, transit) = kept.get_or_insert_default();
        let written = compressor.compress(bytes, max_len).map(|compressed| {
            length::write_encoding(out, LZF);
            length::write(out, compressed.len() as u64);
            length::write(out, bytes.len() as u64);
            out.extend_from_slice(compressed);
        });
        compressor.free_large_output();
        transit.cover(compressor.capacities());
        written.is_some()
    })
}

#[inline]
fn write_plain(out: &mut Vec<u8>, bytes: &[u8]) {
    length::write(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A string in its stored encoding.
enum EncodedString<'a> {
    Plain(&'a [u8]),
    Int(i32),
    Lzf { compressed: &'a [u8], len: usize },
}

impl<'a> EncodedString<'a> {
    /// Consumes a string of at most `max_bytes` from `input`.
    #[inline]
    fn take(input: &mut &'a [u8], max_bytes: u64) -> Result<EncodedString<'a>, Reason> {
        Ok(match length::read(input)? {
            Length::Plain(len) => EncodedString::Plain(take(input, check_length_limit(len, max_bytes)?)?),
            Length::Encoding(LZF) => {
                let compressed_len = check_length_limit(length::read_plain(input)?, max_bytes)?;
                let len = check_length_limit(length::read_plain(input)?, max_bytes)?;
                EncodedString::Lzf { compressed: take(input, compressed_len)?, len }
            }
            Length::Encoding(encoding) => EncodedString::Int(read_int(input, encoding)?),
        })
    }
}

/// Reads a string in chunks, so that it is never in memory whole.
pub(super) struct Chunks {
    /// The decoded bytes that remain.
    len: usize,
    form: ChunkForm,
}

enum ChunkForm {
    Plain,
    Int(i32),
    Lzf { stored: usize, expander: lzf::Expander },
}

impl Chunks {
    /// Consumes the head of a string of at most `max_bytes`. A whole source must contain all of the string.
    pub(super) fn open<S: Source>(input: &mut S, max_bytes: u64) -> Result<Chunks, Reason> {
        input.parse(|input| {
            if S::IS_WHOLE {
                skip(&mut { *input }, max_bytes)?;
            }
            match Chunks::read_head(input, max_bytes)? {
                Chunks { len, form: ChunkForm::Lzf { stored, .. } }
                    if len as u64 > (stored as u64).saturating_mul(lzf::MAX_EXPANSION) || len == 0 && stored > 0 =>
                {
                    Err(Reason::Lzf)
                }
                chunks => Ok(chunks),
            }
        })
    }

    #[inline]
    fn read_head(input: &mut &[u8], max_bytes: u64) -> Result<Chunks, Reason> {
        let (len, form) = match length::read(input)? {
            Length::Plain(len) => (len, ChunkForm::Plain),
            Length::Encoding(LZF) => {
                let stored = check_length_limit(length::read_plain(input)?, max_bytes)?;
                (length::read_plain(input)?, ChunkForm::Lzf { stored, expander: lzf::Expander::default() })
            }
            Length::Encoding(encoding) => {
                let number = read_int(input, encoding)?;
                return Ok(Chunks { len: NumberText::new(number).len.into(), form: ChunkForm::Int(number) });
            }
        };
        Ok(Chunks { len: check_length_limit(len, max_bytes)?, form })
    }

    /// Returns the number of decoded bytes that remain.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends the next chunk to `out`. Returns false if none is left.
    pub(super) fn read(&mut self, input: &mut impl Source, out: &mut Vec<u8>) -> Result<bool, Reason> {
        let (wanted @ 1.., start) = (self.len.min(CHUNK_BYTES), out.len()) else { return Ok(false) };
        match &mut self.form {
            ChunkForm::Plain => input.parse(|input| take(input, wanted).map(|bytes| out.extend_from_slice(bytes)))?,
            ChunkForm::Int(number) => out.extend_from_slice(&Text::Number(NumberText::new(*number))),
            ChunkForm::Lzf { stored, expander } => input.parse(|input| {
                let (instructions, len) = lzf::take_instructions(input, wanted)?;
                *stored = stored.checked_sub(instructions.len()).ok_or(Reason::Lzf)?;
                if len > self.len || (len == self.len) != (*stored == 0) {
                    return Err(Reason::Lzf);
                }
                expander.expand(instructions, len).map(|bytes| out.extend_from_slice(bytes)).ok_or(Reason::Lzf)
            })?,
        }
        self.len -= out.len() - start;
        Ok(true)
    }

    /// Runs `decode` with the string's bytes as its source. It must consume them all.
    pub(super) fn decode<T>(
        mut self,
        input: &mut impl Source,
        decode: impl FnOnce(&mut Arriving<'_>) -> Result<T, Reason>,
    ) -> Result<T, Reason> {
        let mut refill = |buffer: &mut Vec<u8>| self.read(input, buffer);
        let mut content = Arriving::new(&mut refill);
        let decoded = decode(&mut content)?;
        let unread = content.unread();
        if unread + self.len == 0 { Ok(decoded) } else { Err(Reason::Trailing) }
    }
}

/// Consumes the head of a string of at most `max_bytes`. Returns the number of its stored bytes that follow.
#[inline]
pub(super) fn read_stored_len(input: &mut &[u8], max_bytes: u64) -> Result<usize, Reason> {
    Chunks::read_head(input, max_bytes).map(|head| match head.form {
        ChunkForm::Plain => head.len,
        ChunkForm::Int(_) => 0,
        ChunkForm::Lzf { stored, .. } => stored,
    })
}

/// Reads a string value of at most `max_bytes` that is still arriving, straight into its final allocation.
pub(super) fn read_in_chunks(input: &mut impl Source, max_bytes: u64) -> Result<Value, Reason> {
    let mut chunks = Chunks::open(input, max_bytes)?;
    let mut text = Vec::with_capacity(chunks.len().min(TRUSTED_BYTES + 2 * CHUNK_BYTES));
    while chunks.read(input, &mut text)? {
        if text.len() >= TRUSTED_BYTES {
            // If this fails, the text keeps doubling.
            _ = text.try_reserve_exact(chunks.len());
        }
    }
    Ok(parse_i64(&text).map_or_else(|| Value::Str(text.into()), Value::Int))
}

/// Reads the integer that follows the marker of its `encoding`.
#[inline]
fn read_int(input: &mut &[u8], encoding: u8) -> Result<i32, Reason> {
    match encoding {
        INT8 => Ok(i8::from_le_bytes(take_array(input)?).into()),
        INT16 => Ok(i16::from_le_bytes(take_array(input)?).into()),
        INT32 => Ok(i32::from_le_bytes(take_array(input)?)),
        _ => Err(Reason::StringEncoding(encoding)),
    }
}

#[inline]
fn check_length_limit(len: u64, max: u64) -> Result<usize, Reason> {
    match usize::try_from(len) {
        Ok(usable) if len <= max => Ok(usable),
        _ => Err(Reason::StringLength { len, max }),
    }
}

/// Skips a string of at most `max_bytes` in `input` without decoding it.
#[inline]
pub(crate) fn skip(input: &mut &[u8], max_bytes: u64) -> Result<(), Reason> {
    EncodedString::take(input, max_bytes).map(drop)
}

/// Reads a string value of at most `max_bytes` from `input`. A string that parses as an integer becomes [`Value::Int`].
pub(crate) fn read(input: &mut &[u8], max_bytes: u64) -> Result<Value, Reason> {
    let bytes = match EncodedString::take(input, max_bytes)? {
        EncodedString::Int(number) => return Ok(Value::Int(number.into())),
        EncodedString::Plain(bytes) => match parse_i64(bytes) {
            Some(number) => return Ok(Value::Int(number)),
            None => Bytes::copy_from_slice(bytes),
        },
        EncodedString::Lzf { compressed, len } => lzf::decompress(compressed, len).ok_or(Reason::Lzf)?.into(),
    };
    Ok(parse_i64(&bytes).map_or(Value::Str(bytes), Value::Int))
}

/// Reads a string of at most `max_bytes` from `input` as bytes.
#[inline]
pub(crate) fn read_text<'a>(input: &mut &'a [u8], max_bytes: u64) -> Result<Text<'a>, Reason> {
    Ok(match EncodedString::take(input, max_bytes)? {
        EncodedString::Plain(bytes) => Text::Borrowed(bytes),
        EncodedString::Int(number) => Text::Number(NumberText::new(number)),
        EncodedString::Lzf { compressed, len } => Text::Owned(lzf::decompress(compressed, len).ok_or(Reason::Lzf)?),
    })
}

/// The decoded bytes of a string. Only LZF strings allocate.
#[derive(Clone)]
pub enum Text<'a> {
    Borrowed(&'a [u8]),
    Number(NumberText),
    Owned(Vec<u8>),
}

/// The decimal form of a 32-bit integer.
#[derive(Clone)]
pub struct NumberText {
    digits: [u8; MAX_INT32_CHARS],
    len: u8,
}

impl NumberText {
    fn new(number: i32) -> NumberText {
        let mut digits = [0; MAX_INT32_CHARS];
        let mut buffer = itoa::Buffer::new();
        let text = buffer.format(number).as_bytes();
        digits[..text.len()].copy_from_slice(text);
        NumberText { digits, len: text.len() as u8 }
    }
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Text::Borrowed(bytes) => bytes,
            Text::Number(number) => &number.digits[..number.len.into()],
            Text::Owned(bytes) => bytes,
        }
    }
}

impl PartialEq for Text<'_> {
    fn eq(&self, other: &Text<'_>) -> bool {
        **self == **other
    }
}

impl Eq for Text<'_> {}

impl std::fmt::Debug for Text<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::value;

    fn written_as(value: Value, compression: Compression) -> Vec<u8> {
        let mut out = Vec::new();
        value::write(&mut out, value.as_ref(), compression);
        out
    }

    fn written(value: Value) -> Vec<u8> {
        written_as(value, Compression::Lzf)
    }

    #[test]
    fn integers_take_as_few_bytes_as_they_need() {
        for (value, bytes) in [
            (0, &b"\xc0\x00"[..]),
            (-128, b"\xc0\x80"),
            (128, b"\xc1\x80\x00"),
            (-32768, b"\xc1\x00\x80"),
            (32768, b"\xc2\x00\x80\x00\x00"),
            (i64::from(i32::MIN), b"\xc2\x00\x00\x00\x80"),
            (2_147_483_648, b"\x0a2147483648"),
        ] {
            assert_eq!(written(Value::Int(value)), bytes);
            assert_eq!(written(Value::Str(value.to_string().into())), bytes, "as text");
            assert_eq!(read(&mut &bytes[..], 20), Ok(Value::Int(value)));
        }
        assert_eq!(written(Value::Str("007".into())), b"\x03007");
    }

    #[test]
    fn compressing_a_large_string_leaves_no_buffer_behind() {
        let numbers: Vec<u8> = (0..500_000_u32).flat_map(u32::to_le_bytes).collect();
        write_bytes(&mut Vec::new(), &[0; 100], Compression::Lzf);
        let before = crate::base::memory::thread_bytes();
        write_bytes(&mut Vec::new(), &numbers, Compression::Lzf);
        assert!(crate::base::memory::thread_bytes() <= before);
    }

    #[test]
    fn compression_is_used_only_if_enabled_and_smaller() {
        let bytes = Bytes::from(vec![b'a'; 21]);
        assert_eq!(written(Value::Str(bytes.clone()))[0], 0xc3);
        assert_eq!(written(Value::Str(bytes.slice(1..)))[0], 20);
        let out = written_as(Value::Str(bytes.clone()), Compression::None);
        assert_eq!((out[0], &out[1..]), (21, &bytes[..]));
        assert_eq!(written(Value::Str("abcdefghijklmnopqrstuvwxyz".into()))[0], 26);
    }

    #[test]
    fn lengths_beyond_the_limit_or_the_input_are_refused() {
        assert_eq!(read(&mut &b"\x05hello"[..], 5), Ok(Value::Str("hello".into())));
        let too_long = |len, max| Err(Reason::StringLength { len, max });
        assert_eq!(read(&mut &b"\x05hello"[..], 4), too_long(5, 4));
        assert_eq!(read(&mut &b"\x05hell"[..], 5), Err(Reason::Incomplete { missing: 1 }));
        let longest = &b"\x81\xff\xff\xff\xff\xff\xff\xff\xffx"[..];
        assert_eq!(read(&mut &longest[..], u64::MAX), Err(Reason::Incomplete { missing: u64::MAX - 1 }));
        let inflated = b"\xc3\x04\x80\xff\xff\xff\xff\x00a\x20\x00";
        assert_eq!(read(&mut &inflated[..], u64::MAX), Err(Reason::Lzf));
        assert_eq!(read(&mut &b"\xc3\x04\x04\x00a\x20\x00"[..], 4), Ok(Value::Str("aaaa".into())));
        assert_eq!(read(&mut &b"\xc3\x04\x04\x00a\x20\x00"[..], 3), too_long(4, 3));
        assert_eq!(read(&mut &b"\xc4"[..], 5), Err(Reason::StringEncoding(4)));
    }

    #[test]
    fn text_yields_the_same_bytes_for_every_encoding() {
        let mut input = &b"\x03abc\xc0\x85\xc2\x00\x00\x00\x80\xc3\x04\x04\x00a\x20\x00"[..];
        for text in [&b"abc"[..], b"-123", b"-2147483648", b"aaaa"] {
            assert_eq!(&*read_text(&mut input, 100).unwrap(), text);
        }
        assert_eq!(skip(&mut &b"\x05hell"[..], 5), Err(Reason::Incomplete { missing: 1 }));
    }
}
