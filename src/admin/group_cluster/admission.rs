//! Checks that groups fit into one cluster, and brings in those that are outside.

use std::io::{self, Write};

use super::nodes::Nodes;
use super::plan::Layout;
use super::view::View;
use crate::admin::client::{Address, accepted, is_final, refusal};
use crate::admin::users;
use crate::base::sort::IndirectSort;
use crate::base::terminal;
use crate::cluster::groups::MAX_GROUPS;

/// The reply of FUNCTION DUMP without libraries has only a version and a checksum.
const EMPTY_DUMP_BYTES: usize = 10;

/// Returns one member's view for each group among the nodes of `create-cluster`.
pub(super) fn listed_groups(
    nodes: &mut Nodes,
    addresses: &[Address],
    replicas: Option<usize>,
) -> io::Result<Vec<View>> {
    let mut views: Vec<_> = addresses.iter().map(|address| nodes.view(&address.with_brackets())).collect();
    // A node of another kind is reported at once, even if it keeps an earlier node's group from forming.
    views.indirect_sort_by_key(|view| !view.as_ref().is_err_and(is_final));
    let views = views.into_iter().collect::<io::Result<Vec<View>>>()?;
    let mut groups: Vec<View> = Vec::new();
    for (index, view) in views.iter().enumerate() {
        if views[..index].iter().any(|other| other.address == view.address) {
            return Err(refusal(format!("{} is named twice", view.address)));
        } else if !groups.iter().any(|group| group.is_same_group(view)) {
            groups.push(view.clone());
        }
    }
    for group @ View { name, members, .. } in &groups {
        let (listed, missing): (Vec<_>, Vec<_>) =
            members.iter().partition(|member| views.iter().any(|view| view.address == member.address));
        if let Some(member) = missing.first().filter(|_| !group.is_in_cluster()) {
            return Err(refusal(format!("{} is a member of group '{name}', but is not listed", member.address)));
        } else if let Some(replicas) = replicas.filter(|it| ![listed.len(), members.len()].contains(&(it + 1))) {
            let count = members.len();
            return Err(refusal(format!(
                "Group '{name}' has {count} members, which contradicts --replicas {replicas}"
            )));
        }
    }
    Ok(groups)
}

/// The steps that make one cluster of the groups. Groups are given by their index.
pub(super) struct Admission {
    /// A group that is in the cluster, or that creates it.
    first: usize,
    /// The groups that are outside, or that have lost their routes.
    joiners: Vec<usize>,
    /// The first group's function libraries, if it has any and a group is new.
    functions: Option<Vec<u8>>,
    /// A line of the plan for each new group that gets other users.
    lacking_users: Vec<String>,
    keeps_keys: bool,
}

impl Admission {
    pub(super) fn check(nodes: &mut Nodes, groups: &[View], keeps_keys: bool) -> io::Result<Admission> {
        if groups.len() > MAX_GROUPS {
            return Err(refusal(format!("A cluster has at most {MAX_GROUPS} groups")));
        }
        let rank = |it: &View| (!it.is_in_cluster(), !it.has_keys() && !it.is_in_cluster(), it.own.slots.is_empty());
        let first = (0..groups.len()).min_by_key(|index| rank(&groups[*index])).unwrap_or(0);
        let mut admission =
            Admission { first, joiners: Vec::new(), functions: None, lacking_users: Vec::new(), keeps_keys };
        for (index, group) in groups.iter().enumerate() {
            if !group.is_in_cluster() {
                check_newcomer(nodes, group, groups)?;
            }
            if index != first {
                admission.check_data(nodes, group, &groups[first])?;
                if !group.is_in_cluster() || group.own.version == 0 && group.own.slots.is_empty() {
                    admission.lacking_users.extend(plan_users(nodes, group, &groups[first], !group.has_keys())?);
                }
                admission.joiners.extend((!has_joined(group, &groups[first])).then_some(index));
            }
        }
        match admission.layout(groups).unowned() {
            count if count == 0 || groups.iter().any(View::is_busy) => Ok(admission),
            count => Err(refusal(format!(
                "No known group has {count} of the slots. Run 'basalt create-cluster' with the members of all groups"
            ))),
        }
    }

    fn check_data(&mut self, nodes: &mut Nodes, group: &View, first: &View) -> io::Result<()> {
        let (name, first_name) = (&group.name, &first.name);
        let is_new = !group.is_in_cluster();
        if group.has_keys() && !self.keeps_keys && (is_new || group.own.slots.is_empty() && !group.is_busy()) {
            let fault = match first.is_in_cluster() {
                true => format!("Group '{name}' has keys, but no slots in the cluster"),
                false => format!("Groups '{first_name}' and '{name}' both have keys"),
            };
            // INFO does not read the keys and the slots at one moment, so a purge may have ended in between.
            if nodes.refresh(group)?.has_keys() {
                return Err(refusal(format!(
                    "{fault}. Only the first group may bring data. For the shards of an ordinary cluster, use \
                     'basalt create-cluster --keep-keys'"
                )));
            }
        }
        if is_new {
            self.functions = functions_of(nodes, first)?;
            if self.functions.as_ref().zip(functions_of(nodes, group)?).is_some_and(|(ours, theirs)| *ours != theirs) {
                return Err(refusal(format!(
                    "Group '{name}' has other function libraries than '{first_name}'. Send it FUNCTION FLUSH first"
                )));
            }
        }
        Ok(())
    }

    /// Returns the groups' slots after the admission.
    pub(super) fn layout(&self, groups: &[View]) -> Layout {
        let layout = Layout::of(groups);
        if groups[self.first].is_in_cluster() { layout } else { layout.founded_by(self.first) }
    }

    pub(super) fn describe(&self, groups: &[View]) -> Vec<String> {
        let first = Some(&groups[self.first]).filter(|first| !first.is_in_cluster());
        let join = |group: &View| match (group.is_in_cluster(), &self.functions) {
            (true, _) => format!("reconnect group '{}'", group.name),
            (false, None) => format!("add group '{}'", group.name),
            (false, Some(_)) => format!("add group '{}', and copy the function libraries to it", group.name),
        };
        let create = first.map(|first| format!("create the cluster with group '{}'", first.name));
        let users = self.lacking_users.iter().cloned();
        create.into_iter().chain(self.joiners.iter().map(|index| join(&groups[*index]))).chain(users).collect()
    }

    /// Takes the steps that are still missing.
    pub(super) fn carry_out(&self, nodes: &mut Nodes, groups: &[View]) -> io::Result<()> {
        let first = nodes.refresh(&groups[self.first])?;
        if !first.is_in_cluster() && !groups[self.first].is_in_cluster() {
            nodes.change(&first, "CLUSTER GROUPS CREATE")?;
        }
        for index in &self.joiners {
            let group = nodes.refresh(&groups[*index])?;
            if let Some(dump) = self.functions.as_deref().filter(|_| !group.is_in_cluster()) {
                let restore: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", dump, b"REPLACE"];
                nodes.with(&group.address, |client| accepted(client.request(&restore)?))?;
            }
            let option = if self.keeps_keys { " KEEPKEYS" } else { "" };
            if let Err(error) = nodes.change(&group, &format!("CLUSTER GROUPS JOIN {}{option}", first.address)) {
                // The contact's failover is no reason to give up.
                let has_failed_over = nodes.refresh(&first)?.own.epoch != first.own.epoch;
                return Err(if has_failed_over { io::Error::other(error.to_string()) } else { error });
            }
        }
        Ok(())
    }
}

fn has_joined(group: &View, first: &View) -> bool {
    group.is_in_cluster() && group.knows(first) && first.knows(group)
}

fn check_newcomer(nodes: &mut Nodes, group: &View, groups: &[View]) -> io::Result<()> {
    let View { name, address, .. } = group;
    if let Some(twin) = groups.iter().find(|other| other.name == *name && other.address != *address) {
        return Err(refusal(format!("Two groups are named '{name}': those of {address} and {}", twin.address)));
    } else if group.standing == "forgotten" {
        return Err(refusal(format!("The cluster has forgotten group '{name}'. Start it anew with empty directories")));
    }
    for member in nodes.refresh(group)?.members {
        let View { address, problem, .. } = nodes.view(&member.address)?;
        if !member.is_caught_up {
            return Err(io::Error::other(format!("{address} has not caught up with group '{name}'. {problem}")));
        }
    }
    Ok(())
}

fn functions_of(nodes: &mut Nodes, group: &View) -> io::Result<Option<Vec<u8>>> {
    let primary = nodes.refresh(group)?;
    let dump = nodes.with(&primary.address, |client| client.fetch("FUNCTION DUMP"))?;
    Ok(Some(dump).filter(|dump| dump.len() > EMPTY_DUMP_BYTES))
}

/// Describes how a group's first transfer changes its users, if `inherits`. Warns of users that may stay different.
fn plan_users(nodes: &mut Nodes, group: &View, first: &View, inherits: bool) -> io::Result<Option<String>> {
    let mut read = |node: &View| {
        // ACL LIST may be denied or renamed.
        nodes.with(&node.address, |client| Ok(users::lines_of(&client.request(&["ACL", "LIST"])?)))
    };
    let fault = match (read(first)?, read(group)?) {
        (None, _) | (_, None) => "cannot be compared by ACL LIST with",
        (ours, theirs) if ours == theirs => return Ok(None),
        (Some(ours), Some(theirs)) if inherits && first.shares_users && group.shares_users => {
            let surplus = theirs.iter().map(|line| users::name_in(line)).filter(|name| !users::has_user(&ours, name));
            let deleted: String = surplus.map(|name| format!(", and delete '{name}'")).collect();
            return Ok(Some(format!("give '{}' the users of '{}'{deleted}", group.name, first.name)));
        }
        _ => "differ from",
    };
    writeln!(terminal::stderr(), "Warning: the users of '{}' {fault} those of '{}'", group.name, first.name)
        .map(|()| None)
}
