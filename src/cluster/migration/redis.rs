//! The messages of Redis's slot migration protocol (Redis 8.4 and later), and their meaning for a [`Job`].
//!
//! The target opens two connections to the source. It logs in on both with the secret that the Redis nodes share over
//! the cluster bus. The right column names the [`Subcommand`](super::Subcommand) that a message stands for.
//!
//! ```text
//! channel   source                              target
//! main                                      <-  AUTH, CONF NODE-ID, SYNC
//! main      +RDBCHANNELSYNCSLOTS            ->                                ESTABLISH
//! snapshot                                  <-  AUTH, RDBCHANNEL
//! snapshot  +SLOTSSNAPSHOT                  ->                                ACK
//! snapshot  functions, keys, SNAPSHOT-EOF   ->                                SNAPSHOT-EOF
//! main      later writes                    ->
//! main                                      <-  ACK of nearly all bytes       REQUEST-PAUSE
//! main                                      <-  ACK of all bytes              REQUEST-FAILOVER (Basalt source)
//! main      STREAM-EOF                      ->                                PAUSED, FAILOVER-GRANTED
//! ```
//!
//! STREAM-EOF is a grant without an expiry, and a Redis source resumes its writes after a timeout without raising its
//! epoch. Basalt narrows both gaps:
//! - A source sends STREAM-EOF only after the target has acknowledged the last write. If it then has to reclaim the
//!   slots, it defends them against a late claim (`fresh_claims.rs`).
//! - A target sends its first effective ACK only when it has caught up and has the keys on disk. The source's pause
//!   starts no earlier, so the target claims the slots only within half of the pause timeout from then.

use std::collections::VecDeque;

use super::Job;
use super::status::{ranges_text, redis_operation, redis_state};
use crate::config::Secret;
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::resp::{Args, OwnedArgs, auth_command, write_command};
use crate::types::numbers::parse_u64;

/// The user name with which Redis nodes log in to each other. No ACL user can have it, because it contains a space.
pub(crate) const INTERNAL_USER: &str = "internal connection";
/// The source's reply to SYNC.
pub(crate) const MAIN_ACCEPTED: &str = "+RDBCHANNELSYNCSLOTS";
/// The source's reply to RDBCHANNEL.
pub(crate) const SNAPSHOT_ACCEPTED: &str = "+SLOTSSNAPSHOT";

/// The maximum length of a reply during a handshake.
const MAX_LINE_BYTES: usize = 4096;
/// The maximum length of a target's command. The longest is a SYNC of 16384 ranges.
const MAX_COMMAND_BYTES: usize = 512 << 10;

pub(crate) fn command(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, words.len(), words.iter().map(|word| word.as_bytes()));
    out
}

pub(crate) fn syncslots(words: &[&str]) -> Vec<u8> {
    command(&[&["CLUSTER", "SYNCSLOTS"][..], words].concat())
}

/// Returns the target's report that it has applied `offset` bytes of the main channel. Without `requests_pause` it
/// names a state for which the source only notes that the target is alive.
pub(crate) fn ack(offset: u64, requests_pause: bool) -> Vec<u8> {
    syncslots(&["ACK", if requests_pause { "wait-stream-eof" } else { "accumulate-buffer" }, &offset.to_string()])
}

/// Returns the offset of an ACK that allows the source to pause writes.
pub(crate) fn acknowledged_offset(args: &Args<'_>) -> Option<u64> {
    let is_ack = args.len() == 5 && args.is(1, "syncslots") && args.is(2, "ack");
    (is_ack && (args.is(3, "wait-stream-eof") || args.is(3, "streaming-buffer"))).then(|| parse_u64(args.get(4)))?
}

/// Returns the value of `CONF ASM-TASK`. A promoted Redis replica removes the keys of the slots that it names, unless
/// it owns them.
pub(crate) fn task_note(job: &Job) -> String {
    let (operation, state, slots) = (redis_operation(job), redis_state(job.phase()), ranges_text(&job.slots));
    format!("{}:{}:{}:{operation}:{state}:{slots}", job.name.replace(':', "-"), job.source, job.target)
}

/// Removes the first command from a target's input, if it is complete.
pub(crate) fn take_command(input: &mut Vec<u8>) -> Result<Option<OwnedArgs>, &'static str> {
    let mut parser = Parser::default();
    match parser.parse(input, &Limits::default()) {
        Ok(Parsed::Command { consumed }) => {
            let args = parser.args(input).to_owned();
            input.drain(..consumed);
            Ok(Some(args))
        }
        Ok(Parsed::Incomplete) if input.len() <= MAX_COMMAND_BYTES => Ok(None),
        _ => Err("The target sent something that is not a slot migration command"),
    }
}

/// The target's requests at the start of a channel. It sends one at a time, because Redis writes its reply to the last
/// one ahead of any buffered replies.
pub(crate) struct Handshake {
    /// The requests that follow AUTH and have not been sent.
    requests: VecDeque<Vec<u8>>,
    last_reply: &'static str,
    is_logged_in: bool,
    line: Vec<u8>,
}

impl Handshake {
    /// Starts the handshake of the main channel, by appending its first request to `out`.
    pub(crate) fn main(job: &Job, secret: &Secret, out: &mut Vec<u8>) -> Handshake {
        let bounds: Vec<String> =
            job.slots.ranges().flat_map(|range| [range.start().to_string(), range.end().to_string()]).collect();
        let sync: Vec<&str> = ["SYNC", &job.name].into_iter().chain(bounds.iter().map(String::as_str)).collect();
        Handshake::begin(
            [syncslots(&["CONF", "NODE-ID", &job.target]), syncslots(&sync)].into(),
            MAIN_ACCEPTED,
            secret,
            out,
        )
    }

    /// Starts the handshake of the snapshot channel, by appending its first request to `out`.
    pub(crate) fn snapshot(job: &Job, secret: &Secret, out: &mut Vec<u8>) -> Handshake {
        Handshake::begin([syncslots(&["RDBCHANNEL", &job.name])].into(), SNAPSHOT_ACCEPTED, secret, out)
    }

    fn begin(requests: VecDeque<Vec<u8>>, last_reply: &'static str, secret: &Secret, out: &mut Vec<u8>) -> Handshake {
        let words = auth_command(Some(INTERNAL_USER.as_bytes()), secret.expose());
        write_command(out, words.len(), words.into_iter());
        Handshake { requests, last_reply, is_logged_in: false, line: Vec::new() }
    }

    /// Reads replies and appends the next request to `out`. Returns the rest of `data` once the handshake is complete.
    pub(crate) fn read<'a>(&mut self, mut data: &'a [u8], out: &mut Vec<u8>) -> Result<Option<&'a [u8]>, String> {
        while let Some(byte) = data.split_off_first() {
            if *byte != b'\n' && self.line.len() < MAX_LINE_BYTES {
                self.line.push(*byte);
                continue;
            }
            let line = std::mem::take(&mut self.line);
            let mut line = line.trim_ascii();
            let expected = if self.requests.is_empty() { self.last_reply } else { "+OK" };
            if line.is_empty() {
                // The source sends empty lines while it waits for another snapshot to end.
                continue;
            } else if !line.starts_with(expected.as_bytes()) {
                if !self.is_logged_in {
                    // Keep only the error code, because an error text may quote the secret.
                    line = line.split(|byte| *byte == b' ').next().unwrap_or_default();
                }
                let step = if self.is_logged_in { "SYNCSLOTS" } else { "AUTH" };
                let line = String::from_utf8_lossy(line).replace(char::is_control, " ");
                return Err(format!("Error reply to {step} from the source: {line}"));
            }
            self.is_logged_in = true;
            let Some(request) = self.requests.pop_front() else { return Ok(Some(data)) };
            out.extend_from_slice(&request);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handshake(out: &mut Vec<u8>) -> Handshake {
        Handshake::begin([b"next".to_vec()].into(), SNAPSHOT_ACCEPTED, &Secret::new(b"hush"), out)
    }

    #[test]
    fn a_handshake_sends_one_request_per_reply_and_returns_the_data_after_it() {
        let mut out = Vec::new();
        let mut handshake = handshake(&mut out);
        assert_eq!(handshake.read(b"+O", &mut out), Ok(None));
        assert!(out.ends_with(b"hush\r\n"));
        assert_eq!(handshake.read(b"K\r\n\n\n", &mut out), Ok(None));
        assert!(out.ends_with(b"next"));
        assert_eq!(handshake.read(b"+SLOTSSNAPSHOT\r\n*1", &mut out), Ok(Some(&b"*1"[..])));
    }

    #[test]
    fn a_refused_login_does_not_quote_the_secret() {
        let mut out = Vec::new();
        let reply = b"-ERR unknown command 'AUTH', with args beginning with: 'internal connection' 'hush'\r\n";
        assert_eq!(handshake(&mut out).read(reply, &mut out), Err("Error reply to AUTH from the source: -ERR".into()));
    }

    #[test]
    fn an_endless_reply_or_command_is_refused() {
        let mut out = Vec::new();
        assert!(handshake(&mut out).read(&[b'x'; MAX_LINE_BYTES + 1], &mut out).is_err());
        let mut input = [&b"*999999\r\n"[..], &b"$1\r\nx\r\n".repeat(MAX_COMMAND_BYTES / 7 + 1)].concat();
        assert!(take_command(&mut input).is_err());
    }
}
