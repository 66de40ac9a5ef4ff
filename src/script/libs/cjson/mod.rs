//! The `cjson` library, compatible with Lua CJSON 2.1.0. This file holds the settings, which are separate for each
//! `cjson.new()`.

mod decode;
mod encode;
mod layout;
mod number;

use std::ffi::{CStr, c_int};

use mlua_sys::lua_State;

use super::stack::{Quoted, Settings, Stack, Value, functions};

/// One of the integers in [`Settings`].
#[derive(Clone, Copy)]
struct Setting {
    index: usize,
    values: Values,
}

#[derive(Clone, Copy)]
enum Values {
    Range(i32, i32),
    /// Named values. The first two can also be given as `false` and `true`.
    Names(&'static [&'static str]),
}

const ON_OFF_VALUES: Values = Values::Names(&["off", "on"]);
const OFF: i32 = 0;
const ON: i32 = 1;

const SPARSE_CONVERT: Setting = Setting { index: 0, values: ON_OFF_VALUES };
const SPARSE_RATIO: Setting = Setting { index: 1, values: Values::Range(0, i32::MAX) };
const SPARSE_SAFE: Setting = Setting { index: 2, values: Values::Range(0, i32::MAX) };
const ENCODE_MAX_DEPTH: Setting = Setting { index: 3, values: Values::Range(1, i32::MAX) };
const DECODE_MAX_DEPTH: Setting = Setting { index: 4, values: Values::Range(1, i32::MAX) };
const PRECISION: Setting = Setting { index: 5, values: Values::Range(1, 14) };
/// The `encode_keep_buffer` setting. It has no effect, because calls share no buffer.
const KEEP_BUFFER: Setting = Setting { index: 6, values: ON_OFF_VALUES };
const ENCODE_INVALID_NUMBERS: Setting = Setting { index: 7, values: Values::Names(&["off", "on", "null"]) };
const DECODE_INVALID_NUMBERS: Setting = Setting { index: 8, values: ON_OFF_VALUES };
/// Decoded arrays get a metatable with [`ARRAY_FLAG`], as in Redis 8.
const MARK_DECODED_ARRAYS: Setting = Setting { index: 9, values: ON_OFF_VALUES };
const DEFAULTS: Settings = [OFF, 2, 10, 1000, 1000, 14, ON, OFF, ON, OFF];

/// A table whose metatable has this field is encoded as an array, even if it is empty.
const ARRAY_FLAG: &CStr = c"__is_cjson_array";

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
            "encode" => encode::encode,
            "decode" => decode::decode,
            "encode_sparse_array" => |stack| configure(stack, &[SPARSE_CONVERT, SPARSE_RATIO, SPARSE_SAFE]),
            "encode_max_depth" => |stack| configure(stack, &[ENCODE_MAX_DEPTH]),
            "decode_max_depth" => |stack| configure(stack, &[DECODE_MAX_DEPTH]),
            "encode_number_precision" => |stack| configure(stack, &[PRECISION]),
            "encode_keep_buffer" => |stack| configure(stack, &[KEEP_BUFFER]),
            "encode_invalid_numbers" => |stack| configure(stack, &[ENCODE_INVALID_NUMBERS]),
            "decode_invalid_numbers" => |stack| configure(stack, &[DECODE_INVALID_NUMBERS]),
            "decode_array_with_array_mt" => |stack| configure(stack, &[MARK_DECODED_ARRAYS]),
            "new" => library,
        },
        &[("_NAME", "cjson"), ("_VERSION", "2.1.0")],
        DEFAULTS,
    );
    stack.push_string(b"null");
    stack.push_null();
    stack.set_entry(-3);
    1
}

/// Changes each setting whose argument is not nil, and returns them all.
fn configure(stack: &mut Stack, settings: &[Setting]) -> c_int {
    let count = settings.len() as c_int;
    if stack.top() > count {
        stack.bad_argument(count + 1, "found too many arguments");
    }
    for (argument, setting) in (1..).zip(settings) {
        if let Some(value) = parse_setting(stack, argument, setting.values) {
            let mut all = stack.settings().get();
            all[setting.index] = value;
            stack.settings().set(all);
        }
    }
    for setting in settings {
        match (setting.values, stack.settings().get()[setting.index]) {
            (Values::Range(..), value) => stack.push_number(value.into()),
            (Values::Names(_), value @ (OFF | ON)) => stack.push_boolean(value == ON),
            (Values::Names(names), value) => stack.push_string(names[value as usize].as_bytes()),
        }
    }
    count
}

fn parse_setting(stack: &Stack, argument: c_int, values: Values) -> Option<i32> {
    match (values, stack.get(argument)) {
        (_, Value::Nil) => None,
        (Values::Range(min, max), _) => match stack.integer_argument(argument) as i32 {
            value if (min..=max).contains(&value) => Some(value),
            // Redis's error always names argument 1, whichever argument is invalid.
            _ => stack.bad_argument(1, format_args!("expected integer between {min} and {max}")),
        },
        (Values::Names(_), Value::Boolean(value)) => Some(value.into()),
        (Values::Names(names), _) => {
            let given = stack.string_argument(argument).split(|&byte| byte == 0).next().unwrap_or_default();
            match names.iter().position(|name| name.as_bytes() == given) {
                Some(value) => Some(value as i32),
                None => stack.bad_argument(argument, format_args!("invalid option '{}'", Quoted(given))),
            }
        }
    }
}

fn expect_one_argument(stack: &Stack) {
    if stack.top() != 1 {
        stack.bad_argument(1, "expected 1 argument");
    }
}
