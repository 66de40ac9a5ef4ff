//! Serialises commands for the virtual client, without copying their large values.

use bytes::Bytes;

use crate::resp::{Args, write_bulk, write_command};

#[derive(Default)]
pub(super) struct ApplyMessage {
    pieces: Vec<Bytes>,
    pieces_bytes: usize,
    /// The bytes after the last piece.
    tail: Vec<u8>,
    database: u16,
}

impl ApplyMessage {
    pub(super) fn bytes(&self) -> usize {
        self.pieces_bytes + self.tail.len()
    }

    /// Returns the database that is selected at the end of the message.
    pub(super) fn database(&self) -> u16 {
        self.database
    }

    pub(super) fn words(&mut self, words: &[&[u8]]) {
        write_command(&mut self.tail, words.len(), words.iter().copied());
    }

    pub(super) fn select(&mut self, database: u16) {
        self.database = database;
        self.words(&[b"SELECT", itoa::Buffer::new().format(database).as_bytes()]);
    }

    /// Appends a command, preceded by a SELECT if it is for another database.
    pub(super) fn command(&mut self, args: &Args<'_>, database: u16) {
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

    pub(super) fn into_pieces(mut self) -> Vec<Bytes> {
        self.pieces.push(self.tail.into());
        self.pieces
    }
}
