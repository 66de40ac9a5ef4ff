//! Sends the model's actions to a member as commands, and interprets the replies.

use super::model::{Action, Kind, NIL, Object, TRIPLE_KEYS};
use crate::common::conn::encode_into;
use crate::common::{Conn, Reply, shard_of};
use crate::group::support::port_behind_proxy;
use std::io::{self, ErrorKind};
use std::time::Duration;

const COMPARE_AND_SET: &str = "local found = redis.call('GET', KEYS[1]) or '0'
    if found == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end
    return found";
const SHIFT: &str = "local old = {}
    for i = 1, 3 do old[i] = redis.call('GETDEL', KEYS[i]) or '0' end
    for i = 1, 3 do if old[i + 1] ~= '0' then redis.call('SET', KEYS[i], old[i + 1] or ARGV[1]) end end
    return old";
const READ: &str = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]), redis.call('GET', KEYS[3])}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Group,
    /// A cluster of groups, in which all objects of one kind share a slot.
    Cluster,
}

impl Layout {
    /// Returns the errors that promise that a command did not run.
    fn refusals(self) -> [&'static str; 5] {
        match self {
            Layout::Group => ["NOQUORUM", "READONLY", "MASTERDOWN", "MISCONF", "LOADING"],
            Layout::Cluster => ["MOVED", "TRYAGAIN", "CLUSTERDOWN", "MISCONF", "LOADING"],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The numbers in the reply.
    Done(Vec<i64>),
    Refused,
    /// The connection was lost or timed out, and must not be used again.
    Unknown,
}

/// A connection on which only a primary runs commands. Outside a cluster, the member has answered ROLE with `master`,
/// and must close the connection at its demotion.
pub(super) struct Session {
    pub port: u16,
    /// The port in the last action's MOVED.
    pub moved_to: Option<u16>,
    layout: Layout,
    conn: Conn,
}

impl Session {
    /// Returns a session if the member answers within `timeout`: outside a cluster, as a primary.
    pub(super) fn open(layout: Layout, port: u16, timeout: Duration) -> Option<Session> {
        let mut conn = Conn::try_open(&format!("127.0.0.1:{port}")).ok()?;
        conn.set_timeout(timeout);
        conn.send(&["ROLE"]).ok()?;
        let Reply::Array(role) = conn.read().ok()? else { return None };
        (layout == Layout::Cluster || role[0].text() == "master").then_some(Session {
            port,
            moved_to: None,
            layout,
            conn,
        })
    }

    pub(super) fn set_timeout(&self, timeout: Duration) {
        self.conn.set_timeout(timeout);
    }

    /// Runs an action. Panics on an error reply that is not a refusal.
    pub(super) fn run(&mut self, object: Object, action: Action) -> Outcome {
        let commands = commands(&keys(self.layout, object), action);
        let replies = match self.exchange(&commands) {
            Ok(replies) => replies,
            Err(e) if e.kind() == ErrorKind::InvalidData => panic!("port {}: {e}", self.port),
            Err(_) => return Outcome::Unknown,
        };
        let last = replies.last().expect("an action has a command");
        self.moved_to = replies.iter().rev().find_map(moved_to);
        if last.is_error() && replies.iter().any(|reply| is_refusal(self.layout, reply)) {
            return Outcome::Refused;
        }
        let output = numbers(last).filter(|_| !replies.iter().any(Reply::is_error));
        Outcome::Done(output.unwrap_or_else(|| panic!("port {} answered {commands:?} with {replies:?}", self.port)))
    }

    fn exchange(&mut self, commands: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let mut bytes = Vec::new();
        commands.iter().for_each(|command| encode_into(&mut bytes, command));
        self.conn.send_raw(&bytes)?;
        commands.iter().map(|_| self.conn.read()).collect()
    }
}

fn commands(keys: &[String], action: Action) -> Vec<Vec<String>> {
    let (first, all) = (&keys[0], keys.join(" "));
    let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let single = |line: String| vec![words(line)];
    let script = |text: &str, arguments: String| vec![[vec!["EVAL".into(), text.into()], words(arguments)].concat()];
    let block = |command_for: &dyn Fn(usize) -> String| {
        let lines = ["MULTI".into()].into_iter().chain((0..TRIPLE_KEYS).map(command_for)).chain(["EXEC".into()]);
        lines.map(words).collect()
    };
    match action {
        Action::Get { key } => single(format!("GET {}", keys[key])),
        Action::Set { value } => single(format!("SET {first} {value}")),
        Action::CompareAndSet { expected, value } => script(COMPARE_AND_SET, format!("1 {first} {expected} {value}")),
        Action::Increment => single(format!("INCR {first}")),
        Action::Push { value } => single(format!("RPUSH {first} {value}")),
        Action::Pop => single(format!("LPOP {first}")),
        Action::Range => single(format!("LRANGE {first} 0 -1")),
        Action::MultiWrite { key, value } => {
            block(&|at| if at == key { format!("GET {}", keys[at]) } else { format!("SET {} {value}", keys[at]) })
        }
        Action::MultiRead => block(&|at| format!("GET {}", keys[at])),
        Action::ScriptShift { value } => script(SHIFT, format!("{TRIPLE_KEYS} {all} {value}")),
        Action::ScriptRead => script(READ, format!("{TRIPLE_KEYS} {all}")),
        Action::Mget => single(format!("MGET {all}")),
        Action::Delete => single(format!("DEL {all}")),
    }
}

/// Returns the hash tag of a kind's keys in a cluster.
pub(super) fn hash_tag(kind: Kind) -> String {
    format!("{{{kind:?}}}")
}

/// Returns an object's keys. Outside a cluster, each of three shards has one key of a triple.
fn keys(layout: Layout, Object { kind, number }: Object) -> Vec<String> {
    if layout == Layout::Cluster {
        let count = if kind == Kind::Triple { TRIPLE_KEYS } else { 1 };
        return (0..count).map(|key| format!("{}:{number}:{key}", hash_tag(kind))).collect();
    } else if kind != Kind::Triple {
        return vec![format!("{kind:?}:{number}")];
    }
    let key_on = |shard| {
        let mut names = (0..).map(|suffix| format!("{kind:?}:{number}:{suffix}"));
        names.find(|name| shard_of(name.as_bytes(), TRIPLE_KEYS) == shard).expect("the names never end")
    };
    (0..TRIPLE_KEYS).map(key_on).collect()
}

/// Returns the client port of the member to whose proxy a reply redirects.
pub(super) fn moved_to(reply: &Reply) -> Option<u16> {
    reply
        .is_error()
        .then(|| reply.text())?
        .strip_prefix("MOVED ")?
        .rsplit(':')
        .next()?
        .parse()
        .ok()
        .map(port_behind_proxy)
}

fn is_refusal(layout: Layout, reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    let text = text.strip_prefix(b"EXECABORT Transaction discarded because of: ").unwrap_or(text);
    layout.refusals().iter().any(|code| text.starts_with(code.as_bytes()))
}

/// Returns the numbers in a reply, or `None` if it contains an error or something else that no action expects.
fn numbers(reply: &Reply) -> Option<Vec<i64>> {
    match reply {
        Reply::Simple(status) if status == b"OK" => Some(Vec::new()),
        Reply::NilBulk => Some(vec![NIL]),
        Reply::Int(_) | Reply::Bulk(_) => Some(vec![reply.text().parse().ok()?]),
        Reply::Array(items) => Some(items.iter().map(numbers).collect::<Option<Vec<_>>>()?.concat()),
        _ => None,
    }
}
