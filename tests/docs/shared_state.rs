//! Checks the table of shared state in `src/reference.md`: it names every file with a lock, and only files that exist.

use std::fs;
use std::path::Path;

use super::layers::is_test;

/// Returns whether a file mentions a lock outside its comments and inline tests.
fn has_lock(path: &Path) -> bool {
    let text = fs::read_to_string(path).expect("a source");
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter_map(|line| line.split("//").next()).any(|code| code.contains("Mutex") || code.contains("RwLock"))
}

#[test]
fn the_table_names_every_file_with_a_lock() {
    let source = super::root().join("src");
    let reference = fs::read_to_string(source.join("reference.md")).expect("src/reference.md");
    let section = reference.split("\n## ").find(|part| part.starts_with("Shared state")).expect("the section");
    let words = section.lines().filter(|line| line.starts_with('|')).flat_map(|row| row.split('`'));
    let named: Vec<_> = words.filter(|word| word.ends_with(".rs")).map(|file| source.join(file)).collect();
    for path in &named {
        assert!(path.is_file(), "src/reference.md names {}, which does not exist", path.display());
    }

    let mut files = super::sources();
    files.retain(|path| !is_test(path.strip_prefix(&source).expect("below src")) && has_lock(path));
    assert!(files.len() > 10, "the locks are found");
    files.retain(|path| !named.contains(path) && !path.ends_with("persistence/simulated_disk.rs"));
    assert!(files.is_empty(), "the table of shared state in src/reference.md lacks {files:?}");
}
