//! Serialises units for the virtual client, without copying their large values.
//!
//! A command such as RENAME costs a round trip to borrow its keys. So it shares one MULTI block, and thereby one round
//! trip, with the units that follow it. Readers then see fewer prefixes of the stream, but no other state.

use bytes::Bytes;

use super::Ready;
use super::cutter::Reach;
use crate::control::replication::replica::stream::Unit;
use crate::resp::{Args, write_bulk, write_command};

/// The number of arguments at which a shared block ends. It bounds the keys that are locked together.
pub const MAX_SHARED_BLOCK_ARGS: usize = 1024;

#[derive(Default)]
pub(super) struct ApplyMessage {
    pieces: Vec<Bytes>,
    pieces_bytes: usize,
    /// The bytes after the last piece.
    tail: Vec<u8>,
    /// The database that is selected at the end of the message.
    database: u16,
    may_share_blocks: bool,
    /// The database that was selected before the open block, if there is one.
    block_database: Option<u16>,
    block_args: usize,
    /// The number of the primary's blocks that have joined an open block.
    merged_blocks: u32,
}

impl ApplyMessage {
    pub(super) fn new(database: u16, may_share_blocks: bool) -> ApplyMessage {
        let mut message = ApplyMessage { may_share_blocks, ..ApplyMessage::default() };
        message.select(database);
        message
    }

    pub(super) fn bytes(&self) -> usize {
        self.pieces_bytes + self.tail.len()
    }

    pub(super) fn push(&mut self, unit: Unit<'_>, reach: Reach) {
        let shares_block = match reach {
            Reach::Steps => self.block_database.is_some(),
            Reach::Keys => self.may_share_blocks,
            Reach::Node => false,
        };
        if !shares_block {
            self.close_block();
        }
        let is_block = matches!(unit, Unit::Block(_));
        if self.block_database.is_some() {
            self.merged_blocks += u32::from(is_block);
        } else if shares_block || is_block {
            (self.block_database, self.block_args) = (Some(self.database), 0);
            self.words(&[b"MULTI"]);
        }
        for (args, database) in unit.commands() {
            self.block_args += args.len();
            self.command(&args, database);
        }
        if !shares_block || self.block_args >= MAX_SHARED_BLOCK_ARGS {
            self.close_block();
        }
    }

    fn close_block(&mut self) {
        let Some(database_before) = self.block_database.take() else { return };
        self.words(&[b"EXEC"]);
        if self.database != database_before {
            // If the block is refused, for example for lack of memory, the SELECT inside it has no effect.
            self.select(self.database);
        }
    }

    fn words(&mut self, words: &[&[u8]]) {
        write_command(&mut self.tail, words.len(), words.iter().copied());
    }

    fn select(&mut self, database: u16) {
        self.database = database;
        self.words(&[b"SELECT", itoa::Buffer::new().format(database).as_bytes()]);
    }

    /// Appends a command, preceded by a SELECT if it is for another database.
    fn command(&mut self, args: &Args<'_>, database: u16) {
        if database != self.database {
            self.select(database);
        }
        write_command(&mut self.tail, args.len(), std::iter::empty());
        for index in 0..args.len() {
            let Some(value) = args.separate(index) else {
                write_bulk(&mut self.tail, args.get(index));
                continue;
            };
            self.tail.extend_from_slice(format!("${}\r\n", value.len()).as_bytes());
            self.pieces_bytes += self.tail.len() + value.len();
            self.pieces.extend([std::mem::replace(&mut self.tail, b"\r\n".to_vec()).into(), value.clone()]);
        }
    }

    pub(super) fn finish(mut self) -> Ready {
        self.close_block();
        self.pieces.push(self.tail.into());
        Ready::Apply { bytes: self.pieces, merged_blocks: self.merged_blocks }
    }
}
