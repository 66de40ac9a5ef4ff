//! What the host and the script's side of a run share, and the switch from the script to the host.
//!
//! Whatever a run owns is here and not on its native stack, so that the stack can be abandoned at any suspension.

use std::cell::{Cell, RefCell, UnsafeCell};
use std::ptr;
use std::rc::Rc;

use corosensei::Yielder;

use super::heap::Heap;
use super::lua::*;
use super::register::Registered;
use super::vm::{Reference, Vm};
use crate::resp::{Out, Proto, Span};

/// Instructions between two ticks.
const TICK_INSTRUCTIONS: usize = 10_000;
/// One instruction can take time in proportion to the heap (a comparison of strings): ticks come closer as that grows.
const MIN_TICK_INSTRUCTIONS: usize = 200;
const TICK_SCALE_BYTES: usize = 1 << 20;
/// What one round of a loop in a library function counts as: see [`charge`].
pub const STEP: usize = 64;

thread_local! {
    /// The context of the run that executes now.
    pub static CURRENT: Cell<*const Context> = const { Cell::new(ptr::null()) };
}

/// Why a run returns to the host before its end.
pub enum Suspension {
    Call,
    Check,
    Tick,
    /// It is not to be resumed.
    OutOfMemory,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Script,
    Function,
    /// The code of a library, which registers its functions.
    Library,
}

/// What starts anew with each run.
#[derive(Default)]
pub struct Settings {
    pub kind: Kind,
    /// The registry index of the function to run.
    pub function: c_int,
    pub client_proto: Proto,
    pub most_reply_bytes: usize,
    /// `redis.setresp`.
    pub proto: Cell<Proto>,
    /// `redis.set_repl`.
    pub replicates: Cell<bool>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    pub failed_in_call: Cell<bool>,
}

#[derive(Default)]
pub struct Buffers {
    /// The arguments of a call; afterwards its reply, if that has to be put together.
    pub words: Vec<u8>,
    pub spans: Vec<Span>,
    /// The reply of a call; at the end that of the script.
    pub reply: Out,
}

/// An error that no `pcall` has caught.
pub struct Failure {
    pub message: Vec<u8>,
    /// `source:line`.
    pub position: Option<Vec<u8>>,
    pub from_call: bool,
}

pub struct Context {
    pub vm: Rc<Vm>,
    pub thread: State,
    /// Holds `thread`.
    pub anchor: Reference,
    /// Hold `KEYS` and `ARGV`.
    pub arguments: [Reference; 2],
    pub settings: Settings,
    /// The address on the native stack below which no recursion may begin or go deeper.
    pub recursion_floor: usize,
    pub yielder: Cell<*const Yielder<(), Suspension>>,
    /// `thread`, or the Lua coroutine in which the run was suspended.
    pub suspended_in: Cell<State>,
    /// The host's after a call or the end, else the script's.
    pub buffers: UnsafeCell<Buffers>,
    pub failure: Cell<Option<Failure>>,
    /// What a library has registered so far.
    pub registered: RefCell<Registered>,
}

/// The context of the caller, which is part of a run.
#[inline]
pub unsafe fn current<'a>() -> &'a Context {
    &*CURRENT.get()
}

impl Context {
    #[inline]
    pub unsafe fn suspend(&self, l: State, why: Suspension) {
        self.suspended_in.set(l);
        (*self.yielder.get()).suspend(why);
        if self.vm.arguments_owner.get() != self.thread && self.settings.kind == Kind::Script {
            self.publish_arguments(l);
        }
    }

    /// Makes the globals `KEYS` and `ARGV` this run's.
    unsafe fn publish_arguments(&self, l: State) {
        for (name, table) in [Slot::Keys, Slot::Argv].into_iter().zip(&self.arguments) {
            name.push(l);
            lua_rawgeti_(l, LUA_REGISTRYINDEX, table.index);
            lua_rawset(l, LUA_GLOBALSINDEX);
        }
        self.vm.arguments_owner.set(self.thread);
    }

    /// Ends the run in a way that the script cannot catch.
    pub unsafe fn out_of_memory(&self, l: State) -> ! {
        self.suspend(l, Suspension::OutOfMemory);
        unreachable!("a run that is out of memory is not resumed")
    }
}

/// Counts work that executes no Lua instructions, in bytes handled. May suspend; needs two free stack slots.
#[inline]
pub unsafe fn charge(l: State, bytes: usize) {
    if current().vm.heap.spend(bytes) {
        checkpoint(l);
    }
}

/// Whether the native stack has room for a recursion. A depth limit alone is not enough: the handler of an `xpcall` runs on
/// top of the frames that raised the error, and can start the next recursion there.
#[inline]
pub unsafe fn may_recurse() -> bool {
    let marker = 0u8;
    (&raw const marker).addr() > current().recursion_floor
}

/// Enforces the memory limit and lets the host look at the clock.
#[cold]
pub unsafe fn checkpoint(l: State) {
    let context = current();
    let heap = &context.vm.heap;
    if heap.needs_collection() && !heap.collect(l) {
        context.out_of_memory(l);
    }
    context.suspend(l, Suspension::Tick);
    schedule_checkpoint(l, heap);
}

#[inline]
pub unsafe fn schedule_checkpoint(l: State, heap: &Heap) {
    // The hook raises no error of its own: Lua would run the handler of an `xpcall` with hooks switched off.
    unsafe extern "C-unwind" fn hook(l: State, _: *mut lua_Debug) {
        checkpoint(l);
    }
    let instructions = match heap.used() / TICK_SCALE_BYTES {
        0 => TICK_INSTRUCTIONS,
        scale => (TICK_INSTRUCTIONS / scale).max(MIN_TICK_INSTRUCTIONS),
    };
    heap.renew_budget();
    lua_sethook(l, Some(hook), LUA_MASKCOUNT, instructions as c_int);
}
