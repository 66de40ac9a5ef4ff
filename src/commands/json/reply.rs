//! The forms in which JSON values and results are sent to a client.

use super::draft::Updated;
use crate::commands::options::keyword;
use crate::commands::{Error, Outcome};
use crate::resp::{Proto, Writer};
use crate::types::json::{Json, Layout, MAX_DOCUMENT_BYTES, Number, Type};

/// The text that any reply may have.
const BASE_REPLY_BYTES: usize = 64 << 20;
/// The further text per byte of the documents. Indentation, or a path such as `$..*`, needs several times their size.
const REPLY_BYTES_PER_BYTE: usize = 16;
const MAX_REPLY_BYTES: usize = 2 * MAX_DOCUMENT_BYTES;

const TOO_LARGE: Error = Error::text("ERR the reply is too large for a document of this size");

/// Checks that a reply of `bytes` may be made from the document `root`.
pub(super) fn check_size(bytes: usize, root_bytes: usize) -> Outcome {
    let max_bytes = (BASE_REPLY_BYTES + REPLY_BYTES_PER_BYTE * root_bytes).min(MAX_REPLY_BYTES);
    if bytes <= max_bytes { Ok(()) } else { Err(TOO_LARGE) }
}

/// The FORMAT option of JSON.GET and JSON.ARRPOP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// One text for the whole reply.
    String,
    /// One text for each value.
    Strings,
    /// RESP3 types for numbers, booleans and null, and texts for the rest.
    ExpandOne,
    Expand,
}

impl Format {
    /// Parses the word after FORMAT. A command accepts only one of the two text formats.
    pub(super) fn parse(word: Option<&[u8]>, text_format: Format, proto: Proto) -> Result<Format, Error> {
        const WORDS: [(&[u8], Format); 4] = [
            (b"string", Format::String),
            (b"strings", Format::Strings),
            (b"expand1", Format::ExpandOne),
            (b"expand", Format::Expand),
        ];
        if proto == Proto::Resp2 {
            return Err(Error::text("ERR FORMAT argument is not supported on RESP2"));
        }
        let format = keyword(word.ok_or_else(|| Error::arity("json.get"))?, &WORDS);
        let is_accepted = |format: &Format| [text_format, Format::ExpandOne, Format::Expand].contains(format);
        format.filter(is_accepted).ok_or(Error::text("ERR wrong reply format"))
    }

    pub(super) fn write(self, out: &mut Writer<'_>, value: Json<'_>, layout: &Layout<'_>) {
        match (self, value.kind()) {
            (Format::String | Format::Strings, _) | (Format::ExpandOne, Type::String | Type::Array | Type::Object) => {
                write_text(out, value, layout);
            }
            (_, Type::Null) => out.null(),
            (_, Type::Bool) => out.bool(value.as_bool() == Some(true)),
            (_, Type::Integer | Type::Float) => value.as_number().into_iter().for_each(|it| write_number(out, it)),
            (_, Type::String) => out.bulk(&value.as_str().unwrap_or_default()),
            (_, Type::Array) => {
                out.array(value.len());
                value.entries().for_each(|(_, value)| self.write(out, value, layout));
            }
            (_, Type::Object) => {
                out.map(value.len());
                for (name, value) in value.entries() {
                    out.bulk(&name.text());
                    self.write(out, value, layout);
                }
            }
        }
    }
}

pub(super) fn write_text(out: &mut Writer<'_>, value: Json<'_>, layout: &Layout<'_>) {
    out.bulk_with(layout.text_len(value), |text| layout.write(text, value));
}

pub(super) fn write_number(out: &mut Writer<'_>, number: Number) {
    match number {
        Number::Int(number) => out.int(number),
        Number::Large(_) | Number::Float(_) => out.double(number.as_f64()),
    }
}

pub(super) fn write_count(out: &mut Writer<'_>, count: usize) {
    out.int(count as i64);
}

/// Writes an array of results, with null for each `None`.
pub(super) fn write_each<R>(
    out: &mut Writer<'_>,
    results: impl ExactSizeIterator<Item = Option<R>>,
    mut write: impl FnMut(&mut Writer<'_>, R),
) {
    out.array(results.len());
    for result in results {
        match result {
            Some(result) => write(out, result),
            None => out.null(),
        }
    }
}

impl<R> Updated<R> {
    /// Writes all results, or for a legacy path the last one. `no_match` is the error if that path changed nothing.
    pub(super) fn reply(
        self,
        out: &mut Writer<'_>,
        no_match: Error,
        mut write: impl FnMut(&mut Writer<'_>, R),
    ) -> Outcome {
        if self.is_legacy {
            write(out, self.results.into_iter().flatten().next_back().ok_or(no_match)?);
        } else {
            write_each(out, self.results.into_iter(), write);
        }
        Ok(())
    }
}
