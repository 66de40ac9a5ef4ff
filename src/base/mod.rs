//! Low-level utilities for all other modules: the clock, random numbers, secrets, the allocators and their accounting,
//! prefetching, synchronisation, the host's limits on memory, optional file operations, system calls, an indirect
//! sort, the wrapping of terminal output, and test hooks.
//!
//! Knows nothing about Redis, and depends on no other module.

#[expect(unsafe_code)]
pub mod address_space;
pub(crate) mod cgroup;
pub(crate) mod checksum;
#[expect(unsafe_code)]
pub mod clock;
pub(crate) mod files;
pub mod huge_pages;
pub mod margin;
#[expect(unsafe_code)]
pub mod memory;
#[expect(unsafe_code)]
pub(crate) mod prefetch;
pub(crate) mod provisional;
pub(crate) mod random;
#[expect(unsafe_code)]
pub(crate) mod relocation;
pub(crate) mod resident;
pub(crate) mod secret;
pub(crate) mod shrinking;
#[cfg_attr(target_arch = "x86_64", expect(unsafe_code))]
pub(crate) mod simd;
#[expect(unsafe_code)]
pub(crate) mod slab;
pub(crate) mod sort;
pub(crate) mod stack_text;
pub(crate) mod swarm;
pub(crate) mod sync;
#[expect(unsafe_code)]
pub(crate) mod sys;
pub(crate) mod terminal;
pub(crate) mod transit;
pub(crate) mod version;
pub(crate) mod write_waits;
