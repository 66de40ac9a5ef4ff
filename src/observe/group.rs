//! The state of a group as one member sees it: the `group` section of INFO, and the reply to GROUP STATUS.

use std::fmt::Write;

use crate::resp::Writer;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum GroupState {
    /// This node is not a member yet.
    #[default]
    Forming,
    /// There is no serving primary, but enough members are up to get one.
    Electing,
    Ok,
    /// The primary has its majority, but a disk, a shard or a script keeps it from serving fully.
    Impaired,
    NoQuorum,
    Removed,
}

impl GroupState {
    pub(crate) const ALL: [GroupState; 6] = [
        GroupState::Forming,
        GroupState::Electing,
        GroupState::Ok,
        GroupState::Impaired,
        GroupState::NoQuorum,
        GroupState::Removed,
    ];

    pub(crate) fn has_quorum(self) -> bool {
        matches!(self, GroupState::Ok | GroupState::Impaired)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            GroupState::Forming => "forming",
            GroupState::Electing => "electing",
            GroupState::Ok => "ok",
            GroupState::Impaired => "impaired",
            GroupState::NoQuorum => "no-quorum",
            GroupState::Removed => "removed",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupStatus {
    pub name: String,
    pub state: GroupState,
    /// Sentences for the operator, or empty.
    pub problem: String,
    /// This member's address, or empty.
    pub address: String,
    pub is_primary: bool,
    pub epoch: u64,
    /// The address of the primary, if it answers clients.
    pub primary: Option<String>,
    pub is_caught_up: bool,
    /// Whether the group would keep serving after the loss of any one member.
    pub is_redundant: bool,
    pub is_async: bool,
    /// Whether this is the primary, and is passing its role on.
    pub is_handing_over: bool,
    /// Whether that hand-over is about to end, or has paused writes.
    pub awaits_successor: bool,
    /// The members whose connections may still lead to a primary: the appointed one, and after a hand-over all that are
    /// up, because they forward. Any other may be frozen or cut off, and never close its connections.
    pub gateways: Vec<String>,
    pub timeout_ms: u64,
    pub commit_offset: u64,
    /// On the primary, the bytes that are written but not committed. On a replica, those committed but not received.
    pub commit_lag_bytes: u64,
    /// On the primary, the age of the oldest uncommitted write.
    pub commit_lag_ms: u64,
    /// All members, this one included.
    pub members: Vec<MemberStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    pub address: String,
    pub id: u64,
    /// Whether the member is appointed, even if it does not serve.
    pub is_primary: bool,
    /// `voter`, `joining` or `leaving`.
    pub vote: &'static str,
    pub votes: bool,
    pub is_up: bool,
    pub is_exiting: bool,
    pub is_caught_up: bool,
    /// The epoch and the replication offset of the member's data.
    pub epoch: u64,
    pub offset: u64,
    pub priority: u64,
    /// 0 if the member has no Sentinel port, or has not been heard from.
    pub sentinel_port: u16,
    /// Whether its primary port ends the relays just after a hand-over, as releases before 0.5.0 do.
    pub ends_relays: bool,
}

enum Value {
    Number(u64),
    Text(String),
}

impl Value {
    fn text(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    fn write(&self, out: &mut Writer<'_>) {
        match self {
            Value::Number(number) => out.int(*number as i64),
            Value::Text(text) => out.bulk_str(text),
        }
    }
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Number(number) => number.fmt(f),
            Value::Text(text) => text.fmt(f),
        }
    }
}

fn role(is_primary: bool) -> Value {
    Value::text(if is_primary { "primary" } else { "replica" })
}

/// Removes commas and equals signs, at which clients such as redis-py split an INFO value into a list or a map.
pub(super) fn without_separators(sentences: &str) -> String {
    sentences.replace(", ", " ").replace([',', '='], " ")
}

impl MemberStatus {
    fn fields(&self) -> [(&'static str, Value); 9] {
        [
            ("address", Value::text(&self.address)),
            ("id", Value::Text(format!("{:016x}", self.id))),
            ("role", role(self.is_primary)),
            ("vote", Value::text(self.vote)),
            ("link", Value::text(if self.is_up { "up" } else { "down" })),
            ("caught_up", Value::Number(self.is_caught_up.into())),
            ("epoch", Value::Number(self.epoch)),
            ("offset", Value::Number(self.offset)),
            ("priority", Value::Number(self.priority)),
        ]
    }
}

impl GroupStatus {
    fn fields(&self) -> [(&'static str, Value); 16] {
        let voters = || self.members.iter().filter(|member| member.votes);
        [
            ("name", Value::text(&self.name)),
            ("state", Value::text(self.state.name())),
            ("problem", Value::Text(self.problem.replace(char::is_control, " "))),
            ("address", Value::text(&self.address)),
            ("role", role(self.is_primary)),
            ("epoch", Value::Number(self.epoch)),
            ("primary", Value::text(self.primary.as_deref().unwrap_or_default())),
            ("has_quorum", Value::Number(self.state.has_quorum().into())),
            ("caught_up", Value::Number(self.is_caught_up.into())),
            ("durability", Value::text(if self.is_async { "async" } else { "quorum" })),
            ("voters", Value::Number(voters().count() as u64)),
            ("voters_up", Value::Number(voters().filter(|member| member.is_caught_up).count() as u64)),
            ("commit_offset", Value::Number(self.commit_offset)),
            ("commit_lag_bytes", Value::Number(self.commit_lag_bytes)),
            ("commit_lag_ms", Value::Number(self.commit_lag_ms)),
            ("redundant", Value::Number(self.is_redundant.into())),
        ]
    }

    /// Appends the INFO section.
    pub(crate) fn write_info(&self, text: &mut String) {
        text.push_str("# Group\r\n");
        // Writing to a `String` cannot fail.
        for (name, value) in self.fields() {
            let value = if name == "problem" { without_separators(&value.to_string()) } else { value.to_string() };
            let _ = write!(text, "group_{name}:{value}\r\n");
        }
        let _ = write!(text, "group_members:{}\r\n", self.members.len());
        for (index, member) in self.members.iter().enumerate() {
            let fields = member.fields().map(|(name, value)| format!("{name}={value}"));
            let _ = write!(text, "group_member{index}:{}\r\n", fields.join(","));
        }
    }

    /// Writes the reply to GROUP STATUS.
    pub(crate) fn write_reply(&self, out: &mut Writer<'_>) {
        let write_all = |out: &mut Writer<'_>, fields: &[(&str, Value)]| {
            for (name, value) in fields {
                out.bulk_str(name);
                value.write(out);
            }
        };
        let fields = self.fields();
        out.map(fields.len() + 1);
        write_all(out, &fields);
        out.bulk_str("members");
        out.array(self.members.len());
        for fields in self.members.iter().map(MemberStatus::fields) {
            out.map(fields.len());
            write_all(out, &fields);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the view of a primary with one healthy voter, one that is down, and a member that is joining.
    pub(crate) fn degraded() -> GroupStatus {
        let voter = |address: &str| MemberStatus {
            address: address.into(),
            vote: "voter",
            votes: true,
            is_up: true,
            is_caught_up: true,
            epoch: 3,
            offset: 1000,
            ..MemberStatus::default()
        };
        GroupStatus {
            name: "g".into(),
            state: GroupState::Ok,
            problem: "c:1 does not answer.".into(),
            address: "a:1".into(),
            is_primary: true,
            epoch: 3,
            primary: Some("a:1".into()),
            is_caught_up: true,
            commit_offset: 1000,
            commit_lag_bytes: 24,
            commit_lag_ms: 7,
            members: vec![
                MemberStatus { is_primary: true, offset: 1024, ..voter("a:1") },
                voter("b:1"),
                MemberStatus { is_up: false, is_caught_up: false, epoch: 2, ..voter("c:1") },
                MemberStatus { vote: "joining", votes: false, is_caught_up: false, offset: 400, ..voter("d:1") },
            ],
            ..GroupStatus::default()
        }
    }

    pub(crate) fn info_text(status: &GroupStatus) -> String {
        let mut text = String::new();
        status.write_info(&mut text);
        text
    }

    #[test]
    fn the_problem_is_one_plain_value_in_info() {
        let text = info_text(&GroupStatus { problem: "Stop it, or set a=b,c.\nThen add it.".into(), ..degraded() });
        assert!(text.contains("\r\ngroup_problem:Stop it or set a b c. Then add it.\r\n"), "{text}");
    }
}
