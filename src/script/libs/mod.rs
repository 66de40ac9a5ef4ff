//! The libraries that Redis adds to Lua: `cjson`, `cmsgpack`, `struct` and `bit`. Results and error texts match Redis.
//!
//! Invariants
//! - A Lua error is a `longjmp`, so no function here holds a value with a destructor.
//! - All memory comes from the interpreter's allocator and counts against its limit.
//! - A call uses a few kilobytes of native stack, regardless of settings and input.
//! - Calls share no working state, so a call may be suspended, or re-entered by a hook or a finalizer.
//!
//! Knows nothing of commands, keys or the sandbox.

pub(super) mod bit;
mod buffer;
pub(super) mod cjson;
pub(super) mod cmsgpack;
mod stack;
pub(super) mod structs;
#[cfg(test)]
mod tests;

pub(super) use stack::truncate;
