//! A model of a primary's keys. They follow from the group's stream, so a failover loses what the stream loses.

use std::collections::VecDeque;

use super::KEYS;
use super::oracle::{ABSENT, Oracle};
use crate::group::Epoch;
use crate::group::simulator::{Member, Stream};

/// The top 24 bits of a stream entry that writes keys. The keys follow as 8 bits, and then their value. All other
/// entries are random.
const TAG: u64 = 0xba_5a17;

pub(super) struct Shards {
    pub epoch: Epoch,
    pub values: [u32; KEYS],
    /// The offset of each key's last write.
    offsets: [u64; KEYS],
    /// The replies that wait for a commit: the offset, the key and the write's number.
    replies: VecDeque<(u64, usize, u32)>,
}

impl Shards {
    pub(super) fn load(epoch: Epoch, member: &Member<'_>) -> Shards {
        let mut shards = Shards { epoch, values: [ABSENT; KEYS], offsets: [0; KEYS], replies: VecDeque::new() };
        member.entries().zip(1..).for_each(|(entry, offset)| shards.apply(entry, offset));
        shards
    }

    fn apply(&mut self, entry: u64, offset: u64) {
        for key in (0..KEYS).filter(|key| entry >> 40 == TAG && entry >> (32 + key) & 1 == 1) {
            (self.values[key], self.offsets[key]) = (entry as u32, offset);
        }
    }

    pub(super) fn write(&mut self, member: &mut Member<'_>, keys: impl IntoIterator<Item = usize>, value: u32) {
        let entry = keys.into_iter().fold(TAG << 40 | u64::from(value), |entry, key| entry | 1 << (32 + key));
        self.apply(entry, member.append(entry));
    }

    pub(super) fn reply_after_commit(&mut self, key: usize, write: u32) {
        self.replies.push_back((self.offsets[key], key, write));
    }

    pub(super) fn release_replies(&mut self, stream: Stream, oracle: &mut Oracle) {
        let due = self.replies.partition_point(|(offset, ..)| *offset <= stream.committed);
        self.replies.drain(..due).for_each(|(_, key, write)| oracle.on_acknowledged(key, write));
    }

    /// Returns the key's value, unless its last write is uncommitted.
    pub(super) fn read(&self, stream: Stream, key: usize) -> Option<u32> {
        (self.offsets[key] <= stream.committed).then_some(self.values[key])
    }

    pub(super) fn used_keys(&self) -> impl Iterator<Item = usize> {
        (0..KEYS).filter(|key| self.values[*key] != ABSENT)
    }
}
