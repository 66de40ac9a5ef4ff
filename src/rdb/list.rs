//! Reads and writes lists in RDB data. Basalt writes listpack nodes (type 18) and also reads the older types.
//!
//! | type | since | contents |
//! |---|---|---|
//! | 1 | 1.0 | a count, then one string per element |
//! | 10 | 2.6 | one ziplist |
//! | 14 | 3.2 | a count, then the ziplists |
//! | 18 | 7.0 | a count, then per node: its kind, and a string holding a listpack or one large element |

use super::packed_read::ListNode;
use super::source::Source;
use super::string::{self, Compression};
use super::{Reason, length};
use crate::types::list::encoding::Limit;
use crate::types::list::{List, Side, compact};
use crate::types::value::{Kind, Value};
use crate::types::{Encodings, Object};

const PLAIN: u8 = 1;
const ZIPLIST: u8 = 10;
const QUICKLIST: u8 = 14;
pub(super) const QUICKLIST_2: u8 = 18;

/// Reads the number of elements or nodes in a list of type `kind`.
fn read_item_count(kind: u8, input: &mut impl Source) -> Result<u64, Reason> {
    match kind {
        ZIPLIST => Ok(1),
        PLAIN | QUICKLIST | QUICKLIST_2 => input.length(),
        _ => Err(Reason::Type(kind)),
    }
}

/// Skips a list in `input` without decoding it.
pub(super) fn skip(kind: u8, input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    for _ in 0..read_item_count(kind, input)? {
        if kind == QUICKLIST_2 {
            input.length()?;
        }
        input.skip_string(max_string_bytes)?;
    }
    Ok(())
}

/// Reads a list from `input`.
pub(super) fn read(
    kind: u8,
    input: &mut impl Source,
    max_string_bytes: u64,
    encodings: &Encodings,
) -> Result<Value, Reason> {
    let mut list = List::new(encodings.list_compress_depth);
    let count = read_item_count(kind, input)?;
    let read = input.repeat(count, |input| {
        let container = if kind == QUICKLIST_2 { length::read_plain(input)? } else { 0 };
        let part = string::read_text(input, max_string_bytes)?;
        let node = match kind {
            PLAIN => {
                list.push(Side::Back, &part);
                return Ok(());
            }
            QUICKLIST_2 => ListNode::of_kind(container, &part),
            _ => ListNode::of_ziplist(&part),
        };
        node.map_err(|_| Reason::Packed)?.for_each(|item| list.push_item(Side::Back, item));
        Ok(())
    });
    input.keep_if(read, if list.is_empty() { Err(Reason::Empty) } else { Ok(value_of(list, encodings.list)) })
}

/// Converts a fully loaded list to a value, using the compact encoding if possible.
pub(super) fn value_of(mut list: List, limit: Limit) -> Value {
    list.after_loading(limit);
    if list.may_be_compact() {
        let mut bytes = Vec::new();
        list.write_compact(&mut bytes);
        return Value::Packed(Kind::List, bytes.into());
    }
    Value::Object(Box::new(Object::List(list)))
}

/// Appends a list that is stored in the compact encoding.
pub(super) fn write_packed(out: &mut Vec<u8>, bytes: &[u8], compression: Compression) {
    let mut node = Vec::new();
    super::packed_write::list::write_run(compact::run(bytes), &mut node);
    length::write(out, 1);
    length::write(out, PACKED_NODE);
    string::write_bytes(out, &node, compression);
}

/// The RDB code for a list node that holds a listpack.
const PACKED_NODE: u64 = 2;

/// Appends a list that is stored in the full (non-compact) encoding.
pub(super) fn write(out: &mut Vec<u8>, list: &List, compression: Compression) {
    length::write(out, super::packed_write::list::node_count(list));
    let mut at = 0;
    let mut node = Vec::new();
    while at < list.len() {
        node.clear();
        let Some(written) = super::packed_write::list::write_node(list, at, &mut node) else { break };
        length::write(out, written.kind);
        string::write_bytes(out, &node, compression);
        at = written.next;
    }
}
