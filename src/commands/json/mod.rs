//! The JSON commands. Replies and error texts are those of Redis 8.8, where many errors have no code.
//!
//! With a JSONPath, a command replies with one result for each selected value, which is null if the value has another
//! type. With a legacy path it replies with one result: that of the first value if it reads, and of the last if it writes.
//!
//! Unlike in Redis, a command that fails changes nothing.

mod arrays;
mod delete;
mod draft;
mod get;
mod inspect;
mod merge;
mod reply;
mod scalars;
mod selection;
mod set;
#[cfg(test)]
mod tests;

pub(crate) use arrays::{arrappend, arrindex, arrinsert, arrpop, arrtrim};
pub(crate) use delete::{clear, del};
pub(crate) use get::{get, mget, resp};
pub(crate) use inspect::{arrlen, debug_help, debug_memory, objkeys, objlen, strlen, value_type};
pub(crate) use merge::merge;
pub(crate) use scalars::{numincrby, nummultby, numpowby, strappend, toggle};
pub(crate) use set::{is_root, mset, set};
use smallvec::SmallVec;

use super::{Error, Outcome};
use crate::keyspace::{KeyView, ValueError};
use crate::resp::Args;
use crate::types::json::path::{self, Budget, Overrun, Path, SyntaxError};
use crate::types::json::{Document, Json, Limit, MAX_DEPTH, MAX_STORED_DEPTH, Precision};
use crate::types::numbers::parse_i64;
use crate::types::value::CollectionRef;

const WRONG_KEY_TYPE: Error = Error::text("Existing key has wrong Redis type");
const NO_KEY: Error = Error::text("ERR could not perform this operation on a key that doesn't exist");
const NO_PATH: Error = Error::text("ERR Path does not exist");
const NO_ARRAY: Error = Error::text("ERR Path does not exist or not an array");
const NOT_A_STRING: Error = Error::text("WRONGTYPE wrong type of path value - expected string");

/// If a path selects more values, they are counted first and then found again. A refused path so takes no memory, and
/// any other no more than it needs.
const MAX_UNCOUNTED_MATCHES: usize = if cfg!(test) { 4 } else { 512 << 10 };

/// One item for each value that a path selects. Most paths select one.
type PerMatch<T> = SmallVec<T, 2>;

impl From<Limit> for Error {
    fn from(limit: Limit) -> Error {
        Error::with(format!("ERR {limit}"))
    }
}

impl From<Overrun> for Error {
    fn from(overrun: Overrun) -> Error {
        Error::with(format!("ERR {overrun}"))
    }
}

impl From<SyntaxError> for Error {
    fn from(error: SyntaxError) -> Error {
        Error::with(error.to_string())
    }
}

fn utf8(arg: &[u8]) -> Result<&str, Error> {
    str::from_utf8(arg).map_err(|_| Error::text("Couldn't parse as UTF-8 string"))
}

fn integer(arg: &[u8]) -> Result<i64, Error> {
    parse_i64(arg).ok_or(Error::text("Couldn't parse as integer"))
}

/// Returns the path at argument `index`, which defaults to the root in the legacy syntax.
fn path_or_root<'a>(args: &Args<'a>, index: usize) -> &'a [u8] {
    args.opt(index).unwrap_or(b".")
}

fn parse_path(text: &[u8]) -> Result<Path<'_>, Error> {
    Ok(Path::parse(utf8(text)?)?)
}

/// Adds the code `ERR` to a parser's message, as some commands of Redis do.
fn with_code(error: Error) -> Error {
    Error::concat(&[b"ERR ", error.message()])
}

/// The limits for one command. A primary's command has wider ones, because refusing it would lose the write.
#[derive(Clone, Copy)]
struct Limits {
    is_from_primary: bool,
    request_bytes: usize,
}

impl Limits {
    fn of(keys: &KeyView<'_>, args: &Args<'_>) -> Limits {
        Limits { is_from_primary: keys.is_from_primary(), request_bytes: args.request_bytes() }
    }

    fn budget(self, root_bytes: usize) -> Budget {
        if self.is_from_primary { Budget::UNLIMITED } else { Budget::new(root_bytes + self.request_bytes) }
    }

    fn max_depth(self) -> usize {
        if self.is_from_primary { MAX_STORED_DEPTH } else { MAX_DEPTH }
    }

    /// Checks that a value of `depth` may be stored inside `levels` arrays and objects.
    fn check_depth(self, levels: usize, depth: usize) -> Result<(), Limit> {
        if depth == 0 || levels + depth <= self.max_depth() { Ok(()) } else { Err(Limit::Depth) }
    }

    fn parse(self, text: &[u8], precision: Option<Precision>) -> Result<Document, Error> {
        Document::parse(utf8(text)?, self.max_depth(), precision).map_err(|error| Error::with(error.to_string()))
    }
}

fn root_of(document: CollectionRef<'_, Document>) -> Json<'_> {
    match document {
        CollectionRef::Packed(bytes) => Json::Packed(bytes),
        CollectionRef::Full(document) => document.root(),
    }
}

fn key_error(error: ValueError) -> Error {
    Error::of_value(error, WRONG_KEY_TYPE)
}

/// Returns the document at `key` for a read command.
fn read<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<Json<'k>>, Error> {
    Ok(keys.collection::<Document>(key).map_err(key_error)?.map(root_of))
}

/// Returns the values that `path` selects.
fn select<'a>(path: &Path<'_>, root: Json<'a>, budget: &mut Budget) -> Result<PerMatch<Json<'a>>, Error> {
    let (mut values, mut count) = (PerMatch::new(), 0);
    path.select(root, budget, |value, _| {
        count += 1;
        if count <= MAX_UNCOUNTED_MATCHES {
            values.push(value);
        }
        true
    })?;
    if count > values.len() {
        values = PerMatch::with_capacity(count);
        path.select(root, &mut { Budget::UNLIMITED }, |value, _| {
            values.push(value);
            true
        })?;
    }
    Ok(values)
}

/// The values for which a read command replies.
enum Selected<'a> {
    /// The key is missing. The path is in the legacy syntax or not.
    NoKey {
        is_legacy: bool,
    },
    /// The first value of a legacy path.
    First(Option<Json<'a>>),
    All(PerMatch<Json<'a>>),
}

/// The result of a read command's path.
struct Found<'a> {
    selected: Selected<'a>,
    /// The work that the command may still do.
    budget: Budget,
    root_bytes: usize,
}

impl Found<'_> {
    /// Checks the size of a reply that has `bytes` for each value.
    fn check_reply_size(&self, bytes: fn(Json<'_>) -> usize) -> Outcome {
        let Selected::All(values) = &self.selected else { return Ok(()) };
        reply::check_size(values.iter().copied().map(bytes).sum(), self.root_bytes)
    }
}

/// Applies a path to the document at `key`.
fn query<'k>(keys: &'k mut KeyView<'_>, args: &Args<'_>, key: &[u8], text: &[u8]) -> Result<Found<'k>, Error> {
    let limits = Limits::of(keys, args);
    let Some(root) = read(keys, key)? else {
        let selected = Selected::NoKey { is_legacy: path::is_legacy(text) };
        return Ok(Found { selected, budget: limits.budget(0), root_bytes: 0 });
    };
    let (path, mut budget) = (parse_path(text)?, limits.budget(root.text_len()));
    let selected = if path.is_legacy() {
        Selected::First(path.first(root, &mut budget)?)
    } else {
        Selected::All(select(&path, root, &mut budget)?)
    };
    Ok(Found { selected, budget, root_bytes: root.text_len() })
}
