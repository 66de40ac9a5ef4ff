//! A client's connection: it pipelines, splits its writes and reads late, and decides whether an interruption is due.

use std::io::{self, ErrorKind};
use std::ops::DerefMut;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use super::nodes::{Nodes, PATIENCE};
use super::plan::{Topology, size_up_to};
use crate::common::conn::{encode_into, is_gone};
use crate::common::tls::ALICE;
use crate::common::{Conn, Reply, Rng};
use crate::differential::generator::{Args, words};
use crate::differential::runner::show_args;

/// Input of this size fits into any socket's buffer, so it needs no second thread.
const UNBLOCKED_BYTES: usize = 32 << 10;
/// Work is counted in commands. A round trip counts as several, and so does a long request.
const PIPELINE_WORK: usize = 20;
const BYTES_PER_WORK: usize = 500;
const SHOWN_COMMANDS: usize = 12;
const SHOWN_CHARS: usize = 300;
const OUTAGE_ERRORS: [&str; 6] =
    ["READONLY", "WAIT cannot be used with replica", "LOADING", "NOQUORUM", "MASTERDOWN", "UNBLOCKED"];

/// The connection has ended for a valid reason. Its unanswered commands may or may not run.
pub(super) struct Interrupted;

pub(super) struct Client<'a> {
    nodes: &'a Nodes<'a>,
    conn: Box<dyn DerefMut<Target = Conn> + Send>,
    rng: Rng,
    pub is_resp3: bool,
    is_on_replica: bool,
    earlier_outages: u64,
    /// The latest pipeline, for the report of a failure.
    sent: Vec<Args>,
}

impl<'a> Client<'a> {
    pub(super) fn connect(nodes: &'a Nodes, rng: &mut Rng) -> Result<Client<'a>, Interrupted> {
        Client::connect_to(nodes, false, rng)
    }

    pub(super) fn connect_to(nodes: &'a Nodes, replica: bool, rng: &mut Rng) -> Result<Client<'a>, Interrupted> {
        let earlier_outages = nodes.primary_outages.ended();
        let node = &nodes.all[if replica { nodes.replica_index() } else { nodes.primary_index() }];
        let conn: Box<dyn DerefMut<Target = Conn> + Send> = if nodes.plan.has_tls && rng.chance(4) {
            Box::new(nodes.pki.connect(node.port + 1, ALICE))
        } else {
            // A Unix socket has a small buffer, so replies soon wait in the node.
            let conn = if rng.chance(2) {
                Conn::open_unix(&node.dir.path().join("server.sock"))
            } else if let Some(port) = nodes.primary_port(node).filter(|_| !replica) {
                Conn::try_open(&format!("127.0.0.1:{port}"))
            } else {
                node.try_conn()
            };
            // The checks after the round notice a node that is down without a reason.
            Box::new(Box::new(conn.map_err(|_| Interrupted)?))
        };
        conn.set_timeout(PATIENCE);
        let (rng, is_resp3, is_on_replica) = (Rng::new(rng.next()), rng.chance(2), replica && nodes.all.len() > 1);
        let mut client = Client { nodes, conn, rng, is_resp3, is_on_replica, earlier_outages, sent: Vec::new() };
        let hello = client.ask(if is_resp3 { "HELLO 3" } else { "HELLO 2" })?;
        let is_primary = node.port == nodes.primary().port && hello.get("role").is_some_and(|it| it.text() == "master");
        if !is_on_replica && !is_primary {
            return Err(client.interrupt(client.may_see_outage(), 0, "the node is not the primary"));
        }
        if nodes.plan.topology == Topology::Group && client.rng.chance(2) {
            // It is refused while `group-client-notices` is off.
            let request = words("CLIENT MAINT_NOTIFICATIONS ON");
            client.exchange(vec![request, words("CLIENT SETINFO LIB-NAME redis-py")], 2, &mut Vec::new())?;
        }
        Ok(client)
    }

    /// Runs a command that must succeed. Pushes are dropped.
    pub(super) fn ask(&mut self, line: &str) -> Result<Reply, Interrupted> {
        let mut replies = Vec::new();
        self.exchange(vec![words(line)], 1, &mut replies)?;
        let reply = replies.pop().expect("one reply");
        if reply.is_error() { Err(self.reject(0, &reply, &"no error")) } else { Ok(reply) }
    }

    /// Runs a pipeline whose commands must all succeed, also within a block. Pushes are dropped.
    pub(super) fn ask_all(&mut self, commands: Vec<Args>) -> Result<Vec<Reply>, Interrupted> {
        let (count, mut replies) = (commands.len(), Vec::new());
        self.exchange(commands, count, &mut replies)?;
        replies.retain(|reply| !is_push(reply));
        for (index, reply) in replies.iter().enumerate() {
            let parts = if let Reply::Array(parts) = reply { parts } else { std::slice::from_ref(reply) };
            if let Some(error) = parts.iter().find(|part| part.is_error()) {
                return Err(self.reject(index, error, &"no error"));
            }
        }
        Ok(replies)
    }

    /// Sends a pipeline, and appends `count` replies and the pushes among them to `replies`.
    pub(super) fn exchange(
        &mut self,
        commands: Vec<Args>,
        count: usize,
        replies: &mut Vec<Reply>,
    ) -> Result<(), Interrupted> {
        let mut bytes = Vec::new();
        commands.iter().for_each(|command| encode_into(&mut bytes, command));
        self.nodes.work.fetch_add(PIPELINE_WORK + commands.len() + bytes.len() / BYTES_PER_WORK, Ordering::Relaxed);
        self.sent = commands;
        let cuts = if self.rng.chance(3) { size_up_to(&mut self.rng, 16) } else { 0 };
        let mut ends: Vec<usize> = (0..cuts).map(|_| self.rng.below(bytes.len() + 1)).chain([bytes.len()]).collect();
        ends.sort_unstable();
        let (mut writer, is_short) = (self.conn.writer(), bytes.len() <= UNBLOCKED_BYTES);
        // If a write fails, the reader finds the connection closed.
        let mut write = move || {
            let mut start = 0;
            for &end in &ends {
                _ = writer.write_all(&bytes[std::mem::replace(&mut start, end)..end]);
                if end < bytes.len() {
                    sleep(Duration::from_micros(100));
                }
            }
        };
        let read = std::thread::scope(|scope| {
            if is_short {
                write()
            } else {
                _ = scope.spawn(write)
            }
            self.read_replies(count, replies).inspect_err(|_| self.conn.finish_writing())
        });
        read.map_err(|error| self.on_error(replies.iter().filter(|reply| !is_push(reply)).count(), &error))
    }

    fn read_replies(&mut self, count: usize, replies: &mut Vec<Reply>) -> io::Result<()> {
        let pause_at = (count > 8 && self.rng.chance(3)).then(|| size_up_to(&mut self.rng, count) - 1);
        for index in 0..count {
            if pause_at == Some(index) {
                sleep(Duration::from_millis(size_up_to(&mut self.rng, 60) as u64));
            }
            replies.push(self.read_past_notices()?);
            while replies.last().is_some_and(is_push) {
                replies.push(self.read_past_notices()?);
            }
        }
        Ok(())
    }

    /// A notice may come between any two replies. The client ignores it, and is closed later.
    fn read_past_notices(&mut self) -> io::Result<Reply> {
        loop {
            match self.conn.read()? {
                Reply::Push(items) if items[0] == Reply::Bulk(b"MOVING".to_vec()) => assert_eq!(items.len(), 4),
                reply => return Ok(reply),
            }
        }
    }

    pub(super) fn send(&mut self, commands: Vec<Args>) -> Result<(), Interrupted> {
        self.exchange(commands, 0, &mut Vec::new())
    }

    /// Reads a reply or a push.
    pub(super) fn read(&mut self) -> Result<Reply, Interrupted> {
        self.read_past_notices().map_err(|error| self.on_error(self.sent.len(), &error))
    }

    fn on_error(&self, index: usize, error: &io::Error) -> Interrupted {
        let is_due = is_gone(error) && (self.may_see_outage() || self.nodes.is_short_of_memory.load(Ordering::SeqCst));
        let what = if error.kind() == ErrorKind::WouldBlock { "nothing arrives".to_owned() } else { error.to_string() };
        self.interrupt(is_due, index, &what)
    }

    /// On a busy machine, a group may change its primary and a replica may load a snapshot at any time.
    pub(super) fn may_see_outage(&self) -> bool {
        self.is_on_replica
            || self.nodes.plan.topology == Topology::Group
            || self.nodes.primary_outages.any_after(self.earlier_outages)
    }

    /// Returns whether the test has disturbed a group's primary since this client connected.
    pub(super) fn may_be_forwarded(&self) -> bool {
        self.nodes.plan.topology == Topology::Group && self.nodes.primary_outages.any_after(self.earlier_outages)
    }

    pub(super) fn may_lack_memory(&self) -> bool {
        // A look-aside cache always has keys to evict.
        let plan = self.nodes.plan;
        plan.eviction.is_some() && plan.budget.is_none() || self.nodes.is_short_of_memory.load(Ordering::SeqCst)
    }

    /// Returns whether a reply contains an error that the node's state explains.
    pub(super) fn is_due_refusal(&self, reply: &Reply) -> bool {
        match reply {
            Reply::Array(items) => items.iter().any(|item| self.is_due_refusal(item)),
            Reply::Error(_) => {
                let has_any = |parts: &[&str]| parts.iter().any(|part| reply.text().contains(part));
                has_any(&OUTAGE_ERRORS) && self.may_see_outage()
                    || has_any(&["OOM", "the reply is larger", "too large"]) && self.may_lack_memory()
            }
            _ => false,
        }
    }

    /// Handles an unexpected reply to command `index` of the latest pipeline. Only a due refusal passes.
    #[track_caller]
    pub(super) fn reject(&self, index: usize, reply: &Reply, expected: &dyn std::fmt::Debug) -> Interrupted {
        let [expected, received] = excerpts([&format!("{expected:?}"), &format!("{reply:?}")]);
        let what = format!("a wrong reply\n  expected {expected}\n  received {received}");
        self.interrupt(self.is_due_refusal(reply), index, &what)
    }

    #[track_caller]
    fn interrupt(&self, is_due: bool, index: usize, what: &str) -> Interrupted {
        if is_due {
            return Interrupted;
        }
        let last = self.sent.iter().take(index + 1).rev().take(SHOWN_COMMANDS);
        let last: String = last.map(|command| format!("\n  {:.SHOWN_CHARS$}", show_args(command))).collect();
        let (seed, version) = (self.nodes.plan.seed, 2 + u8::from(self.is_resp3));
        panic!("seed {seed}, RESP{version}: {what}\nthe client's last commands, newest first:{last}");
    }
}

pub(super) fn is_push(reply: &Reply) -> bool {
    matches!(reply, Reply::Push(_))
}

/// Returns the parts of two texts around their first difference.
pub(super) fn excerpts(texts: [&str; 2]) -> [String; 2] {
    let equal = texts[0].chars().zip(texts[1].chars()).take_while(|(a, b)| a == b).count();
    texts.map(|text| text.chars().skip(equal.saturating_sub(SHOWN_CHARS / 2)).take(SHOWN_CHARS).collect())
}
