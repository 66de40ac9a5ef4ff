//! CLUSTERSCAN: a SCAN over all nodes, one slot after another.
//!
//! A cursor is `fingerprint-{tag}-position`, as in Valkey. The tag hashes to the slot where the scan continues, so the
//! cursor is routed like a key. The position is meaningful only to the process with that fingerprint. Any other server
//! restarts the slot.
//!
//! Invariants
//! - A key that exists throughout the scan is returned, even if its slot changes owner between two calls. As in Valkey,
//!   this excludes keys that MIGRATE has moved out of a slot that is still migrating when it is scanned.

use std::ops::Range;
use std::rc::Rc;
use std::sync::LazyLock;

use super::scan::{ScanOptions, scan_range, write_page};
use super::session::mode;
use crate::commands::Error;
use crate::commands::identity::Mode;
use crate::commands::lookup::CommandId;
use crate::commands::options::slot;
use crate::commands::sort::StringList;
use crate::keyspace::{cursor_of, first_position, position_of, slot_at};
use crate::resp::{Args, Out};
use crate::shard::Env;
use crate::shard::mesh::tasks::TaskCall;
use crate::slots::{SLOTS, slot_of, slot_of_pattern};
use crate::types::numbers::parse_u64;

/// The cursor that starts and ends a scan.
const NO_CURSOR: &str = "0";

/// For each slot, the first three-character alphanumeric hash tag that hashes to it.
static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
    let letters: Vec<u8> = (0..=u8::MAX).rev().filter(u8::is_ascii_alphanumeric).collect();
    let mut tags = vec![[0; 3]; SLOTS.into()];
    for &a in &letters {
        for &b in &letters {
            letters.iter().for_each(|&c| tags[usize::from(slot_of(&[a, b, c]))] = [a, b, c]);
        }
    }
    tags
});

/// CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]
pub(super) async fn cluster_scan(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let (mode, fingerprint) = call.here(|shard, _| (mode(&shard.env.config), scan_fingerprint(&shard.env)));
    if mode != Mode::Cluster {
        return Err(crate::shard::cluster::NOT_ENABLED);
    }
    let args = call.args();
    let (options, only) = parse_options(&args)?;
    let from = parse_cursor(args.get(1), &fingerprint)?;
    if from.zip(only).is_some_and(|(from, only)| slot_at(from) != only) {
        return Err(Error::text("ERR Cursor slot mismatch with SLOT argument"));
    }
    let restrictions = only.into_iter().chain(options.pattern().and_then(slot_of_pattern));
    let wanted = restrictions.fold(0..SLOTS, |slots, slot| slots.start.max(slot)..slots.end.min(slot + 1));
    let (next, keys) = match from {
        Some(from) if wanted.contains(&slot_at(from)) => {
            let check = call.slot_check(id);
            call.here(|shard, _| check(shard))?;
            scan_served_slots(&call, from, wanted.end, options).await?
        }
        _ => (from.max(Some(first_position(wanted.start))), Vec::new()),
    };
    let next = next.filter(|next| wanted.contains(&slot_at(*next)));
    write_page(&call, &next.map_or(NO_CURSOR.to_owned(), |next| cursor(next, &fingerprint)), &keys)
}

/// Scans one page, from the contiguous slots below `end` that this node serves.
async fn scan_served_slots(
    call: &TaskCall,
    from: u64,
    end: u16,
    options: ScanOptions,
) -> Result<(Option<u64>, Vec<StringList>), Error> {
    let first_foreign =
        |mut slots: Range<u16>| call.here(|shard, _| slots.find(|slot| !shard.cluster.serves_slot(&shard.env, *slot)));
    let first = slot_at(from);
    let served = first..first_foreign(first..end).unwrap_or(end);
    // Always scan at least the first slot. It is not in `served` if this node is still importing it.
    let (next, keys) = scan_range(call, from, served.end.max(first + 1), options).await?;
    // A slot that this node lost during the scan may have been emptied. Move the cursor back to it, so that its new
    // owner scans it.
    let lost = first_foreign(served).map(first_position);
    Ok((next.into_iter().chain(lost).min(), keys))
}

fn parse_options(args: &Args<'_>) -> Result<(ScanOptions, Option<u16>), Error> {
    let (mut options, mut only) = (ScanOptions::default(), None);
    for at in (2..args.len()).step_by(2) {
        match args.opt(at + 1).filter(|_| args.is(at, "slot")) {
            Some(_) if only.is_some() => return Err(Error::text("ERR SLOT option can only be specified once")),
            Some(value) => only = Some(slot(value)?),
            None => options.take(args, at)?,
        }
        // Only Valkey has this command, and it refuses an unknown type.
        if options.has_unknown_type() {
            return Err(Error::concat(&[b"ERR unknown type name '", args.get(at + 1), b"'"]));
        }
    }
    Ok((options, only))
}

/// Returns the local position of a cursor, always within the slot that the cursor routes to. Returns `None` at the
/// start of a scan.
fn parse_cursor(cursor: &[u8], fingerprint: &str) -> Result<Option<u64>, Error> {
    const INVALID: Error = Error::text("ERR Invalid cursor");
    if cursor == NO_CURSOR.as_bytes() {
        return Ok(None);
    }
    let parts = str::from_utf8(cursor).ok().and_then(|text| text.split_once("-{"));
    let (issuer, rest) = parts.ok_or(INVALID)?;
    let position = rest.split_once("}-").and_then(|(_, digits)| parse_u64(digits.as_bytes())).ok_or(INVALID)?;
    let position = position_of(position);
    let slot = slot_of(cursor);
    Ok(Some(if issuer == fingerprint && slot_at(position) == slot { position } else { first_position(slot) }))
}

fn cursor(position: u64, fingerprint: &str) -> String {
    let slot = slot_at(position);
    let tag = TAGS[usize::from(slot)].escape_ascii();
    if position == first_position(slot) {
        format!("0-{{{tag}}}-0")
    } else {
        format!("{fingerprint}-{{{tag}}}-{}", cursor_of(position))
    }
}

/// Returns the fingerprint that ties a scan cursor to this process, which is needed because scan positions depend on
/// the process's hash seed. The fingerprint is longer than Valkey's six characters, so it never equals one of Valkey's.
fn scan_fingerprint(env: &Env) -> String {
    env.shared.process.run_id.chars().take(10).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_leads_to_its_slot_on_every_node() {
        for start in (0..SLOTS).map(first_position) {
            let within = start + position_of(7);
            let text = cursor(within, "here");
            assert_eq!(parse_cursor(text.as_bytes(), "here").ok(), Some(Some(within)), "{text}");
            assert_eq!(parse_cursor(text.as_bytes(), "elsewhere").ok(), Some(Some(start)), "{text}");
        }
    }
}
