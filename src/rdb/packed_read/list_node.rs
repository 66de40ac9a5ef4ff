//! Reads the nodes of a list in RDB data.
//!
//! A list of type 14 is a node count followed by one ziplist string per node. A list of type 18 is a node count
//! followed by a kind (encoded as a length) and a string per node. Nodes may be empty, but the strings may not.

use super::{Error, Flaw, Listpack, Ziplist};
use crate::types::packed::Item;

/// The RDB code for a list node that holds one large element.
pub(crate) const PLAIN: u64 = 1;
/// The RDB code for a list node that holds a listpack.
pub(crate) const PACKED: u64 = 2;

/// A validated list node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ListNode<'a> {
    Plain(&'a [u8]),
    Listpack(Listpack<'a>),
    Ziplist(Ziplist<'a>),
}

impl<'a> ListNode<'a> {
    /// Validates a node of a type 14 list.
    pub(crate) fn of_ziplist(blob: &'a [u8]) -> Result<Self, Error> {
        Ziplist::new(blob).map(ListNode::Ziplist)
    }

    /// Validates a node of a type 18 list.
    pub(crate) fn of_kind(kind: u64, blob: &'a [u8]) -> Result<Self, Error> {
        match kind {
            PLAIN if blob.is_empty() => Err(Flaw::Empty.at(0)),
            PLAIN => Ok(ListNode::Plain(blob)),
            PACKED => Listpack::new(blob).map(ListNode::Listpack),
            _ => Err(Flaw::Container(kind).at(0)),
        }
    }

    /// Calls `each` for every element.
    pub(crate) fn for_each(&self, mut each: impl FnMut(Item<'a>)) {
        match self {
            ListNode::Plain(text) => each(Item::of(text)),
            ListNode::Listpack(listpack) => listpack.iter().for_each(each),
            ListNode::Ziplist(ziplist) => ziplist.iter().for_each(each),
        }
    }
}
