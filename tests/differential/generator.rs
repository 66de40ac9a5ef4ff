//! Generates command arguments: keys from a small pool, so that commands interact, and edge-case values.

use crate::common::Rng;
use crate::common::conn::Reply;
use std::collections::VecDeque;

pub(crate) type Args = Vec<Vec<u8>>;

/// Number of keys of each kind. It is small, so that commands hit existing values of every type.
const KEYS: usize = 14;
/// On average, one in this many keys has the common hash tag.
const TAGGED_ONE_IN: usize = 3;

pub(crate) struct Gen {
    pub rng: Rng,
    /// The queued remaining steps of a sequence.
    pub next: VecDeque<Step>,
    /// A key that about half of the commands use.
    pub focus: Option<Vec<u8>>,
    /// DUMP payloads of values of many kinds, made by the redis-server of this run.
    pub payloads: Vec<Vec<u8>>,
    /// Unix time in milliseconds when the run began.
    pub now_ms: i64,
}

impl Gen {
    pub(crate) fn new(rng: Rng, payloads: Vec<Vec<u8>>, now_ms: i64) -> Gen {
        Gen { rng, next: VecDeque::new(), focus: None, payloads, now_ms }
    }

    pub(crate) fn key(&mut self) -> Vec<u8> {
        if let Some(key) = &self.focus
            && self.rng.chance(2)
        {
            return key.clone();
        }
        if self.rng.chance(TAGGED_ONE_IN) { self.tagged_key() } else { self.free_key() }
    }

    fn tagged_key(&mut self) -> Vec<u8> {
        format!("{{t}}:{}", self.rng.below(KEYS)).into_bytes()
    }

    fn free_key(&mut self) -> Vec<u8> {
        match self.rng.below(30) {
            0 => Vec::new(),
            1 => b"bin\0\r\nkey".to_vec(),
            2 => b"{}empty tag".to_vec(),
            3 => vec![b'L'; 300],
            _ => format!("key:{}", self.rng.below(KEYS)).into_bytes(),
        }
    }

    /// Returns keys for one command. They may or may not share a hash tag or a shard.
    pub(crate) fn keys(&mut self, count: usize) -> Args {
        (0..count).map(|_| self.key()).collect()
    }

    pub(crate) fn count(&mut self, most: usize) -> usize {
        1 + self.rng.below(most)
    }

    pub(crate) fn value(&mut self) -> Vec<u8> {
        match self.rng.below(16) {
            0 => Vec::new(),
            1 | 2 => self.int(),
            3 => self.float(),
            4 => {
                let len = self.rng.below(40);
                self.rng.bytes(len)
            }
            5 => {
                let len = self.rng.pick(&[43usize, 44, 45, 63, 64, 65, 127, 128, 255, 256]);
                vec![b'e'; len]
            }
            6 => {
                let len = 1000 + self.rng.below(3000);
                self.rng.bytes(len)
            }
            7 => {
                let len = self.rng.pick(&[16383usize, 16384, 16385, 20000]);
                vec![b'r'; len]
            }
            8 => b"\r\n$-1\r\n".to_vec(),
            9 => self.word().as_bytes().to_vec(),
            10 | 11 => self.rng.between(-20, 20).to_string().into_bytes(),
            _ => format!("value {}", self.rng.below(1000)).into_bytes(),
        }
    }

    /// A short value, for commands whose cost grows with length.
    pub(crate) fn short_value(&mut self) -> Vec<u8> {
        let mut value = self.value();
        value.truncate(64);
        value
    }

    pub(crate) fn word(&mut self) -> &'static str {
        self.rng.pick(&[
            "foobar",
            "abc",
            "ohmytext",
            "mynewtext",
            "NaN",
            "inf",
            "-inf",
            "nil",
            "0x10",
            "1e3",
            " 1",
            "1 ",
            "+5",
        ])
    }

    /// Returns a decimal integer, often at a limit, and sometimes in a form that Redis rejects.
    pub(crate) fn int(&mut self) -> Vec<u8> {
        const EDGES: [&str; 26] = [
            "0",
            "1",
            "-1",
            "9223372036854775807",
            "-9223372036854775808",
            "9223372036854775806",
            "-9223372036854775807",
            "9223372036854775808",
            "-9223372036854775809",
            "18446744073709551615",
            "2147483647",
            "-2147483648",
            "4294967296",
            "9999",
            "10000",
            "12345678901234567890",
            "007",
            "-0",
            "+1",
            "1.0",
            "",
            " 1",
            "1 ",
            "abc",
            "0x1",
            "100",
        ];
        match self.rng.below(3) {
            0 => self.rng.pick(&EDGES).as_bytes().to_vec(),
            1 => (self.rng.next() as i64 >> self.rng.below(64)).to_string().into_bytes(),
            _ => self.rng.between(-50, 50).to_string().into_bytes(),
        }
    }

    pub(crate) fn small_int(&mut self) -> Vec<u8> {
        self.rng.between(-10, 30).to_string().into_bytes()
    }

    pub(crate) fn float(&mut self) -> Vec<u8> {
        const EDGES: [&str; 24] = [
            "0",
            "-0",
            "0.1",
            "-0.1",
            "3.0",
            "1e10",
            "1E-5",
            "5.0e3",
            "1e300",
            "-1e308",
            "inf",
            "-inf",
            "nan",
            "1e4931",
            "1.5e",
            ".5",
            "5.",
            "0.0000000000000000001",
            "3.14159265358979",
            "123456789.123456789",
            "",
            " 1.5",
            "1.5 ",
            "0x1p3",
        ];
        match self.rng.below(3) {
            0 => self.rng.pick(&EDGES).as_bytes().to_vec(),
            1 => format!("{}.{}", self.rng.between(-1000, 1000), self.rng.below(100_000)).into_bytes(),
            _ => format!("{}", self.rng.between(-8000, 8000) as f64 / 16.0).into_bytes(),
        }
    }

    /// Returns a TTL, in the given unit, that has either already passed or outlasts the run.
    pub(crate) fn ttl(&mut self, unit_ms: i64) -> Vec<u8> {
        match self.rng.below(12) {
            0 => self.int_for_time(),
            1 => self.rng.between(-5, 0).to_string().into_bytes(),
            2 => (i64::MAX / unit_ms).to_string().into_bytes(),
            _ => (self.rng.between(100_000, 9_000_000) * 1000 / unit_ms).to_string().into_bytes(),
        }
    }

    /// Returns a timestamp, in the given unit, that is long past or far ahead.
    pub(crate) fn time(&mut self, unit_ms: i64) -> Vec<u8> {
        match self.rng.below(10) {
            0 => self.int_for_time(),
            1 => self.rng.between(1, 1_000_000).to_string().into_bytes(),
            _ => ((self.now_ms + self.rng.between(100_000, 9_000_000) * 1000) / unit_ms).to_string().into_bytes(),
        }
    }

    /// Returns an unusual time value. It is never near the present, where the outcome would depend on the clock.
    fn int_for_time(&mut self) -> Vec<u8> {
        const ODD: [&str; 11] = [
            "abc",
            "",
            "1.5",
            "-9223372036854775808",
            "9223372036854775807",
            "9223372036854775808",
            "9223372036854775",
            "9223372036854776",
            "-1",
            "0",
            " 100000",
        ];
        self.rng.pick(&ODD).as_bytes().to_vec()
    }

    /// Returns the word unchanged or, at random, in lower case.
    pub(crate) fn spelled(&mut self, word: &str) -> Vec<u8> {
        let lower = self.rng.chance(3);
        if lower { word.to_ascii_lowercase().into_bytes() } else { word.as_bytes().to_vec() }
    }

    pub(crate) fn pattern(&mut self) -> Vec<u8> {
        const PATTERNS: [&str; 14] = [
            "*",
            "key:*",
            "key:?",
            "{t}:*",
            "key:[1-4]",
            "key:[^1-4]",
            "k*:1?",
            "nothing",
            "\\{t\\}:*",
            "*[",
            "?*?",
            "",
            "key:1\\",
            "**1",
        ];
        self.rng.pick(&PATTERNS).as_bytes().to_vec()
    }

    /// Occasionally mutates a well-formed command by adding, removing or replacing an argument.
    pub(crate) fn maybe_mutate(&mut self, args: &mut Args) {
        // These are never mutated. A shortened COMMAND lists all of a server's commands. A HELLO that fails on its last
        // argument has already named the connection in Redis 7.0. SPOP without a count takes a random member. A scan
        // without its options stops at an arbitrary point.
        const WHOLE: [&[u8]; 6] = [b"COMMAND", b"HELLO", b"SPOP", b"SSCAN", b"HSCAN", b"ZSCAN"];
        if !self.rng.chance(25) || WHOLE.contains(&args[0].as_slice()) {
            return;
        }
        match self.rng.below(3) {
            0 if args.len() > 1 => {
                args.pop();
            }
            1 => args.push(b"EXTRA".to_vec()),
            _ => args[0].make_ascii_lowercase(),
        }
    }
}

/// Splits a command line into arguments.
pub(crate) fn words(line: &str) -> Args {
    line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
}

pub(crate) fn with(mut args: Args, more: impl IntoIterator<Item = Vec<u8>>) -> Args {
    args.extend(more);
    args
}

/// How the two servers' replies to a command are compared.
#[derive(Clone, Copy)]
pub(crate) enum Compare {
    /// Byte for byte.
    Exact,
    /// Integers that depend on the clock may differ by this much; anything else is exact.
    Within(i64),
    /// An array in any order.
    AnyOrder,
    /// The same reply type, and for arrays the same length. Contents are ignored.
    Shape,
    /// The same top-level reply type.
    Kind,
    /// Exact, after normalising both replies with this function.
    Normalised(fn(Reply) -> Reply),
}

/// An intended difference, recognised by its command and both replies.
pub(crate) struct KnownDifference {
    pub reason: &'static str,
    pub matches: fn(args: &[Vec<u8>], redis: &Reply, basalt: &Reply) -> bool,
}

pub(crate) enum Step {
    /// One command, one reply.
    Command(Args, Compare),
    /// A full SCAN iteration with these options. The sets of keys must be equal.
    Scan(Args),
    /// One command on the second connection, sent after all replies on the main connection have arrived.
    Aside(Args, Compare),
    /// One command and everything received before the reply to a following PING. Pub/Sub commands can have several
    /// replies.
    Talk(Args),
    /// A PUBLISH on the second connection. Its reply gives the number of messages to read on the main one, in any
    /// order.
    Publish(Args),
    /// Raw bytes on a new connection. Everything received until the server closes it is compared.
    Raw(Vec<u8>),
}

pub(crate) struct Rule {
    pub weight: usize,
    pub make: fn(&mut Gen) -> Args,
    pub compare: Compare,
}

pub(crate) const fn rule(weight: usize, make: fn(&mut Gen) -> Args) -> Rule {
    Rule { weight, make, compare: Compare::Exact }
}

pub(crate) const fn rule_with(weight: usize, compare: Compare, make: fn(&mut Gen) -> Args) -> Rule {
    Rule { weight, make, compare }
}

/// A generator of special steps, used for one in `n` steps: `(n, generator)`.
type Special = (usize, fn(&mut Gen) -> Step);

pub(crate) struct Family {
    pub name: &'static str,
    pub rules: &'static [Rule],
    /// Steps that are more than a single command.
    pub special: Option<Special>,
    pub known: &'static [KnownDifference],
    /// Whether the final state can be compared. False for families such as `connection`, which switches databases and
    /// protocols.
    pub check_dumps: bool,
}

impl Family {
    pub(crate) fn step(&self, make: &mut Gen) -> Step {
        if let Some(step) = make.next.pop_front() {
            return step;
        }
        if let Some((one_in, special)) = self.special
            && make.rng.chance(one_in)
        {
            return special(make);
        }
        let (args, compare) = self.command(make);
        Step::Command(args, compare)
    }

    /// Generates a command from a randomly chosen rule.
    pub(crate) fn command(&self, make: &mut Gen) -> (Args, Compare) {
        let total: usize = self.rules.iter().map(|r| r.weight).sum();
        let mut at = make.rng.below(total);
        let rule = self.rules.iter().find(|rule| {
            let here = at < rule.weight;
            at = at.wrapping_sub(rule.weight);
            here
        });
        let rule = rule.expect("a number below the sum of all weights falls on a rule");
        let mut args = (rule.make)(make);
        make.maybe_mutate(&mut args);
        (args, rule.compare)
    }
}
