//! The read counter and the lag of consumer groups, with the values that Redis 8.8 reports.

use crate::common::{Conn, Server};

/// A stream `s` with the entries 1-0 to 10-0.
fn refill(conn: &mut Conn) {
    conn.ok("DEL s");
    (1..=10).for_each(|ms| drop(conn.ok(&format!("XADD s {ms} field value"))));
}

/// Runs commands, each followed by the `entries-read` and `lag` that group `g` must then have.
#[track_caller]
fn check(conn: &mut Conn, steps: &[(&str, Option<i64>, Option<i64>)]) {
    refill(conn);
    for (line, read, lag) in steps {
        conn.ok(line);
        let group = conn.ok("XINFO GROUPS s").items().remove(0);
        let number = |field: &str| group.get(field).filter(|value| !value.is_nil()).map(|value| value.int());
        assert_eq!((number("entries-read"), number("lag")), (*read, *lag), "after {line}");
    }
}

const READ_ONE: &str = "XREADGROUP GROUP g c COUNT 1 STREAMS s >";
const READ_ALL: &str = "XREADGROUP GROUP g c STREAMS s >";

#[test]
fn entries_that_are_removed_unread_leave_no_lag() {
    let server = Server::basalt(&[]);
    let conn = &mut server.conn();
    let start = [("XGROUP CREATE s g 0", None, Some(10)), (READ_ONE, Some(1), Some(9))];
    let trimmed = [("XTRIM s MAXLEN 3", Some(1), Some(3)), (READ_ONE, Some(8), Some(2)), (READ_ALL, Some(10), Some(0))];
    let emptied =
        [("XTRIM s MAXLEN 0", Some(1), Some(0)), ("XADD s 11 a b", Some(1), Some(1)), (READ_ALL, Some(11), Some(0))];
    let deleted = [("XDEL s 2", Some(1), None), (READ_ONE, None, None), (READ_ALL, Some(10), Some(0))];
    for steps in [trimmed, emptied, deleted] {
        check(conn, &[&start[..], &steps].concat());
    }
}

#[test]
fn lag_is_never_negative() {
    let server = Server::basalt(&[]);
    let conn = &mut server.conn();
    check(
        conn,
        &[
            ("XGROUP CREATE s g $ ENTRIESREAD 100", Some(10), Some(0)),
            ("XADD s 11 a b", Some(10), Some(1)),
            ("XGROUP SETID s g 5 ENTRIESREAD 100", Some(11), Some(0)),
            // Redis reports -1 and -6 here.
            (READ_ONE, Some(12), None),
            (READ_ALL, Some(17), Some(0)),
        ],
    );
}

#[test]
fn limit_needs_an_approximate_trim() {
    let server = Server::basalt(&[]);
    let conn = &mut server.conn();
    refill(conn);
    for (line, error) in [
        ("XADD s LIMIT 0 * a b", "LIMIT cannot be used without the special ~ option"),
        ("XADD s MAXLEN 1 LIMIT 0 * a b", "LIMIT cannot be used without the special ~ option"),
        ("XADD s LIMIT 1 * a b", "LIMIT cannot be used without specifying a trimming strategy"),
        ("XTRIM s MINID = 5 LIMIT 1", "LIMIT cannot be used without the special ~ option"),
        ("XTRIM s LIMIT 0", "XTRIM must be called with a trimming strategy"),
    ] {
        assert_eq!(conn.cmd(line).text(), format!("ERR syntax error, {error}"), "{line}");
    }
    assert_eq!(conn.ok("XLEN s").int(), 10);
}
