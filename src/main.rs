//! The `basalt` binary: command line, then the node.

use std::panic;
use std::process::{ExitCode, abort};

#[global_allocator]
static ALLOCATOR: basalt::base::memory::Counting = basalt::base::memory::Counting;

fn main() -> ExitCode {
    basalt::base::huge_pages::hold_back();
    // With one core gone, the others would wait for its answers for ever: a panic ends the process, however this was built.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panicked| {
        report(panicked);
        abort();
    }));
    basalt::node::main()
}
