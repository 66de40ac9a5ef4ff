//! The `serializedlength` of DEBUG OBJECT.

use crate::common::Server;

/// The expected lengths come from Redis 7.0.
#[test]
fn debug_object_shows_the_length_that_redis_shows() {
    let server = Server::basalt(&["--shards", "2", "--enable-debug-command", "yes"]);
    let mut conn = server.conn();
    for (command, compresses, length) in [
        ("SET k hello", "yes", 6),
        ("SET k 12345", "yes", 3),
        ("SETRANGE k 999 x", "yes", 22),
        ("SETRANGE k 999 x", "no", 1002),
        ("RPUSH k a b 3", "yes", 18),
        ("SADD k 1 2 3", "yes", 15),
        ("SADD k a b", "yes", 5),
        ("HSET k f v", "yes", 14),
        ("ZADD k 1 a 2 b", "yes", 18),
        ("XADD k 1-1 f v", "yes", 57),
    ] {
        conn.ok(&format!("CONFIG SET rdbcompression {compresses}"));
        conn.ok("DEL k");
        conn.ok(command);
        let shown = conn.ok("DEBUG OBJECT k").text();
        assert!(shown.contains(&format!(" serializedlength:{length} ")), "{command}: {shown}");
    }
}
