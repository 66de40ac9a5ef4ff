//! `--replace-lost`: gives up the groups whose members have all been replaced by those of a new, empty group.

use std::io;

use super::nodes::Nodes;
use super::view::{Row, View};
use crate::admin::client::{is_final, refusal};

/// Returns the rows of the cluster's groups at whose addresses one of the `known` groups now runs.
pub(super) fn lost_groups(known: &[View]) -> io::Result<Vec<Row>> {
    let rows = known.iter().find(|group| group.is_in_cluster()).map_or(&[][..], |group| &group.rows);
    let mut lost = Vec::new();
    for new in known.iter().filter(|group| group.standing == "new") {
        let Some(old) = rows.iter().find(|row| row.name == new.name && row.id != new.own.id) else { continue };
        let is_replaced = |address: &&String| new.members.iter().any(|it| it.address == **address && it.is_caught_up);
        if let Some(address) = old.addresses.iter().find(|address| !is_replaced(address)) {
            return Err(io::Error::other(format!("{address} is not a working member of the new group '{}'", new.name)));
        } else if new.has_keys() {
            return Err(refusal(format!("The new group '{}' has keys. Start it with empty directories", new.name)));
        }
        lost.push(old.clone());
    }
    Ok(lost)
}

/// Succeeds once the cluster of `seed` lists none of the `lost` groups.
pub(super) fn forget(nodes: &mut Nodes, seed: &View, lost: &[Row]) -> io::Result<()> {
    let (listed, others): (Vec<Row>, _) =
        nodes.refresh(seed)?.rows.into_iter().partition(|row| lost.iter().any(|it| it.id == row.id));
    if listed.is_empty() {
        return Ok(());
    }
    let (ids, mut reason) = (listed.iter().map(|row| &*row.id).collect::<Vec<_>>().join(" "), None);
    // The groups decide which of them takes the slots, and in which order.
    for (row, other) in listed.iter().flat_map(|row| others.iter().map(move |other| (row, other))) {
        let primary = nodes.primary_of(other)?;
        let absent = if listed.len() > 1 { format!(" WITHOUT {ids}") } else { String::new() };
        match nodes.change(&primary, &format!("CLUSTER GROUPS FORGET {}{absent} FORCE", row.id)) {
            Ok(()) => return Err(io::Error::other(format!("the cluster is giving up group '{}'", row.name))),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied || !is_final(&error) => return Err(error),
            Err(_) if !row.is_down => reason = Some(format!("group '{}' does not count as down yet", row.name)),
            Err(error) => reason = reason.or(Some(error.to_string())),
        }
    }
    Err(io::Error::other(reason.unwrap_or_default()))
}
