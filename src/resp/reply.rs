//! A client-side RESP2 reply parser, for links to other nodes.
//!
//! A reply is parsed once it has fully arrived. Its length, number of elements and nesting depth are bounded.

/// The maximum size of a reply. INFO replies take a few kilobytes.
pub(crate) const MAX_REPLY_BYTES: usize = 1 << 20;
const MAX_REPLY_ELEMENTS: usize = 4096;
/// The flags in a reply to FUNCTION LIST have this depth.
const MAX_DEPTH: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns the text of a simple or bulk string.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Reply::Simple(text) => Some(text),
            Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok(),
            Reply::Error(_) | Reply::Int(_) | Reply::Null | Reply::Array(_) => None,
        }
    }
}

/// Returns the value of `name` in a map reply, or null if it is missing.
pub(crate) fn entry<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    let Reply::Array(items) = map else { return &Reply::Null };
    items.as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(name)).map_or(&Reply::Null, |pair| &pair[1])
}

/// The input is not a valid reply, or exceeds a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidReply;

/// Returns the first reply in `input` and its length, or `None` if it is incomplete.
pub(crate) fn parse(input: &[u8]) -> Result<Option<(Reply, usize)>, InvalidReply> {
    let mut rest = input;
    let reply = read(&mut rest, MAX_DEPTH)?;
    if reply.is_none() && input.len() >= MAX_REPLY_BYTES {
        return Err(InvalidReply);
    }
    Ok(reply.map(|reply| (reply, input.len() - rest.len())))
}

fn read(rest: &mut &[u8], depth: usize) -> Result<Option<Reply>, InvalidReply> {
    let Some(line) = line(rest) else { return Ok(None) };
    let (kind, value) = line.split_first().ok_or(InvalidReply)?;
    let text = || String::from_utf8_lossy(value).into_owned();
    let number = || std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok()).ok_or(InvalidReply);
    match kind {
        b'+' => Ok(Some(Reply::Simple(text()))),
        b'-' => Ok(Some(Reply::Error(text()))),
        b':' => number().map(|number| Some(Reply::Int(number))),
        b'$' => match usize::try_from(number()?) {
            Err(_) => Ok(Some(Reply::Null)),
            Ok(len) if len > MAX_REPLY_BYTES => Err(InvalidReply),
            Ok(len) => {
                let Some((bytes, after)) = rest.split_at_checked(len + 2) else { return Ok(None) };
                *rest = after;
                Ok(Some(Reply::Bulk(bytes[..len].to_vec())))
            }
        },
        b'*' => match usize::try_from(number()?) {
            Err(_) => Ok(Some(Reply::Null)),
            Ok(len) if len > MAX_REPLY_ELEMENTS || depth == 0 => Err(InvalidReply),
            Ok(len) => {
                let mut parts = Vec::new();
                for _ in 0..len {
                    let Some(part) = read(rest, depth - 1)? else { return Ok(None) };
                    parts.push(part);
                }
                Ok(Some(Reply::Array(parts)))
            }
        },
        _ => Err(InvalidReply),
    }
}

/// Consumes one line and returns it without its terminator.
fn line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = rest.windows(2).position(|two| two == b"\r\n")?;
    let line = &rest[..end];
    *rest = &rest[end + 2..];
    Some(line)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_reply_type_parses_however_it_is_split() {
        let bytes = b"*6\r\n+OK\r\n-ERR no\r\n:-7\r\n$3\r\na\r\n\r\n$-1\r\n*-1\r\n+next\r\n";
        let whole = Reply::Array(vec![
            Reply::Simple("OK".into()),
            Reply::Error("ERR no".into()),
            Reply::Int(-7),
            Reply::Bulk(b"a\r\n".to_vec()),
            Reply::Null,
            Reply::Null,
        ]);
        let end = bytes.len() - b"+next\r\n".len();
        for cut in 0..end {
            assert_eq!(parse(&bytes[..cut]), Ok(None), "{cut}");
        }
        assert_eq!(parse(bytes), Ok(Some((whole, end))));
    }

    #[test]
    fn replies_over_the_limits_are_rejected() {
        let too_deep = "*1\r\n".repeat(MAX_DEPTH + 1);
        for wrong in ["x\r\n", "\r\n", "$9999999\r\n", "*99999\r\n", ":1x\r\n", &too_deep] {
            assert_eq!(parse(wrong.as_bytes()), Err(InvalidReply), "{wrong}");
        }
        assert_eq!(parse(&vec![b'+'; MAX_REPLY_BYTES]), Err(InvalidReply));
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(bytes in proptest::collection::vec(prop_oneof![Just(b'*'), Just(b'$'), Just(b'1'), Just(b'\r'), Just(b'\n'), any::<u8>()], 0..60)) {
            if let Ok(Some((_, len))) = parse(&bytes) {
                prop_assert!(len <= bytes.len());
            }
        }
    }
}
