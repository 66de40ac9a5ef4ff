//! Formats the lines that MONITOR sends. `shard/push/monitor.rs` delivers them.

use std::io::Write;

use crate::commands::Flags;
use crate::commands::redaction::RedactedArgs;
use crate::types::quote::Quoted;

/// Where a monitored command came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source<'a> {
    /// A TCP client's address and port.
    Tcp(&'a str),
    /// The path of the Unix socket.
    Unix(&'a str),
    Script,
}

/// Returns whether MONITOR shows a command with these flags. Commands flagged `ADMIN` or `SKIP_MONITOR` are hidden.
pub(crate) fn is_shown(flags: Flags) -> bool {
    !flags.has(Flags::ADMIN) && !flags.has(Flags::SKIP_MONITOR)
}

/// Appends the line for a command: a simple string reply, ready to be sent.
pub(crate) fn write_line(line: &mut Vec<u8>, now_us: u64, db: usize, source: Source<'_>, args: &RedactedArgs<'_>) {
    // Writing to a `Vec` cannot fail.
    let _ = write!(line, "+{}.{:06} [{db} ", now_us / 1_000_000, now_us % 1_000_000);
    let _ = match source {
        Source::Tcp(addr) => write!(line, "{addr}"),
        Source::Unix(path) => write!(line, "unix:{path}"),
        Source::Script => write!(line, "lua"),
    };
    line.push(b']');
    for arg in args.iter_from(0) {
        let _ = write!(line, " {}", Quoted(arg));
    }
    line.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::OwnedArgs;

    fn line(db: usize, source: Source<'_>, args: &[&[u8]]) -> String {
        let args: OwnedArgs = args.iter().collect();
        let mut line = Vec::new();
        write_line(&mut line, 1_795_221_921_119_641, db, source, &RedactedArgs::of(None, &args.args()));
        String::from_utf8(line).unwrap()
    }

    /// The expected lines come from redis-server 7.0.15.
    #[test]
    fn lines_match_redis() {
        let tcp = Source::Tcp("127.0.0.1:49718");
        assert_eq!(line(0, tcp, &[b"keys", b"*"]), "+1795221921.119641 [0 127.0.0.1:49718] \"keys\" \"*\"\r\n");
        assert_eq!(
            line(0, tcp, &[b"set", b"a\x00\x07\x08\t\n\r\"\\\x7f\xff'", "\u{e9}".as_bytes()]),
            "+1795221921.119641 [0 127.0.0.1:49718] \"set\" \"a\\x00\\a\\b\\t\\n\\r\\\"\\\\\\x7f\\xff'\" \"\\xc3\\xa9\"\r\n"
        );
        assert_eq!(line(3, Source::Script, &[b"set", b""]), "+1795221921.119641 [3 lua] \"set\" \"\"\r\n");
        assert_eq!(line(0, Source::Unix("/s"), &[b"ping"]), "+1795221921.119641 [0 unix:/s] \"ping\"\r\n");
    }

    #[test]
    fn administrative_commands_are_not_shown() {
        assert!(is_shown(Flags::FAST) && !is_shown(Flags::ADMIN | Flags::STALE) && !is_shown(Flags::SKIP_MONITOR));
    }
}
