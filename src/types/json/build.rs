//! Builds JSON values from the inside out. A value is appended to a buffer in its packed form, unless it turns out to be
//! large. Its bytes then move into a tree.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use hashbrown::HashMap;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::packed::{self, CONTAINER_HEADER_BYTES, Name, STRING_HEADER_BYTES, TREE_FROM_BYTES, Type};
use super::tree::{RUN_BYTES, Run, Tree};
use super::{Document, Json, Limit, MAX_DOCUMENT_BYTES, MAX_NAME_BYTES, Number};

/// The bytes of a long string per run. Another server receives each run as one JSON.STRAPPEND, which copies the string.
const STRING_RUN_BYTES: usize = 256 << 10;

/// A command holds its argument, the edited document and a result at the same time.
const MAX_KEPT_BUFFERS: usize = 3;
/// A buffer that has grown beyond this size is freed after use.
const MAX_KEPT_BYTES: usize = 4 * TREE_FROM_BYTES;

thread_local! {
    static KEPT: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A byte buffer that its thread reuses, so that commands on small documents need no allocation.
#[derive(Clone, Default)]
pub(super) struct Buffer(Vec<u8>);

impl Buffer {
    pub(super) fn reused() -> Buffer {
        Buffer(KEPT.with_borrow_mut(Vec::pop).unwrap_or_default())
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if (1..=MAX_KEPT_BYTES).contains(&self.0.capacity()) {
            self.0.clear();
            // Thread-locals may already be destroyed while the thread exits.
            let _ = KEPT.try_with(|kept| {
                let mut kept = kept.borrow_mut();
                if kept.len() < MAX_KEPT_BUFFERS {
                    kept.push(std::mem::take(&mut self.0));
                }
            });
        }
    }
}

impl Deref for Buffer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

/// A finished value: a tree, or else the packed bytes at the end of the buffer.
#[must_use]
pub(crate) struct Built(pub(super) Option<Arc<Tree>>);

impl Built {
    pub(super) const PACKED: Built = Built(None);

    pub(super) fn tree(kind: Type, runs: Vec<Run>) -> Built {
        Built(Some(Arc::new(Tree::new(kind, runs))))
    }
}

/// Copies a packed value, or shares a tree.
#[inline]
pub(super) fn put(out: &mut Vec<u8>, value: Json<'_>) -> Built {
    match value {
        Json::Packed(bytes) => {
            out.extend_from_slice(bytes);
            Built::PACKED
        }
        Json::Tree(tree) => Built(Some(Arc::clone(tree))),
    }
}

/// Copies a value, and shares nothing with it.
#[inline]
pub(super) fn put_copy(out: &mut Vec<u8>, value: Json<'_>) -> Built {
    match value {
        Json::Packed(_) => put(out, value),
        Json::Tree(tree) => Built::tree(tree.kind(), copy_runs(tree)),
    }
}

pub(super) fn copy_runs(tree: &Tree) -> Vec<Run> {
    let copy = |run: &Run| match run.child() {
        Some(child) => Run::of_child(run.bytes(), Arc::new(Tree::new(child.kind(), copy_runs(child)))),
        None => Run::packed(run.bytes(), run.positions().len()),
    };
    tree.runs().iter().map(copy).collect()
}

pub(super) fn put_bool(out: &mut Vec<u8>, value: bool) -> Built {
    packed::write_scalar(out, Type::Bool, if value { "true" } else { "false" });
    Built::PACKED
}

/// Finishes the string that [`packed::begin`] has started at `start`.
pub(super) fn end_string(out: &mut Vec<u8>, start: usize) -> Built {
    let escaped = &out[start + STRING_HEADER_BYTES..];
    if escaped.len() < TREE_FROM_BYTES {
        packed::end(out, Type::String, start);
        return Built::PACKED;
    }
    let runs = vec![text_run(escaped)];
    out.truncate(start);
    Built::tree(Type::String, runs)
}

pub(super) fn text_run(escaped: &[u8]) -> Run {
    Run::packed(escaped, packed::unescape(escaped).len())
}

/// An array or object under construction. Its entries are those of `runs`, followed by those at the end of the buffer.
pub(super) struct Open {
    kind: Type,
    /// The offset of the header in the buffer.
    start: usize,
    runs: Vec<Run>,
}

impl Open {
    #[inline]
    pub(super) fn new(out: &mut Vec<u8>, kind: Type) -> Open {
        Open { kind, start: packed::begin(out, kind), runs: Vec::new() }
    }

    pub(super) fn kind(&self) -> Type {
        self.kind
    }

    fn body_start(&self) -> usize {
        self.start + CONTAINER_HEADER_BYTES
    }

    /// Completes the entry at offset `entry_start`, whose name the caller has appended before it built the value.
    #[inline]
    pub(super) fn end_entry(&mut self, out: &mut Vec<u8>, entry_start: usize, value: Built) {
        if let Some(child) = value.0 {
            let run = Run::of_child(&out[entry_start..], child);
            out.truncate(entry_start);
            self.push_run(out, run);
        } else if out.len() - self.body_start() >= TREE_FROM_BYTES {
            self.cut_into_runs(out);
        }
    }

    /// Adds an entry with a clone of `value`. An array ignores the name.
    pub(super) fn push(&mut self, out: &mut Vec<u8>, name: &Name<'_>, value: Json<'_>) {
        let entry_start = out.len();
        if self.kind == Type::Object {
            name.write_packed(out);
        }
        let value = put(out, value);
        self.end_entry(out, entry_start, value);
    }

    pub(super) fn push_run(&mut self, out: &mut Vec<u8>, run: Run) {
        self.cut_into_runs(out);
        self.runs.push(run);
    }

    /// Moves the entries from the buffer into runs. Cutting only what has twice the size of a run leaves no tiny one.
    fn cut_into_runs(&mut self, out: &mut Vec<u8>) {
        let mut rest = &out[self.body_start()..];
        while !rest.is_empty() {
            let (all, mut len) = (rest, 0);
            let keep = if all.len() < TREE_FROM_BYTES { 0 } else { all.len() - RUN_BYTES };
            while rest.len() > keep {
                packed::take_entry(self.kind, &mut rest);
                len += 1;
            }
            self.runs.push(Run::packed(&all[..all.len() - rest.len()], len));
        }
        out.truncate(self.body_start());
    }

    /// Returns all entries as runs, and removes the container from the buffer.
    pub(super) fn into_runs(mut self, out: &mut Vec<u8>) -> Vec<Run> {
        self.cut_into_runs(out);
        out.truncate(self.start);
        self.runs
    }

    #[inline]
    pub(super) fn close(self, out: &mut Vec<u8>) -> Built {
        if self.runs.is_empty() && out.len() - self.body_start() < TREE_FROM_BYTES {
            packed::end(out, self.kind, self.start);
            return Built::PACKED;
        }
        Built::tree(self.kind, self.into_runs(out))
    }
}

/// An array or object that a [`Builder`] has opened.
pub(crate) struct Container {
    open: Open,
    /// The offset of the next entry in the buffer.
    entry_start: usize,
    /// The place of this container's first name in [`Builder::name_hashes`].
    first_hash: usize,
}

/// Builds a document from untrusted input, and enforces the limits.
pub(crate) struct Builder {
    out: Buffer,
    /// The hashes of the names in all open objects, by which duplicates are found.
    name_hashes: SmallVec<u64, 32>,
    depth: usize,
    max_depth: usize,
}

impl Builder {
    pub(crate) fn new(max_depth: usize) -> Builder {
        Builder { out: Buffer::reused(), name_hashes: SmallVec::new(), depth: 0, max_depth }
    }

    pub(crate) fn null(&mut self) -> Built {
        packed::write_scalar(&mut self.out, Type::Null, "null");
        Built::PACKED
    }

    pub(crate) fn bool(&mut self, value: bool) -> Built {
        put_bool(&mut self.out, value)
    }

    #[inline]
    pub(crate) fn number(&mut self, number: Number) -> Built {
        number.write_packed(&mut self.out);
        Built::PACKED
    }

    #[inline]
    pub(crate) fn string(&mut self, mut text: &str) -> Built {
        let start = packed::begin(&mut self.out, Type::String);
        if text.len() <= STRING_RUN_BYTES {
            packed::escape(&mut self.out, text.as_bytes());
            return end_string(&mut self.out, start);
        }
        let mut runs = Vec::new();
        while !text.is_empty() {
            let end = (0..=STRING_RUN_BYTES.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
            self.out.truncate(start);
            packed::escape(&mut self.out, &text.as_bytes()[..end]);
            runs.push(Run::packed(&self.out[start..], end));
            text = &text[end..];
        }
        self.out.truncate(start);
        Built::tree(Type::String, runs)
    }

    /// Starts an array or object. For each entry, call [`Builder::name`] if it is a member, build the value, and call
    /// [`Builder::end_entry`].
    #[inline]
    pub(crate) fn open(&mut self, kind: Type) -> Result<Container, Limit> {
        if self.depth == self.max_depth {
            return Err(Limit::Depth);
        }
        self.depth += 1;
        let open = Open::new(&mut self.out, kind);
        Ok(Container { open, entry_start: self.out.len(), first_hash: self.name_hashes.len() })
    }

    #[inline]
    pub(crate) fn name(&mut self, name: &str) -> Result<(), Limit> {
        self.name_with(name, packed::escape)
    }

    /// Adds a name that has nothing to escape.
    #[inline]
    pub(super) fn plain_name(&mut self, name: &str) -> Result<(), Limit> {
        self.name_with(name, Vec::extend_from_slice)
    }

    #[inline(always)]
    fn name_with(&mut self, name: &str, write: impl FnOnce(&mut Vec<u8>, &[u8])) -> Result<(), Limit> {
        let start = packed::begin(&mut self.out, Type::String);
        write(&mut self.out, name.as_bytes());
        if self.out.len() - start - STRING_HEADER_BYTES > MAX_NAME_BYTES {
            return Err(Limit::NameBytes);
        }
        packed::end(&mut self.out, Type::String, start);
        self.name_hashes.push(xxh3_64(name.as_bytes()));
        Ok(())
    }

    #[inline]
    pub(crate) fn end_entry(&mut self, container: &mut Container, value: Built) {
        container.open.end_entry(&mut self.out, container.entry_start, value);
        container.entry_start = self.out.len();
    }

    /// Ends an array or object. A name that occurs twice keeps its first position and its last value.
    #[inline]
    pub(crate) fn close(&mut self, container: Container) -> Built {
        self.depth -= 1;
        let hashes = &mut self.name_hashes[container.first_hash..];
        hashes.sort_unstable();
        let may_have_duplicates = hashes.windows(2).any(|pair| pair[0] == pair[1]);
        self.name_hashes.truncate(container.first_hash);
        if may_have_duplicates {
            close_without_duplicates(&mut self.out, container.open)
        } else {
            container.open.close(&mut self.out)
        }
    }

    pub(crate) fn finish(self, root: Built) -> Result<Document, Limit> {
        let document = Document::new(self.out, root);
        if document.root().text_len() > MAX_DOCUMENT_BYTES { Err(Limit::DocumentBytes) } else { Ok(document) }
    }
}

#[cold]
fn close_without_duplicates(out: &mut Vec<u8>, object: Open) -> Built {
    let runs = object.into_runs(out);
    let entries = || super::value::Entries::of_runs(Type::Object, &runs);
    let mut last_values: HashMap<Name<'_>, Json<'_>> = entries().collect();
    let mut object = Open::new(out, Type::Object);
    for (name, _) in entries() {
        if let Some(value) = last_values.remove(&name) {
            object.push(out, &name, value);
        }
    }
    object.close(out)
}

impl Document {
    /// Returns a document that shares no memory with `value`.
    pub(crate) fn copy_of(value: Json<'_>) -> Document {
        let mut out = Buffer::reused();
        let built = put_copy(&mut out, value);
        Document::new(out, built)
    }

    /// Returns an array or object without entries.
    pub(crate) fn empty(kind: Type) -> Document {
        Document::container(kind, std::iter::empty())
    }

    /// Returns an array of `values`.
    pub(crate) fn array<'a>(values: impl Iterator<Item = Json<'a>>) -> Document {
        Document::container(Type::Array, values.map(|value| (Name::of_packed(&[]), value)))
    }

    /// Returns an array or object of `entries`, whose names must differ.
    pub(crate) fn container<'a>(kind: Type, entries: impl Iterator<Item = (Name<'a>, Json<'a>)>) -> Document {
        let mut out = Buffer::reused();
        let mut open = Open::new(&mut out, kind);
        entries.for_each(|(name, value)| open.push(&mut out, &name, value));
        let built = open.close(&mut out);
        Document::new(out, built)
    }

    /// Returns a merge patch (RFC 7396) as it applies to a missing value: without the members that are null.
    pub(crate) fn without_nulls(patch: Json<'_>) -> Document {
        fn build(out: &mut Vec<u8>, value: Json<'_>) -> Built {
            if value.kind() != Type::Object {
                return put(out, value);
            }
            let mut object = Open::new(out, Type::Object);
            for (name, value) in value.entries().filter(|(_, value)| value.kind() != Type::Null) {
                let entry_start = out.len();
                name.write_packed(out);
                let value = build(out, value);
                object.end_entry(out, entry_start, value);
            }
            object.close(out)
        }
        let mut out = Buffer::reused();
        let built = build(&mut out, patch);
        Document::new(out, built)
    }
}
