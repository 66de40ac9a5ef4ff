//! One shard's copy of the ACL user table. Each shard has its own copy, so that taking a reference to a user touches no
//! memory shared between threads.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::user::{DEFAULT_USER, PasswordHash, User};
use crate::config::Secret;

/// An update that every shard applies to its user table.
#[derive(Default)]
pub struct Change {
    /// Users to add, or to replace existing users of the same name.
    pub set: Vec<User>,
    /// The names of the users to delete. Never includes the default user.
    pub removed: Vec<String>,
}

impl Change {
    /// Iterates over the names of the users that are set or deleted.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.set.iter().map(User::name).chain(self.removed.iter().map(String::as_str))
    }
}

#[derive(Clone)]
pub struct Users(BTreeMap<String, Rc<User>>);

impl Users {
    /// Creates a table that contains only the default user.
    pub fn new(requirepass: &Secret) -> Users {
        Users(BTreeMap::from([(DEFAULT_USER.to_owned(), Rc::new(User::default_with(requirepass)))]))
    }

    pub fn apply(&mut self, change: &Change) {
        for name in &change.removed {
            assert_ne!(name, DEFAULT_USER);
            self.0.remove(name);
        }
        self.0.extend(change.set.iter().map(|user| (user.name().to_owned(), Rc::new(user.clone()))));
    }

    /// Returns the table before and after a change, each with only the default user and the users that the change names.
    pub(crate) fn preview(&self, change: &Change) -> (Users, Users) {
        let named = change.names().chain([DEFAULT_USER]).filter_map(|name| self.0.get_key_value(name));
        let old = Users(named.map(|(name, user)| (name.clone(), user.clone())).collect());
        let mut new = old.clone();
        new.apply(change);
        (old, new)
    }

    pub fn get(&self, name: &[u8]) -> Option<&Rc<User>> {
        self.0.get(std::str::from_utf8(name).ok()?)
    }

    pub fn default_user(&self) -> &Rc<User> {
        &self.0[DEFAULT_USER]
    }

    /// Returns whether connections are logged in as the default user without AUTH.
    pub fn allows_anonymous(&self) -> bool {
        let default = self.default_user();
        default.is_enabled() && default.takes_any_password()
    }

    /// Returns the user if it is enabled and accepts the password. The password is hashed even if the user does not
    /// exist, so that timing does not reveal which users exist.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Rc<User>> {
        let hash = std::hint::black_box(PasswordHash::of(password));
        self.get(name).filter(|user| user.accepts_password(&hash))
    }

    /// Iterates over the users in name order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.0.values().map(|user| &**user)
    }
}
