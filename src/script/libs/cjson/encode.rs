//! Implements `cjson.encode`. Each open table is on the Lua stack, and an object has its current key above it.

use std::ffi::c_int;

use super::super::buffer::{Bytes, Nesting};
use super::super::stack::{Settings, Stack, Value};
use super::{
    ARRAY_FLAG, ENCODE_INVALID_NUMBERS, ENCODE_MAX_DEPTH, OFF, ON, PRECISION, SPARSE_CONVERT, SPARSE_RATIO,
    SPARSE_SAFE, expect_one_argument, number,
};

/// The escape letter for each byte, or zero if the byte needs no escape.
static ESCAPES: [u8; 256] = {
    let mut escapes = [0; 256];
    let mut byte = 0;
    while byte < 128 {
        escapes[byte as usize] = match byte {
            b'"' | b'\\' | b'/' => byte,
            8 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            12 => b'f',
            b'\r' => b'r',
            _ if byte.is_ascii_control() => b'u',
            _ => 0,
        };
        byte += 1;
    }
    escapes
};

#[derive(Clone, Copy)]
struct Container {
    /// The length of an array, or `None` for an object.
    array_length: Option<i32>,
    written: i32,
}

pub(super) fn encode(stack: &mut Stack) -> c_int {
    expect_one_argument(stack);
    let settings = &stack.settings().get();
    let output = &mut Bytes::new(stack);
    let mut nesting = Nesting::new(stack);
    stack.push_copy(1);
    loop {
        stack.count_value();
        let mut complete = true;
        match stack.get(-1) {
            Value::Nil | Value::Null => output.extend(stack, b"null"),
            Value::Boolean(true) => output.extend(stack, b"true"),
            Value::Boolean(false) => output.extend(stack, b"false"),
            Value::Number(number) => write_number(stack, output, settings, number),
            Value::String(string) => write_string(stack, output, string),
            Value::Other => raise_encode_error(stack, stack.type_name(-1), "type not supported"),
            Value::Table => {
                let container = open_table(stack, output, settings, nesting.len() + 1);
                nesting.push(stack, container);
                complete = false;
            }
        }
        if complete {
            stack.pop(1);
        }
        loop {
            let Some(container) = nesting.items().last_mut() else {
                stack.push_string(output.items());
                return 1;
            };
            if push_next_value(stack, output, settings, container) {
                break;
            }
            output.push(stack, if container.array_length.is_some() { b']' } else { b'}' });
            nesting.pop();
            stack.pop(1);
        }
    }
}

fn open_table<'call>(
    stack: &mut Stack<'call>,
    output: &mut Bytes<'call>,
    settings: &Settings,
    depth: usize,
) -> Container {
    if depth > settings[ENCODE_MAX_DEPTH.index] as usize || !stack.reserve(3) {
        stack.fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
    }
    let array_length = array_length(stack, settings);
    if array_length.is_some() {
        output.push(stack, b'[');
    } else {
        output.push(stack, b'{');
        stack.push_nil();
    }
    Container { array_length, written: 0 }
}

/// Returns the array length with which to encode the table on top of the Lua stack, or `None` to encode it as an
/// object.
#[inline]
fn array_length(stack: &mut Stack, settings: &Settings) -> Option<i32> {
    if stack.has_metatable_flag(ARRAY_FLAG) {
        return Some(stack.table_length());
    }
    let (count, highest) = stack.array_shape()?;
    let ratio = settings[SPARSE_RATIO.index];
    let sparse = ratio > 0 && highest > count.saturating_mul(ratio) && highest > settings[SPARSE_SAFE.index];
    if sparse && settings[SPARSE_CONVERT.index] == OFF {
        raise_encode_error(stack, "table", "excessively sparse array");
    }
    (count > 0 && !sparse).then_some(highest)
}

/// Pushes the container's next value and writes the preceding comma and key. Returns false if there is no next value.
fn push_next_value<'call>(
    stack: &mut Stack<'call>,
    output: &mut Bytes<'call>,
    settings: &Settings,
    container: &mut Container,
) -> bool {
    if !container.array_length.map_or_else(|| stack.next_entry(), |length| container.written < length) {
        return false;
    }
    if container.written > 0 {
        output.push(stack, b',');
    }
    container.written = container.written.saturating_add(1);
    if container.array_length.is_some() {
        stack.push_element(container.written);
        return true;
    }
    match stack.get(-2) {
        Value::String(key) => write_string(stack, output, key),
        Value::Number(key) => {
            output.push(stack, b'"');
            write_number(stack, output, settings, key);
            output.push(stack, b'"');
        }
        _ => raise_encode_error(stack, stack.type_name(-2), "table key must be a number or string"),
    }
    output.push(stack, b':');
    true
}

fn write_number<'call>(stack: &Stack<'call>, output: &mut Bytes<'call>, settings: &Settings, value: f64) {
    if !value.is_finite() {
        match settings[ENCODE_INVALID_NUMBERS.index] {
            OFF => raise_encode_error(stack, "number", "must not be NaN or Inf"),
            ON if value.is_nan() => return output.extend(stack, b"nan"),
            ON => {}
            _ => return output.extend(stack, b"null"),
        }
    }
    number::write(stack, output, value, settings[PRECISION.index]);
}

#[inline(always)]
fn write_string<'call>(stack: &Stack<'call>, output: &mut Bytes<'call>, mut rest: &[u8]) {
    output.push(stack, b'"');
    while let Some(plain) = rest.iter().position(|&byte| ESCAPES[usize::from(byte)] != 0) {
        let byte = usize::from(rest[plain]);
        output.extend(stack, &rest[..plain]);
        output.extend(stack, &[b'\\', ESCAPES[byte]]);
        if ESCAPES[byte] == b'u' {
            output.extend(stack, &[0, 0, byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[digit]));
        }
        rest = &rest[plain + 1..];
    }
    output.extend(stack, rest);
    output.push(stack, b'"');
}

fn raise_encode_error(stack: &Stack, type_name: &str, reason: &str) -> ! {
    stack.fail(format_args!("Cannot serialise {type_name}: {reason}"))
}
