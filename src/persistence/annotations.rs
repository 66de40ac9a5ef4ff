//! AOF annotations: lines between commands that start with `#`. Redis skips them, up to [`MAX_LINE_BYTES`] each.

use crate::journal::history::MAX_OFFSET;
use crate::rdb::StreamPosition;
use crate::resp::write_command;

/// The longest annotation that Redis accepts, including the line end.
pub(crate) const MAX_LINE_BYTES: usize = 1023;

const TIMESTAMP_PREFIX: &str = "#TS:";
const POSITION_PREFIX: &str = "#REPL:";
const CLOSED_LINE: &str = "#REPL-END";

/// Metadata about the commands that follow the line.
#[derive(Clone, Copy, Debug)]
pub enum Annotation<'a> {
    /// `#TS:<seconds>`, as Redis writes it with `aof-timestamp-enabled`: the following commands ran at that time or
    /// later.
    Time { unix_s: u64 },
    /// `#REPL:<replication ID>:<offset>:<database>`, which is specific to Basalt. The bytes after this line are the
    /// replication stream with the given ID, starting at the given offset. For a database other than 0, the line is
    /// followed by a SELECT that is not part of the stream; see [`select_command`].
    Position(StreamPosition<'a>),
    /// `#REPL-END`: Basalt stopped appending here. Basalt always writes a `#REPL:` line when it resumes, so any
    /// commands that follow without such a line were appended by another server.
    Closed,
}

/// Returns the SELECT that switches a reader of the file to `db`; empty for database 0.
pub(crate) fn select_command(db: u64) -> Vec<u8> {
    let mut command = Vec::new();
    if db > 0 {
        write_command(&mut command, 2, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
    }
    command
}

/// Returns the annotation that records the replication position at the start of an incremental AOF file.
pub(crate) fn position_annotation(replication_id: &str, offset: u64, db: u16) -> Vec<u8> {
    let mut head = Vec::new();
    Annotation::Position(StreamPosition { db: db.into(), replication_id, offset }).write(&mut head);
    head
}

impl<'a> Annotation<'a> {
    /// Appends the annotation's line to `out`. A `Position` is followed by the SELECT command for its database, if
    /// needed.
    pub fn write(&self, out: &mut Vec<u8>) {
        let line = match self {
            Annotation::Time { unix_s } => format!("{TIMESTAMP_PREFIX}{unix_s}\r\n"),
            Annotation::Position(StreamPosition { db, replication_id, offset }) => {
                format!("{POSITION_PREFIX}{replication_id}:{offset}:{db}\r\n")
            }
            Annotation::Closed => format!("{CLOSED_LINE}\r\n"),
        };
        out.extend_from_slice(line.as_bytes());
        if let Annotation::Position(position) = self {
            out.extend(select_command(position.db));
        }
    }

    /// Parses a line with or without its line end. Returns `None` for an unknown or malformed annotation.
    pub fn parse(line: &'a [u8]) -> Option<Annotation<'a>> {
        let line = str::from_utf8(line).ok()?.trim_end_matches(['\r', '\n']);
        if line == CLOSED_LINE {
            return Some(Annotation::Closed);
        }
        if let Some(seconds) = line.strip_prefix(TIMESTAMP_PREFIX) {
            return Some(Annotation::Time { unix_s: seconds.parse().ok()? });
        }
        let mut fields = line.strip_prefix(POSITION_PREFIX)?.split(':');
        let (id, offset, db) = (fields.next()?, fields.next()?, fields.next()?);
        let is_whole = fields.next().is_none() && id.len() == 40 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let position = StreamPosition { db: db.parse().ok()?, replication_id: id, offset: offset.parse().ok()? };
        (is_whole && position.offset <= MAX_OFFSET).then_some(Annotation::Position(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_round_trip() {
        let id = "0123456789abcdef0123456789abcdef01234567";
        let mut line = Vec::new();
        Annotation::Position(StreamPosition { db: 3, replication_id: id, offset: 1 << 40 }).write(&mut line);
        assert_eq!(line, format!("#REPL:{id}:1099511627776:3\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n").as_bytes());
        let line_end = line.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let Some(Annotation::Position(position)) = Annotation::parse(&line[..line_end]) else { panic!("no position") };
        assert_eq!((position.db, position.replication_id, position.offset), (3, id, 1 << 40));
        line.clear();
        Annotation::Time { unix_s: 1_628_217_470 }.write(&mut line);
        assert_eq!(line, b"#TS:1628217470\r\n");
        assert!(matches!(Annotation::parse(&line), Some(Annotation::Time { unix_s: 1_628_217_470 })));
    }

    #[test]
    fn other_lines_are_not_annotations() {
        let id = "0123456789abcdef0123456789abcdef01234567";
        for line in ["", "#", "#TS:", "#TS:x", "#REPL:1:2:3", &format!("#REPL:{id}:1"), &format!("#REPL:{id}:1:2:3")] {
            assert!(Annotation::parse(line.as_bytes()).is_none(), "{line}");
        }
        assert!(Annotation::parse(b"#\xff").is_none());
    }
}
