//! The Rust version that the project names is enough for its locked dependencies, and is the same in all documents.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::root;

const DECLARED: &str = env!("CARGO_PKG_RUST_VERSION");

fn numbers(version: &str) -> [u32; 3] {
    let mut parts = version.split('.').map(|part| part.parse().expect("a number"));
    std::array::from_fn(|_| parts.next().unwrap_or(0))
}

#[test]
fn no_locked_dependency_needs_a_newer_rust() {
    // The packages of other platforms may not have been downloaded.
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let arguments = ["metadata", "--format-version", "1", "--locked", "--offline", "--filter-platform", &platform];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    assert!(packages.len() > 1);
    for package in packages {
        let needed = package["rust_version"].as_str().unwrap_or("1");
        assert!(numbers(needed) <= numbers(DECLARED), "{} needs Rust {needed}, not {DECLARED}", package["name"]);
    }
}

#[test]
fn the_documents_name_the_declared_version() {
    for file in ["README.md", "deploy/README.md"] {
        let text = fs::read_to_string(root().join(file)).expect("a document");
        assert!(text.contains(&format!("Rust {DECLARED} or newer")), "{file} does not name Rust {DECLARED}");
    }
}
