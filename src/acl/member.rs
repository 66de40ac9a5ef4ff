//! How a node recognises the login of a member of its group. `login.rs` has the sending side.
//!
//! A member sends `REPLCONF group-login` before AUTH. That command needs no permission and grants none.
//!
//! Earlier releases refuse it, and recognise a member by its spelling of AUTH and PING. Members therefore both send and
//! accept that spelling.
//!
//! With `group-replicate-acl yes`, the `masteruser` and `masterauth` of any member permit the commands of a link,
//! whatever the users are.

use subtle::ConstantTimeEq;

use super::user::PasswordHash;
use super::{DEFAULT_USER, Request, User, Users};
use crate::commands::lookup::Commands;
use crate::config::{Config, TlsUserField};
use crate::resp::{Args, OwnedArgs};

pub(crate) const AUTH: &[u8] = b"aUtH";
pub(crate) const PING: &[u8] = b"pInG";

/// Returns a digest of a user's passwords and rules. It shows that two members define the user alike.
pub(crate) fn user_digest(user: &User) -> String {
    digest(user.name().as_bytes(), &user.describe())
}

/// Returns whether a command says that the next AUTH has a member's login.
pub(crate) fn begins_login(config: &Config, args: &Args<'_>) -> bool {
    config.group.is_some() && args.len() == 2 && args.is(0, "replconf") && args.is(1, "group-login")
}

fn digest(user: &[u8], password: &[u8]) -> String {
    PasswordHash::of(&[&(user.len() as u64).to_le_bytes()[..], user, password].concat()).hex()
}

fn own_user(config: &Config) -> &[u8] {
    if config.masteruser.is_empty() { DEFAULT_USER.as_bytes() } else { config.masteruser.as_encoded_bytes() }
}

/// Returns the digest of this member's login, if it has one and replicates users.
pub(crate) fn own_login(config: &Config) -> Option<String> {
    let has_login = config.replicates_users() && config.masterauth.is_set();
    has_login.then(|| digest(own_user(config), config.masterauth.expose()))
}

/// Returns whether a member of the group logs in with this user and password.
pub(crate) fn is_login(config: &Config, user: &[u8], password: &[u8]) -> bool {
    let (given, own) = (digest(user, password), own_login(config));
    config.member_logins.iter().chain(&own).any(|known| known.as_bytes().ct_eq(given.as_bytes()).into())
}

/// Returns whether `user` may open all links of a member.
pub(crate) fn may_link(commands: &Commands, user: &User) -> bool {
    let allows = |words: &[&str]| {
        let args: OwnedArgs = words.iter().map(|word| word.as_bytes()).collect();
        let is_allowed = |id| user.check(&Request { commands, id, args: args.args(), database: 0 }).is_ok();
        commands.lookup(&args.args()).is_none_or(is_allowed)
    };
    user.is_enabled() && allows(&["replconf"]) && allows(&["psync", "?", "-1"])
}

/// Returns whether `new` lacks a way that `old` gives a member to log in as a user: without a password, with this
/// node's `masterauth`, or with a certificate.
pub(crate) fn loses_access(config: &Config, commands: &Commands, old: &Users, new: &Users) -> bool {
    let may_link = |user: &User| may_link(commands, user);
    let anonymous = |users: &Users| users.allows_anonymous() && may_link(users.default_user());
    let by_password = |users: &Users| {
        users.authenticate(own_user(config), config.masterauth.expose()).is_some_and(|user| may_link(user))
    };
    let is_demoted = |user: &User| may_link(user) && !new.get(user.name().as_bytes()).is_some_and(|new| may_link(new));
    anonymous(old) && !anonymous(new)
        || by_password(old) && !by_password(new)
        || config.tls_auth_clients_user != TlsUserField::Off && old.iter().any(is_demoted)
}
