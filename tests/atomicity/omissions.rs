//! Shows that the checker can fail: it rejects a history of a server whose shards do not catch up with sequenced
//! commands, and accepts the same schedule with all rules. The shard simulator does this for every rule.
//!
//! Catching up is what validates a read in one hop. Without it, a shard that was busy while an MSET took effect answers
//! its waiting reads with the old value.

use crate::atomicity::checker::{BUDGET, Op, Verdict, check};
use crate::atomicity::driver::report;
use crate::atomicity::model::{Cmd, KEYS, Key, NONE, Out, SLOTS, Values, decode};
use crate::atomicity::workload::args;
use crate::common::{Conn, Launch, Server, is_test_build, line_field, shard_of, skip, wait_until};

const SHARDS: usize = 2;
/// Counting the bits of this many bytes keeps a shard busy for several round trips.
const STALL_BYTES: usize = 64 << 20;
const ATTEMPTS_WITH_ALL_RULES: usize = 4;

struct Schedule {
    server: Server,
    attempts: usize,
}

/// Returns a new connection to a shard. Each connection goes to the shard with the fewest, so others are kept open.
fn connect_to(server: &Server, shard: usize) -> Conn {
    let mut others = Vec::new();
    loop {
        let mut conn = server.conn();
        if line_field(&conn.cmd("CLIENT INFO").text(), "shard") == Some(&shard.to_string()) {
            return conn;
        }
        others.push(conn);
        assert!(others.len() < 100, "no connection goes to shard {shard}");
    }
}

fn key_on(shard: usize) -> Key {
    KEYS.iter().position(|key| shard_of(key.as_bytes(), SHARDS) == shard).expect("a key on each shard") as Key
}

impl Schedule {
    fn start(omitted_rule: &str) -> Schedule {
        let variable = format!("BASALT_OMIT_SEQUENCING_RULE={omitted_rule}");
        let options = ["--shards", &SHARDS.to_string(), "--shards-balance", "no"];
        let server = Launch::basalt().args(&options).through(&["env", &variable]).start();
        server.conn().ok(&format!("SETRANGE {} {STALL_BYTES} x", Schedule::large_key()));
        Schedule { server, attempts: 0 }
    }

    fn large_key() -> String {
        format!("{{{}}}large", KEYS[usize::from(key_on(1))])
    }

    /// Stalls the second shard during an MSET, and reads its key once the first shard shows the new value. Returns the
    /// history if the checker rejects it.
    fn attempt(&mut self) -> Option<String> {
        // A new client is not heavy yet, so its command runs at once, before the messages of the same tick.
        let [mut writer, mut reader, mut staller] = [0, 0, 1].map(|shard| connect_to(&self.server, shard));
        self.attempts += 1;
        let (quick, stalled, mut values) = (key_on(0), key_on(1), Values::new());
        let new = values.id(b"new");
        let cmds = [Cmd::MSet(vec![(quick, new), (stalled, new)]), Cmd::Get(quick), Cmd::Get(stalled)];
        let requests = cmds.each_ref().map(|cmd| args(cmd, &values));
        writer.argv(&args(&Cmd::Del(vec![quick, stalled]), &values));

        staller.send(&["BITCOUNT", &Schedule::large_key()]).expect("sending");
        writer.send(&requests[0]).expect("sending");
        wait_until("the MSET has begun to show", || !reader.argv(&requests[1]).is_nil());
        let [first, second] = [&requests[1], &requests[2]].map(|request| reader.argv(request));
        let written = writer.read().expect("the reply to MSET");
        staller.read().expect("the reply to BITCOUNT");

        let events = cmds.into_iter().zip([(written, 1, 6), (first, 2, 3), (second, 4, 5)]);
        let op = |(client, (cmd, (reply, sent, answered))): (usize, (Cmd, _))| {
            let out: Option<Out> = Some(decode(&cmd, &reply, &mut values));
            Op { client, database: 0, cmd, sent, answered: Some(answered), out, after: Vec::new(), watch: None }
        };
        let (history, start): (Vec<Op>, _) = (events.enumerate().map(op).collect(), [NONE; SLOTS]);
        match check(&history, &start, &mut values, BUDGET) {
            Verdict::Violation(longest) => Some(report(&history, &start, &longest, &values)),
            Verdict::Serialisable(_) | Verdict::Undecided(_) => None,
        }
    }
}

#[test]
fn without_catching_up_a_stalled_shard_answers_a_stale_read() {
    if !cfg!(feature = "omit-rules") || !is_test_build() {
        return skip("needs the test build with the feature omit-rules");
    }
    let mut intact = Schedule::start("");
    if let Some(history) = (0..ATTEMPTS_WITH_ALL_RULES).find_map(|_| intact.attempt()) {
        panic!("no order explains the replies\n{history}");
    }
    let mut weakened = Schedule::start("catch-up");
    wait_until("the checker finds a violation", || {
        weakened.attempt().inspect(|history| println!("{history}")).is_some()
    });
    println!("found in attempt {}", weakened.attempts);
}
