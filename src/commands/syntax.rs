//! Builds the argument trees of COMMAND DOCS from the syntax lines of the command table.
//!
//! A line uses the notation of the Redis command pages:
//!
//! - `WORD` in capitals is a token (a literal keyword), and `word` is a value. A token forms one argument with the
//!   values or the choice that follow it.
//! - `[...]` is optional, `<...>` groups, and `|` separates alternatives within either.
//! - `...` repeats everything before it within its brackets. `key [key ...]` and `key value [key value ...]` repeat the
//!   part before the bracket. `[GET x [GET x ...]]` also repeats the token.
//!
//! Lookup tables supply the rest: a value's type comes from its name, and a group's name from its content.

use std::borrow::Cow;

use super::Command;

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Key,
    String,
    Integer,
    Double,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl Kind {
    /// Returns the name that COMMAND DOCS prints.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Key => "key",
            Kind::String => "string",
            Kind::Integer => "integer",
            Kind::Double => "double",
            Kind::Pattern => "pattern",
            Kind::UnixTime => "unix-time",
            Kind::PureToken => "pure-token",
            Kind::OneOf => "oneof",
            Kind::Block => "block",
        }
    }

    /// Returns whether an argument of this type contains other arguments.
    pub(crate) fn is_group(self) -> bool {
        matches!(self, Kind::OneOf | Kind::Block)
    }
}

/// Whether an argument may be repeated, and whether its leading keyword (token) is repeated with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Once,
    Values,
    TokenAndValues,
}

/// One argument, including its nested arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    pub name: Cow<'static, str>,
    /// The text that a client hint shows for a single value.
    pub display: Cow<'static, str>,
    pub kind: Kind,
    pub token: Option<&'static str>,
    /// For a key, the index of the key specification that finds it.
    pub key_spec: Option<usize>,
    pub optional: bool,
    pub repeat: Repeat,
    pub arguments: Vec<Argument>,
}

/// Returns the arguments of a command. Panics if its syntax line is malformed, which a test rules out.
pub(crate) fn arguments(command: &Command) -> Vec<Argument> {
    match Parser::new(command.syntax).line() {
        Ok(line) => Builder { command, keys: 0 }.sequence(&line),
        Err(error) => panic!("syntax of {}: {error}", command.name),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Node {
    Word(&'static str),
    Optional(Vec<Vec<Node>>),
    Choice(Vec<Vec<Node>>),
    /// `...`
    More,
}

#[derive(Debug, PartialEq, Eq)]
enum SyntaxError {
    UnexpectedEnd,
    Unexpected(char),
    Empty,
}

impl std::fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SyntaxError::UnexpectedEnd => f.write_str("a bracket is not closed"),
            SyntaxError::Unexpected(c) => write!(f, "unexpected '{c}'"),
            SyntaxError::Empty => f.write_str("an alternative is empty"),
        }
    }
}

struct Parser {
    rest: &'static str,
}

impl Parser {
    fn new(line: &'static str) -> Parser {
        Parser { rest: line }
    }

    fn line(&mut self) -> Result<Vec<Node>, SyntaxError> {
        let nodes = self.sequence()?;
        match self.peek() {
            None => Ok(nodes),
            Some(c) => Err(SyntaxError::Unexpected(c)),
        }
    }

    fn peek(&mut self) -> Option<char> {
        self.rest = self.rest.trim_start();
        self.rest.chars().next()
    }

    fn sequence(&mut self) -> Result<Vec<Node>, SyntaxError> {
        let mut nodes = Vec::new();
        loop {
            match self.peek() {
                Some('[') => nodes.push(Node::Optional(self.alternatives(']')?)),
                Some('<') => nodes.push(Node::Choice(self.alternatives('>')?)),
                None | Some(']' | '>' | '|') => return Ok(nodes),
                Some(_) => nodes.push(self.word()),
            }
        }
    }

    fn alternatives(&mut self, close: char) -> Result<Vec<Vec<Node>>, SyntaxError> {
        let mut alternatives = Vec::new();
        loop {
            self.rest = &self.rest[1..];
            let sequence = self.sequence()?;
            if sequence.is_empty() {
                return Err(SyntaxError::Empty);
            }
            alternatives.push(sequence);
            match self.peek() {
                Some('|') => {}
                Some(c) if c == close => break,
                Some(c) => return Err(SyntaxError::Unexpected(c)),
                None => return Err(SyntaxError::UnexpectedEnd),
            }
        }
        self.rest = &self.rest[1..];
        Ok(alternatives)
    }

    fn word(&mut self) -> Node {
        let end = self.rest.find(|c: char| c.is_whitespace() || "[]<>|".contains(c)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        if word == "..." { Node::More } else { Node::Word(word) }
    }
}

fn is_token(word: &str) -> bool {
    symbol_name(word).is_some()
        || word.starts_with(|c: char| c.is_ascii_uppercase()) && !word.contains(|c: char| c.is_ascii_lowercase())
}

/// Returns the COMMAND DOCS argument name for a literal symbol such as `*`.
fn symbol_name(word: &str) -> Option<&'static str> {
    match word {
        "*" => Some("auto-id"),
        "$" => Some("new-id"),
        "\"\"" => Some("empty-string"),
        "=" => Some("equal"),
        "~" => Some("approximately"),
        _ => None,
    }
}

struct Builder<'a> {
    command: &'a Command,
    /// Number of keys seen so far.
    keys: usize,
}

impl Builder<'_> {
    fn sequence(&mut self, nodes: &[Node]) -> Vec<Argument> {
        let mut arguments = Vec::new();
        // The start index in `nodes` of each argument, to find the arguments that a repetition covers.
        let mut begins = Vec::new();
        let mut i = 0;
        while i < nodes.len() {
            if let Some(repeated) = repetition(nodes, i) {
                let from = begins.iter().rposition(|begin| *begin <= i - repeated).unwrap_or(0);
                // If the repeated part starts with a keyword (token), as in `GET pattern [GET pattern ...]`, the
                // keyword repeats with its values.
                let with_token = matches!(nodes[i - repeated], Node::Word(word) if is_token(word));
                let repeat = if with_token { Repeat::TokenAndValues } else { Repeat::Values };
                self.repeat(&mut arguments, from, repeat);
                begins.truncate(from + 1);
                i += 1;
                continue;
            }
            begins.push(i);
            let (argument, used) = self.argument(&nodes[i..]);
            arguments.push(argument);
            i += used;
        }
        arguments
    }

    /// Merges the arguments from index `from` on into one repeating argument.
    fn repeat(&mut self, arguments: &mut Vec<Argument>, from: usize, repeat: Repeat) {
        let mut repeated = single_or_block(arguments.split_off(from));
        repeated.repeat = repeat;
        arguments.push(repeated);
    }

    /// Returns the argument at the start of `nodes`, and the number of nodes it consumes.
    fn argument(&mut self, nodes: &[Node]) -> (Argument, usize) {
        match &nodes[0] {
            Node::Word(word) if is_token(word) => self.token_argument(word, &nodes[1..]),
            Node::Word(word) => (self.value(word), 1),
            Node::Choice(alternatives) => (self.choice(alternatives), 1),
            Node::Optional(alternatives) => {
                let mut argument = self.choice(alternatives);
                argument.optional = true;
                (argument, 1)
            }
            Node::More => unreachable!("the caller takes repetitions"),
        }
    }

    fn choice(&mut self, alternatives: &[Vec<Node>]) -> Argument {
        let mut arguments = Vec::new();
        for alternative in alternatives {
            let sequence = self.sequence(alternative);
            arguments.push(single_or_block(sequence));
        }
        match arguments.len() {
            1 => arguments.remove(0),
            _ => group(Kind::OneOf, choice_name(&arguments), arguments),
        }
    }

    /// Builds the argument for a keyword (token) and the values or alternatives that follow it in the syntax line.
    fn token_argument(&mut self, token: &'static str, nodes: &[Node]) -> (Argument, usize) {
        let mut values = Vec::new();
        for node in nodes {
            match node {
                Node::Word(word) if !is_token(word) => values.push(self.value(word)),
                Node::Word(_) | Node::Optional(_) | Node::Choice(_) | Node::More => break,
            }
        }
        let used = values.len();
        let (mut argument, used) = match (values.len(), nodes.first()) {
            (0, Some(Node::Choice(alternatives))) => {
                let mut argument = self.choice(alternatives);
                if argument.kind == Kind::Block {
                    argument.name = block_name(Some(token), &argument.arguments);
                }
                (argument, 1)
            }
            (0, _) => {
                let name = symbol_name(token).map_or_else(|| token.to_ascii_lowercase().into(), Cow::Borrowed);
                (leaf(name.clone(), name, Kind::PureToken), 0)
            }
            (1, _) => (values.remove(0), used),
            (_, _) => (group(Kind::Block, block_name(Some(token), &values), values), used),
        };
        argument.token = Some(token);
        // A repetition of only the values, as in `ID client-id [client-id ...]`, belongs to the token's argument.
        let repeats = matches!(nodes.get(used), Some(Node::Optional(_))) && repetition(nodes, used) == Some(used);
        if repeats {
            argument.repeat = Repeat::Values;
            return (with_name_from_token(argument, token), used + 2);
        }
        (with_name_from_token(argument, token), used + 1)
    }

    fn value(&mut self, word: &'static str) -> Argument {
        let name = if word == "ip:port" { "old-format" } else { word };
        let mut argument = leaf(name.into(), word.into(), self.kind(word));
        if argument.kind == Kind::Key {
            // Key arguments appear in the order of the command's key specifications. The last specification covers all
            // remaining keys.
            argument.key_spec = Some(self.keys.min(self.command.keys.len() - 1));
            self.keys += 1;
        }
        argument
    }

    fn kind(&self, word: &str) -> Kind {
        let special = (self.command.name, word);
        if let Some((_, kind)) = ARGUMENT_TYPE_OVERRIDES.iter().find(|(known, _)| *known == special) {
            return *kind;
        }
        match word {
            "key" | "key1" | "key2" | "source" | "destination" | "destkey" | "newkey"
                if !self.command.keys.is_empty() =>
            {
                Kind::Key
            }
            "unix-time-seconds" | "unix-time-milliseconds" => Kind::UnixTime,
            "pattern" => Kind::Pattern,
            _ if INTEGER_ARGUMENT_NAMES.contains(&word) => Kind::Integer,
            _ if DOUBLE_ARGUMENT_NAMES.contains(&word) => Kind::Double,
            _ => Kind::String,
        }
    }
}

/// If `nodes[at]` is a repetition, returns how many preceding nodes it repeats. `...` repeats all; `[x y ...]` repeats
/// a preceding `x y`.
fn repetition(nodes: &[Node], at: usize) -> Option<usize> {
    match &nodes[at] {
        Node::More => Some(at),
        Node::Optional(alternatives) => match alternatives.as_slice() {
            [sequence] => {
                let (last, repeated) = sequence.split_last()?;
                (*last == Node::More && !repeated.is_empty() && nodes[..at].ends_with(repeated))
                    .then_some(repeated.len())
            }
            _ => None,
        },
        Node::Word(_) | Node::Choice(_) => None,
    }
}

fn leaf(name: Cow<'static, str>, display: Cow<'static, str>, kind: Kind) -> Argument {
    Argument {
        name,
        display,
        kind,
        token: None,
        key_spec: None,
        optional: false,
        repeat: Repeat::Once,
        arguments: Vec::new(),
    }
}

/// Converts a sequence of arguments to one argument: its only element, or else a `block`, which is COMMAND DOCS's type
/// for a sequence.
fn single_or_block(mut arguments: Vec<Argument>) -> Argument {
    match arguments.len() {
        1 => arguments.remove(0),
        _ => group(Kind::Block, block_name(None, &arguments), arguments),
    }
}

fn group(kind: Kind, name: Cow<'static, str>, arguments: Vec<Argument>) -> Argument {
    Argument { arguments, ..leaf(name, "".into(), kind) }
}

/// Names an argument after its keyword (token) instead of its value in two cases. The first is a value such as
/// `ip:port`, whose colon may not appear in a name. The second is a `NOT-` filter, whose name must differ from the name
/// of the plain filter.
fn with_name_from_token(mut argument: Argument, token: &'static str) -> Argument {
    if argument.display.contains(':') || token.starts_with("NOT-") {
        argument.name = token.to_ascii_lowercase().into();
    }
    argument
}

/// Returns the first keyword of an argument or, if it has none, its first value name.
fn first_word(argument: &Argument) -> &str {
    argument.token.or(argument.arguments.first().map(first_word)).unwrap_or(&argument.name)
}

fn choice_name(alternatives: &[Argument]) -> Cow<'static, str> {
    let leads = alternatives.iter().map(first_word).collect::<Vec<_>>().join("|");
    match CHOICE_NAMES.iter().find(|(begin, _)| leads.starts_with(begin)) {
        Some((_, name)) => (*name).into(),
        None => leads.to_ascii_lowercase().replace('|', "-").into(),
    }
}

fn block_name(token: Option<&str>, arguments: &[Argument]) -> Cow<'static, str> {
    let begin = token.or(arguments.first().map(first_word)).unwrap_or_default();
    match BLOCK_NAMES.iter().find(|(known, _)| *known == begin) {
        Some((_, name)) => (*name).into(),
        None => arguments.iter().map(|argument| &*argument.name).collect::<Vec<_>>().join("-").into(),
    }
}

/// The names of the arguments that are integers, unless [`ARGUMENT_TYPE_OVERRIDES`] says otherwise.
const INTEGER_ARGUMENT_NAMES: &[&str] = &[
    "bit",
    "client-id",
    "count",
    "cursor",
    "db",
    "decrement",
    "destination-db",
    "end",
    "entries-added",
    "entriesread",
    "exactly",
    "frequency",
    "idle",
    "increment",
    "index",
    "integer",
    "k",
    "limit",
    "maxage",
    "maxcount",
    "maxsize",
    "milliseconds",
    "min-match-len",
    "ms",
    "numids",
    "numkeys",
    "num-vertices",
    "nummembers",
    "offset",
    "protover",
    "ratio",
    "seconds",
    "slot",
    "start",
    "timeout",
    "ttl",
    "version",
];

/// The names of the arguments that are floating point numbers, unless [`ARGUMENT_TYPE_OVERRIDES`] says otherwise.
const DOUBLE_ARGUMENT_NAMES: &[&str] = &["float", "height", "latitude", "longitude", "radius", "score", "width"];

/// Exceptions to deriving an argument's type from its name. Each entry is `((command, argument name), type)`.
const ARGUMENT_TYPE_OVERRIDES: &[((&str, &str), Kind)] = &[
    (("bf.insert", "capacity"), Kind::Integer),
    (("bf.insert", "error"), Kind::Double),
    (("bf.insert", "expansion"), Kind::Integer),
    (("bf.loadchunk", "iterator"), Kind::Integer),
    (("bf.reserve", "capacity"), Kind::Integer),
    (("bf.reserve", "error_rate"), Kind::Double),
    (("bf.reserve", "expansion"), Kind::Integer),
    (("bf.scandump", "iterator"), Kind::Integer),
    (("blmovem", "timeout"), Kind::Double),
    (("clusterscan", "cursor"), Kind::String),
    (("incrbyfloat", "increment"), Kind::Double),
    (("setbit", "value"), Kind::Integer),
    (("bitfield", "value"), Kind::Integer),
    (("bzmpop", "timeout"), Kind::Double),
    (("bzpopmax", "timeout"), Kind::Double),
    (("bzpopmin", "timeout"), Kind::Double),
    (("xautoclaim", "start"), Kind::String),
    (("xcfgset", "idmp-duration"), Kind::Integer),
    (("xcfgset", "idmp-maxsize"), Kind::Integer),
    (("xpending", "end"), Kind::String),
    (("xpending", "min-idle-time"), Kind::Integer),
    (("xpending", "start"), Kind::String),
    (("xrange", "end"), Kind::String),
    (("xrange", "start"), Kind::String),
    (("xreadgroup", "min-idle-time"), Kind::Integer),
    (("xrevrange", "end"), Kind::String),
    (("xrevrange", "start"), Kind::String),
    (("zincrby", "increment"), Kind::Double),
];

/// The COMMAND DOCS names of `oneof` arguments, keyed by the first words of their alternatives.
const CHOICE_NAMES: &[(&str, &str)] = &[
    ("AUTH|AUTH2", "authentication"),
    ("key|\"\"", "key-selector"),
    ("NX|", "condition"),
    ("IFEQ|", "condition"),
    ("MNX|", "condition"),
    ("SCHEDULE|", "operation"),
    ("KEEPREF|", "condition"),
    ("IDMPAUTO|", "idmp"),
    ("SILENT|", "mode"),
    ("BYFLOAT|", "increment"),
    ("COUNT|EXACTLY", "selector"),
    ("OBO|", "ordering"),
    ("GT|", "comparison"),
    ("BYSCORE|", "sortby"),
    ("MIN|MAX", "where"),
    ("SUM|MIN", "aggregate"),
    ("FROMMEMBER|", "from"),
    ("BYRADIUS|", "by"),
    ("ASC|", "order"),
    ("M|KM", "unit"),
    ("STORE|", "store"),
    ("EX|", "expiration"),
    ("BYTE|", "unit"),
    ("AND|", "operation"),
    ("GET|OVERFLOW", "operation"),
    ("SET|INCRBY", "write-operation"),
    ("WRAP|", "overflow-block"),
    ("BF16|", "fpha-type"),
    ("STRING|", "format"),
    ("STRINGS|", "format"),
    ("ASYNC|", "flush-type"),
    ("NOSAVE|", "save-selector"),
    ("MODULE|", "filterby"),
    ("ON|OFF|SKIP", "action"),
    ("ON|OFF", "enabled"),
    ("YES|NO", "skipme"),
    ("NORMAL|", "client-type"),
    ("TIMEOUT|", "unblock-type"),
    ("SLOW|", "type"),
    ("CAPACITY|", "single-value"),
    ("WRITE|ALL", "mode"),
    ("LIB-NAME|", "attr"),
    ("ID|TYPE", "new-format"),
    ("old-format|", "filter"),
    ("MAXLEN|", "strategy"),
    ("=|", "operator"),
    ("*|", "id-selector"),
    ("id|$", "id-selector"),
];

/// The COMMAND DOCS names of `block` arguments (sequences), keyed by their keyword or first value name.
const BLOCK_NAMES: &[(&str, &str)] = &[
    ("key", "data"),
    ("parameter", "data"),
    ("score", "data"),
    ("longitude", "data"),
    ("LIMIT", "limit"),
    ("COUNT", "count-block"),
    ("FROMLONLAT", "fromlonlat"),
    ("BYRADIUS", "circle"),
    ("BYBOX", "box"),
    ("BYPOLYGON", "polygon"),
    ("start", "range"),
    ("end", "end-unit-block"),
    ("GET", "get-block"),
    ("SET", "set-block"),
    ("INCRBY", "incrby-block"),
    ("OVERFLOW", "write"),
    ("AUTH", "auth"),
    ("protover", "arguments"),
    ("field", "data"),
    ("GROUP", "group-block"),
    ("IDS", "ids"),
    ("IDMP", "idmp"),
    ("IDLE", "filters"),
    ("MAXLEN", "trim"),
    ("MEMBERS", "members"),
    ("STREAMS", "streams"),
    ("METRICS", "metrics"),
    ("SLOTS", "slots"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Group, Handler, KeyAccess, KeySpec, Server, table};

    /// Formats an argument on one line as `name:type`. `=TOKEN` shows its token and `#n` its key specification. `?`
    /// marks an optional argument, and `*` or `**` a repeated one.
    fn show(argument: &Argument) -> String {
        let mut text = format!("{}:{}", argument.name, argument.kind.name());
        if let Some(token) = argument.token.filter(|_| argument.kind != Kind::PureToken) {
            text += &format!("={token}");
        }
        if let Some(spec) = argument.key_spec {
            text += &format!("#{spec}");
        }
        if argument.kind.is_group() {
            text += &format!("({})", show_all(&argument.arguments));
        }
        if argument.optional {
            text += "?";
        }
        text + match argument.repeat {
            Repeat::Once => "",
            Repeat::Values => "*",
            Repeat::TokenAndValues => "**",
        }
    }

    fn show_all(arguments: &[Argument]) -> String {
        arguments.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    fn of(name: &str, sub: &str) -> String {
        let command = table::COMMANDS.iter().find(|command| command.name == name).expect(name);
        let sub = command.subcommands.iter().find(|command| command.name == sub);
        show_all(&arguments(sub.unwrap_or(command)))
    }

    fn line(syntax: &'static str) -> String {
        let command = Command::new("test", -2, Group::Generic, Handler::Server(Server::Ping))
            .syntax(syntax)
            .keys(const { &[KeySpec::one(1, KeyAccess::RO)] });
        show_all(&arguments(&command))
    }

    #[test]
    fn every_syntax_line_in_the_table_parses() {
        for command in table::COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands)) {
            let parsed = arguments(command);
            assert_eq!(parsed.is_empty(), command.syntax.is_empty(), "{}", command.name);
            check(command, &parsed);
        }
    }

    fn check(command: &Command, arguments: &[Argument]) {
        for argument in arguments {
            assert!(!argument.name.is_empty() && !argument.name.contains(' '), "{}: {}", command.name, argument.name);
            assert_eq!(argument.kind.is_group(), !argument.arguments.is_empty(), "{}: {}", command.name, argument.name);
            if let Some(spec) = argument.key_spec {
                assert!(spec < command.keys.len(), "{}", command.name);
            }
            check(command, &argument.arguments);
        }
    }

    #[test]
    fn values_tokens_and_alternatives() {
        assert_eq!(
            of("set", ""),
            "key:key#0 value:string condition:oneof(nx:pure-token xx:pure-token ifeq-value:string=IFEQ \
             ifne-value:string=IFNE ifdeq-digest:string=IFDEQ ifdne-digest:string=IFDNE)? get:pure-token? \
             expiration:oneof(seconds:integer=EX milliseconds:integer=PX unix-time-seconds:unix-time=EXAT \
             unix-time-milliseconds:unix-time=PXAT keepttl:pure-token)?"
        );
        assert_eq!(of("auth", ""), "username:string? password:string");
        assert_eq!(of("incrbyfloat", ""), "key:key#0 increment:double");
        assert_eq!(of("cluster", "keyslot"), "key:string");
        assert_eq!(of("copy", ""), "source:key#0 destination:key#1 destination-db:integer=DB? replace:pure-token?");
        assert_eq!(
            of("hello", ""),
            "arguments:block(protover:integer auth:block=AUTH(username:string password:string)? clientname:string=SETNAME?)?"
        );
        assert_eq!(
            of("bitpos", ""),
            "key:key#0 bit:integer range:block(start:integer end-unit-block:block(end:integer \
             unit:oneof(byte:pure-token bit:pure-token)?)?)?"
        );
        assert_eq!(line("count [ANY]"), "count:integer any:pure-token?");
    }

    #[test]
    fn repetitions() {
        assert_eq!(of("mget", ""), "key:key#0*");
        assert_eq!(of("mset", ""), "data:block(key:key#0 value:string)*");
        assert_eq!(
            of("bitop", ""),
            "operation:oneof(and:pure-token or:pure-token xor:pure-token not:pure-token diff:pure-token \
             diff1:pure-token andor:pure-token one:pure-token) destkey:key#0 key:key#1*"
        );
        assert_eq!(of("info", ""), "section:string?*");
        assert_eq!(of("command", "getkeys"), "command:string arg:string?*");
        assert_eq!(of("bitfield_ro", ""), "key:key#0 get-block:block=GET(encoding:string offset:integer)?**");
        assert_eq!(
            line("[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]]"),
            "client-type:oneof=TYPE(normal:pure-token master:pure-token replica:pure-token pubsub:pure-token)? client-id:integer=ID?*"
        );
        assert_eq!(line("[key ...]"), "key:key#0?*");
        assert_eq!(line("[PREFIX prefix ...]"), "prefix:string=PREFIX?**");
        assert_eq!(line("ID id [id ...]"), "id:string=ID*");
        assert_eq!(line("a key [key ...] b"), "a:string key:key#0* b:string");
    }

    #[test]
    fn nested_groups() {
        assert_eq!(
            of("bitfield", ""),
            "key:key#0 operation:oneof(get-block:block=GET(encoding:string offset:integer) write:block(\
             overflow-block:oneof=OVERFLOW(wrap:pure-token sat:pure-token fail:pure-token)? \
             write-operation:oneof(set-block:block=SET(encoding:string offset:integer value:integer) \
             incrby-block:block=INCRBY(encoding:string offset:integer increment:integer))))?*"
        );
        assert_eq!(
            line(
                "<ip:port | <[ID client-id] | [TYPE <NORMAL | MASTER | SLAVE | REPLICA | PUBSUB>] | [USER username] | \
             [ADDR ip:port] | [LADDR ip:port] | [SKIPME <YES | NO>]> ...>"
            ),
            "filter:oneof(old-format:string new-format:oneof(client-id:integer=ID? client-type:oneof=TYPE(normal:pure-token \
             master:pure-token slave:pure-token replica:pure-token pubsub:pure-token)? username:string=USER? addr:string=ADDR? \
             laddr:string=LADDR? skipme:oneof=SKIPME(yes:pure-token no:pure-token)?)*)"
        );
    }

    #[test]
    fn symbols_are_tokens() {
        assert_eq!(
            of("xadd", ""),
            "key:key#0 nomkstream:pure-token? condition:oneof(keepref:pure-token delref:pure-token acked:pure-token)? \
             idmp:oneof(pid:string=IDMPAUTO idmp:block=IDMP(pid:string iid:string))? \
             trim:block(strategy:oneof(maxlen:pure-token minid:pure-token) \
             operator:oneof(equal:pure-token approximately:pure-token)? threshold:string count:integer=LIMIT?)? \
             id-selector:oneof(auto-id:pure-token id:string) data:block(field:string value:string)*"
        );
        assert_eq!(
            of("xreadgroup", ""),
            "group-block:block=GROUP(group:string consumer:string) count:integer=COUNT? maxcount:integer=MAXCOUNT? \
             maxsize:integer=MAXSIZE? milliseconds:integer=BLOCK? \
             min-idle-time:integer=CLAIM? noack:pure-token? streams:block=STREAMS(key:key#0* id:string*)"
        );
    }

    #[test]
    fn malformed_lines() {
        for (text, error) in [
            ("[a", SyntaxError::UnexpectedEnd),
            ("a]", SyntaxError::Unexpected(']')),
            ("[a>", SyntaxError::Unexpected('>')),
            ("a | b", SyntaxError::Unexpected('|')),
            ("[a |]", SyntaxError::Empty),
        ] {
            assert_eq!(Parser::new(text).line(), Err(error), "{text}");
        }
    }
}
