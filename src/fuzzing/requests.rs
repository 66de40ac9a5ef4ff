//! The parsers of RESP requests and replies. Their results must not depend on how the input is split.

use super::input::{chunks, command, tagged};
use super::{Entry, Seeds};
use crate::resp::framing::Framer;
use crate::resp::parser::{LARGE_MIN_BYTES, Limits, Parsed, Parser, WholeParser};
use crate::resp::{OwnedArgs, reply, write_command};

/// The size of chunks, then requests with [`padded`] arguments.
pub(super) const REQUESTS: Entry = Entry { name: "requests", run: run_requests, seeds: requests };
pub(super) const REPLIES: Entry = Entry { name: "replies", run: run_replies, seeds: replies };

/// Stands for the payload of a large argument, which would not fit in an input.
const PADDING: &str = "<large>";

pub(super) fn padded(bytes: &[u8]) -> Vec<u8> {
    match bytes.windows(PADDING.len()).position(|window| window == PADDING.as_bytes()) {
        Some(at) => [&bytes[..at], &vec![b'x'; LARGE_MIN_BYTES], &bytes[at + PADDING.len()..]].concat(),
        None => bytes.to_vec(),
    }
}

pub(super) fn large_request() -> Vec<u8> {
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${LARGE_MIN_BYTES}\r\n{PADDING}\r\n").into()
}

/// Encodes commands that are separated by semicolons.
pub(super) fn encode(lines: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for words in lines.split(';').map(command) {
        write_command(&mut out, words.args().len(), words.args().iter_from(0));
    }
    out
}

/// Returns the commands before the first error.
pub(super) fn parse(bytes: &[u8], chunk_size: u8, limits: &Limits) -> Vec<OwnedArgs> {
    let mut parser = Parser::default();
    let mut buffer = Vec::new();
    let mut commands = Vec::new();
    for chunk in chunks(bytes, chunk_size) {
        buffer.extend_from_slice(&chunk[parser.large().map_or(0, |large| large.fill(chunk))..]);
        while parser.large().is_none_or(|large| large.is_full()) {
            // A copy has no spare capacity, so the sanitizer sees a read past its end.
            let input = buffer.clone();
            let used = match parser.parse(&input, limits) {
                Ok(Parsed::Command { consumed }) => {
                    commands.push(parser.args(&input).to_owned());
                    0..consumed
                }
                Ok(Parsed::Nothing { consumed }) => 0..consumed,
                Ok(Parsed::Large { header }) => header..header + parser.large().unwrap().fill(&input[header..]),
                Ok(Parsed::Incomplete) => break,
                Err(_) => return commands,
            };
            buffer.drain(used);
        }
    }
    commands
}

/// Returns the commands that a pipeline's lookahead takes.
fn parse_ahead(bytes: &[u8], limits: &Limits) -> Vec<OwnedArgs> {
    let mut parser = WholeParser::default();
    let mut commands = Vec::new();
    let mut at = 0;
    while let Some(command) = parser.parse(bytes, at, limits) {
        commands.push(parser.args(command, bytes).to_owned());
        at = command.end();
    }
    commands
}

fn run_requests(input: &[u8]) -> Option<()> {
    let (&size, bytes) = input.split_first()?;
    let bytes = padded(bytes);
    let limits = Limits { authenticated: size != u8::MAX, max_bulk_bytes: 1 << 20, ..Limits::default() };
    let words = |command: &OwnedArgs| command.args().iter_from(0).map(<[u8]>::to_vec).collect::<Vec<_>>();
    let [whole, split] = [0, size].map(|size| parse(&bytes, size, &limits).iter().map(words).collect::<Vec<_>>());
    assert_eq!(whole, split);
    if limits.authenticated {
        assert!(whole.starts_with(&parse_ahead(&bytes, &limits).iter().map(words).collect::<Vec<_>>()));
    }
    whole.first().map(drop)
}

fn requests() -> Seeds {
    vec![
        tagged(1, encode("set key a-longer-value;get '';del 1 2 3 4 5 6 7 8 9 10")),
        tagged(u8::MAX, encode("auth user password")),
        tagged(3, "*0\r\n*-1\r\n\r\nset \"a\\x41\\n\\\"\" 'b\\'c'\r\n"),
        tagged(200, [large_request(), encode("ping")].concat()),
    ]
}

fn run_replies(input: &[u8]) -> Option<()> {
    let whole = Framer::default().next(input).ok().flatten();
    let mut framer = Framer::default();
    if let Ok(None) = framer.next(&input[..input.len() / 2]) {
        assert_eq!(framer.next(input).ok().flatten(), whole);
    }
    if let Ok(Some((reply, length))) = reply::parse(input) {
        assert_eq!(reply::parse(&input[..length]).ok().flatten(), Some((reply, length)));
    }
    whole.map(drop)
}

fn replies() -> Seeds {
    let texts = ["*5 +OK -ERR :-1 $2 ab *2 $-1 *-1 ", "%2 ,1.5 ~1 #t (12 =5 txt:a ", ">2 _ $0  ", "$3 abc "];
    texts.map(|text| text.replace(' ', "\r\n").into_bytes()).into()
}
