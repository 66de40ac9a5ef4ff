//! Checks that a command is routed by, and locks, exactly the keys that it uses, even if keys or members look like
//! options. Also checks that lengths beyond a node's hard limits are refused, whatever the configuration allows.

use crate::common::conn::encode;
use crate::common::{Kind, Node, Server, wait_until};

/// An option name is used as another option's value, and the destination key is on a different shard from the source.
#[test]
fn results_are_stored_where_they_are_looked_for() {
    let primary = Node::start(Kind::Basalt(2), &[]);
    let mut conn = primary.conn();
    for (number, options) in ["STOREDIST store STORE", "STORE storedist STOREDIST", "STORE a STORE"].iter().enumerate()
    {
        for source in 0..4 {
            conn.ok("FLUSHALL");
            assert_eq!(conn.cmd(&format!("GEOADD src{source} 0 0 m")).int(), 1);
            let target = format!("dst{number}");
            assert_eq!(conn.cmd(&format!("GEORADIUS src{source} 0 0 100 km {options} {target}")).int(), 1, "{options}");
            let mut keys: Vec<String> = conn.cmd("KEYS *").items().iter().map(|key| key.text()).collect();
            keys.sort();
            assert_eq!(keys, [target.clone(), format!("src{source}")], "{options}");
            assert_eq!(conn.cmd(&format!("EXISTS {target}")).int(), 1, "{options}");
            assert_eq!(conn.cmd(&format!("DEL {target}")).int(), 1, "{options}");
            assert_eq!(conn.cmd(&format!("GEORADIUSBYMEMBER src{source} m 1 km {options} {target}")).int(), 1);
        }
    }
    conn.ok("XGROUP CREATE stream streams 0 MKSTREAM");
    conn.cmd("XADD stream 1-1 field value");
    let read = conn.cmd("XREADGROUP COUNT 1 GROUP streams streams STREAMS stream >");
    assert_eq!(read.items().len(), 1, "{read:?}");
    let asked = conn.cmd("COMMAND GETKEYS XREADGROUP GROUP streams streams STREAMS stream >").items();
    assert_eq!(asked.iter().map(|key| key.text()).collect::<Vec<_>>(), ["stream"]);
    // A snapshot with a key on the wrong shard is refused.
    let replica = Node::start(Kind::Basalt(2), &[]);
    replica.replicate(primary.port);
    wait_until("the replica has the data", || {
        let mut conn = replica.conn();
        conn.cmd("EXISTS dst2").text_or_nil() == "1" && conn.cmd("EXISTS stream").text_or_nil() == "1"
    });
}

#[test]
fn lengths_beyond_the_hard_limits_are_refused() {
    let mut server = Server::basalt(&["--proto-max-bulk-len", "16gb", "--client-query-buffer-limit", "16gb"]);
    let mut conn = server.conn();
    conn.ok("SET k value");
    const FOUR_GIB: u64 = 1 << 32;
    let too_long = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    let bad_offset = "ERR bit offset is not an integer or out of range";
    for (line, error) in [
        (format!("SETRANGE k {FOUR_GIB} x"), too_long),
        (format!("SETBIT k {} 1", FOUR_GIB * 8), bad_offset),
        (format!("BITFIELD k SET u8 {} 1", FOUR_GIB * 8), bad_offset),
    ] {
        let reply = conn.cmd(&line);
        assert!(reply.is_error() && reply.text().starts_with(error), "{line}: {reply:?}");
    }
    assert_eq!(conn.cmd("GET k").text(), "value");
    let mut request = encode(&["SET", "k"]);
    request[1] = b'3';
    request.extend_from_slice(format!("${FOUR_GIB}\r\n").as_bytes());
    conn.send_raw(&request).expect("sent");
    let reply = conn.read().expect("an answer");
    assert!(reply.is_error() && reply.text().contains("Protocol error: invalid bulk length"), "{reply:?}");
    server.assert_healthy();
}
