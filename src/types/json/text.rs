//! Writes JSON values as text, compact or with the white space that JSON.GET was asked for.

use super::packed::{self, Name, Type};
use super::tree::Run;
use super::{Json, value::Entries};

impl Json<'_> {
    /// Appends the compact text, which has [`Json::text_len`] bytes.
    pub(crate) fn write_text(self, out: &mut Vec<u8>) {
        let kind = self.kind();
        let [open, close] = kind.delimiters();
        match (self, kind) {
            (Json::Packed(bytes), Type::Null | Type::Bool | Type::Integer | Type::Float) => {
                return out.extend_from_slice(packed::body(bytes));
            }
            (_, Type::Array | Type::Object) => {
                out.push(open);
                write_entries(out, kind, self.entries());
            }
            (Json::Packed(bytes), Type::String) => {
                out.push(open);
                out.extend_from_slice(packed::body(bytes));
            }
            (Json::Tree(tree), _) => {
                out.push(open);
                tree.runs().iter().map(Run::bytes).for_each(|text| out.extend_from_slice(text));
            }
        }
        out.push(close);
    }

    pub(crate) fn to_text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.text_len());
        self.write_text(&mut text);
        text
    }
}

/// Appends entries, separated by commas.
pub(super) fn write_entries(out: &mut Vec<u8>, container: Type, entries: Entries<'_>) {
    for (position, (name, value)) in entries.enumerate() {
        if position > 0 {
            out.push(b',');
        }
        if container == Type::Object {
            write_name(out, &name);
        }
        value.write_text(out);
    }
}

#[inline]
pub(super) fn write_name(out: &mut Vec<u8>, name: &Name<'_>) {
    out.push(b'"');
    out.extend_from_slice(name.escaped());
    out.extend_from_slice(b"\":");
}

/// The white space in a text: the INDENT, NEWLINE and SPACE options of JSON.GET.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Layout<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Returns the length of a value's text. It saturates.
    pub(crate) fn text_len(&self, value: Json<'_>) -> usize {
        let white_space = if *self == Layout::default() { 0 } else { self.white_space_len(value, 0) };
        white_space.saturating_add(value.text_len())
    }

    fn white_space_len(&self, value: Json<'_>, level: usize) -> usize {
        let line = |level: usize| self.newline.len() + level * self.indent.len();
        let per_entry = line(level + 1) + if value.kind() == Type::Object { self.space.len() } else { 0 };
        let entries =
            value.entries().map(|(_, value)| self.white_space_len(value, level + 1).saturating_add(per_entry));
        entries.reduce(usize::saturating_add).map_or(0, |sum| sum.saturating_add(line(level)))
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>, value: Json<'_>) {
        if *self == Layout::default() { value.write_text(out) } else { self.write_nested(out, value, 0) }
    }

    fn write_nested(&self, out: &mut Vec<u8>, value: Json<'_>, level: usize) {
        let kind = value.kind();
        if value.entries().next().is_none() {
            return value.write_text(out);
        }
        let [mut separator, close] = kind.delimiters();
        for (name, value) in value.entries() {
            out.push(std::mem::replace(&mut separator, b','));
            self.write_line_start(out, level + 1);
            if kind == Type::Object {
                write_name(out, &name);
                out.extend_from_slice(self.space);
            }
            self.write_nested(out, value, level + 1);
        }
        self.write_line_start(out, level);
        out.push(close);
    }

    fn write_line_start(&self, out: &mut Vec<u8>, level: usize) {
        out.extend_from_slice(self.newline);
        (0..level).for_each(|_| out.extend_from_slice(self.indent));
    }
}
