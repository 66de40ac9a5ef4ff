//! Arguments and replies shared by the expiry commands for hash fields and set members. In this file, "field" also
//! means a set member.
//!
//! Options may come before or after the field list. Redis 8 accepts both orders, and keeps its client's order when it
//! propagates the command to replicas.

use super::Error;
use super::error::c_string;
use super::options::{TimeForm, int, keyword};
use crate::keyspace::KeyView;
use crate::resp::Args;
use crate::types::hash::MAX_EXPIRE_AT_MS;

/// Per-field reply: the field does not exist.
pub(super) const NO_FIELD: i64 = -2;
/// Per-field reply: the field has no expiry.
pub(super) const NO_EXPIRY: i64 = -1;
pub(super) const CONDITION_NOT_MET: i64 = 0;
pub(super) const EXPIRY_UPDATED: i64 = 1;
/// Per-field reply: the time was in the past, so the field was deleted.
pub(super) const DELETED: i64 = 2;

/// The keywords that differ between the hash commands and the set commands.
pub(super) struct FieldKeywords {
    /// The keyword that introduces the field list, in lower case.
    keyword: &'static str,
    /// The name of the field count in HEXPIRE's error text.
    count_name: &'static str,
    /// The name of the command that adds fields with an expiry: HSETEX or SADDEX. `add_width` is its number of
    /// arguments per field. `if_all` and `if_none` are its keywords that require all fields, or no field, to exist.
    add_command: &'static str,
    add_width: usize,
    if_all: &'static str,
    if_none: &'static str,
    /// Whether that command takes NX and XX, which Valkey has for hashes.
    has_key_conditions: bool,
}

pub(super) const FIELDS: FieldKeywords = FieldKeywords {
    keyword: "fields",
    count_name: "numFields",
    add_command: "hsetex",
    add_width: 2,
    if_all: "FXX",
    if_none: "FNX",
    has_key_conditions: true,
};
pub(super) const MEMBERS: FieldKeywords = FieldKeywords {
    keyword: "members",
    count_name: "numMembers",
    add_command: "saddex",
    add_width: 1,
    if_all: "MXX",
    if_none: "MNX",
    has_key_conditions: false,
};

impl FieldKeywords {
    /// Parses `FIELDS numfields` at argument `at` and returns the index of the first field. Fails unless exactly
    /// `numfields` arguments follow.
    pub(super) fn first(&self, args: &Args<'_>, at: usize) -> Result<usize, Error> {
        let not_positive = || Error::with(format!("ERR Number of {} must be a positive integer", self.keyword));
        let count = self.count(args, at)?.ok_or_else(not_positive)?;
        if at + 2 + count == args.len() { Ok(at + 2) } else { Err(self.count_mismatch_error()) }
    }

    /// Returns the number in `FIELDS numfields` at argument `at`, if it is positive.
    pub(super) fn count(&self, args: &Args<'_>, at: usize) -> Result<Option<usize>, Error> {
        if at >= args.len() || !args.is(at, self.keyword) {
            let word = self.keyword.to_ascii_uppercase();
            return Err(Error::with(format!("ERR Mandatory argument {word} is missing or not at the right position")));
        }
        Ok(args.opt(at + 1).and_then(|count| int(count).ok()).filter(|count| *count > 0).map(|count| count as usize))
    }

    fn count_mismatch_error(&self) -> Error {
        Error::with(format!("ERR The `num{}` parameter must match the number of arguments", self.keyword))
    }
}

/// Parses a field's expiry into Unix milliseconds. Valkey accepts later times than Redis, so a time from the primary is
/// reduced to the latest one that can be stored.
pub(super) fn parse_field_expiry_ms(
    form: TimeForm,
    amount: &[u8],
    keys: &KeyView<'_>,
    command: &str,
) -> Result<u64, Error> {
    let amount = int(amount)?;
    if amount < 0 {
        return Err(Error::text("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = form.at_ms(amount, keys.now_ms()).map(|at_ms| at_ms as u64);
    let at_ms = at_ms.filter(|at_ms| *at_ms <= MAX_EXPIRE_AT_MS || keys.is_from_primary());
    at_ms.map(|at_ms| at_ms.min(MAX_EXPIRE_AT_MS)).ok_or_else(|| Error::invalid_expire(command))
}

/// An NX, XX, GT or LT condition, which a field's current expiry must meet to be replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    fn from_word(word: &[u8]) -> Option<Condition> {
        const WORDS: [(&[u8], Condition); 4] =
            [(b"nx", Condition::Nx), (b"xx", Condition::Xx), (b"gt", Condition::Gt), (b"lt", Condition::Lt)];
        keyword(word, &WORDS)
    }

    /// Evaluates the condition. A missing expiry counts as infinitely late.
    fn holds(self, old_ms: Option<u64>, new_ms: u64) -> bool {
        match (self, old_ms) {
            (Condition::Nx, old_ms) => old_ms.is_none(),
            (Condition::Xx, old_ms) => old_ms.is_some(),
            (Condition::Gt, old_ms) => old_ms.is_some_and(|old_ms| new_ms > old_ms),
            (Condition::Lt, old_ms) => old_ms.is_none_or(|old_ms| new_ms < old_ms),
        }
    }
}

/// The arguments of HEXPIRE and SEXPIRE after the time.
pub(super) struct ExpireOptions<'a> {
    args: Args<'a>,
    /// The NX, XX, GT or LT conditions. There can be two, because Valkey allows XX together with GT or LT.
    conditions: [Option<Condition>; 2],
    first: usize,
    count: usize,
}

impl<'a> ExpireOptions<'a> {
    pub(super) fn parse(args: &Args<'a>, family: &FieldKeywords) -> Result<Self, Error> {
        let mut options = ExpireOptions { args: *args, conditions: [None; 2], first: 0, count: 0 };
        let at = 3 + args.iter_from(3).take_while(|word| options.take_condition(word)).count();
        let not_positive = || Error::with(format!("ERR Parameter `{}` should be greater than 0", family.count_name));
        (options.first, options.count) = (at + 2, family.count(args, at)?.ok_or_else(not_positive)?);
        let end = options.first + options.count;
        if end > args.len() || !args.iter_from(end).all(|word| options.take_condition(word)) {
            return Err(family.count_mismatch_error());
        }
        Ok(options)
    }

    /// Accepts `word` if it is a condition that is compatible with the earlier ones.
    fn take_condition(&mut self, word: &[u8]) -> bool {
        use Condition::{Gt, Lt, Xx};
        let Some(new) = Condition::from_word(word) else { return false };
        match (self.conditions, new) {
            ([None, _], _) => self.conditions[0] = Some(new),
            ([Some(Xx), None], Gt | Lt) | ([Some(Gt | Lt), None], Xx) => self.conditions[1] = Some(new),
            _ => return self.conditions.contains(&Some(new)),
        }
        true
    }

    pub(super) fn fields(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.args.iter_from(self.first).take(self.count)
    }

    /// Returns whether the new expiry replaces the old one.
    pub(super) fn conditions_hold(&self, old_ms: Option<u64>, new_ms: u64) -> bool {
        self.conditions.iter().flatten().all(|condition| condition.holds(old_ms, new_ms))
    }
}

/// How HSETEX and SADDEX change the expiries of their fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Unspecified,
    Keep,
    At(u64),
}

/// The arguments of HSETEX and SADDEX.
pub(super) struct AddOptions<'a> {
    args: Args<'a>,
    /// `Some(true)` for FXX (all fields must exist), `Some(false)` for FNX (none may exist).
    must_exist: Option<bool>,
    /// `Some(true)` for XX (the key must exist), `Some(false)` for NX (it must not).
    pub key_must_exist: Option<bool>,
    pub lifetime: Lifetime,
    /// The argument index of the first field. `len` is the total number of field and value arguments. `width` is the
    /// number of arguments per field.
    first: usize,
    len: usize,
    width: usize,
}

impl<'a> AddOptions<'a> {
    pub(super) fn parse(args: &Args<'a>, family: &FieldKeywords, keys: &KeyView<'_>) -> Result<Self, Error> {
        let width = family.add_width;
        let mut options = AddOptions {
            args: *args,
            must_exist: None,
            key_must_exist: None,
            lifetime: Lifetime::Unspecified,
            first: 0,
            len: 0,
            width,
        };
        let mut i = 2;
        while i < args.len() {
            i += options.parse_option(i, family, keys)?;
        }
        if options.len > 0 && i == args.len() { Ok(options) } else { Err(Error::arity(family.add_command)) }
    }

    /// Parses the option at argument `i`. Returns the number of arguments it consumes.
    fn parse_option(&mut self, i: usize, family: &FieldKeywords, keys: &KeyView<'_>) -> Result<usize, Error> {
        let FieldKeywords { keyword, add_command, if_all, if_none, .. } = *family;
        let args = self.args;
        let time = TimeForm::from_word(args.get(i));
        // Valkey accepts a repeated option, and passes it on to its replicas.
        let may_repeat = keys.is_from_primary();
        if time.is_some() || args.is(i, "keepttl") {
            if self.lifetime != Lifetime::Unspecified && !may_repeat {
                return Err(Error::text("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"));
            }
            self.lifetime = Lifetime::Keep;
            let Some(form) = time else { return Ok(1) };
            let amount = args.opt(i + 1).ok_or(Error::text("ERR missing expire time"))?;
            self.lifetime = Lifetime::At(parse_field_expiry_ms(form, amount, keys, add_command)?);
            Ok(2)
        } else if args.is(i, if_all) || args.is(i, if_none) {
            match self.must_exist.replace(args.is(i, if_all)) {
                None => Ok(1),
                Some(_) if may_repeat => Ok(1),
                Some(_) => {
                    Err(Error::with(format!("ERR Only one of {if_all} or {if_none} arguments can be specified")))
                }
            }
        } else if family.has_key_conditions && (args.is(i, "nx") || args.is(i, "xx")) {
            let wanted = args.is(i, "xx");
            if self.key_must_exist.replace(wanted) == Some(!wanted) { Err(Error::Syntax) } else { Ok(1) }
        } else if self.len == 0 && !args.is(i, keyword) {
            Err(Error::concat(&[b"ERR unknown argument: ", c_string(args.get(i))]))
        } else if self.len > 0 || i + 2 + self.width > args.len() {
            Err(Error::arity(add_command))
        } else {
            let count = family.count(&args, i)?.filter(|count| *count <= i32::MAX as usize);
            let count = count.ok_or_else(|| Error::with(format!("ERR invalid number of {keyword}")))?;
            (self.first, self.len) = (i + 2, count * self.width);
            Ok(2 + self.len)
        }
    }

    /// Returns the fields, each followed by its value if it has one.
    pub(super) fn data(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.args.iter_from(self.first).take(self.len)
    }

    pub(super) fn fields(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.data().step_by(self.width)
    }

    /// Returns whether the FXX or FNX condition (MXX or MNX for sets) holds, or true if none was given.
    pub(super) fn conditions_hold(&self, exists: impl Fn(&[u8]) -> bool) -> bool {
        self.must_exist.is_none_or(|wanted| self.fields().all(|field| exists(field) == wanted))
    }
}
