//! The `cmsgpack` library, compatible with lua-cmsgpack 0.4.0, which lacks MessagePack's binary and extension types.

use std::ffi::c_int;

use mlua_sys::lua_State;

use super::buffer::{Bytes, Nesting};
use super::stack::{Settings, Stack, Value, functions, truncate};

/// The nesting limit for packing. Deeper tables are packed as nil, which also stops cyclic tables.
const MAX_PACK_DEPTH: u32 = 16;

// MessagePack type markers. The markers for the wider encodings of a type directly follow the marker for its narrowest
// encoding.
const FIX_MAP: u8 = 0x80;
const FIX_ARRAY: u8 = 0x90;
const FIX_STRING: u8 = 0xa0;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const INT_8: u8 = 0xd0;
const INT_64: u8 = 0xd3;
const STRING_8: u8 = 0xd9;
const ARRAY_16: u8 = 0xdc;
const MAP_16: u8 = 0xde;
const NEGATIVE_FIX_INT: u8 = 0xe0;

/// Pushes the library's table.
///
/// # Safety
/// Must be called by Lua, or by a C function that a Lua error may unwind.
pub(crate) unsafe extern "C-unwind" fn open(state: *mut lua_State) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe { Stack::enter(state, library) }
}

fn library(stack: &mut Stack) -> c_int {
    stack.push_library(
        functions! {
            "pack" => pack,
            "unpack" => |stack| unpack(stack, 0, None),
            "unpack_one" => |stack| unpack(stack, 1, stack.optional_integer_argument(2)),
            "unpack_limit" => |stack| unpack(stack, stack.integer_argument(2), stack.optional_integer_argument(3)),
        },
        &[("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")],
        Settings::default(),
    );
    1
}

fn pack(stack: &mut Stack) -> c_int {
    let arguments = stack.top();
    if arguments == 0 {
        stack.bad_argument(0, "MessagePack pack needs input.");
    }
    if !stack.reserve(arguments) {
        stack.bad_argument(0, "Too many arguments for MessagePack pack.");
    }
    let mut output = Bytes::new(stack);
    for argument in 1..=arguments {
        stack.push_copy(argument);
        pack_value(stack, &mut output, 0);
    }
    stack.push_string(output.items());
    1
}

/// Pops the value on top of the Lua stack and appends its MessagePack encoding to `output`.
fn pack_value<'call>(stack: &mut Stack<'call>, output: &mut Bytes<'call>, depth: u32) {
    stack.count_value();
    match stack.get(-1) {
        Value::Boolean(value) => output.push(stack, if value { TRUE } else { FALSE }),
        Value::Number(number) => Header::number(number).write(stack, output),
        Value::String(string) => {
            let length = u32::try_from(string.len()).unwrap_or_else(|_| stack.fail("String too long for MessagePack."));
            Header::string(length).write(stack, output);
            output.extend(stack, string);
        }
        Value::Table if depth < MAX_PACK_DEPTH => pack_table(stack, output, depth + 1),
        Value::Table | Value::Nil | Value::Null | Value::Other => output.push(stack, NIL),
    }
    stack.pop(1);
}

fn pack_table<'call>(stack: &mut Stack<'call>, output: &mut Bytes<'call>, depth: u32) {
    if let Some((count, _)) = stack.array_shape().filter(|(count, highest)| count == highest) {
        Header::container(FIX_ARRAY, ARRAY_16, count as u64).write(stack, output);
        for position in 1..=count {
            stack.push_element(position);
            pack_value(stack, output, depth);
        }
        return;
    }
    let mut count = 0;
    stack.push_nil();
    while stack.next_entry() {
        stack.pop(1);
        stack.count_value();
        count += 1;
    }
    Header::container(FIX_MAP, MAP_16, count).write(stack, output);
    stack.push_nil();
    while stack.next_entry() {
        stack.push_copy(-2);
        pack_value(stack, output, depth);
        pack_value(stack, output, depth);
    }
}

/// A marker, followed by the low `width` bytes of `bits`.
struct Header {
    marker: u8,
    bits: u64,
    width: usize,
}

impl Header {
    fn marker(marker: u8) -> Self {
        Header { marker, bits: 0, width: 0 }
    }

    /// Returns the narrowest of the 1, 2, 4 and 8 byte forms that can hold `magnitude`.
    fn narrowest(first_marker: u8, bits: u64, magnitude: u64) -> Self {
        let width = (magnitude.ilog2() as usize / 8 + 1).next_power_of_two();
        Header { marker: first_marker + width.ilog2() as u8, bits, width }
    }

    fn number(number: f64) -> Self {
        let integer = truncate(number);
        if integer as f64 == number {
            match integer {
                ..-32 => Header::narrowest(INT_8, integer as u64, (!integer as u64) << 1),
                -32..128 => Header::marker(integer as u8),
                128.. => Header::narrowest(UINT_8, integer as u64, integer as u64),
            }
        } else if f64::from(number as f32) == number {
            Header { marker: FLOAT_32, bits: (number as f32).to_bits().into(), width: 4 }
        } else {
            Header { marker: FLOAT_64, bits: number.to_bits(), width: 8 }
        }
    }

    fn string(length: u32) -> Self {
        match length {
            0..32 => Header::marker(FIX_STRING | length as u8),
            32.. => Header::narrowest(STRING_8, length.into(), length.into()),
        }
    }

    fn container(fix_marker: u8, marker_16: u8, count: u64) -> Self {
        match count {
            0..16 => Header::marker(fix_marker | count as u8),
            16..0x10000 => Header { marker: marker_16, bits: count, width: 2 },
            0x10000.. => Header { marker: marker_16 + 1, bits: count, width: 4 },
        }
    }

    fn write<'call>(self, stack: &Stack<'call>, output: &mut Bytes<'call>) {
        output.push(stack, self.marker);
        output.extend(stack, &self.bits.to_be_bytes()[8 - self.width..]);
    }
}

/// Decodes up to `limit` values, starting at `offset`. Pushes the offset of the remaining input (-1 if none remains),
/// followed by the values. If `limit` and `offset` are both zero, pushes all values and no offset.
fn unpack(stack: &mut Stack, limit: i64, offset: Option<i64>) -> c_int {
    let input = stack.string_argument(1);
    let (offset, length) = (offset.unwrap_or(0), input.len());
    if offset < 0 || limit < 0 {
        // The text prints the input length as the "limit", as Redis does.
        stack.fail(format_args!("Invalid request to unpack with offset of {} and limit of {length}.", offset as i32));
    }
    let Some(rest) = input.get(offset as usize..) else {
        stack.fail(format_args!("Start offset {} greater than input length {length}.", offset as i32));
    };
    let unlimited = limit == 0 && offset == 0;
    let mut reader = Reader { rest };
    let mut nesting = Nesting::new(stack);
    let mut count = 0;
    while !reader.rest.is_empty() && (unlimited || i64::from(count) < limit) {
        reader.push_value(stack, &mut nesting);
        count += 1;
    }
    if unlimited {
        return count;
    }
    stack.push_number(if reader.rest.is_empty() { -1.0 } else { (length - reader.rest.len()) as f64 });
    stack.move_below(count);
    count + 1
}

/// A table that is being filled. It is not sized in advance: the input may claim any length.
#[derive(Clone, Copy)]
struct Container {
    is_map: bool,
    /// The total number of keys and values in the table. The indexes of an array count as keys, although the input does
    /// not contain them.
    items: u64,
    items_done: u64,
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'call> Reader<'call> {
    fn push_value(&mut self, stack: &mut Stack<'call>, nesting: &mut Nesting<'call, Container>) {
        loop {
            stack.count_value();
            if !stack.reserve(1) {
                stack.fail("stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)");
            }
            if let Some(&Container { is_map: false, items_done, .. }) = nesting.items().last()
                && items_done % 2 == 0
            {
                stack.push_number((items_done / 2 + 1) as f64);
            } else if let Some(container) = self.push_item(stack).filter(|container| container.items > 0) {
                nesting.push(stack, container);
                continue;
            }
            loop {
                let Some(container) = nesting.items().last_mut() else { return };
                container.items_done += 1;
                if container.items_done % 2 == 0 {
                    stack.set_entry(-3);
                }
                if container.items_done < container.items {
                    break;
                }
                nesting.pop();
            }
        }
    }

    /// Pushes a scalar, or pushes an empty table and returns its container state.
    fn push_item(&mut self, stack: &mut Stack) -> Option<Container> {
        let marker = self.take(stack, 1)[0];
        let length = match marker {
            FIX_MAP..FIX_STRING => u64::from(marker & 15),
            FIX_STRING..NIL => u64::from(marker & 31),
            STRING_8..ARRAY_16 => self.integer(stack, 1 << (marker - STRING_8)),
            ARRAY_16..NEGATIVE_FIX_INT => self.integer(stack, 2 << (marker & 1)),
            _ => 0,
        };
        match marker {
            ..FIX_MAP | NEGATIVE_FIX_INT.. => stack.push_number((marker as i8).into()),
            NIL => stack.push_nil(),
            FALSE | TRUE => stack.push_boolean(marker == TRUE),
            FLOAT_32 => stack.push_number(f32::from_bits(self.integer(stack, 4) as u32).into()),
            FLOAT_64 => stack.push_number(f64::from_bits(self.integer(stack, 8))),
            // As in Redis, values of 2^63 and above become negative.
            UINT_8..INT_8 => stack.push_number(self.integer(stack, 1 << (marker - UINT_8)) as i64 as f64),
            INT_8..=INT_64 => {
                let width = 1 << (marker - INT_8);
                let unused_bits = 64 - 8 * width;
                stack.push_number(((self.integer(stack, width) << unused_bits) as i64 >> unused_bits) as f64);
            }
            FIX_STRING..NIL | STRING_8..ARRAY_16 => stack.push_string(self.take(stack, length as usize)),
            FIX_MAP..FIX_STRING | ARRAY_16..NEGATIVE_FIX_INT => {
                stack.push_table(0, 0);
                let is_map = !(FIX_ARRAY..MAP_16).contains(&marker);
                return Some(Container { is_map, items: 2 * length, items_done: 0 });
            }
            _ => stack.fail("Bad data format in input."),
        }
        None
    }

    fn take(&mut self, stack: &Stack, length: usize) -> &'call [u8] {
        self.rest.split_off(..length).unwrap_or_else(|| stack.fail("Missing bytes in input."))
    }

    fn integer(&mut self, stack: &Stack, width: usize) -> u64 {
        self.take(stack, width).iter().fold(0, |bits, &byte| bits << 8 | u64::from(byte))
    }
}
