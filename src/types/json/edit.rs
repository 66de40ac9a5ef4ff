//! Changes a document at many locations in one pass.
//!
//! A packed value is copied with its changes. A tree is changed in place, and only the runs with a change are copied.
//! Each location gets its own copy of a new value, so that the document takes the same memory after a restart.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::build::{self, Buffer, Built, Open};
use super::number::PackedNumber;
use super::packed::{self, Name, Type};
use super::tree::{Index, RUN_BYTES, Run, Tree};
use super::{Document, Json, Limit, MAX_DOCUMENT_BYTES, Number};

/// The place of a value in a document: its position in each array or object around it, from the outside in.
pub(crate) type Location = SmallVec<u32, 6>;

/// The position after the last entry of any array or object.
pub(crate) const END: usize = u32::MAX as usize;

enum Action<'a> {
    Replace(Json<'a>),
    SetNumber(PackedNumber),
    SetBool(bool),
    AppendText(Json<'a>),
    /// Removes this many entries, starting at the location.
    Remove(usize),
    /// Inserts the entries of an array or object before the location.
    Insert(Json<'a>),
    AddMember(Name<'a>, Json<'a>),
}

struct Edit<'a> {
    location: Location,
    action: Action<'a>,
}

/// A set of changes to one document. All locations refer to the document before any of them.
///
/// No change may be at or within a value that another one replaces, removes, or inserts before.
#[derive(Default)]
pub(crate) struct Edits<'a> {
    edits: SmallVec<Edit<'a>, 2>,
    /// An upper bound for the bytes by which the text grows.
    growth: isize,
    /// The memory that the new values take beyond their text, less that of the values that they replace.
    overhead: isize,
    counts_as_change: bool,
}

impl<'a> Edits<'a> {
    pub(crate) fn with_capacity(edits: usize) -> Edits<'a> {
        Edits { edits: SmallVec::with_capacity(edits), ..Edits::default() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty() && !self.counts_as_change
    }

    /// Returns an upper bound for the bytes by which the text grows.
    pub(crate) fn text_growth(&self) -> isize {
        self.growth
    }

    /// Returns about how much more memory the document takes. A single value counts with the text that was sent for it.
    #[inline]
    pub(crate) fn memory_growth(&self) -> isize {
        self.growth + if self.edits.len() > 1 { self.overhead } else { 0 }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.edits.len()
    }

    /// Makes the set count as a change even if it stays without edits, as some commands of Redis do.
    pub(crate) fn count_as_change(&mut self) {
        self.counts_as_change = true;
    }

    #[inline(always)]
    fn push(&mut self, location: &[u32], position: Option<usize>, action: Action<'a>, growth: isize) {
        let mut location = Location::from(location);
        if let Some(position) = position {
            location.push(position as u32);
        }
        if let Action::Replace(new) | Action::AppendText(new) | Action::Insert(new) | Action::AddMember(_, new) = action
        {
            self.overhead += overhead(new);
        }
        self.edits.push(Edit { location, action });
        self.growth += growth;
    }

    pub(crate) fn replace(&mut self, location: &[u32], old: Json<'_>, new: Json<'a>) {
        self.overhead -= overhead(old);
        self.push(location, None, Action::Replace(new), new.text_len() as isize - old.text_len() as isize);
    }

    pub(crate) fn set_number(&mut self, location: &[u32], old: Json<'_>, number: Number) {
        let number = number.packed();
        let growth = number.as_json().text_len() as isize - old.text_len() as isize;
        self.push(location, None, Action::SetNumber(number), growth);
    }

    pub(crate) fn set_bool(&mut self, location: &[u32], value: bool) {
        self.push(location, None, Action::SetBool(value), 1);
    }

    /// Appends one string to another.
    pub(crate) fn append_text(&mut self, string: &[u32], text: Json<'a>) {
        self.push(string, None, Action::AppendText(text), text.text_len() as isize);
    }

    /// Removes entries. Only an array may lose more than one per call.
    pub(crate) fn remove(&mut self, container: &[u32], positions: Range<usize>) {
        if !positions.is_empty() {
            self.push(container, Some(positions.start), Action::Remove(positions.len()), 0);
        }
    }

    /// Inserts the entries of a container into another of its type, before an entry or at [`END`]. An object takes only
    /// new names, and only at its end.
    pub(crate) fn insert(&mut self, container: &[u32], position: usize, entries: Json<'a>) {
        self.push(container, Some(position), Action::Insert(entries), entries.text_len() as isize);
    }

    /// Adds a member to an object that lacks the name.
    pub(crate) fn add_member(&mut self, object: &[u32], name: Name<'a>, value: Json<'a>) -> Result<(), Limit> {
        let name = name.within_limit()?;
        let growth = ",\"\":".len() + name.escaped().len() + value.text_len();
        self.push(object, Some(END), Action::AddMember(name, value), growth as isize);
        Ok(())
    }

    /// Checks that the document stays within its size limit, and puts the changes in document order.
    fn prepare(&mut self, root: Json<'_>) -> Result<&[Edit<'a>], Limit> {
        if root.text_len().saturating_add_signed(self.growth) > MAX_DOCUMENT_BYTES {
            return Err(Limit::DocumentBytes);
        }
        self.edits.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(&self.edits)
    }

    /// Returns a changed copy of a packed document.
    pub(crate) fn applied_to(mut self, packed: &[u8]) -> Result<Document, Limit> {
        Ok(Editor::run(Old::Packed(packed), self.prepare(Json::Packed(packed))?))
    }

    /// Changes `document`, or else leaves it as it is.
    pub(crate) fn apply(mut self, document: &mut Document) -> Result<(), Limit> {
        let edits = self.prepare(document.root())?;
        *document = Editor::run(document.tree.take().map_or(Old::Packed(&document.packed), Old::Tree), edits);
        Ok(())
    }
}

#[inline]
fn overhead(value: Json<'_>) -> isize {
    value.heap_bytes() as isize - value.text_len() as isize
}

/// A value before its change. A tree is owned, so that it need not be copied.
enum Old<'a> {
    Packed(&'a [u8]),
    Tree(Arc<Tree>),
}

/// An array or object that is being rewritten.
struct Rewrite<'e, 'a> {
    new: Open,
    /// The changes within the container that are not applied yet.
    edits: &'e [Edit<'a>],
    /// The length of the container's location.
    depth: usize,
    /// The number of entries that a removal still covers.
    removing: usize,
}

impl<'e, 'a> Rewrite<'e, 'a> {
    /// Returns the position of the next entry that changes.
    fn next_position(&self) -> usize {
        self.edits.first().map_or(END, |edit| edit.location[self.depth] as usize)
    }

    /// Takes the changes at or within the next entry that changes.
    fn take_edits(&mut self) -> &'e [Edit<'a>] {
        let position = self.next_position();
        let count = self.edits.iter().take_while(|edit| edit.location[self.depth] as usize == position).count();
        self.edits.split_off(..count).unwrap_or_default()
    }
}

struct Editor {
    out: Buffer,
    /// The large parts that the changes have removed. They are freed incrementally.
    garbage: Vec<Run>,
}

impl Editor {
    fn run(root: Old<'_>, edits: &[Edit<'_>]) -> Document {
        let mut editor = Editor { out: Buffer::reused(), garbage: Vec::new() };
        let built = editor.value(root, edits, 0);
        if !editor.garbage.is_empty() {
            Document::new(Buffer::default(), Built::tree(Type::Array, editor.garbage)).free_later();
        }
        Document::new(editor.out, built)
    }

    fn discard(&mut self, old: Old<'_>) {
        if let Old::Tree(tree) = old {
            self.garbage.push(Run::of_child(&[], tree));
        }
    }

    /// Builds a value with the changes at or within it. Its location has the length `depth`.
    fn value(&mut self, old: Old<'_>, edits: &[Edit<'_>], depth: usize) -> Built {
        let Some(first) = edits.first() else { return self.keep(old) };
        if first.location.len() > depth {
            return match old {
                Old::Packed(bytes) => self.packed_container(bytes, edits, depth),
                Old::Tree(tree) => self.tree_container(tree, edits, depth),
            };
        }
        match &first.action {
            Action::Replace(new) => {
                self.discard(old);
                build::put_copy(&mut self.out, *new)
            }
            Action::SetNumber(number) => build::put(&mut self.out, number.as_json()),
            Action::SetBool(value) => build::put_bool(&mut self.out, *value),
            Action::AppendText(text) => self.append_text(old, *text),
            // The container has applied these.
            Action::Remove(_) | Action::Insert(_) | Action::AddMember(..) => self.keep(old),
        }
    }

    fn keep(&mut self, old: Old<'_>) -> Built {
        match old {
            Old::Packed(bytes) => build::put(&mut self.out, Json::Packed(bytes)),
            Old::Tree(tree) => Built(Some(tree)),
        }
    }

    fn packed_container(&mut self, old: &[u8], edits: &[Edit<'_>], depth: usize) -> Built {
        let mut rewrite = Rewrite { new: Open::new(&mut self.out, packed::type_of(old)), edits, depth, removing: 0 };
        self.packed_entries(&mut rewrite, packed::body(old), 0, None);
        self.append_entries(&mut rewrite, None);
        rewrite.new.close(&mut self.out)
    }

    fn tree_container(&mut self, mut shared: Arc<Tree>, edits: &[Edit<'_>], depth: usize) -> Built {
        let tree = Arc::make_mut(&mut shared);
        let mut rewrite = Rewrite { new: Open::new(&mut self.out, tree.kind()), edits, depth, removing: 0 };
        let first = tree.run_at(rewrite.next_position());
        let mut next = first;
        while next < tree.runs().len() && (rewrite.removing > 0 || !rewrite.edits.is_empty()) {
            let mut run = tree.take_run(next);
            next += 1;
            let positions = run.positions();
            if rewrite.removing >= positions.len() {
                rewrite.removing -= positions.len();
                self.garbage.push(run);
            } else if rewrite.removing == 0 && rewrite.next_position() >= positions.end {
                // New entries join the last run, or appending would leave one run for each.
                if next == tree.runs().len() && run.child().is_none() {
                    self.out.extend_from_slice(run.bytes());
                } else {
                    rewrite.new.push_run(&mut self.out, run);
                }
            } else if let Some(child) = run.take_child() {
                self.entry(&mut rewrite, run.bytes(), Old::Tree(child), tree.index_mut());
            } else {
                self.packed_entries(&mut rewrite, run.bytes(), positions.start, tree.index_mut());
            }
        }
        self.append_entries(&mut rewrite, tree.index_mut());
        tree.replace_runs(first..next, rewrite.new.into_runs(&mut self.out));
        if tree.size() >= RUN_BYTES {
            return Built(Some(shared));
        }
        let small = Open::new(&mut self.out, tree.kind());
        tree.runs().iter().for_each(|run| self.out.extend_from_slice(run.bytes()));
        small.close(&mut self.out)
    }

    /// Rewrites packed entries, the first of which is at `position`.
    fn packed_entries(
        &mut self,
        rewrite: &mut Rewrite<'_, '_>,
        mut entries: &[u8],
        mut position: usize,
        mut index: Option<&mut Index>,
    ) {
        let kind = rewrite.new.kind();
        while !entries.is_empty() {
            if rewrite.removing > 0 || rewrite.next_position() == position {
                let (name, value) = packed::take_entry(kind, &mut entries);
                self.entry(rewrite, name, Old::Packed(value), index.as_deref_mut());
                position += 1;
            } else if rewrite.next_position() == END {
                return self.out.extend_from_slice(entries);
            } else {
                let all = entries;
                position += packed::skip_entries(kind, &mut entries, rewrite.next_position() - position);
                self.out.extend_from_slice(&all[..all.len() - entries.len()]);
            }
        }
    }

    /// Rewrites an entry that changes or is being removed.
    fn entry(&mut self, rewrite: &mut Rewrite<'_, '_>, name: &[u8], old: Old<'_>, mut index: Option<&mut Index>) {
        let edits = if rewrite.removing == 0 { rewrite.take_edits() } else { &[] };
        if let Some(edit) = edits.first().filter(|edit| edit.location.len() == rewrite.depth + 1) {
            self.entry_action(rewrite, &edit.action, index.as_deref_mut());
        }
        if rewrite.removing > 0 {
            rewrite.removing -= 1;
            index.into_iter().for_each(|index| index.remove(&Name::of_packed(name)));
            return self.discard(old);
        }
        let entry_start = self.out.len();
        self.out.extend_from_slice(name);
        let value = self.value(old, edits, rewrite.depth + 1);
        rewrite.new.end_entry(&mut self.out, entry_start, value);
    }

    /// Applies the changes at [`END`], which are all that remain after the last entry.
    fn append_entries(&mut self, rewrite: &mut Rewrite<'_, '_>, mut index: Option<&mut Index>) {
        for edit in rewrite.take_edits() {
            self.entry_action(rewrite, &edit.action, index.as_deref_mut());
        }
    }

    /// Applies an action that adds or removes entries.
    fn entry_action(&mut self, rewrite: &mut Rewrite<'_, '_>, action: &Action<'_>, mut index: Option<&mut Index>) {
        let mut add = |name: &Name<'_>, value: Json<'_>| {
            index.iter_mut().for_each(|index| index.push(name));
            match value {
                Json::Packed(_) => rewrite.new.push(&mut self.out, name, value),
                Json::Tree(_) => rewrite.new.push(&mut self.out, name, Document::copy_of(value).root()),
            }
        };
        match action {
            Action::Remove(count) => rewrite.removing = *count,
            Action::Insert(container) => container.entries().for_each(|(name, value)| add(&name, value)),
            Action::AddMember(name, value) => add(name, *value),
            Action::Replace(_) | Action::SetNumber(_) | Action::SetBool(_) | Action::AppendText(_) => {}
        }
    }

    fn append_text(&mut self, old: Old<'_>, text: Json<'_>) -> Built {
        let mut shared = match (old, text) {
            (Old::Packed(old), Json::Packed(text)) => {
                let start = packed::begin(&mut self.out, Type::String);
                self.out.extend_from_slice(packed::body(old));
                self.out.extend_from_slice(packed::body(text));
                return build::end_string(&mut self.out, start);
            }
            (Old::Packed(old), Json::Tree(_)) => {
                let runs = Some(packed::body(old)).filter(|old| !old.is_empty()).map(build::text_run);
                Arc::new(Tree::new(Type::String, runs.into_iter().collect()))
            }
            (Old::Tree(tree), _) => tree,
        };
        let tree = Arc::make_mut(&mut shared);
        let end = tree.runs().len();
        match text {
            Json::Tree(text) => tree.replace_runs(end..end, build::copy_runs(text)),
            Json::Packed(text) if tree.runs()[end - 1].bytes().len() < RUN_BYTES => {
                let joined = [tree.take_run(end - 1).bytes(), packed::body(text)].concat();
                tree.replace_runs(end - 1..end, vec![build::text_run(&joined)]);
            }
            Json::Packed(text) if packed::body(text).is_empty() => {}
            Json::Packed(text) => tree.replace_runs(end..end, vec![build::text_run(packed::body(text))]),
        }
        Built(Some(shared))
    }
}
