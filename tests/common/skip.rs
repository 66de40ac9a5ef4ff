//! Reports tests that cannot run on this machine. The unit tests in `src/` use this file too.
//!
//! Rust's test harness counts a test that returns early as passed, and hides what it printed. These lines bypass that
//! capture, and `tests/steps.sh` lists them in its summary, or fails if they are not expected.

use std::io::{self, Write};
use std::thread;

/// Reports that the current test checks nothing here. The caller then returns, and the test does not count as passed.
pub(crate) fn skip(reason: &str) {
    report("skipped", reason);
}

/// Reports that the current test leaves out some of its checks here. It still counts as passed.
pub(crate) fn skip_part(reason: &str) {
    report("partly skipped", reason);
}

fn report(verdict: &str, reason: &str) {
    // The harness names each test's thread after the test.
    let line = format!("{verdict}: {}: {reason}\n", thread::current().name().unwrap_or("unnamed-thread"));
    // A single write keeps the line whole among those of other tests.
    io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}
