//! The arguments of MIGRATE. `shard/server/migrate/` runs it.

use std::ops::Range;
use std::time::Duration;

use crate::commands::Error;
use crate::commands::keys::KeyRange;
use crate::commands::options::int;
use crate::resp::Args;

const KEY_INDEX: usize = 3;
const FIRST_OPTION_INDEX: usize = 6;
/// The timeout to use if the `timeout` argument is zero or negative.
const DEFAULT_TIMEOUT_MS: u64 = 1000;

const KEY_WITH_KEYS_OPTION_ERROR: Error =
    Error::text("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string");

/// One option of MIGRATE. The ranges hold argument indices.
enum Clause {
    Copy,
    Replace,
    Auth(Range<usize>),
    Keys(Range<usize>),
    /// All remaining arguments, starting at an unknown option or one that lacks its values.
    Invalid(Range<usize>),
}

fn clauses(args: &Args<'_>) -> impl Iterator<Item = Clause> {
    let (mut next, end) = (FIRST_OPTION_INDEX, args.len());
    std::iter::from_fn(move || {
        let at = next;
        let clause;
        (clause, next) = match end.saturating_sub(at) {
            0 => return None,
            _ if args.is(at, "copy") => (Clause::Copy, at + 1),
            _ if args.is(at, "replace") => (Clause::Replace, at + 1),
            _ if args.is(at, "keys") => (Clause::Keys(at + 1..end), end),
            2.. if args.is(at, "auth") => (Clause::Auth(at + 1..at + 2), at + 2),
            3.. if args.is(at, "auth2") => (Clause::Auth(at + 1..at + 3), at + 3),
            _ => (Clause::Invalid(at..end), end),
        };
        Some(clause)
    })
}

/// MIGRATE host port <key | ""> destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS
/// key [key ...]]
pub(crate) struct Options {
    /// The database number on the target server. Only the target checks that this database exists.
    pub database: i64,
    /// The maximum time without progress.
    pub timeout: Duration,
    pub copy: bool,
    pub replace: bool,
    /// Indices of the arguments to send with AUTH to the target server. Empty if there are none.
    pub credentials: Range<usize>,
    /// Indices of the keys.
    pub keys: Range<usize>,
}

impl Options {
    pub(crate) fn parse(args: &Args<'_>) -> Result<Options, Error> {
        let (mut copy, mut replace, mut credentials, mut keys) = (false, false, 0..0, KEY_INDEX..KEY_INDEX + 1);
        for clause in clauses(args) {
            match clause {
                Clause::Copy => copy = true,
                Clause::Replace => replace = true,
                Clause::Auth(range) => credentials = range,
                Clause::Keys(range) if args.get(KEY_INDEX).is_empty() => keys = range,
                Clause::Keys(_) => return Err(KEY_WITH_KEYS_OPTION_ERROR),
                Clause::Invalid(_) => return Err(Error::Syntax),
            }
        }
        let timeout_ms = u64::try_from(int(args.get(5))?).ok().filter(|ms| *ms > 0).unwrap_or(DEFAULT_TIMEOUT_MS);
        let (database, timeout) = (int(args.get(4))?, Duration::from_millis(timeout_ms));
        Ok(Options { database, timeout, copy, replace, credentials, keys })
    }
}

/// Returns the position of the single key of a MIGRATE, or `None` if the command uses the KEYS option.
pub(crate) fn single_key(args: &Args<'_>) -> Option<KeyRange> {
    (!matches!(clauses(args).last(), Some(Clause::Keys(_)))).then(|| KeyRange::one(KEY_INDEX))
}

/// Returns the keys after KEYS.
pub(crate) fn listed_keys(args: &Args<'_>) -> Option<KeyRange> {
    let Clause::Keys(keys) = clauses(args).last()? else { return None };
    KeyRange::consecutive(keys).filter(|_| args.get(KEY_INDEX).is_empty())
}

/// Returns the indices of credentials, and of arguments that may be misplaced credentials, in ascending order.
pub(crate) fn secret_arg_indices(args: &Args<'_>) -> Vec<usize> {
    let hidden = clauses(args).flat_map(|clause| match clause {
        Clause::Auth(range) | Clause::Invalid(range) => range,
        Clause::Copy | Clause::Replace | Clause::Keys(_) => 0..0,
    });
    hidden.collect()
}
