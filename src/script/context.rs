//! The state that both sides of a script run share: the script, and the *host* (the shard's code that resumes it). Also
//! implements the switch from the script to the host.
//!
//! Everything that a run owns lives in its [`Context`] rather than on its native stack, so the stack can be abandoned
//! at any suspension.

use std::cell::{Cell, RefCell, UnsafeCell};
use std::ptr;
use std::rc::Rc;

use corosensei::Yielder;

use super::heap::Heap;
use super::lua::*;
use super::register_function::RegisteredFunctions;
use super::vm::{Reference, Vm};
use crate::resp::{Out, Proto, Span};

/// The number of Lua instructions after which a script yields to the shard, so that the shard can check the time.
const TICK_INSTRUCTIONS: usize = 10_000;
/// The minimum number of Lua instructions between two yields of a script. A script yields more often as the heap grows,
/// because one instruction, such as a string comparison, can take time proportional to the heap size.
const MIN_TICK_INSTRUCTIONS: usize = 200;
const TICK_SCALE_BYTES: usize = 1 << 20;
/// The cost of one loop iteration in a native library function. It is expressed in bytes of work, the unit that
/// [`charge`] takes.
pub(super) const LOOP_ITERATION_COST: usize = 64;

thread_local! {
    /// The context of the script run that is currently executing on this thread.
    pub static CURRENT: Cell<*const Context> = const { Cell::new(ptr::null()) };
}

/// The reason why a script yields to the shard before it ends.
pub(super) enum Suspension {
    Call,
    Check,
    Tick,
    /// The script has exceeded the memory limit. The run must not be resumed.
    OutOfMemory,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Script,
    Function,
    /// The top-level code of a library, which registers its functions.
    Library,
}

/// The state that is reset for each script run.
#[derive(Default)]
pub(super) struct Settings {
    pub kind: Kind,
    /// The index in Lua's registry of the function to run.
    pub function: c_int,
    pub client_proto: Proto,
    pub max_reply_bytes: usize,
    /// The protocol chosen with `redis.setresp`.
    pub proto: Cell<Proto>,
    /// Whether commands are replicated, as chosen with `redis.set_repl`.
    pub replicates: Cell<bool>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    pub failed_in_call: Cell<bool>,
}

#[derive(Default)]
pub(super) struct Buffers {
    /// The argument bytes of a `redis.call`. After the command has run, this buffer is reused to make the reply
    /// contiguous if the reply has attachments.
    pub words: Vec<u8>,
    pub spans: Vec<Span>,
    /// The reply to the current `redis.call`. After the script has ended, it holds the script's own reply.
    pub reply: Out,
}

/// An error that no `pcall` has caught.
pub(super) struct Failure {
    pub message: Vec<u8>,
    /// The position as `source:line`.
    pub position: Option<Vec<u8>>,
    pub from_call: bool,
}

pub(super) struct Context {
    pub vm: Rc<Vm>,
    pub thread: State,
    /// The registry reference that keeps `thread` alive.
    pub anchor: Reference,
    /// The registry references that hold `KEYS` and `ARGV`.
    pub arguments: [Reference; 2],
    pub settings: Settings,
    /// The lowest native stack address at which a recursion may still go one level deeper. The stack grows downwards.
    pub recursion_floor: usize,
    pub yielder: Cell<*const Yielder<(), Suspension>>,
    /// The Lua thread that was executing when the run was suspended: either `thread` or a coroutine that the script
    /// created.
    pub suspended_in: Cell<State>,
    /// The command and reply buffers. The shard may access them while the script waits for a command and after the run
    /// ends. At all other times they belong to the script.
    pub buffers: UnsafeCell<Buffers>,
    pub failure: Cell<Option<Failure>>,
    /// The functions that a library has registered so far.
    pub registered: RefCell<RegisteredFunctions>,
}

/// Returns the context of the current script run. The caller must be executing inside a run.
#[inline]
pub(super) unsafe fn current<'a>() -> &'a Context {
    // SAFETY: `Run::resume` points `CURRENT` at a run's context while that run executes.
    unsafe { &*CURRENT.get() }
}

impl Context {
    #[inline]
    pub(super) unsafe fn suspend(&self, l: State, why: Suspension) {
        self.suspended_in.set(l);
        // SAFETY: the yielder is on this run's native stack, which is executing. When `suspend` returns, `l` is the
        // running Lua thread again.
        unsafe {
            (*self.yielder.get()).suspend(why);
            if self.vm.arguments_owner.get() != self.thread && self.settings.kind == Kind::Script {
                self.publish_arguments(l);
            }
        }
    }

    /// Sets the globals `KEYS` and `ARGV` to this run's tables.
    #[inline]
    unsafe fn publish_arguments(&self, l: State) {
        // SAFETY: each iteration pushes a key and a value and stores them in the globals, which are a table.
        unsafe {
            for (name, table) in [Slot::Keys, Slot::Argv].into_iter().zip(&self.arguments) {
                name.push(l);
                lua_rawgeti_(l, LUA_REGISTRYINDEX, table.index);
                lua_rawset(l, LUA_GLOBALSINDEX);
            }
        }
        self.vm.arguments_owner.set(self.thread);
    }

    /// Ends the run in a way that the script cannot catch.
    pub(super) unsafe fn out_of_memory(&self, l: State) -> ! {
        // SAFETY: by the contract in `script/mod.rs`, no frame has a destructor to run, so the native stack may be
        // abandoned.
        unsafe { self.suspend(l, Suspension::OutOfMemory) };
        unreachable!("a run that is out of memory is not resumed")
    }
}

/// Accounts for `bytes` of work done in native code, and yields to the shard when the script's work budget is used up.
/// Native code executes no Lua instructions, so the instruction hook would never interrupt it.
///
/// May suspend the run, and needs two free Lua stack slots.
#[inline]
pub(super) unsafe fn charge(l: State, bytes: usize) {
    // SAFETY: the caller is inside a script run, and allows this call to suspend it.
    unsafe {
        if current().vm.heap.spend(bytes) {
            checkpoint(l);
        }
    }
}

/// Returns whether the native stack has room for a recursion. A depth limit alone is not enough: an `xpcall` handler
/// runs on top of the frames that raised the error, and can start another recursion there.
#[inline]
pub(super) unsafe fn may_recurse() -> bool {
    let marker = 0u8;
    // SAFETY: the caller is inside a script run.
    (&raw const marker).addr() > unsafe { current() }.recursion_floor
}

/// Enforces the script memory limit, and yields so that the shard can check the time.
#[cold]
pub(super) unsafe fn checkpoint(l: State) {
    // SAFETY: `l` is the running thread of the current run, and only references live across the suspension.
    unsafe {
        let context = current();
        let heap = &context.vm.heap;
        if heap.needs_collection() && !heap.collect(l) {
            context.out_of_memory(l);
        }
        context.suspend(l, Suspension::Tick);
        schedule_checkpoint(l, heap);
    }
}

#[inline]
pub(super) unsafe fn schedule_checkpoint(l: State, heap: &Heap) {
    // The hook must not raise errors, because Lua would run an `xpcall` handler with hooks disabled.
    unsafe extern "C-unwind" fn hook(l: State, _: *mut lua_Debug) {
        // SAFETY: the hook is set only on Lua threads that execute inside a script run, and Lua reserves stack slots
        // for it.
        unsafe { checkpoint(l) };
    }
    let instructions = match heap.used() / TICK_SCALE_BYTES {
        0 => TICK_INSTRUCTIONS,
        scale => (TICK_INSTRUCTIONS / scale).max(MIN_TICK_INSTRUCTIONS),
    };
    heap.renew_budget();
    // SAFETY: only sets fields of the live thread `l`.
    unsafe { lua_sethook(l, Some(hook), LUA_MASKCOUNT, instructions as c_int) };
}
