//! JSON documents in RDB data, as the module type `ReJSON-RL`.
//!
//! | version | content | written by |
//! |---|---|---|
//! | 0 | one item for each value, see [`nodes`] | RedisJSON 1 |
//! | 2 | the text, then an optional search index, which is ignored | previews of RedisJSON 2 |
//! | 3 | the text | RedisJSON 2, Redis 8.0 to 8.6, valkey-json, Basalt |
//! | 4 | [CBOR](cbor) | Redis 8.8 |
//!
//! Basalt writes version 3, because every current server reads it. In frames, a large document is an empty root in that
//! version, followed by parts. A part is a number of [pieces](Pieces), each as its depth and its text.

mod cbor;
mod nodes;
#[cfg(test)]
mod tests;

use super::items::{ItemReader, ItemWriter, ModuleId};
use crate::base::swarm::threshold;
use crate::rdb::source::Source;
use crate::rdb::{Compression, Reason};
use crate::types::Collection;
use crate::types::json::{Document, Json, Limit, MAX_STORED_DEPTH, Pieces};
use crate::types::value::{Kind, Value};

const NODES: u16 = 0;
const TEXT_AND_INDEX: u16 = 2;
const TEXT: u16 = 3;
const CBOR: u16 = 4;

pub(super) const ID: ModuleId = ModuleId::new(b"ReJSON-RL", TEXT);
const DAMAGED: Reason = Reason::ModuleValue(ID);

/// A document with this much text is written in pieces.
const LARGE_FROM_BYTES: usize = 64 << 10;

impl From<Limit> for Reason {
    fn from(_: Limit) -> Reason {
        Reason::ModuleLimit(ID)
    }
}

pub(super) fn is_large(document: &Document) -> bool {
    document.root().text_len() >= threshold!(LARGE_FROM_BYTES)
}

pub(super) fn write(out: &mut ItemWriter<'_>, root: Json<'_>, compression: Compression) {
    out.id(ID);
    match compression {
        Compression::None => {
            out.begin_string(root.text_len());
            root.write_text(out.0);
        }
        Compression::Lzf => out.string(&root.to_text(), compression),
    }
    out.end();
}

pub(super) fn read<S: Source>(items: &mut ItemReader<'_, S>) -> Result<Value, Reason> {
    let document = match items.id().version() {
        NODES => nodes::read(items)?,
        TEXT_AND_INDEX => {
            let document = read_text(items)?;
            if items.unsigned()? > 0 {
                items.string(|_| Ok(()))?;
                items.string(|_| Ok(()))?;
            }
            document
        }
        TEXT => read_text(items)?,
        CBOR if S::IS_WHOLE => items.string(|mut bytes| cbor::read(&mut bytes))?,
        CBOR => items.long_string(|bytes| cbor::read(bytes))?,
        _ => return Err(Reason::ModuleVersion(items.id())),
    };
    Ok(match document.as_packed() {
        Some(bytes) => Value::Packed(Kind::Json, bytes.to_vec().into()),
        None => Value::Object(Box::new(document.into_object())),
    })
}

fn utf8(bytes: &[u8]) -> Result<&str, Reason> {
    str::from_utf8(bytes).map_err(|_| DAMAGED)
}

fn read_text<S: Source>(items: &mut ItemReader<'_, S>) -> Result<Document, Reason> {
    if S::IS_WHOLE {
        return items.string(|text| parse(text, MAX_STORED_DEPTH));
    }
    items.long_string(|text| Document::parse_from(text, MAX_STORED_DEPTH).map_err(reason_for))
}

fn parse(text: &[u8], max_depth: usize) -> Result<Document, Reason> {
    Document::parse(utf8(text)?, max_depth, None).map_err(reason_for)
}

fn reason_for(error: serde_json::Error) -> Reason {
    // The parser classifies errors of the builder, which are all limits, as errors in the data.
    if error.is_data() { Reason::ModuleLimit(ID) } else { DAMAGED }
}

/// Adds a later part to the document that the earlier ones have built.
pub(super) fn append(document: &mut Document, items: &mut ItemReader<'_, impl Source>) -> Result<(), Reason> {
    for _ in 0..items.unsigned()? {
        let depth = usize::try_from(items.unsigned()?).map_err(|_| DAMAGED)?;
        let piece = items.string(|text| parse(text, MAX_STORED_DEPTH.checked_sub(depth).ok_or(DAMAGED)?))?;
        document.add_piece(depth, piece.root()).ok_or(DAMAGED)?;
    }
    Ok(())
}

/// The position of the writer of a large document, or `None` before its first step.
#[derive(Default)]
pub(in crate::rdb) struct Cursor(Option<Pieces>);

impl Cursor {
    /// Appends about `budget` more bytes of a single record's value. Returns whether more remains.
    pub(super) fn continue_record(&mut self, out: &mut ItemWriter<'_>, root: Json<'_>, budget: usize) -> bool {
        let pieces = self.0.get_or_insert_with(|| {
            out.id(ID);
            out.begin_string(root.text_len());
            Pieces::new(root)
        });
        let more = pieces.write_text(out.0, budget);
        if !more {
            out.end();
        }
        more
    }

    /// Appends the next part, of about `budget` bytes. Returns whether more remain.
    pub(super) fn write_part(&mut self, out: &mut ItemWriter<'_>, root: Json<'_>, budget: usize) -> bool {
        let Some(pieces) = &mut self.0 else {
            self.0 = Some(Pieces::new(root));
            out.id(ID);
            out.string(&root.empty_text(), Compression::None);
            out.end();
            return true;
        };
        let (mut texts, mut bytes) = (Vec::new(), 0);
        while bytes < budget
            && let Some(piece) = pieces.next()
        {
            let text = piece.to_text();
            bytes += text.len();
            texts.push((piece.depth(), text));
        }
        out.id(ID.with_version(ModuleId::PARTS_VERSION));
        out.unsigned(texts.len() as u64);
        for (depth, text) in texts {
            out.unsigned(depth as u64);
            out.string(&text, Compression::None);
        }
        out.end();
        bytes >= budget
    }
}
