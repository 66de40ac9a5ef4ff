//! A checked wrapper around the Lua stack for one call of a library function. It adds the checks that the C API leaves
//! to its caller.
//!
//! Invariants
//! - `state` is running the C function for which this `Stack` was created.
//! - `top` is the height of the Lua stack, which has space for `room` values.
//! - The lowest `pinned` slots (arguments and buffers) are never popped, so their values live as long as the call.
//!
//! Every `unsafe` block here relies on these invariants. Almost every method may raise a Lua error, which skips the
//! frames of its callers. See the invariants of the parent module.

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::fmt::{self, Display, Write};
use std::marker::PhantomData;
use std::{ptr, slice};

use mlua_sys::*;

/// The size limit for an error message. Longer messages are truncated, which only happens to messages that quote an
/// argument.
const MAX_MESSAGE_BYTES: usize = 128;
/// The number of values that a library call converts before it lets Lua's instruction hook run, which may suspend the
/// script.
const VALUES_PER_HOOK_CHECK: u32 = 4096;

/// The settings that all functions of one library table share, such as the options of `cjson`.
pub(super) type Settings = [i32; 10];

/// Wraps functions of type `fn(&mut Stack) -> c_int`, which return their number of results, as a list of named C
/// functions.
macro_rules! functions {
    ($($name:literal => $function:expr),* $(,)?) => {
        &[$(($name, {
            unsafe extern "C-unwind" fn call(state: *mut mlua_sys::lua_State) -> std::ffi::c_int {
                let function: fn(&mut Stack) -> std::ffi::c_int = $function;
                // SAFETY: only Lua calls this.
                unsafe { Stack::enter(state, function) }
            }
            call
        })),*]
    };
}
pub(super) use functions;

#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Nil,
    /// The light userdata `NULL`, known to scripts as `cjson.null`.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Other,
}

/// A Lua stack slot that keeps a block of memory from being garbage collected.
pub(super) struct Anchor<'call>(c_int, PhantomData<Cell<&'call ()>>);

pub(super) struct Stack<'call> {
    state: *mut lua_State,
    top: c_int,
    room: c_int,
    pinned: c_int,
    values_converted: u32,
    call: PhantomData<Cell<&'call ()>>,
}

impl<'call> Stack<'call> {
    /// # Safety
    /// `state` is running a C function, and no Rust frame up to the enclosing protected call has a destructor to run.
    #[inline]
    pub(super) unsafe fn enter(state: *mut lua_State, function: impl FnOnce(&mut Stack) -> c_int) -> c_int {
        // SAFETY: guaranteed by the caller.
        let top = unsafe { lua_gettop(state) };
        let mut stack = Stack { state, top, room: top, pinned: top, values_converted: 0, call: PhantomData };
        let results = function(&mut stack);
        assert!((0..=stack.top).contains(&results));
        results
    }

    pub(super) fn top(&self) -> c_int {
        self.top
    }

    /// Makes space for `slots` more values on the Lua stack. Returns false if that exceeds Lua's limit of 8000 for a C
    /// function.
    #[inline]
    pub(super) fn reserve(&mut self, slots: c_int) -> bool {
        self.top + slots <= self.room || self.grow(slots + LUA_MINSTACK) || self.grow(slots)
    }

    #[cold]
    fn grow(&mut self, slots: c_int) -> bool {
        // SAFETY: needs only a valid state.
        let grown = unsafe { lua_checkstack(self.state, slots) } != 0;
        if grown {
            self.room = self.top + slots;
        }
        grown
    }

    /// Accounts for a value that is about to be pushed.
    #[inline]
    fn prepare_push(&mut self) -> *mut lua_State {
        if !self.reserve(1) {
            self.fail("stack overflow");
        }
        self.top += 1;
        self.state
    }

    /// Accounts for values that are about to be popped.
    #[inline]
    fn prepare_pop(&mut self, count: c_int) -> *mut lua_State {
        assert!((0..=self.top - self.pinned).contains(&count));
        self.top -= count;
        self.state
    }

    #[inline]
    fn type_of(&self, index: c_int) -> c_int {
        if index == 0 || index < -self.top || index > self.top {
            return LUA_TNONE;
        }
        // SAFETY: the index is valid.
        unsafe { lua_type(self.state, index) }
    }

    pub(super) fn type_name(&self, index: c_int) -> &'static str {
        // SAFETY: the names are static strings.
        unsafe { CStr::from_ptr(lua_typename(self.state, self.type_of(index))) }.to_str().unwrap_or("?")
    }

    #[inline(always)]
    pub(super) fn get(&self, index: c_int) -> Value<'_> {
        // SAFETY: an index that has a type is valid. A string stays in its Lua stack slot while `self` is borrowed.
        unsafe {
            match self.type_of(index) {
                LUA_TNONE | LUA_TNIL => Value::Nil,
                LUA_TLIGHTUSERDATA if lua_touserdata(self.state, index).is_null() => Value::Null,
                LUA_TBOOLEAN => Value::Boolean(lua_toboolean(self.state, index) != 0),
                LUA_TNUMBER => Value::Number(lua_tonumber(self.state, index)),
                LUA_TSTRING => {
                    let mut length = 0;
                    let start = lua_tolstring(self.state, index, &mut length);
                    Value::String(slice::from_raw_parts(start.cast(), length))
                }
                LUA_TTABLE => Value::Table,
                _ => Value::Other,
            }
        }
    }

    /// Returns the value at `index` if it is a number or a string that Lua converts to one.
    pub(super) fn to_number(&self, index: c_int) -> Option<f64> {
        match self.get(index) {
            Value::Number(number) => Some(number),
            // SAFETY: the index is valid, and neither call changes the value on the Lua stack.
            Value::String(_) => unsafe {
                (lua_isnumber(self.state, index) != 0).then(|| lua_tonumber(self.state, index))
            },
            _ => None,
        }
    }

    pub(super) fn number_argument(&self, index: c_int) -> f64 {
        self.to_number(index).unwrap_or_else(|| self.wrong_type(index, "number"))
    }

    pub(super) fn integer_argument(&self, index: c_int) -> i64 {
        truncate(self.number_argument(index))
    }

    pub(super) fn optional_integer_argument(&self, index: c_int) -> Option<i64> {
        (!matches!(self.get(index), Value::Nil)).then(|| self.integer_argument(index))
    }

    pub(super) fn string_argument(&self, index: c_int) -> &'call [u8] {
        let terminated = self.terminated_string_argument(index);
        &terminated[..terminated.len() - 1]
    }

    /// Returns a string argument including the zero byte that follows every Lua string.
    pub(super) fn terminated_string_argument(&self, index: c_int) -> &'call [u8] {
        if !matches!(self.type_of(index), LUA_TSTRING | LUA_TNUMBER) {
            self.wrong_type(index, "string");
        }
        assert!((1..=self.pinned).contains(&index));
        let mut length = 0;
        // SAFETY: the argument's stack slot is never popped during the call, and it holds a string after
        // `lua_tolstring`.
        unsafe { slice::from_raw_parts(lua_tolstring(self.state, index, &mut length).cast(), length + 1) }
    }

    #[inline]
    pub(super) fn push_nil(&mut self) {
        // SAFETY: `prepare_push` makes space on the Lua stack.
        unsafe { lua_pushnil(self.prepare_push()) }
    }

    pub(super) fn push_null(&mut self) {
        // SAFETY: `prepare_push` makes space on the Lua stack.
        unsafe { lua_pushlightuserdata(self.prepare_push(), ptr::null_mut()) }
    }

    pub(super) fn push_boolean(&mut self, value: bool) {
        // SAFETY: `prepare_push` makes space on the Lua stack.
        unsafe { lua_pushboolean(self.prepare_push(), value.into()) }
    }

    #[inline]
    pub(super) fn push_number(&mut self, value: f64) {
        // SAFETY: `prepare_push` makes space on the Lua stack.
        unsafe { lua_pushnumber(self.prepare_push(), value) }
    }

    #[inline]
    pub(super) fn push_string(&mut self, bytes: &[u8]) {
        // An empty slice may have a dangling pointer, which C does not allow.
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: `prepare_push` makes space on the Lua stack, and Lua copies the bytes.
        unsafe { lua_pushlstring_(self.prepare_push(), start, bytes.len()) }
    }

    pub(super) fn push_table(&mut self, array_slots: u8, hash_slots: u8) {
        // SAFETY: `prepare_push` makes space on the Lua stack.
        unsafe { lua_createtable(self.prepare_push(), array_slots.into(), hash_slots.into()) }
    }

    /// Replaces the top `count` values by an array of them.
    pub(super) fn collect_array(&mut self, count: c_int, slots: u8) {
        self.push_table(slots, 0);
        self.move_below(count);
        let state = self.prepare_pop(count);
        for position in (1..=count).rev() {
            // SAFETY: exactly `position` values remain above the table, so the table is at index `-1 - position`.
            unsafe { lua_rawseti_(state, -1 - position, position) };
        }
    }

    /// Replaces the top `order.len()` pairs of key and value by a table of them, inserted in that order.
    pub(super) fn collect_map(&mut self, order: &[u8], slots: u8) {
        let count = 2 * order.len() as c_int;
        let first = self.top - count + 1;
        assert!(count > 0 && first > self.pinned);
        self.push_table(0, slots);
        for &pair in order {
            self.push_copy(first + 2 * c_int::from(pair));
            self.push_copy(first + 2 * c_int::from(pair) + 1);
            // SAFETY: the table is below the two copies.
            unsafe { lua_rawset(self.prepare_pop(2), -3) };
        }
        // SAFETY: as asserted above, `first` is a valid Lua stack index above the `pinned` slots, so it may be
        // overwritten.
        unsafe { lua_replace(self.prepare_pop(1), first) };
        self.pop(count - 1);
    }

    #[inline]
    pub(super) fn push_copy(&mut self, index: c_int) {
        assert!(index != 0 && (-self.top..=self.top).contains(&index));
        // SAFETY: the index is valid, and `prepare_push` makes space.
        unsafe { lua_pushvalue(self.prepare_push(), index) }
    }

    #[inline]
    pub(super) fn pop(&mut self, count: c_int) {
        // SAFETY: `prepare_pop` checks the count.
        unsafe { lua_pop(self.prepare_pop(count), count) }
    }

    /// Moves the top value below the `count` values under it.
    pub(super) fn move_below(&mut self, count: c_int) {
        assert!((0..self.top - self.pinned).contains(&count));
        // SAFETY: as asserted above, the moved values are on the Lua stack and above the `pinned` slots.
        unsafe { lua_insert(self.state, -1 - count) }
    }

    /// Pushes an element of the table on top. Like all table access here, this ignores metatables.
    #[inline]
    pub(super) fn push_element(&mut self, position: i32) {
        assert!(self.type_of(-1) == LUA_TTABLE);
        // SAFETY: the value on top is a table, as asserted above, and `prepare_push` makes space.
        unsafe { lua_rawgeti_(self.prepare_push(), -1, position) }
    }

    /// Pops a value into `table`.
    pub(super) fn set_element(&mut self, table: c_int, position: i32) {
        assert!(self.type_of(table) == LUA_TTABLE);
        // SAFETY: `table` is a table, as asserted above, and `prepare_pop` checks that there is a value to pop.
        unsafe { lua_rawseti_(self.prepare_pop(1), table, position) }
    }

    /// Pops a value and its key into `table`.
    pub(super) fn set_entry(&mut self, table: c_int) {
        assert!(self.type_of(table) == LUA_TTABLE);
        // SAFETY: `table` is a table, as asserted above, and `prepare_pop` checks that there are two values to pop.
        unsafe { lua_rawset(self.prepare_pop(2), table) }
    }

    /// Advances a table traversal, like `lua_next`. Pops the current key (nil at the start), which must be directly
    /// above the table. Pushes the next key and its value, or returns false if there is none.
    ///
    /// A loop over this must call [`Stack::count_value`], because the keys of a table that once failed to grow can
    /// repeat forever.
    #[inline]
    pub(super) fn next_entry(&mut self) -> bool {
        assert!(self.type_of(-2) == LUA_TTABLE && self.top > self.pinned);
        // SAFETY: the assertion above ensures that index -2 is a table and that the key may be popped. `prepare_push`
        // makes space.
        let found = unsafe { lua_next(self.prepare_push(), -2) } != 0;
        if !found {
            self.top -= 2;
        }
        found
    }

    /// Returns the key count and the highest key of the table on top, if all keys are positive 32-bit integers.
    pub(super) fn array_shape(&mut self) -> Option<(i32, i32)> {
        let (mut count, mut highest) = (0i32, 0);
        self.push_nil();
        while self.next_entry() {
            match self.get(-2) {
                Value::Number(key) if key >= 1.0 && f64::from(key as i32) == key => highest = highest.max(key as i32),
                _ => {
                    self.pop(2);
                    return None;
                }
            }
            count = count.saturating_add(1);
            self.pop(1);
            self.count_value();
        }
        Some((count, highest))
    }

    /// Returns the length of the table on top, as the `#` operator would.
    pub(super) fn table_length(&self) -> i32 {
        assert!(self.type_of(-1) == LUA_TTABLE);
        // SAFETY: the value on top is a table, as asserted above.
        i32::try_from(unsafe { lua_objlen(self.state, -1) }).unwrap_or(i32::MAX)
    }

    /// Gives the new table on top a metatable of its own, in which the field `flag` is true.
    pub(super) fn set_metatable_flag(&mut self, flag: &CStr) {
        assert!(self.type_of(-1) == LUA_TTABLE);
        self.push_table(0, 1);
        self.push_string(flag.to_bytes());
        self.push_boolean(true);
        self.set_entry(-3);
        // SAFETY: both values are tables, and `prepare_pop` checks that the upper one may be popped.
        unsafe { lua_setmetatable(self.prepare_pop(1), -2) };
    }

    /// Returns whether the value on top has a metatable in which the field `flag` is neither nil nor false.
    #[inline]
    pub(super) fn has_metatable_flag(&mut self, flag: &CStr) -> bool {
        if !self.reserve(2) {
            self.fail("stack overflow");
        }
        assert!(self.top > 0);
        // SAFETY: the stack has a value, and space for its metatable and the field. `luaL_getmetafield` leaves only the
        // field on the stack, and the field is popped here.
        unsafe {
            if luaL_getmetafield_(self.state, -1, flag.as_ptr()) == 0 {
                return false;
            }
            let is_set = lua_toboolean(self.state, -1) != 0;
            lua_pop(self.state, 1);
            is_set
        }
    }

    /// Pushes a Lua stack slot that can keep a memory block alive. This slot and all slots below it cannot be popped
    /// for the rest of the call.
    #[inline]
    pub(super) fn push_anchor(&mut self) -> Anchor<'call> {
        self.push_nil();
        self.pinned = self.top;
        Anchor(self.top, PhantomData)
    }

    /// Allocates a Lua-owned memory block of `bytes` bytes, aligned to 8, and makes `anchor` keep it alive instead of
    /// the previous block. `initialize` may still read the previous block.
    pub(super) fn allocate(&self, anchor: &mut Anchor<'call>, bytes: usize, initialize: impl FnOnce(*mut u8)) {
        // SAFETY: `lua_checkstack` makes space for the userdata, which then moves to a Lua stack slot that only
        // `anchor` uses.
        unsafe {
            if lua_checkstack(self.state, 1) == 0 {
                self.fail("stack overflow");
            }
            initialize(lua_newuserdata(self.state, bytes).cast());
            lua_replace(self.state, anchor.0);
        }
    }

    /// Pushes a library's table.
    pub(super) fn push_library(
        &mut self,
        functions: &[(&str, lua_CFunction)],
        strings: &[(&str, &str)],
        settings: Settings,
    ) {
        self.push_table(0, 0);
        // SAFETY: `prepare_push` makes space, and the new userdata has the size and alignment of `Settings`.
        unsafe { lua_newuserdata(self.prepare_push(), size_of::<Settings>()).cast::<Settings>().write(settings) };
        for &(name, function) in functions {
            self.push_string(name.as_bytes());
            self.push_copy(-2);
            // SAFETY: the call pops the upvalue and pushes the closure, so the stack height is unchanged.
            unsafe { lua_pushcclosure(self.state, function, 1) };
            self.set_entry(-4);
        }
        self.pop(1);
        for (name, text) in strings {
            self.push_string(name.as_bytes());
            self.push_string(text.as_bytes());
            self.set_entry(-3);
        }
    }

    /// Returns the settings of the running function's library.
    pub(super) fn settings(&self) -> &'call Cell<Settings> {
        // SAFETY: `push_library` created the upvalue, Lua code cannot replace an upvalue of a C function, and the
        // running closure keeps it alive.
        unsafe { lua_touserdata(self.state, lua_upvalueindex(1)).cast::<Cell<Settings>>().as_ref() }
            .expect("a function of a library")
    }

    /// Counts one converted value, and periodically runs an empty Lua loop. The hook that suspends or kills a script
    /// runs only between Lua instructions, so a long conversion could not be interrupted otherwise.
    #[inline]
    pub(super) fn count_value(&mut self) {
        self.values_converted += 1;
        if self.values_converted >= VALUES_PER_HOOK_CHECK && self.reserve(2) {
            self.values_converted = 0;
            // SAFETY: there is space for the name and for the function or error, and the call leaves the stack
            // unchanged.
            unsafe {
                // Keep the chunk name on the stack, because the parser does not protect it from the collector
                // (CVE-2025-49844). Error positions skip a chunk with this name, as they skip C functions.
                let (name, code) = (lua_pushstring(self.state, c"=[C]".as_ptr()), "for _ = 1, 1024 do end");
                if luaL_loadbuffer(self.state, code.as_ptr().cast(), code.len(), name) != 0 {
                    lua_error(self.state);
                }
                lua_call(self.state, 0, 0);
                lua_pop(self.state, 1);
            }
        }
    }

    #[cold]
    pub(super) fn fail(&self, message: impl Display + Copy) -> ! {
        let message = Message::new(message);
        // SAFETY: the message is NUL-terminated, and nothing reads the Lua stack after the error.
        unsafe { luaL_error(self.clear_for_error(), c"%s".as_ptr(), message.bytes.as_ptr()) };
        unreachable!("luaL_error does not return")
    }

    #[cold]
    pub(super) fn bad_argument(&self, index: c_int, message: impl Display + Copy) -> ! {
        let message = Message::new(message);
        // SAFETY: the message is NUL-terminated, and nothing reads the Lua stack after the error.
        unsafe { luaL_argerror(self.clear_for_error(), index, message.bytes.as_ptr().cast()) };
        unreachable!("luaL_argerror does not return")
    }

    fn wrong_type(&self, index: c_int, expected: &str) -> ! {
        self.bad_argument(index, format_args!("{expected} expected, got {}", self.type_name(index)))
    }

    /// Empties the stack, which may be full, so that an error message can be built on it.
    ///
    /// # Safety
    /// Breaks the invariants: the caller raises an error next.
    unsafe fn clear_for_error(&self) -> *mut lua_State {
        // SAFETY: zero is always a valid height.
        unsafe { lua_settop(self.state, 0) };
        self.state
    }
}

/// Converts like a C cast on x86-64, which scripts can observe: out-of-range values become `i64::MIN`.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// A C string in Latin-1, so that a message can quote any byte.
struct Message {
    bytes: [u8; MAX_MESSAGE_BYTES + 1],
    length: usize,
}

impl Message {
    fn new(text: impl Display) -> Self {
        let mut message = Message { bytes: [0; MAX_MESSAGE_BYTES + 1], length: 0 };
        write!(message, "{text}").expect("a message is cut short and never fails");
        message
    }
}

impl Write for Message {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars().take(MAX_MESSAGE_BYTES - self.length) {
            self.bytes[self.length] = character as u8;
            self.length += 1;
        }
        Ok(())
    }
}

/// Bytes that an error message quotes verbatim.
pub(super) struct Quoted<'a>(pub &'a [u8]);

impl Display for Quoted<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        self.0.iter().take(MAX_MESSAGE_BYTES).try_for_each(|&byte| formatter.write_char(byte.into()))
    }
}
