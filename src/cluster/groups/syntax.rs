//! Parses the CLUSTER subcommands that change a cluster of groups, and refuses those that would bypass the records.

use super::{GroupCluster, MAX_GROUPS, Operation};
use crate::cluster::migration::requests::{migrate_slots, parse_slot_pairs};
use crate::commands::options::member_address;
use crate::commands::{Error, clipped};
use crate::resp::Args;
use crate::slots::{SlotSet, Topology};

/// Returns the error for a subcommand of CLUSTER or DEBUG that only an ordinary cluster has.
fn not_allowed(args: &Args<'_>) -> Error {
    let [command, name] = [0, 1].map(|index| clipped(args.get(index)).escape_ascii().to_string().to_ascii_uppercase());
    let advice = match name.as_str() {
        "FAILOVER" => "FORCE and TAKEOVER can lose writes. See GROUP RECOVER.",
        "MEET" => "Use 'basalt create-cluster' or 'basalt add-group'.",
        "FORGET" | "RESET" => "Use GROUP REMOVE or 'basalt remove-group'.",
        "REPLICATE" => "Use GROUP ADD.",
        _ => "The groups record their slots themselves. Use 'basalt rebalance' or CLUSTER GROUPS MOVE.",
    };
    Error::with(format!("ERR {command} {name} not allowed in a cluster of groups. {advice}"))
}

/// `name` is the subcommand, in lower case.
pub(crate) fn parse_operation(
    machine: &GroupCluster,
    topology: &Topology,
    name: &str,
    args: &Args<'_>,
) -> Result<Operation, Error> {
    match name {
        "groups" => parse_groups(args),
        "failover" if args.len() == 2 => Ok(Operation::FailOver),
        "cancelslotmigrations" => Ok(Operation::Cancel),
        "migrateslots" => {
            let [wanted] = &migrate_slots(args, topology, &SlotSet::default())?[..] else {
                return Err(Error::text("ERR A group moves slots to one other group at a time."));
            };
            let target = machine.group_of_node(&topology.nodes[usize::from(wanted.peer)].id);
            let target = target.ok_or(Error::text("ERR The target node is a member of this group."))?.to_owned();
            Ok(Operation::Move { target, slots: (&wanted.slots).into(), keeps_keys: false })
        }
        _ => Err(not_allowed(args)),
    }
}

fn parse_groups(args: &Args<'_>) -> Result<Operation, Error> {
    let word = |index| clipped(args.get(index)).escape_ascii().to_string();
    let action = word(2).to_ascii_lowercase();
    let has_option = args.len() > 4 && args.is(args.len() - 1, if action == "forget" { "force" } else { "keepkeys" });
    Ok(match (action.as_str(), args.len() - usize::from(has_option)) {
        ("create", 3) => Operation::Create,
        ("replace", 3) => Operation::Replace,
        ("leave", 3) => Operation::Leave,
        ("cancel", 3) => Operation::Cancel,
        ("forget", end) if end == 4 || (6..=5 + MAX_GROUPS).contains(&end) && args.is(4, "without") => {
            Operation::Forget { name: word(3), also_lost: (5..end).map(word).collect(), is_forced: has_option }
        }
        ("join", 4) => Operation::Join { contact: member_address(args.get(3))?, keeps_keys: has_option },
        ("move", end @ 6..) if end.is_multiple_of(2) => Operation::Move {
            target: word(3),
            slots: (&parse_slot_pairs(args, 4..end)?).into(),
            keeps_keys: has_option,
        },
        _ => return Err(Error::Syntax),
    })
}
