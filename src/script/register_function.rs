//! Implements `redis.register_function`. Its upvalue is the table name (`redis` or `server`) that its error messages
//! use.

use hashbrown::HashSet;

use super::context::{Kind, LOOP_ITERATION_COST, charge, current};
use super::convert::raise_error;
use super::libraries::{Function, INVALID_NAME_ERROR, is_valid_name};
use super::lua::*;
use super::shebang::ScriptFlags;
use super::vm::Reference;

/// The functions that the code of one library has registered, with their callbacks.
#[derive(Default)]
pub(super) struct RegisteredFunctions {
    functions: Vec<(Function, Reference)>,
    lower_case_names: HashSet<Vec<u8>>,
    bytes: usize,
}

impl RegisteredFunctions {
    pub(super) fn into_functions(self) -> Vec<(Function, Reference)> {
        self.functions
    }

    fn add(&mut self, function: Function, callback: Reference) {
        self.lower_case_names.insert(function.name.to_ascii_lowercase());
        self.bytes += function.bytes();
        self.functions.push((function, callback));
    }
}

#[derive(Default)]
struct Arguments<'a> {
    name: Option<&'a [u8]>,
    description: Option<&'a [u8]>,
    flags: ScriptFlags,
}

/// The Lua stack indexes that hold the named arguments of `register_function`.
const CALLBACK: c_int = 2;
const NAME: c_int = 3;
const DESCRIPTION: c_int = 4;

pub(super) unsafe extern "C-unwind" fn register_function(l: State) -> c_int {
    // SAFETY: the name and description stay on the stack. The borrows of `registered` span no call into Lua, and the
    // values with destructors are created after the last call that can raise or suspend.
    unsafe {
        let context = current();
        if context.settings.kind != Kind::Library {
            raise_registration_error(l, c"ERR %s.register_function can only be called on FUNCTION LOAD command");
        }
        let Arguments { name, description, flags } = match lua_gettop(l) {
            1 => named_arguments(l),
            2 if lua_isstring(l, 1) == 0 => {
                raise_registration_error(l, c"ERR first argument to %s.register_function must be a string")
            }
            2 if lua_isfunction(l, 2) == 0 => {
                raise_registration_error(l, c"ERR second argument to %s.register_function must be a function")
            }
            2 => Arguments { name: to_bytes(l, 1), ..Arguments::default() },
            _ => raise_registration_error(l, c"ERR wrong number of arguments to %s.register_function"),
        };
        let Some(name) = name else {
            raise_registration_error(l, c"ERR %s.register_function must get a function name argument")
        };
        if lua_isfunction(l, CALLBACK) == 0 {
            raise_registration_error(l, c"ERR %s.register_function must get a callback argument");
        }
        if !is_valid_name(name) {
            raise_error(l, INVALID_NAME_ERROR);
        }
        let bytes = size_of::<Function>() + name.len() + description.map_or(0, <[u8]>::len);
        let (exists, total_bytes) = {
            let registered = context.registered.borrow();
            (registered.lower_case_names.contains(&name.to_ascii_lowercase()), registered.bytes + bytes)
        };
        if exists {
            raise_error(l, "Function already exists in the library");
        }
        if total_bytes > context.vm.heap.limit() {
            context.out_of_memory(l);
        }
        charge(l, bytes);
        lua_pushvalue(l, CALLBACK);
        let callback = context.vm.reference(l);
        let function = Function { name: name.into(), description: description.map(Box::from), flags };
        context.registered.borrow_mut().add(function, callback);
    }
    0
}

unsafe fn named_arguments<'a>(l: State) -> Arguments<'a> {
    // SAFETY: `lua_settop` creates the three Lua stack slots that keep the callback and the returned strings alive.
    // Each iteration pops the value and leaves the key for `lua_next`.
    unsafe {
        if lua_istable(l, 1) == 0 {
            raise_registration_error(l, c"ERR calling %s.register_function with a single argument is only applicable to Lua table (representing named arguments).");
        }
        let mut flags = ScriptFlags::default();
        lua_settop(l, DESCRIPTION);
        lua_pushnil(l);
        while lua_next(l, 1) != 0 {
            let Some(key) = to_bytes(l, -2) else {
                raise_registration_error(l, c"ERR named argument key given to %s.register_function is not a string")
            };
            let keep = |slot, fits: c_int, error| {
                if fits != 0 { lua_replace(l, slot) } else { raise_registration_error(l, error) }
            };
            let (is_string, is_function) = (lua_isstring(l, -1), lua_isfunction(l, -1));
            if key.eq_ignore_ascii_case(b"function_name") {
                keep(NAME, is_string, c"ERR function_name argument given to %s.register_function must be a string");
            } else if key.eq_ignore_ascii_case(b"description") {
                keep(
                    DESCRIPTION,
                    is_string,
                    c"ERR description argument given to %s.register_function must be a string",
                );
            } else if key.eq_ignore_ascii_case(b"callback") {
                keep(CALLBACK, is_function, c"ERR callback argument given to %s.register_function must be a function");
            } else if key.eq_ignore_ascii_case(b"flags") {
                flags = pop_flags(l);
            } else {
                raise_registration_error(l, c"ERR unknown argument given to %s.register_function");
            }
        }
        Arguments { name: to_bytes(l, NAME), description: to_bytes(l, DESCRIPTION), flags }
    }
}

unsafe fn pop_flags(l: State) -> ScriptFlags {
    // SAFETY: the value on top is checked to be a table, and each element is popped before the next is read.
    unsafe {
        if lua_istable(l, -1) == 0 {
            raise_registration_error(
                l,
                c"ERR flags argument to %s.register_function must be a table representing function flags",
            );
        }
        let (mut flags, mut index) = (ScriptFlags::default(), 1);
        while lua_rawgeti(l, -1, index) != LUA_TNIL {
            if !to_bytes(l, -1).is_some_and(|given| flags.set(|name| name.eq_ignore_ascii_case(given))) {
                raise_error(l, "unknown flag given");
            }
            lua_pop(l, 1);
            charge(l, LOOP_ITERATION_COST);
            index += 1;
        }
        lua_pop(l, 2);
        flags
    }
}

unsafe fn raise_registration_error(l: State, format: &CStr) -> ! {
    // SAFETY: every format has exactly one `%s`, and the upvalue is a string.
    unsafe {
        Slot::Err.table(l, || {
            lua_pushfstring(l, format.as_ptr(), lua_tostring(l, lua_upvalueindex(1)));
        });
        lua_error(l)
    }
}
