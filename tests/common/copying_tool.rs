//! A follower with the handshake of a copying tool such as RedisShake.

use super::Conn;

pub(crate) struct CopyingTool(Conn);

impl CopyingTool {
    /// Returns once the node has chosen the offset at which the tool's stream starts.
    pub(crate) fn attach(mut conn: Conn, admin: &mut Conn) -> CopyingTool {
        conn.ok("REPLCONF listening-port 0");
        conn.send(&["PSYNC", "?", "-1"]).unwrap();
        super::wait_until("the tool is online", || admin.ok("INFO replication").text().contains("port=0,state=online"));
        CopyingTool(conn)
    }

    /// Waits for the node to close the link, and checks how often the stream has named `key`.
    #[track_caller]
    pub(crate) fn assert_stopped(mut self, key: &str, mentions: usize) {
        let stream = self.0.read_to_end().expect("a closed link");
        let stream = String::from_utf8_lossy(&stream);
        assert_eq!(stream.matches(key).count(), mentions, "{stream:?}");
    }
}
