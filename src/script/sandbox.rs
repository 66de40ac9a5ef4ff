//! The sandboxed environments of scripts and libraries, built from read-only tables.
//!
//! Stock Lua has no read-only tables. Scripts get a proxy instead: an empty table whose hidden metatable reads from the
//! real table and refuses writes.
//!
//! Invariants
//! - No script can obtain a real table or a proxy's metatable.
//! - A proxy stays empty: every library function that writes without metamethods calls [`check_writable`].

use super::context::Kind;
use super::lua::*;
use super::{api, libs, register_function, stdlib};

const READ_ONLY_ERROR: &str = "Attempt to modify a readonly table";
/// The names from Lua's base library that scripts may use.
const BASE_NAMES: &str = "_VERSION assert collectgarbage coroutine error gcinfo getmetatable ipairs load loadstring next \
    pairs pcall rawequal rawget rawset select setmetatable tonumber tostring type unpack xpcall";

/// The garbage collector's step multiplier, twice Lua's default. A collection cycle costs the same in total, but less
/// garbage accumulates while it runs.
const COLLECTOR_SPEED_PERCENT: c_int = 400;

/// A static whose address is the key that marks the metatables of read-only proxy tables. Scripts cannot forge this
/// key.
static PROXY_MARK: u8 = 0;

/// Sets up the sandbox in a new Lua state. Scripts see the state's globals only through a read-only proxy table.
pub(super) unsafe fn open(l: State) {
    // SAFETY: the state is new, so no script can have changed the globals. Each group of statements below leaves the
    // stack unchanged.
    unsafe {
        lua_gc(l, LUA_GCSETSTEPMUL, COLLECTOR_SPEED_PERCENT);
        Slot::reserve_all(l);
        open_libraries(l);

        lua_newtable(l);
        for_each_global(l, || {
            lua_pushvalue(l, -2);
            lua_insert(l, -2);
            lua_rawset(l, -4);
        });
        lua_pushvalue(l, -1);
        Slot::FunctionGlobals.store(l);
        make_environment(l, Kind::Function);
        Slot::FunctionEnv.store(l);

        lua_pushvalue(l, LUA_GLOBALSINDEX);
        for name in [Slot::Keys, Slot::Argv] {
            name.push(l);
            lua_pushboolean(l, 0);
            lua_rawset(l, -3);
        }
        make_environment(l, Kind::Script);
        Slot::ScriptEnv.store(l);

        lua_newtable(l);
        for name in [c"redis", c"server"] {
            api::push_table(l, Kind::Library);
            push_bytes(l, name.to_bytes());
            lua_pushcclosure(l, register_function::register_function, 1);
            lua_setfield(l, -2, c"register_function".as_ptr());
            refuse_unknown_names(l);
            make_proxy(l);
            lua_setfield(l, -2, name.as_ptr());
        }
        refuse_unknown_names(l);
        Slot::LoadGlobals.store(l);
    }
}

unsafe fn open_libraries(l: State) {
    // SAFETY: each opener is called through Lua, as it requires. `luaopen_string` gives strings their metatable.
    unsafe {
        lua_pushcfunction(l, luaopen_base);
        lua_call(l, 0, 0);
        map_globals(l, |name| {
            if !BASE_NAMES.split(' ').any(|allowed| allowed.as_bytes() == name) {
                lua_pop(l, 1);
                lua_pushnil(l);
            }
        });
        let libraries: [(&CStr, lua_CFunction); 7] = [
            (c"table", luaopen_table),
            (c"string", luaopen_string),
            (c"math", luaopen_math),
            (c"cjson", libs::cjson::open),
            (c"cmsgpack", libs::cmsgpack::open),
            (c"struct", libs::structs::open),
            (c"bit", libs::bit::open),
        ];
        for (name, open) in libraries {
            lua_pushcfunction(l, open);
            lua_call(l, 0, 1);
            lua_setglobal(l, name.as_ptr());
        }
        stdlib::install(l);
        map_globals(l, |_| {
            if lua_istable(l, -1) != 0 {
                make_proxy(l);
            }
        });
        push_bytes(l, b"");
        lua_getmetatable(l, -1);
        hide_metatable(l, || lua_getglobal_(l, c"string".as_ptr()));
        lua_pop(l, 2);
    }
}

/// Calls `each` with the name and value of each global on the stack. `each` must pop the value.
unsafe fn for_each_global(l: State, each: impl Fn()) {
    // SAFETY: `each` pops the value, which leaves the key for `lua_next`.
    unsafe {
        lua_pushnil(l);
        while lua_next(l, LUA_GLOBALSINDEX) != 0 {
            each();
        }
    }
}

/// Calls `change` for each global with its value on top of the stack, where `change` may replace it.
unsafe fn map_globals(l: State, change: impl Fn(&[u8])) {
    // SAFETY: all names are strings, so none is converted in place. `lua_next` allows assignments to existing fields.
    unsafe {
        for_each_global(l, || {
            change(to_bytes(l, -2).unwrap_or_default());
            lua_setglobal(l, lua_tostring(l, -2));
        });
    }
}

/// Adds `redis`, `server` and `_G` to the table of globals on top of the stack, and replaces that table with a
/// read-only proxy.
unsafe fn make_environment(l: State, kind: Kind) {
    // SAFETY: the globals table is on top of the stack. `make_proxy` sets a metatable on the proxy, so
    // `lua_getmetatable` pushes one value.
    unsafe {
        api::push_table(l, kind);
        make_proxy(l);
        lua_pushvalue(l, -1);
        lua_setfield(l, -3, c"redis".as_ptr());
        lua_setfield(l, -2, c"server".as_ptr());
        refuse_unknown_names(l);
        lua_pushvalue(l, -1);
        make_proxy(l);
        lua_getmetatable(l, -1);
        hide_metatable(l, || lua_pushcfunction(l, raise_unknown_global));
        lua_pop(l, 1);
        lua_pushvalue(l, -1);
        lua_setfield(l, -3, c"_G".as_ptr());
        lua_remove(l, -2);
    }
}

/// Hides the metatable on top of the stack from scripts. `getmetatable` returns a read-only substitute instead. The
/// closure `index` pushes the value of the substitute's `__index` field.
unsafe fn hide_metatable(l: State, index: impl FnOnce()) {
    // SAFETY: the metatable is just below the new proxy.
    unsafe {
        Slot::Index.table(l, index);
        make_proxy(l);
        lua_setfield(l, -2, c"__metatable".as_ptr());
    }
}

/// Replaces the table on top of the stack with a read-only proxy for it.
unsafe fn make_proxy(l: State) {
    // SAFETY: inside the closure the stack ends with the real table, the proxy, the metatable and the key.
    unsafe {
        lua_newtable(l);
        Slot::Index.table(l, || lua_pushvalue(l, -4));
        lua_pushcfunction(l, refuse_write);
        lua_setfield(l, -2, c"__newindex".as_ptr());
        lua_pushboolean(l, 0);
        lua_setfield(l, -2, c"__metatable".as_ptr());
        lua_pushboolean(l, 1);
        lua_rawsetp(l, -2, (&raw const PROXY_MARK).cast());
        lua_setmetatable(l, -2);
        lua_remove(l, -2);
    }
}

unsafe fn refuse_unknown_names(l: State) {
    // SAFETY: the caller's table is just below the new metatable.
    unsafe {
        Slot::Index.table(l, || lua_pushcfunction(l, raise_unknown_global));
        lua_setmetatable(l, -2);
    }
}

unsafe extern "C-unwind" fn raise_unknown_global(l: State) -> c_int {
    // SAFETY: the key is checked to be a string or a number, so `%s` gets a C string.
    unsafe {
        if lua_isstring(l, 2) == 0 {
            raise(l, "Second argument to luaProtectedTableError must be a string or number");
        }
        luaL_error(l, c"Script attempted to access nonexistent global variable '%s'".as_ptr(), lua_tostring(l, 2))
    }
}

unsafe extern "C-unwind" fn refuse_write(l: State) -> c_int {
    // SAFETY: Lua calls metamethods inside a protected call.
    unsafe { raise(l, READ_ONLY_ERROR) }
}

/// Returns whether the first argument is a read-only proxy table.
#[inline]
pub(super) unsafe fn is_proxy(l: State) -> bool {
    // SAFETY: the metatable and its `PROXY_MARK` field are both popped again.
    unsafe {
        if lua_getmetatable(l, 1) == 0 {
            return false;
        }
        let marked = lua_rawgetp(l, -1, (&raw const PROXY_MARK).cast()) != LUA_TNIL;
        lua_pop(l, 2);
        marked
    }
}

/// Raises an error unless the first argument is a table that may be changed.
pub(super) unsafe fn check_writable(l: State) {
    // SAFETY: the error value is pushed before it is raised, and this frame has no destructors that the error would
    // skip.
    unsafe {
        luaL_checktype(l, 1, LUA_TTABLE);
        if is_proxy(l) {
            push_bytes(l, READ_ONLY_ERROR.as_bytes());
            lua_error(l);
        }
    }
}

/// If the first argument is a read-only proxy, replaces it with the underlying table. The caller must neither modify
/// that table nor expose it to the script.
pub(super) unsafe fn resolve_proxy(l: State) {
    // SAFETY: a proxy's metatable always has `__index`, so one value is pushed.
    unsafe {
        if is_proxy(l) {
            luaL_getmetafield_(l, 1, c"__index".as_ptr());
            lua_replace(l, 1);
        }
    }
}
