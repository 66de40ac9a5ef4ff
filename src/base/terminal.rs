//! Text for people: fits the tools' help and messages to a terminal, by breaking lines between words.
//!
//! Invariants
//! - A line that fits is not changed.
//! - A message to a pipe or a file is not wrapped, because scripts and log collectors read it line by line.

use std::fmt;
use std::io::{self, IsTerminal, Write};

use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

use super::sys;

/// The width of help texts, and of a terminal that does not report its size.
pub(crate) const STANDARD_COLUMNS: usize = 80;

/// An output stream that wraps the text of each `write!` if it is a terminal. Raw bytes pass unchanged.
pub(crate) struct Prose<W>(W);

pub(crate) fn stdout() -> Prose<io::Stdout> {
    Prose(io::stdout())
}

pub(crate) fn stderr() -> Prose<io::Stderr> {
    Prose(io::stderr())
}

/// Prints an error to standard error. A failure to print is ignored, because it could not be reported either.
pub(crate) fn report(error: impl fmt::Display) {
    _ = writeln!(stderr(), "{error}");
}

impl<W: Write + IsTerminal> Write for Prose<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        if !self.0.is_terminal() {
            return self.0.write_fmt(text);
        }
        let width = sys::terminal_size().map_or(STANDARD_COLUMNS, |(columns, _)| columns);
        self.0.write_all(wrap(&text.to_string(), width).as_bytes())
    }
}

/// Returns the columns of `text`. Characters are measured one by one, because terminals form no ligatures.
pub(crate) fn width_of(text: &str) -> usize {
    text.graphemes(true).map(UnicodeWidthStr::width).sum()
}

/// Breaks each line of `text` that is wider than `width`. The rest of such a line is indented to follow its label.
pub(crate) fn wrap(text: &str, width: usize) -> String {
    let wrap_line = |line: &str| {
        let (label, rest) = line.split_at(label_bytes(line, width / 2));
        let indent = width_of(label);
        label.to_owned() + &break_line(rest, width - indent).join(&format!("\n{:indent$}", ""))
    };
    text.split('\n').map(wrap_line).collect::<Vec<_>>().join("\n")
}

/// Returns the length of a line's indentation and label, up to `max_bytes`. A label is a bullet, `Usage:`, or the first
/// column of a table, which two spaces follow.
fn label_bytes(line: &str, max_bytes: usize) -> usize {
    let text = line.trim_start_matches(' ');
    let after_column = text.split_once("  ").map(|(_, rest)| rest.trim_start_matches(' '));
    let rests = [after_column, text.strip_prefix("- "), text.strip_prefix("Usage: "), Some(text)];
    rests.into_iter().flatten().map(|rest| line.len() - rest.len()).find(|bytes| *bytes <= max_bytes).unwrap_or(0)
}

/// Breaks `text` at spaces into one or more lines of `width` columns. A longer word gets its own line.
pub(crate) fn break_line(text: &str, width: usize) -> Vec<&str> {
    let (mut lines, mut rest) = (Vec::new(), text);
    while let Some(end) = first_break(rest, width) {
        lines.push(rest[..end].trim_end_matches(' '));
        rest = rest[end..].trim_start_matches(' ');
    }
    lines.push(rest);
    lines
}

/// Returns the offset of the space that ends the first line, or `None` if `text` stays on one line. Prefers a space
/// outside quotes and brackets.
fn first_break(text: &str, width: usize) -> Option<usize> {
    let text = text.trim_end_matches(' ');
    if width_of(text) <= width {
        return None;
    }
    let spaces = text.match_indices(' ').map(|(at, _)| at).filter(|at| *at > 0);
    let fitting: Vec<usize> = spaces.clone().take_while(|at| width_of(&text[..*at]) <= width).collect();
    let outside_spans = fitting.iter().rfind(|at| !ends_within_span(&text[..**at]));
    outside_spans.or(fitting.last()).copied().or_else(|| spaces.min())
}

/// Returns whether `text` ends within single quotes, which enclose commands to copy, or within `[default: 3]`.
fn ends_within_span(text: &str) -> bool {
    // An opening quote begins a word, unlike a closing quote or an apostrophe.
    let is_quoted = text.rsplit_once('\'').is_some_and(|(before, _)| before.is_empty() || before.ends_with(' '));
    is_quoted || text.rfind('[') > text.rfind(']')
}

/// Returns a number with its noun, such as "1 shard" or "2 shards".
pub(crate) fn count_of(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_fit_are_unchanged() {
        let text = "\n  a   b\n\nContinue? [y/N]: ";
        assert_eq!(wrap(text, 20), text);
    }

    #[test]
    fn the_rest_of_a_line_follows_its_label() {
        assert_eq!(wrap("  --fix  Cuts the file's end", 20), "  --fix  Cuts the\n         file's end");
        assert_eq!(wrap("- keys: one two", 12), "- keys: one\n  two");
        assert_eq!(wrap("Usage: wait [default: 3]", 22), "Usage: wait\n       [default: 3]");
        assert_eq!(wrap("a long first column  text", 20), "a long first column\ntext");
    }

    #[test]
    fn a_quoted_command_stays_whole_if_it_fits() {
        let text = "Then run 'basalt check-aof --fix' on it";
        assert_eq!(break_line(text, 25), ["Then run", "'basalt check-aof --fix'", "on it"]);
        assert_eq!(break_line(text, 20), ["Then run", "'basalt check-aof", "--fix' on it"]);
    }

    #[test]
    fn words_are_measured_in_columns_and_never_cut() {
        assert_eq!(break_line("用户 名 abcdefgh i", 6), ["用户", "名", "abcdefgh", "i"]);
        assert_eq!(wrap(" a b", 0), " a\nb");
    }
}
