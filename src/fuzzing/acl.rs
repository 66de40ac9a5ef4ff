//! ACL rules and files. An accepted user must compile from its own description to the same user.

use std::sync::LazyLock;

use super::input::{Folder, fixtures, join, parts};
use super::store::TABLE;
use super::{Entry, Seeds, commands};
use crate::acl::{Compiler, Request, User, file};
use crate::config::Config;
use crate::resp::{Out, OwnedArgs, Proto, Writer};

/// A part with rules, then parts with commands that are checked against them. Spaces separate the words.
pub(super) const RULES: Entry = Entry { name: "rules", run: run_rules, seeds: rules };
pub(super) const FILE: Entry = Entry { name: "users", run: run_file, seeds: || fixtures(".acl") };

static CONFIG: LazyLock<Config> = LazyLock::new(Config::default);

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ')
}

fn compile<'a>(name: &str, rules: impl Iterator<Item = &'a [u8]>) -> Result<User, String> {
    let compiler = Compiler { commands: &TABLE, config: &CONFIG };
    compiler.apply(compiler.new_user(name.as_bytes())?, rules)
}

fn reload(user: &User) -> User {
    user.write(&mut Writer::new(&mut Out::default(), Proto::Resp3));
    let line = user.describe();
    let loaded = compile(user.name(), words(&line).skip(2));
    let loaded = loaded.unwrap_or_else(|error| panic!("{}: {error}", line.escape_ascii()));
    assert_eq!(loaded.describe().escape_ascii().to_string(), line.escape_ascii().to_string());
    loaded
}

fn run_rules(input: &[u8]) -> Option<()> {
    let mut parts = parts(input);
    let user = compile("u", words(parts.next()?)).ok()?;
    let loaded = reload(&user);
    for command in parts.map(|line| words(line).collect::<OwnedArgs>()) {
        let Ok((id, _)) = TABLE.resolve(&command.args()) else { continue };
        let request = Request { commands: &TABLE, id, args: command.args(), database: 0 };
        let [before, after] = [&user, &loaded].map(|user| user.check(&request).map_err(|denial| denial.explain()));
        assert_eq!(before, after);
    }
    Some(())
}

fn rules() -> Seeds {
    let hash = "0a".repeat(32);
    let rules = [
        &format!("on >secret <secret #{hash} !{hash} #{hash}"),
        "off nopass resetpass reset allkeys allchannels allcommands nocommands sanitize-payload",
        "%R~a* %W~b? %RW~[a-c] &news.* +@read -@dangerous +config|get -get +select|0",
        "(+get ~a) ( +set %W~b &c ) resetkeys resetchannels",
        "(+@all) clearselectors db=0,1 resetdbs alldbs skip-sanitize-payload",
    ];
    let checks = commands::lines(1).flatten().map(|line| join(["+@all ~*s* &a db=0,1", &line]));
    rules.into_iter().map(|rules| join([rules, "get a", "select 0"])).chain(checks).collect()
}

fn run_file(input: &[u8]) -> Option<()> {
    let folder = Folder::new();
    let describe_all = |text: &[u8]| {
        let mut config = CONFIG.clone();
        config.aclfile = folder.write("users.acl", text).to_str()?.into();
        let users = file::load(Compiler { commands: &TABLE, config: &config }).ok()?;
        let mut lines: Vec<_> = users.values().map(|user| user.describe()).collect();
        lines.sort();
        Some(lines.join(&b'\n'))
    };
    let saved = describe_all(input)?;
    assert!(describe_all(&saved).as_ref() == Some(&saved), "{}", saved.escape_ascii());
    Some(())
}
