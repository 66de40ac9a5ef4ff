//! The Lua `redis` table, also available as `server`.

use sha1::{Digest, Sha1};

use super::context::{Kind, LOOP_ITERATION_COST, Suspension, charge, current};
use super::convert::{call_reply, push_coded_error, push_error, push_reply, raise_error, take_command};
use super::lua::*;
use super::registry::hex;
use crate::commands::identity::reported_version;
use crate::resp::Proto;

/// The size limit for a `redis.log` message. Longer messages are truncated.
const MAX_LOG_BYTES: usize = 64 << 10;
/// The number of bytes that `redis.sha1hex` hashes before it checks whether the script must yield.
const HASH_CHUNK_BYTES: usize = 64 << 10;

/// Pushes the `redis` table for the given kind of code.
pub(super) unsafe fn push_table(l: State, kind: Kind) {
    let set_numbers = |numbers: &[(&CStr, u32)]| {
        // SAFETY: called only while the new table is on top.
        unsafe {
            for (name, number) in numbers {
                lua_pushnumber(l, (*number).into());
                lua_setfield(l, -2, name.as_ptr());
            }
        }
    };
    // SAFETY: every step pops what it pushes, so the new table stays on top.
    unsafe {
        lua_newtable(l);
        set_functions(l, &[(c"log", log)]);
        set_numbers(&[(c"LOG_DEBUG", 0), (c"LOG_VERBOSE", 1), (c"LOG_NOTICE", 2), (c"LOG_WARNING", 3)]);
        let version = reported_version().split('.').flat_map(str::parse::<u32>).fold(0, |high, part| high << 8 | part);
        set_numbers(&[(c"REDIS_VERSION_NUM", version)]);
        push_bytes(l, reported_version().as_bytes());
        lua_setfield(l, -2, c"REDIS_VERSION".as_ptr());
        if kind == Kind::Library {
            return;
        }
        set_functions(
            l,
            &[(c"call", call), (c"pcall", pcall), (c"acl_check_cmd", acl_check_cmd), (c"sha1hex", sha1hex)],
        );
        set_functions(l, &[(c"error_reply", error_reply), (c"status_reply", status_reply)]);
        set_functions(l, &[(c"setresp", setresp), (c"set_repl", set_repl)]);
        set_numbers(&[(c"REPL_NONE", 0), (c"REPL_AOF", 1), (c"REPL_SLAVE", 2), (c"REPL_REPLICA", 2), (c"REPL_ALL", 3)]);
        if kind == Kind::Script {
            set_functions(
                l,
                &[
                    (c"replicate_commands", return_boolean::<1>),
                    (c"breakpoint", return_boolean::<0>),
                    (c"debug", debug),
                ],
            );
        }
    }
}

/// Suspends the script so that the shard can run or ACL-check the command on the Lua stack, and then pushes the reply.
/// Returns false if the reply is an error.
#[inline]
unsafe fn pass_command_to_host(l: State, why: Suspension) -> bool {
    // SAFETY: the script owns the context's command and reply buffers before and after the suspension. This frame holds
    // only references across the suspension.
    unsafe {
        let context = current();
        if let Err(message) = take_command(l, context) {
            push_error(l, message);
            return false;
        }
        context.suspend(l, why);
        let mut reply = call_reply(l, context);
        let succeeded = reply.first() != Some(&b'-');
        push_reply(l, &mut reply);
        succeeded
    }
}

unsafe extern "C-unwind" fn call(l: State) -> c_int {
    // SAFETY: `pass_command_to_host` leaves the error on top when it returns false.
    unsafe { if pass_command_to_host(l, Suspension::Call) { 1 } else { lua_error(l) } }
}

unsafe extern "C-unwind" fn pcall(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run. `pass_command_to_host` pushes one value, the reply or the error.
    unsafe { pass_command_to_host(l, Suspension::Call) };
    1
}

unsafe extern "C-unwind" fn acl_check_cmd(l: State) -> c_int {
    // SAFETY: `pass_command_to_host` leaves the reply on top, which is a table if it is an error.
    unsafe {
        if !pass_command_to_host(l, Suspension::Check) {
            // The error comes from the ACL check and not from a failed command, so clear the flag that marks it as
            // counted in the error statistics.
            Slot::Counted.push(l);
            lua_pushnil(l);
            lua_rawset(l, -3);
            lua_error(l);
        }
        lua_pushboolean(l, (lua_tonumber(l, -1) != 0.0).into());
    }
    1
}

unsafe extern "C-unwind" fn sha1hex(l: State) -> c_int {
    // SAFETY: the string stays at Lua stack index 1 even if `charge` suspends the script. `ManuallyDrop` removes the
    // hasher's destructor.
    unsafe {
        if lua_gettop(l) != 1 {
            raise_error(l, "wrong number of arguments");
        }
        let mut hasher = std::mem::ManuallyDrop::new(Sha1::new());
        for chunk in to_bytes(l, 1).unwrap_or_default().chunks(HASH_CHUNK_BYTES) {
            hasher.update(chunk);
            charge(l, chunk.len());
        }
        let digest = hex(hasher.finalize_reset().into());
        push_bytes(l, &digest);
    }
    1
}

/// Returns the only argument if it is a string. Otherwise pushes an error.
unsafe fn single_string_argument<'a>(l: State) -> Option<&'a [u8]> {
    // SAFETY: the returned string is an argument, so it stays on the stack.
    unsafe {
        if lua_gettop(l) == 1 && lua_type(l, 1) == LUA_TSTRING {
            return to_bytes(l, 1);
        }
        push_error(l, "wrong number or type of arguments");
    }
    None
}

unsafe extern "C-unwind" fn error_reply(l: State) -> c_int {
    // SAFETY: `text` stays at Lua stack index 1 even if `charge` suspends the script.
    unsafe {
        if let Some(text) = single_string_argument(l) {
            charge(l, text.len());
            push_coded_error(l, text.strip_prefix(b"-").unwrap_or(text));
        }
    }
    1
}

unsafe extern "C-unwind" fn status_reply(l: State) -> c_int {
    // SAFETY: the argument exists, and the closure pushes one value.
    unsafe {
        if single_string_argument(l).is_some() {
            Slot::Ok.table(l, || lua_pushvalue(l, 1));
        }
    }
    1
}

unsafe extern "C-unwind" fn setresp(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run. This frame has no destructors that a Lua error would skip.
    unsafe {
        if lua_gettop(l) != 1 {
            raise_error(l, "redis.setresp() requires one argument.");
        }
        current().settings.proto.set(match lua_tonumber(l, 1) as i32 {
            2 => Proto::Resp2,
            3 => Proto::Resp3,
            _ => raise_error(l, "RESP version must be 2 or 3."),
        });
    }
    0
}

unsafe extern "C-unwind" fn set_repl(l: State) -> c_int {
    // SAFETY: Lua calls this only during a script run. This frame has no destructors that a Lua error would skip.
    unsafe {
        if lua_gettop(l) != 1 {
            raise_error(l, "redis.set_repl() requires one argument.");
        }
        current().settings.replicates.set(match lua_tonumber(l, 1) as i32 {
            0 => false,
            1..=3 => true,
            _ => raise_error(l, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
        });
    }
    0
}

unsafe extern "C-unwind" fn log(l: State) -> c_int {
    // SAFETY: the logged strings are arguments, so they stay on the Lua stack, below the buffer's stack slot.
    // `write_log` drops its `String` before `charge` can suspend the script.
    unsafe {
        let count = lua_gettop(l);
        if count < 2 {
            raise_error(l, "redis.log() requires two arguments or more.");
        }
        if lua_isnumber(l, 1) == 0 {
            raise_error(l, "First argument must be a number (log level).");
        }
        let level @ 0..=3 = lua_tonumber(l, 1) as i32 else { raise_error(l, "Invalid log level.") };
        let mut line = Buffer::new(l);
        for index in 2..=count {
            let Some(word) = to_bytes(l, index) else { continue };
            if index > 2 {
                line.add(b" ");
            }
            let room = MAX_LOG_BYTES.saturating_sub(line.bytes().len());
            line.add(&word[..word.len().min(room)]);
        }
        write_log(level, line.bytes());
        charge(l, LOOP_ITERATION_COST * line.bytes().len());
    }
    0
}

fn write_log(level: i32, line: &[u8]) {
    // Replace line breaks, which would let a script forge log entries.
    let line = || String::from_utf8_lossy(line).replace(['\r', '\n'], " ");
    match level {
        0 => tracing::trace!("{}", line()),
        1 => tracing::debug!("{}", line()),
        2 => tracing::info!("{}", line()),
        _ => tracing::warn!("{}", line()),
    }
}

unsafe extern "C-unwind" fn return_boolean<const BOOLEAN: c_int>(l: State) -> c_int {
    // SAFETY: the push needs one free Lua stack slot, which every C function has.
    unsafe { lua_pushboolean(l, BOOLEAN) };
    1
}

/// Does nothing outside of a debugging session, as in Redis.
unsafe extern "C-unwind" fn debug(_: State) -> c_int {
    0
}
