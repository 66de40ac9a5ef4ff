//! Reads a server's write commands from its COMMAND and COMMAND DOCS, and builds random calls from those descriptions.
//! A command or option that a peer adds is thus sent without a change here, unless it has a new kind of argument.

use super::values::Values;
use crate::common::Conn;
pub(super) use crate::common::command_docs::Command;
use crate::common::command_docs::{Argument, all_commands};
use crate::differential::generator::{Args, words};
use std::collections::BTreeSet;

/// The groups of arrays and of vector sets, which Basalt leaves out.
const LEFT_OUT_GROUPS: [&str; 2] = ["array", "module"];
/// Writes that only a cluster node accepts. The cluster suite sends them.
const CLUSTER_ONLY: [&str; 2] = ["trimslots", "cluster|flushslot"];
/// Commands that are replicated, although they are not flagged as writes.
const ALSO_REPLICATED: [&str; 2] = ["pfcount", "publish"];

/// One generated command.
pub(super) struct Call {
    pub args: Args,
    /// The command and the options that it uses, as [`Command::features`] names them.
    pub features: Vec<String>,
}

pub(super) fn write_commands(conn: &mut Conn) -> Vec<Command> {
    let mut commands = all_commands(conn);
    commands.retain(|it| it.flags.iter().any(|flag| flag == "write") || ALSO_REPLICATED.contains(&it.name.as_str()));
    commands.retain(|it| !LEFT_OUT_GROUPS.contains(&it.group.as_str()) && !CLUSTER_ONLY.contains(&it.name.as_str()));
    commands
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
        if argument.has("optional") && values.rng.below(5) < 3 {
            return;
        }
        let mut round = 0;
        while round == 0 || argument.has("multiple") && round < values.repeats {
            if let Some(token) = argument.token.as_ref().filter(|_| round == 0 || argument.has("multiple_token")) {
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
