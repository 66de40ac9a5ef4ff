//! Parses the commands that start a slot migration and validates them against the topology.
//!
//! Error texts match the server that defines each command.

use super::Job;
use std::ops::{Range, RangeInclusive};

use crate::commands::options::{int, slot};
use crate::commands::{Error, Outcome, clipped};
use crate::resp::{Args, write_command};
use crate::slots::{NodeIndex, SlotSet, Topology};
use crate::types::numbers::parse_i64;

/// The length of a node ID and of a job name.
const NAME_BYTES: usize = 40;

/// The slots to migrate, and the node on the other side.
pub(crate) struct Move {
    pub slots: SlotSet,
    pub peer: NodeIndex,
}

/// Parses `CLUSTER MIGRATESLOTS SLOTSRANGE first last [first last ...] NODE id [SLOTSRANGE ...]`.
pub(crate) fn migrate_slots(args: &Args<'_>, topology: &Topology, exporting: &SlotSet) -> Result<Vec<Move>, Error> {
    parse_moves(args, 2, topology, exporting)
}

/// Parses `CLUSTER SYNCSLOTS EXPORT name SLOTSRANGE first last [first last ...] NODE id`, with which a Basalt target
/// asks for slots. Returns the job's name and its slots.
pub(crate) fn export(args: &Args<'_>, topology: &Topology, exporting: &SlotSet) -> Result<(String, Move), Error> {
    let name = parse_name(args.opt(3).unwrap_or_default())?;
    let [wanted] = <[Move; 1]>::try_from(parse_moves(args, 4, topology, exporting)?).map_err(|_| Error::Syntax)?;
    Ok((name, wanted))
}

fn parse_name(name: &[u8]) -> Result<String, Error> {
    let is_valid = name.len() == NAME_BYTES && name.iter().all(u8::is_ascii_alphanumeric);
    is_valid.then(|| name.escape_ascii().to_string()).ok_or(Error::text("ERR Invalid task id"))
}

fn parse_moves(args: &Args<'_>, mut at: usize, topology: &Topology, exporting: &SlotSet) -> Result<Vec<Move>, Error> {
    check_migration_allowed(topology)?;
    let (mut moves, mut named) = (Vec::new(), SlotSet::default());
    while at < args.len() {
        if !args.is(at, "slotsrange") {
            return Err(Error::Syntax);
        }
        let Move { slots, peer: owner } = parse_ranges_of_one_owner(args, &mut at, topology)?;
        if owner != Topology::MYSELF {
            return Err(Error::text("ERR Slots are not served by this node."));
        }
        if let Some(slot) = slots.iter().find(|slot| exporting.contains(*slot)) {
            return Err(Error::with(format!("ERR I am already migrating slot {slot}.")));
        }
        if slots.iter().any(|slot| named.contains(slot)) {
            return Err(Error::text("ERR Slot ranges in migrations overlap"));
        }
        named.extend(slots.iter());
        let id = args.opt(at + 1).filter(|_| args.is(at, "node")).ok_or(Error::Syntax)?;
        match find_node(topology, id) {
            None if id.len() != NAME_BYTES => return Err(Error::concat(&[b"ERR Invalid node name: ", clipped(id)])),
            None => return Err(Error::concat(&[b"ERR Unknown node name: ", id])),
            Some(Topology::MYSELF) => return Err(Error::text("ERR Target node can not be this node.")),
            Some(peer) => moves.push(Move { slots, peer }),
        }
        at += 2;
    }
    Ok(moves)
}

/// Parses `CLUSTER SYNCSLOTS ESTABLISH SOURCE id NAME name SLOTSRANGE first last [first last ...]`. Returns the
/// job's name and its slots.
pub(crate) fn establish(
    args: &Args<'_>,
    topology: &Topology,
    is_importing: impl Fn(u16) -> bool,
) -> Result<(String, Move), Error> {
    check_migration_allowed(topology)?;
    let (mut source, mut name, mut ranges, mut at) = (None, None, None, 3);
    while at < args.len() {
        if args.is(at, "slotsrange") && ranges.is_none() {
            ranges = Some(parse_ranges_of_one_owner(args, &mut at, topology)?);
            continue;
        }
        let value = args.opt(at + 1).filter(|value| value.len() == NAME_BYTES).ok_or(Error::Syntax)?;
        if args.is(at, "source") && source.is_none() {
            source = match find_node(topology, value) {
                None => return Err(Error::text("ERR Target node does not know the source node")),
                Some(Topology::MYSELF) => return Err(Error::text("ERR Source node is target node itself")),
                found => found,
            };
        } else if args.is(at, "name") && name.is_none() {
            name = Some(value.escape_ascii().to_string());
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    let (Some(source), Some(name), Some(ranges)) = (source, name, ranges) else { return Err(Error::Syntax) };
    if ranges.slots.iter().any(is_importing) {
        return Err(Error::text("ERR Slot is already being imported on the target by a different migration"));
    }
    if ranges.peer != source {
        return Err(Error::text("ERR Target node does not agree about current slot ownership"));
    }
    Ok((name, ranges))
}

/// Parses `CLUSTER MIGRATION IMPORT first last [first last ...]`.
pub(crate) fn import(args: &Args<'_>, topology: &Topology, importing: &SlotSet) -> Result<Move, Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity("cluster|migration"));
    }
    let slots = parse_slot_pairs(args, 3..args.len())?;
    let peer = owner_for_import(&slots, topology, importing)?.filter(|source| *source != Topology::MYSELF);
    Ok(Move { slots, peer: peer.ok_or(Error::text("ERR this node is already the owner of the slot range"))? })
}

/// Parses `CLUSTER SYNCSLOTS CONF NODE-ID id [CAPA name ...]`, with which a Redis target names itself.
pub(crate) fn target_id(args: &Args<'_>, topology: &Topology) -> Result<String, Error> {
    let mut id = None;
    for at in (3..args.len()).step_by(2) {
        let value = args.opt(at + 1).ok_or(Error::arity("cluster|syncslots"))?;
        if args.is(at, "node-id") {
            let unknown = || Error::concat(&[b"ERR Node ", clipped(value), b" not found in cluster"]);
            id = Some(find_node(topology, value).filter(|node| *node != Topology::MYSELF).ok_or_else(unknown)?);
        } else if !args.is(at, "capa") {
            return Err(Error::concat(&[b"ERR Unknown option ", clipped(args.get(at))]));
        }
    }
    Ok(topology.nodes[usize::from(id.ok_or(Error::Syntax)?)].id.clone())
}

/// Parses `CLUSTER SYNCSLOTS SYNC id first last [first last ...]`, with which the node `peer` asks for slots. Returns
/// the job's name and its slots.
pub(crate) fn sync(args: &Args<'_>, topology: &Topology, peer: NodeIndex) -> Result<(String, Move), Error> {
    if args.len() < 6 || !args.len().is_multiple_of(2) {
        return Err(Error::arity("cluster|syncslots"));
    }
    let slots = parse_slot_pairs(args, 4..args.len())?;
    let name = parse_name(args.get(3))?;
    let target = &topology.nodes[usize::from(peer)];
    if owner_for_import(&slots, topology, &SlotSet::default())? != Some(Topology::MYSELF) {
        Err(Error::text("ERR This node is not the owner of the slots"))
    } else if !target.is_primary {
        Err(Error::with(format!("ERR Destination node {} is not a master", target.id)))
    } else if topology.is_down {
        // A Redis target retries by itself. It must not get the slots from a source that has just restarted, because
        // that source may have lost keys that its replica still has.
        Err(Error::text("CLUSTERDOWN The cluster is down"))
    } else {
        Ok((name, Move { slots, peer }))
    }
}

/// Makes the checks that Redis makes on both sides of an import. Returns the owner of the slots.
fn owner_for_import(slots: &SlotSet, topology: &Topology, importing: &SlotSet) -> Result<Option<NodeIndex>, Error> {
    if !is_primary(topology) {
        return Err(Error::text("ERR slot migration not allowed on replica."));
    }
    if !topology.importing.is_empty() || !topology.migrating.is_empty() {
        return Err(Error::text("ERR all slot states must be STABLE to start a slot migration task."));
    }
    if let Some(range) = slots.ranges().find(|range| range.clone().any(|slot| importing.contains(slot))) {
        return Err(Error::with(format!(
            "ERR overlapping import exists for slot range: {}-{}",
            range.start(),
            range.end()
        )));
    }
    let mut source = None;
    for slot in slots.iter() {
        let owner = topology.owner(slot).ok_or_else(|| Error::with(format!("ERR slot has no owner: {slot}")))?;
        if *source.get_or_insert(owner) != owner {
            return Err(Error::text("ERR slots belong to different source nodes"));
        }
    }
    Ok(source)
}

/// Parses `TRIMSLOTS RANGES count first last [first last ...]`.
pub(crate) fn trim_slots(args: &Args<'_>) -> Result<SlotSet, Error> {
    if !args.is(1, "ranges") {
        return Err(Error::text("ERR missing ranges argument"));
    }
    let count = int(args.get(2))?;
    if count.checked_mul(2) != Some(args.len() as i64 - 3) {
        return Err(Error::text("ERR invalid number of ranges"));
    }
    parse_slot_pairs(args, 3..args.len())
}

/// Parses the selector of CLUSTER MIGRATION STATUS and CANCEL: `ID id`, or `ALL`, which returns `None`.
pub(crate) fn selection<'a>(args: &Args<'a>) -> Result<Option<&'a [u8]>, Error> {
    match (args.len(), args.is(3, "id"), args.is(3, "all")) {
        (5, true, _) | (4, _, true) => Ok(args.opt(4)),
        (4 | 5, false, false) => Err(Error::text("ERR unknown argument")),
        _ => Err(Error::arity("cluster|migration")),
    }
}

/// The command with which a target asks the source to start a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotRequest {
    /// `CLUSTER SYNCSLOTS EXPORT`, which names the job.
    Export,
    /// `CLUSTER MIGRATESLOTS`. Valkey and earlier releases lack the other command, and a user may have only this one.
    Fallback,
}

impl SlotRequest {
    pub(crate) fn write(self, out: &mut Vec<u8>, job: &Job) {
        let command: &[&str] = match self {
            SlotRequest::Export => &["CLUSTER", "SYNCSLOTS", "EXPORT", &job.name],
            SlotRequest::Fallback => &["CLUSTER", "MIGRATESLOTS"],
        };
        write_with_ranges(out, command, &job.slots, &["NODE", &job.target]);
    }
}

/// Appends a command made of `before`, `SLOTSRANGE first last ...` and `after`.
pub(crate) fn write_with_ranges(out: &mut Vec<u8>, before: &[&str], slots: &SlotSet, after: &[&str]) {
    let bounds: Vec<String> =
        slots.ranges().flat_map(|range| [range.start().to_string(), range.end().to_string()]).collect();
    let bounds: Vec<&str> = bounds.iter().map(String::as_str).collect();
    let words = [before, &["SLOTSRANGE"], &bounds, after].concat();
    write_command(out, words.len(), words.iter().map(|word| word.as_bytes()));
}

fn is_primary(topology: &Topology) -> bool {
    topology.nodes.first().is_some_and(|myself| myself.is_primary)
}

fn check_migration_allowed(topology: &Topology) -> Outcome {
    if !is_primary(topology) {
        Err(Error::text("ERR Slot migration can only be used on primary nodes."))
    } else if !topology.importing.is_empty() {
        Err(Error::text("ERR Slots are being manually imported"))
    } else if !topology.migrating.is_empty() {
        Err(Error::text("ERR Slots are being manually migrated"))
    } else {
        Ok(())
    }
}

fn find_node(topology: &Topology, id: &[u8]) -> Option<NodeIndex> {
    topology.nodes.iter().position(|node| node.id.as_bytes() == id)?.try_into().ok()
}

/// Parses Valkey's range syntax: the numbers after the keyword at `at`. Advances `at` past them.
fn parse_ranges_of_one_owner(args: &Args<'_>, at: &mut usize, topology: &Topology) -> Result<Move, Error> {
    let mut ranges: Vec<RangeInclusive<u16>> = Vec::new();
    let mut node = None;
    *at += 1;
    while let Some(word) = args.opt(*at).filter(|word| parse_i64(word).is_some()) {
        let first = slot(word)?;
        let last = slot(args.opt(*at + 1).ok_or(Error::text("ERR No end slot for final slot range"))?)?;
        if first > last {
            return Err(Error::with(format!("ERR Start slot number {first} is greater than end slot number {last}.")));
        }
        for slot in first..=last {
            let owner =
                topology.owner(slot).ok_or_else(|| Error::with(format!("ERR Slot {slot} has no node served.")))?;
            if *node.get_or_insert(owner) != owner {
                return Err(Error::text("ERR Requested slots span multiple shards"));
            }
        }
        if let Some(other) = ranges.iter().find(|other| *other.start() <= last && first <= *other.end()) {
            let (start, end) = (other.start(), other.end());
            return Err(Error::with(format!(
                "ERR Slot range {first}-{last} overlaps with previous range {start}-{end}."
            )));
        }
        ranges.push(first..=last);
        *at += 2;
    }
    Ok(Move {
        peer: node.ok_or(Error::text("ERR No slot ranges specified"))?,
        slots: ranges.into_iter().flatten().collect(),
    })
}

/// Parses Redis's range syntax: pairs of slots in the arguments at `places`.
pub(crate) fn parse_slot_pairs(args: &Args<'_>, places: Range<usize>) -> Result<SlotSet, Error> {
    let mut slots = SlotSet::default();
    for at in places.skip(1).step_by(2) {
        let (first, last) = (slot(args.get(at - 1))?, slot(args.get(at))?);
        if first > last {
            return Err(Error::with(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        if let Some(slot) = (first..=last).find(|slot| slots.contains(*slot)) {
            return Err(Error::with(format!("ERR Slot {slot} specified multiple times")));
        }
        slots.extend(first..=last);
    }
    Ok(slots)
}
