//! Lua scripts and function libraries: one interpreter a core ([`Engine`]), one [`Registry`] a node.
//!
//! Guarantees: a [`Run`] returns to its caller for every command and at short intervals, and can be ended there; other runs
//! may proceed meanwhile; a script cannot change the globals or the libraries; its memory is bounded. `README.md` describes
//! the sandbox.
//!
//! Knows nothing of sockets, keys or cores.
//!
//! # Safety
//!
//! The modules that allow `unsafe_op_in_unsafe_fn` consist of calls of Lua's C API. Their `unsafe fn`s share one contract:
//! - the `lua_State` is the running thread, inside a protected call, with the stack that the function describes
//! - a Lua error is a `longjmp`, and a suspended run may never be resumed: no frame owns a value with a destructor, or holds
//!   a `RefCell` borrow, across a call that can raise or suspend
//! - a slice of a Lua string is used only while that string is on the stack or in an upvalue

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
mod register;
mod registry;
mod run;
#[allow(unsafe_op_in_unsafe_fn)]
mod sandbox;
mod shebang;
#[allow(unsafe_op_in_unsafe_fn)]
mod stdlib;
#[allow(unsafe_op_in_unsafe_fn)]
mod strings;
#[cfg(test)]
mod tests;
mod vm;

pub use engine::{Engine, Source};
pub use libraries::Libraries;
pub use registry::{Figures, Registry};
pub use run::{Event, Program, Run, ScriptCall};
pub use shebang::ScriptFlags;
