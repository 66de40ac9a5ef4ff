//! CLUSTER SLOT-STATS: command cost per hash slot, and the command's arguments and reply.
//!
//! Each shard counts the commands of its own clients, whichever shard executed them. A slot's statistics are the sum
//! over all shards.

use std::cmp::Reverse;
use std::ops::{AddAssign, Range};

use crate::commands::Error;
use crate::commands::options::slot;
use crate::resp::{Args, Writer};
use crate::slots::SLOTS;
use crate::types::numbers::parse_u64;

#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub nanoseconds: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.nanoseconds += other.nanoseconds;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

/// One shard's counters, indexed by slot. Empty while `cluster-slot-stats-enabled` is off.
#[derive(Clone, Default)]
pub(crate) struct SlotStats(Vec<Usage>);

impl SlotStats {
    pub(crate) fn set_enabled(&mut self, on: bool) {
        self.0.resize(if on { SLOTS.into() } else { 0 }, Usage::default());
        self.0.shrink_to_fit();
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.0.is_empty()
    }

    pub(crate) fn get(&self, slot: u16) -> Usage {
        self.0.get(usize::from(slot)).copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, slot: u16, usage: Usage) {
        if let Some(sum) = self.0.get_mut(usize::from(slot)) {
            *sum += usage;
        }
    }

    pub(crate) fn reset_where(&mut self, is_reset: impl Fn(u16) -> bool) {
        (0..SLOTS).zip(&mut self.0).filter(|(slot, _)| is_reset(*slot)).for_each(|(_, sum)| *sum = Usage::default());
    }
}

/// One slot of the reply.
#[derive(Default)]
pub(crate) struct Row {
    pub slot: u16,
    pub keys: u64,
    pub usage: Usage,
}

type MetricFn = fn(&Row) -> u64;

/// The available metrics. All except the first require `cluster-slot-stats-enabled`.
const METRICS: &[(&str, MetricFn)] = &[
    ("key-count", |row| row.keys),
    ("cpu-usec", |row| row.usage.nanoseconds / 1000),
    ("network-bytes-in", |row| row.usage.bytes_in),
    ("network-bytes-out", |row| row.usage.bytes_out),
];

enum Order {
    BySlot,
    Ascending(MetricFn),
    Descending(MetricFn),
}

/// CLUSTER SLOT-STATS <SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]>
pub(crate) struct Query {
    pub slots: Range<u16>,
    metrics: &'static [(&'static str, MetricFn)],
    order: Order,
    limit: usize,
}

impl Query {
    pub(crate) fn parse(args: &Args<'_>, stats: &SlotStats) -> Result<Query, Error> {
        let metrics = if stats.is_enabled() { METRICS } else { &METRICS[..1] };
        let all = Query { slots: 0..SLOTS, metrics, order: Order::BySlot, limit: SLOTS.into() };
        if args.is(2, "orderby") {
            return all.parse_orderby(args);
        }
        if !args.is(2, "slotsrange") || args.len() != 5 {
            return Err(Error::subcommand_syntax(args));
        }
        let (first, last) = (slot(args.get(3))?, slot(args.get(4))?);
        if first > last {
            return Err(Error::with(format!("ERR Start slot number {first} is greater than end slot number {last}")));
        }
        Ok(Query { slots: first..last + 1, ..all })
    }

    fn parse_orderby(self, args: &Args<'_>) -> Result<Query, Error> {
        const BAD_LIMIT: Error = Error::text("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");
        let metric = self.metrics.iter().find(|(name, _)| args.is(3, name));
        let &(_, measure) = metric.ok_or(Error::text("ERR Unrecognized sort metric for ORDERBY."))?;
        let (mut order, mut limit) = (None, None);
        let mut words = args.iter_from(4);
        while let Some(word) = words.next() {
            let is_repeated = match word.to_ascii_lowercase().as_slice() {
                b"asc" => order.replace(Order::Ascending(measure)).is_some(),
                b"desc" => order.replace(Order::Descending(measure)).is_some(),
                b"limit" => {
                    let count = parse_u64(words.next().ok_or(Error::Syntax)?);
                    let count = count.filter(|count| (1..=u64::from(SLOTS)).contains(count)).ok_or(BAD_LIMIT)?;
                    limit.replace(count as usize).is_some()
                }
                _ => return Err(Error::Syntax),
            };
            if is_repeated {
                return Err(Error::text("ERR Multiple filters of the same type are disallowed."));
            }
        }
        Ok(Query { order: order.unwrap_or(Order::Descending(measure)), limit: limit.unwrap_or(self.limit), ..self })
    }

    /// Writes the reply. `rows` must be sorted by slot, and ties keep that order.
    pub(crate) fn write(&self, out: &mut Writer<'_>, mut rows: Vec<Row>) {
        match self.order {
            Order::BySlot => {}
            Order::Ascending(measure) => rows.sort_by_key(measure),
            Order::Descending(measure) => rows.sort_by_key(|row| Reverse(measure(row))),
        }
        rows.truncate(self.limit);
        out.array(rows.len());
        for row in &rows {
            out.array(2);
            out.int(row.slot.into());
            out.map(self.metrics.len());
            for (name, measure) in self.metrics {
                out.bulk_str(name);
                out.int(measure(row) as i64);
            }
        }
    }
}
