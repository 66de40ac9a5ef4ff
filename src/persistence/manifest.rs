//! The Redis 7 manifest of an append-only file, which lists its parts in order.
//!
//! Each line describes one file: `file appendonly.aof.1.base.rdb seq 1 type b`. The type is `b` for the base, `i` for
//! an increment, and `h` (history) for a replaced file that awaits removal. Names may be quoted, lines that start with
//! `#` are comments, and unknown keys are ignored.

use std::fmt::{self, Write};
use std::path::{Path, PathBuf};

use crate::types::byte_text;
use crate::types::quote::{quote, split_quoted};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The file name, relative to the manifest's folder.
    pub name: String,
    /// The sequence number. Later increments have higher numbers.
    pub sequence: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub base: Option<Entry>,
    /// The increments, oldest first.
    pub increments: Vec<Entry>,
    pub history: Vec<Entry>,
}

/// A syntax error in a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLine {
    pub line: usize,
    pub what: &'static str,
}

impl fmt::Display for BadLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

/// Removes the UTF-8 byte order mark that some editors put before text.
pub(super) fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

impl Manifest {
    pub(crate) fn parse(text: &[u8]) -> Result<Manifest, BadLine> {
        let mut manifest = Manifest::default();
        let mut count = 0;
        for line in without_byte_order_mark(text).split(|&byte| byte == b'\n') {
            count += 1;
            if !line.starts_with(b"#") && !line.trim_ascii().is_empty() {
                manifest.read_line(line).map_err(|what| BadLine { line: count, what })?;
            }
        }
        if manifest.base.is_none() && manifest.increments.is_empty() {
            return Err(BadLine { line: count, what: "the manifest ends, and has named no file with data" });
        }
        Ok(manifest)
    }

    fn read_line(&mut self, line: &[u8]) -> Result<(), &'static str> {
        let words = split_quoted(line).ok_or("unbalanced quotes")?;
        let (pairs, []) = words.as_chunks() else { return Err("a name without a value") };
        let value = |key: &str| {
            let found = pairs.iter().find(|[name, _]| name.eq_ignore_ascii_case(key.as_bytes()));
            found.map(|[_, value]| byte_text::encode(value))
        };
        let name = value("file").ok_or("no 'file'")?;
        if matches!(name.as_str(), "" | "." | "..") || name.contains('/') {
            return Err("'file' must be a file in the folder of the manifest");
        }
        let sequence: u64 =
            value("seq").and_then(|digits| digits.parse().ok()).ok_or("no 'seq', or one that is no number")?;
        i64::try_from(sequence).map_err(|_| "'seq' is too large")?;
        let entry = Entry { name, sequence };
        match value("type").as_deref() {
            Some("b") if self.base.is_some() => return Err("a second base (type b)"),
            Some("b") => self.base = Some(entry),
            Some("h") => self.history.push(entry),
            Some("i") if self.increments.last().is_some_and(|last| last.sequence >= sequence) => {
                return Err("the increments (type i) are not in the order of their 'seq'");
            }
            Some("i") => self.increments.push(entry),
            _ => return Err("'type' must be b, i or h"),
        }
        Ok(())
    }

    /// Returns the paths of the parts in load order, given the manifest's own path.
    pub(crate) fn paths(&self, own: &Path) -> Vec<PathBuf> {
        let entries = self.base.iter().chain(&self.increments);
        entries.map(|entry| own.with_file_name(byte_text::decode_os(&entry.name))).collect()
    }

    /// Serialises the manifest in the form that [`Self::parse`] and Redis read.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let lists = [(self.base.as_slice(), 'b'), (&self.history, 'h'), (&self.increments, 'i')];
        for (entry, kind) in lists.iter().flat_map(|(list, kind)| list.iter().map(move |entry| (entry, kind))) {
            let is_plain =
                entry.name.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\'));
            let name = if is_plain { entry.name.clone() } else { quote(&byte_text::decode(&entry.name)) };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "file {name} seq {} type {kind}", entry.sequence);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(name: &str, sequence: u64) -> Entry {
        Entry { name: name.to_owned(), sequence }
    }

    #[test]
    fn a_redis_manifest_round_trips() {
        let text = "file appendonly.aof.2.base.rdb seq 2 type b\nfile appendonly.aof.1.incr.aof seq 1 type h\n\
                    file appendonly.aof.3.incr.aof seq 3 type i\nfile \"a \\\"b\\\".4.incr.aof\" seq 4 type i\n";
        let manifest = Manifest {
            base: Some(entry("appendonly.aof.2.base.rdb", 2)),
            history: vec![entry("appendonly.aof.1.incr.aof", 1)],
            increments: vec![entry("appendonly.aof.3.incr.aof", 3), entry("a \"b\".4.incr.aof", 4)],
        };
        assert_eq!(Manifest::parse(text.as_bytes()).as_ref(), Ok(&manifest));
        assert_eq!(manifest.text(), text);
        let newer = "# a comment\r\n\nfile x seq 7 type i startoffset 12 endoffset 30\r\n";
        let increments = vec![entry("x", 7)];
        assert_eq!(Manifest::parse(newer.as_bytes()), Ok(Manifest { increments, ..Manifest::default() }));
    }

    #[test]
    fn errors_are_reported_with_their_line() {
        let good = "file a seq 1 type b\nfile i seq 2 type i\n";
        for (line, what) in [
            ("file", "without a value"),
            ("file x seq 1 type", "without a value"),
            ("seq 1 type i", "no 'file'"),
            ("file ../x seq 3 type i", "in the folder"),
            ("file .. seq 3 type i", "in the folder"),
            ("file x seq many type i", "no number"),
            ("file x seq 18446744073709551615 type i", "too large"),
            ("file x seq 3 type q", "b, i or h"),
            ("file x seq 3 type b", "second base"),
            ("file x seq 2 type i", "order"),
            ("file \"x seq 3 type i", "quotes"),
        ] {
            let said = Manifest::parse(format!("{good}{line}\n").as_bytes()).unwrap_err().to_string();
            assert!(said.starts_with("line 3: ") && said.contains(what), "{line}: {said}");
        }
        assert!(Manifest::parse(b"# nothing\nfile a seq 1 type h").is_err());
        assert!(Manifest::parse(b"").is_err());
    }

    proptest! {
        #[test]
        fn any_manifest_round_trips(names in prop::collection::vec("[^/\0]{3,9}", 1..5), base: bool) {
            let mut entries = names.iter().zip(1..).map(|(name, sequence)| entry(&byte_text::encode(name.as_bytes()), sequence));
            let base = if base { entries.next() } else { None };
            let manifest = Manifest { base, increments: entries.collect(), history: vec![entry("h", 9)] };
            prop_assert_eq!(Manifest::parse(manifest.text().as_bytes()), Ok(manifest));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "(file|seq|type|[bhi]|[0-9]|\"|#| |\n){0,40}") {
            let _ = Manifest::parse(text.as_bytes());
        }
    }
}
