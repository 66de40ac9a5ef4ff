//! Every command and subcommand of the table, with each of its options, cut short at every length. No such call may end
//! the node or hang, and one that is shorter than its arity gets the arity error.
//!
//! Each call has a connection of its own, so that none changes the mode for the next. A Unix socket saves the ports.

use std::collections::BTreeSet;

use crate::common::command_docs::{Argument, Command, all_commands};
use crate::common::conn::encode;
use crate::common::{Conn, Launch, Server, free_port, shard_of, wait_until};

type Words = Vec<String>;

const RESTRICTED_USER: &str = "user restricted on nopass +@all %R~*a %W~*b &1 (+@all ~*a ~*b)";
const DEBUG_CRASHES: [&str; 4] = ["OOM", "PANIC", "SEGFAULT", "STACK-OVERFLOW"];
/// Stands for a key until a call is complete.
const KEY: &str = "<key>";

#[derive(Clone, Copy, Debug)]
enum Context {
    Alone,
    Pipeline,
    Block,
    Script,
    /// The commands that inspect a call without running it.
    DryRun,
}

const ALL_CONTEXTS: [Context; 5] =
    [Context::Alone, Context::Pipeline, Context::Block, Context::Script, Context::DryRun];

fn words(line: &str) -> Words {
    line.split([' ', '|']).map(str::to_owned).collect()
}

/// Returns the shortest form of a sequence, that form with each variant of one argument, and the form with all options.
fn sequence_forms(arguments: &[Argument]) -> Vec<Words> {
    let choices: Vec<Vec<Words>> = arguments.iter().map(argument_forms).collect();
    let shortest: Vec<Words> = choices.iter().map(|forms| forms[0].clone()).collect();
    let mut forms = vec![shortest.concat()];
    for (index, variants) in choices.iter().enumerate() {
        for variant in &variants[1..] {
            forms.push([shortest[..index].concat(), variant.clone(), shortest[index + 1..].concat()].concat());
        }
    }
    forms.push(choices.iter().flat_map(|forms| forms.last().unwrap().clone()).collect());
    forms
}

fn argument_forms(argument: &Argument) -> Vec<Words> {
    let bodies = match argument.kind.as_str() {
        "pure-token" => vec![Vec::new()],
        "block" => sequence_forms(&argument.parts),
        "oneof" => argument.parts.iter().flat_map(argument_forms).collect(),
        "key" => vec![words(KEY)],
        _ => vec![words(value(argument))],
    };
    let token = argument.token.as_slice();
    let forms = bodies.iter().map(|body| match (argument.has("multiple"), argument.has("multiple_token")) {
        (_, true) => [token, body, token, body].concat(),
        (true, false) => [token, body, body].concat(),
        (false, false) => [token, body].concat(),
    });
    argument.has("optional").then(Vec::new).into_iter().chain(forms).collect()
}

/// Returns a value that lets a parser reach the next argument. No port is valid, so that no call opens a connection.
fn value(argument: &Argument) -> &'static str {
    match argument.name.as_str() {
        name if name.contains("port") => "none",
        name if name.starts_with("num") => "2",
        "host" | "ip" => "127.0.0.1",
        "timeout" if argument.kind == "double" => "0.001",
        "error" | "error_rate" | "error-rate" => "0.1",
        "encoding" => "u8",
        "path" => "$",
        "protover" => "3",
        "script" => "return",
        _ => "1",
    }
}

/// Returns a command that gives a key the type for a group of commands.
fn creation(group: &str) -> Option<&'static str> {
    Some(match group {
        "string" | "bitmap" => "SET <key> 1",
        "list" | "generic" => "RPUSH <key> 1 2 3",
        "hash" => "HSET <key> 1 1 2 2",
        "set" => "SADD <key> 1 2 3",
        "sorted-set" | "geo" => "GEOADD <key> 1 1 1 2 2 2",
        "stream" => "XGROUP CREATE <key> 1 0 MKSTREAM",
        "hyperloglog" => "PFADD <key> 1",
        "json" => "JSON.SET <key> $ [1,2]",
        "bloom" => "BF.ADD <key> 1",
        _ => return None,
    })
}

struct Trial {
    server: Server,
    keys: [&'static str; 2],
    contexts: &'static [Context],
}

impl Trial {
    fn start(options: &str) -> Trial {
        Trial::of(Launch::basalt(), options)
    }

    fn of(launch: Launch, options: &str) -> Trial {
        let launch = launch.config("node.conf", RESTRICTED_USER).with_unix_socket();
        let server = launch.args(&words(options)).args(&["--enable-debug-command", "yes"]).start();
        assert_ne!(shard_of(b"a", 4), shard_of(b"b", 4));
        Trial { server, keys: ["a", "b"], contexts: &ALL_CONTEXTS }
    }

    fn start_in_cluster(shards: usize) -> Trial {
        let trial = Trial::start(&format!("--shards {shards} --cluster-enabled yes --cluster-port {}", free_port()));
        let mut conn = trial.server.conn();
        conn.ok("CLUSTER ADDSLOTSRANGE 0 16383");
        wait_until("the cluster is up", || !conn.cmd("GET a").is_error());
        Trial { keys: ["{t}a", "{t}b"], ..trial }
    }

    /// Tries the commands whose names begin with `prefix`, and returns the number of different calls.
    fn run(mut self, prefix: &str) -> usize {
        let mut commands = all_commands(&mut self.server.conn());
        commands.retain(|command| command.name.starts_with(prefix));
        // These take away the slots, or the watched primary, that the others need.
        commands.sort_by_key(|command| command.group == "cluster" || command.name == "sentinel|remove");
        let mut count = 0;
        for command in &commands {
            for call in self.calls(command) {
                self.check(command, &call, "default");
                self.check(command, &call, "restricted");
                count += 1;
            }
        }
        assert!(self.server.running());
        count
    }

    fn calls(&self, command: &Command) -> BTreeSet<Words> {
        let name = words(&command.name);
        let mut forms = sequence_forms(&command.arguments);
        // Some commands do not document their arguments.
        forms.extend(command.arguments.is_empty().then(|| words("0 0 0 0")));
        if command.name == "debug" {
            forms.extend(self.debug_subcommands().iter().map(|name| words(&format!("{name} 0 0 0 0"))));
        }
        let mut calls = BTreeSet::new();
        for form in forms {
            let mut keys = self.keys.iter().cycle();
            let fill = |word: String| if word == KEY { keys.next().unwrap().to_string() } else { word };
            let call: Words = name.iter().cloned().chain(form.into_iter().map(fill)).collect();
            calls.extend((name.len()..=call.len()).map(|len| call[..len].to_vec()));
        }
        // Any other SHUTDOWN rightly ends the node.
        calls.retain(|call| call[0] != "shutdown" || call.iter().any(|word| word == "ABORT"));
        calls
    }

    fn debug_subcommands(&self) -> Words {
        let lines = self.server.conn().ok("DEBUG HELP").items();
        let names = lines[1..].iter().map(|line| words(&line.text()).swap_remove(0));
        names.filter(|name| !name.is_empty() && !DEBUG_CRASHES.contains(&name.as_str())).collect()
    }

    fn check(&self, command: &Command, call: &Words, user: &str) {
        let after = |head: &str| [words(head), call.clone()].concat();
        for context in self.contexts {
            let requests = match context {
                Context::Alone => vec![call.clone()],
                Context::Pipeline => vec![words("EXISTS a"), call.clone(), words("EXISTS b")],
                Context::Block => vec![words("MULTI"), call.clone(), words("EXEC")],
                Context::Script => vec![after("EVAL return(redis.pcall(unpack(ARGV))) 0")],
                Context::DryRun => vec![after("COMMAND GETKEYSANDFLAGS"), after(&format!("ACL DRYRUN {user}"))],
            };
            let mut conn = self.connect(user, &command.group);
            conn.send_raw(&requests.iter().flat_map(|request| encode(request)).collect::<Vec<_>>()).unwrap();
            let what = format!("{call:?} ({context:?}, user {user})");
            if call.len() < command.arity.unsigned_abs() as usize {
                // An earlier CLIENT PAUSE may still hold the client, which would get no reply once it has half-closed.
                let read = |_| conn.read_raw().unwrap_or_else(|error| panic!("{what}: {error}")).1;
                let replies: Vec<u8> = requests.iter().flat_map(read).collect();
                let replies = String::from_utf8_lossy(&replies);
                assert!(replies.to_lowercase().contains("wrong number of arg"), "{what}: {replies}");
            } else {
                conn.finish_writing();
                let replies = conn.read_to_end().unwrap_or_else(|error| panic!("{what}: {error}"));
                assert!(!replies.is_empty() || !self.server.log().contains("BUG REPORT"), "{what} ends the node");
            }
        }
    }

    /// Logs in, and creates the keys anew. This fails if an earlier call has left the node unable to serve.
    fn connect(&self, user: &str, group: &str) -> Conn {
        let mut lines = vec![format!("AUTH {user} any")];
        if let Some(creation) = creation(group) {
            lines.extend(self.keys.iter().flat_map(|key| [format!("DEL {key}"), creation.replace(KEY, key)]));
        }
        let mut conn = Conn::open_unix(&self.server.unix_socket()).expect("the node is running");
        conn.send_raw(&lines.iter().flat_map(|line| encode(&words(line))).collect::<Vec<_>>()).unwrap();
        for line in lines {
            let reply = conn.read().expect("the node is running");
            assert!(!reply.is_error(), "{line}: {reply:?}");
        }
        conn
    }
}

#[test]
fn on_one_shard() {
    assert!(Trial::start("--shards 1").run("") > 2000);
}

#[test]
fn on_four_shards() {
    assert!(Trial::start("--shards 4").run("") > 2000);
}

#[test]
fn in_a_cluster_on_one_shard() {
    assert!(Trial::start_in_cluster(1).run("") > 2000);
}

#[test]
fn in_a_cluster_on_four_shards() {
    assert!(Trial::start_in_cluster(4).run("") > 2000);
}

#[test]
fn on_a_member_of_a_group() {
    let [own, second, third, sentinel] = [(); 4].map(|()| free_port());
    let options =
        format!("--group g 127.0.0.1:{own} 127.0.0.1:{second} 127.0.0.1:{third} --group-sentinel-port {sentinel}");
    assert!(Trial::of(Launch::basalt().port(own), &options).run("group") > 10);
}

#[test]
fn on_a_sentinel() {
    let text = format!("{RESTRICTED_USER}\nsentinel monitor 1 127.0.0.1 {} 2\n", free_port());
    let trial = Trial::of(Launch::basalt().config("sentinel.conf", &text), "--sentinel");
    assert!(Trial { contexts: &[Context::Alone, Context::DryRun], ..trial }.run("") > 100);
}
