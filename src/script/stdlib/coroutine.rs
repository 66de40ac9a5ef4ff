//! Replacements for Lua's `coroutine` functions. They are needed because the allocator must know which coroutine is
//! running, and because the Lua thread that runs a script must look like the main thread.

use crate::script::context::{LOOP_ITERATION_COST, charge, current};
use crate::script::lua::*;

pub(super) const FUNCTIONS: &[(&CStr, lua_CFunction)] = &[(c"resume", resume), (c"wrap", wrap), (c"running", running)];

/// The work that each coroutine resume is charged for. Lua counts instructions per coroutine, so a script with many
/// short coroutines would otherwise never trigger the instruction hook.
const RESUME_COST: usize = 256 * LOOP_ITERATION_COST;

unsafe extern "C-unwind" {
    /// Copies the depth of nested C calls to another thread.
    fn lua_setlevel(from: State, to: State);
}

unsafe extern "C-unwind" fn running(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run. One value is pushed.
    unsafe {
        if l == current().thread {
            lua_pushnil(l);
        } else {
            lua_pushthread(l);
        }
    }
    1
}

unsafe extern "C-unwind" fn resume(l: State) -> c_int {
    // SAFETY: `thread` is checked, and stays at Lua stack index 1 during `resume_and_move_results`. That function
    // leaves a stack slot free for the status.
    unsafe {
        let thread = lua_tothread(l, 1);
        luaL_argcheck(l, (!thread.is_null()).into(), 1, c"coroutine expected".as_ptr());
        let succeeded = resume_and_move_results(l, thread, lua_gettop(l) - 1);
        lua_pushboolean(l, succeeded.into());
        lua_replace(l, 1);
        lua_gettop(l)
    }
}

unsafe extern "C-unwind" fn wrap(l: State) -> c_int {
    // SAFETY: Lua's `wrap` returns a closure whose upvalue is the new thread.
    unsafe {
        call_replaced(l);
        lua_getupvalue(l, -1, 1);
        lua_pushcclosure(l, resume_wrapped, 1);
    }
    1
}

unsafe extern "C-unwind" fn resume_wrapped(l: State) -> c_int {
    // SAFETY: the upvalue is a thread, and `resume_and_move_results` leaves the error on top if it fails.
    unsafe {
        if resume_and_move_results(l, lua_tothread(l, lua_upvalueindex(1)), lua_gettop(l)) {
            return lua_gettop(l);
        }
        if lua_isstring(l, -1) != 0 {
            luaL_where(l, 1);
            lua_insert(l, -2);
            lua_concat(l, 2);
        }
        lua_error(l)
    }
}

/// Resumes `thread` and replaces the arguments with its results or its error. Returns whether it succeeded.
unsafe fn resume_and_move_results(l: State, thread: State, arguments: c_int) -> bool {
    // SAFETY: the caller keeps `thread` alive. It is resumed only if it is suspended or new, and the receiving stack is
    // checked before each move. A zeroed `lua_Debug` is valid.
    unsafe {
        charge(l, RESUME_COST);
        let obstacle = match lua_status(thread) {
            _ if thread == l => Some(c"running"),
            LUA_YIELD => None,
            LUA_OK if lua_getstack(thread, 0, &mut std::mem::zeroed()) != 0 => Some(c"normal"),
            LUA_OK if lua_gettop(thread) > 0 => None,
            _ => Some(c"dead"),
        };
        if let Some(status) = obstacle {
            lua_pop(l, arguments);
            lua_pushfstring(l, c"cannot resume %s coroutine".as_ptr(), status.as_ptr());
            return false;
        }
        if lua_checkstack(thread, arguments) == 0 {
            raise(l, "too many arguments to resume");
        }
        lua_xmove(l, thread, arguments);
        lua_setlevel(l, thread);
        let running = &current().vm.heap.running;
        running.set(thread);
        let succeeded = matches!(lua_resume_(thread, arguments), LUA_OK | LUA_YIELD);
        running.set(l);
        let results = if succeeded { lua_gettop(thread) } else { 1 };
        if lua_checkstack(l, results + 1) == 0 {
            lua_pop(thread, results);
            raise(l, "too many results to resume");
        }
        lua_xmove(thread, l, results);
        succeeded
    }
}
