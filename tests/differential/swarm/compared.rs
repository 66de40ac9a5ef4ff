//! A client whose replies must equal a reference's. Each connection has two databases of its own, and mixes one family
//! of the differential suite with large values.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::Round;
use super::client::{Client, Interrupted, is_push};
use super::nodes::{DATABASES, PATIENCE, common_directives};
use super::plan::{Plan, size_up_to};
use super::templates::{self, Templates};
use crate::common::conn::encode_into;
use crate::common::{Conn, Flavour, Launch, Reply, Rng, Server, ok};
use crate::differential::families::*;
use crate::differential::generator::{Args, Compare, Family, Gen, Step, words};
use crate::differential::runner::{agree, keys, payloads};

pub(super) const OF_REDIS: [&Family; 14] = [
    &bitmap::FAMILY,
    &generic::FAMILY,
    &geo::FAMILY,
    &hash::FAMILY,
    &hyperloglog::FAMILY,
    &list::FAMILY,
    &script::FAMILY,
    &set::FAMILY,
    &sort::FAMILY,
    &stream::FAMILY,
    &stream::FAMILY,
    &string::FAMILY,
    &transaction::FAMILY,
    &zset::FAMILY,
];
pub(super) const OF_BASALT: [&Family; 6] = [
    &aggregate::FAMILY,
    &field_expiry::OF_VALKEY,
    &newer_stream::FAMILY,
    &polygon::FAMILY,
    &templates::MODULES,
    &templates::NEWER,
];

/// The other kinds of client share the databases below this one, and the last one.
const FIRST_DATABASE: usize = 4;
const MAX_PIPELINE_COMMANDS: usize = 1000;
/// The size of requests and replies at which a pipeline ends.
const MAX_PIPELINE_BYTES: usize = 6 << 20;
/// How much more two times may differ than in the differential suite, where no node is paused.
const SLACK_FACTOR: i64 = 30;

pub(super) struct References {
    redis: Server,
    /// After any client's number beyond the range of doubles, Redis's SORT rejects valid numbers for a while.
    redis_for_sort: Server,
    basalt: Server,
    payloads: Vec<Vec<u8>>,
    /// An interrupted connection may still have commands in flight, so no database is used twice in a round.
    next_database: AtomicUsize,
}

impl References {
    pub(super) fn start(plan: &Plan) -> References {
        // Redis ends a short blocking timeout only at its next timer event.
        let [redis, redis_for_sort] =
            ["hz 500", ""].map(|more| Launch::redis().config("node.conf", &(common_directives(plan) + more)).start());
        let basalt = Launch::basalt().config("node.conf", &(common_directives(plan) + "shards 1")).start();
        References {
            payloads: payloads(&mut redis.conn()),
            redis,
            redis_for_sort,
            basalt,
            next_database: AtomicUsize::new(0),
        }
    }

    pub(super) fn reuse_databases(&self) {
        self.next_database.store(FIRST_DATABASE, Ordering::Relaxed);
    }
}

/// A connection to the node, and its twin to the reference.
struct Pair<'a> {
    client: Client<'a>,
    reference: Conn,
    family: &'static Family,
    /// Whether eviction makes replies unpredictable, so that only their number is checked.
    is_evicting: bool,
    /// The commands that the node has not run yet, and the reference's replies to the first of them.
    pipeline: Vec<(Args, Compare)>,
    expected: Vec<Reply>,
    /// The number of commands that the reference gets at once.
    window: usize,
    pipeline_bytes: usize,
    /// The commands of the open MULTI block.
    queued: Vec<(Args, Compare)>,
}

pub(super) fn run(round: &Round, references: &References, rng: &mut Rng) -> Result<(), Interrupted> {
    let plan = round.nodes.plan;
    let (family, reference) = if rng.chance(4) {
        (rng.pick(&OF_BASALT), &references.basalt)
    } else {
        let family = rng.pick(&OF_REDIS);
        (family, if family.name == "sort" { &references.redis_for_sort } else { &references.redis })
    };
    // Redis converts a compact sorted set when it sorts it, and the scripts rely on the order of a compact hash.
    let changes = |kind: &str| plan.encodings.iter().any(|line| line.starts_with(kind));
    if family.name == "sort" && !changes("zset") || family.name == "script" && changes("hash") {
        return Ok(());
    }
    let mut pair = Pair::connect(round, reference, family, rng)?;
    let database = references.next_database.fetch_add(2, Ordering::Relaxed);
    if database + 2 >= DATABASES {
        return Err(Interrupted);
    }
    for database in [database + 1, database] {
        pair.add_line(&format!("SELECT {database}"));
        pair.add_line(rng.pick(&["FLUSHDB", "FLUSHDB ASYNC"]));
    }
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis() as i64;
    let mut make = Gen::new(Rng::new(rng.next()), references.payloads.clone(), now_ms);
    let (sized, sized_one_in) = (Templates::some_of(templates::SIZED, plan, rng), rng.pick(&[1, 1, 4, 30, 30]));
    let (mut aside, mut length) = (None, 50);
    for _ in 0..rng.pick(&[500, 2000]) {
        if make.next.is_empty() && round.is_over() {
            break;
        }
        if make.next.is_empty() && rng.chance(sized_one_in) {
            make.next.extend(sized.steps(rng));
        }
        match family.step(&mut make) {
            Step::Command(args, compare) => {
                let args = if changes("set") { without_repeated_members(args) } else { args };
                confine(args, database).into_iter().for_each(|args| pair.add(args, compare))
            }
            Step::Aside(args, compare) => {
                pair.flush()?;
                if aside.is_none() {
                    aside.insert(Pair::connect(round, reference, family, rng)?).add_line(&format!("SELECT {database}"));
                }
                if let Some((aside, args)) = aside.as_mut().zip(confine(args, database)) {
                    aside.add(args, compare);
                    aside.flush()?;
                }
            }
            Step::Scan(_) => pair.compare_scan(rng)?,
            Step::Talk(_) | Step::Publish(_) | Step::Raw(_) => unreachable!("no chosen family has such steps"),
        }
        if pair.pipeline.len() >= length || pair.pipeline_bytes >= MAX_PIPELINE_BYTES {
            pair.flush()?;
            length = size_up_to(rng, MAX_PIPELINE_COMMANDS).max(size_up_to(rng, MAX_PIPELINE_COMMANDS));
        }
    }
    pair.flush()
}

/// From Redis 7.2 on, SADD chooses the encoding by its number of arguments. The reference counts distinct members.
fn without_repeated_members(mut args: Args) -> Args {
    if args[0].eq_ignore_ascii_case(b"SADD") && args.len() > 2 {
        let mut seen = BTreeSet::new();
        let members = args.split_off(2);
        args.extend(members.into_iter().filter(|member| seen.insert(member.clone())));
    }
    args
}

/// Keeps a command within the two databases from `database` on. Returns `None` if it would affect other clients.
fn confine(mut args: Args, database: usize) -> Option<Args> {
    let name = args[0].to_ascii_uppercase();
    match &name[..] {
        b"CONFIG" | b"RESET" | b"FUNCTION" | b"FCALL" | b"FCALL_RO" | b"EVALSHA" | b"EVALSHA_RO" | b"SCRIPT" => {
            return None;
        }
        b"FLUSHALL" => args[0] = b"FLUSHDB".to_vec(),
        _ => {}
    }
    // A script gets its commands as arguments, less the declared keys, so their positions are unknown.
    let is_script = name.starts_with(b"EVAL");
    for at in 0..args.len() {
        let numbers = match &args[at].to_ascii_uppercase()[..] {
            b"MOVE" if is_script => return None,
            b"SELECT" | b"DB" => at + 1..at + 2,
            b"MOVE" => at + 2..at + 3,
            b"SWAPDB" => at + 1..at + 3,
            _ => continue,
        };
        for word in args.iter_mut().take(numbers.end).skip(numbers.start) {
            if let Ok(number) = String::from_utf8_lossy(word).parse::<usize>() {
                *word = (if number < 16 { database + number % 2 } else { DATABASES }).to_string().into_bytes();
            }
        }
    }
    Some(args)
}

impl<'a> Pair<'a> {
    fn connect(round: &'a Round, server: &Server, family: &'static Family, rng: &mut Rng) -> Result<Self, Interrupted> {
        let (mut client, mut reference) = (Client::connect(round.nodes, rng)?, server.conn());
        reference.set_timeout(PATIENCE);
        if client.is_resp3 {
            reference.ok("HELLO 3");
            if round.nodes.plan.has_tracking && rng.chance(4) {
                client.ask("CLIENT TRACKING ON")?;
            }
        }
        let is_evicting = round.nodes.plan.eviction.is_some();
        // A Basalt could share the node's faults in pipelines.
        let window = if server.flavour == Flavour::Redis { 16 } else { 1 };
        let (pipeline, expected, queued) = Default::default();
        Ok(Pair { client, reference, family, is_evicting, pipeline, expected, window, pipeline_bytes: 0, queued })
    }

    fn add_line(&mut self, line: &str) {
        self.add(words(line), Compare::Exact);
    }

    fn add(&mut self, args: Args, compare: Compare) {
        self.pipeline.push((args, compare));
        if self.pipeline.len() - self.expected.len() == self.window {
            self.ask_reference();
        }
    }

    fn ask_reference(&mut self) {
        let mut requests = Vec::new();
        self.pipeline[self.expected.len()..].iter().for_each(|(args, _)| encode_into(&mut requests, args));
        self.reference.send_raw(&requests).expect("the reference runs");
        self.pipeline_bytes += requests.len();
        while self.expected.len() < self.pipeline.len() {
            let (reply, bytes) = self.reference.read_raw().expect("the reference replies");
            self.pipeline_bytes += bytes.len();
            self.expected.push(reply);
        }
    }

    /// Sends the pipeline to the node, and compares the replies.
    fn flush(&mut self) -> Result<(), Interrupted> {
        if self.is_evicting {
            self.add_line(&format!("ECHO {}", self.pipeline_bytes));
        }
        self.ask_reference();
        let (pipeline, expected, mut replies) = (take(&mut self.pipeline), take(&mut self.expected), Vec::new());
        let (commands, count) = (pipeline.iter().map(|(args, _)| args.clone()).collect(), pipeline.len());
        let end = self.client.exchange(commands, count, &mut replies);
        self.pipeline_bytes = 0;
        let pairs = expected.into_iter().zip(replies.iter().filter(|reply| !is_push(reply)));
        for (index, ((args, compare), (expected, reply))) in pipeline.into_iter().zip(pairs).enumerate() {
            let is_predictable = !self.is_evicting || index + 1 == count;
            if is_predictable && !self.agrees(&args, compare, &expected, reply) {
                // A script may have caught a refusal.
                if self.family.name == "script" && (self.client.may_see_outage() || self.client.may_lack_memory()) {
                    return Err(Interrupted);
                }
                // A hand-over keeps the connection, but fails a WATCH from before it.
                if args[0].eq_ignore_ascii_case(b"EXEC") && reply.is_nil() && self.client.may_be_forwarded() {
                    return Err(Interrupted);
                }
                return Err(self.client.reject(index, reply, &expected));
            }
            if args[0].eq_ignore_ascii_case(b"MULTI") && expected == ok() {
                self.queued.clear();
            } else if matches!(&expected, Reply::Simple(text) if text == b"QUEUED") {
                self.queued.push((args, compare));
            }
        }
        end
    }

    fn agrees(&self, args: &Args, compare: Compare, expected: &Reply, reply: &Reply) -> bool {
        if expected == reply {
            return true;
        }
        if self.client.is_due_refusal(reply) {
            return false;
        }
        if let (Reply::Array(expected), Reply::Array(replies)) = (expected, reply)
            && args[0].eq_ignore_ascii_case(b"EXEC")
            && [expected.len(), replies.len()] == [self.queued.len(); 2]
            && (self.queued.iter().zip(expected).zip(replies))
                .all(|(((args, compare), expected), reply)| self.agrees(args, *compare, expected, reply))
        {
            return true;
        }
        let compare =
            if let Compare::Within(slack) = compare { Compare::Within(slack * SLACK_FACTOR) } else { compare };
        // The families' loose comparisons know only RESP2.
        let (expected, reply) = (&as_resp2(expected), &as_resp2(reply));
        let is_known = || self.family.known.iter().any(|known| (known.matches)(args, expected, reply));
        expected != reply && (agree(compare, expected, reply) || is_known())
    }

    fn compare_scan(&mut self, rng: &mut Rng) -> Result<(), Interrupted> {
        self.flush()?;
        let (mut cursor, mut found) = (None, BTreeSet::new());
        while cursor.as_deref() != Some("0") {
            let line = format!("SCAN {} COUNT {}", cursor.as_deref().unwrap_or("0"), size_up_to(rng, 100));
            let reply = self.client.ask(&line)?.items();
            found.extend(reply[1].items().iter().map(Reply::bytes));
            cursor = Some(reply[0].text());
        }
        let [found, expected] =
            [found, keys(&mut self.reference)].map(|keys| Reply::Set(keys.into_iter().map(Reply::Bulk).collect()));
        if self.is_evicting || found == expected { Ok(()) } else { Err(self.client.reject(0, &found, &expected)) }
    }
}

fn as_resp2(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(_) | Reply::Set(_) | Reply::Map(_) => Reply::Array(reply.items().iter().map(as_resp2).collect()),
        Reply::Double(text) => Reply::Bulk(text.clone()),
        Reply::Null => Reply::NilBulk,
        other => other.clone(),
    }
}
