//! The shard's side of a script run (one execution of a script or function), and the pool of reusable Lua threads and
//! native stacks.
//!
//! Invariants
//! - A run is ended early by abandoning its native stack and its Lua thread, which a script cannot catch.
//! - A Lua thread is reused only after a successful run.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::rc::Rc;

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult};

use super::context::{CURRENT, Context, Failure, Kind, Settings, Suspension, current};
use super::execute::{self, Input};
use super::libraries::Function;
use super::lua::{LUA_ERRMEM, LUA_ERRRUN, LUA_OK, c_int, lua_pushboolean};
use super::shebang::ScriptFlags;
use super::vm::{OUT_OF_MEMORY, Reference, Vm};
use crate::base::sys;
use crate::commands::Error;
use crate::resp::{Args, Out, Proto, Writer};

/// The maximum number of concurrent script runs per shard. The native stack of each run takes two memory mappings, and
/// a process may have only about 65,000.
pub(super) const MAX_RUNS: usize = 4096;
/// The virtual size of a run's native stack. It covers [`STACK_RESERVE_BYTES`], plus the deepest recursion that the
/// 8000 slots of a Lua stack allow.
const STACK_BYTES: usize = 8 << 20;
/// The part of a run's native stack that is reserved for Lua's 225 nested C calls and one pattern match.
const STACK_RESERVE_BYTES: usize = 4 << 20;
/// The largest command or reply buffer capacity that is kept for reuse by the next script run.
const MAX_KEPT_BUFFER_BYTES: usize = 16 << 10;
/// While the Lua heap is at most this large, `KEYS` and `ARGV` of a finished run are not released until the next run
/// replaces them.
const SMALL_HEAP_BYTES: usize = 128 << 10;
/// The maximum number of spare native stacks that one [`Pool::trim`] unmaps.
const MAX_STACKS_FREED_PER_TRIM: usize = 32;

/// A compiled script or function. It is valid only for the engine that compiled it.
#[derive(Clone)]
pub(crate) struct Program(Rc<CompiledProgram>);

struct CompiledProgram {
    function: Reference,
    kind: Kind,
    name: Box<[u8]>,
    flags: Option<ScriptFlags>,
}

impl Program {
    pub(super) fn new(function: Reference, kind: Kind, name: &[u8], flags: Option<ScriptFlags>) -> Program {
        Program(Rc::new(CompiledProgram { function, kind, name: name.into(), flags }))
    }

    /// Returns the declared flags, or `None` for a script without a shebang.
    pub(crate) fn flags(&self) -> Option<ScriptFlags> {
        self.0.flags
    }

    /// Returns the SHA-1 of a script in hex, or the name of a function.
    pub(crate) fn name(&self) -> &[u8] {
        &self.0.name
    }
}

/// Why [`Run::resume`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The script has called `redis.call` or `redis.pcall`. [`Run::call`] returns the command.
    Call,
    /// The script has called `redis.acl_check_cmd`. The shard must reply with 1, 0, or an error for the script to
    /// raise.
    Check,
    /// The script has yielded so that the shard can check the time and serve other clients.
    Tick,
    Done,
}

/// A command issued by a script.
pub(crate) struct ScriptCall<'a> {
    pub args: Args<'a>,
    pub proto: Proto,
    /// Whether the command is replicated. It is false after `redis.set_repl(redis.REPL_NONE)`.
    pub replicates: bool,
    /// The buffer to which the shard must write exactly one reply.
    pub reply: &'a mut Out,
}

pub(super) struct Pool {
    pub vm: Rc<Vm>,
    spare: RefCell<Vec<(Box<Context>, DefaultStack)>>,
    runs: Cell<usize>,
    /// The peak number of concurrent script runs since the last [`Pool::trim`].
    peak_runs: Cell<usize>,
}

impl Pool {
    pub(super) fn new(vm: Rc<Vm>) -> Pool {
        Pool { vm, spare: RefCell::default(), runs: Cell::new(0), peak_runs: Cell::new(0) }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.runs.get() == 0
    }

    /// Frees some of the spare native stacks that no script needed since the last call, keeping at least one.
    pub(super) fn trim(&self) {
        let needed = self.peak_runs.replace(self.runs.get()).max(1) - self.runs.get();
        let mut spare = self.spare.borrow_mut();
        let surplus = spare.len().saturating_sub(needed);
        spare.drain(..surplus.min(MAX_STACKS_FREED_PER_TRIM));
    }

    #[inline]
    fn take(&self) -> Result<(Box<Context>, DefaultStack), Error> {
        let (mut context, stack) = self.spare.borrow_mut().pop().map_or_else(|| self.create_context_and_stack(), Ok)?;
        if context.thread.is_null() {
            // SAFETY: the closure runs in a protected Lua call, which catches allocation errors.
            context.thread = self.vm.protected_call(|l| unsafe { execute::new_thread(l, context.anchor.index) })?;
        }
        self.runs.set(self.runs.get() + 1);
        self.peak_runs.set(self.peak_runs.get().max(self.runs.get()));
        Ok((context, stack))
    }

    #[cold]
    fn create_context_and_stack(&self) -> Result<(Box<Context>, DefaultStack), Error> {
        if self.runs.get() >= MAX_RUNS {
            return Err(Error::text("ERR Too many scripts are running at once"));
        }
        let stack = DefaultStack::new(STACK_BYTES)
            .map_err(|error| Error::with(format!("ERR Can't allocate a stack for the script: {error}")))?;
        sys::avoid_huge_pages(stack.limit().get()..stack.base().get());
        let place = || {
            // SAFETY: the closure runs in a protected Lua call, which catches allocation errors.
            self.vm.protected_call(|l| unsafe {
                lua_pushboolean(l, 0);
                self.vm.reference(l)
            })
        };
        let context = Context {
            vm: self.vm.clone(),
            thread: ptr::null_mut(),
            anchor: place()?,
            arguments: [place()?, place()?],
            settings: Settings::default(),
            recursion_floor: stack.limit().get() + STACK_RESERVE_BYTES,
            yielder: Cell::default(),
            suspended_in: Cell::default(),
            buffers: Default::default(),
            failure: Cell::default(),
            registered: RefCell::default(),
        };
        Ok((Box::new(context), stack))
    }
}

/// One execution of a [`Program`]. Dropping a `Run` aborts the script immediately.
pub(crate) struct Run {
    pool: Rc<Pool>,
    program: Program,
    /// The run's context: an owned box, held as a raw pointer because the run's suspended native stack has references
    /// to it.
    context: NonNull<Context>,
    coroutine: ManuallyDrop<Coroutine<(), Suspension, c_int>>,
    last: Event,
    succeeded: bool,
    killed: bool,
}

impl Run {
    /// Creates a run and copies its arguments into the interpreter. Executes no script code.
    #[inline]
    pub(super) fn start(
        pool: &Rc<Pool>,
        program: &Program,
        input: &Input<'_>,
        settings: Settings,
    ) -> Result<Run, Error> {
        assert!(Rc::ptr_eq(&pool.vm, &program.0.function.vm), "a program runs in the engine that made it");
        pool.vm.collect_if_needed();
        let (mut context, stack) = pool.take()?;
        context.settings = Settings { kind: program.0.kind, function: program.0.function.index, ..settings };
        context.suspended_in.set(context.thread);
        let input = ptr::from_ref(input).cast();
        // SAFETY: `resume` sets the current context. `input` is read only during the first `resume`, which is called
        // below.
        let coroutine = Coroutine::with_stack(stack, move |yielder, ()| unsafe {
            current().yielder.set(yielder);
            execute::run(current(), input)
        });
        let mut run = Run {
            pool: pool.clone(),
            program: program.clone(),
            context: NonNull::from(Box::leak(context)),
            coroutine: ManuallyDrop::new(coroutine),
            last: Event::Tick,
            succeeded: false,
            killed: false,
        };
        run.resume();
        Ok(run)
    }

    /// Executes the script up to its next event.
    #[inline]
    pub(crate) fn resume(&mut self) -> Event {
        if self.last == Event::Done {
            return Event::Done;
        }
        if self.killed {
            let command = if self.program.0.kind == Kind::Script { "SCRIPT" } else { "FUNCTION" };
            return self.abort(&Error::with(format!("ERR Script killed by user with {command} KILL...")));
        }
        CURRENT.set(self.context.as_ptr());
        self.pool.vm.heap.running.set(self.context().suspended_in.get());
        let outcome = self.coroutine.resume(());
        self.pool.vm.heap.running.take();
        CURRENT.set(ptr::null());
        self.last = match outcome {
            CoroutineResult::Yield(Suspension::Call) => Event::Call,
            CoroutineResult::Yield(Suspension::Check) => Event::Check,
            CoroutineResult::Yield(Suspension::Tick) => Event::Tick,
            CoroutineResult::Yield(Suspension::OutOfMemory) => self.abort(&OUT_OF_MEMORY),
            CoroutineResult::Return(LUA_OK) => {
                self.succeeded = true;
                Event::Done
            }
            CoroutineResult::Return(status) => self.end_with_status(status),
        };
        self.last
    }

    /// Returns the pending command, after [`Event::Call`] or [`Event::Check`].
    #[inline]
    pub(crate) fn call(&mut self) -> ScriptCall<'_> {
        assert!(matches!(self.last, Event::Call | Event::Check), "the script is not waiting for a reply");
        let Context { buffers, settings, .. } = self.context();
        // SAFETY: the script holds no reference to the buffers while it waits for a command's reply.
        let buffers = unsafe { &mut *buffers.get() };
        ScriptCall {
            args: Args::new(&buffers.words, &buffers.spans, &[]),
            proto: settings.proto.get(),
            replicates: settings.replicates.get(),
            reply: &mut buffers.reply,
        }
    }

    /// Makes the next [`Run::resume`] end the run with an error.
    pub(crate) fn kill(&mut self) {
        self.killed = true;
    }

    /// Returns the reply for the client, after [`Event::Done`].
    #[inline]
    pub(crate) fn reply(&mut self) -> &mut Out {
        assert!(self.last == Event::Done, "the script has not ended");
        // SAFETY: the run has ended, so the script never accesses the buffers again.
        unsafe { &mut (*self.context().buffers.get()).reply }
    }

    /// Returns whether the reply is an error from one of the script's commands, either raised or returned.
    pub(crate) fn failed_in_call(&self) -> bool {
        self.context().settings.failed_in_call.get()
    }

    /// Returns the functions that a library registered, or its error text, after [`Event::Done`].
    pub(super) fn registered(&mut self) -> Result<Vec<(Function, Reference)>, &[u8]> {
        if self.succeeded {
            Ok(self.context().registered.take().into_functions())
        } else {
            Err(self.reply().buf[1..].trim_ascii_end())
        }
    }

    fn context(&self) -> &Context {
        // SAFETY: `self` owns the context until it is dropped, and only shared references exist until then.
        unsafe { self.context.as_ref() }
    }

    #[cold]
    fn end_with_status(&mut self, status: c_int) -> Event {
        let error = match (status, self.context().failure.take()) {
            (LUA_ERRRUN, Some(failure)) => return self.fail(failure),
            (LUA_ERRMEM, _) => OUT_OF_MEMORY,
            _ => Error::concat(&[b"ERR Error running script ", self.program.name(), b", error in error handling"]),
        };
        self.fail(Failure { message: error.message().to_vec(), position: None, from_call: false })
    }

    /// Ends a suspended script run with `error` as its reply.
    #[cold]
    pub(super) fn abort(&mut self, error: &Error) -> Event {
        // SAFETY: the suspended Lua thread is alive. It is either the run's own thread, or a coroutine that is kept
        // alive by the stack of the thread that resumed it.
        let position = unsafe { execute::position(self.context().suspended_in.get(), 0) };
        self.fail(Failure { message: error.message().to_vec(), position, from_call: false })
    }

    fn fail(&mut self, Failure { mut message, position, from_call }: Failure) -> Event {
        if let Some(position) = position.filter(|_| self.program.0.kind != Kind::Library) {
            message.extend([b" script: ", self.program.name(), b", on ", &position, b"."].concat());
        }
        let settings = &self.context().settings;
        let fits = message.len() <= settings.max_reply_bytes.max(MAX_KEPT_BUFFER_BYTES);
        settings.failed_in_call.set(from_call && fits);
        self.last = Event::Done;
        self.reply().clear();
        Writer::new(self.reply(), Proto::Resp2).error(if fits {
            &message
        } else {
            super::convert::REPLY_TOO_LARGE_ERROR
        });
        Event::Done
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // SAFETY: `coroutine` and `context` are not used again. No frame of a suspended run has a destructor, and
        // discarding the native stack removes all references to the context. Lua coroutines that were active keep the
        // status "normal", so Lua refuses to resume them.
        let (stack, mut context) = unsafe {
            let mut coroutine = ManuallyDrop::take(&mut self.coroutine);
            coroutine.force_reset();
            (coroutine.into_stack(), Box::from_raw(self.context.as_ptr()))
        };
        let buffers = context.buffers.get_mut();
        if buffers.words.capacity().max(buffers.reply.buf.capacity()) > MAX_KEPT_BUFFER_BYTES
            || !buffers.reply.attached.is_empty()
        {
            *buffers = Default::default();
        }
        if !self.succeeded {
            context.thread = ptr::null_mut();
            context.anchor.clear();
            context.registered.take();
        }
        if self.pool.vm.heap.used() > SMALL_HEAP_BYTES {
            self.pool.vm.forget_arguments(&context.arguments);
            self.pool.vm.collect_if_needed();
        }
        self.pool.runs.set(self.pool.runs.get() - 1);
        self.pool.spare.borrow_mut().push((context, stack));
    }
}
