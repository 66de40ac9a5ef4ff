//! The Lua interpreter of one shard, with compiled copies of the node's scripts and libraries. It returns NOSCRIPT for
//! EVALSHA if the node-wide script cache (`registry.rs`) lacks the script.

use std::ffi::c_int;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::context::{Kind, Settings};
use super::execute::Input;
use super::heap::Heap;
use super::libraries::{Function, Libraries, Library};
use super::lua::Slot;
use super::registry::{Registry, Retention, Script, Sha, parse_sha};
use super::run::{Event, Pool, Program, Run};
use super::shebang;
use super::vm::{Reference, Vm};
use crate::base::random::random_u64;
use crate::base::shrinking::Map;
use crate::commands::{Error, Outcome};
use crate::resp::{Args, Proto};
use crate::types::rng::Rng;

pub(super) const NO_SCRIPT: Error = Error::text("NOSCRIPT No matching script. Please use EVAL.");
const NO_FUNCTION: Error = Error::text("ERR Function not found");

/// The time limit for loading a library that another shard or node has already accepted. The limit is generous so that
/// the load does not fail on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of evicted scripts that may stay compiled until the next [`Engine::maintain`]. The actual allowance is
/// this number plus 1/[`SWEEP_DIVISOR`] of the compiled scripts.
const MAX_STALE_SCRIPTS: u64 = 64;
/// Stale entries are removed from a cache of compiled programs once they exceed 1/`SWEEP_DIVISOR` of its entries. This
/// keeps the amortized work per removal constant.
const SWEEP_DIVISOR: u64 = 64;
/// The garbage collection work per [`Engine::maintain`], expressed as kilobytes of allocation.
const MAINTENANCE_COLLECT_KB: c_int = 256;
/// The number of garbage collection cycles needed to free all current garbage. One cycle is not enough, because the
/// cycle in progress keeps the objects that it has already marked.
const GC_CYCLES_TO_FREE_ALL: u8 = 2;
/// A step that frees less may have freed only what the collector's own calls allocate.
const MIN_COLLECTED_BYTES: usize = 4 << 10;
/// Compiled scripts are dropped when the Lua heap exceeds 1/`CACHE_DIVISOR` of the memory limit. The node's
/// [`Registry`] keeps their source.
const CACHE_DIVISOR: usize = 2;

/// How a command identifies the script or function to run: by body (EVAL), SHA-1 (EVALSHA) or name (FCALL).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Body,
    Sha,
    Function,
}

#[derive(Clone)]
struct CachedScript {
    script: Arc<Script>,
    program: Program,
}

struct CachedFunction {
    library: Arc<Library>,
    program: Program,
    /// The value of [`Registry::function_removals`] when `library` was last confirmed to be in the registry.
    checked_at: u64,
}

/// The Lua interpreter of one shard.
pub(crate) struct Engine {
    pub(super) registry: Arc<Registry>,
    heap: Rc<Heap>,
    /// The Lua state with its pool of reusable Lua threads and native stacks, created on first use.
    pool: Option<Rc<Pool>>,
    by_sha: Map<Sha, CachedScript>,
    by_body: Map<Arc<[u8]>, CachedScript>,
    /// Compiled functions, by lower-case name.
    functions: Map<Vec<u8>, CachedFunction>,
    lower_case_name: Vec<u8>,
    /// The [`Registry`]'s counts of removed scripts and functions when stale compiled copies were last dropped.
    removals: u64,
    function_removals: u64,
    /// Seeds `math.random`.
    rng: Rng,
    /// The number of garbage collection cycles still needed to free all garbage. `maintained_bytes` is the heap size at
    /// the last [`Engine::maintain`].
    cycles_due: u8,
    maintained_bytes: usize,
}

impl Engine {
    pub(crate) fn new(registry: Arc<Registry>) -> Engine {
        Engine {
            registry,
            heap: Rc::new(Heap::new()),
            pool: None,
            by_sha: Map::default(),
            by_body: Map::default(),
            functions: Map::default(),
            lower_case_name: Vec::new(),
            removals: 0,
            function_removals: 0,
            rng: Rng::new(random_u64()),
            cycles_due: 0,
            maintained_bytes: 0,
        }
    }

    /// Limits the live data of all scripts in this engine. The minimum is 256 KiB.
    pub(crate) fn set_memory_limit(&mut self, bytes: usize) {
        self.heap.set_limit(bytes);
    }

    /// Returns the size of the Lua heap, including garbage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.heap.used()
    }

    #[cfg(test)]
    pub(super) fn compiled_count(&self) -> usize {
        self.by_sha.len() + self.functions.len()
    }

    /// Incrementally frees stale programs, spare stacks and garbage. Call this about ten times per second.
    pub(crate) fn maintain(&mut self) {
        let Some(pool) = self.pool.clone() else { return };
        self.drop_removed_scripts(0);
        self.sweep_functions(0);
        pool.trim();
        // A running script leaves garbage when it ends, even if it allocates nothing more.
        if self.heap.used() != self.maintained_bytes || !pool.is_idle() {
            self.cycles_due = GC_CYCLES_TO_FREE_ALL;
        }
        let bytes_before = self.heap.used();
        if self.cycles_due > 0 && pool.vm.collect_step(MAINTENANCE_COLLECT_KB) {
            self.cycles_due -= 1;
        }
        // A cycle only halves an oversized string table or stack, so cycles continue while they free memory.
        if self.heap.used() + MIN_COLLECTED_BYTES <= bytes_before {
            self.cycles_due = GC_CYCLES_TO_FREE_ALL;
        }
        self.heap.blocks.release_spare();
        self.maintained_bytes = self.heap.used();
    }

    /// Returns the program for the first argument of EVAL, EVALSHA or FCALL, compiling and registering it if needed.
    pub(crate) fn program(&mut self, source: Source, text: &[u8]) -> Result<Program, Error> {
        if self.heap.needs_collection() {
            self.unload_if_full();
        }
        let cached = match source {
            Source::Body => self.by_body.get(text),
            Source::Sha => parse_sha(text).and_then(|sha| self.by_sha.get(&sha)),
            Source::Function => return self.function(text),
        };
        if let Some(CachedScript { script, program }) = cached.filter(|cached| !cached.script.is_removed()) {
            self.registry.touch(script);
            return Ok(program.clone());
        }
        if source == Source::Body {
            return self.compile_script(text, |registry| registry.add(text, Retention::Evictable));
        }
        let script = self.registry.script(text).ok_or(NO_SCRIPT)?;
        self.registry.touch(&script);
        self.compile_script(&script.body, |_| script.clone())
    }

    /// Prepares a script run whose `KEYS` are `args[3..3 + keys]`. The remaining arguments become `ARGV`.
    pub(crate) fn start(
        &mut self,
        program: &Program,
        args: &Args<'_>,
        keys: usize,
        proto: Proto,
        most_reply_bytes: usize,
    ) -> Result<Run, Error> {
        let settings = Settings {
            client_proto: proto,
            max_reply_bytes: most_reply_bytes,
            replicates: true.into(),
            random: self.rng.next_u64().into(),
            ..Settings::default()
        };
        Run::start(self.pool()?, program, &Input { args: *args, keys }, settings)
    }

    /// Compiles the libraries from a snapshot, without changing the registry.
    pub(crate) fn compile_libraries<'a>(&mut self, codes: impl Iterator<Item = &'a [u8]>) -> Result<Libraries, Error> {
        let mut libraries = Libraries::default();
        for code in codes {
            self.add_library(&mut libraries, code, RELOAD_TIMEOUT)?;
        }
        Ok(libraries)
    }

    /// Checks that the libraries from a snapshot would load under `script-max-memory`, in an engine of their own.
    pub(crate) fn check_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>, max_bytes: usize) -> Result<(), String> {
        let mut engine = Engine::new(Arc::default());
        engine.set_memory_limit(max_bytes);
        engine
            .compile_libraries(codes)
            .map(drop)
            .map_err(|error| format!("a library of functions does not load: {error}"))
    }

    #[inline]
    fn pool(&mut self) -> Result<&Rc<Pool>, Error> {
        match &mut self.pool {
            Some(pool) => Ok(pool),
            none => Ok(none.insert(Rc::new(Pool::new(Vm::new(self.heap.clone())?)))),
        }
    }

    /// Drops all compiled programs if the live Lua data exceeds the memory limit while no script is running. Such data,
    /// for example in the variables of a library, would otherwise make every later script fail.
    #[cold]
    fn unload_if_full(&mut self) {
        let Some(pool) = self.pool.as_ref().filter(|pool| pool.is_idle()) else { return };
        pool.vm.collect_if_needed();
        if self.heap.needs_collection() {
            self.functions.clear();
            self.by_sha.clear();
            self.by_body.clear();
        }
    }

    pub(super) fn compile_script(
        &mut self,
        body: &[u8],
        register: impl FnOnce(&Registry) -> Arc<Script>,
    ) -> Result<Program, Error> {
        self.drop_removed_scripts(MAX_STALE_SCRIPTS);
        if self.heap.used() > self.heap.limit() / CACHE_DIVISOR {
            self.by_sha.clear();
            self.by_body.clear();
        }
        let (flags, source) = shebang::parse_script(body)?;
        let prefix = "ERR Error compiling script (new function): ";
        let function = self.pool()?.vm.compile(source, c"@user_script", Slot::ScriptEnv, prefix)?;
        let script = register(&self.registry);
        // SHA-1 has collisions. As in Redis, the body that was registered first under a SHA-1 is the one that runs.
        if *script.body != *body {
            return self.program(Source::Sha, &script.sha);
        }
        let program = Program::new(function, Kind::Script, &script.sha, flags);
        let cached = CachedScript { script, program: program.clone() };
        self.by_sha.insert(cached.script.sha, cached.clone());
        self.by_body.insert(cached.script.body.clone(), cached);
        Ok(program)
    }

    pub(super) fn drop_removed_scripts(&mut self, tolerated: u64) {
        let removals = self.registry.removals();
        if removals - self.removals > tolerated + self.by_sha.len() as u64 / SWEEP_DIVISOR {
            self.by_sha.retain(|_, cached| !cached.script.is_removed());
            self.by_body.retain(|_, cached| !cached.script.is_removed());
            (self.removals, self.cycles_due) = (removals, GC_CYCLES_TO_FREE_ALL);
        }
    }

    pub(super) fn drop_removed_functions(&mut self) {
        self.sweep_functions(self.functions.len() as u64 / SWEEP_DIVISOR);
    }

    fn sweep_functions(&mut self, tolerated: u64) {
        let removals = self.registry.function_removals();
        if removals - self.function_removals > tolerated {
            let libraries = self.registry.libraries();
            self.functions.retain(|name, cached| {
                libraries.with_function(name).is_some_and(|library| Arc::ptr_eq(library, &cached.library))
            });
            (self.function_removals, self.cycles_due) = (removals, GC_CYCLES_TO_FREE_ALL);
        }
    }

    fn function(&mut self, name: &[u8]) -> Result<Program, Error> {
        let removals = self.registry.function_removals();
        self.lower_case_name.clear();
        self.lower_case_name.extend(name.iter().map(u8::to_ascii_lowercase));
        match self.functions.get(&self.lower_case_name) {
            Some(cached) if cached.checked_at == removals => Ok(cached.program.clone()),
            _ => self.look_up_function(&name.to_ascii_lowercase(), removals),
        }
    }

    /// Finds a function in the registry, and runs the code of its library unless the compiled copy is still valid.
    #[cold]
    fn look_up_function(&mut self, name: &[u8], checked_at: u64) -> Result<Program, Error> {
        self.drop_removed_functions();
        let library = self.registry.library_with_function(name).ok_or(NO_FUNCTION)?;
        if let Some(cached) = self.functions.get_mut(name).filter(|cached| Arc::ptr_eq(&cached.library, &library)) {
            cached.checked_at = checked_at;
            return Ok(cached.program.clone());
        }
        self.functions.remove(name);
        for (function, callback) in self.run_library(shebang::parse_library(&library.code)?.1, RELOAD_TIMEOUT)? {
            let program = Program::new(callback, Kind::Function, &function.name, Some(function.flags));
            let cached = CachedFunction { library: library.clone(), program, checked_at };
            self.functions.insert(function.name.to_ascii_lowercase(), cached);
        }
        self.functions.get(name).map(|cached| cached.program.clone()).ok_or(NO_FUNCTION)
    }

    /// Compiles a library and adds it to `libraries`. Fails if its name is taken.
    pub(super) fn add_library(&mut self, libraries: &mut Libraries, code: &[u8], timeout: Duration) -> Outcome {
        let library = self.read_library(code, timeout, |name| libraries.contains(name))?;
        libraries.insert(&[library]).map(drop)
    }

    /// Runs `code` to discover its functions. Fails if the library's name is taken.
    pub(super) fn read_library(
        &mut self,
        code: &[u8],
        timeout: Duration,
        is_taken: impl FnOnce(&[u8]) -> bool,
    ) -> Result<Arc<Library>, Error> {
        let (name, source) = shebang::parse_library(code)?;
        if is_taken(&name) {
            return Err(Error::concat(&[b"ERR Library '", &name, b"' already exists"]));
        }
        let functions: Vec<_> = self.run_library(source, timeout)?.into_iter().map(|(function, _)| function).collect();
        if functions.is_empty() {
            return Err(Error::text("ERR No functions registered"));
        }
        Ok(Arc::new(Library { name, code: code.into(), functions }))
    }

    fn run_library(&mut self, source: &[u8], timeout: Duration) -> Result<Vec<(Function, Reference)>, Error> {
        let vm = self.pool()?.vm.clone();
        let chunk = vm.compile(source, c"@user_function", Slot::FunctionEnv, "ERR Error compiling function: ")?;
        let program = Program::new(chunk, Kind::Library, b"", None);
        let mut run = self.start(&program, &Args::new(&[], &[], &[]), 0, Proto::Resp2, usize::MAX)?;
        let started = Instant::now();
        vm.set_library_globals(Slot::LoadGlobals);
        while run.resume() != Event::Done {
            if started.elapsed() > timeout {
                run.abort(&Error::text("ERR FUNCTION LOAD timeout"));
            }
        }
        vm.set_library_globals(Slot::FunctionGlobals);
        run.registered().map_err(|text| Error::concat(&[b"ERR Error registering functions: ", text]))
    }
}
