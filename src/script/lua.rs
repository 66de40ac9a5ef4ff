//! Helpers for Lua's C API, and the values that are kept at fixed indexes in Lua's registry.

pub(super) use std::ffi::{CStr, c_int};
use std::{ptr, slice};

pub(super) use mlua_sys::*;

use super::long_brackets;

pub(super) type State = *mut lua_State;

/// The source size limit. The compiler cannot be interrupted, and its counters are 32 bits wide.
pub(super) const MAX_SOURCE_BYTES: usize = 64 << 20;

/// Fixed indexes in Lua's registry. They hold a few tables and the strings of [`NAMES`], which can then be pushed
/// without hashing or allocation.
#[derive(Clone, Copy)]
pub(super) enum Slot {
    Keys = 1,
    Argv,
    Err,
    Ok,
    Double,
    BigNumber,
    Verbatim,
    Format,
    String,
    Map,
    Set,
    Counted,
    Index,
    StackOverflow,
    HandlerFailed,
    /// The read-only environment of EVAL scripts.
    ScriptEnv,
    /// The read-only environment of libraries. It is a proxy for either `FunctionGlobals` or `LoadGlobals`.
    FunctionEnv,
    FunctionGlobals,
    LoadGlobals,
}

const NAMES: [(Slot, &str); 15] = [
    (Slot::Keys, "KEYS"),
    (Slot::Argv, "ARGV"),
    (Slot::Err, "err"),
    (Slot::Ok, "ok"),
    (Slot::Double, "double"),
    (Slot::BigNumber, "big_number"),
    (Slot::Verbatim, "verbatim_string"),
    (Slot::Format, "format"),
    (Slot::String, "string"),
    (Slot::Map, "map"),
    (Slot::Set, "set"),
    (Slot::Counted, "ignore_error_stats_update"),
    (Slot::Index, "__index"),
    // Intern these two messages in advance. Lua would otherwise create them outside a protected call, where a failed
    // allocation would end the process.
    (Slot::StackOverflow, "C stack overflow"),
    (Slot::HandlerFailed, "error in error handling"),
];

impl Slot {
    pub(super) unsafe fn reserve_all(l: State) {
        // SAFETY: each value is popped into the registry right after it is pushed.
        unsafe {
            // Index 0 holds the free list of `luaL_unref`. Creating it here ensures that `luaL_unref` never allocates.
            for index in 0..=Slot::LoadGlobals as c_int {
                lua_pushinteger(l, 0);
                lua_rawseti_(l, LUA_REGISTRYINDEX, index);
            }
            for (slot, name) in NAMES {
                push_bytes(l, name.as_bytes());
                slot.store(l);
            }
        }
    }

    #[inline]
    pub(super) unsafe fn push(self, l: State) {
        // SAFETY: a raw read of the registry raises no error and needs one free Lua stack slot.
        unsafe { lua_rawgeti_(l, LUA_REGISTRYINDEX, self as c_int) };
    }

    /// Pops a value from the Lua stack and stores it at this registry index.
    pub(super) unsafe fn store(self, l: State) {
        // SAFETY: the caller has pushed the value.
        unsafe { lua_rawseti_(l, LUA_REGISTRYINDEX, self as c_int) };
    }

    /// Looks up the string at this registry index, such as `err`, in the table at the absolute stack index `table`.
    /// Pushes the value if it has type `kind`, and returns whether it did.
    #[inline]
    pub(super) unsafe fn field(self, l: State, table: c_int, kind: c_int) -> bool {
        // SAFETY: `table` is absolute, so it still names the table after the key is pushed.
        unsafe {
            self.push(l);
            let found = lua_rawget(l, table) == kind;
            if !found {
                lua_pop(l, 1);
            }
            found
        }
    }

    /// Pushes a table with a single field, whose name is the string at this registry index. `value` pushes the field's
    /// value.
    #[inline]
    pub(super) unsafe fn table(self, l: State, value: impl FnOnce()) {
        // SAFETY: `value` pushes one value, which leaves the new table at -3.
        unsafe {
            lua_createtable(l, 0, 1);
            self.push(l);
            value();
            lua_rawset(l, -3);
        }
    }
}

#[inline]
pub(super) unsafe fn push_bytes(l: State, bytes: &[u8]) {
    // SAFETY: the pointer is valid for `bytes.len()` bytes, and Lua copies them.
    unsafe { lua_pushlstring_(l, if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() }, bytes.len()) };
}

/// Returns the string at `index`. A number is converted in place.
#[inline]
pub(super) unsafe fn to_bytes<'a>(l: State, index: c_int) -> Option<&'a [u8]> {
    let mut len = 0;
    // SAFETY: Lua accepts a value of any type, and returns null unless it is a string or a number.
    let text = unsafe { lua_tolstring(l, index, &mut len) };
    // SAFETY: Lua returned `len` bytes, which live while the caller keeps the string.
    (!text.is_null()).then(|| unsafe { slice::from_raw_parts(text.cast(), len) })
}

pub(super) unsafe fn check_bytes<'a>(l: State, index: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: `luaL_checklstring` raises or returns `len` bytes, which live while the caller keeps the string.
    unsafe {
        let text = luaL_checklstring(l, index, &mut len);
        slice::from_raw_parts(text.cast(), len)
    }
}

/// Raises `text`, prefixed with the position of the calling Lua code.
pub(super) unsafe fn raise(l: State, text: &str) -> ! {
    // SAFETY: two strings are pushed and joined, and this frame has no destructors that the Lua error would skip.
    unsafe {
        luaL_where(l, 1);
        push_bytes(l, text.as_bytes());
        lua_concat(l, 2);
        lua_error(l)
    }
}

/// Stores `functions` in the table on top of the stack. Each function gets the table's previous value for its name as
/// an upvalue, which [`call_replaced`] calls.
pub(super) unsafe fn set_functions(l: State, functions: &[(&CStr, lua_CFunction)]) {
    // SAFETY: the table is on top before each iteration, and the closure takes the fetched value as its upvalue.
    unsafe {
        for (name, function) in functions {
            lua_getfield_(l, -1, name.as_ptr());
            lua_pushcclosure(l, *function, 1);
            lua_setfield(l, -2, name.as_ptr());
        }
    }
}

/// Calls the standard library function that the running function replaces. The replaced function must have no upvalues.
pub(super) unsafe fn call_replaced(l: State) -> c_int {
    // SAFETY: the replaced function has no upvalues, so it can run in this frame on the same arguments.
    unsafe { lua_tocfunction(l, lua_upvalueindex(1)).expect("a function of Lua's library was replaced")(l) }
}

/// Compiles `source` with the environment `env`. Pushes the function or the error message, and returns Lua's status.
pub(super) unsafe fn compile(l: State, source: &[u8], name: &CStr, env: Slot) -> c_int {
    // SAFETY: `source` and `name` outlive the loads. Each load pushes one value: the function or the message.
    unsafe {
        if source.len() > MAX_SOURCE_BYTES {
            push_bytes(l, b"source text is too long");
            return LUA_ERRSYNTAX;
        }
        // Reject bytecode: with a space in front, its first byte is parsed as source and causes a syntax error.
        let source = if source.starts_with(b"\x1b") { b" \x1b" } else { source };
        // Stop the collector during the load, because the parser does not protect the chunk's name from it
        // (CVE-2025-49844). The `LUA_GCSTEP` below restarts the collector.
        let before_kb = lua_gc(l, LUA_GCCOUNT, 0);
        lua_gc(l, LUA_GCSTOP, 0);
        let load = |source: &[u8]| luaL_loadbuffer(l, source.as_ptr().cast(), source.len(), name.as_ptr());
        let mut status = load(source);
        if status == LUA_ERRSYNTAX && to_bytes(l, -1).is_some_and(|error| error.ends_with(long_brackets::NESTING_ERROR))
        {
            lua_pop(l, 1);
            // Loading neither raises an error nor suspends the run, so the rewritten source is always freed.
            status = load(&long_brackets::rewrite_nested_brackets(source));
        }
        lua_gc(l, LUA_GCSTEP, (lua_gc(l, LUA_GCCOUNT, 0) - before_kb).max(0) + 1);
        if status == LUA_OK {
            env.push(l);
            lua_setfenv(l, -2);
        }
        status
    }
}

const INLINE_BYTES: usize = 512;

/// A string builder without a destructor. A long string lives in a userdata, in a Lua stack slot that `new` pushes.
pub(super) struct Buffer {
    l: State,
    slot: c_int,
    inline: [u8; INLINE_BYTES],
    spilled: *mut u8,
    len: usize,
    capacity: usize,
}

impl Buffer {
    pub(super) unsafe fn new(l: State) -> Buffer {
        // SAFETY: the push needs one free Lua stack slot, which the contract in `script/mod.rs` provides.
        let slot = unsafe {
            lua_pushnil(l);
            lua_gettop(l)
        };
        Buffer { l, slot, inline: [0; INLINE_BYTES], spilled: ptr::null_mut(), len: 0, capacity: INLINE_BYTES }
    }

    fn start(&mut self) -> *mut u8 {
        if self.spilled.is_null() { self.inline.as_mut_ptr() } else { self.spilled }
    }

    pub(super) unsafe fn reserve(&mut self, more: usize) {
        if more > self.capacity - self.len {
            self.capacity = self.len.saturating_add(more).max(self.capacity / 2 * 3).min(isize::MAX as usize);
            // SAFETY: the new userdata has room for `len` bytes. The old one stays at Lua stack index `slot` until they
            // are copied.
            unsafe {
                let block = lua_newuserdata(self.l, self.capacity).cast();
                ptr::copy_nonoverlapping(self.start(), block, self.len);
                lua_replace(self.l, self.slot);
                self.spilled = block;
            }
        }
    }

    pub(super) unsafe fn add(&mut self, bytes: &[u8]) {
        // SAFETY: `reserve` makes room for `bytes`, which cannot borrow from this buffer.
        unsafe {
            self.reserve(bytes.len());
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.start().add(self.len), bytes.len());
        }
        self.len += bytes.len();
    }

    /// Appends a copy of the first `max_bytes` bytes of the buffer, or of all bytes if there are fewer.
    pub(super) unsafe fn repeat(&mut self, max_bytes: usize) {
        let count = max_bytes.min(self.len);
        // SAFETY: `reserve` makes room for `count` bytes, and `count <= len`, so the ranges do not overlap.
        unsafe {
            self.reserve(count);
            let start = self.start();
            ptr::copy_nonoverlapping(start, start.add(self.len), count);
        }
        self.len += count;
    }

    pub(super) unsafe fn bytes(&mut self) -> &[u8] {
        // SAFETY: the first `len` bytes are initialized. If they are in a userdata, Lua stack index `slot` keeps it
        // alive.
        unsafe { slice::from_raw_parts(self.start(), self.len) }
    }
}
