//! Drives fifty clients from one loop. A client sends its next unit once it has all its replies. The loop numbers every
//! send and receive, so the history has an exact event order.
//!
//! A window ends when every script is finished. The driver then waits for the commands of dropped clients, and reads
//! all values.

use crate::atomicity::checker::{BUDGET, Op, Verdict, check};
use crate::atomicity::model::{Cmd, DATABASES, Data, KEYS, NONE, Out, SLOTS, Values, decode, slot};
use crate::atomicity::workload::{Expect, Script, Then, args, database_of, script};
use crate::common::conn::{Conn, Reply, encode_into, escape, wait_readable};
use crate::common::{Rng, Server, WAIT_TIMEOUT, line_field};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum unanswered commands: enough to make four shards contend, and few enough for the exact search, whose cost
/// grows with the number of overlapping commands.
const MAX_IN_FLIGHT: usize = 10;

struct Client {
    conn: Conn,
    /// The connection's CLIENT ID. Its address would be ambiguous, because a reset frees the port at once.
    id: i64,
    script: Script,
    /// The next unit to send.
    unit: usize,
    /// The history index of the client's first command.
    first_op: usize,
    waiting: VecDeque<Expect>,
}

#[derive(Default, Debug)]
pub(crate) struct Tally {
    pub windows: usize,
    pub commands: usize,
    pub dropped: usize,
    pub aborted: usize,
    /// The largest number of states that checking any window visited.
    pub max_states: usize,
}

pub(crate) struct Driver<'a> {
    server: &'a Server,
    seed: u64,
    /// Picks who sends next.
    rng: Rng,
    clients: Vec<Client>,
    /// One connection in each database, for reading everything.
    readers: Vec<Conn>,
    /// The history of the current window.
    history: Vec<Op>,
    /// Number of send and receive events so far.
    events: u64,
    /// IDs of dropped clients that the server may still know.
    dropped: Vec<i64>,
    /// The contents of the databases at the end of the last window.
    held: Vec<Vec<Reply>>,
    pub tally: Tally,
}

fn connect(server: &Server, database: u8) -> Conn {
    let mut conn = server.conn();
    conn.ok(&format!("SELECT {database}"));
    conn
}

impl<'a> Driver<'a> {
    pub(crate) fn new(server: &'a Server, seed: u64, clients: usize) -> Driver<'a> {
        let client = |i: usize| {
            let mut conn = connect(server, database_of(i));
            Client {
                id: conn.ok("CLIENT ID").int(),
                conn,
                script: Script { planned: Vec::new(), units: Vec::new() },
                unit: 0,
                first_op: 0,
                waiting: VecDeque::new(),
            }
        };
        let mut readers: Vec<Conn> = (0..DATABASES).map(|database| connect(server, database as u8)).collect();
        let held = readers.iter_mut().map(read_all).collect();
        Driver {
            server,
            seed,
            rng: Rng::new(seed),
            clients: (0..clients).map(client).collect(),
            readers,
            history: Vec::new(),
            events: 0,
            dropped: Vec::new(),
            held,
            tally: Tally::default(),
        }
    }

    /// Runs one window and checks it.
    pub(crate) fn window(&mut self) {
        let mut values = Values::new();
        let start = data(&self.held, &mut values);
        self.history.clear();
        self.plan(&mut values);
        while self.send_and_receive(&mut values) {}
        self.settle();
        self.held = self.readers.iter_mut().map(read_all).collect();
        let end = data(&self.held, &mut values);
        self.note_end(end);
        self.judge(&start, &mut values);
        self.tally.windows += 1;
    }

    fn plan(&mut self, values: &mut Values) {
        for (i, client) in self.clients.iter_mut().enumerate() {
            client.script = script(self.seed, self.tally.windows, i, values);
            client.unit = 0;
            client.first_op = self.history.len();
            let first = client.first_op;
            self.history.extend(client.script.planned.iter().map(|planned| Op {
                client: i,
                database: database_of(i),
                cmd: planned.cmd.clone(),
                sent: u64::MAX,
                answered: None,
                out: None,
                after: planned.after.iter().map(|at| first + at).collect(),
                watch: planned.watch.map(|at| first + at),
            }));
        }
    }

    /// Lets one client send if few enough replies are outstanding, and reads the available replies. Returns whether
    /// work remains.
    fn send_and_receive(&mut self, values: &mut Values) -> bool {
        let expected = || self.clients.iter().flat_map(|client| &client.waiting);
        let (is_waiting, in_flight) = (expected().next().is_some(), expected().filter(|e| **e != Expect::Ack).count());
        let may_send = |client: &Client| client.waiting.is_empty() && client.unit < client.script.units.len();
        let ready: Vec<usize> = (0..self.clients.len()).filter(|&i| may_send(&self.clients[i])).collect();
        if in_flight < MAX_IN_FLIGHT && !ready.is_empty() {
            let i = ready[self.rng.below(ready.len())];
            self.send(i);
            // Read replies promptly. A late read makes the command appear to overlap more, which slows the search.
            self.receive_within(Duration::ZERO, values);
            return true;
        }
        if !is_waiting {
            return false;
        }
        let any = self.receive_within(WAIT_TIMEOUT, values);
        assert!(any, "no reply for {WAIT_TIMEOUT:?}; waited for:\n{}", self.waited_for());
        true
    }

    fn receive_within(&mut self, timeout: Duration, values: &mut Values) -> bool {
        let waiting: Vec<usize> = (0..self.clients.len()).filter(|&i| !self.clients[i].waiting.is_empty()).collect();
        let fds: Vec<_> = waiting.iter().map(|&i| self.clients[i].conn.fd()).collect();
        let ready = wait_readable(&fds, timeout).expect("polling sockets of ours");
        for (i, _) in waiting.into_iter().zip(&ready).filter(|(_, ready)| **ready) {
            self.receive(i, values);
        }
        ready.contains(&true)
    }

    fn send(&mut self, i: usize) {
        let client = &mut self.clients[i];
        let unit = &client.script.units[client.unit];
        client.unit += 1;
        let mut bytes = Vec::new();
        unit.requests.iter().for_each(|args| encode_into(&mut bytes, args));
        self.events += 1;
        for take in &unit.expects {
            if let Expect::Reply(at) = take {
                self.history[client.first_op + at].sent = self.events;
            }
        }
        client.conn.send_raw(&bytes).unwrap_or_else(|e| panic!("sending for client {i}: {e}"));
        if unit.then == Then::Read {
            client.waiting.extend(&unit.expects);
            return;
        }
        let then = unit.then;
        self.dropped.push(client.id);
        let leaving = std::mem::replace(&mut client.conn, connect(self.server, database_of(i)));
        if then == Then::Reset {
            leaving.reset()
        } else {
            drop(leaving)
        }
        client.id = client.conn.ok("CLIENT ID").int();
        self.tally.dropped += 1;
    }

    fn receive(&mut self, i: usize, values: &mut Values) {
        let client = &mut self.clients[i];
        while let Some(&take) = client.waiting.front() {
            let reply = client.conn.try_read().unwrap_or_else(|e| panic!("reading for client {i}: {e}"));
            let Some(reply) = reply else { break };
            client.waiting.pop_front();
            self.events += 1;
            match take {
                Expect::Ack => {
                    let agreed = matches!(&reply, Reply::Simple(text) if text == b"OK" || text == b"QUEUED");
                    assert!(agreed, "client {i} got {reply:?} instead of OK or QUEUED");
                }
                Expect::Reply(at) => {
                    let op = &mut self.history[client.first_op + at];
                    let out = decode(&op.cmd, &reply, values);
                    self.tally.aborted += usize::from(out == Out::Aborted);
                    op.answered = Some(self.events);
                    op.out = Some(out);
                }
            }
        }
    }

    fn waited_for(&self) -> String {
        let waiting = self.clients.iter().enumerate().filter(|(_, client)| !client.waiting.is_empty());
        let lines = waiting.map(|(i, client)| {
            let unit = &client.script.units[client.unit - 1];
            let sent: Vec<String> = unit.requests.iter().map(|args| escape(&args.join(&b' '))).collect();
            format!("  client {i}: {} of {} replies to {sent:?}", client.waiting.len(), unit.expects.len())
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Waits until the server has closed the dropped clients and every shard has run their commands.
    fn settle(&mut self) {
        let reader = &mut self.readers[0];
        let dropped = std::mem::take(&mut self.dropped);
        let is_dropped = |line: &&str| dropped.contains(&line_field(line, "id").unwrap().parse().unwrap());
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let list = reader.ok("CLIENT LIST").text();
            let remaining: Vec<&str> = list.lines().filter(is_dropped).collect();
            if remaining.is_empty() {
                break;
            }
            assert!(Instant::now() < deadline, "dropped clients remain:\n{}", remaining.join("\n"));
            std::thread::sleep(Duration::from_millis(5));
        }
        // A pause may still hold back commands of those clients.
        reader.ok("CLIENT UNPAUSE");
        // A command may have been in flight to another shard when its client left. DBSIZE visits every shard over the
        // same queues, and the second one follows anything that the first overtook.
        for _ in 0..2 {
            reader.ok("DBSIZE");
        }
    }

    /// Appends the final state to the history as a snapshot read.
    fn note_end(&mut self, end: Data) {
        // A script ends at a dropped client's EXEC, and nothing is planned after it.
        assert!(self.history.iter().all(|op| op.sent != u64::MAX), "every planned command is sent");
        self.history.push(Op {
            client: 0,
            database: 0,
            cmd: Cmd::Snapshot,
            sent: self.events + 1,
            answered: Some(self.events + 2),
            out: Some(Out::Values(Box::new(end))),
            after: Vec::new(),
            watch: None,
        });
        self.events += 2;
        self.tally.commands += self.history.len();
    }

    fn judge(&mut self, start: &Data, values: &mut Values) {
        let (what, longest) = match check(&self.history, start, values, BUDGET) {
            Verdict::Serialisable(states) => {
                self.tally.max_states = self.tally.max_states.max(states);
                return;
            }
            Verdict::Violation(longest) => ("no order explains the replies", longest),
            Verdict::Undecided(longest) => ("the search for an order took too long", longest),
        };
        let report = report(&self.history, start, &longest, values);
        panic!("window {} with seed {}: {what}\n{report}", self.tally.windows, self.seed);
    }
}

fn read_all(conn: &mut Conn) -> Vec<Reply> {
    let request: Vec<&str> = ["MGET"].into_iter().chain(KEYS).collect();
    conn.argv(&request).items()
}

fn data(held: &[Vec<Reply>], values: &mut Values) -> Data {
    let mut data = [NONE; SLOTS];
    for (database, replies) in held.iter().enumerate() {
        for (key, reply) in replies.iter().enumerate() {
            data[slot(database as u8, key as u8)] = match reply {
                Reply::Bulk(bytes) => values.id(bytes),
                _ => NONE,
            };
        }
    }
    data
}

/// Formats a history for a failure report: the longest order found, then the commands that could not be placed.
pub(crate) fn report(ops: &[Op], start: &Data, longest: &[usize], values: &Values) -> String {
    let mut text = format!("at first: {}\n", show_data(start, values));
    text += "longest valid order (sent-answered client database: command -> reply):\n";
    longest.iter().for_each(|&i| text += &show(&ops[i], values));
    text += "unplaced commands:\n";
    // Most WATCHes are applied outside the order.
    let is_left = |i: &usize| !longest.contains(i) && !matches!(ops[*i].cmd, Cmd::Watch(_));
    let mut left: Vec<usize> = (0..ops.len()).filter(is_left).collect();
    left.sort_by_key(|&i| ops[i].sent);
    left.iter().for_each(|&i| text += &show(&ops[i], values));
    text
}

fn show(op: &Op, values: &Values) -> String {
    let line = |cmd: &Cmd| escape(&args(cmd, values).join(&b' '));
    let command = match &op.cmd {
        Cmd::Exec(cmds) => format!("EXEC or EVAL of [{}]", cmds.iter().map(line).collect::<Vec<_>>().join(", ")),
        Cmd::Snapshot => "everything".to_owned(),
        cmd => line(cmd),
    };
    let answered = op.answered.map_or("never".to_owned(), |at| at.to_string());
    let out = op.out.as_ref().map_or("no reply".to_owned(), |out| show_out(out, values));
    format!("  {}-{answered} c{} db{}: {command} -> {out}\n", op.sent, op.client, op.database)
}

fn show_out(out: &Out, values: &Values) -> String {
    match out {
        Out::Value(id) => escape(values.bytes(*id)),
        Out::List(items) => {
            format!("[{}]", items.iter().map(|item| show_out(item, values)).collect::<Vec<_>>().join(", "))
        }
        Out::Values(data) => show_data(data, values),
        other => format!("{other:?}"),
    }
}

fn show_data(data: &Data, values: &Values) -> String {
    let held = (0..SLOTS).filter(|&s| data[s] != NONE);
    let shown = held.map(|s| format!("{}/{}={}", s / KEYS.len(), KEYS[s % KEYS.len()], escape(values.bytes(data[s]))));
    shown.collect::<Vec<_>>().join(" ")
}
