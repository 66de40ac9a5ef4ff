//! The CLUSTER subcommands that assign slots: ADDSLOTS, DELSLOTS, FLUSHSLOTS and SETSLOT.

use tracing::{debug, info};

use super::commands::error_with_argument;
use super::node::Direction;
use super::table::{Key, MYSELF};
use super::{Cluster, Request};
use crate::commands::options::slot as parse_slot;
use crate::commands::{Error, Outcome};
use crate::resp::Args;
use crate::slots::Ranges;
use crate::types::numbers::parse_i64;

const INVALID_ACTION: Error =
    Error::text("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP");

impl Cluster {
    pub(super) fn add_slots(&mut self, request: &Request<'_>) -> Outcome {
        let slots = parse_slot_arguments(request, |slot| self.table.owner(slot).map(|_| "is already busy"))?;
        if self.myself().is_replica() {
            return Err(Error::text("ERR Please use ADDSLOTS only with masters."));
        }
        self.take_slots(slots.iter());
        Ok(())
    }

    pub(super) fn delete_slots(&mut self, request: &Request<'_>) -> Outcome {
        let slots =
            parse_slot_arguments(request, |slot| self.table.owner(slot).is_none().then_some("is already unassigned"))?;
        self.unassign(&slots);
        Ok(())
    }

    pub(super) fn flush_slots(&mut self, request: &Request<'_>) -> Outcome {
        if request.has_keys {
            return Err(Error::text("ERR DB must be empty to perform CLUSTER FLUSHSLOTS."));
        }
        self.unassign(&self.myself().slots.clone());
        Ok(())
    }

    fn unassign(&mut self, slots: &Ranges) {
        self.open_slots.retain(|slot, _| !slots.contains(*slot));
        self.table.assign(slots, None);
        self.record_persistent_change();
    }

    pub(super) fn set_slot(&mut self, request: &Request<'_>) -> Outcome {
        let args = &request.args;
        if self.myself().is_replica() && !request.from_primary {
            return Err(Error::text("ERR Please use SETSLOT only with masters."));
        }
        let slot = parse_slot(args.get(2))?;
        let is_mine = self.table.owner(slot) == Some(MYSELF);
        check_timeout(args, if args.is(3, "stable") { 4 } else { 5 })?;
        match (args.get(3).to_ascii_lowercase().as_slice(), args.opt(4)) {
            (b"stable", _) => drop(self.open_slots.remove(&slot)),
            (b"migrating", Some(_)) if !is_mine && self.myself().is_primary() => {
                return Err(Error::with(format!("ERR I'm not the owner of hash slot {slot}")));
            }
            (b"importing", Some(_)) if is_mine => {
                return Err(Error::with(format!("ERR I'm already the owner of hash slot {slot}")));
            }
            (b"migrating", Some(node)) => self.open_slot(slot, Direction::Migrating, node)?,
            (b"importing", Some(node)) => self.open_slot(slot, Direction::Importing, node)?,
            (b"node", Some(node)) => {
                let owner = self.require_primary(self.table.find_named(node)?)?;
                if is_mine && owner != MYSELF && request.has_keys {
                    return Err(Error::with(format!(
                        "ERR Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
                    )));
                }
                if owner == MYSELF && !is_mine && self.handover.paused_offset().is_some() {
                    // Refuse during a manual failover: taking the slot needs a new epoch, which could outrank the epoch
                    // that the replica is about to win.
                    return Err(Error::text("TRYAGAIN A manual failover of this node is in progress"));
                }
                self.give_slot(slot, owner, request);
            }
            _ => return Err(INVALID_ACTION),
        }
        self.pending_pushes.for_replicas = true;
        self.record_persistent_change();
        Ok(())
    }

    fn require_primary(&self, key: Key) -> Result<Key, Error> {
        if self.table[key].is_primary() { Ok(key) } else { Err(Error::text("ERR Target node is not a master")) }
    }

    fn open_slot(&mut self, slot: u16, direction: Direction, node: &[u8]) -> Outcome {
        let key = self.table.find_named(node).map_err(|_| error_with_argument("ERR I don't know about node ", node))?;
        let other = &self.table[self.require_primary(key)?];
        debug!("{direction:?} slot {slot}, with node {other}");
        self.open_slots.insert(slot, (direction, other.id));
        Ok(())
    }

    fn give_slot(&mut self, slot: u16, owner: Key, request: &Request<'_>) {
        let head = self.table.primary_or_self(MYSELF);
        let is_loss = self.table.owner(slot) == Some(head) && owner != head;
        self.table.set_owner(slot, Some(owner));
        self.pending_pushes.for_all |= owner == MYSELF;
        match self.open_slots.get(&slot) {
            Some((Direction::Migrating, _)) if is_loss || !request.has_keys => drop(self.open_slots.remove(&slot)),
            Some((Direction::Importing, _)) if owner == head => {
                self.open_slots.remove(&slot);
                if owner == MYSELF && self.bump_epoch() {
                    info!("configEpoch updated after importing slot {slot}");
                }
            }
            _ => {}
        }
        if is_loss {
            self.on_shard_lost_slots(owner);
        }
    }
}

/// Parses the slots or ranges in the arguments. `objection` returns the reason why a slot is not allowed.
fn parse_slot_arguments(
    request: &Request<'_>,
    objection: impl Fn(u16) -> Option<&'static str>,
) -> Result<Ranges, Error> {
    let width = if request.name.ends_with("range") { 2 } else { 1 };
    if !request.args.len().is_multiple_of(width) {
        return Err(Error::arity(&format!("cluster|{}", request.name)));
    }
    let numbers = request.args.iter_from(2).map(parse_slot).collect::<Result<Vec<u16>, Error>>()?;
    let mut slots = Ranges::default();
    for range in numbers.chunks_exact(width) {
        let (first, last) = (range[0], range[width - 1]);
        if first > last {
            return Err(Error::with(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        for slot in first..=last {
            if let Some(objection) = objection(slot).or(slots.contains(slot).then_some("specified multiple times")) {
                return Err(Error::with(format!("ERR Slot {slot} {objection}")));
            }
            slots.insert(slot);
        }
    }
    Ok(slots)
}

/// Validates Valkey's `TIMEOUT ms` option, which limits its wait for the replicas. Basalt notifies replicas over the
/// bus without waiting, so the value is unused.
fn check_timeout(args: &Args<'_>, at: usize) -> Outcome {
    if args.len() <= at {
        return Ok(());
    }
    if !args.is(at, "timeout") || args.len() > at + 2 {
        return Err(INVALID_ACTION);
    }
    match args.opt(at + 1).map(parse_i64) {
        None => Err(Error::text("ERR Missing timeout value")),
        Some(None) => Err(Error::text("ERR timeout is not an integer or out of range")),
        Some(Some(..0)) => Err(Error::text("ERR timeout is negative")),
        Some(Some(_)) => Ok(()),
    }
}
