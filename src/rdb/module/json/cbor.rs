//! Reads a document in CBOR (RFC 8949), as Redis 8.8 writes it: all lengths are definite, and an array of numbers can be a
//! little-endian typed array (RFC 8746).

use ciborium_ll::{Decoder, Error, Header, simple};
use half::{bf16, f16};

use super::{DAMAGED, utf8};
use crate::rdb::source::Source;
use crate::rdb::{Reason, take};
use crate::types::json::{Builder, Built, Document, MAX_STORED_DEPTH, Number, Type};

/// Redis's own tag for an array of bfloat16.
const BF16_ARRAY: u64 = 0x1_0000;

/// Reads a document, which must be all of `input`.
pub(super) fn read(input: &mut impl Source) -> Result<Document, Reason> {
    let mut builder = Builder::new(MAX_STORED_DEPTH);
    match read_value(input, &mut builder) {
        Ok(root) if input.array::<1>().is_err() => Ok(builder.finish(root)?),
        Ok(_) | Err(Reason::Incomplete { .. }) => Err(DAMAGED),
        Err(reason) => Err(reason),
    }
}

fn read_header(input: &mut impl Source) -> Result<Header, Reason> {
    input.parse(|input| {
        Decoder::from(input).pull().map_err(|error| match error {
            Error::Io(_) => Reason::Incomplete { missing: 1 },
            Error::Syntax(_) => DAMAGED,
        })
    })
}

fn read_value(input: &mut impl Source, builder: &mut Builder) -> Result<Built, Reason> {
    Ok(match read_header(input)? {
        Header::Simple(simple::NULL) => builder.null(),
        Header::Simple(value @ (simple::FALSE | simple::TRUE)) => builder.bool(value == simple::TRUE),
        Header::Positive(number) => builder.number(number.into()),
        Header::Negative(inverted) => builder.number(Number::Int(!i64::try_from(inverted).map_err(|_| DAMAGED)?)),
        Header::Float(number) => builder.number(Number::float(number).ok_or(DAMAGED)?),
        Header::Text(Some(len)) => input.parse(|input| Ok(builder.string(utf8(take(input, len)?)?)))?,
        Header::Array(Some(len)) => read_entries(input, builder, Type::Array, len)?,
        Header::Map(Some(len)) => read_entries(input, builder, Type::Object, len)?,
        Header::Tag(tag) => {
            let Header::Bytes(Some(len)) = read_header(input)? else { return Err(DAMAGED) };
            read_typed_array(input, builder, tag, len)?
        }
        _ => return Err(DAMAGED),
    })
}

fn read_entries(input: &mut impl Source, builder: &mut Builder, kind: Type, len: usize) -> Result<Built, Reason> {
    let mut container = builder.open(kind)?;
    for _ in 0..len {
        if kind == Type::Object {
            let Header::Text(Some(len)) = read_header(input)? else { return Err(DAMAGED) };
            input.parse(|input| Ok(builder.name(utf8(take(input, len)?)?)?))?;
        }
        let value = read_value(input, builder)?;
        builder.end_entry(&mut container, value);
    }
    Ok(builder.close(container))
}

/// Reads the numbers of a typed array. A float keeps its exact value, although Redis prints a narrow one with fewer digits.
fn read_typed_array(input: &mut impl Source, builder: &mut Builder, tag: u64, len: usize) -> Result<Built, Reason> {
    let int = |number: i64| Some(Number::Int(number));
    match tag {
        64 => read_numbers(input, builder, len, |[byte]| int(byte.into())),
        69 => read_numbers(input, builder, len, |bytes| int(u16::from_le_bytes(bytes).into())),
        70 => read_numbers(input, builder, len, |bytes| int(u32::from_le_bytes(bytes).into())),
        71 => read_numbers(input, builder, len, |bytes| Some(u64::from_le_bytes(bytes).into())),
        72 => read_numbers(input, builder, len, |bytes| int(i8::from_le_bytes(bytes).into())),
        77 => read_numbers(input, builder, len, |bytes| int(i16::from_le_bytes(bytes).into())),
        78 => read_numbers(input, builder, len, |bytes| int(i32::from_le_bytes(bytes).into())),
        79 => read_numbers(input, builder, len, |bytes| int(i64::from_le_bytes(bytes))),
        84 => read_numbers(input, builder, len, |bytes| Number::float(f16::from_le_bytes(bytes).into())),
        85 => read_numbers(input, builder, len, |bytes| Number::float(f32::from_le_bytes(bytes).into())),
        86 => read_numbers(input, builder, len, |bytes| Number::float(f64::from_le_bytes(bytes))),
        BF16_ARRAY => read_numbers(input, builder, len, |bytes| Number::float(bf16::from_le_bytes(bytes).into())),
        _ => Err(DAMAGED),
    }
}

fn read_numbers<const N: usize>(
    input: &mut impl Source,
    builder: &mut Builder,
    bytes: usize,
    decode: impl Fn([u8; N]) -> Option<Number>,
) -> Result<Built, Reason> {
    if !bytes.is_multiple_of(N) {
        return Err(DAMAGED);
    }
    let mut array = builder.open(Type::Array)?;
    for _ in 0..bytes / N {
        let value = builder.number(decode(input.array()?).ok_or(DAMAGED)?);
        builder.end_entry(&mut array, value);
    }
    Ok(builder.close(array))
}
