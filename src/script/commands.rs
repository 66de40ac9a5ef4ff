//! The SCRIPT and FUNCTION subcommands that do not involve a running script, such as LOAD and FLUSH. Each one is
//! atomic. KILL and STATS are in `shard/scripts/admin.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::engine::{Engine, NO_SCRIPT};
use super::libraries::{Libraries, Library};
use super::lua::MAX_SOURCE_BYTES;
use super::registry::Retention;
use crate::commands::{Error, Outcome, c_string};
use crate::rdb::{self, Compression, RestoreError};
use crate::resp::{Args, Writer};
use crate::types::glob::{self, Case};

/// The time limit for running a library's top-level code, as in Redis.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// The total time limit for all libraries in a FUNCTION RESTORE payload.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);

impl Engine {
    /// Runs SCRIPT LOAD, EXISTS, FLUSH, SHOW or DEBUG. The caller has checked the arity.
    pub(crate) fn script_command(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
        match &args.get(1).to_ascii_lowercase()[..] {
            b"load" => {
                let body = args.get(2);
                out.bulk(self.compile_script(body, |registry| registry.add(body, Retention::UntilFlush))?.name());
            }
            b"exists" => {
                out.array(args.len() - 2);
                args.iter_from(2).for_each(|sha| out.int(self.registry.script(sha).is_some().into()));
            }
            b"show" => out.bulk(&self.registry.script(args.get(2)).ok_or(NO_SCRIPT)?.body),
            b"flush" if is_flush_syntax(args) => {
                self.registry.flush_scripts();
                self.drop_removed_scripts(0);
                out.ok();
            }
            b"flush" => return Err(Error::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            b"debug" if args.is(2, "no") => out.ok(),
            b"debug" if args.is(2, "yes") || args.is(2, "sync") => {
                return Err(Error::text("ERR SCRIPT DEBUG is not supported: there is no Lua debugger"));
            }
            b"debug" => return Err(Error::text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
            _ => return Err(Error::subcommand_syntax(args)),
        }
        Ok(())
    }

    /// Runs FUNCTION LOAD, DELETE, LIST, DUMP, RESTORE or FLUSH. The caller has checked the arity. Only one writing
    /// subcommand may run at a time on a node.
    pub(crate) fn function_command(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
        match &args.get(1).to_ascii_lowercase()[..] {
            b"list" => return list(&self.registry.libraries(), args, out),
            b"dump" => out.bulk(&dump(&self.registry.libraries())),
            b"load" => out.bulk(&self.load(args)?.name),
            b"delete" => {
                let missing = Error::text("ERR Library not found");
                self.registry.change_libraries(|libraries| libraries.remove(args.get(2)).ok_or(missing))?;
                out.ok();
            }
            b"restore" if args.len() <= 4 => {
                self.restore(args)?;
                out.ok();
            }
            b"flush" if is_flush_syntax(args) => {
                self.registry.set_libraries(Libraries::default());
                out.ok();
            }
            b"flush" if args.len() == 3 => {
                return Err(Error::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
            }
            _ => return Err(Error::subcommand_syntax(args)),
        }
        self.drop_removed_functions();
        Ok(())
    }

    fn load(&mut self, args: &Args<'_>) -> Result<Arc<Library>, Error> {
        let (options, code) = (2..args.len() - 1, args.get(args.len() - 1));
        if let Some(unknown) = options.clone().find(|i| !args.is(*i, "replace")) {
            return Err(Error::concat(&[b"ERR Unknown option given: ", c_string(args.get(unknown))]));
        }
        let registry = self.registry.clone();
        let library = self.read_library(code, LOAD_TIMEOUT, |name| options.is_empty() && registry.has_library(name))?;
        registry.change_libraries(|libraries| libraries.insert(std::slice::from_ref(&library)))?;
        Ok(library)
    }

    fn restore(&mut self, args: &Args<'_>) -> Outcome {
        let policy = args.opt(3).unwrap_or(b"append").to_ascii_lowercase();
        if !matches!(&policy[..], b"flush" | b"append" | b"replace") {
            return Err(Error::text(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        let restored = self.read_payload(args.get(2))?;
        if policy == b"flush" {
            self.registry.set_libraries(restored);
            return Ok(());
        }
        let restored: Vec<_> = restored.iter().cloned().collect();
        self.registry.change_libraries(|libraries| {
            match restored.iter().find(|library| policy == b"append" && libraries.contains(&library.name)) {
                Some(taken) => Err(Error::concat(&[b"ERR Library ", &taken.name, b" already exists"])),
                None => libraries.insert(&restored),
            }
        })
    }

    fn read_payload(&mut self, payload: &[u8]) -> Result<Libraries, Error> {
        let mut input =
            rdb::checked_content(payload).ok_or(Error::text(RestoreError::BadChecksumOrVersion.message()))?;
        let (mut libraries, started) = (Libraries::default(), Instant::now());
        while let Some(opcode) = input.split_off_first() {
            if *opcode != rdb::FUNCTION {
                return Err(Error::text("ERR given type is not a function"));
            }
            let code = rdb::string::read_text(&mut input, MAX_SOURCE_BYTES as u64)
                .map_err(|_| Error::text("ERR Failed loading library payload"))?;
            let timeout =
                RESTORE_TIMEOUT.checked_sub(started.elapsed()).ok_or(Error::text("ERR FUNCTION RESTORE timeout"))?;
            self.add_library(&mut libraries, &code, timeout.min(LOAD_TIMEOUT))?;
        }
        Ok(libraries)
    }
}

fn is_flush_syntax(args: &Args<'_>) -> bool {
    args.len() == 2 || (args.len() == 3 && (args.is(2, "sync") || args.is(2, "async")))
}

/// Returns the payload of FUNCTION DUMP.
pub(crate) fn dump(libraries: &Libraries) -> Vec<u8> {
    let mut payload = Vec::new();
    for code in libraries.codes() {
        payload.push(rdb::FUNCTION);
        rdb::string::write_bytes(&mut payload, code, Compression::Lzf);
    }
    rdb::seal(&mut payload, rdb::WRITE_VERSION);
    payload
}

fn list(libraries: &Libraries, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let (mut with_code, mut pattern) = (false, None);
    let mut words = args.iter_from(2);
    while let Some(word) = words.next() {
        if !with_code && word.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            pattern = Some(words.next().ok_or(Error::text("ERR library name argument was not given"))?);
        } else {
            return Err(Error::concat(&[b"ERR Unknown argument ", c_string(word)]));
        }
    }
    let is_wanted = |name| pattern.is_none_or(|pattern| glob::matches(pattern, name, Case::Insensitive));
    let listed: Vec<_> = libraries.iter().filter(|library| is_wanted(&library.name)).collect();
    out.array(listed.len());
    for library in listed {
        out.map(3 + usize::from(with_code));
        describe(library, out);
        if with_code {
            out.bulk_str("library_code");
            out.bulk(&library.code);
        }
    }
    Ok(())
}

fn describe(library: &Library, out: &mut Writer<'_>) {
    out.bulk_str("library_name");
    out.bulk(&library.name);
    out.bulk_str("engine");
    out.bulk_str("LUA");
    out.bulk_str("functions");
    out.array(library.functions.len());
    for function in &library.functions {
        out.map(3);
        out.bulk_str("name");
        out.bulk(&function.name);
        out.bulk_str("description");
        match &function.description {
            Some(description) => out.bulk(description),
            None => out.null(),
        }
        out.bulk_str("flags");
        let flags = function.flags.names();
        out.set(flags.len());
        flags.iter().for_each(|flag| out.simple(flag));
    }
}
