//! No replay depends on the writer's protocol, user or modes.
//!
//! The commands are built from the node's own COMMAND DOCS, so a new write or option is included by itself. The test
//! fails unless each has changed data in each [`Way`]. Every attempt has new keys, so no write hides an earlier fault.

use std::collections::BTreeSet;

use crate::common::conn::encode;
use crate::common::contents::Contents;
use crate::common::json::Generator;
use crate::common::node::Info;
use crate::common::{Conn, Kind, Node, Reply, Rng, bloom, seed, tool, wait_until};
use crate::replication::support::wait_synced;

/// The calls of one write after which the test gives up.
const MAX_ATTEMPTS: usize = 1000;
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() end)";

/// These need a cluster.
const LEFT_OUT: [&str; 2] = ["trimslots", "cluster|flushslot"];

/// Commands that create a key `K`, by the group of the command under test. One row of a group is chosen.
const FIXTURES: &[(&str, &str)] = &[
    ("string bitmap generic", "SET K 1 EX 500000"),
    ("string generic", "SET K 1"),
    ("list generic", "RPUSH K 1 2 3 1"),
    ("hash", "HSET K 1 1 2 2; HEXPIRE K 500000 FIELDS 1 1"),
    ("set", "SADD K 1 2; SEXPIRE K 500000 MEMBERS 1 1"),
    ("sorted-set", "ZADD K 1 1 2 2"),
    ("geo", "GEOADD K 1 1 1 2 2 2"),
    ("hyperloglog", "PFADD K a"),
    (
        "stream",
        "XADD K 1 f v; XADD K 2 f v; XADD K 3 f v; XGROUP CREATE K g 0; XREADGROUP GROUP g 1 COUNT 2 STREAMS K >",
    ),
    ("stream", "XADD K 1 f v; XADD K 2 f v; XADD K 3 f v; XGROUP CREATE K g $"),
    ("json", r#"JSON.SET K $ {"a":[1,{"x":null},3],"n":2,"s":"x","t":true}"#),
    ("bf", "BF.ADD K a"),
];

/// The choices for arguments, by their names. Any other argument is 1, 2 or 3.
const VALUES: &[(&str, &str)] = &[
    ("seconds", "400000 600000"),
    ("milliseconds", "400000000 600000000"),
    ("ttl", "0 4000000000000"),
    ("unix-time-seconds", "4000000000"),
    ("unix-time-milliseconds", "4000000000000"),
    ("timeout", "0.001"),
    ("group", "g g h"),
    ("min-idle-time", "0"),
    ("id last-id", "1 2 9"),
    ("start", "0 1"),
    ("min", "0 -"),
    ("max", "2 +"),
    ("radius width height", "900000"),
    ("encoding", "u8 i4"),
    ("error error_rate", "0.01"),
    ("path", "$ $.a .a $.n .n $.s $.t $.new $..* ..*"),
    ("subcommand", "TODENSE"),
    ("library-name", "lib"),
    ("host", "127.0.0.1"),
    ("username", "default"),
    ("password", "secret"),
    ("index1 index2", "4 5"),
    ("migrate:timeout", "20000"),
    ("xreadgroup:milliseconds", "1"),
    ("xreadgroup:id", "0 >"),
    ("json.strappend:value", "\"y\""),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Wrapper {
    None,
    Block,
    Script,
}

/// How a command is sent.
#[derive(Clone, Copy, Debug)]
struct Way {
    protocol: u8,
    wrapper: Wrapper,
}

/// Returns whether a command with this option is refused, or only reads.
fn cannot_write(command: &str, option: &str, way: Way) -> bool {
    match (command, option) {
        ("georadius" | "georadiusbymember", "WITHCOORD" | "WITHDIST" | "WITHHASH") | ("migrate", "COPY") => true,
        ("json.arrpop", "FORMAT" | "STRINGS" | "EXPAND1" | "EXPAND") => way.protocol == 2,
        _ => false,
    }
}

type Words = Vec<Vec<u8>>;

fn words(line: &str) -> Words {
    line.split(' ').map(Vec::from).collect()
}

fn has_flag(flags: &Reply, flag: &str) -> bool {
    flags.items().iter().any(|it| it.text() == flag)
}

/// A node of the syntax tree in COMMAND DOCS.
struct Argument {
    name: String,
    kind: String,
    token: Option<String>,
    flags: Reply,
    children: Vec<Argument>,
}

impl Argument {
    fn all_of(parent: &Reply) -> Vec<Argument> {
        let parse = |docs: &Reply| Argument {
            name: docs.get("display_text").map(|it| it.text()).unwrap_or_default(),
            kind: docs.get("type").expect("a type").text(),
            token: docs.get("token").map(|it| it.text().replace('"', "")),
            flags: docs.get("flags").unwrap_or(Reply::Array(Vec::new())),
            children: Argument::all_of(docs),
        };
        parent.get("arguments").map_or(Vec::new(), |all| all.items().iter().map(parse).collect())
    }

    fn tokens(&self) -> Vec<String> {
        self.children.iter().flat_map(Argument::tokens).chain(self.token.clone()).collect()
    }
}

struct Write {
    name: String,
    group: String,
    runs_in_scripts: bool,
    arguments: Vec<Argument>,
}

/// Returns all writes. The flushes come first, because they would hide the effects of the others.
fn all_writes(conn: &mut Conn) -> Vec<Write> {
    let mut writes = Vec::new();
    for name in conn.ok("COMMAND LIST").items().iter().map(Reply::text) {
        let flags = &conn.ok(&format!("COMMAND INFO {name}")).items()[0].items()[2];
        if (has_flag(flags, "write") || name == "pfcount") && !LEFT_OUT.contains(&name.as_str()) {
            let docs = &conn.ok(&format!("COMMAND DOCS {name}")).items()[1];
            let group =
                name.split_once('.').map_or_else(|| docs.get("group").expect("a group").text(), |it| it.0.into());
            let runs_in_scripts = !has_flag(flags, "noscript");
            writes.push(Write { name, group, runs_in_scripts, arguments: Argument::all_of(docs) });
        }
    }
    writes.sort_by_key(|write| (!write.name.starts_with("flush"), write.name.clone()));
    writes
}

/// One random call of a write.
#[derive(Default)]
struct Attempt {
    fixtures: Vec<Words>,
    command: Words,
    /// The length of each list of arguments.
    repeats: usize,
}

struct Builder {
    rng: Rng,
    keys: usize,
    /// The arguments that only a server can provide, by their names.
    provided: Vec<(&'static str, Vec<u8>)>,
}

impl Builder {
    fn new(target: &Node) -> Builder {
        let mut conn = target.conn();
        conn.ok("SET string 1");
        conn.ok("BF.ADD filter a");
        conn.argv(&["FUNCTION", "LOAD", LIBRARY]);
        let provided = vec![
            ("function|restore:serialized-value", conn.ok("FUNCTION DUMP").bytes()),
            ("serialized-value", conn.ok("DUMP string").bytes()),
            ("ifdeq-digest", conn.ok("DIGEST string").bytes()),
            ("ifdne-digest", vec![b'0'; 16]),
            ("data", bloom::chunks(&mut conn, "filter").remove(0).1),
            ("function-code", LIBRARY.into()),
            ("port", target.port.to_string().into()),
        ];
        Builder { rng: Rng::new(seed()), keys: 0, provided }
    }

    fn attempt(&mut self, write: &Write) -> Attempt {
        let command = words(&write.name.replace('|', " "));
        let mut attempt = Attempt { command, repeats: self.rng.pick(&[1, 1, 2, 3]), ..Attempt::default() };
        match write.group.as_str() {
            "server" => attempt.fixtures.push(words("INCR flushed")),
            "scripting" if self.rng.chance(2) => attempt.fixtures.push(words("FUNCTION FLUSH")),
            "scripting" => attempt.fixtures.push(["FUNCTION", "LOAD", "REPLACE", LIBRARY].map(Vec::from).to_vec()),
            _ => {}
        }
        write.arguments.iter().for_each(|argument| self.add(write, argument, &mut attempt));
        attempt
    }

    fn add(&mut self, write: &Write, argument: &Argument, attempt: &mut Attempt) {
        if has_flag(&argument.flags, "optional") && self.rng.chance(2) {
            return;
        }
        let repeats = if has_flag(&argument.flags, "multiple") { attempt.repeats } else { 1 };
        for n in 0..repeats {
            if n == 0 || has_flag(&argument.flags, "multiple_token") {
                attempt.command.extend(argument.token.clone().map(String::into_bytes));
            }
            match argument.kind.as_str() {
                "pure-token" => {}
                "block" => argument.children.iter().for_each(|child| self.add(write, child, attempt)),
                "oneof" => {
                    let chosen = self.rng.below(argument.children.len());
                    self.add(write, &argument.children[chosen], attempt);
                }
                "key" => self.add_key(&write.group, attempt),
                _ if argument.name.starts_with("num") => attempt.command.push(attempt.repeats.to_string().into()),
                _ => attempt.command.push(self.value(&write.name, &argument.name)),
            }
        }
    }

    fn add_key(&mut self, group: &str, attempt: &mut Attempt) {
        self.keys += 1;
        let key = format!("{group}:{}", self.keys);
        let fixtures: Vec<&str> = rows_for(FIXTURES, group).collect();
        if !fixtures.is_empty() && !self.rng.chance(4) {
            attempt.fixtures.extend(self.rng.pick(&fixtures).replace('K', &key).split("; ").map(words));
        }
        attempt.command.push(key.into());
    }

    fn value(&mut self, command: &str, argument: &str) -> Vec<u8> {
        for name in [&format!("{command}:{argument}"), argument] {
            if let Some((_, value)) = self.provided.iter().find(|(known, _)| *known == name) {
                return value.clone();
            } else if let Some(choices) = rows_for(VALUES, name).next() {
                return self.rng.pick(&Vec::from_iter(choices.split(' '))).into();
            }
        }
        self.rng.pick(&["1", "2", "3"]).into()
    }
}

fn rows_for(table: &'static [(&str, &str)], name: &str) -> impl Iterator<Item = &'static str> {
    table.iter().filter(move |(names, _)| names.split(' ').any(|it| it == name)).map(|(_, row)| *row)
}

/// Sends an attempt, and returns whether its command has changed data.
fn changes_data(conn: &mut Conn, way: Way, attempt: &Attempt) -> bool {
    let command = attempt.command.clone();
    let wrapped = match way.wrapper {
        Wrapper::None => vec![command],
        Wrapper::Block => vec![words("MULTI"), command, words("EXEC")],
        Wrapper::Script => {
            vec![[words(&format!("EVAL redis.setresp({});redis.call(unpack(ARGV)) 0", way.protocol)), command].concat()]
        }
    };
    let [before, after] = [&attempt.fixtures, &wrapped].map(|commands| {
        conn.send_raw(&commands.iter().map(|command| encode(command)).collect::<Vec<_>>().concat()).unwrap();
        commands.iter().for_each(|_| drop(conn.read().unwrap()));
        Info::parse(&conn.ok("INFO persistence").text()).number("rdb_changes_since_last_save")
    });
    before != after
}

/// Sends a write until each of its options has been part of a change. Returns the words for which that has failed.
fn cover(conn: &mut Conn, builder: &mut Builder, write: &Write, way: Way) -> BTreeSet<String> {
    let mut missing: BTreeSet<String> = write.arguments.iter().flat_map(Argument::tokens).collect();
    missing.retain(|option| !cannot_write(&write.name, option, way));
    missing.extend(write.name.split('|').map(String::from));
    let mut sent = 0;
    while !missing.is_empty() && sent < MAX_ATTEMPTS {
        let attempt = builder.attempt(write);
        let is_used = |word: &String| attempt.command.iter().any(|it| it == word.as_bytes());
        if missing.iter().any(is_used) {
            sent += 1;
            if changes_data(conn, way, &attempt) {
                missing.retain(|word| !is_used(word));
            }
        }
    }
    missing
}

/// Returns the digest of a node, and what a digest leaves out.
fn state(node: &Node) -> Vec<String> {
    let mut conn = node.conn();
    let mut state = vec![conn.ok("DEBUG DIGEST").text(), format!("{:?}", conn.ok("FUNCTION LIST"))];
    conn.ok("SELECT 9");
    for key in conn.ok("KEYS stream:*").items().iter().map(Reply::text).collect::<BTreeSet<_>>() {
        state.push(format!("{key}: {:?}", Contents::of(&mut conn, key.as_bytes()).without_idle_consumers()));
    }
    state
}

#[track_caller]
fn assert_replayed(node: &Node, expected: &[String]) {
    assert_eq!(node.info().number("unexpected_error_replies"), 0, "{}", node.log());
    state(node).iter().zip(expected).for_each(|(found, expected)| assert_eq!(found, expected));
}

fn check(way: Way) {
    // Approximate trimming removes only whole blocks.
    let directives = [("repl-timeout", "60"), ("stream-node-max-entries", "1"), ("appendonly", "yes")];
    let mut primary = Node::start(Kind::Basalt(2), &directives);
    let replica = Node::start(Kind::Basalt(3), &directives[..2]);
    let target = Node::start(Kind::Basalt(1), &[("requirepass", "secret")]);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);

    let mut conn = primary.conn();
    let mut builder = Builder::new(&target);
    let writes = all_writes(&mut conn);
    assert!(writes.len() > 140, "only {} writes are listed", writes.len());
    conn.ok("ACL SETUSER writer on nopass ~* +@all -keys");
    conn.ok(&format!("HELLO {} AUTH writer any", way.protocol));
    conn.ok("CLIENT NO-TOUCH ON");
    conn.ok("SELECT 9");
    let sendable = writes.iter().filter(|write| write.runs_in_scripts || way.wrapper != Wrapper::Script);
    let mut missing: Vec<_> = sendable.map(|write| (&write.name, cover(&mut conn, &mut builder, write, way))).collect();
    missing.retain(|(_, words)| !words.is_empty());
    assert!(missing.is_empty(), "these changed nothing with {way:?}, so extend FIXTURES or VALUES: {missing:?}");
    // JSON paths have a syntax of their own.
    let mut documents = Generator::new(builder.rng.next(), "doc");
    documents.fill(&mut conn);
    for _ in 0..50 {
        let command = documents.write().into_iter().map(String::into_bytes).collect();
        changes_data(&mut conn, way, &Attempt { command, ..Attempt::default() });
    }

    let expected = state(&primary);
    wait_synced(&primary, &[&replica]);
    assert_replayed(&replica, &expected);
    assert_eq!(primary.info().number("sync_full"), 1, "{}", replica.log());
    drop(replica);
    primary.stop();
    tool::run(&format!("check-aof {}", primary.file.with_file_name("appendonlydir/appendonly.aof.manifest").display()));
    primary.restart();
    wait_until("the file is loaded", || primary.info().number("loading") == 0);
    assert_replayed(&primary, &expected);
}

#[test]
fn commands_replay() {
    check(Way { protocol: 2, wrapper: Wrapper::None });
    check(Way { protocol: 3, wrapper: Wrapper::None });
}

#[test]
fn blocks_replay() {
    check(Way { protocol: 2, wrapper: Wrapper::Block });
    check(Way { protocol: 3, wrapper: Wrapper::Block });
}

#[test]
fn scripts_replay() {
    check(Way { protocol: 2, wrapper: Wrapper::Script });
    check(Way { protocol: 3, wrapper: Wrapper::Script });
}
