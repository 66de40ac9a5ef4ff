//! The `basalt` binary: installs the allocator and the panic hook, then runs the node.

#![deny(unsafe_code)]

use std::panic;
use std::process::{ExitCode, abort};

#[global_allocator]
static ALLOCATOR: basalt::base::memory::Counting = basalt::base::memory::Counting;

/// Runs before `main`, because Rust's own start-up allocates, and mimalloc reserves its first arena then.
// SAFETY: the C runtime calls the functions in this section once, on the only thread.
#[expect(unsafe_code)]
#[unsafe(link_section = ".init_array")]
#[used]
static FIT_TO_LIMIT: unsafe extern "C" fn() = basalt::base::address_space::fit_to_limit;

fn main() -> ExitCode {
    basalt::base::huge_pages::disable_at_startup();
    // Abort on panic, whatever the build's panic strategy. If one shard died, the others would wait for its replies
    // forever. Once the log is open, `observe/crash.rs` replaces this hook.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panicked| {
        report(panicked);
        abort();
    }));
    basalt::node::main()
}
