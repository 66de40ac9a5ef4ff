//! Replacements for the `table` functions, which yield during long loops. A sparse table with thirty elements can have
//! a length of 2^30, so the memory limit does not bound these loops.

use super::{check_int, optional_int};
use crate::script::context::{LOOP_ITERATION_COST, charge};
use crate::script::lua::*;
use crate::script::sandbox::{check_writable, resolve_proxy};

pub(super) const FUNCTIONS: &[(&CStr, lua_CFunction)] = &[
    (c"insert", insert),
    (c"remove", remove),
    (c"concat", concat),
    (c"sort", sort),
    (c"foreach", foreach),
    (c"foreachi", foreach),
    (c"maxn", maxn),
];

/// The longest array that can be sorted. Lua's sort adds two indexes in 32 bits, which would overflow beyond this.
const MAX_SORT_LEN: c_int = c_int::MAX / 2;

/// Returns the length of the first argument.
unsafe fn length(l: State) -> c_int {
    // SAFETY: raises an error unless the argument is a table, which the contract in `script/mod.rs` allows.
    unsafe {
        luaL_checktype(l, 1, LUA_TTABLE);
        lua_objlen(l, 1) as c_int
    }
}

unsafe fn move_element(l: State, from: c_int, to: c_int) {
    // SAFETY: the callers have checked that the first argument is a table.
    unsafe {
        lua_rawgeti_(l, 1, from);
        lua_rawseti_(l, 1, to);
        charge(l, LOOP_ITERATION_COST);
    }
}

unsafe extern "C-unwind" fn insert(l: State) -> c_int {
    // SAFETY: `check_writable` ensures a table, and the new value is the last argument.
    unsafe {
        check_writable(l);
        let end = (lua_objlen(l, 1) as c_int).wrapping_add(1);
        let place = match lua_gettop(l) {
            2 => end,
            3 => check_int(l, 2),
            _ => raise(l, "wrong number of arguments to 'insert'"),
        };
        (place..end).rev().for_each(|index| move_element(l, index, index + 1));
        lua_rawseti_(l, 1, place);
    }
    0
}

unsafe extern "C-unwind" fn remove(l: State) -> c_int {
    // SAFETY: `length` ensures a table. A read-only proxy table is empty, so for a proxy this function returns before
    // any write.
    unsafe {
        let last = length(l);
        let place = optional_int(l, 2, last);
        if !(1..=last).contains(&place) {
            return 0;
        }
        lua_rawgeti_(l, 1, place);
        (place..last).for_each(|index| move_element(l, index + 1, index));
        lua_pushnil(l);
        lua_rawseti_(l, 1, last);
    }
    1
}

unsafe extern "C-unwind" fn concat(l: State) -> c_int {
    // SAFETY: `length` ensures a table. The buffer's Lua stack slot is below each element, which is copied before it is
    // popped. The format matches its two arguments.
    unsafe {
        let separator = if lua_isnoneornil(l, 2) != 0 { b"" } else { check_bytes(l, 2) };
        let len = length(l);
        let (first, last) = (optional_int(l, 3, 1), optional_int(l, 4, len));
        let mut text = Buffer::new(l);
        for index in first..=last {
            lua_rawgeti_(l, 1, index);
            let Some(element) = to_bytes(l, -1) else {
                let format = c"invalid value (%s) at index %d in table for 'concat'";
                return luaL_error(l, format.as_ptr(), luaL_typename(l, -1), index);
            };
            text.add(element);
            if index < last {
                text.add(separator);
            }
            charge(l, LOOP_ITERATION_COST + element.len());
            lua_pop(l, 1);
        }
        push_bytes(l, text.bytes());
    }
    1
}

unsafe extern "C-unwind" fn maxn(l: State) -> c_int {
    // SAFETY: the argument is checked to be a table, and each value is popped to leave the key for `lua_next`.
    unsafe {
        luaL_checktype(l, 1, LUA_TTABLE);
        let mut max_index = 0f64;
        lua_pushnil(l);
        while lua_next(l, 1) != 0 {
            lua_pop(l, 1);
            if lua_type(l, -1) == LUA_TNUMBER {
                max_index = max_index.max(lua_tonumber(l, -1));
            }
            charge(l, LOOP_ITERATION_COST);
        }
        lua_pushnumber(l, max_index);
    }
    1
}

unsafe extern "C-unwind" fn sort(l: State) -> c_int {
    // SAFETY: the upvalue is Lua's `sort`, and the length check keeps its indexes from overflowing.
    unsafe {
        luaL_argcheck(l, (length(l) <= MAX_SORT_LEN).into(), 1, c"array too big".as_ptr());
        if lua_isnoneornil(l, 2) != 0 {
            lua_settop(l, 1);
            lua_pushcfunction(l, less_than);
        } else {
            meter_callback(l);
        }
        call_replaced(l)
    }
}

unsafe extern "C-unwind" fn less_than(l: State) -> c_int {
    // SAFETY: Lua's `sort` calls this during a script run, with two arguments.
    unsafe {
        charge(l, LOOP_ITERATION_COST + if lua_type(l, 1) == LUA_TSTRING { lua_objlen(l, 1) } else { 0 });
        lua_pushboolean(l, lua_lessthan(l, 1, 2));
    }
    1
}

unsafe extern "C-unwind" fn foreach(l: State) -> c_int {
    // SAFETY: the upvalue is Lua's `foreach` or `foreachi`, which neither change nor hand out the table itself.
    unsafe {
        resolve_proxy(l);
        meter_callback(l);
        call_replaced(l)
    }
}

/// If the second argument is a C function, wraps it so that each call counts against the script's work budget. A C
/// function executes no Lua instructions, so the instruction hook would not interrupt a loop that calls it.
unsafe fn meter_callback(l: State) {
    unsafe extern "C-unwind" fn call_with_charge(l: State) -> c_int {
        // SAFETY: the upvalue is the callback, and it is moved below the arguments before the call.
        unsafe {
            charge(l, LOOP_ITERATION_COST);
            lua_pushvalue(l, lua_upvalueindex(1));
            lua_insert(l, 1);
            lua_call(l, lua_gettop(l) - 1, 1);
        }
        1
    }
    // SAFETY: the callback is on top when the closure takes it as its upvalue.
    unsafe {
        if lua_iscfunction(l, 2) != 0 {
            lua_settop(l, 2);
            lua_pushcclosure(l, call_with_charge, 1);
        }
    }
}
