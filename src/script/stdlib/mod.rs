//! Replacements for functions of Lua's standard library: those that would bypass read-only tables, run for long without
//! yielding to the shard, overflow, or share state between script runs. Results and error texts are those of Lua 5.1.

mod base;
mod coroutine;
mod pattern;
mod string;
mod table;

use super::context::current;
use super::lua::*;
use crate::base::sys;

/// Replaces the functions in the globals, before these become read-only.
pub(super) unsafe fn install(l: State) {
    // SAFETY: all five libraries are tables in the globals by the time that they are fetched.
    unsafe {
        base::install(l);
        lua_newtable(l);
        lua_setglobal(l, c"os".as_ptr());
        let libraries = [
            (c"coroutine", coroutine::FUNCTIONS),
            (c"string", string::FUNCTIONS),
            (c"table", table::FUNCTIONS),
            (c"math", &[(c"random", random), (c"randomseed", randomseed)]),
            (c"os", &[(c"clock", clock)]),
        ];
        for (name, functions) in libraries {
            lua_getglobal_(l, name.as_ptr());
            set_functions(l, functions);
            lua_pop(l, 1);
        }
    }
}

/// Returns an argument truncated to 32 bits, as Lua's standard library reads it.
unsafe fn check_int(l: State, index: c_int) -> c_int {
    // SAFETY: raises an error for a bad argument, which the contract in `script/mod.rs` allows.
    unsafe { luaL_checkinteger(l, index) as c_int }
}

unsafe fn optional_int(l: State, index: c_int, default: c_int) -> c_int {
    // SAFETY: raises an error for a bad argument, which the contract in `script/mod.rs` allows.
    unsafe { luaL_optinteger(l, index, default.into()) as c_int }
}

/// Replaces `math.random` with POSIX's `lrand48`, so that a seed gives the same sequence as in Redis.
unsafe extern "C-unwind" fn random(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run.
    let state = &unsafe { current() }.settings.random;
    state.set(state.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1));
    let fraction = f64::from((state.get() >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let between = |low: c_int, high: c_int| {
        // SAFETY: this frame has no destructors that a Lua error would skip.
        unsafe { luaL_argcheck(l, (low <= high).into(), lua_gettop(l), c"interval is empty".as_ptr()) };
        (fraction * (f64::from(high) - f64::from(low) + 1.0)).floor() + f64::from(low)
    };
    // SAFETY: the arguments are checked as they are read, and one value is pushed.
    unsafe {
        let number = match lua_gettop(l) {
            0 => fraction,
            1 => between(1, check_int(l, 1)),
            2 => between(check_int(l, 1), check_int(l, 2)),
            _ => raise(l, "wrong number of arguments"),
        };
        lua_pushnumber(l, number);
    }
    1
}

unsafe extern "C-unwind" fn randomseed(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run. `check_int` checks the argument.
    unsafe { current().settings.random.set(u64::from(check_int(l, 1) as u32) << 16 | 0x330E) };
    0
}

/// Implements `os.clock` with the CPU time of this thread. Process CPU time would include the work of all shards.
unsafe extern "C-unwind" fn clock(l: State) -> c_int {
    // SAFETY: `ok` drops the I/O error before `raise` is called.
    unsafe {
        let Some(time) = sys::thread_cpu_time().ok() else { raise(l, "the processor time is not available") };
        lua_pushnumber(l, time.as_micros() as f64 / 1e6);
    }
    1
}
