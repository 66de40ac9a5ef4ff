//! The script's side of a run, from its arguments to its reply or error. Executes on the run's own native stack.

use std::ops::Range;

use super::context::{Context, Failure, Kind, Suspension, current, schedule_checkpoint};
use super::convert;
use super::lua::*;
use crate::commands::c_string;
use crate::resp::Args;

/// The Lua stack indexes of the two functions that stay on a run's thread.
const HANDLER: c_int = 1;
const BODY: c_int = 2;
/// The index of the first key, after the command name, the script and the key count.
const FIRST_KEY: usize = 3;

/// The arguments of a run. They are read only before the first suspension.
pub struct Input<'a> {
    pub args: Args<'a>,
    pub keys: usize,
}

/// Creates a Lua thread for runs, and stores it at the registry index `anchor`.
pub unsafe fn new_thread(l: State, anchor: c_int) -> State {
    let thread = lua_newthread(l);
    lua_pushcfunction(l, record_failure);
    lua_pushcfunction(l, body);
    lua_xmove(l, thread, 2);
    lua_rawseti_(l, LUA_REGISTRYINDEX, anchor);
    thread
}

/// Executes a whole run and returns Lua's status. `input` points to an [`Input`]. Raises no Lua error.
#[inline]
pub unsafe fn run(context: &Context, input: *const ()) -> c_int {
    let l = context.thread;
    schedule_checkpoint(l, &context.vm.heap);
    lua_pushvalue(l, BODY);
    lua_pushlightuserdata(l, input.cast_mut().cast());
    lua_pcall(l, 1, 0, HANDLER)
}

unsafe extern "C-unwind" fn body(l: State) -> c_int {
    let context = current();
    let kind = context.settings.kind;
    let Input { args, keys } = *lua_touserdata(l, 1).cast::<Input<'_>>();
    lua_rawgeti_(l, LUA_REGISTRYINDEX, context.settings.function);
    let ranges = [FIRST_KEY..FIRST_KEY + keys, FIRST_KEY + keys..args.len()];
    match kind {
        Kind::Script => {
            for (range, place) in ranges.into_iter().zip(&context.arguments) {
                push_list(l, &args, range);
                lua_rawseti_(l, LUA_REGISTRYINDEX, place.index);
            }
            context.vm.arguments_owner.take();
        }
        Kind::Function => ranges.into_iter().for_each(|range| push_list(l, &args, range)),
        Kind::Library => {}
    }
    // Setup ends here. The host's first `resume` continues from this point.
    context.suspend(l, Suspension::Tick);
    lua_call(l, if kind == Kind::Function { 2 } else { 0 }, 1);
    if kind != Kind::Library {
        convert::write_result(l, context);
    }
    0
}

unsafe fn push_list(l: State, args: &Args<'_>, range: Range<usize>) {
    lua_createtable(l, range.len() as c_int, 0);
    for (arg, index) in range.zip(1..) {
        push_bytes(l, args.get(arg));
        lua_rawseti_(l, -2, index);
    }
}

/// Handles an uncaught error. Runs no script code.
unsafe extern "C-unwind" fn record_failure(l: State) -> c_int {
    let is_table = lua_type(l, 1) == LUA_TTABLE;
    let from_call = is_table && convert::is_counted(l, 1);
    let message = if is_table {
        Slot::Err.push(l);
        lua_rawget_(l, 1);
        c_string(to_bytes(l, -1).unwrap_or(b"ERR unknown error")).to_vec()
    } else {
        luaL_tolstring(l, 1, std::ptr::null_mut());
        [b"ERR ", c_string(to_bytes(l, -1).unwrap_or_default())].concat()
    };
    current().failure.set(Some(Failure { message, position: position(l, 1), from_call }));
    0
}

/// Returns `source:line` of the innermost Lua frame at or above `level`. Raises no Lua error, and `l` may be suspended.
pub unsafe fn position(l: State, level: c_int) -> Option<Vec<u8>> {
    let frame = |level| {
        let mut frame: lua_Debug = std::mem::zeroed();
        (lua_getstack(l, level, &mut frame) != 0 && lua_getinfo(l, c"Sl".as_ptr(), &mut frame) != 0).then_some(frame)
    };
    let frame = (level..).map_while(frame).find(|frame| CStr::from_ptr(frame.source) != c"=[C]")?;
    Some(
        [CStr::from_ptr(frame.source).to_bytes(), b":", itoa::Buffer::new().format(frame.currentline).as_bytes()]
            .concat(),
    )
}
