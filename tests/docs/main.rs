//! Checks that the documents match the code. Their tables, between marker comments, are generated here, and a document
//! that differs fails its test. `env BASALT_WRITE_DOCS=1 cargo test --test docs` regenerates the tables.

mod alerts;
mod commands;
mod layers;
mod limits;
mod links;
mod profiles;
mod release;
mod rust_version;
mod shared_state;
mod version;

use std::fs;
use std::path::{Path, PathBuf};

use basalt::config::{document, table};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the text of a file in the repository.
fn read(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(root().join(file)).expect("a file")).into_owned()
}

/// Returns the repository's files. Walking only its own folders skips build output, and needs no git.
fn files() -> Vec<PathBuf> {
    let entries = |folder: &Path| fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let mut found: Vec<PathBuf> = entries(root()).filter(|path| path.is_file()).collect();
    let mut pending = [".github", "bench", "deploy", "src", "tests"].map(|folder| root().join(folder)).to_vec();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(entries(&path));
        } else {
            found.push(path);
        }
    }
    found
}

/// Returns the Rust files below `src`.
fn sources() -> Vec<PathBuf> {
    let source = root().join("src");
    let is_source = |path: &PathBuf| path.starts_with(&source) && path.extension().is_some_and(|it| it == "rs");
    files().into_iter().filter(is_source).collect()
}

/// `text` with `content` between the markers `<!-- name -->` and `<!-- /name -->`.
fn with_part(text: &str, name: &str, content: &str) -> Result<String, String> {
    let (open, close) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let (before, rest) = text.split_once(&open).ok_or(format!("no {open}"))?;
    let (_, after) = rest.split_once(&close).ok_or(format!("no {close}"))?;
    Ok(format!("{before}{open}\n{}\n\n{close}{after}", content.trim()))
}

/// Checks the generated parts of a document, or rewrites them if `BASALT_WRITE_DOCS` is set.
fn check(file: &str, parts: &[(&str, String)]) {
    let path = root().join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{file}: {error}"));
    let mut wanted = text.clone();
    for (name, content) in parts {
        wanted = with_part(&wanted, name, content).unwrap_or_else(|error| panic!("{file}: {error}"));
    }
    compare(&path, &text, &wanted);
}

/// Compares a document's current `text` with `wanted`, or writes `wanted` if `BASALT_WRITE_DOCS` is set.
fn compare(path: &Path, text: &str, wanted: &str) {
    let file = path.display();
    if std::env::var_os("BASALT_WRITE_DOCS").is_some() {
        fs::write(path, wanted).unwrap_or_else(|error| panic!("{file}: {error}"));
    } else if let Some((is, should_be)) = text.lines().zip(wanted.lines()).find(|(is, should_be)| is != should_be) {
        panic!("{file} differs from the code; env BASALT_WRITE_DOCS=1 cargo test --test docs\n- {is}\n+ {should_be}");
    } else {
        assert!(text == wanted, "{file} is cut short; env BASALT_WRITE_DOCS=1 cargo test --test docs");
    }
}

#[test]
fn the_command_table_is_up_to_date() {
    check("deploy/manual/commands.md", &[("commands", commands::markdown())]);
}

#[test]
fn the_limits_are_up_to_date() {
    check("deploy/manual/limits.md", &[("limits", limits::of_a_node())]);
}

#[test]
fn the_configuration_file_is_up_to_date() {
    let path = root().join("deploy/basalt.conf");
    compare(&path, &fs::read_to_string(&path).unwrap_or_default(), &document::file());
}

#[test]
fn the_notes_are_up_to_date() {
    check("io_uring-notes.md", &[("limits", limits::of_the_runtime())]);
}

#[test]
fn parts_are_replaced_between_their_markers() {
    let text = "a\n<!-- x -->\nold\n<!-- /x -->\nb\n";
    assert_eq!(with_part(text, "x", "new\n").unwrap(), "a\n<!-- x -->\n\nnew\n\n<!-- /x -->\nb\n");
    assert!(with_part(text, "y", "new").is_err());
}

/// Returns whether `text` accesses a field with this name.
fn reads(text: &str, field: &str) -> bool {
    let access = format!(".{field}");
    let ends = |at: usize| !text[at..].starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    text.match_indices(&access).any(|(at, _)| ends(at + access.len()))
}

/// A directive is documented as having no effect exactly if no code reads it.
#[test]
fn directives_without_effect_say_so() {
    let mut files = sources();
    files.retain(|path| !path.ends_with("config/tests.rs"));
    let text: String = files.iter().map(|path| fs::read_to_string(path).expect("a source")).collect();
    let with_fields = fs::read_to_string(root().join("src/config/directives.rs")).expect("a source");
    for directive in table::all().filter(|directive| directive.has_value() && !directive.is_absent()) {
        // Other structs may have a field that is named like a directive without one.
        let has_field = with_fields.contains(&format!("(\"{}\",", directive.name));
        let is_read = has_field && reads(&text, &directive.name.replace('-', "_"));
        assert_eq!(!is_read, directive.has_no_effect(), "{}: {}", directive.name, directive.doc);
    }
}
