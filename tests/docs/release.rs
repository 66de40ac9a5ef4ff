//! A release is built with the pinned compiler, and a workflow cannot pass with tests that it has skipped.

use std::fs;
use std::process::Command;

use super::{files, read, root};

#[test]
fn the_image_and_the_workflow_use_the_pinned_compiler() {
    let manifest = read("Cargo.toml");
    let pinned = manifest.lines().find_map(|line| line.strip_prefix("rust = ")).expect("a version").trim_matches('"');
    for file in ["deploy/container/Dockerfile", ".github/workflows/release.yml"] {
        assert!(read(file).contains(&format!("rust:{pinned}-bookworm\n")), "{file} does not use Rust {pinned}");
    }
}

/// `cargo install --git` searches all folders that are not hidden, and asks for a name if it finds a second package.
#[test]
fn an_install_from_git_finds_one_package() {
    let mut manifests = files();
    manifests.retain(|path| {
        let path = path.strip_prefix(root()).expect("a file of the repository");
        path.ends_with("Cargo.toml") && !path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."))
    });
    assert_eq!(manifests, [root().join("Cargo.toml")]);
}

#[test]
fn only_expected_skips_pass_once_they_are_listed() {
    let logs = std::env::temp_dir().join(format!("basalt-test-{}-skips", std::process::id()));
    let passes = |line: &str, expected: Option<&str>| {
        let mut shell = Command::new("sh");
        shell.args(["-euc", r#". tests/steps.sh; step example echo "$line"; finish"#]).current_dir(root());
        shell.env("logs", &logs).env("line", line).env_remove("BASALT_EXPECTED_SKIPS");
        shell.envs(expected.map(|texts| ("BASALT_EXPECTED_SKIPS", texts)));
        shell.output().expect("a shell").status.success()
    };
    for skip in ["skipped: a::b: needs root", "test a::b ... partly skipped: a::b: needs root"] {
        assert!(passes(skip, None));
        assert!(passes(skip, Some("needs git|needs root")));
        assert!(!passes(skip, Some("")));
        assert!(!passes(skip, Some("needs git|")));
    }
    assert!(passes("test a::b ... ok", Some("")));
    fs::remove_dir_all(logs).expect("the logs are removed");
}
