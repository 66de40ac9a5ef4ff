//! `bit`: the operations of LuaBitOp 1.0.2 on signed 32-bit integers.

use std::ffi::c_int;

use mlua_sys::lua_State;

use super::stack::{Settings, Stack, functions};

/// Pushes the library's table.
///
/// # Safety
/// Must be called by Lua, or by a C function that a Lua error may unwind.
pub(crate) unsafe extern "C-unwind" fn open(state: *mut lua_State) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe { Stack::enter(state, library) }
}

fn library(stack: &mut Stack) -> c_int {
    let functions: &[(_, mlua_sys::lua_CFunction)] = functions! {
        "tobit" => |stack| result(stack, operand(stack, 1)),
        "bnot" => |stack| result(stack, !operand(stack, 1)),
        "band" => |stack| fold(stack, |a, b| a & b),
        "bor" => |stack| fold(stack, |a, b| a | b),
        "bxor" => |stack| fold(stack, |a, b| a ^ b),
        "lshift" => |stack| shift(stack, i32::wrapping_shl),
        "rshift" => |stack| shift(stack, |bits, count| (bits as u32).wrapping_shr(count) as i32),
        "arshift" => |stack| shift(stack, i32::wrapping_shr),
        "rol" => |stack| shift(stack, i32::rotate_left),
        "ror" => |stack| shift(stack, i32::rotate_right),
        "bswap" => |stack| result(stack, operand(stack, 1).swap_bytes()),
        "tohex" => to_hex,
    };
    stack.push_library(functions, &[], Settings::default());
    1
}

/// Converts an argument to a 32-bit integer. Adding 2^52 + 2^51 rounds the number to an integer and leaves that
/// integer, modulo 2^32, in the low bits of the mantissa.
fn operand(stack: &Stack, index: c_int) -> i32 {
    (stack.number_argument(index) + (3u64 << 51) as f64).to_bits() as i32
}

fn result(stack: &mut Stack, bits: i32) -> c_int {
    stack.push_number(bits.into());
    1
}

fn fold(stack: &mut Stack, operation: impl Fn(i32, i32) -> i32) -> c_int {
    // Read the other arguments last to first, because the order decides which of several bad arguments is reported.
    let others = (2..=stack.top()).rev().map(|index| operand(stack, index));
    result(stack, others.fold(operand(stack, 1), operation))
}

fn shift(stack: &mut Stack, operation: impl Fn(i32, u32) -> i32) -> c_int {
    result(stack, operation(operand(stack, 1), operand(stack, 2) as u32))
}

fn to_hex(stack: &mut Stack) -> c_int {
    let bits = operand(stack, 1);
    let width = if stack.top() < 2 { 8 } else { operand(stack, 2) };
    let alphabet = if width < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    let digits: [u8; 8] = std::array::from_fn(|digit| alphabet[(bits >> (28 - 4 * digit)) as usize & 15]);
    stack.push_string(&digits[8 - width.unsigned_abs().min(8) as usize..]);
    1
}
