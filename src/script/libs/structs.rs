//! `struct`: binary records described by a format string, with the sizes of C's types on 64-bit Linux.

use std::ffi::c_int;

use mlua_sys::lua_State;

use super::buffer::Bytes;
use super::stack::{Quoted, Settings, Stack, functions, truncate};

/// The widest integer field. Bytes beyond the eighth are written as zero and ignored when read.
const MAX_INTEGER_BYTES: usize = 32;

/// Pushes the library's table.
///
/// # Safety
/// Must be called by Lua, or by a C function that a Lua error may unwind.
pub(crate) unsafe extern "C-unwind" fn open(state: *mut lua_State) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe { Stack::enter(state, library) }
}

fn library(stack: &mut Stack) -> c_int {
    stack.push_library(functions! { "pack" => pack, "unpack" => unpack, "size" => size }, &[], Settings::default());
    1
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A fixed-length string. With size zero, packing writes the whole string and unpacking takes the length from the
    /// previous value.
    Characters,
    Terminated,
    /// A format character that sets the byte order or the alignment, or an invalid format character.
    Control(u8),
}

struct Field {
    kind: Kind,
    size: usize,
    /// The number of alignment bytes before the field.
    padding: usize,
}

struct Format<'a> {
    /// The unread format string. It ends with a zero byte, which is never consumed.
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(stack: &Stack<'a>) -> Self {
        Format { rest: stack.terminated_string_argument(1), big_endian: cfg!(target_endian = "big"), alignment: 1 }
    }

    fn next_field(&mut self, stack: &Stack, offset: usize) -> Option<Field> {
        let &[option @ 1..=255, ref rest @ ..] = self.rest else { return None };
        self.rest = rest;
        let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        let (kind, size) = match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => (integer, self.number(stack).unwrap_or(4)),
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Double, 8),
            b'x' => (Kind::Padding, 1),
            b'c' => (Kind::Characters, self.number(stack).unwrap_or(1)),
            b's' => (Kind::Terminated, 0),
            _ => (Kind::Control(option), 0),
        };
        if kind == integer && size > MAX_INTEGER_BYTES {
            stack.fail(format_args!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"));
        }
        // As in Redis, the padding is computed with a bit mask even if the size is not a power of two.
        let mask = if kind == Kind::Characters { 0 } else { size.clamp(1, self.alignment) - 1 };
        Some(Field { kind, size, padding: (mask + 1 - (offset & mask)) & mask })
    }

    fn number(&mut self, stack: &Stack) -> Option<usize> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.rest = rest;
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                stack.fail("integral size overflow");
            }
        }
        number
    }

    fn control(&mut self, stack: &Stack, option: u8) {
        match option {
            b' ' => {}
            b'<' | b'>' => self.big_endian = option == b'>',
            b'!' => match self.number(stack).unwrap_or(8) {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => stack.fail(format_args!("alignment {alignment} is not a power of 2")),
            },
            _ => stack.bad_argument(1, format_args!("invalid format option '{}'", Quoted(&[option]))),
        }
    }

    fn read(&self, bytes: &[u8]) -> u64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) }
    }
}

fn pack(stack: &mut Stack) -> c_int {
    let mut format = Format::new(stack);
    // Push nil after the arguments, so that the error for a missing argument reports its type as nil.
    stack.push_nil();
    let mut output = Bytes::new(stack);
    let mut argument = 1;
    while let Some(Field { kind, size, padding }) = format.next_field(stack, output.len()) {
        stack.count_value();
        let mut bytes = [0; MAX_INTEGER_BYTES];
        output.extend(stack, &bytes[..padding]);
        match kind {
            Kind::Control(option) => format.control(stack, option),
            Kind::Padding => output.push(stack, 0),
            Kind::Characters | Kind::Terminated => {
                argument += 1;
                let string = stack.string_argument(argument);
                if string.len() < size {
                    // As in Redis, the error names the position after that of the invalid argument.
                    stack.bad_argument(argument + 1, "string too short");
                }
                output.extend(stack, if size == 0 { string } else { &string[..size] });
                if kind == Kind::Terminated {
                    output.push(stack, 0);
                }
            }
            Kind::Signed | Kind::Unsigned | Kind::Float | Kind::Double => {
                argument += 1;
                let number = stack.number_argument(argument);
                let bits = match kind {
                    Kind::Float => (number as f32).to_bits().into(),
                    Kind::Double => number.to_bits(),
                    _ => to_unsigned(number),
                };
                bytes[..8].copy_from_slice(&bits.to_le_bytes());
                if format.big_endian {
                    bytes[..size].reverse();
                }
                output.extend(stack, &bytes[..size]);
            }
        }
    }
    stack.push_string(output.items());
    1
}

fn unpack(stack: &mut Stack) -> c_int {
    let mut format = Format::new(stack);
    let data = stack.string_argument(2);
    // A negative position becomes an offset beyond any string.
    let Some(mut offset) = (stack.optional_integer_argument(3).unwrap_or(1) as usize).checked_sub(1) else {
        stack.bad_argument(3, "offset must be 1 or greater");
    };
    let arguments = stack.top();
    while let Some(Field { kind, mut size, padding }) = format.next_field(stack, offset) {
        offset = offset.wrapping_add(padding);
        let take = |stack: &Stack, size: usize| match data.get(offset..).and_then(|rest| rest.get(..size)) {
            Some(bytes) => bytes,
            None => stack.bad_argument(2, "data string too short"),
        };
        let bytes = take(stack, size);
        if !stack.reserve(2) {
            stack.fail("stack overflow (too many results)");
        }
        match kind {
            Kind::Control(option) => format.control(stack, option),
            Kind::Padding => {}
            Kind::Unsigned => stack.push_number(format.read(bytes) as f64),
            Kind::Signed => {
                // The shift wraps for fields wider than 8 bytes, as it does in Redis.
                let sign = u64::MAX.wrapping_shl((size as u32 * 8).wrapping_sub(1));
                let bits = format.read(bytes);
                stack.push_number(if bits & sign == 0 { bits } else { bits | sign } as i64 as f64);
            }
            Kind::Float => stack.push_number(f32::from_bits(format.read(bytes) as u32).into()),
            Kind::Double => stack.push_number(f64::from_bits(format.read(bytes))),
            Kind::Characters if size == 0 => {
                let previous = stack.to_number(-1).filter(|_| stack.top() > arguments);
                size =
                    to_unsigned(previous.unwrap_or_else(|| stack.fail("format 'c0' needs a previous size"))) as usize;
                stack.pop(1);
                stack.push_string(take(stack, size));
            }
            Kind::Characters => stack.push_string(bytes),
            Kind::Terminated => {
                let length = data[offset..].iter().position(|&byte| byte == 0);
                size = length.unwrap_or_else(|| stack.fail("unfinished string in data")) + 1;
                stack.push_string(take(stack, size - 1));
            }
        }
        offset += size;
    }
    stack.push_number((offset + 1) as i64 as f64);
    stack.top() - arguments
}

fn size(stack: &mut Stack) -> c_int {
    let mut format = Format::new(stack);
    let mut total = 0;
    while let Some(Field { kind, size, padding }) = format.next_field(stack, total) {
        match kind {
            Kind::Terminated => stack.bad_argument(1, "option 's' has no fixed size"),
            Kind::Characters if size == 0 => stack.bad_argument(1, "option 'c0' has no fixed size"),
            Kind::Control(option) if !option.is_ascii_alphanumeric() => format.control(stack, option),
            _ => total = total.saturating_add(padding + size),
        }
    }
    stack.push_number(total as f64);
    1
}

/// Converts like a C cast on x86-64: negative numbers wrap, and numbers of 2^64 and above become zero.
fn to_unsigned(number: f64) -> u64 {
    if number >= u64::MAX as f64 {
        0
    } else if number >= 0.0 {
        number as u64
    } else {
        truncate(number) as u64
    }
}
