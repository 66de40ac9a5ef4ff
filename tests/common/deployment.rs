//! Runs a start script of `deploy/` in a temporary directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::free_port;
use super::server::{TempDir, basalt_binary};

/// Kills the processes that the script started, on drop.
pub(crate) struct Deployment {
    folder: &'static str,
    pub dir: TempDir,
    /// The first of the script's ports.
    pub port: u16,
}

impl Deployment {
    pub(crate) fn start(folder: &'static str) -> Deployment {
        let deployment = Deployment { folder, dir: TempDir::new(), port: free_port() };
        deployment.run_script();
        deployment
    }

    pub(crate) fn run_script(&self) {
        let mut script = Command::new(format!("{}/deploy/{}/start.sh", env!("CARGO_MANIFEST_DIR"), self.folder));
        script.arg(self.dir.path()).env("PORT", self.port.to_string()).env("BASALT", basalt_binary());
        let output = script.output().expect("start.sh runs");
        assert!(output.status.success(), "{output:?}");
    }

    pub(crate) fn kill(&self, name: &str) {
        kill(&self.dir.path().join(format!("{name}.pid")));
    }
}

fn kill(pid_file: &Path) {
    let pid = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if let Some(pid) = pid.filter(|pid| *pid > 1) {
        // SAFETY: kill only takes numbers.
        unsafe { libc::kill(pid, libc::SIGKILL) };
    }
    // A process that has just ended has removed the file itself.
    let _ = fs::remove_file(pid_file);
}

impl Drop for Deployment {
    fn drop(&mut self) {
        let files = fs::read_dir(self.dir.path()).into_iter().flatten().flatten().map(|entry| entry.path());
        files.filter(|file| file.extension().is_some_and(|end| end == "pid")).for_each(|file| kill(&file));
    }
}
