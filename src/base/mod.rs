//! What every other folder may use: the clock, random numbers, the allocator with its accounting, prefetching, system calls.
//!
//! Knows nothing of Redis, and of no other folder.

pub mod clock;
pub mod huge_pages;
pub mod memory;
pub mod prefetch;
pub mod random;
pub mod sys;
