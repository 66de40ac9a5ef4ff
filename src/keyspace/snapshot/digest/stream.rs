//! The facts about a stream: its entries, counters, groups, consumers and pending entries.
//!
//! The idle times of consumers and the records of idempotent producers are left out, because not every read is
//! replicated, and each node expires the records by its own clock.

use super::values::ELEMENTS_AT_ONCE;
use super::{Digester, Fact};
use crate::types::stream::{Consumer, Entries, Group, Id, Log, Stream};

/// The place up to which a stream is digested.
#[derive(Default)]
pub(super) struct StreamCursor {
    /// The next entry, or the next pending entry of the last of `groups`. `None` stands for the first.
    from: Option<Id>,
    /// The names of the remaining groups, once the entries are done.
    groups: Option<Vec<Box<[u8]>>>,
}

impl Fact {
    fn id(self, id: Id) -> Fact {
        self.text(&id.to_bytes())
    }
}

impl StreamCursor {
    /// Adds the next facts. Returns whether more may remain.
    pub(super) fn add_some(&mut self, to: &mut Digester, key: Fact, stream: &Stream) -> bool {
        let from = self.from.unwrap_or(Id::MIN);
        if let Some(groups) = &mut self.groups {
            let Some(group) = groups.last().and_then(|name| stream.group(name)) else { return false };
            self.from = add_group(to, key.text(b"group").text(group.name()), group, from);
            groups.pop_if(|_| self.from.is_none());
        } else {
            self.from = add_log(to, key, stream.log(), from);
            self.groups = self.from.is_none().then(|| stream.groups().map(|group| group.name().into()).collect());
        }
        true
    }
}

/// Adds some entries, and after the last one the counters. Returns the ID of the next entry.
fn add_log(to: &mut Digester, key: Fact, log: &Log, from: Id) -> Option<Id> {
    let (mut entries, mut count) = (log.range(from, Id::MAX), 0);
    while let Some(entry) = entries.next() {
        if count == ELEMENTS_AT_ONCE {
            return Some(entry.id);
        }
        let mut fact = key.id(entry.id);
        for (name, value) in entry.fields() {
            fact = fact.text(name.text(&mut [0; _])).text(value.text(&mut [0; _]));
        }
        to.add(fact);
        count += 1;
    }
    to.add(key.number(log.entries_added()).id(log.last_id()).id(log.max_deleted_id()));
    None
}

/// Adds some pending entries, and after the last one the rest of the group. Returns the ID of the next pending entry.
fn add_group(to: &mut Digester, name: Fact, group: &Group, from: Id) -> Option<Id> {
    for (count, (id, pending)) in group.pending(from, Id::MAX).enumerate() {
        if count == ELEMENTS_AT_ONCE {
            return Some(id);
        }
        let fact = name.id(id).number(pending.deliveries as u64);
        let owner = group.consumer(pending.owner).map(Consumer::name);
        to.add(owner.map_or(fact, |owner| fact.text(owner).number(pending.delivered_ms as u64)));
    }
    group.consumers().for_each(|consumer| to.add(name.text(consumer.name())));
    to.add(name.number(group.entries_read.unwrap_or(-1) as u64).id(group.last_id));
    None
}
