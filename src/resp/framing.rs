//! Finds the ends of RESP2 and RESP3 replies in a stream, without building their values.

use super::reply::InvalidReply;

/// The progress within one reply, so that no byte of a long reply is read twice.
#[derive(Default)]
pub(crate) struct Framer {
    /// The length of the elements whose headers have been read.
    length: usize,
    /// The number of headers that have been read, and that the containers among them have announced.
    headers: u64,
    announced: u64,
}

impl Framer {
    /// Returns the length of the reply at the start of `input`, once it is complete. Until then, each call must pass
    /// the same bytes and any new ones.
    pub(crate) fn next(&mut self, input: &[u8]) -> Result<Option<usize>, InvalidReply> {
        while self.headers <= self.announced {
            let rest = input.get(self.length..).unwrap_or_default();
            let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
            self.read_header(rest[..end].trim_ascii_end()).ok_or(InvalidReply)?;
            self.length += end + 1;
            self.headers += 1;
        }
        Ok((self.length <= input.len()).then(|| std::mem::take(self).length))
    }

    fn read_header(&mut self, line: &[u8]) -> Option<()> {
        let (kind, text) = line.split_first()?;
        let number = || std::str::from_utf8(text).ok()?.parse::<u32>().ok();
        match kind {
            b'$' | b'*' if text == b"-1" => {}
            b'$' | b'=' => self.length += number()? as usize + 2,
            b'*' | b'~' | b'>' => self.announced += u64::from(number()?),
            b'%' => self.announced += 2 * u64::from(number()?),
            b'+' | b'-' | b':' | b',' | b'(' | b'#' | b'_' => {}
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_ends_at_its_last_byte_however_it_arrives() {
        let mut framer = Framer::default();
        for text in ["+OK ", "$-1 ", "*0 ", ">2 +a _ ", "$4 a b ", "*3 %1 ,1.5 ~1 _ *-1 =5 txt:a "] {
            let reply = text.replace(' ', "\r\n");
            for cut in 0..reply.len() {
                assert_eq!(framer.next(&reply.as_bytes()[..cut]), Ok(None), "{text} {cut}");
            }
            assert_eq!(framer.next(format!("{reply}:1\r\n").as_bytes()), Ok(Some(reply.len())));
        }
    }

    #[test]
    fn other_input_is_refused() {
        for text in ["\n", "OK\r\n", "$x\r\n", "*-2\r\n", "|1\r\n"] {
            assert_eq!(Framer::default().next(text.as_bytes()), Err(InvalidReply), "{text}");
        }
    }
}
