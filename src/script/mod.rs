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
//! The modules that allow `unsafe_op_in_unsafe_fn` consist of calls to Lua's C API. Their `unsafe fn`s share one
//! contract:
//! - The `lua_State` is the running thread, inside a protected call, with the stack that the function describes.
//! - A Lua error is a `longjmp`, and a suspended run may never be resumed. No frame may own a value with a destructor,
//!   or hold a `RefCell` borrow, across a call that can raise or suspend.
//! - A slice of a Lua string is used only while that string is on the stack or in an upvalue.

#[allow(unsafe_op_in_unsafe_fn)]
mod api;
mod commands;
#[allow(unsafe_op_in_unsafe_fn)]
mod context;
#[allow(unsafe_op_in_unsafe_fn)]
mod convert;
mod engine;
#[allow(unsafe_op_in_unsafe_fn)]
mod execute;
mod heap;
mod libraries;
mod libs;
mod long_brackets;
#[allow(unsafe_op_in_unsafe_fn)]
mod lua;
#[allow(unsafe_op_in_unsafe_fn)]
mod register_function;
mod registry;
mod run;
#[allow(unsafe_op_in_unsafe_fn)]
mod sandbox;
mod shebang;
#[allow(unsafe_op_in_unsafe_fn)]
mod stdlib;
#[allow(unsafe_op_in_unsafe_fn)]
mod string_table;
#[cfg(test)]
mod tests;
mod vm;

pub use engine::{Engine, Source};
pub use libraries::Libraries;
pub use registry::{Registry, RegistryStats};
pub use run::{Event, Program, Run, ScriptCall};
pub use shebang::ScriptFlags;
