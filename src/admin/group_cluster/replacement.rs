//! `--replace-lost`: puts new groups in the place of the cluster's groups whose names and addresses they have taken.

use std::io;

use super::nodes::Nodes;
use super::view::{Row, View};

/// Returns the new groups among the `known` ones that have the name of a group of the cluster, each with that group's row.
pub(super) fn lost_groups(nodes: &mut Nodes, known: &[View]) -> io::Result<Vec<(View, Row)>> {
    let known = known.iter().map(|group| nodes.refresh(group)).collect::<io::Result<Vec<_>>>()?;
    let rows = known.iter().find(|group| group.is_in_cluster()).map_or(&[][..], |group| &group.rows);
    let with_row = |new: &View| Some((new.clone(), rows.iter().find(|row| row.name == new.name)?.clone()));
    Ok(known.iter().filter(|group| group.cluster_id.is_empty()).filter_map(with_row).collect())
}

pub(super) fn replace(nodes: &mut Nodes, new: &View) -> io::Result<()> {
    match nodes.refresh(new)? {
        primary if primary.is_in_cluster() => Ok(()),
        primary => nodes.change(&primary, "CLUSTER GROUPS REPLACE"),
    }
}
