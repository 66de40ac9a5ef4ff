//! Reads and writes a node's users as the lines of ACL LIST.

use std::io;

use super::client::{Client, entry, items, refusal};
use crate::resp::reply::Reply;

pub(super) fn list(client: &mut Client) -> io::Result<Vec<String>> {
    lines_of(&client.run("ACL LIST")?).ok_or(refusal("a line of ACL LIST is not UTF-8"))
}

/// Returns `None` unless the reply is a list of texts.
pub(super) fn lines_of(reply: &Reply) -> Option<Vec<String>> {
    let Reply::Array(lines) = reply else { return None };
    lines.iter().map(|line| line.text().map(Into::into)).collect()
}

pub(super) fn name_in(line: &str) -> &str {
    line.split(' ').nth(1).unwrap_or_default()
}

pub(super) fn has_user(lines: &[String], name: &str) -> bool {
    lines.iter().any(|line| name_in(line) == name)
}

/// Whether the connection's user has `~*` and no selectors. Returns false if the node does not say.
pub(super) fn has_all_keys(client: &mut Client) -> io::Result<bool> {
    let Reply::Bulk(name) = client.request(&["ACL", "WHOAMI"])? else { return Ok(false) };
    let user = client.request(&[&b"ACL"[..], b"GETUSER", &name[..]])?;
    Ok(entry(&user, "keys").text() == Some("~*") && items(entry(&user, "selectors")).is_empty())
}

/// Creates or replaces the user that `line` describes.
pub(super) fn set(client: &mut Client, line: &str) -> io::Result<Reply> {
    let head = ["ACL", "SETUSER", name_in(line), "reset"];
    client.request(&head.into_iter().chain(line.split(' ').skip(2)).collect::<Vec<_>>())
}
