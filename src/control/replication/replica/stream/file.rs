//! Reads an append-only file as a stream: removes its annotation lines, and records the positions that they name.

use std::collections::VecDeque;

use super::{Stream, StreamError};
use crate::journal::history::MAX_ANCESTORS;
use crate::persistence::{Annotation, annotations};

impl Stream {
    /// Makes the parser skip annotations, for input from an append-only file.
    pub(crate) fn skip_annotations(&mut self) {
        self.has_annotations = true;
    }

    /// Takes the last replication IDs named by annotations since the previous call, with their start offsets.
    pub(crate) fn take_annotated_ids(&mut self) -> VecDeque<(String, u64)> {
        std::mem::take(&mut self.annotated_ids)
    }

    /// Whether another server has appended to the file. [`Stream::take_annotated_ids`] then returns only the IDs named
    /// after its commands.
    pub(crate) fn has_foreign_commands(&self) -> bool {
        self.has_foreign_commands
    }

    /// Returns the number of bytes read from the file since the end of the last consumed command. Unlike
    /// `pending_bytes`, it includes annotations.
    pub(crate) fn pending_file_bytes(&self) -> u64 {
        (self.pending_bytes() + self.block_annotation_bytes) as u64
    }

    /// Removes the annotations before the next command. Returns whether that command has begun to arrive.
    pub(super) fn pass_annotations(&mut self) -> Result<bool, StreamError> {
        loop {
            match self.buf.get(self.parsed).copied() {
                Some(b'*') if self.is_closed => {
                    self.has_foreign_commands = true;
                    self.annotated_ids.clear();
                    return Ok(true);
                }
                Some(b'*') => return Ok(true),
                Some(b'#') if self.take_annotation()? => {}
                Some(b'#') | None => return Ok(false),
                Some(byte) => return Err(StreamError::NoCommand(byte)),
            }
        }
    }

    /// Removes an annotation line from the buffer. Returns false if the line is incomplete.
    #[cold]
    fn take_annotation(&mut self) -> Result<bool, StreamError> {
        let rest = &self.buf[self.parsed..];
        let Some(length) = rest.iter().take(annotations::MAX_LINE_BYTES).position(|byte| *byte == b'\n') else {
            return if rest.len() < annotations::MAX_LINE_BYTES {
                Ok(false)
            } else {
                Err(StreamError::NoCommand(b'#'))
            };
        };
        let mut range = self.parsed..self.parsed + length + 1;
        let note = Annotation::parse(&self.buf[range.clone()]);
        self.is_closed |= matches!(note, Some(Annotation::Closed));
        if let Some(Annotation::Position(position)) = note {
            self.is_closed = false;
            let (selecting, after) = (annotations::select_command(position.db), &self.buf[range.end..]);
            if after.len() < selecting.len() && selecting.starts_with(after) {
                return Ok(false);
            }
            if after.starts_with(&selecting) && !selecting.is_empty() {
                range.end += selecting.len();
                let database = u16::try_from(position.db).ok().filter(|database| *database < self.databases);
                self.parsed_database = database.ok_or(StreamError::NoSuchDatabase)?;
                if !self.queue.open {
                    self.database = self.parsed_database;
                }
            }
            if self.annotated_ids.back().is_none_or(|(id, _)| id != position.replication_id) {
                self.annotated_ids.push_back((position.replication_id.to_owned(), position.offset));
            }
            // The first of these IDs may not follow the history before it, so the others must displace that one.
            if self.annotated_ids.len() > MAX_ANCESTORS + 1 {
                self.annotated_ids.pop_front();
            }
        }
        self.received -= range.len() as u64;
        if self.queue.open {
            self.block_annotation_bytes += range.len();
        }
        self.buf.drain(range);
        Ok(true)
    }
}
