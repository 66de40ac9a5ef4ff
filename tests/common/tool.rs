//! Runs the admin tools of the binary under test.

use super::WAIT_TIMEOUT;
use super::server::{TempDir, basalt_binary};
use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// A running tool. Dropping it kills the process.
pub(crate) struct Tool {
    child: Child,
    dir: TempDir,
}

impl Tool {
    pub(crate) fn start(line: &str) -> Tool {
        let dir = TempDir::new();
        let output = File::create(dir.path().join("output")).unwrap();
        let mut command = Command::new(basalt_binary());
        command.args(line.split_whitespace()).env_remove("REDISCLI_AUTH");
        Tool { child: command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap(), dir }
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("output")).unwrap()
    }

    /// Waits for the end, checks the exit code, and returns the output.
    #[track_caller]
    pub(crate) fn finish(mut self, code: i32) -> String {
        let start = Instant::now();
        while self.child.try_wait().unwrap().is_none() && start.elapsed() < 3 * WAIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(5));
        }
        let status = self.child.try_wait().unwrap();
        assert_eq!(status.and_then(|status| status.code()), Some(code), "{}", self.output());
        self.output()
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

#[track_caller]
pub(crate) fn run(line: &str) -> String {
    Tool::start(line).finish(0)
}

#[track_caller]
pub(crate) fn assert_fails(line: &str, reason: &str) {
    assert_says(&Tool::start(line).finish(1), reason);
}

#[track_caller]
pub(crate) fn assert_says(output: &str, text: &str) {
    assert!(output.contains(text), "no '{text}' in: {output}");
}
