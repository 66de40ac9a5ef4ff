//! Checks `src/README.md` against the code: a folder uses only those below it in the table, and every function named in
//! the walks exists.

use std::fs;
use std::path::Path;

/// The folders of `src`, from the top down, as the table lists them.
fn layers(readme: &str) -> Vec<&str> {
    let table = readme.split_once("| folder |").expect("the table of layers").1;
    let rows =
        table.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    rows.map(|(folder, _)| folder).collect()
}

/// The folder of `src` that a file belongs to.
fn folder<'a>(source: &Path, path: &'a Path) -> &'a str {
    let first = path.strip_prefix(source).expect("below src").iter().next().and_then(|name| name.to_str());
    first.expect("a name").trim_end_matches(".rs")
}

/// Returns a file's production code, without tests or comments.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).expect("a source");
    let text = text.split("\n#[cfg(test)]\nmod ").next().unwrap_or_default();
    text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

pub(super) fn is_test(path: &Path) -> bool {
    let is_one = |name: &str| {
        name.contains("test") || ["simulator", "expectations", "fuzz"].iter().any(|start| name.starts_with(start))
    };
    path.iter().any(|name| is_one(&name.to_string_lossy()))
}

/// Returns the folders that `code` refers to, as in `crate::keyspace::…`.
fn used(code: &str) -> impl Iterator<Item = &str> {
    code.split("crate::").skip(1).map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        &rest[..end]
    })
}

#[test]
fn no_folder_uses_one_above_it() {
    let source = super::root().join("src");
    let readme = fs::read_to_string(source.join("README.md")).expect("src/README.md");
    let order = layers(&readme);
    let mut files = super::sources();
    // These two files only declare modules.
    let roots = [source.join("lib.rs"), source.join("main.rs")];
    files.retain(|path| !roots.contains(path) && !is_test(path.strip_prefix(&source).expect("below src")));
    assert!(files.len() > 100, "the sources are found");
    let mut wrong = Vec::new();
    for path in &files {
        let from = folder(&source, path);
        let Some(own) = order.iter().position(|layer| *layer == from) else {
            wrong.push(format!("src/README.md does not say what {from} is"));
            continue;
        };
        for to in used(&code(path)).filter(|to| *to != from) {
            let is_below = order.iter().position(|layer| *layer == to).is_some_and(|other| other > own);
            if !is_below {
                wrong.push(format!("{} uses {to}, which is not below {from}", path.display()));
            }
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Other modules use only the constants of `libc`, whose names are in capitals.
#[test]
fn only_the_runtime_and_one_module_call_libc() {
    let source = super::root().join("src");
    let mut files = super::sources();
    let calls_libc = |code: &str| code.split("libc::").skip(1).any(|rest| !rest.starts_with(char::is_uppercase));
    files.retain(|path| folder(&source, path) != "runtime" && calls_libc(&code(path)));
    files.sort();
    assert_eq!(files, ["fatal.rs", "mod.rs", "symbols.rs"].map(|name| source.join("base/sys").join(name)));
}

/// A walk names functions as `file`: `function`, `function`.
#[test]
fn the_walks_pass_functions_that_are_there() {
    let source = super::root().join("src");
    let readme = fs::read_to_string(source.join("README.md")).expect("src/README.md");
    let walks = readme.split("\n## ").find(|part| part.starts_with("Walks")).expect("the walks");
    let (mut text, mut file, mut checked) = (String::new(), "", 0);
    for word in walks.split('`').skip(1).step_by(2) {
        if word.ends_with(".rs") {
            file = word;
            text = fs::read_to_string(source.join(file))
                .unwrap_or_else(|error| panic!("src/README.md names {file}: {error}"));
        } else if word.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
            let is_there = ['(', '<'].iter().any(|next| text.contains(&format!("fn {word}{next}")));
            assert!(is_there, "src/README.md names {word} in {file}, which has no such function");
            checked += 1;
        }
    }
    assert!(checked > 10, "the walks are found");
}
