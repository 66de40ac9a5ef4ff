//! Replacements for the `string` functions that search or repeat.

use std::ops::Range;

use super::pattern::Matcher;
use super::{check_int, optional_int};
use crate::base::sys;
use crate::commands::c_string;
use crate::script::context::{LOOP_ITERATION_COST, charge};
use crate::script::lua::*;

pub(super) const FUNCTIONS: &[(&CStr, lua_CFunction)] = &[
    (c"find", find),
    (c"match", first_match),
    (c"gmatch", gmatch),
    (c"gfind", gmatch),
    (c"gsub", gsub),
    (c"rep", rep),
];

/// The index of the replacement argument of `gsub`.
const REPLACEMENT: c_int = 3;

/// Returns the text, the pattern and the start offset.
unsafe fn search_arguments<'a>(l: State) -> (&'a [u8], &'a [u8], usize) {
    // SAFETY: both strings are arguments, which the callers leave on the stack.
    let (text, pattern, position) = unsafe { (check_bytes(l, 1), check_bytes(l, 2), luaL_optinteger(l, 3, 1)) };
    let len = text.len() as lua_Integer;
    (text, pattern, if position < 0 { len + position } else { position - 1 }.clamp(0, len) as usize)
}

unsafe extern "C-unwind" fn find(l: State) -> c_int {
    // SAFETY: the text and the pattern stay at Lua stack indexes 1 and 2, and `push_captures` reserves its own stack
    // space.
    unsafe {
        let (text, pattern, from) = search_arguments(l);
        let mut matcher = Matcher::new(l, text, pattern);
        let found = if lua_toboolean(l, 4) != 0 || !c_string(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
            let start = sys::memmem(&text[from..], pattern).map(|offset| from + offset);
            charge(l, start.unwrap_or(text.len()) - from);
            start.map(|start| start..start + pattern.len())
        } else {
            let last = if matcher.take_anchor() { from } else { text.len() };
            matcher.search(from..last + 1)
        };
        let Some(found) = found else { return return_nil(l) };
        lua_pushnumber(l, (found.start + 1) as f64);
        lua_pushnumber(l, found.end as f64);
        2 + if matcher.capture_count() > 0 { matcher.push_captures(&found) } else { 0 }
    }
}

unsafe extern "C-unwind" fn first_match(l: State) -> c_int {
    // SAFETY: the text and the pattern stay at Lua stack indexes 1 and 2, and `push_captures` reserves its own stack
    // space.
    unsafe {
        let (text, pattern, from) = search_arguments(l);
        let mut matcher = Matcher::new(l, text, pattern);
        let last = if matcher.take_anchor() { from } else { text.len() };
        matcher.search(from..last + 1).map_or_else(|| return_nil(l), |found| matcher.push_captures(&found))
    }
}

unsafe fn return_nil(l: State) -> c_int {
    // SAFETY: the push needs one free Lua stack slot, which the contract in `script/mod.rs` provides.
    unsafe { lua_pushnil(l) };
    1
}

unsafe extern "C-unwind" fn gmatch(l: State) -> c_int {
    // SAFETY: the stack holds exactly the three upvalues when the closure is created.
    unsafe {
        check_bytes(l, 1);
        check_bytes(l, 2);
        lua_settop(l, 2);
        lua_pushnumber(l, 0.0);
        lua_pushcclosure(l, next_match, 3);
    }
    1
}

/// Implements the iterator of `gmatch`. Its upvalues are the text, the pattern and the next offset.
unsafe extern "C-unwind" fn next_match(l: State) -> c_int {
    // SAFETY: the upvalues keep the text and the pattern alive, and only the offset is replaced.
    unsafe {
        let text = check_bytes(l, lua_upvalueindex(1));
        let mut matcher = Matcher::new(l, text, check_bytes(l, lua_upvalueindex(2)));
        let Some(found) = matcher.search(lua_tonumber(l, lua_upvalueindex(3)) as usize..text.len() + 1) else {
            return 0;
        };
        lua_pushnumber(l, found.end.max(found.start + 1) as f64);
        lua_replace(l, lua_upvalueindex(3));
        matcher.push_captures(&found)
    }
}

unsafe extern "C-unwind" fn gsub(l: State) -> c_int {
    // SAFETY: the text, the pattern and the replacement are arguments, so they stay on the Lua stack. The buffer's
    // stack slot is below the value that `call_or_index_replacement` pushes, which is copied before it is popped.
    unsafe {
        let text = check_bytes(l, 1);
        let mut matcher = Matcher::new(l, text, check_bytes(l, 2));
        let max_replacements = optional_int(l, 4, c_int::MAX);
        let usable = matches!(lua_type(l, REPLACEMENT), LUA_TNUMBER | LUA_TSTRING | LUA_TFUNCTION | LUA_TTABLE);
        luaL_argcheck(l, usable.into(), REPLACEMENT, c"string/function/table expected".as_ptr());
        let last = if matcher.take_anchor() { 0 } else { text.len() };
        let mut result = Buffer::new(l);
        let (mut copied, mut from, mut count) = (0, 0, 0);
        while count < max_replacements
            && let Some(found) = matcher.search(from..last + 1)
        {
            result.add(&text[copied..found.start]);
            match to_bytes(l, REPLACEMENT) {
                Some(template) => expand(l, &mut result, template, &matcher, text, &found),
                None => {
                    result.add(call_or_index_replacement(l, &matcher, &found).unwrap_or(&text[found.clone()]));
                    lua_pop(l, 1);
                }
            }
            (copied, from, count) = (found.end, found.end.max(found.start + 1), count + 1);
        }
        result.add(&text[copied..]);
        push_bytes(l, result.bytes());
        lua_pushnumber(l, count.into());
    }
    2
}

/// Appends `template` with the captures in place of `%0` to `%9`.
unsafe fn expand(
    l: State,
    result: &mut Buffer,
    template: &[u8],
    matcher: &Matcher<'_>,
    text: &[u8],
    found: &Range<usize>,
) {
    let mut bytes = template.iter().copied();
    // SAFETY: each capture is copied before it is popped, and `template` and `text` are arguments of `gsub`.
    unsafe {
        while let Some(byte) = bytes.next() {
            charge(l, LOOP_ITERATION_COST);
            match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
                Some(b'0') => result.add(&text[found.clone()]),
                Some(digit @ b'1'..=b'9') => {
                    matcher.push_capture(usize::from(digit - b'1'), found);
                    result.add(check_bytes(l, -1));
                    lua_pop(l, 1);
                }
                escaped => result.add(&[escaped.unwrap_or(byte)]),
            }
        }
    }
}

/// Pushes the result of the replacement function or table for a match. Returns its text, or `None` to keep the match.
unsafe fn call_or_index_replacement<'a>(l: State, matcher: &Matcher<'_>, found: &Range<usize>) -> Option<&'a [u8]> {
    // SAFETY: `gsub` checked that the replacement is a table or a function. Both branches leave one value on top.
    unsafe {
        if lua_istable(l, REPLACEMENT) != 0 {
            matcher.push_capture(0, found);
            lua_gettable_(l, REPLACEMENT);
        } else {
            lua_pushvalue(l, REPLACEMENT);
            lua_call(l, matcher.push_captures(found), 1);
        }
        if lua_toboolean(l, -1) != 0 && lua_isstring(l, -1) == 0 {
            luaL_error(l, c"invalid replacement value (a %s)".as_ptr(), luaL_typename(l, -1));
        }
        to_bytes(l, -1)
    }
}

/// Replaces `string.rep`. It allocates all memory at once, and returns immediately for an empty string.
unsafe extern "C-unwind" fn rep(l: State) -> c_int {
    // SAFETY: the text is an argument, and the buffer's Lua stack slot stays until the result is pushed.
    unsafe {
        let text = check_bytes(l, 1);
        let total = text.len().saturating_mul(check_int(l, 2).max(0) as usize);
        let mut result = Buffer::new(l);
        result.reserve(total);
        result.add(&text[..text.len().min(total)]);
        while let missing @ 1.. = total - result.bytes().len() {
            result.repeat(missing);
        }
        push_bytes(l, result.bytes());
    }
    1
}
