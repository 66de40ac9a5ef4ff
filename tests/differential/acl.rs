//! Compares ACL behaviour with redis-server's for random users and commands: the replies to ACL SETUSER, GETUSER and
//! DRYRUN, the commands' errors, and ACL LOG.
//!
//! `BASALT_ACL_CASES` (default 4000) sets the number of commands. These differences from Redis 7.0 are intended,
//! because Redis 7.2 changed them:
//! - The wording of denials ([`in_new_words`]).
//! - GETUSER's `commands` repeats the rules instead of deriving them. To check it, every second user is created on
//!   redis-server from Basalt's description.
//! - WAIT is in `@blocking`.
//! - Log entries have IDs and timestamps.
//!
//! DEBUG and MODULE are enabled on redis-server, which would otherwise report them as disabled where Basalt replies
//! NOPERM. PFMERGE always gets a source, because Redis 7.0 does not check the destination without one.

use crate::common::{Conn, Reply, Rng, Server, seed};

const CASES_PER_USER: usize = 25;
const NAMES: &[&str] = &["a", "a1", "ab", "b", "b1", "c", "A", "a*", "get", "0"];
const GLOBS: &[&str] = &["a*", "b*", "?", "?1", "[ab]*", "c", "[^a]*", "a\\*", "?*"];
const RARE_RULES: &str = "allkeys ~* %R~* resetkeys allchannels &* resetchannels allcommands nocommands -@all +select|0 \
    +get|A +nosuch -@nosuch -get|a +config|nosuch +config|get|a +get| %X~a #abc nonsense";

/// Commands whose keys or permissions depend on their arguments; `_` stands for a name.
const TEMPLATES: &str = "set _ _;set _ _ get;bitfield _ get u4 0;bitfield _ get u4 0 set u4 0 1;mset _ _ _ _;sort _;\
    sort _ store _;sort _ by a*;sort_ro _ get a*;sort _ by nosort;zunionstore _ 2 _ _;zinterstore _ 1 _;zdiffstore _ 2 _ _;\
    zunion 2 _ _;zinter 2 _ _;zdiff 1 _;zintercard 2 _ _;sintercard 2 _ _;lmpop 2 _ _ left;zmpop 2 _ _ min;\
    xread streams _ _ 0 0;xreadgroup group g c streams _ 0;georadius _ 0 0 1 m store _;georadiusbymember _ m 1 m storedist _;\
    eval return 2 _ _;eval_ro return 1 _;fcall f 1 _;publish _ _;spublish _ _;copy _ _;rename _ _;select 0;get _";

struct Vocabulary {
    categories: Vec<String>,
    /// The commands that both servers have.
    names: Vec<String>,
    /// The commands whose keys are at fixed positions, with their arities.
    plain: Vec<(String, i64)>,
}

impl Vocabulary {
    fn of(admins: &mut [Conn; 2]) -> Vocabulary {
        let texts = |reply: Reply| reply.items().iter().map(Reply::text).collect::<Vec<_>>();
        let [mut names, theirs] = admins.each_mut().map(|admin| texts(admin.ok("COMMAND LIST")));
        names.retain(|name| theirs.contains(name) && name != "wait");
        let plain = names.iter().filter_map(|name| {
            let info = admins[1].ok(&format!("COMMAND INFO {name}")).items()[0].items();
            let is_plain = info[9].items().is_empty() && !texts(info[2].clone()).contains(&"movablekeys".to_owned());
            is_plain.then(|| (name.replace('|', " "), if name == "pfmerge" { -3 } else { info[1].int() }))
        });
        let plain = plain.collect();
        let [own, categories] = admins.each_mut().map(|admin| texts(admin.ok("ACL CAT")));
        assert_eq!(own.split_at(categories.len()), (&categories[..], &["json", "bloom"].map(String::from)[..]));
        Vocabulary { categories, names, plain }
    }

    fn rules(&self, rng: &mut Rng) -> String {
        let mut rules = vec![rng.pick(&["+@all", "+@all", "+@read", "+@fast"]).to_owned()];
        for _ in 0..rng.below(10) {
            let sign = rng.pick(&["+", "-"]);
            rules.push(match rng.below(10) {
                0..2 => format!("{sign}@{}", self.categories[rng.below(self.categories.len())]),
                2..4 => format!("{sign}{}", self.names[rng.below(self.names.len())]),
                4..8 => format!("{}{}", rng.pick(&["~", "%R~", "%W~", "%rw~"]), rng.pick(GLOBS)),
                8 => format!("&{}", rng.pick(GLOBS)),
                _ => rng.pick(&RARE_RULES.split(' ').collect::<Vec<_>>()).to_owned(),
            });
        }
        rules.join(" ")
    }

    /// Returns a random command, and whether it is safe to run.
    fn command(&self, rng: &mut Rng) -> (String, bool) {
        let is_harmless = rng.chance(3);
        let template = if is_harmless {
            rng.pick(&TEMPLATES.split(';').collect::<Vec<_>>()).to_owned()
        } else {
            let (name, arity) = &self.plain[rng.below(self.plain.len())];
            let count = arity.unsigned_abs() as usize + if *arity < 0 { rng.below(3) } else { 0 };
            format!("{name}{}", " _".repeat(count - name.split(' ').count()))
        };
        let words: Vec<_> = template.split(' ').map(|word| if word == "_" { rng.pick(NAMES) } else { word }).collect();
        (words.join(" "), is_harmless)
    }
}

fn in_new_words(reply: Reply) -> Reply {
    let change = |text: Vec<u8>| {
        String::from_utf8_lossy(&text)
            .replace(
                "this user has no permissions to access one of the keys used as arguments",
                "No permissions to access a key",
            )
            .replace(
                "this user has no permissions to access one of the channels used as arguments",
                "No permissions to access a channel",
            )
            .replace("this user", "User u")
            .replace("This user", "User u")
            .into_bytes()
    };
    match reply {
        Reply::Error(text) => Reply::Error(change(text)),
        Reply::Bulk(text) => Reply::Bulk(change(text)),
        other => other,
    }
}

#[track_caller]
fn same(conns: &mut [Conn; 2], line: &str, rules: &str) -> Reply {
    let [ours, theirs] = conns.each_mut().map(|conn| conn.cmd(line));
    assert_eq!(ours, in_new_words(theirs), "{line}; rules: {rules}");
    ours
}

fn fields(maps: &[Reply], names: &[&str]) -> Vec<Reply> {
    maps.iter().flat_map(|map| names.iter().map(|name| map.get(name).expect(name))).collect()
}

/// Creates a new user `u` on both servers, and returns its rules.
fn next_user(admins: &mut [Conn; 2], vocabulary: &Vocabulary, rng: &mut Rng) -> String {
    let rules = loop {
        let selectors: Vec<_> = (0..rng.below(3)).map(|_| format!("({})", vocabulary.rules(rng))).collect();
        let rules = format!("{} {}", vocabulary.rules(rng), selectors.join(" "));
        if !same(admins, &format!("ACL SETUSER u reset on >secret {rules}"), "").is_error() {
            break rules;
        }
    };
    let [ours, theirs] = admins.each_mut().map(|admin| {
        let user = admin.ok("ACL GETUSER u");
        let selectors = fields(&user.get("selectors").unwrap().items(), &["keys", "channels"]);
        (fields(&[user], &["flags", "passwords", "keys", "channels"]), selectors)
    });
    assert_eq!(ours, theirs, "{rules}");
    if rng.chance(2) {
        let described = admins[0].ok("ACL LIST").items()[1].text();
        admins[1].ok(&described.replacen("user u", "ACL SETUSER u reset", 1));
    }
    rules
}

#[test]
fn random_users_and_commands() {
    let cases: usize = std::env::var("BASALT_ACL_CASES").map_or(4000, |cases| cases.parse().expect("a number"));
    let servers = [
        Server::basalt(&["--shards", "2"]),
        Server::redis(&["--enable-debug-command", "yes", "--enable-module-command", "yes"]),
    ];
    let (mut admins, mut clients) = (servers.each_ref().map(Server::conn), servers.each_ref().map(Server::conn));
    let (vocabulary, mut rng, mut denied) = (Vocabulary::of(&mut admins), Rng::new(seed()), 0);
    for _ in 0..cases / CASES_PER_USER {
        let rules = next_user(&mut admins, &vocabulary, &mut rng);
        same(&mut clients, "AUTH u secret", &rules);
        same(&mut clients, rng.pick(&["AUTH u wrong", "AUTH nobody secret"]), &rules);
        for _ in 0..CASES_PER_USER {
            let (command, is_harmless) = vocabulary.command(&mut rng);
            let is_denied = same(&mut admins, &format!("ACL DRYRUN u {command}"), &rules).text() != "OK";
            denied += usize::from(is_denied);
            if is_denied || is_harmless {
                same(&mut clients, &command, &rules);
            }
        }
        let compared = ["count", "reason", "context", "object", "username"];
        let [ours, theirs] = admins.each_mut().map(|admin| fields(&admin.ok("ACL LOG 100").items(), &compared));
        assert_eq!(ours, theirs, "{rules}");
        same(&mut admins, "ACL LOG RESET", "");
        same(&mut admins, "FLUSHALL", "");
    }
    println!("{denied} of {cases} commands were denied");
    assert!((cases / 10..cases * 9 / 10).contains(&denied), "the cases are one-sided");
}
