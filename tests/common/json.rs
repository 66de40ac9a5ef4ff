//! Random JSON documents and commands.
//!
//! Every document is an object with an array `a`, an object `o`, a string `s`, a number `n` and a boolean `t`, so that
//! most commands find a value of their type. Further members have names that need quoting.

use super::{Conn, Rng, bloom, seed};

pub(crate) type Command = Vec<String>;

const NAMES: [&str; 12] = ["a", "o", "n", "d e", "é", "", "a.b", "[0]", "*", "it's", "\"q\\\n", " lead"];
/// The number of [`NAMES`] that Redis can address in a path.
const PORTABLE_NAMES: usize = 10;
const SCALARS: [&str; 11] =
    ["null", "true", "false", "0", "7", "-300", "1.5", "2.0", r#""""#, r#""text""#, r#""é\"\\\n\u0001😀""#];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Size {
    /// Stored as one byte string.
    Small,
    /// The array, the object and the string each exceed 8 KB, so they are trees. The object has over 256 members.
    Medium,
    /// The array, the object and the string each exceed 64 KB, so they are saved and migrated in pieces.
    Large,
}

pub(crate) struct Generator {
    rng: Rng,
    keys: Vec<String>,
    /// Leaves out the commands and paths for which Redis is known to differ.
    is_portable: bool,
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn joined(count: usize, item: impl FnMut(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

impl Generator {
    /// Creates a generator for four keys that start with `prefix`.
    pub(crate) fn new(seed: u64, prefix: &str) -> Generator {
        Generator { rng: Rng::new(seed), keys: (0..4).map(|n| format!("{prefix}{n}")).collect(), is_portable: false }
    }

    /// Creates a generator whose commands have the same effect in Redis, except for the order of members after a
    /// deletion and the remains of a command that fails.
    pub(crate) fn portable(seed: u64, prefix: &str) -> Generator {
        Generator { is_portable: true, ..Generator::new(seed, prefix) }
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.keys.clone()
    }

    /// Stores a new document under each key, at least one of each size.
    #[track_caller]
    pub(crate) fn fill(&mut self, conn: &mut Conn) {
        for (key, size) in self.keys().iter().zip([Size::Large, Size::Medium, Size::Small, Size::Small]) {
            assert_eq!(conn.argv(&["JSON.SET", key, "$", &self.document(size)]), super::ok());
        }
    }

    /// Runs `count` JSON writes with a few Bloom filter writes between them. Some fail, by design.
    #[track_caller]
    pub(crate) fn run_writes(&mut self, conn: &mut Conn, count: usize) {
        let filter = format!("{}:filter", self.keys[0]);
        let mut accepted = 0;
        for _ in 0..count {
            accepted += usize::from(!conn.argv(&self.write()).is_error());
            if self.rng.chance(5) {
                conn.cmd(&bloom::random_write(&mut self.rng, &[&filter]));
            }
        }
        assert!(accepted >= count / 20, "only {accepted} of {count} writes were accepted");
    }

    pub(crate) fn document(&mut self, size: Size) -> String {
        let (array, object, string) = (self.array(size), self.object(size), self.string(size));
        let odd = joined(3, |n| format!("{}:{}", quoted(NAMES[3 + 3 * n + self.rng.below(3)]), self.value(2)));
        format!(r#"{{"a":{array},"o":{object},"s":{string},"n":5,"t":true,{odd}}}"#)
    }

    /// Returns a number of entries of at least 32 bytes that make up a value of this size.
    fn entries(&mut self, size: Size) -> usize {
        match size {
            Size::Small => self.rng.below(4),
            Size::Medium => 270 + self.rng.below(50),
            Size::Large => 2100 + self.rng.below(200),
        }
    }

    fn entry(&mut self, n: usize) -> String {
        if self.rng.chance(8) {
            format!(r#"{{"n":{n},"pad":"{n:016}","a":{}}}"#, self.value(1))
        } else {
            format!(r#""{n:030}""#)
        }
    }

    fn array(&mut self, size: Size) -> String {
        format!("[{}]", joined(self.entries(size), |n| self.entry(n)))
    }

    fn object(&mut self, size: Size) -> String {
        let member = |this: &mut Self, n: usize| {
            let name = if n % 10 == 9 { format!("{}{n}", NAMES[n / 10 % NAMES.len()]) } else { format!("k{n}") };
            format!("{}:{}", quoted(&name), this.entry(n))
        };
        format!("{{{}}}", joined(self.entries(size), |n| member(self, n)))
    }

    /// Returns a string in which a cut at a fixed length is likely to hit an escape or a multi-byte character.
    fn string(&mut self, size: Size) -> String {
        quoted(&"é\"\\\n\u{1}😀 a part of a string".repeat(self.entries(size)))
    }

    /// Returns a small value with up to `depth` levels of containers.
    fn value(&mut self, depth: usize) -> String {
        let count = self.rng.below(4);
        match self.rng.below(4) {
            0 if depth > 0 => format!("[{}]", joined(count, |_| self.value(depth - 1))),
            1 if depth > 0 => {
                let first = self.rng.below(NAMES.len() - count);
                format!("{{{}}}", joined(count, |n| format!("{}:{}", quoted(NAMES[first + n]), self.value(depth - 1))))
            }
            _ => self.rng.pick(&SCALARS).to_owned(),
        }
    }

    fn size(&mut self) -> Size {
        self.rng.pick(&[Size::Small, Size::Small, Size::Small, Size::Medium, Size::Medium, Size::Large])
    }

    fn key(&mut self) -> String {
        self.keys[self.rng.below(self.keys.len())].clone()
    }

    fn index(&mut self) -> String {
        self.rng.pick(&[0, 0, 1, 2, -1, -2, 100, 255, -200, 2000]).to_string()
    }

    fn name_step(&mut self) -> String {
        let names = if self.is_portable { &NAMES[..PORTABLE_NAMES] } else { &NAMES };
        format!("[{}]", quoted(self.rng.pick(names)))
    }

    /// Returns a path below the root that selects at most one value.
    fn single_path(&mut self) -> String {
        let path = match self.rng.below(3) {
            0 => format!("$.a[{}]", self.index()),
            1 => format!("$.o.k{}", self.rng.pick(&[0, 1, 2, 100, 256, 2000, 5000])),
            _ => format!("${}", self.name_step()).replace(r#"["a"]"#, ".x").replace(r#"["o"]"#, ".y"),
        };
        if self.rng.chance(4) { path + &self.name_step() } else { path }
    }

    fn any_path(&mut self) -> String {
        match self.rng.below(if self.is_portable { 10 } else { 12 }) {
            0 => format!("$.a[{}:{}:{}]", self.index(), self.index(), 1 + self.rng.below(40)),
            1 => format!("$.{}[*].{}", self.rng.pick(&["a", "o"]), self.rng.pick(&["a", "n", "pad"])),
            2 => format!("$.{}[?(@.n>{} && @.n<300)]", self.rng.pick(&["a", "o"]), self.rng.below(300)),
            3 => r#"$.o["k1","k0","k200"]"#.to_owned(),
            4 | 5 => self.single_path()[1..].to_owned(),
            6..10 => self.single_path(),
            10 => format!("$.a[{},{}]", self.index(), self.index()),
            _ => format!("$.{}..{}", self.rng.pick(&["a", "o"]), self.rng.pick(&["a", "n"])),
        }
    }

    /// Usually returns the path of the root's `member`, in either syntax.
    fn path_to(&mut self, member: &str) -> String {
        if self.rng.chance(3) { self.any_path() } else { format!("{}.{member}", self.rng.pick(&["$", "$", ""])) }
    }

    pub(crate) fn write(&mut self) -> Command {
        let (name, rest): (&str, Command) = match self.rng.below(28) {
            0 => {
                let size = self.size();
                ("SET", vec!["$".into(), self.document(size)])
            }
            1..4 => ("SET", self.new_member()),
            4..7 => ("SET", vec![self.any_path(), self.value(2)]),
            7 => ("SET", vec![self.single_path(), self.value(2), self.rng.pick(&["NX", "XX"]).into()]),
            8 | 9 => ("MSET", vec![self.single_path(), self.value(2), self.key(), "$.n".into(), self.index()]),
            10 => ("MERGE", vec!["$.o".into(), format!(r#"{{"k1":null,"k2":{},"new":1}}"#, self.value(0))]),
            11 if !self.is_portable => ("MERGE", vec![self.any_path(), self.value(2)]),
            11..15 => (self.rng.pick(&["DEL", "FORGET", "CLEAR"]), vec![self.any_path()]),
            15 => ("TOGGLE", vec![self.path_to("t")]),
            16 if !self.is_portable => ("NUMPOWBY", vec![self.path_to("n"), self.rng.pick(&["0", "2", "0.5"]).into()]),
            16..19 => {
                let name = self.rng.pick(&["NUMINCRBY", "NUMMULTBY"]);
                (name, vec![self.path_to("n"), self.rng.pick(&["1", "-2", "0.5"]).into()])
            }
            19 => ("STRAPPEND", vec![self.path_to("s"), self.string(Size::Small)]),
            20 => ("STRAPPEND", vec!["$.s".into(), self.string(Size::Medium)]),
            21 | 22 => ("ARRAPPEND", vec![self.path_to("a"), self.value(1), self.value(2)]),
            23 | 24 => ("ARRINSERT", vec![self.path_to("a"), self.index(), self.value(2)]),
            25 | 26 => ("ARRPOP", vec![self.path_to("a"), self.index()]),
            _ => ("ARRTRIM", vec![self.path_to("a"), self.rng.below(3).to_string(), self.index()]),
        };
        [vec![format!("JSON.{name}"), self.key()], rest].concat()
    }

    /// Returns the path and a new value of one of the root's three members that can be large.
    fn new_member(&mut self) -> Command {
        let size = self.size();
        match self.rng.below(3) {
            0 => vec!["$.a".into(), self.array(size)],
            1 => vec!["$.o".into(), self.object(size)],
            _ => vec!["$.s".into(), self.string(size)],
        }
    }

    pub(crate) fn read(&mut self) -> Command {
        let (name, rest): (&str, Command) = match self.rng.below(10) {
            0 | 1 => ("GET", vec![self.any_path()]),
            2 => {
                let layout = ["INDENT", "\t", "NEWLINE", "\n", "SPACE", " "].map(String::from);
                ("GET", [&layout[..], &[self.any_path()]].concat())
            }
            3 => ("MGET", vec![self.key(), "missing".into(), self.any_path()]),
            4 => (self.rng.pick(&["TYPE", "RESP"]), vec![self.any_path()]),
            5 => (self.rng.pick(&["OBJLEN", "OBJKEYS"]), vec![self.path_to("o")]),
            6 => ("STRLEN", vec![self.path_to("s")]),
            7 => ("ARRLEN", vec![self.path_to("a")]),
            _ => ("ARRINDEX", vec![self.path_to("a"), self.value(1), self.index()]),
        };
        [vec![format!("JSON.{name}"), self.key()], rest].concat()
    }
}

/// Returns the compact text of each document.
#[track_caller]
pub(crate) fn texts(conn: &mut Conn, keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| conn.ok(&format!("JSON.GET {key}")).text()).collect()
}

/// Stores a document of about `megabytes` that has all three kinds of large values. Its strings are random, so that it
/// has that size in a compressed snapshot too.
#[track_caller]
pub(crate) fn create_huge(conn: &mut Conn, key: &str, megabytes: usize) {
    let (count, mut rng) = (megabytes * 333, Rng::new(seed()));
    let mut letters = |len: usize| rng.bytes(len).iter().map(|byte| char::from(b'a' + byte % 26)).collect::<String>();
    let array = joined(count, |n| format!(r#"[{n},"{}"]"#, letters(1000)));
    let object = joined(count, |n| format!(r#""k{n}":"{}""#, letters(1000)));
    let text = format!(r#"{{"a":[{array}],"o":{{{object}}},"s":"{}","n":0}}"#, letters(count * 1000));
    assert_eq!(conn.argv(&["JSON.SET", key, "$", &text]), super::ok());
}
