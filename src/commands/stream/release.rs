//! XNACK: returns pending entries to their group, so that any consumer can claim them at once.

use std::ops::Range;

use super::{no_key_or_group_error, parse_id, stream_for_write};
use crate::commands::error::c_string;
use crate::commands::options::{int, keyword};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::stream::Pending;

/// What a release does to an entry's delivery count.
#[derive(Clone, Copy)]
enum Count {
    /// SILENT: the last delivery does not count.
    Decrement,
    /// FAIL
    Keep,
    /// FATAL, which sets the highest count, or RETRYCOUNT.
    Set(i64),
}

struct Release {
    count: Count,
    /// Whether an entry that is not pending may be released.
    force: bool,
    /// Indices of the IDs.
    ids: Range<usize>,
}

impl Release {
    fn parse(args: &Args<'_>) -> Result<Release, Error> {
        const MODES: [(&[u8], Count); 3] =
            [(b"silent", Count::Decrement), (b"fail", Count::Keep), (b"fatal", Count::Set(i64::MAX))];
        let count = keyword(args.get(3), &MODES).ok_or(Error::text("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let mut release = Release { count, force: false, ids: 0..0 };
        let mut i = 4;
        while i < args.len() {
            i = match args.opt(i + 1) {
                Some(value) if args.is(i, "ids") => {
                    let ids = int(value).ok().filter(|ids| *ids > 0);
                    let ids = ids.ok_or(Error::text("ERR numids must be a positive integer"))? as usize;
                    if ids > args.len() - i - 2 {
                        return Err(Error::text("ERR number of IDs doesn't match numids"));
                    }
                    release.ids = i + 2..i + 2 + ids;
                    release.ids.end
                }
                Some(value) if args.is(i, "retrycount") => {
                    release.count = match int(value)? {
                        ..0 => return Err(Error::text("ERR Invalid RETRYCOUNT value, must be >= 0")),
                        count => Count::Set(count),
                    };
                    i + 2
                }
                _ if args.is(i, "force") => {
                    release.force = true;
                    i + 1
                }
                _ => return Err(Error::concat(&[b"ERR Unrecognized XNACK option '", c_string(args.get(i)), b"'"])),
            };
        }
        if release.ids.is_empty() {
            return Err(Error::text("ERR syntax error, expected IDS keyword"));
        }
        release.ids.clone().try_for_each(|i| parse_id(args.get(i)).map(drop))?;
        Ok(release)
    }
}

/// XNACK key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]
pub(crate) fn xnack(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, name) = (args.get(1), args.get(2));
    let parts = stream_for_write(&mut ctx.keys, key)?.and_then(|stream| stream.parts_mut(name));
    let (log, group) = parts.ok_or_else(|| no_key_or_group_error(key, name))?;
    let release = Release::parse(args)?;
    let mut released = 0;
    for i in release.ids {
        let id = parse_id(args.get(i))?;
        let before = match group.get_pending(id) {
            Some(pending) => pending.deliveries,
            None if release.force && log.contains(id) => 0,
            None => continue,
        };
        let deliveries = match release.count {
            Count::Decrement => (before - 1).max(0),
            Count::Keep => before,
            Count::Set(count) => count,
        };
        group.set_pending(id, Pending::released(deliveries));
        released += 1;
    }
    if released > 0 {
        ctx.keys.wake_blocked(key);
        ctx.keys.touch_modified(key);
    }
    ctx.changed(released);
    ctx.out.int(released as i64);
    Ok(())
}
