//! Tests of the stream parser with input that is split at any byte.

use super::*;
use crate::resp::parser::ProtocolError;

fn resp(words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    crate::resp::write_command(&mut out, words.len(), words.iter().copied());
    out
}

fn line(text: &str) -> Vec<u8> {
    resp(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn show(args: &Args<'_>, database: u16) -> String {
    let words = args.iter_from(0).map(|word| {
        if word.len() > 20 { format!("<{}>", word.len()) } else { String::from_utf8_lossy(word).into_owned() }
    });
    format!("{database}: {}", words.collect::<Vec<_>>().join(" "))
}

/// Consumes all complete commands and MULTI blocks. Returns each as text, with the offset after it.
fn take(stream: &mut Stream, raw: &mut Vec<u8>) -> Vec<(String, u64)> {
    let mut units = Vec::new();
    loop {
        let text = match stream.unit().expect("a valid stream") {
            None => break,
            Some(Unit::Nothing) => "nothing".to_owned(),
            Some(Unit::GetAck) => "getack".to_owned(),
            Some(Unit::Marker(_)) => "marker".to_owned(),
            Some(Unit::Command { args, database }) => show(&args, database),
            Some(Unit::Block(block)) => {
                let commands: Vec<String> = block.commands().map(|(args, db)| show(&args, db)).collect();
                format!("[{}]", commands.join(", "))
            }
        };
        stream.consume();
        units.push((text, stream.offset()));
    }
    stream.drain(|piece| raw.extend_from_slice(piece));
    units
}

fn sample() -> (Vec<u8>, Vec<(String, u64)>) {
    let large = vec![b'v'; 40_000];
    let parts: Vec<(Vec<u8>, &str)> = vec![
        (line("SELECT 0"), "nothing"),
        (line("set a 1"), "0: set a 1"),
        (b"\n".to_vec(), "nothing"),
        (line("PING"), "nothing"),
        (line("ZZZZ"), "0: ZZZZ"),
        (resp(&[b"SET", b"big", &large]), "0: SET big <40000>"),
        (line("REPLCONF GETACK *"), "getack"),
        (line("select 3"), "nothing"),
        (
            [
                line("MULTI"),
                line("SET x 1"),
                resp(&[b"MSET", b"k", &large, b"l", &large[..20_000]]),
                b"\r\n".to_vec(),
                line("SELECT 5"),
                b"del y\r\n".to_vec(),
                line("exec"),
            ]
            .concat(),
            "[3: SET x 1, 3: MSET k <40000> l <20000>, 5: del y]",
        ),
        (line("DEL z"), "5: DEL z"),
        ([line("MULTI"), line("SET x 1"), line("DISCARD")].concat(), "nothing"),
        (line("EXEC"), "5: EXEC"),
        (b"set inline yes\r\n".to_vec(), "5: set inline yes"),
    ];
    let mut offset = 100;
    let units = parts.iter().map(|(bytes, text)| {
        offset += bytes.len() as u64;
        ((*text).to_owned(), offset)
    });
    let units = units.collect();
    (parts.into_iter().flat_map(|(bytes, _)| bytes).collect(), units)
}

/// If the replica had a lower value size limit than the primary, one large value would break the link and every
/// later full sync.
#[test]
fn the_value_size_limit_matches_the_primary() {
    for (bytes, taken) in [(MAX_STRING_BYTES, true), (MAX_STRING_BYTES + 1, false)] {
        let mut stream = Stream::new(0, 0);
        stream.feed(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n").as_bytes());
        assert_eq!(stream.unit().is_ok(), taken, "{bytes}");
    }
}

#[test]
fn parsing_does_not_depend_on_how_the_input_is_split() {
    let (bytes, expected) = sample();
    for piece in [1, 2, 3, 7, 61, 1000, 17_000, 39_999, 50_000, bytes.len()] {
        let (mut stream, mut raw, mut units) = (Stream::new(100, 0), Vec::new(), Vec::new());
        for chunk in bytes.chunks(piece) {
            stream.feed(chunk);
            units.extend(take(&mut stream, &mut raw));
            let (buffer, _) = stream.lend();
            stream.put_back(buffer);
        }
        assert_eq!(units, expected, "in pieces of {piece}");
        assert!(raw == bytes, "in pieces of {piece}");
        assert_eq!((stream.database(), stream.pending_bytes()), (5, 0));
    }
}

#[test]
fn units_are_received_in_place() {
    let (bytes, expected) = sample();
    let (mut stream, mut raw, mut units, mut from) = (Stream::new(100, 0), Vec::new(), Vec::new(), 0);
    while from < bytes.len() {
        let (mut buffer, max) = stream.lend();
        let room = (buffer.capacity() - buffer.len()).min(max).min(3000).min(bytes.len() - from);
        buffer.extend_from_slice(&bytes[from..from + room]);
        from += room;
        stream.put_back(buffer);
        assert_eq!(stream.received_offset(), 100 + from as u64);
        units.extend(take(&mut stream, &mut raw));
    }
    assert_eq!(units, expected);
    assert!(raw == bytes);
}

#[test]
fn an_incomplete_unit_does_not_advance_the_offset() {
    let (bytes, expected) = sample();
    let mut ends: Vec<u64> = expected.iter().map(|(_, end)| end - 100).collect();
    ends.insert(0, 0);
    for cut in (0..bytes.len()).step_by(13) {
        let (mut stream, mut raw) = (Stream::new(100, 0), Vec::new());
        stream.feed(&bytes[..cut]);
        take(&mut stream, &mut raw);
        let whole = *ends.iter().rfind(|end| **end <= cut as u64).expect("the first is 0");
        assert_eq!(stream.offset(), 100 + whole);
        assert!(raw == bytes[..whole as usize]);
    }
}

#[test]
fn a_unit_stays_until_it_is_consumed() {
    let mut stream = Stream::new(0, 2);
    stream.feed(&line("SET a 1"));
    for _ in 0..3 {
        assert!(matches!(stream.unit(), Ok(Some(Unit::Command { args, database: 2 })) if args.get(1) == b"a"));
        stream.feed(&line("SET b 1"));
    }
    assert_eq!(stream.offset(), 0);
    stream.consume();
    assert!(matches!(stream.unit(), Ok(Some(Unit::Command { args, .. })) if args.get(1) == b"b"));
}

#[test]
fn an_invalid_stream_is_an_error() {
    let error = |bytes: &[u8]| {
        let mut stream = Stream::new(0, 0);
        stream.set_databases(16);
        stream.max_block_bytes = 1000;
        stream.feed(bytes);
        while let Ok(Some(_)) = stream.unit() {
            stream.consume();
        }
        stream.unit().err()
    };
    assert_eq!(error(&line("SELECT 16")), Some(StreamError::NoSuchDatabase));
    assert_eq!(error(b"*1\r\n+PING\r\n"), Some(StreamError::Protocol(ProtocolError::ExpectedDollar(b'+'))));
    let block = [line("MULTI"), line("SET a 1").repeat(40)].concat();
    assert_eq!(error(&block), Some(StreamError::TooLargeBlock(1000)));
    assert_eq!(error(&[block, line("EXEC")].concat()), None);
}
