//! Loads and saves users in the ACL file (`aclfile`) or as `user` directives in the configuration. Errors are written
//! for the operator and name the file and line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::limits::{MAX_FILE_BYTES, MAX_USERS};
use super::{Compiler, DEFAULT_USER, User, Users};
use crate::config::{self, Config, LineOrigin, UserLine, text};
use crate::types::quote::quote_if_needed;

/// The number of errors that are kept. It bounds their memory if the file is no ACL file.
const MAX_ERRORS: usize = 1000;

/// All users of a node by name, including the default user.
pub(crate) type DeclaredUsers = BTreeMap<String, User>;

/// Loads the users that the configuration declares, either directly or through `aclfile`.
pub(crate) fn load(compiler: Compiler<'_>) -> Result<DeclaredUsers, String> {
    let mut errors = Vec::new();
    let users = load_valid(compiler, &mut errors);
    errors.into_iter().next().map_or(Ok(users), Err)
}

/// Loads the valid declarations, and adds an error to `errors` for each other one, up to [`MAX_ERRORS`].
pub(crate) fn load_valid(compiler: Compiler<'_>, errors: &mut Vec<String>) -> DeclaredUsers {
    let Config { aclfile, users, .. } = compiler.config;
    if aclfile.is_empty() {
        return compile(users, compiler, errors);
    }
    if !users.is_empty() {
        errors.push("There are both 'user' directives and an 'aclfile': declare all users in one place".into());
    }
    let lines = read(Path::new(aclfile), errors).map_err(|error| errors.push(error)).unwrap_or_default();
    compile(&lines, compiler, errors)
}

fn add_error(errors: &mut Vec<String>, error: String) {
    errors.extend((errors.len() < MAX_ERRORS).then_some(error));
}

/// Parses the ACL file. Unlike the configuration file, it does not support quoting.
fn read(file: &Path, errors: &mut Vec<String>) -> Result<Vec<UserLine>, String> {
    let path = file.display();
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("Error loading ACLs, opening file '{path}': {error}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("Error loading ACLs: '{path}' has more than {MAX_FILE_BYTES} bytes"));
    }
    let mut lines = Vec::new();
    let text =
        text::lines(&bytes).map_err(|reason| format!("Error loading ACLs: '{path}' cannot be read: {reason}"))?;
    // Split lines at every CR, even a CR that follows a quote character in a password.
    let text = text.iter().flat_map(|line| line.trim_ascii_end().split(|byte| *byte == b'\r'));
    for (line, number) in text.zip(1..) {
        let hint = text::likely_cause(line);
        let mut words = line.trim_ascii().split(|byte| *byte == b' ').filter(|word| !word.is_empty());
        match (words.next(), words.next()) {
            (None | Some([b'#', ..]), _) => {}
            (Some(b"user"), Some(name)) => {
                let (origin, rules) = (LineOrigin::File(file.to_owned()), words.map(<[u8]>::to_vec).collect());
                lines.push(UserLine { origin, number, name: name.to_vec(), rules, hint_for_directive: hint });
            }
            _ => {
                let error = format!("{path}:{number} should start with user keyword followed by the username");
                add_error(errors, with_hint(error, hint.as_deref()));
            }
        }
    }
    Ok(lines)
}

fn with_hint(error: String, hint: Option<&str>) -> String {
    match hint {
        Some(hint) => format!("{error}. {hint}"),
        None => error,
    }
}

/// Compiles user declarations. A file may declare a user only once. If several files declare the same user, the last
/// declaration wins. This is needed because CONFIG REWRITE copies the users of included files and of the command line
/// into the main file.
fn compile(lines: &[UserLine], compiler: Compiler<'_>, errors: &mut Vec<String>) -> DeclaredUsers {
    let mut users = DeclaredUsers::from([(DEFAULT_USER.to_owned(), User::default_with(&compiler.config.requirepass))]);
    let mut seen = BTreeSet::new();
    for line in lines {
        let declared = compiler.new_user(&line.name).and_then(|user| {
            if !seen.insert((line.origin.to_string(), &line.name)) {
                return Err(format!("Duplicate user '{}' found", user.name()));
            }
            let user = compiler.apply(user, line.rules.iter().map(Vec::as_slice))?;
            if users.len() == MAX_USERS && !users.contains_key(user.name()) {
                return Err(format!("There can be at most {MAX_USERS} users"));
            }
            users.insert(user.name().to_owned(), user);
            Ok(())
        });
        if let Err(error) = declared {
            let error = format!("{}:{}: {error}", line.origin, line.number);
            add_error(errors, with_hint(error, line.hint_for_directive.as_deref()));
        }
    }
    users
}

/// Replaces the ACL file with the given users.
pub(crate) fn save(users: &Users, path: &Path) -> io::Result<()> {
    let text: Vec<u8> = users.iter().flat_map(|user| user.describe().into_iter().chain(*b"\n")).collect();
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    config::replace(path, &text)
}

/// Returns the `user` directives for CONFIG REWRITE. Omits the default user if it is undeclared and only reflects
/// `requirepass`, because its directive would override a later edit of `requirepass`.
pub(crate) fn directives_for_rewrite(users: &Users, config: &Config) -> Vec<String> {
    if !config.aclfile.is_empty() {
        return Vec::new();
    }
    let is_declared = config.users.iter().any(|line| line.name == DEFAULT_USER.as_bytes());
    let implied = User::default_with(&config.requirepass);
    let directive =
        |user: &User| user.describe().split(|byte| *byte == b' ').map(quote_if_needed).collect::<Vec<_>>().join(" ");
    // CONFIG REWRITE does not change included files, so a deleted user that is declared in one would come back on
    // restart. Write a `reset` rule for such a user, which removes its permissions.
    let is_included =
        |line: &&UserLine| matches!(&line.origin, LineOrigin::File(path) if Some(path) != config.file.as_ref());
    let mut deleted: BTreeSet<&[u8]> = config.users.iter().filter(is_included).map(|line| &line.name[..]).collect();
    for user in users.iter() {
        deleted.remove(user.name().as_bytes());
    }
    let disabled = deleted.into_iter().map(|name| format!("user {} reset", quote_if_needed(name)));
    users.iter().filter(|user| is_declared || **user != implied).map(directive).chain(disabled).collect()
}
