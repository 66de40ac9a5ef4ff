//! JSON documents: their storage, text, edits and paths.
//!
//! A value of up to about 8 KB is [packed] into one byte string that is as long as its compact text. A larger array,
//! object or string is a [tree] of such byte strings, which clones share. A packed document is stored in its key's own
//! allocation.
//!
//! Invariants
//! - A value has one text. Members keep the order in which they were added, and an integer never becomes a float.
//! - No result depends on whether a value is packed, so a replica that has loaded a document behaves like its primary.
//! - An edit cannot fail. Callers check it against the limits below first.

mod build;
mod edit;
mod number;
mod packed;
mod parse;
pub(crate) mod path;
mod pieces;
mod precision;
mod relocate;
#[cfg(test)]
pub(crate) mod tests;
mod text;
mod tree;
mod value;

use std::sync::Arc;

pub(crate) use build::{Builder, Built};
pub(crate) use edit::{END, Edits, Location};
pub(crate) use number::Number;
pub(crate) use packed::{Name, Type};
pub(crate) use pieces::{Piece, Pieces};
pub(crate) use precision::Precision;
pub(crate) use text::Layout;
pub(crate) use value::{Entries, Json};

use build::Buffer;
use tree::Tree;

use super::{Collection, lazy_free};

/// The most arrays and objects that a client may nest, as in Redis.
pub(crate) const MAX_DEPTH: usize = 127;
/// The most that a snapshot or a primary may nest, because some commands of Redis and Valkey exceed [`MAX_DEPTH`]. It
/// bounds every recursion over a document.
pub(crate) const MAX_STORED_DEPTH: usize = 256;
/// The longest compact text of a document. A snapshot holds that text as one string, which Redis and Valkey read with
/// their default `proto-max-bulk-len`.
pub(crate) const MAX_DOCUMENT_BYTES: usize = 512 << 20;
/// The longest name of a member, with its escapes. It is the most that a packed header can express.
pub(crate) const MAX_NAME_BYTES: usize = (1 << 21) - 1;

/// The limit that a document would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Depth,
    DocumentBytes,
    NameBytes,
}

impl std::fmt::Display for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Limit::Depth => f.write_str("recursion limit exceeded"),
            Limit::DocumentBytes => write!(f, "a JSON document is limited to {MAX_DOCUMENT_BYTES} bytes"),
            Limit::NameBytes => write!(f, "the name of a JSON member is limited to {MAX_NAME_BYTES} bytes"),
        }
    }
}

/// An owned JSON value. A clone of a large one takes constant time.
#[derive(Clone, Default)]
pub struct Document {
    /// The value, unless it is a tree.
    packed: Buffer,
    tree: Option<Arc<Tree>>,
}

impl Document {
    /// Creates a document from a value that was built in `buffer`.
    fn new(buffer: Buffer, built: Built) -> Document {
        match built.0 {
            None => Document { packed: buffer, tree: None },
            tree => Document { packed: Buffer::default(), tree },
        }
    }

    pub(crate) fn root(&self) -> Json<'_> {
        self.tree.as_ref().map_or(Json::Packed(&self.packed), Json::Tree)
    }

    /// Returns the bytes to store in the key's entry, or `None` if the document is a tree.
    pub(crate) fn as_packed(&self) -> Option<&[u8]> {
        self.tree.is_none().then_some(&self.packed)
    }

    /// Returns the number of runs at the top of the tree, which is a lower bound for the work of freeing it.
    pub fn len(&self) -> usize {
        self.tree.as_ref().map_or(1, |tree| tree.runs().len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn heap_bytes(&self) -> usize {
        self.root().heap_bytes()
    }

    /// Discards the document. A large one is freed incrementally.
    pub(crate) fn free_later(self) {
        if self.tree.is_some() {
            lazy_free::free_later(Box::new(self.into_object()));
        }
    }

    /// Frees about `budget` allocations of a discarded document. Returns whether more remain.
    pub fn drop_some(&mut self, mut budget: usize) -> bool {
        self.tree.as_mut().is_some_and(|tree| Tree::drop_some(tree, &mut budget))
    }
}

impl From<Json<'_>> for Document {
    fn from(value: Json<'_>) -> Document {
        let mut buffer = Buffer::reused();
        let built = build::put(&mut buffer, value);
        Document::new(buffer, built)
    }
}
