//! The build script: finds the commit that the binary is built from.
//!
//! Invariants
//! - A commit whose sources differ from the compiled ones is marked as dirty.
//! - Cargo compiles the whole crate after each run of this script, so the script watches only the binary's sources and
//!   not `HEAD`. A binary therefore keeps the commit at which it was last compiled.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// Names the commit of sources that are neither a checkout nor a package, as `HASH` or `HASH-dirty`.
const COMMIT_VARIABLE: &str = "BASALT_COMMIT";
/// The other files in `src` are documents and test data. `tests/docs/version.rs` checks that.
const SOURCE_EXTENSIONS: [&str; 4] = ["rs", "html", "css", "js"];
/// The length of `redis_git_sha1` in Redis.
const HASH_DIGITS: usize = 8;
/// The fixed modification time of the files in a `cargo package`. A newer file may have been edited.
const PACKAGE_UNIX_SECONDS: i64 = 1_153_704_088;

struct Commit {
    hash: String,
    is_dirty: bool,
}

impl Commit {
    fn new(hash: &str, is_dirty: bool) -> Option<Commit> {
        let short = hash.get(..HASH_DIGITS)?;
        hash.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| Commit { hash: short.to_owned(), is_dirty })
    }
}

fn main() -> io::Result<()> {
    let mut sources = vec![PathBuf::from("Cargo.toml"), PathBuf::from("Cargo.lock")];
    // Cargo regards a missing file as always changed.
    sources.retain(|path| path.exists());
    collect_sources(Path::new("src"), &mut sources)?;
    for path in &sources {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");

    let commit = from_checkout(&sources).or_else(|| from_package(&sources)).or_else(from_variable);
    let commit = commit.unwrap_or_else(|| Commit { hash: "0".repeat(HASH_DIGITS), is_dirty: false });
    println!("cargo::rustc-env=BASALT_GIT_SHA1={}", commit.hash);
    println!("cargo::rustc-env=BASALT_GIT_DIRTY={}", u8::from(commit.is_dirty));
    Ok(())
}

/// Adds the files below `folder` that go into the binary. A new file is noticed through the module that declares it.
fn collect_sources(folder: &Path, sources: &mut Vec<PathBuf>) -> io::Result<()> {
    let module = fs::read_to_string(folder.join("mod.rs")).unwrap_or_default();
    let test_items = ["\n#[cfg(test)]", "\n#[cfg(all(test,"].into_iter().flat_map(|start| module.split(start).skip(1));
    let test_modules: Vec<&str> = test_items.filter_map(declared_module).collect();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if test_modules.iter().any(|name| path.ends_with(name) || path.ends_with(format!("{name}.rs"))) {
            continue;
        }
        let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if path.is_dir() {
            collect_sources(&path, sources)?;
        } else if path.is_file() && SOURCE_EXTENSIONS.contains(&extension) {
            sources.push(path);
        }
    }
    Ok(())
}

/// Returns the module's name if the item after the first line of `code` is a declaration such as `mod tests;`.
fn declared_module(code: &str) -> Option<&str> {
    let item = code.lines().skip(1).find(|line| !line.starts_with("#["))?;
    item.split_once("mod ")?.1.strip_suffix(';')
}

fn from_checkout(sources: &[PathBuf]) -> Option<Commit> {
    let head = git(&["rev-parse", "--verify", "HEAD"], &[])?;
    let changes = git(&["status", "--porcelain", "--untracked-files=all", "--ignored", "--"], sources)?;
    Commit::new(head.trim(), !changes.is_empty())
}

fn git(arguments: &[&str], paths: &[PathBuf]) -> Option<String> {
    // Without `--git-dir`, git would search the parent folders and could find an unrelated repository.
    let options = ["--git-dir=.git", "--work-tree=.", "--no-optional-locks"];
    let output = Command::new("git").args(options).args(arguments).args(paths).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn from_package(sources: &[PathBuf]) -> Option<Commit> {
    let json: String = fs::read_to_string(".cargo_vcs_info.json").ok()?.split_whitespace().collect();
    // A package that was made in a subfolder has the commit of an enclosing repository.
    if !json.contains(r#""path_in_vcs":"""#) {
        return None;
    }
    let hash = json.split_once(r#""sha1":""#)?.1.split('"').next()?;
    let is_untouched = |path: &PathBuf| path.metadata().is_ok_and(|file| file.mtime() <= PACKAGE_UNIX_SECONDS);
    Commit::new(hash, json.contains(r#""dirty":true"#) || !sources.iter().all(is_untouched))
}

fn from_variable() -> Option<Commit> {
    let value = env::var(COMMIT_VARIABLE).ok().filter(|value| !value.is_empty())?;
    let commit = Commit::new(value.trim_end_matches("-dirty"), value.ends_with("-dirty"));
    if commit.is_none() {
        println!("cargo::warning={COMMIT_VARIABLE} is ignored: it needs at least {HASH_DIGITS} hexadecimal digits");
    }
    commit
}
