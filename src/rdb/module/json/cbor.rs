//! Reads a document in CBOR (RFC 8949), as Redis 8.8 writes it: all lengths are definite, and an array of numbers can be a
//! little-endian typed array (RFC 8746).

use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

use super::{DAMAGED, utf8};
use crate::rdb::Reason;
use crate::types::json::{Builder, Built, Document, MAX_STORED_DEPTH, Number, Type};

/// Redis's own tag for an array of bfloat16.
const BF16_ARRAY: u64 = 0x1_0000;

pub(super) fn read(mut input: &[u8]) -> Result<Document, Reason> {
    let mut builder = Builder::new(MAX_STORED_DEPTH);
    let root = read_value(&mut input, &mut builder)?;
    if input.is_empty() { Ok(builder.finish(root)?) } else { Err(DAMAGED) }
}

fn read_header(input: &mut &[u8]) -> Result<Header, Reason> {
    Decoder::from(input).pull().map_err(|_| DAMAGED)
}

fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], Reason> {
    input.split_off(..len).ok_or(DAMAGED)
}

fn read_value(input: &mut &[u8], builder: &mut Builder) -> Result<Built, Reason> {
    Ok(match read_header(input)? {
        Header::Simple(simple::NULL) => builder.null(),
        Header::Simple(value @ (simple::FALSE | simple::TRUE)) => builder.bool(value == simple::TRUE),
        Header::Positive(number) => builder.number(number.into()),
        Header::Negative(inverted) => builder.number(Number::Int(!i64::try_from(inverted).map_err(|_| DAMAGED)?)),
        Header::Float(number) => builder.number(Number::float(number).ok_or(DAMAGED)?),
        Header::Text(Some(len)) => builder.string(utf8(take(input, len)?)?),
        Header::Array(Some(len)) => read_entries(input, builder, Type::Array, len)?,
        Header::Map(Some(len)) => read_entries(input, builder, Type::Object, len)?,
        Header::Tag(tag) => {
            let Header::Bytes(Some(len)) = read_header(input)? else { return Err(DAMAGED) };
            read_typed_array(builder, tag, take(input, len)?)?
        }
        _ => return Err(DAMAGED),
    })
}

fn read_entries(input: &mut &[u8], builder: &mut Builder, kind: Type, len: usize) -> Result<Built, Reason> {
    let mut container = builder.open(kind)?;
    for _ in 0..len {
        if kind == Type::Object {
            let Header::Text(Some(len)) = read_header(input)? else { return Err(DAMAGED) };
            builder.name(utf8(take(input, len)?)?)?;
        }
        let value = read_value(input, builder)?;
        builder.end_entry(&mut container, value);
    }
    Ok(builder.close(container))
}

/// Reads the numbers of a typed array. A float keeps its exact value, although Redis prints a narrow one with fewer digits.
fn read_typed_array(builder: &mut Builder, tag: u64, bytes: &[u8]) -> Result<Built, Reason> {
    let int = |number: i64| Some(Number::Int(number));
    match tag {
        64 => read_numbers(builder, bytes, |[byte]| int(byte.into())),
        69 => read_numbers(builder, bytes, |bytes| int(u16::from_le_bytes(bytes).into())),
        70 => read_numbers(builder, bytes, |bytes| int(u32::from_le_bytes(bytes).into())),
        71 => read_numbers(builder, bytes, |bytes| Some(u64::from_le_bytes(bytes).into())),
        72 => read_numbers(builder, bytes, |bytes| int(i8::from_le_bytes(bytes).into())),
        77 => read_numbers(builder, bytes, |bytes| int(i16::from_le_bytes(bytes).into())),
        78 => read_numbers(builder, bytes, |bytes| int(i32::from_le_bytes(bytes).into())),
        79 => read_numbers(builder, bytes, |bytes| int(i64::from_le_bytes(bytes))),
        84 => read_numbers(builder, bytes, |bytes| Number::float(f16::from_le_bytes(bytes).into())),
        85 => read_numbers(builder, bytes, |bytes| Number::float(f32::from_le_bytes(bytes).into())),
        86 => read_numbers(builder, bytes, |bytes| Number::float(f64::from_le_bytes(bytes))),
        BF16_ARRAY => read_numbers(builder, bytes, |bytes| Number::float(bf16::from_le_bytes(bytes).into())),
        _ => Err(DAMAGED),
    }
}

fn read_numbers<const N: usize>(
    builder: &mut Builder,
    bytes: &[u8],
    decode: impl Fn([u8; N]) -> Option<Number>,
) -> Result<Built, Reason> {
    let (numbers, []) = bytes.as_chunks() else { return Err(DAMAGED) };
    let mut array = builder.open(Type::Array)?;
    for number in numbers {
        let value = builder.number(decode(*number).ok_or(DAMAGED)?);
        builder.end_entry(&mut array, value);
    }
    Ok(builder.close(array))
}
