//! Key extraction: finds which arguments of a command are keys.
//!
//! It relies only on the key specifications in the command table and does not allocate. Routing uses [`single_key`] or
//! [`for_each_key`]; COMMAND GETKEYSANDFLAGS also needs the access flags of each key.
//!
//! A handler may touch only the keys found here, because only these are locked and fetched from other shards. To keep
//! the two in agreement, keys that follow an option are found by the handler's own parser ([`KeySpec::parser`]).
//!
//! The argument count must already be checked ([`Command::accepts_arg_count`]). A key count or range that still does
//! not fit the arguments is an error, never a panic.

use super::spec::{BeginSearch, Command, FindKeys, KeyAccess, KeySpec};
use super::string::Comparison;
use crate::resp::Args;
use crate::types::numbers::parse_u64;

/// The arguments do not match a key specification, for example because a key count is not a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidKeys;

/// The argument indices of the keys that one key specification describes: every `step`-th index from `first` to `last`,
/// both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub first: usize,
    pub last: usize,
    pub step: usize,
}

impl KeyRange {
    /// Returns the range of a single key.
    pub fn one(index: usize) -> KeyRange {
        KeyRange { first: index, last: index, step: 1 }
    }

    /// Returns a range of consecutive keys, or `None` if `keys` is empty.
    pub fn consecutive(keys: std::ops::Range<usize>) -> Option<KeyRange> {
        (!keys.is_empty()).then(|| KeyRange { first: keys.start, last: keys.end - 1, step: 1 })
    }

    /// Returns the argument indices in ascending order.
    #[inline]
    pub fn indices(self) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(self.first), move |index| Some(index + self.step))
            .take_while(move |index| *index <= self.last)
    }
}

/// Returns the index of the command's key if every call has exactly one key at a fixed position. Most commands are
/// routed this way.
#[inline]
pub(crate) const fn single_key(command: &Command) -> Option<u8> {
    match command.keys {
        [KeySpec { begin: BeginSearch::Index(index), find: FindKeys::Range { last: 0, .. }, access, .. }]
            if !access.has(KeyAccess::NOT_KEY) =>
        {
            Some(*index)
        }
        _ => None,
    }
}

/// Returns the key positions that `spec` describes. Returns `None` if the option that introduces the keys is absent, if
/// the key count is zero, or if `spec` is marked NOT_KEY.
#[inline]
pub(crate) fn key_range(spec: &KeySpec, args: &Args<'_>) -> Result<Option<KeyRange>, InvalidKeys> {
    match *spec {
        _ if spec.access.has(KeyAccess::NOT_KEY) => Ok(None),
        // Most specifications name one key at a fixed position.
        KeySpec { parser: None, begin: BeginSearch::Index(index), find: FindKeys::Range { last: 0, .. }, .. }
            if usize::from(index) < args.len() =>
        {
            Ok(Some(KeyRange::one(index.into())))
        }
        _ => spec_arg_range(spec, args),
    }
}

#[inline]
fn spec_arg_range(spec: &KeySpec, args: &Args<'_>) -> Result<Option<KeyRange>, InvalidKeys> {
    let begin = match (spec.parser, spec.begin) {
        (Some(parser), _) => return Ok(parser(args)),
        (None, BeginSearch::Index(index)) => index as usize,
        (None, BeginSearch::Keyword(..) | BeginSearch::Unknown) => return Ok(None),
    };
    let (first, last, step) = match spec.find {
        // An open-ended key range may be empty, like the source keys of PFMERGE.
        FindKeys::Range { last: -1, .. } if begin == args.len() => return Ok(None),
        FindKeys::Range { last, step, .. } => (begin, range_end(begin, last, args.len())?, step),
        FindKeys::Counted { count, first, step } => {
            let count = key_count(begin + count as usize, args)?;
            if count == 0 {
                return Ok(None);
            }
            let (first, step) = (begin + first as usize, step.max(1));
            let span = (count - 1).checked_mul(step as usize).ok_or(InvalidKeys)?;
            (first, first.checked_add(span).ok_or(InvalidKeys)?, step)
        }
        FindKeys::Unknown => return Ok(None),
    };
    let fits = first <= last && last < args.len();
    if fits { Ok(Some(KeyRange { first, last, step: step.max(1) as usize })) } else { Err(InvalidKeys) }
}

fn range_end(first: usize, last: i8, len: usize) -> Result<usize, InvalidKeys> {
    let distance = last.unsigned_abs() as usize;
    if last >= 0 { Ok(first + distance) } else { len.checked_sub(distance).ok_or(InvalidKeys) }
}

fn key_count(index: usize, args: &Args<'_>) -> Result<usize, InvalidKeys> {
    let count = args.opt(index).and_then(parse_u64).ok_or(InvalidKeys)?;
    usize::try_from(count).map_err(|_| InvalidKeys)
}

/// Returns all keys of a command as (argument index, access flags), in the order of the specifications.
pub(crate) fn keys<'a>(command: &'a Command, args: &Args<'a>) -> Result<Keys<'a>, InvalidKeys> {
    for spec in command.keys {
        key_range(spec, args)?;
    }
    Ok(Keys { command, args: *args, next_spec: 0, current: None })
}

/// Checks all key specifications, and returns whether the access flags of any key satisfy `is_wanted`.
#[inline]
pub(crate) fn has_access(
    command: &Command,
    args: &Args<'_>,
    is_wanted: impl Fn(KeyAccess) -> bool,
) -> Result<bool, InvalidKeys> {
    command.keys.iter().try_fold(false, |found, spec| {
        let has_keys = key_range(spec, args)?.is_some();
        Ok(found || has_keys && is_wanted(access(command, spec, args)))
    })
}

/// Calls `f` with the argument index of each key. Stops at the first specification that the arguments do not match.
#[inline]
pub(crate) fn for_each_key(command: &Command, args: &Args<'_>, mut f: impl FnMut(usize)) -> Result<(), InvalidKeys> {
    for spec in command.keys {
        if let Some(range) = key_range(spec, args)? {
            range.indices().for_each(&mut f);
        }
    }
    Ok(())
}

/// Calls `f` with the index of each argument whose hash slot routes the command in a cluster: keys, sharded pub/sub
/// channels and CLUSTERSCAN cursors. Invalid arguments are left for the handler to reject.
#[inline]
pub(crate) fn for_each_routing_arg(command: &Command, args: &Args<'_>, f: impl FnMut(usize)) {
    // The initial CLUSTERSCAN cursor, 0, does not identify a slot.
    if command.name == "clusterscan" && args.is(1, "0") {
        return;
    }
    command.keys.iter().filter_map(|spec| spec_arg_range(spec, args).ok()?).flat_map(KeyRange::indices).for_each(f);
}

/// The iterator returned by [`keys`].
#[derive(Clone)]
pub(crate) struct Keys<'a> {
    command: &'a Command,
    args: Args<'a>,
    next_spec: usize,
    /// The remaining keys of the current specification, and their access flags.
    current: Option<(KeyRange, KeyAccess)>,
}

impl Iterator for Keys<'_> {
    type Item = (usize, KeyAccess);

    fn next(&mut self) -> Option<(usize, KeyAccess)> {
        loop {
            if let Some((range, access)) = &mut self.current {
                if range.first <= range.last {
                    let index = range.first;
                    range.first += range.step;
                    return Some((index, *access));
                }
                self.current = None;
            }
            let spec = self.command.keys.get(self.next_spec)?;
            self.next_spec += 1;
            if let Ok(Some(range)) = key_range(spec, &self.args) {
                self.current = Some((range, access(self.command, spec, &self.args)));
            }
        }
    }
}

/// Returns the access flags of `spec`'s keys for these specific arguments.
fn access(command: &Command, spec: &KeySpec, args: &Args<'_>) -> KeyAccess {
    let reads = KeyAccess::RO.or(KeyAccess::ACCESS);
    let overwrites = KeyAccess::OW.or(KeyAccess::UPDATE);
    let changes = KeyAccess::RW.or(KeyAccess::ACCESS).or(KeyAccess::UPDATE);
    if !spec.access.has(KeyAccess::VARIABLE_FLAGS) {
        return KeyAccess(spec.access.0 & !KeyAccess::INCOMPLETE.0);
    }
    match command.name {
        "set" if (3..args.len()).any(|i| args.is(i, "get")) => changes,
        "set" if args.iter_from(3).any(|word| Comparison::from_word(word).is_some()) => {
            KeyAccess::RW.or(KeyAccess::UPDATE)
        }
        "set" => overwrites,
        "delex" if args.len() == 2 => KeyAccess::RM.or(KeyAccess::DELETE),
        "delex" => KeyAccess::RW.or(KeyAccess::DELETE),
        "bitfield" if bitfield_only_reads(args) => reads,
        _ => changes,
    }
}

/// Returns whether all operations of a BITFIELD are well-formed GETs. Anything doubtful counts as a write.
fn bitfield_only_reads(args: &Args<'_>) -> bool {
    let mut i = 2;
    while i < args.len() {
        let remaining = args.len() - i - 1;
        if args.is(i, "get") && remaining >= 2 {
            i += 3;
        } else if args.is(i, "overflow") && remaining >= 1 {
            i += 2;
        } else {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::lookup::Commands;
    use crate::commands::{Group, Handler, Server};
    use crate::resp::OwnedArgs;

    fn args_from_line(line: &str) -> OwnedArgs {
        line.split_whitespace().collect()
    }

    /// Returns the keys of a call as `index:flags`.
    fn describe_keys(line: &str) -> Vec<String> {
        let args = args_from_line(line);
        let (_, command) = Commands::new().resolve(&args.args()).expect(line);
        let keys = keys(command, &args.args()).expect(line);
        keys.map(|(i, access)| format!("{i}:{}", access.names().collect::<Vec<_>>().join(" "))).collect()
    }

    #[test]
    fn keys_are_found_in_fixed_and_open_ended_ranges() {
        assert_eq!(describe_keys("get k"), ["1:RO access"]);
        assert_eq!(describe_keys("MGET a b c"), ["1:RO access", "2:RO access", "3:RO access"]);
        assert_eq!(describe_keys("mset a 1 b 2"), ["1:OW update", "3:OW update"]);
        assert_eq!(describe_keys("mset a 1 b"), ["1:OW update", "3:OW update"]);
        assert_eq!(describe_keys("lcs a b len"), ["1:RO access", "2:RO access"]);
        assert_eq!(describe_keys("rename a b"), ["1:RW access delete", "2:OW update"]);
        assert_eq!(describe_keys("bitop and d a b"), ["2:OW update", "3:RO access", "4:RO access"]);
        assert_eq!(describe_keys("object encoding k"), ["2:RO"]);
        assert_eq!(describe_keys("memory usage k samples 5"), ["2:RO"]);
        assert_eq!(describe_keys("sintercard 2 a b limit 5"), ["2:RO access", "3:RO access"]);
        assert_eq!(describe_keys("sort k by w_* limit 0 store store d get a"), ["1:RO access"]);
        assert_eq!(describe_keys("sort k store store store d get #"), ["1:RO access", "5:OW update"]);
        assert_eq!(describe_keys("sort_ro k by w_*"), ["1:RO access"]);
        assert!(describe_keys("ping").is_empty());
    }

    #[test]
    fn single_key_requires_one_key_at_a_fixed_index() {
        let single = |line: &str| {
            let args = args_from_line(line);
            let (_, command) = Commands::new().resolve(&args.args()).expect(line);
            single_key(command)
        };
        assert_eq!(single("get k"), Some(1));
        assert_eq!(single("object freq k"), Some(2));
        for line in ["mget k", "mset k v", "lcs a b", "rename a b", "bitop not a b", "ping", "scan 0"] {
            assert_eq!(single(line), None, "{line}");
        }
    }

    #[test]
    fn access_depends_on_the_options() {
        assert_eq!(describe_keys("set k v"), ["1:OW update"]);
        assert_eq!(describe_keys("set k get"), ["1:OW update"]);
        assert_eq!(describe_keys("set k v nx GET"), ["1:RW access update"]);
        assert_eq!(describe_keys("bitfield k"), ["1:RO access"]);
        assert_eq!(describe_keys("bitfield k get u8 0 overflow wrap GET u4 #1"), ["1:RO access"]);
        assert_eq!(describe_keys("bitfield k get u8 0 set u8 0 1"), ["1:RW access update"]);
        assert_eq!(describe_keys("bitfield k get u8"), ["1:RW access update"]);
    }

    fn indices(spec: KeySpec, line: &str) -> Result<Vec<usize>, InvalidKeys> {
        let specs: &'static [KeySpec] = Box::leak(Box::new([spec]));
        let command = Command::new("test", -3, Group::Generic, Handler::Server(Server::Ping)).keys(specs);
        let mut called = Vec::new();
        let args = args_from_line(line);
        for_each_key(&command, &args.args(), |i| called.push(i))?;
        Ok(called)
    }

    const fn spec(begin: BeginSearch, find: FindKeys) -> KeySpec {
        KeySpec::new(begin, find, KeyAccess::RO)
    }

    #[test]
    fn keys_are_found_after_a_key_count() {
        let eval = spec(BeginSearch::Index(2), FindKeys::Counted { count: 0, first: 1, step: 1 });
        assert_eq!(indices(eval, "eval s 2 a b c"), Ok(vec![3, 4]));
        assert_eq!(indices(eval, "eval s 0 a"), Ok(vec![]));
        let pairs = spec(BeginSearch::Index(1), FindKeys::Counted { count: 0, first: 1, step: 2 });
        assert_eq!(indices(pairs, "x 2 a 1 b 2"), Ok(vec![2, 4]));
        for line in
            ["eval s 3 a b", "eval s -1 a", "eval s x a", "eval s +1 a", "eval s 18446744073709551615 a", "eval s"]
        {
            let args = args_from_line(line);
            assert_eq!(key_range(&eval, &args.args()), Err(InvalidKeys), "{line}");
        }
    }

    /// A key, member or consumer group that is named like an option must not be mistaken for that option.
    #[test]
    fn keys_after_options() {
        for (line, keys) in [
            ("georadius k 0 0 1 m store d", vec!["1:RO access", "7:OW update"]),
            ("georadius k 0 0 1 m STOREDIST store STORE d", vec!["1:RO access", "9:OW update"]),
            ("georadius k 0 0 1 m store storedist", vec!["1:RO access", "7:OW update"]),
            ("georadius k 0 0 1 m store a store b", vec!["1:RO access", "9:OW update"]),
            ("georadius store 0 0 1 m", vec!["1:RO access"]),
            ("georadiusbymember k store 1 m", vec!["1:RO access"]),
            ("georadiusbymember k store 1 m count 1 storedist storedist", vec!["1:RO access", "8:OW update"]),
            ("xread count 1 streams a b 0 0", vec!["4:RO access", "5:RO access"]),
            ("xread streams streams 0", vec!["2:RO access"]),
            ("xreadgroup group streams c streams k >", vec!["5:RO access"]),
            ("xreadgroup COUNT 1 GROUP g streams STREAMS k >", vec!["7:RO access"]),
            ("xreadgroup group g c count 1 noack", vec![]),
            ("xread streams a b 0", vec![]),
        ] {
            assert_eq!(describe_keys(line), keys, "{line}");
        }
    }
}
