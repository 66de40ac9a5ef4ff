//! The arguments of HOTKEYS START. Limits and error texts are those of Redis 8.8.

use std::collections::BTreeSet;

use crate::commands::Error;
use crate::commands::identity::Mode;
use crate::commands::options::slot;
use crate::resp::Args;
use crate::slots::SLOTS;
use crate::types::numbers::parse_i64;

const DEFAULT_COUNT: usize = 10;
const MAX_COUNT: usize = 64;
const MAX_DURATION_SECONDS: usize = 1_000_000;
const MAX_SAMPLE_RATIO: usize = i32::MAX as usize;

#[derive(Clone, Default)]
pub struct Options {
    pub(super) cpu: bool,
    pub(super) net: bool,
    /// The number of keys to report per metric.
    pub(super) count: usize,
    pub(super) duration_ms: Option<u64>,
    /// The sampling ratio: one in n commands has its keys counted.
    pub(super) sample_ratio: usize,
    /// The selected slots in ascending order, or `None` for all.
    pub(super) slots: Option<Vec<u16>>,
    /// Whether the BACKGROUND option was given, a Basalt extension that lets monitoring tools track keys without
    /// disturbing users. HOTKEYS START and HOTKEYS RESET may always replace background tracking. Background tracking
    /// never replaces the result of an ordinary HOTKEYS START.
    pub is_background: bool,
}

impl Options {
    pub fn parse(args: &Args<'_>, mode: Mode) -> Result<Options, Error> {
        let mut options = Options { count: DEFAULT_COUNT, sample_ratio: 1, ..Options::default() };
        let mut at = options.parse_metrics(args)?;
        while at < args.len() {
            if args.is(at, "background") {
                options.is_background = true;
                at += 1;
                continue;
            }
            let value = args.opt(at + 1).ok_or(Error::Syntax)?;
            if args.is(at, "count") {
                options.count = parse_bounded_option("COUNT", value, MAX_COUNT)?;
            } else if args.is(at, "duration") {
                options.duration_ms =
                    Some(parse_bounded_option("DURATION", value, MAX_DURATION_SECONDS)? as u64 * 1000);
            } else if args.is(at, "sample") {
                options.sample_ratio =
                    parse_positive(value, MAX_SAMPLE_RATIO).ok_or(Error::text("ERR SAMPLE ratio must be positive"))?;
            } else if args.is(at, "slots") {
                if !matches!(mode, Mode::Cluster) {
                    return Err(Error::text("ERR SLOTS parameter cannot be used in non-cluster mode"));
                }
                if options.slots.is_some() {
                    return Err(Error::text("ERR SLOTS parameter already specified"));
                }
                at += options.slots.insert(parse_slots(args, at + 1)?).len();
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        Ok(options)
    }

    /// Parses METRICS and returns the index of the next option. As in Redis, an unknown metric next to a known one is
    /// ignored.
    fn parse_metrics(&mut self, args: &Args<'_>) -> Result<usize, Error> {
        if args.len() < 4 || !args.is(2, "metrics") {
            return Err(Error::text("ERR METRICS parameter is required"));
        }
        let end = 4 + parse_positive(args.get(3), 2).ok_or(Error::text("ERR METRICS count must be > 0 and <= 2"))?;
        if end > args.len() {
            return Err(Error::text("ERR METRICS count does not match number of metric types provided"));
        }
        let is_named = |metric: &str| match (4..end).filter(|at| args.is(*at, metric)).count() {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Error::with(format!("ERR METRICS {metric} defined more than once!"))),
        };
        (self.cpu, self.net) = (is_named("CPU")?, is_named("NET")?);
        if !self.cpu && !self.net {
            return Err(Error::text("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
        }
        Ok(end)
    }
}

/// Parses a count at argument `at`, followed by that many slots.
fn parse_slots(args: &Args<'_>, at: usize) -> Result<Vec<u16>, Error> {
    let count = parse_bounded_option("SLOTS count", args.get(at), SLOTS.into())?;
    if at + count >= args.len() {
        return Err(Error::text("ERR not enough slot numbers provided"));
    }
    let mut slots = BTreeSet::new();
    for word in args.iter_from(at + 1).take(count) {
        if !slots.insert(slot(word)?) {
            return Err(Error::text("ERR duplicate slot number"));
        }
    }
    Ok(slots.into_iter().collect())
}

fn parse_positive(word: &[u8], max: usize) -> Option<usize> {
    usize::try_from(parse_i64(word)?).ok().filter(|number| (1..=max).contains(number))
}

fn parse_bounded_option(name: &str, word: &[u8], max: usize) -> Result<usize, Error> {
    parse_positive(word, max).ok_or_else(|| Error::with(format!("ERR {name} must be between 1 and {max}")))
}
