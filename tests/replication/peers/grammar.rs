//! Reads a server's write commands from its COMMAND and COMMAND DOCS, and builds random calls from those descriptions.
//! A command or option that a peer adds is thus sent without a change here, unless it has a new kind of argument.

use super::values::Values;
use crate::common::{Conn, Reply};
use crate::differential::generator::{Args, words};
use std::collections::BTreeSet;

/// The groups of arrays and of vector sets, which Basalt leaves out.
const LEFT_OUT_GROUPS: [&str; 2] = ["array", "module"];
/// Writes that only a cluster node accepts. The cluster suite sends them.
const CLUSTER_ONLY: [&str; 2] = ["trimslots", "cluster|flushslot"];
/// Commands that are replicated, although they are not flagged as writes.
const ALSO_REPLICATED: [&str; 2] = ["pfcount", "publish"];

pub(super) struct Command {
    /// For example `set` or `xgroup|create`.
    pub name: String,
    pub group: String,
    arguments: Vec<Argument>,
}

struct Argument {
    name: String,
    kind: String,
    token: Option<String>,
    flags: Vec<String>,
    parts: Vec<Argument>,
}

/// One generated command.
pub(super) struct Call {
    pub args: Args,
    /// The command and the options that it uses, as [`Command::features`] names them.
    pub features: Vec<String>,
}

pub(super) fn write_commands(conn: &mut Conn) -> Vec<Command> {
    let top = conn.ok("COMMAND").items();
    let all = top.iter().flat_map(|info| std::iter::once(info.clone()).chain(info.items()[9].items()));
    let mut commands = Vec::new();
    for info in all.map(|info| info.items()) {
        let name = info[0].text();
        if info[2].items().iter().any(|flag| flag.text() == "write") || ALSO_REPLICATED.contains(&name.as_str()) {
            let docs = &conn.argv(&["COMMAND", "DOCS", &name]).items()[1];
            commands.push(Command { name, group: text(docs, "group"), arguments: arguments(docs) });
        }
    }
    commands.retain(|it| !LEFT_OUT_GROUPS.contains(&it.group.as_str()) && !CLUSTER_ONLY.contains(&it.name.as_str()));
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

impl Command {
    /// Returns the command's name, and that name with each of its option tokens.
    pub(super) fn features(&self) -> BTreeSet<String> {
        let mut features = BTreeSet::from([self.name.clone()]);
        let mut open: Vec<&Argument> = self.arguments.iter().collect();
        while let Some(argument) = open.pop() {
            features.extend(argument.token.iter().map(|token| format!("{} {token}", self.name)));
            open.extend(&argument.parts);
        }
        features
    }

    pub(super) fn call(&self, values: &mut Values) -> Call {
        values.begin(self);
        let mut call = Call { args: words(&self.name.replace('|', " ")), features: vec![self.name.clone()] };
        self.arguments.iter().for_each(|argument| self.add(argument, values, &mut call));
        call
    }

    fn add(&self, argument: &Argument, values: &mut Values, call: &mut Call) {
        let has = |flag: &str| argument.flags.iter().any(|known| known == flag);
        if has("optional") && values.rng.below(5) < 3 {
            return;
        }
        let mut round = 0;
        while round == 0 || has("multiple") && round < values.repeats {
            if let Some(token) = argument.token.as_ref().filter(|_| round == 0 || has("multiple_token")) {
                call.args.push(token.clone().into_bytes());
                call.features.push(format!("{} {token}", self.name));
            }
            match argument.kind.as_str() {
                "pure-token" => {}
                "block" => argument.parts.iter().for_each(|part| self.add(part, values, call)),
                "oneof" => self.add(&argument.parts[values.rng.below(argument.parts.len())], values, call),
                "key" => call.args.push(values.key(self, &argument.name)),
                _ => call.args.push(values.value(self, &argument.name, &call.args)),
            }
            round += 1;
        }
    }
}
