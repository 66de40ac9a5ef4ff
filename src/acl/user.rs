//! An ACL user: its credentials and its selectors.

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use subtle::{Choice, ConstantTimeEq};

use super::limits::MAX_RULES;
use super::rules::{Compiler, RuleError, SYNTAX_ERROR};
use super::selector::Selector;
use crate::config::Secret;
use crate::resp::Writer;

/// The user of a new connection. It always exists.
pub const DEFAULT_USER: &str = "default";

const BAD_HASH_ERROR: RuleError =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
const NO_SUCH_PASSWORD_ERROR: RuleError = "The password you are trying to remove from the user does not exist";

#[derive(Clone, PartialEq, Eq)]
pub struct User {
    name: String,
    is_enabled: bool,
    /// The `nopass` flag.
    takes_any_password: bool,
    /// The `skip-sanitize-payload` flag. It has no effect, because RESTORE payloads are always validated.
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    /// The root selector, built from the rules outside parentheses.
    pub(super) root: Selector,
    pub(super) others: Vec<Selector>,
}

impl User {
    pub(super) fn new(name: &str, root: Selector) -> User {
        User {
            name: name.to_owned(),
            is_enabled: false,
            takes_any_password: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            root,
            others: Vec::new(),
        }
    }

    pub fn without_permissions(name: &str) -> User {
        User::new(name, Selector::default())
    }

    /// Returns the built-in default user, which is used when no ACL rule declares the user `default`.
    pub fn default_with(requirepass: &Secret) -> User {
        User { is_enabled: true, ..User::new(DEFAULT_USER, Selector::unrestricted()) }.with_password(requirepass)
    }

    /// Returns a copy of the user whose only password is `password`. If `password` is empty, the copy has the `nopass`
    /// flag.
    pub fn with_password(&self, password: &Secret) -> User {
        let passwords = Vec::from_iter(password.is_set().then(|| PasswordHash::of(password.expose())));
        User { takes_any_password: passwords.is_empty(), passwords, ..self.clone() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn takes_any_password(&self) -> bool {
        self.takes_any_password
    }

    /// Returns whether the user may do everything, so that permission checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.selectors().any(Selector::is_unrestricted)
    }

    pub(super) fn accepts_password(&self, given: &PasswordHash) -> bool {
        let is_known = self.passwords.iter().fold(Choice::from(0), |any, own| any | own.0[..].ct_eq(&given.0));
        self.is_enabled && (self.takes_any_password || bool::from(is_known))
    }

    pub(super) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.others)
    }

    // Applying ACL rules to the user.

    pub(super) fn apply(&mut self, rule: &[u8], compiler: Compiler<'_>) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"nopass" => (self.takes_any_password, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.takes_any_password, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.others.clear(),
            b"reset" => *self = User::new(&self.name, compiler.new_selector()),
            [b'>', ..] => self.add_password(PasswordHash::of(&rule[1..])),
            [b'#', ..] => self.add_password(PasswordHash::parse(&rule[1..])?),
            [b'<', ..] => self.remove_password(PasswordHash::of(&rule[1..]))?,
            [b'!', ..] => self.remove_password(PasswordHash::parse(&rule[1..])?)?,
            [b'(', .., b')'] => self.add_selector(&rule[1..rule.len() - 1], compiler)?,
            _ => self.root.apply(rule, compiler.commands)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.takes_any_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        let index = self.passwords.iter().position(|own| *own == hash).ok_or(NO_SUCH_PASSWORD_ERROR)?;
        self.passwords.remove(index);
        Ok(())
    }

    fn add_selector(&mut self, rules: &[u8], compiler: Compiler<'_>) -> Result<(), RuleError> {
        let mut selector = compiler.new_selector();
        for rule in rules.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
            selector.apply(rule, compiler.commands)?;
            // Reject a rule that ends in `)`: after saving to a file and reading back, that parenthesis would end the
            // selector.
            if rule.ends_with(b")") {
                return Err(SYNTAX_ERROR);
            }
            if selector.rule_count() > MAX_RULES {
                return Err("Too many rules");
            }
        }
        self.others.push(selector);
        Ok(())
    }

    /// Returns a copy with the same permissions, but without the rules for commands that Basalt lacks.
    pub(super) fn without_absent_rules(&self) -> User {
        let mut user = self.clone();
        user.others.iter_mut().chain([&mut user.root]).for_each(|selector| selector.commands.remove_absent_rules());
        user
    }

    pub(super) fn rule_count(&self) -> usize {
        self.passwords.len() + self.selectors().map(Selector::rule_count).sum::<usize>()
    }

    // Formatting the user for ACL LIST, ACL GETUSER and the ACL file.

    fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.takes_any_password.then_some("nopass"));
        flags.push(if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" });
        flags
    }

    /// Returns the user's line for ACL LIST and the ACL file.
    pub fn describe(&self) -> Vec<u8> {
        let mut parts = vec![format!("user {} {}", self.name, self.flags().join(" ")).into_bytes()];
        parts.extend(self.passwords.iter().map(|hash| format!("#{}", hash.hex()).into_bytes()));
        parts.push(self.root.describe());
        parts.extend(self.others.iter().map(|selector| [b"(", &selector.describe()[..], b")"].concat()));
        parts.join(&b' ')
    }

    /// Writes the reply to ACL GETUSER.
    pub fn write(&self, out: &mut Writer<'_>) {
        let flags = self.flags();
        out.map(3 + self.root.field_count());
        out.bulk_str("flags");
        out.set(flags.len());
        flags.iter().for_each(|flag| out.bulk_str(flag));
        out.bulk_str("passwords");
        out.array(self.passwords.len());
        self.passwords.iter().for_each(|hash| out.bulk_str(&hash.hex()));
        self.root.write_fields(out);
        out.bulk_str("selectors");
        out.array(self.others.len());
        for selector in &self.others {
            out.map(selector.field_count());
            selector.write_fields(out);
        }
    }
}

/// The SHA-256 digest of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PasswordHash([u8; 32]);

impl PasswordHash {
    pub(super) fn of(password: &[u8]) -> PasswordHash {
        let mut hash = [0; SHA256_OUTPUT_LEN];
        hash.copy_from_slice(digest(&SHA256, password).as_ref());
        PasswordHash(hash)
    }

    fn parse(hex: &[u8]) -> Result<PasswordHash, RuleError> {
        let digit = |digit: u8| match digit {
            b'0'..=b'9' => Ok(digit - b'0'),
            b'a'..=b'f' => Ok(digit - b'a' + 10),
            _ => Err(BAD_HASH_ERROR),
        };
        let mut bytes = [0; 32];
        if hex.len() != 2 * bytes.len() {
            return Err(BAD_HASH_ERROR);
        }
        for (byte, pair) in bytes.iter_mut().zip(hex.chunks(2)) {
            *byte = (digit(pair[0])? << 4) | digit(pair[1])?;
        }
        Ok(PasswordHash(bytes))
    }

    pub(super) fn hex(&self) -> String {
        self.0.map(|byte| format!("{byte:02x}")).concat()
    }
}
