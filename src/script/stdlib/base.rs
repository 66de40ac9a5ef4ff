//! Replacements for Lua's global functions.

use super::optional_int;
use crate::script::context::{Kind, LOOP_ITERATION_COST, charge, checkpoint, current};
use crate::script::lua::*;
use crate::script::sandbox::{check_writable, is_proxy, resolve_proxy};
use crate::types::numbers::{as_integer, parse_i64};

/// Lua's default value for the garbage collector's pause and for its step multiplier.
const DEFAULT_GC_PARAMETER_PERCENT: f64 = 200.0;

pub(super) unsafe fn install(l: State) {
    // SAFETY: `set_functions` has made `next` a closure, so `lua_getupvalue` pushes Lua's original.
    unsafe {
        lua_pushvalue(l, LUA_GLOBALSINDEX);
        set_functions(
            l,
            &[
                (c"rawset", call_if_writable),
                (c"setmetatable", call_if_writable),
                (c"rawget", call_on_real_table),
                (c"next", call_on_real_table),
            ],
        );
        set_functions(
            l,
            &[(c"getmetatable", getmetatable), (c"pcall", pcall), (c"xpcall", xpcall), (c"unpack", unpack)],
        );
        set_functions(l, &[(c"load", load), (c"loadstring", loadstring), (c"collectgarbage", collectgarbage)]);
        set_functions(l, &[(c"tonumber", tonumber), (c"tostring", tostring)]);
        lua_getglobal_(l, c"next".as_ptr());
        lua_getupvalue(l, -1, 1);
        lua_pushcclosure(l, pairs, 2);
        lua_setglobal(l, c"pairs".as_ptr());
        lua_pop(l, 1);
    }
}

unsafe extern "C-unwind" fn call_if_writable(l: State) -> c_int {
    // SAFETY: `install` gave this closure Lua's `rawset` or `setmetatable` as its upvalue.
    unsafe {
        check_writable(l);
        call_replaced(l)
    }
}

unsafe extern "C-unwind" fn call_on_real_table(l: State) -> c_int {
    // SAFETY: the upvalue is Lua's `rawget` or `next`, which neither change nor return the table itself.
    unsafe {
        resolve_proxy(l);
        call_replaced(l)
    }
}

/// Replaces `pairs`. Its upvalues are the `next` that sees through read-only proxy tables, and Lua's original `next`.
unsafe extern "C-unwind" fn pairs(l: State) -> c_int {
    // SAFETY: `install` gave this closure both upvalues.
    unsafe {
        luaL_checktype(l, 1, LUA_TTABLE);
        lua_pushvalue(l, lua_upvalueindex(if is_proxy(l) { 1 } else { 2 }));
        lua_pushvalue(l, 1);
        lua_pushnil(l);
    }
    3
}

/// Replaces `getmetatable`, so that a read-only library table such as `string` appears to have no metatable.
unsafe extern "C-unwind" fn getmetatable(l: State) -> c_int {
    // SAFETY: the upvalue is Lua's `getmetatable`, which leaves its result on top.
    unsafe {
        call_replaced(l);
        if lua_type(l, -1) == LUA_TBOOLEAN && is_proxy(l) {
            lua_pushnil(l);
        }
    }
    1
}

/// Replaces `pcall`. As in Redis, a caught error table is returned as its message.
unsafe extern "C-unwind" fn pcall(l: State) -> c_int {
    // SAFETY: the function is checked to exist. A failed call leaves only the status and the error on the stack.
    unsafe {
        luaL_checkany(l, 1);
        lua_pushboolean(l, 1);
        lua_insert(l, 1);
        if lua_pcall(l, lua_gettop(l) - 2, LUA_MULTRET, 0) != LUA_OK {
            lua_pushboolean(l, 0);
            lua_replace(l, 1);
            if lua_istable(l, 2) != 0 && matches!(lua_getfield(l, 2, c"err".as_ptr()), LUA_TSTRING | LUA_TNUMBER) {
                lua_replace(l, 2);
            }
        }
        lua_gettop(l)
    }
}

/// Replaces `xpcall`. Lua's version pushes the status after the results without reserving space, which aborts builds
/// with C API checks.
unsafe extern "C-unwind" fn xpcall(l: State) -> c_int {
    // SAFETY: the handler is at index 2 and the status at 3, below the results.
    unsafe {
        luaL_checkany(l, 2);
        lua_settop(l, 2);
        lua_pushboolean(l, 1);
        lua_pushvalue(l, 1);
        if lua_pcall(l, 0, LUA_MULTRET, 2) != LUA_OK {
            lua_pushboolean(l, 0);
            lua_replace(l, 3);
        }
        lua_gettop(l) - 2
    }
}

/// Replaces `unpack`. Lua's version computes the count in 32 bits (CVE-2025-46817).
unsafe extern "C-unwind" fn unpack(l: State) -> c_int {
    // SAFETY: the argument is checked to be a table, and `lua_checkstack` reserves a Lua stack slot for each result.
    unsafe {
        luaL_checktype(l, 1, LUA_TTABLE);
        let (first, last) = (optional_int(l, 2, 1), optional_int(l, 3, lua_objlen(l, 1) as c_int));
        let count = (i64::from(last) - i64::from(first) + 1).clamp(0, c_int::MAX.into()) as c_int;
        charge(l, count as usize * LOOP_ITERATION_COST);
        if lua_checkstack(l, count) == 0 {
            raise(l, "too many results to unpack");
        }
        (first..=last).for_each(|index| lua_rawgeti_(l, 1, index));
        count
    }
}

unsafe extern "C-unwind" fn loadstring(l: State) -> c_int {
    // SAFETY: both strings are arguments. The default name is the source, which `check_bytes` has made a string.
    unsafe {
        let source = check_bytes(l, 1);
        load_text(l, source, CStr::from_ptr(luaL_optstring(l, 2, lua_tostring(l, 1))))
    }
}

/// Replaces `load`. It reads all pieces of the source before compiling, because a script must not be suspended inside
/// the parser.
unsafe extern "C-unwind" fn load(l: State) -> c_int {
    // SAFETY: the name is an argument or static. The buffer's Lua stack slot is below each piece of source, which is
    // copied before it is popped.
    unsafe {
        let name = CStr::from_ptr(luaL_optstring(l, 2, c"=(load)".as_ptr()));
        luaL_checktype(l, 1, LUA_TFUNCTION);
        let mut source = Buffer::new(l);
        while source.bytes().len() <= MAX_SOURCE_BYTES {
            lua_pushvalue(l, 1);
            if lua_pcall(l, 0, 1, 0) != LUA_OK {
                return return_load_error(l);
            }
            match to_bytes(l, -1) {
                None if lua_isnil(l, -1) == 0 => {
                    push_bytes(l, b"reader function must return a string");
                    return return_load_error(l);
                }
                None | Some([]) => break,
                Some(piece) => source.add(piece),
            }
            lua_pop(l, 1);
            charge(l, LOOP_ITERATION_COST);
        }
        load_text(l, source.bytes(), name)
    }
}

/// Compiles `source` inside a separate protected call. Without that call, some parser errors would invoke the handler
/// of an enclosing `xpcall`.
unsafe fn load_text(l: State, source: &[u8], name: &CStr) -> c_int {
    unsafe extern "C-unwind" fn compile_protected(l: State) -> c_int {
        // SAFETY: the only argument points to `input` below, which outlives the call.
        unsafe {
            let (source, name) = *lua_touserdata(l, 1).cast::<(&[u8], &CStr)>();
            let env = if current().settings.kind == Kind::Script { Slot::ScriptEnv } else { Slot::FunctionEnv };
            if compile(l, source, name, env) == LUA_OK { 1 } else { lua_error(l) }
        }
    }
    // SAFETY: the caller keeps `source` and `name` alive while `charge` suspends. The call leaves one value.
    unsafe {
        charge(l, source.len() * LOOP_ITERATION_COST);
        let mut input = (source, name);
        lua_pushcfunction(l, compile_protected);
        lua_pushlightuserdata(l, (&raw mut input).cast());
        if lua_pcall(l, 1, 1, 0) == LUA_OK { 1 } else { return_load_error(l) }
    }
}

unsafe fn return_load_error(l: State) -> c_int {
    // SAFETY: the message is on top.
    unsafe {
        lua_pushnil(l);
        lua_insert(l, -2);
    }
    2
}

/// Replaces `collectgarbage`. All scripts share the collector, so no script may stop or tune it.
unsafe extern "C-unwind" fn collectgarbage(l: State) -> c_int {
    // SAFETY: the option is never null, because it has a default. The upvalue is Lua's `collectgarbage`.
    unsafe {
        match CStr::from_ptr(luaL_optstring(l, 1, c"collect".as_ptr())).to_bytes() {
            b"stop" | b"restart" => lua_pushnumber(l, 0.0),
            b"setpause" | b"setstepmul" => lua_pushnumber(l, DEFAULT_GC_PARAMETER_PERCENT),
            _ => {
                checkpoint(l);
                return call_replaced(l);
            }
        }
    }
    1
}

/// Replaces `tonumber` with a fast path for integers, which avoids Lua's two `strtod` calls.
unsafe extern "C-unwind" fn tonumber(l: State) -> c_int {
    // SAFETY: `text` is an argument, and the upvalue is Lua's `tonumber`.
    unsafe {
        if lua_type(l, 1) == LUA_TSTRING {
            let text = check_bytes(l, 1);
            if let Some(integer) = parse_i64(text).filter(|_| lua_gettop(l) == 1) {
                lua_pushnumber(l, integer as f64);
                return 1;
            }
            charge(l, text.len());
        }
        call_replaced(l)
    }
}

/// Replaces `tostring` with a fast path for integers, which avoids `sprintf`.
unsafe extern "C-unwind" fn tostring(l: State) -> c_int {
    // SAFETY: the digits are in a buffer without a destructor, and the upvalue is Lua's `tostring`.
    unsafe {
        if lua_type(l, 1) == LUA_TNUMBER
            && let Some(integer) = plain_integer(lua_tonumber(l, 1))
        {
            push_bytes(l, itoa::Buffer::new().format(integer).as_bytes());
            return 1;
        }
        call_replaced(l)
    }
}

/// Returns the integer that Lua's format `%.14g` prints for `number`, if it prints one.
#[inline]
fn plain_integer(number: f64) -> Option<i64> {
    as_integer(number).filter(|whole| number.abs() < 1e14 && (*whole != 0 || number.is_sign_positive()))
}
