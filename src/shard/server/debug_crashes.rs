//! The subcommands of DEBUG that crash the node. Each fails in the real way, so it tests the crash report.

use std::hint::black_box;

use crate::base::sys::fatal;
use crate::resp::Args;

/// More than any address space has.
const IMPOSSIBLE_BYTES: usize = 1 << 60;

/// Returns only if `args` name another subcommand.
#[inline(never)]
pub(super) fn crash_if_asked(args: &Args<'_>) {
    match (args.get(1).to_ascii_lowercase().as_slice(), args.len()) {
        (b"panic", 2) => panic!("DEBUG PANIC"),
        (b"panic", 3) => panic!("DEBUG PANIC {}", args.get(2).escape_ascii()),
        (b"segfault", 2) => fatal::write_to_unmapped_memory(),
        (b"oom", 2) => drop(black_box(Vec::<u8>::with_capacity(IMPOSSIBLE_BYTES))),
        (b"stack-overflow", 2) => overflow_stack(&[0; 256]),
        _ => {}
    }
}

#[inline(never)]
fn overflow_stack(outer: &[u8; 256]) {
    let inner = *outer;
    if black_box(true) {
        overflow_stack(black_box(&inner));
    }
    black_box(&inner);
}
