//! Reads a server's command table from its COMMAND and COMMAND DOCS.

use super::{Conn, Reply};

pub(crate) struct Command {
    /// For example `set` or `xgroup|create`.
    pub name: String,
    pub group: String,
    pub arity: i64,
    pub flags: Vec<String>,
    pub arguments: Vec<Argument>,
}

pub(crate) struct Argument {
    pub name: String,
    pub kind: String,
    pub token: Option<String>,
    flags: Vec<String>,
    pub parts: Vec<Argument>,
}

impl Argument {
    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|known| known == flag)
    }
}

/// Returns all commands and subcommands, sorted by name.
pub(crate) fn all_commands(conn: &mut Conn) -> Vec<Command> {
    let top = conn.ok("COMMAND").items();
    let all = top.iter().flat_map(|info| std::iter::once(info.clone()).chain(info.items()[9].items()));
    let mut commands = Vec::new();
    for info in all.map(|info| info.items()) {
        let name = info[0].text();
        let flags = info[2].items().iter().map(Reply::text).collect();
        let docs = &conn.argv(&["COMMAND", "DOCS", &name]).items()[1];
        let group = text(docs, "group");
        commands.push(Command { name, group, arity: info[1].int(), flags, arguments: arguments(docs) });
    }
    // A server lists its commands in another order after each start.
    commands.sort_by(|a, b| a.name.cmp(&b.name));
    commands
}

fn text(docs: &Reply, name: &str) -> String {
    docs.get(name).expect(name).text()
}

fn list(docs: &Reply, name: &str) -> Vec<Reply> {
    docs.get(name).map(|list| list.items()).unwrap_or_default()
}

fn arguments(docs: &Reply) -> Vec<Argument> {
    let parse = |docs: &Reply| Argument {
        name: text(docs, "name"),
        kind: text(docs, "type"),
        token: docs.get("token").map(|token| token.text()),
        flags: list(docs, "flags").iter().map(Reply::text).collect(),
        parts: arguments(docs),
    };
    list(docs, "arguments").iter().map(parse).collect()
}
