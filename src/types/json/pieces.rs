//! Takes a large document apart, run by run, so that it can be sent in bounded steps, and puts it together again.
//!
//! The pieces come in document order. A receiver starts with an empty root, and each piece adds to the last value at
//! some depth of what it has.

use std::sync::Arc;

use super::packed::{Name, Type};
use super::tree::{Run, Tree};
use super::value::Entries;
use super::{Document, END, Edits, Json, Location, text};

/// A position in a large document.
pub(crate) struct Pieces {
    /// The trees that are being passed, from the root inwards, each with the number of its next run.
    open: Vec<(Arc<Tree>, usize)>,
    /// The closing delimiters of the trees that have ended since the last piece.
    closed: Vec<u8>,
}

/// One run of a large document. If its entry is large too, it counts as empty, and the next pieces fill it.
pub(crate) struct Piece<'a> {
    /// The trees around the run, each with the number of the run after the one on the way to it.
    around: &'a [(Arc<Tree>, usize)],
    kind: Type,
    run: &'a Run,
    closed: &'a [u8],
}

impl Pieces {
    /// Starts at the beginning of a copy-on-write clone of `root`, which must be too large to be packed.
    pub(crate) fn new(root: Json<'_>) -> Pieces {
        let Json::Tree(tree) = root else { unreachable!("a packed value has no pieces") };
        Pieces { open: vec![(Arc::clone(tree), 0)], closed: Vec::new() }
    }

    pub(crate) fn next(&mut self) -> Option<Piece<'_>> {
        self.closed.clear();
        let (tree, next) = self.open.last()?;
        if let Some(child) = next.checked_sub(1).and_then(|last| tree.runs()[last].child()) {
            self.open.push((Arc::clone(child), 0));
        }
        while let Some((tree, _)) = self.open.pop_if(|(tree, next)| *next == tree.runs().len()) {
            self.closed.push(tree.kind().delimiters()[1]);
        }
        self.open.last_mut()?.1 += 1;
        let ((tree, next), around) = self.open.split_last()?;
        Some(Piece { around, kind: tree.kind(), run: &tree.runs()[next - 1], closed: &self.closed })
    }

    /// Appends about `budget` more bytes of the compact text. Returns whether more remain.
    pub(crate) fn write_text(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        let enough = out.len() + budget;
        while let Some(piece) = self.next() {
            out.extend_from_slice(piece.closed);
            if piece.run.positions().start == 0 {
                out.push(piece.kind.delimiters()[0]);
            } else if piece.kind != Type::String {
                out.push(b',');
            }
            piece.write_body(out);
            if out.len() >= enough {
                return true;
            }
        }
        out.extend_from_slice(&self.closed);
        false
    }
}

impl<'a> Piece<'a> {
    /// Returns the type of the value to which the piece belongs.
    pub(crate) fn kind(&self) -> Type {
        self.kind
    }

    /// Returns the number of arrays and objects around the value to which the piece belongs.
    pub(crate) fn depth(&self) -> usize {
        self.around.len()
    }

    /// Returns the way from the root to the value to which the piece belongs: names, or else indexes.
    pub(crate) fn path(&self) -> impl Iterator<Item = Result<Name<'a>, usize>> {
        self.around.iter().map(|(tree, next)| {
            let run = &tree.runs()[next - 1];
            if tree.kind() == Type::Object { Ok(Name::of_packed(run.bytes())) } else { Err(run.positions().start) }
        })
    }

    /// Returns the piece as a small string, array or object.
    pub(crate) fn to_text(&self) -> Vec<u8> {
        let [open, close] = self.kind.delimiters();
        let mut text = vec![open];
        self.write_body(&mut text);
        text.extend(self.run.child().into_iter().flat_map(|child| child.kind().delimiters()));
        text.push(close);
        text
    }

    /// Appends the text of the run, up to the value of a large entry.
    fn write_body(&self, out: &mut Vec<u8>) {
        match (self.kind, self.run.child()) {
            (Type::String, _) => out.extend_from_slice(self.run.bytes()),
            (Type::Object, Some(_)) => text::write_name(out, &Name::of_packed(self.run.bytes())),
            (_, Some(_)) => {}
            (kind, None) => text::write_entries(out, kind, Entries::of_packed(kind, self.run.bytes())),
        }
    }
}

impl Json<'_> {
    /// Returns the text of an empty string, array or object of the same type, to which the pieces are added.
    pub(crate) fn empty_text(self) -> [u8; 2] {
        self.kind().delimiters()
    }
}

impl Document {
    /// Adds a piece to the last value at `depth`. Returns `None`, and changes nothing, if it does not fit there.
    pub(crate) fn add_piece(&mut self, depth: usize, piece: Json<'_>) -> Option<()> {
        let (mut value, mut location) = (self.root(), Location::new());
        for _ in 0..depth {
            let last = value.len().checked_sub(1)?;
            value = value.at(last)?;
            location.push(last as u32);
        }
        let mut edits = Edits::default();
        match piece.kind() {
            kind if kind != value.kind() => return None,
            Type::String => edits.append_text(&location, piece),
            Type::Object if piece.entries().any(|(name, _)| value.member(&name).is_some()) => return None,
            Type::Object | Type::Array => edits.insert(&location, END, piece),
            Type::Null | Type::Bool | Type::Integer | Type::Float => return None,
        }
        edits.apply(self).ok()
    }
}
