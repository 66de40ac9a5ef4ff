//! Forwards `cargo bench --bench NAME -- OPTIONS` to `bench/NAME.py BINARY OPTIONS`.
//!
//! Each benchmark has its own root file, because cargo warns about targets that share one.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

const NAME: &str = env!("CARGO_CRATE_NAME");

pub(crate) fn main() -> ExitCode {
    // `cargo test --all-targets` also runs benchmarks, but without this flag.
    if !env::args_os().any(|argument| argument == "--bench") {
        return ExitCode::SUCCESS;
    }
    let variable = if NAME == "compare" { "BASALT_BIN" } else { "BASALT_TEST_SERVER" };
    let binary = env::var_os(variable).unwrap_or_else(|| env!("CARGO_BIN_EXE_basalt").into());
    let script = format!("{}/bench/{NAME}.py", env!("CARGO_MANIFEST_DIR"));
    let options = env::args_os().skip(1).filter(|argument| argument != "--bench");
    let error = Command::new("python3").arg(&script).arg(binary).args(options).exec();
    eprintln!("{script} needs python3: {error}");
    ExitCode::FAILURE
}
