//! Classifies the errors of replayed commands: which ones mean that this node cannot do what the original server did.
//!
//! Append-only files of Redis before 7 contain scripts verbatim, including those that ended with an error after they
//! had written. Replaying such a script gives the same writes and the same error, which is not a failure of the load.

use super::Replication;
use crate::resp::{Out, Proto, Writer};
use crate::shard::Env;
use crate::shard::role::Role;

/// Substrings of error messages that report a missing feature or a limit of this node.
const UNSUPPORTED_ERROR_FRAGMENTS: [&str; 19] = [
    "ERR syntax error",
    "ERR unknown ",
    "ERR Unsupported option",
    "ERR Unrecognized ",
    "ERR wrong number of ",
    "ERR Mandatory argument",
    "ERR Invalid condition",
    "ERR Invalid stream ID",
    "ERR DUMP payload version",
    "ERR Bad data format",
    "ERR DB index is out of range",
    "proto-max-bulk-len",
    "script-max-memory",
    "NOSCRIPT ",
    "ERR Function not found",
    "ERR Error compiling",
    "command called from script",
    "calling Redis command from script",
    "command is not allowed from script",
];

/// Substrings of Lua's error messages for a missing library or function, and for exhausted memory.
const UNSUPPORTED_LUA_ERROR_FRAGMENTS: [&str; 3] =
    ["nonexistent global variable", "attempt to call", "not enough memory"];

fn contains_any(error: &[u8], parts: &[&str]) -> bool {
    let error = String::from_utf8_lossy(error);
    parts.iter().any(|part| error.contains(part))
}

/// Returns whether this error can be caused by the data, as opposed to a missing feature or a limit.
#[cold]
pub(crate) fn may_depend_on_data(error: &[u8]) -> bool {
    !contains_any(error, &UNSUPPORTED_ERROR_FRAGMENTS)
}

impl Replication {
    /// Records the error of a replayed script's call if it means that this node cannot replay the call. `redis.pcall`
    /// would otherwise hide that error.
    #[inline]
    pub(crate) fn check_replayed_call(&mut self, env: &Env, reply: &Out) {
        if env.role == Role::Restoring
            && let Some(error) = reply.buf.strip_prefix(b"-")
            && !may_depend_on_data(error)
        {
            self.failed_script_call.get_or_insert_with(|| error.trim_ascii_end().to_vec());
        }
    }

    /// Makes the reply of a replayed script an error if, and only if, the script could not be replayed.
    #[inline]
    pub(crate) fn check_replayed_script(&mut self, env: &Env, reply: &mut Out) {
        if env.role != Role::Restoring {
            return;
        }
        let own_error = reply.buf.strip_prefix(b"-");
        let own_error = own_error
            .filter(|error| !may_depend_on_data(error) || contains_any(error, &UNSUPPORTED_LUA_ERROR_FRAGMENTS));
        let error = self.failed_script_call.take().or_else(|| Some(own_error?.trim_ascii_end().to_vec()));
        reply.clear();
        let mut writer = Writer::new(reply, Proto::Resp2);
        match error {
            Some(error) => writer.error(&error[..]),
            None => writer.ok(),
        }
    }
}
