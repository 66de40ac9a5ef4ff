//! What a replica reads from its primary before the commands: the handshake, and the frames of the link.

use super::input::{chunks, crc64, join, parts, tagged};
use super::requests::encode;
use super::store::TABLE;
use super::{Entry, Seeds};
use crate::acl::login::Credentials;
use crate::control::replication::frames::{Decoder, Kind, Reader, Writer};
use crate::control::replication::replica::link::{Action, Event, Link, Position, Settings};
use crate::journal::history::History;
use crate::journal::stream::Stream;

/// The size of chunks, then a part for each frame: its kind, its two lengths and its payload. The checksums are added.
pub(super) const FRAMES: Entry = Entry { name: "frames", run: run_frames, seeds: frames };
/// The size of chunks, then the primary's replies from the one to PSYNC on. A size of 255 includes the earlier replies.
pub(super) const HANDSHAKE: Entry = Entry { name: "handshake", run: run_handshake, seeds: handshakes };

const ID: &str = "0123456789012345678901234567890123456789";

fn seal(input: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let (mut sync_position, mut stream_position) = (0_u64, 0_u64);
    for (&(mut fields), payload) in parts(input).filter_map(<[u8]>::split_first_chunk::<5>) {
        // A length of 0 stands for the length of the payload.
        for length in fields[1..].chunks_mut(2).filter(|length| *length == [0, 0]) {
            length.copy_from_slice(&(payload.len().saturating_sub(1) as u16).to_le_bytes());
        }
        let position = if fields[0] <= Kind::Start as u8 { &mut sync_position } else { &mut stream_position };
        let [head, whole] = [&[], payload].map(|rest| crc64(&[&position.to_le_bytes(), &fields, rest]).to_le_bytes());
        out.extend([&fields, &head[..3], &whole, payload].concat());
        if fields[0] == Kind::Start as u8 {
            stream_position = payload.try_into().map_or(0, u64::from_le_bytes);
        } else {
            *position = position.wrapping_add(u64::from(u16::from_le_bytes([fields[3], fields[4]])) + 1);
        }
    }
    out
}

fn read_frames(wire: &[u8], size: u8) -> Option<Vec<u8>> {
    let mut reader = Reader::default();
    let mut decoder = Decoder::default();
    let mut stream = Vec::new();
    for chunk in chunks(wire, size) {
        reader.feed(chunk);
        while let Some(frame) = reader.next().ok()? {
            if frame.kind != Kind::Sync {
                stream.extend_from_slice(decoder.decode(frame).ok()?);
            }
        }
    }
    Some(stream)
}

fn run_frames(input: &[u8]) -> Option<()> {
    let (&size, input) = input.split_first()?;
    let wire = seal(input);
    let mut reader = Reader::default();
    reader.feed(&wire);
    let start = reader.split_off(size.into()).and_then(|frames| frames.decode().ok());
    let stream = read_frames(&wire, size)?;
    assert!(stream.starts_with(&start.unwrap_or_default()));
    let mut written = Vec::new();
    Writer::default().write(&stream, true, &mut written);
    assert_eq!(read_frames(&written, 0), Some(stream));
    Some(())
}

fn frames() -> Seeds {
    let frame = |kind: Kind, payload: &[u8]| [&[kind as u8, 0, 0, 0, 0], payload].concat();
    let mut writer = Writer::default();
    let mut compressed = || {
        let mut out = Vec::new();
        writer.write(&encode("SET key value").repeat(40), true, &mut out);
        assert_eq!(out[0], Kind::Lz4 as u8);
        [&[out[0], 0, 0], &out[3..5], &out[16..]].concat()
    };
    let plain = frame(Kind::Plain, &encode("PING"));
    vec![
        tagged(9, join([&frame(Kind::Sync, b"+CONTINUE\r\n"), &frame(Kind::Start, &7_u64.to_le_bytes()), &plain])),
        tagged(50, join([compressed(), compressed(), plain])),
    ]
}

fn run_handshake(input: &[u8]) -> Option<()> {
    let (&size, replies) = input.split_first()?;
    let credentials = (size & 2 == 0).then(|| Credentials { user: Vec::new(), password: b"secret".into() });
    let settings =
        Settings { timeout_ms: 1000, credentials, frames: true, framed: true, repairs: true, ..Settings::default() };
    let mut link = Link::new("primary".into(), 1, settings, Some(Position { id: ID.into(), offset: 7 }), 0);
    link.repair.set_history(Some(&History::new(ID.into())));
    let mut actions = Vec::new();
    link.handle(Event::Tick { applied: 7 }, 0, &mut actions);
    link.handle(Event::Connected, 0, &mut actions);
    let is_psync = |action: &Action| matches!(action, Action::Send(bytes) if bytes.windows(5).any(|it| it == b"PSYNC"));
    while size != u8::MAX && link.takes_input() && !actions.iter().any(is_psync) {
        link.handle(Event::Input(b"+OK\r\n"), 0, &mut actions);
    }
    let mut buffer = Vec::new();
    for chunk in chunks(replies, size) {
        buffer.extend_from_slice(chunk);
        while link.takes_input() {
            let consumed = link.handle(Event::Input(&buffer), 1, &mut actions);
            while link.is_listing() {
                let mut stream = Stream::new(ID.into(), 1000);
                stream.adopt(ID.into(), 0);
                link.list_written_keys(&stream, &TABLE, 1);
            }
            for action in actions.drain(..) {
                match action {
                    Action::Payload(range) => assert!(buffer.get(range).is_some()),
                    Action::End | Action::Continue { .. } => return Some(()),
                    _ => {}
                }
            }
            if buffer.drain(..consumed).len() == 0 {
                break;
            }
        }
    }
    None
}

fn handshakes() -> Seeds {
    let replies = [
        format!("+CONTINUE {ID}\r\n"),
        format!("+FULLRESYNC {ID} 9\r\n\n$3\r\nabc"),
        format!("+FULLRESYNC {ID} 9\r\n$EOF:{ID}\r\nabc{ID}"),
        format!("+DIVERGED 0\r\n+REPAIR 100\r\n+FULLRESYNC {ID} 9\r\n$3\r\nabc"),
        "+FRAMES\r\n+CONTINUE\r\n".into(),
        "-ERR unknown command\r\n$1\r\na".into(),
    ];
    replies.map(|text| tagged(11, text)).into()
}
