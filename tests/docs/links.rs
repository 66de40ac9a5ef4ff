//! Checks that every relative link in the Markdown files leads to an existing file, and every anchor to a heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{files, root};

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_fenced = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_fenced ^= is_fence;
        !is_fence && !is_fenced
    })
}

/// Returns the targets of the inline links and images, except those in code spans.
fn link_targets(text: &str) -> Vec<&str> {
    let outside_code = prose(text).flat_map(|line| line.split('`').step_by(2));
    let after_link_texts = outside_code.flat_map(|part| part.split("](").skip(1));
    after_link_texts.filter_map(|rest| rest.split([')', ' ']).next()).collect()
}

/// Returns the anchors that GitHub gives the headings. A repeated heading gets the suffix `-1`, `-2` and so on.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let base: String = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect();
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
    anchors
}

fn resolves(document: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
    if anchor.is_empty() {
        return path.exists();
    }
    fs::read_to_string(path).is_ok_and(|text| anchors(&text).contains(anchor))
}

#[test]
fn every_relative_link_resolves() {
    let mut broken = Vec::new();
    for document in files().into_iter().filter(|path| is_markdown(path)) {
        let text = fs::read_to_string(&document).expect("a document");
        for target in link_targets(&text) {
            if !target.contains(':') && !resolves(&document, target) {
                broken.push(format!("{}: {target}", document.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn links_and_headings_in_code_are_ignored() {
    let text = "# A `b_c`, d\n[`x`](a.md#b) `[y](z)` ![i](p.png)\n```\n# no\n[n](no.md)\n```\n## Twice\n## Twice\n";
    assert_eq!(link_targets(text), ["a.md#b", "p.png"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["a-b_c-d", "twice", "twice-1"]);
}

#[test]
fn a_missing_file_or_heading_does_not_resolve() {
    let readme = root().join("README.md");
    assert!(resolves(&readme, "#basalt") && resolves(&readme, "deploy/manual"));
    assert!(!resolves(&readme, "#no-such-heading") && !resolves(&readme, "no-such-file.md"));
}
