//! Owns one Lua state and references to its values. Lua's main thread never executes scripts. It only compiles and
//! collects garbage.

use std::cell::Cell;
use std::rc::Rc;

use super::heap::{self, Heap};
use super::lua::*;
use super::sandbox;
use crate::commands::Error;

pub(super) const OUT_OF_MEMORY: Error = Error::text("ERR Script exceeded the memory limit of the Lua interpreter");

pub(super) struct Vm {
    main: State,
    pub heap: Rc<Heap>,
    /// The Lua thread of the script run whose `KEYS` and `ARGV` are in the globals. The pointer is only compared, never
    /// dereferenced.
    pub arguments_owner: Cell<State>,
}

/// Keeps a Lua value, and its state, alive.
pub(super) struct Reference {
    pub vm: Rc<Vm>,
    /// The index in Lua's registry. The value may be replaced, but not with nil.
    pub index: c_int,
}

impl Vm {
    pub(super) fn new(heap: Rc<Heap>) -> Result<Rc<Vm>, Error> {
        // SAFETY: the heap is dropped after the state is closed.
        let main = unsafe { lua_newstate(heap::allocate, Rc::as_ptr(&heap).cast_mut().cast()) };
        if main.is_null() {
            return Err(OUT_OF_MEMORY);
        }
        let vm = Rc::new(Vm { main, heap, arguments_owner: Cell::default() });
        // SAFETY: a new state, in a protected call.
        vm.protected_call(|l| unsafe { sandbox::open(l) })?;
        Ok(vm)
    }

    /// Calls `work` in a protected Lua call, on Lua's main thread with an empty stack. The only error that `work` may
    /// raise is lack of memory.
    pub(super) fn protected_call<T, F: Fn(State) -> T>(&self, work: F) -> Result<T, Error> {
        unsafe extern "C-unwind" fn enter<T, F: Fn(State) -> T>(l: State) -> c_int {
            // SAFETY: the only argument is the pointer to `call` below.
            let (work, result) = unsafe {
                let call = lua_touserdata(l, 1).cast::<(F, Option<T>)>();
                lua_settop(l, 0);
                &mut *call
            };
            *result = Some(work(l));
            0
        }
        let mut call = (work, None::<T>);
        // SAFETY: `lua_cpcall` raises nothing, and `call` outlives it.
        unsafe {
            if lua_cpcall(self.main, enter::<T, F>, (&raw mut call).cast()) != LUA_OK {
                lua_pop(self.main, 1);
            }
        }
        call.1.ok_or(OUT_OF_MEMORY)
    }

    /// Compiles `source`. A syntax error is reported with `prefix` before its text.
    pub(super) fn compile(
        self: &Rc<Vm>,
        source: &[u8],
        name: &CStr,
        env: Slot,
        prefix: &str,
    ) -> Result<Reference, Error> {
        self.collect_if_needed();
        // SAFETY: runs in a protected call, and nothing raises after the `Error` is created.
        self.protected_call(|l| unsafe {
            match compile(l, source, name, env) {
                LUA_OK => Ok(self.reference(l)),
                LUA_ERRMEM => Err(OUT_OF_MEMORY),
                _ => Err(Error::concat(&[prefix.as_bytes(), to_bytes(l, -1).unwrap_or_default()])),
            }
        })?
    }

    /// Pops a value and returns a reference to it.
    ///
    /// # Safety
    /// `l` is the running thread of this state, in a protected call.
    pub(super) unsafe fn reference(self: &Rc<Vm>, l: State) -> Reference {
        // SAFETY: guaranteed by the caller.
        let index = unsafe { luaL_ref(l, LUA_REGISTRYINDEX) };
        Reference { vm: self.clone(), index }
    }

    #[inline]
    pub(super) fn collect_if_needed(&self) {
        if self.heap.needs_collection() {
            // SAFETY: `without_memory_limit` runs the closure in a protected Lua call.
            self.without_memory_limit(|l| unsafe { self.heap.collect(l) });
        }
    }

    /// Runs the collector for the equivalent of `kb` kilobytes of allocation. Returns whether a cycle has ended.
    pub(super) fn collect_step(&self, kb: c_int) -> bool {
        // SAFETY: `without_memory_limit` runs the closure in a protected Lua call.
        self.without_memory_limit(|l| unsafe { lua_gc(l, LUA_GCSTEP, kb) == 1 })
    }

    /// Runs `work` with the memory limit lifted. A protected call and the collector allocate a little, which must
    /// succeed even when memory is full.
    fn without_memory_limit(&self, work: impl Fn(State) -> bool) -> bool {
        self.heap.unlimited.set(true);
        let outcome = self.protected_call(work);
        self.heap.unlimited.set(false);
        outcome == Ok(true)
    }

    /// Releases the `KEYS` and `ARGV` tables from the globals and from `references`.
    pub(super) fn forget_arguments(&self, references: &[Reference; 2]) {
        self.arguments_owner.take();
        for (name, reference) in [Slot::Keys, Slot::Argv].into_iter().zip(references) {
            // SAFETY: the main thread is idle, and setting fields that exist raises nothing.
            unsafe {
                name.push(self.main);
                lua_pushboolean(self.main, 0);
                lua_rawset(self.main, LUA_GLOBALSINDEX);
            }
            reference.clear();
        }
    }

    /// Selects the globals that library code sees.
    pub(super) fn set_library_globals(&self, globals: Slot) {
        // SAFETY: the main thread is idle, and setting a field that exists raises nothing.
        unsafe {
            Slot::FunctionEnv.push(self.main);
            lua_getmetatable(self.main, -1);
            Slot::Index.push(self.main);
            globals.push(self.main);
            lua_rawset(self.main, -3);
            lua_pop(self.main, 2);
        }
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: every script run and `Reference` keeps the `Vm` alive, so none of them is left.
        unsafe { lua_close(self.main) };
    }
}

impl Reference {
    /// Releases the value but keeps the registry index.
    pub(super) fn clear(&self) {
        // SAFETY: the main thread is idle, and setting a field that exists raises nothing.
        unsafe {
            lua_pushboolean(self.vm.main, 0);
            lua_rawseti_(self.vm.main, LUA_REGISTRYINDEX, self.index);
        }
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        // SAFETY: the state is alive, and this does not allocate: see `Slot::reserve_all`.
        unsafe { luaL_unref(self.vm.main, LUA_REGISTRYINDEX, self.index) };
    }
}
