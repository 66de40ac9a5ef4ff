//! Lua scripts and function libraries, with one interpreter per shard ([`Engine`]) and one [`Registry`] per node.
//! `README.md` describes the sandbox.
//!
//! Invariants
//! - A [`Run`] yields to its caller for every command and at short intervals. It can be ended at those points, and
//!   other runs may proceed in between.
//! - A script cannot change the globals or the libraries.
//! - A script's memory is bounded.
//!
//! Knows nothing of sockets, keys or shards.
//!
//! # Safety
//!
//! The `unsafe fn`s that call Lua's C API share one contract. A `SAFETY:` comment inside such a function relies on it
//! and states what else the block needs.
//! - The `lua_State` is the running thread, inside a protected call, with the stack that the function describes.
//! - The stack has room for the few values that the function pushes. Lua gives each C function 20 free slots, and code
//!   that needs more calls `lua_checkstack`.
//! - Code that uses the run's context, which includes every call of `charge`, executes inside a run. Lua calls the C
//!   functions of the sandbox only there.
//! - A Lua error is a `longjmp`, and a suspended run may never be resumed. No frame may own a value with a destructor,
//!   or hold a `RefCell` borrow, across a call that can raise or suspend.
//! - A slice of a Lua string is used only while that string is on the stack or in an upvalue.

mod api;
mod blocks;
mod commands;
mod context;
mod convert;
mod engine;
mod execute;
mod heap;
mod libraries;
mod libs;
mod long_brackets;
mod lua;
mod register_function;
mod registry;
mod run;
mod sandbox;
mod shebang;
mod stdlib;
mod string_table;
#[cfg(test)]
mod tests;
mod vm;

pub(crate) use commands::dump as dump_libraries;
pub(crate) use engine::{Engine, Source};
pub(crate) use libraries::Libraries;
pub(crate) use registry::{Registry, RegistryStats, Sha};
pub(crate) use run::{Event, Program, Run, ScriptCall};
