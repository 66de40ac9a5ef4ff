//! Commands that are answered only when the append-only file has every earlier write on disk, whatever `appendfsync`
//! is: FLUSHALL, and a CONFIG SET that ends or moves the file.

use super::{Files, Saved};
use crate::commands::Error;
use crate::journal::stream::Stream;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;

const AOF_WRITE_ERROR: Error =
    Error::text("ERR The command took effect, but the append-only file cannot be written. Check server logs.");

pub(super) struct LogWait {
    /// The command waits for all journal batches numbered below this value.
    number: u64,
    /// The stream offset at which the awaited batches end. `None` until they have been merged.
    offset: Option<u64>,
    answer: Answer<Saved>,
}

impl Files {
    /// Registers `answer` to be sent once all journal batches below `number` are on disk. If there is no append-only
    /// file, the next `pump_aof` sends it.
    pub(crate) fn await_sync(&mut self, number: u64, answer: Answer<Saved>) {
        self.log_waits.push(LogWait { number, offset: None, answer });
    }

    pub(super) fn answer_log_waits(&mut self, io: &mut ShardIo, stream: &Stream, is_replica: bool) {
        if self.log_waits.is_empty() || self.moving.is_some() {
            return;
        }
        let log = self.log.as_ref().filter(|log| log.has_base);
        if log.is_some_and(|log| log.failed.is_some()) {
            return self.fail_log_waits(io);
        }
        let is_over = |wait: &mut LogWait| {
            if is_replica || stream.next_number() >= wait.number {
                wait.offset.get_or_insert(stream.offset());
            }
            log.is_none_or(|log| wait.offset.is_some_and(|offset| log.needed_offset() >= Some(offset)))
        };
        self.log_waits.extract_if(.., is_over).for_each(|wait| wait.answer.send(io, Ok(())));
    }

    pub(super) fn fail_log_waits(&mut self, io: &mut ShardIo) {
        self.log_waits.drain(..).for_each(|wait| wait.answer.send(io, Err(AOF_WRITE_ERROR)));
    }
}
