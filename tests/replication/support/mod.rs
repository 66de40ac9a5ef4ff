//! Shared support for the replication suites: a random write load, and comparison of nodes that should have the same
//! data.

#![allow(dead_code, unused_imports)] // a general harness, of which the tests use a part

pub(crate) mod fake;
pub(crate) mod load;
pub(crate) mod sync;

pub(crate) use load::{Load, Mix};
pub(crate) use sync::{wait_link_up, wait_synced, wait_synced_to};

/// Runs each case in its own thread, to completion, and reports those that failed. `BASALT_REPLICATION_CASES` selects
/// the cases whose printed name contains its value.
#[track_caller]
pub(crate) fn in_parallel<C: std::fmt::Debug + Send>(cases: Vec<C>, run: impl Fn(&C) + Sync) {
    let only = std::env::var("BASALT_REPLICATION_CASES").unwrap_or_default();
    let cases = cases.into_iter().map(|case| (format!("{case:?}"), case)).filter(|(name, _)| name.contains(&only));
    let failed: Vec<String> = std::thread::scope(|scope| {
        let run = &run;
        // Skips and panics are reported under the thread's name, so each thread gets the test's.
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let spawn = |case: C| std::thread::Builder::new().name(test.clone()).spawn_scoped(scope, move || run(&case));
        let threads: Vec<_> = cases.map(|(name, case)| (name, spawn(case).expect("a thread"))).collect();
        threads.into_iter().filter_map(|(name, thread)| thread.join().is_err().then_some(name)).collect()
    });
    assert!(failed.is_empty(), "{} failed: {}", failed.len(), failed.join("; "));
}

/// Runs lines of the form `command => reply`, with the reply as `Debug` prints it.
pub(crate) fn expect_replies(conn: &mut crate::common::Conn, script: &str) {
    for line in script.trim().lines() {
        let (command, reply) = line.trim().split_once(" => ").expect(line);
        assert_eq!(format!("{:?}", conn.cmd(command)), reply, "{command}");
    }
}
