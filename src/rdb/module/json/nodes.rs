//! Reads the oldest form of a document, in which each value is its type followed by its content.

use super::{DAMAGED, ItemReader, utf8};
use crate::rdb::Reason;
use crate::rdb::source::Source;
use crate::types::json::{Builder, Built, Document, MAX_STORED_DEPTH, Number, Type};

const NULL: u64 = 0x01;
const STRING: u64 = 0x02;
const FLOAT: u64 = 0x04;
const INTEGER: u64 = 0x08;
const BOOLEAN: u64 = 0x10;
const OBJECT: u64 = 0x20;
const ARRAY: u64 = 0x40;
const MEMBER: u64 = 0x80;

pub(super) fn read(items: &mut ItemReader<'_, impl Source>) -> Result<Document, Reason> {
    let mut builder = Builder::new(MAX_STORED_DEPTH);
    let root = read_value(items, &mut builder)?;
    Ok(builder.finish(root)?)
}

fn read_value(items: &mut ItemReader<'_, impl Source>, builder: &mut Builder) -> Result<Built, Reason> {
    let kind = match items.unsigned()? {
        NULL => return Ok(builder.null()),
        STRING => return items.string(|text| Ok(builder.string(utf8(text)?))),
        FLOAT => return Ok(builder.number(Number::float(items.double()?).ok_or(DAMAGED)?)),
        INTEGER => return Ok(builder.number(Number::Int(items.unsigned()? as i64))),
        BOOLEAN => return items.string(|text| Ok(builder.bool(text.starts_with(b"1")))),
        OBJECT => Type::Object,
        ARRAY => Type::Array,
        _ => return Err(DAMAGED),
    };
    let mut container = builder.open(kind)?;
    for _ in 0..items.unsigned()? {
        if kind == Type::Object {
            if items.unsigned()? != MEMBER {
                return Err(DAMAGED);
            }
            items.string(|name| Ok(builder.name(utf8(name)?)?))?;
        }
        let value = read_value(items, builder)?;
        builder.end_entry(&mut container, value);
    }
    Ok(builder.close(container))
}
