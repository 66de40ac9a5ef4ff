//! Blocking commands: the interface between handlers such as BLPOP, BZPOPMIN and XREAD BLOCK and the shard that runs
//! them. Waiting and timeouts are in `shard/transactions/blocking.rs`.
//!
//! A blocking handler checks its keys in order ([`Ctx::candidates`]) and serves the client from them if it can.
//! Otherwise it calls [`Ctx::block`] and returns without a reply. When one of the keys may be ready, the handler is
//! called again for that key alone, before any other command sees the key. The command's entry in the command table has
//! the flags BLOCKING and BARRIER.
//!
//! Before blocking, the handler resolves arguments that refer to the current state, such as XREAD's `$`, and stores the
//! result for the next call ([`Ctx::call_again_with`]).
//!
//! [`Ctx::block_for`] offers three more options:
//! - *extra key*: another key that the command needs while it is served, on any shard (the destination of BLMOVE). That
//!   key is locked and available when the handler is called again. While another transaction holds that lock, the
//!   client keeps its position in the wait queue, and only non-blocking commands can take the awaited value first.
//! - *wake condition*: a condition on a key beyond its type, so that a new stream entry does not needlessly wake
//!   thousands of readers.
//! - *wake on delete*: the handler is also called again when the key is deleted, expires or changes type (XREADGROUP,
//!   whose group is then gone). The handler normally replies with an error. If it blocks again, the client keeps its
//!   position in the wait queue.

use std::ops::Range;
use std::sync::Arc;

use super::{Ctx, Error};
use crate::keyspace::{Held, Kind, ValueRef};
use crate::resp::{OwnedArgs, Writer};
use crate::types::Object;
use crate::types::list::compact;
use crate::types::long_double::LongDouble;
use crate::types::numbers::{parse_f64, parse_i64};
use crate::types::stream::{Id, Stream};

/// The reply to a client that timed out or is not allowed to block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    NullArray,
    Null,
    Int(i64),
    Pair(i64, i64),
}

impl TimeoutReply {
    pub fn write(self, out: &mut Writer<'_>) {
        match self {
            TimeoutReply::NullArray => out.null_array(),
            TimeoutReply::Null => out.null(),
            TimeoutReply::Int(n) => out.int(n),
            TimeoutReply::Pair(first, second) => {
                out.array(2);
                out.int(first);
                out.int(second);
            }
        }
    }
}

/// The condition that a key of the right type must meet to wake a blocked client. It is evaluated on the key's shard,
/// so it costs no round trip to the client's shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WakeCondition {
    #[default]
    Anything,
    /// The list has at least this many elements.
    Length(u64),
    /// The stream has an entry after this ID.
    After(Id),
    /// The stream has an entry not yet delivered to this group, or the group does not exist.
    ForGroup(Arc<[u8]>),
    /// Like `ForGroup`, or the group has a pending entry that has been idle for this many milliseconds. Time alone can
    /// meet this condition, so it is also checked periodically.
    ForClaim(Arc<[u8]>, i64),
}

/// The view of a value against which a [`WakeCondition`] is evaluated.
pub enum ValueView<'a> {
    Stream { stream: &'a Stream, last: Option<Id>, now_ms: i64 },
    List { len: u64 },
    Other,
}

impl<'a> ValueView<'a> {
    pub fn of(held: Held<'a>, now_ms: u64) -> ValueView<'a> {
        // Lists and streams are never cold.
        let Held::Warm(value) = held else { return ValueView::Other };
        match value {
            ValueRef::Object(Object::Stream(stream)) => {
                ValueView::Stream { stream, last: stream.log().last_live_id(), now_ms: now_ms as i64 }
            }
            ValueRef::Object(Object::List(list)) => ValueView::List { len: list.len() },
            ValueRef::Packed(Kind::List, bytes) => ValueView::List { len: compact::len(bytes) as u64 },
            ValueRef::Str(_) | ValueRef::Compressed(_) | ValueRef::Packed(..) | ValueRef::Object(_) => ValueView::Other,
        }
    }
}

impl WakeCondition {
    pub fn is_met_by(&self, value: &ValueView<'_>) -> bool {
        match (self, value) {
            (WakeCondition::Length(min), ValueView::List { len }) => len >= min,
            (WakeCondition::Anything | WakeCondition::Length(_), _)
            | (_, ValueView::List { .. } | ValueView::Other) => true,
            (WakeCondition::After(id), ValueView::Stream { last, .. }) => *last > Some(*id),
            (WakeCondition::ForGroup(name), ValueView::Stream { stream, last, .. }) => {
                stream.group(name).is_none_or(|group| *last > Some(group.last_id))
            }
            (WakeCondition::ForClaim(name, min_idle_ms), ValueView::Stream { stream, last, now_ms }) => {
                stream.group(name).is_none_or(|group| {
                    // A group that has replaced the reader's own is put in order when the command runs again.
                    *last > Some(group.last_id)
                        || !group.is_ordered_by_time()
                        || group.claimable(stream.log(), *min_idle_ms, *now_ms).next().is_some()
                })
            }
        }
    }
}

/// What a blocked command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Indices of the key arguments.
    pub keys: Range<usize>,
    /// The value type to wait for. Values of other types do not end the wait.
    pub kind: Kind,
    /// The wake condition of each key. A key without an entry uses [`WakeCondition::Anything`].
    pub wake_conditions: Vec<WakeCondition>,
    /// The deadline on the steady clock, or `None` to wait forever.
    pub until_ms: Option<u64>,
    pub timeout_reply: TimeoutReply,
    /// Index of the argument that names an additional key that the command needs once it wakes, such as the destination
    /// of BLMOVE.
    pub extra_key: Option<usize>,
    /// Whether deleting a key or changing its type also ends the wait.
    pub wakes_on_delete: bool,
}

impl Block {
    pub fn on(keys: Range<usize>, kind: Kind, until_ms: Option<u64>, at_timeout: TimeoutReply) -> Block {
        Block {
            keys,
            kind,
            wake_conditions: Vec::new(),
            until_ms,
            timeout_reply: at_timeout,
            extra_key: None,
            wakes_on_delete: false,
        }
    }

    pub fn extra_key(self, argument: usize) -> Block {
        Block { extra_key: Some(argument), ..self }
    }

    pub fn with_wake_conditions(self, conditions: Vec<WakeCondition>) -> Block {
        Block { wake_conditions: conditions, ..self }
    }

    pub fn waking_on_delete(self) -> Block {
        Block { wakes_on_delete: true, ..self }
    }
}

/// The state exchanged between a blocking handler and the shard that runs it.
#[derive(Default)]
pub struct Blocking {
    /// When the handler is called again after blocking, the argument index of the key that became ready.
    pub ready_key: Option<usize>,
    /// Set by the handler when it found nothing and wants to block.
    pub block: Option<Block>,
    /// Set by the handler: the arguments for the next call, if they differ from the original ones.
    pub retry_args: Option<OwnedArgs>,
}

impl Ctx<'_> {
    /// Returns the key arguments to check: all of `keys`, or only the key that became ready.
    pub fn candidates(&self, keys: Range<usize>) -> Range<usize> {
        match self.blocking.as_ref().and_then(|blocking| blocking.ready_key) {
            Some(key) => key..key + 1,
            None => keys,
        }
    }

    /// Blocks the client until one of the keys holds a value of this kind. Where blocking is not allowed (MULTI,
    /// scripts), writes the timeout reply immediately.
    pub fn block(&mut self, keys: Range<usize>, kind: Kind, until_ms: Option<u64>, at_timeout: TimeoutReply) {
        self.block_for(Block::on(keys, kind, until_ms, at_timeout));
    }

    /// Like [`Ctx::block`], with all the options of [`Block`].
    pub fn block_for(&mut self, block: Block) {
        match &mut self.blocking {
            Some(blocking) => blocking.block = Some(block),
            None => block.timeout_reply.write(&mut self.out),
        }
    }
}

impl Ctx<'_> {
    /// Sets the arguments with which a blocked command runs again when it wakes. The keys must keep their argument
    /// indices.
    pub fn call_again_with(&mut self, args: OwnedArgs) {
        if let Some(blocking) = &mut self.blocking {
            blocking.retry_args = Some(args);
        }
    }
}

const NEGATIVE_TIMEOUT_ERROR: Error = Error::text("ERR timeout is negative");
const TIMEOUT_OUT_OF_RANGE_ERROR: Error = Error::text("ERR timeout is out of range");

/// Parses a timeout in seconds, decimals allowed, into a deadline. A timeout of 0 means no deadline.
pub(crate) fn deadline_from_seconds(arg: &[u8], now_ms: u64) -> Result<Option<u64>, Error> {
    const NOT_A_FLOAT: Error = Error::text("ERR timeout is not a float or out of range");
    let Some(seconds) = parse_f64(arg) else {
        // Redis parses a long double. A value that is a valid long double but not a valid double is either far too
        // large or nearly zero.
        return match LongDouble::parse(arg) {
            None => Err(NOT_A_FLOAT),
            Some(_) if arg.starts_with(b"-") => Err(NEGATIVE_TIMEOUT_ERROR),
            Some(_) => Err(TIMEOUT_OUT_OF_RANGE_ERROR),
        };
    };
    let ms = (seconds * 1000.0).ceil();
    if ms >= i64::MAX as f64 {
        return Err(TIMEOUT_OUT_OF_RANGE_ERROR);
    }
    deadline_after(ms as i64, now_ms)
}

/// Parses a timeout in milliseconds into a deadline. A timeout of 0 means no deadline.
pub(crate) fn deadline_from_millis(arg: &[u8], now_ms: u64) -> Result<Option<u64>, Error> {
    let ms = parse_i64(arg).ok_or(Error::text("ERR timeout is not an integer or out of range"))?;
    deadline_after(ms, now_ms)
}

fn deadline_after(ms: i64, now_ms: u64) -> Result<Option<u64>, Error> {
    match u64::try_from(ms) {
        Err(_) => Err(NEGATIVE_TIMEOUT_ERROR),
        Ok(0) => Ok(None),
        Ok(ms) => {
            now_ms.checked_add(ms).filter(|at| i64::try_from(*at).is_ok()).map(Some).ok_or(TIMEOUT_OUT_OF_RANGE_ERROR)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed_into_deadlines() {
        let seconds =
            |text: &str| deadline_from_seconds(text.as_bytes(), 1000).map_err(|error| error.message().to_vec());
        assert_eq!(seconds("0"), Ok(None));
        assert_eq!(seconds("1.5"), Ok(Some(2500)));
        assert_eq!(seconds("0.0001"), Ok(Some(1001)), "never rounded down to for ever");
        for (text, error) in [
            ("x", "not a float or out of range"),
            ("nan", "not a float or out of range"),
            ("-1", "negative"),
            ("1e400", "out of range"),
            ("9223372036854775807", "out of range"),
            ("9223372036854775", "out of range"),
        ] {
            assert_eq!(seconds(text), Err(format!("ERR timeout is {error}").into_bytes()), "{text}");
        }
        let millis = |text: &str| deadline_from_millis(text.as_bytes(), 1000).map_err(|error| error.message().to_vec());
        assert_eq!((millis("0"), millis("7")), (Ok(None), Ok(Some(1007))));
        assert_eq!(millis("1.5"), Err(b"ERR timeout is not an integer or out of range".to_vec()));
        assert_eq!(millis("-1"), Err(b"ERR timeout is negative".to_vec()));
        assert_eq!(millis("9223372036854775807"), Err(b"ERR timeout is out of range".to_vec()));
    }
}
