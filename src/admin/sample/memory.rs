//! Estimates memory use per data type in the database with the most keys.
//!
//! Each sample scans the same SCAN page once per type and measures a few keys of each type. TYPE is avoided because it
//! counts as a keyspace hit, and RANDOMKEY because it locks all shards. The estimate is likely to miss a few large keys
//! among many small ones.

use std::collections::VecDeque;

use super::frame::{Panel, Row, bytes, count};
use super::{Client, Failure, InfoSnapshot, Reply, bulk, items, query};
use crate::types::Kind;

pub(super) const KEYS_PER_SCAN_PAGE: &str = "200";
/// The maximum number of keys measured with MEMORY USAGE per data type and SCAN page.
const MAX_MEASURED_KEYS_PER_TYPE: usize = 6;
/// The number of recent SCAN pages that the estimate uses.
const MAX_PAGES: usize = 24;

#[derive(Clone, Copy, Default)]
struct Usage {
    keys: f64,
    bytes: f64,
}

#[derive(Default)]
pub(super) struct Memory {
    database: u32,
    cursor: u64,
    /// The key count and memory usage per data type for each recent SCAN page, newest page first.
    pages: VecDeque<[Usage; Kind::ALL.len()]>,
}

impl Memory {
    pub(super) fn sample(&mut self, client: &mut Client, now: &InfoSnapshot) -> Result<Panel, Failure> {
        let Some((database, keys)) = now.databases().max_by(|a, b| a.1.total_cmp(&b.1)) else {
            *self = Memory::default();
            return Ok(Panel::with_note("No keys"));
        };
        if database != 0 || self.database != 0 {
            query(client, &["SELECT", &database.to_string()])?;
        }
        if database != self.database {
            *self = Memory { database, ..Memory::default() };
        }
        if now.text("redis_mode") == "cluster" && now.text("role") == "slave" {
            query(client, &["READONLY"])?;
        }
        self.read_page(client)?;
        Ok(self.estimate(keys))
    }

    fn read_page(&mut self, client: &mut Client) -> Result<(), Failure> {
        let cursor = std::mem::take(&mut self.cursor).to_string();
        let mut page = [Usage::default(); Kind::ALL.len()];
        for (name, usage) in Kind::ALL.map(Kind::name).into_iter().zip(&mut page) {
            if let [next, keys] = items(&query(client, &["SCAN", &cursor, "COUNT", KEYS_PER_SCAN_PAGE, "TYPE", name])?)
            {
                self.cursor = next.text().and_then(|next| next.parse().ok()).unwrap_or_default();
                *usage = measure(client, items(keys))?;
            }
        }
        self.pages.truncate(MAX_PAGES - 1);
        self.pages.push_front(page);
        Ok(())
    }

    fn estimate(&self, keys: f64) -> Panel {
        let mut types = Kind::ALL.map(|kind| (kind.name(), Usage::default()));
        let (mut seen, mut total) = (0.0, 0.0);
        for page in &self.pages {
            for ((_, sum), usage) in types.iter_mut().zip(page) {
                *sum = Usage { keys: sum.keys + usage.keys, bytes: sum.bytes + usage.bytes };
                (seen, total) = (seen + usage.keys, total + usage.bytes);
            }
            // The scan has wrapped around, so older pages repeat the same keys.
            if seen >= keys {
                break;
            }
        }
        types.sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes));
        let row = |(name, sum): (&str, Usage)| {
            let cells = [name.into(), count(sum.keys * keys / seen), bytes(sum.bytes * keys / seen)];
            Row::new(cells).with_bar(sum.bytes, total)
        };
        let rows = types.into_iter().filter(|(_, sum)| sum.keys > 0.0).map(row).collect();
        Panel { note: format!("estimate from {} keys of db {}", seen.min(keys), self.database), rows }
    }
}

fn measure(client: &mut Client, keys: &[Reply]) -> Result<Usage, Failure> {
    let (mut measured, mut sum) = (0.0_f64, 0.0);
    for key in keys.iter().take(MAX_MEASURED_KEYS_PER_TYPE) {
        // The key may have been deleted since the scan.
        if let Reply::Int(size) = query(client, &[b"MEMORY".as_slice(), b"USAGE", bulk(key)])? {
            (measured, sum) = (measured + 1.0, sum + size as f64);
        }
    }
    let keys = keys.len() as f64;
    Ok(Usage { keys, bytes: keys * sum / measured.max(1.0) })
}
