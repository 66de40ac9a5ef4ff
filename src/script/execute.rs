//! The script's side of a run (one execution of a script or function), from its arguments to its reply or error. This
//! code executes on the run's own native stack.

use std::ops::Range;

use super::context::{Context, Failure, Kind, Suspension, current, schedule_checkpoint};
use super::convert;
use super::lua::*;
use crate::commands::c_string;
use crate::resp::Args;

/// The Lua stack indexes of the error handler and the entry function, which stay on a run's Lua thread between runs.
const ERROR_HANDLER_INDEX: c_int = 1;
const ENTRY_FUNCTION_INDEX: c_int = 2;
/// The index of the first key, after the command name, the script and the key count.
const FIRST_KEY: usize = 3;

/// The arguments of a run. They are read only before the first suspension.
pub(super) struct Input<'a> {
    pub args: Args<'a>,
    pub keys: usize,
}

/// Creates a reusable Lua thread for script runs, and stores it at index `anchor` of Lua's registry.
pub(super) unsafe fn new_thread(l: State, anchor: c_int) -> State {
    // SAFETY: both Lua threads share one state. The new thread stays on the stack until it is stored in the registry,
    // so it cannot be collected.
    unsafe {
        let thread = lua_newthread(l);
        lua_pushcfunction(l, record_failure);
        lua_pushcfunction(l, body);
        lua_xmove(l, thread, 2);
        lua_rawseti_(l, LUA_REGISTRYINDEX, anchor);
        thread
    }
}

/// Executes a whole run and returns Lua's status. `input` points to an [`Input`]. Raises no Lua error.
#[inline]
pub(super) unsafe fn run(context: &Context, input: *const ()) -> c_int {
    let l = context.thread;
    // SAFETY: `new_thread` left `ERROR_HANDLER_INDEX` and `ENTRY_FUNCTION_INDEX` on the idle thread. Nothing allocates
    // before the protected call.
    unsafe {
        schedule_checkpoint(l, &context.vm.heap);
        lua_pushvalue(l, ENTRY_FUNCTION_INDEX);
        lua_pushlightuserdata(l, input.cast_mut().cast());
        lua_pcall(l, 1, 0, ERROR_HANDLER_INDEX)
    }
}

unsafe extern "C-unwind" fn body(l: State) -> c_int {
    // SAFETY: only `run` calls this, so a script run is executing.
    let context = unsafe { current() };
    let kind = context.settings.kind;
    // SAFETY: the argument is the `Input` given to `run`, which is valid until the first suspension.
    let &Input { args, keys } = unsafe { &*lua_touserdata(l, 1).cast::<Input<'_>>() };
    // SAFETY: `args` is not used after the suspension. At `lua_call`, the function is on the stack below its arguments:
    // the key and argument lists for FCALL, and none otherwise.
    unsafe {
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
        // Setup is complete, so return to `Run::start`. The shard's first `Run::resume` continues from this point.
        context.suspend(l, Suspension::Tick);
        lua_call(l, if kind == Kind::Function { 2 } else { 0 }, 1);
        if kind != Kind::Library {
            convert::write_result(l, context);
        }
    }
    0
}

unsafe fn push_list(l: State, args: &Args<'_>, range: Range<usize>) {
    // SAFETY: each string is popped into the new table, which is just below it.
    unsafe {
        lua_createtable(l, range.len() as c_int, 0);
        for (arg, index) in range.zip(1..) {
            push_bytes(l, args.get(arg));
            lua_rawseti_(l, -2, index);
        }
    }
}

/// Handles an uncaught error. Runs no script code.
unsafe extern "C-unwind" fn record_failure(l: State) -> c_int {
    // SAFETY: Lua passes the error as the only argument.
    let is_table = unsafe { lua_type(l, 1) } == LUA_TTABLE;
    // SAFETY: the argument is a table.
    let from_call = is_table && unsafe { convert::is_counted_in_error_stats(l, 1) };
    // SAFETY: the text is on top while it is copied, and the copy is made after the last call that can raise.
    let message = unsafe {
        if is_table {
            Slot::Err.push(l);
            lua_rawget_(l, 1);
            c_string(to_bytes(l, -1).unwrap_or(b"ERR unknown error")).to_vec()
        } else {
            luaL_tolstring(l, 1, std::ptr::null_mut());
            [b"ERR ", c_string(to_bytes(l, -1).unwrap_or_default())].concat()
        }
    };
    // SAFETY: the handler executes inside the run, and `position` raises nothing, so `message` is not leaked.
    unsafe { current().failure.set(Some(Failure { message, position: position(l, 1), from_call })) };
    0
}

/// Returns `source:line` of the innermost Lua frame at or above `level`. Raises no Lua error, and `l` may be suspended.
pub(super) unsafe fn position(l: State, level: c_int) -> Option<Vec<u8>> {
    // SAFETY: `lua_Debug` consists of integers and pointers. The options `S` and `l` neither push nor allocate, and
    // `source` is a C string that lives as long as the frame's function.
    let frame = |level| unsafe {
        let mut frame: lua_Debug = std::mem::zeroed();
        let exists = lua_getstack(l, level, &mut frame) != 0 && lua_getinfo(l, c"Sl".as_ptr(), &mut frame) != 0;
        exists.then(|| (CStr::from_ptr(frame.source), frame.currentline))
    };
    let (source, line) = (level..).map_while(frame).find(|(source, _)| *source != c"=[C]")?;
    Some([source.to_bytes(), b":", itoa::Buffer::new().format(line).as_bytes()].concat())
}
