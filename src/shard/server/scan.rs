//! SCAN. The client's shard answers at once if the page lies within its own unlocked keys. Otherwise a task collects
//! the page from the owners of its slots.

use std::rc::Rc;
use std::sync::Arc;

use smallvec::SmallVec;

use super::keys::may_read_keyspace;
use crate::base::clock::Now;
use crate::commands::lookup::CommandId;
use crate::commands::options::int;
use crate::commands::sort::StringList;
use crate::commands::{Error, scan_options};
use crate::keyspace::{Kind, Next, ScannedKey, cursor_of, first_position, position_of, slot_at};
use crate::resp::{Args, Out, Writer};
use crate::session::client::Client;
use crate::shard::data::Data;
use crate::shard::mesh::tasks::{TaskCall, build_reply};
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots::{SLOTS, SlotMap};
use crate::transaction::locks::{Claims, Mode};
use crate::types::glob;
use crate::types::numbers::parse_u64;

/// The options of SCAN.
pub(super) struct ScanOptions {
    pattern: Option<SmallVec<u8, 64>>,
    types: TypeFilter,
    pub count: usize,
}

#[derive(PartialEq)]
enum TypeFilter {
    All,
    Only(Kind),
    /// As in Redis, an unknown name matches no key. It may be the type of a module that this server lacks.
    Unknown,
}

impl Default for ScanOptions {
    fn default() -> ScanOptions {
        ScanOptions { pattern: None, types: TypeFilter::All, count: 10 }
    }
}

impl ScanOptions {
    /// Parses the option at argument `at`, with its value.
    pub(super) fn take(&mut self, args: &Args<'_>, at: usize) -> Result<(), Error> {
        let value = args.opt(at + 1).ok_or(Error::Syntax)?;
        if args.is(at, "count") {
            self.count = usize::try_from(int(value)?).ok().filter(|count| *count > 0).ok_or(Error::Syntax)?;
        } else if args.is(at, "match") {
            self.pattern = (value != b"*").then(|| SmallVec::from(value));
        } else if args.is(at, "type") {
            self.types = Kind::named(value).map_or(TypeFilter::Unknown, TypeFilter::Only);
        } else {
            return Err(Error::Syntax);
        }
        Ok(())
    }

    pub(super) fn has_unknown_type(&self) -> bool {
        self.types == TypeFilter::Unknown
    }

    pub(super) fn pattern(&self) -> Option<&[u8]> {
        self.pattern.as_deref()
    }

    pub(super) fn wants(&self, met: &ScannedKey<'_>) -> bool {
        (self.types == TypeFilter::All || self.types == TypeFilter::Only(met.kind))
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, met.key, glob::Case::Sensitive))
    }
}

/// The part of a page that one shard scans: about `count` keys from the position `cursor`, below slot `end`.
#[derive(Clone, Copy)]
pub(super) struct PagePart {
    pub database: usize,
    pub cursor: u64,
    pub end: u16,
    pub count: usize,
}

/// The progress of one page through the shards.
///
/// If a shard finishes a contiguous range of its slots before COUNT is reached, the scan continues on the owner of the
/// next range. A small data set thus fits in one page, as clients that read only the first page expect.
pub(super) struct Page {
    database: usize,
    /// The position at which the scan resumes, or `None` after the very last slot.
    position: Option<u64>,
    end: u16,
    /// The number of keys that are still to be examined.
    left: usize,
}

impl Page {
    /// Begins a page of about `count` keys below slot `end`.
    pub(super) fn new(database: usize, position: u64, end: u16, count: usize) -> Page {
        Page { database, position: Some(position), end, left: count }
    }

    /// Returns the next part with its owner, or `None` if the page is complete.
    pub(super) fn next_part(&self, slots: &SlotMap) -> Option<(usize, PagePart)> {
        let cursor = self.position.filter(|_| self.left > 0)?;
        let (owner, end) = slots.run_from(slot_at(cursor));
        Some((owner, PagePart { database: self.database, cursor, end: end.min(self.end), count: self.left }))
    }

    /// Records where the scan of a part has stopped, and how many keys it has examined.
    pub(super) fn advance(&mut self, part: PagePart, (next, examined): (Next, usize)) {
        self.position = part.position_after(next);
        self.left = if next == Next::End && part.end < self.end { self.left.saturating_sub(examined) } else { 0 };
    }

    pub(super) fn position(&self) -> Option<u64> {
        self.position
    }
}

impl PagePart {
    fn position_after(self, next: Next) -> Option<u64> {
        match next {
            Next::At(at) => Some(at),
            Next::End => (self.end < SLOTS).then(|| first_position(self.end)),
        }
    }
}

/// Parses `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`, and converts the cursor to a position.
pub(super) fn parse(args: &Args<'_>) -> Result<(u64, ScanOptions), Error> {
    let cursor = parse_u64(args.get(1)).ok_or(Error::text("ERR invalid cursor"))?;
    let mut options = ScanOptions::default();
    (2..args.len()).step_by(2).try_for_each(|at| options.take(args, at))?;
    Ok((position_of(cursor), options))
}

impl Shard {
    /// Answers SCAN from this shard's keys, or starts its task.
    pub(super) fn scan_command(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let Some((part, options)) = local_page(&self.env, &self.gates, &self.data, client, args) else {
            return self.start_call(client, id, args, scan);
        };
        let now = Now { unix_ms: self.env.listing_ms(client.routing), ..self.env.now };
        self.read_keyspace(io, client, id, args, |data, out| {
            scan_options::reply(out, |found| {
                let (next, _) = scan_part(data, now, part, &options, |key| found.push(key));
                part.position_after(next).map_or(0, cursor_of)
            });
        });
    }
}

/// Returns the requested page if this shard can scan all of it now.
fn local_page(
    env: &Env,
    gates: &Gates,
    data: &Data,
    client: &Client,
    args: &Args<'_>,
) -> Option<(PagePart, ScanOptions)> {
    let (cursor, options) = parse(args).ok()?;
    let (owner, end) = env.slots.run_from(slot_at(cursor));
    let database = client.session.database;
    let count = options.count;
    let is_local = owner == env.id
        && may_read_keyspace(gates, data, client)
        && (end == SLOTS || data.keyspace().surely_fills_page(database, cursor, end, count));
    is_local.then_some((PagePart { database, cursor, end, count }, options))
}

/// Runs SCAN as a task.
pub(super) async fn scan(call: Rc<TaskCall>) -> Result<Out, Error> {
    let (cursor, options) = parse(&call.args())?;
    let (next, found) = scan_range(&call, cursor, SLOTS, options).await?;
    write_page(&call, itoa::Buffer::new().format(next.map_or(0, cursor_of)), &found)
}

/// Scans one page of the slots below `end`. Also returns the position after the page, or `None` after the very last
/// slot.
pub(super) async fn scan_range(
    call: &TaskCall,
    cursor: u64,
    end: u16,
    options: ScanOptions,
) -> Result<(Option<u64>, Vec<StringList>), Error> {
    let slots = call.slots();
    let client = call.routing;
    let options = Arc::new(options);
    let mut page = Page::new(call.database, cursor, end, options.count);
    let mut found = Vec::new();
    while let Some((owner, part)) = page.next_part(&slots) {
        let options = options.clone();
        let work = move |shard: &mut Shard, _: &mut ShardIo| {
            let now = Now { unix_ms: shard.env.listing_ms(client), ..shard.env.now };
            let mut keys = StringList::default();
            (scan_part(&mut shard.data, now, part, &options, |key| keys.push(Some(key))), keys)
        };
        // Lock the owning shard's keys. Otherwise the scan would miss keys that it has lent to another shard.
        let (scanned, keys) = call.on_locked(owner, Claims::all(Mode::Shared), work).await?;
        found.push(keys);
        page.advance(part, scanned);
    }
    Ok((page.position(), found))
}

pub(super) fn write_page(call: &TaskCall, cursor: &str, keys: &[StringList]) -> Result<Out, Error> {
    build_reply(call.proto, |writer: &mut Writer<'_>| {
        writer.array(2);
        writer.bulk_str(cursor);
        writer.array(keys.iter().map(StringList::len).sum());
        keys.iter().flat_map(StringList::elements).for_each(|key| writer.bulk(key));
        Ok(())
    })
}

/// Passes the matching keys to `emit`. Also returns the number of keys examined, matching or not.
fn scan_part(
    data: &mut Data,
    now: Now,
    PagePart { database, cursor, end, count }: PagePart,
    options: &ScanOptions,
    mut emit: impl FnMut(&[u8]),
) -> (Next, usize) {
    let mut due = Vec::new();
    let mut examined = 0;
    data.keyspace_mut().sort_for_scan(database, cursor, count);
    let next = data.keyspace().scan_below(database, cursor, end, count, now.unix_ms, |met| {
        examined += 1;
        if options.wants(&met) && !data.hides(met.key) {
            if met.is_due { due.push(met.key.to_vec()) } else { emit(met.key) }
        }
    });
    // As with any command, expired keys are removed when they are encountered.
    let mut view = data.view(database, now, false);
    due.iter().for_each(|key| {
        view.exists(key);
    });
    (next, examined)
}
