//! The tools for a cluster of groups: `create-cluster`, `add-group`, `remove-group` and `rebalance`.
//!
//! Invariants
//! - A tool keeps no state. It plans from what the groups' primaries report, so a second run finishes the first.
//! - A tool checks all groups and prints its plan before it changes anything.
//! - The groups decide what is safe. A stale plan can only be refused.

mod admission;
mod by_memory;
mod level;
mod memory;
mod nodes;
mod plan;
mod replacement;
mod transfers;
mod view;

use std::io::{self, Write};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};

use super::arguments::{begin_resumable, flag, resumable};
use super::client::{Address, NODE_PORT, Options, refusal, retry};
use crate::base::terminal;
use crate::slots::SLOTS;
use admission::Admission;
use memory::Weights;
use nodes::Nodes;
use plan::{Layout, Move};
use view::Row;
pub(super) use view::View;

pub(super) fn plan_flags() -> [Arg; 2] {
    [
        flag("dry-run", "Check the groups, print the plan, and stop"),
        flag("ignore-memory", "Begin even if the keys do not fit by the plan's estimate"),
    ]
}

pub(super) fn replace_lost_flag() -> Arg {
    let help = "Give an empty group the slots, without the keys, of the group whose name and addresses it has taken";
    flag("replace-lost", help)
}

fn command(name: &'static str, about: &str, subject: Option<Arg>) -> Command {
    let node = Arg::new("node").value_name("CLUSTER-NODE").help("HOST[:PORT] of any node of the cluster");
    let node = node.required_unless_present_any(["url", "host"]).conflicts_with("url");
    resumable(name, about, subject.into_iter().map(|arg| arg.required(true)).chain([node]).chain(plan_flags()))
        .after_help("The user, password and TLS options apply to all nodes. -u or -h can replace CLUSTER-NODE.")
}

pub(super) fn add_command() -> Command {
    let member = Arg::new("member").value_name("NEW-MEMBER").help("HOST[:PORT] of any member of the new group");
    command(
        "add-group",
        "Adds an empty group to a cluster of groups, and gives it its share of the slots.",
        Some(member),
    )
    .arg(replace_lost_flag())
}

pub(super) fn remove_command() -> Command {
    let name = Arg::new("name").value_name("NAME").help("The group's name, or its ID in INFO cluster");
    // Lettuce and Redisson reload the slots at most every 5 seconds.
    let linger = Arg::new("linger").long("linger").value_name("SECONDS").value_parser(value_parser!(u16));
    command("remove-group", "Moves a group's slots to the other groups, and takes it out of the cluster.", Some(name))
        .arg(linger.default_value("7").help("Give clients this time to notice, before the members may be stopped"))
}

pub(super) fn rebalance_command() -> Command {
    command("rebalance", "Gives all groups of a cluster the same number of slots.", None)
        .arg(flag("by-memory", "Give them about the same amount of data instead"))
}

/// `basalt create-cluster` for members of groups. `replicas` is `None` unless the operator has given it.
pub(super) fn create(matches: &ArgMatches, addresses: &[Address], replicas: Option<usize>) -> io::Result<()> {
    let (mut tool, keeps_keys) = (Tool::of(matches)?, matches.get_flag("keep-keys"));
    let mut listed = tool.retry(|nodes| admission::listed_groups(nodes, addresses, replicas))?;
    // A deployment runs this tool at every start, which must not undo `remove-group`.
    let clusters: Vec<String> = listed.iter().filter(|it| it.is_in_cluster()).map(|it| it.cluster_id.clone()).collect();
    for View { name, .. } in listed.extract_if(.., |it| it.standing == "left" && clusters.contains(&it.cluster_id)) {
        writeln!(terminal::stdout(), "Group '{name}' has left the cluster. 'basalt add-group' brings it back")?;
    }
    if tool.replace_lost(matches, &listed)? && tool.is_dry_run {
        return tool.conclude("");
    }
    let mut groups = tool.retry(|nodes| nodes.survey(&listed))?;
    if keeps_keys || Layout::of(&groups).is_growing(|index| index < listed.len()) {
        groups = tool.await_transfers(&groups)?;
    }
    let may_grow = |index: usize| index < listed.len() && !groups[index].may_be_draining();
    let admission = tool.retry(|nodes| Admission::check(nodes, &groups, keeps_keys))?;
    let mut layout = admission.layout(&groups);
    let mut moves = Vec::new();
    if keeps_keys {
        let used = tool.retry(|nodes| groups.iter().map(|it| nodes.used_slots(it)).collect::<io::Result<Vec<_>>>())?;
        moves = layout.follow_keys(&used).map_err(refusal)?;
    }
    if layout.is_growing(may_grow) {
        moves.extend(layout.fill(may_grow));
    }
    tool.carry_out(&groups, &admission, &moves)?;
    let advice = if layout.is_even() { "" } else { ". Their shares differ: 'basalt rebalance' evens them out" };
    tool.conclude(&format!("The cluster is complete: {} groups serve all {SLOTS} slots{advice}", groups.len()))
}

pub(super) fn add(matches: &ArgMatches) -> io::Result<()> {
    let mut tool = Tool::of(matches)?;
    let (seed, member) = (tool.cluster_node(matches)?, address(matches, "member")?);
    let new = tool.retry(|nodes| nodes.view(&member))?;
    let known = [new, seed];
    if tool.replace_lost(matches, &known)? {
        return tool.conclude(&format!("Group '{}' has the slots of the lost group", known[0].name));
    }
    let groups = tool.await_transfers(&known)?;
    let admission = tool.retry(|nodes| Admission::check(nodes, &groups, false))?;
    let mut layout = admission.layout(&groups);
    tool.carry_out(&groups, &admission, &layout.fill(|index| index == 0))?;
    tool.conclude(&format!("Group '{}' is in the cluster and has its share of the slots", groups[0].name))
}

pub(super) fn rebalance(matches: &ArgMatches) -> io::Result<()> {
    let mut tool = Tool::of(matches)?;
    let seed = tool.cluster_node(matches)?;
    if matches.get_flag("by-memory") {
        return by_memory::rebalance(&mut tool, seed);
    }
    let groups = tool.await_transfers(&[seed])?;
    let admission = tool.retry(|nodes| Admission::check(nodes, &groups, false))?;
    tool.carry_out(&groups, &admission, &Layout::of(&groups).fill(|_| true))?;
    tool.conclude(&format!("The slots are divided evenly among {} groups", groups.len()))
}

pub(super) fn remove(matches: &ArgMatches) -> io::Result<()> {
    let mut tool = Tool::of(matches)?;
    let (address, name) = (address(matches, "node")?, matches.get_one::<String>("name").map_or("", String::as_str));
    let others = match tool.retry(|nodes| groups_left_by(nodes, &address, name))? {
        Some(others) => others,
        None => drain_and_leave(&mut tool, matches, name)?,
    };
    if !tool.is_dry_run {
        transfers::await_agreement(&mut tool.nodes, &others, tool.wait)?;
        let seconds = matches.get_one::<u16>("linger").copied().unwrap_or_default();
        if seconds > 0 {
            writeln!(terminal::stdout(), "The removal is complete. Clients get {seconds} seconds to reload the slots")?;
        }
        std::thread::sleep(Duration::from_secs(seconds.into()));
    }
    tool.conclude(&format!("Group '{name}' has left the cluster. Its members can be stopped"))
}

/// Returns the cluster's groups if the group `name` has already left it, as after an interrupted `--linger`.
fn groups_left_by(nodes: &mut Nodes, address: &str, name: &str) -> io::Result<Option<Vec<View>>> {
    let node = nodes.view(address)?;
    let contact = match node.rows.first() {
        _ if node.rows.iter().any(|row| row.name == name) => return Ok(None),
        _ if node.is_in_cluster() && node.left.iter().any(|left| left == name) => node.clone(),
        Some(row) if node.standing == "left" && node.name == name => nodes.primary_of(row)?,
        _ => return Ok(None),
    };
    // The node may have missed the group's return, so the primaries must confirm that it is gone.
    Ok(Some(nodes.survey(&[contact])?).filter(|groups| groups.iter().all(|group| group.name != name)))
}

/// Returns the groups that remain.
fn drain_and_leave(tool: &mut Tool, matches: &ArgMatches, name: &str) -> io::Result<Vec<View>> {
    let seed = tool.cluster_node(matches)?;
    let leaver = tool.retry(|nodes| find_leaver(nodes, &seed, name))?;
    let mut groups = tool.await_transfers(&[leaver])?;
    if groups.len() < 2 {
        return Err(refusal(format!("Group '{name}' is the only group of its cluster")));
    }
    let admission = tool.retry(|nodes| Admission::check(nodes, &groups, false))?;
    writeln!(terminal::stdout(), "Plan: drain and remove group '{name}'")?;
    tool.carry_out(&groups, &admission, &Layout::of(&groups).drain(0))?;
    let leaver = groups.remove(0);
    if !tool.is_dry_run {
        tool.retry(|nodes| match nodes.refresh(&leaver)? {
            primary if primary.is_in_cluster() => nodes.change(&primary, "CLUSTER GROUPS LEAVE"),
            _ => Ok(()),
        })?;
    }
    Ok(groups)
}

/// Returns the view of the primary of the group with this name or ID.
fn find_leaver(nodes: &mut Nodes, seed: &View, name: &str) -> io::Result<View> {
    let rows = nodes.view(&seed.address).or_else(|_| nodes.refresh(seed))?.rows;
    match rows.iter().filter(|row| row.name == name || row.id == name).collect::<Vec<_>>()[..] {
        // A node shows its own group as down during every election.
        [row] => nodes.primary_of(row).map_err(|error| match row.is_down && row.id != seed.own.id {
            true => refusal(format!(
                "{error}\nOnly a group that serves can be drained. Start its members, or see GROUP RECOVER.\n\
                 If it is lost for good, give up the keys of its {} slots:\n\
                 - Make sure that all its members are stopped.\n\
                 - Send the first other group's primary 'CLUSTER GROUPS FORGET {name} FORCE'.\n\
                 - Run 'basalt rebalance'.",
                row.slots.len()
            )),
            false => error,
        }),
        // This is an error, because after a mistyped name a script would stop a group that still has slots.
        [] => {
            let names = rows.iter().map(|row| &*row.name).collect::<Vec<_>>().join(", ");
            Err(refusal(format!("The cluster has no group '{name}', or it has already left. Its groups are {names}")))
        }
        _ => Err(refusal(format!("Two groups are named '{name}'. Use the ID from INFO cluster"))),
    }
}

fn address(matches: &ArgMatches, name: &str) -> io::Result<String> {
    match matches.get_one::<String>(name) {
        Some(text) => Address::parse(text, NODE_PORT).map(|_| text.clone()),
        None => Ok(Options::of(matches)?.tcp_address().with_brackets()),
    }
}

/// The steps that all tools share.
struct Tool {
    nodes: Nodes,
    /// How long a step may make no progress.
    wait: Duration,
    is_dry_run: bool,
    ignores_memory: bool,
}

impl Tool {
    fn of(matches: &ArgMatches) -> io::Result<Tool> {
        Ok(Tool {
            nodes: Nodes::new(Options::of(matches)?),
            wait: begin_resumable(matches),
            is_dry_run: matches.get_flag("dry-run"),
            ignores_memory: matches.get_flag("ignore-memory"),
        })
    }

    fn retry<T>(&mut self, mut attempt: impl FnMut(&mut Nodes) -> io::Result<T>) -> io::Result<T> {
        retry(self.wait, || attempt(&mut self.nodes))
    }

    fn cluster_node(&mut self, matches: &ArgMatches) -> io::Result<View> {
        let address = address(matches, "node")?;
        let view = self.retry(|nodes| nodes.view(&address))?;
        if view.is_in_cluster() {
            return Ok(view);
        }
        Err(refusal(format!(
            "{address} is not in a cluster: the state of its group '{}' is '{}'. Name a node of the cluster, or run \
             'basalt create-cluster'",
            view.name, view.standing
        )))
    }

    /// Returns [`Nodes::survey`] once the running transfers have ended. A dry run does not wait.
    fn await_transfers(&mut self, known: &[View]) -> io::Result<Vec<View>> {
        if !self.is_dry_run {
            return transfers::await_calm(&mut self.nodes, known, self.wait);
        }
        let groups = self.retry(|nodes| nodes.survey(known))?;
        if groups.iter().any(View::is_busy) {
            writeln!(terminal::stdout(), "A transfer is running. The plan will differ once it has ended")?;
        }
        Ok(groups)
    }

    /// Carries out `--replace-lost`. Returns whether it has found a lost group.
    fn replace_lost(&mut self, matches: &ArgMatches, known: &[View]) -> io::Result<bool> {
        if !matches.get_flag("replace-lost") || !known.iter().any(View::is_in_cluster) {
            return Ok(false);
        }
        let lost = self.retry(|nodes| replacement::lost_groups(nodes, known))?;
        for (_, Row { name, slots, .. }) in &lost {
            let ranges = slots.to_string().trim().replace(' ', ",");
            writeln!(terminal::stdout(), "Plan: give the slots of the lost group '{name}' to its new members")?;
            writeln!(terminal::stdout(), "To get its keys from a backup afterwards:")?;
            writeln!(io::stdout(), "    basalt restore ... --merge --slots {ranges}")?;
        }
        if lost.is_empty() {
            writeln!(terminal::stdout(), "The cluster has no lost group to replace")?;
        } else if !self.is_dry_run {
            lost.iter().try_for_each(|(new, _)| self.retry(|nodes| replacement::replace(nodes, new)))?;
            transfers::await_agreement(&mut self.nodes, known, self.wait)?;
        }
        Ok(!lost.is_empty())
    }

    /// Prints the plan, and carries it out unless this is a dry run.
    fn carry_out(&mut self, groups: &[View], admission: &Admission, moves: &[Move]) -> io::Result<()> {
        let mut steps = admission.describe(groups);
        steps.extend(moves.iter().map(|it| format!("move {}", it.describe(groups))));
        steps.iter().try_for_each(|step| writeln!(terminal::stdout(), "Plan: {step}"))?;
        let weights = self.check_memory(groups, moves)?;
        if self.is_dry_run || steps.is_empty() {
            return Ok(());
        }
        self.retry(|nodes| admission.carry_out(nodes, groups))?;
        for stage in moves.chunk_by(|a, b| a.keeps_keys == b.keeps_keys) {
            transfers::run(&mut self.nodes, groups, stage, &weights, self.wait)?;
        }
        transfers::await_agreement(&mut self.nodes, groups, self.wait)
    }

    /// Prints each group's memory before and after the moves, and refuses those that cannot fit.
    fn check_memory(&mut self, groups: &[View], moves: &[Move]) -> io::Result<Weights> {
        if moves.is_empty() || !groups.iter().any(View::has_keys) {
            return Ok(Weights::new());
        }
        // Weighing reads every key of a group.
        let sources = (0..groups.len()).filter(|group| moves.iter().any(|it| it.from == *group && !it.keeps_keys));
        let sources: Vec<View> = sources.map(|group| groups[group].clone()).collect();
        let weights = self.retry(|nodes| nodes.weigh(&sources))?;
        let mut fits = true;
        for forecast in (0..groups.len()).map(|group| weights.forecast(groups, group, moves)) {
            fits &= forecast.is_ok() || self.ignores_memory;
            let (Ok(text) | Err(text)) = forecast;
            writeln!(terminal::stdout(), "Memory: {text}")?;
        }
        let advice = "The keys do not fit, so no slot has moved. Raise maxmemory, or add --ignore-memory to try anyway";
        if fits { Ok(weights) } else { Err(refusal(advice)) }
    }

    fn conclude(&self, result: &str) -> io::Result<()> {
        writeln!(terminal::stdout(), "{}", if self.is_dry_run { "Dry run: nothing has changed" } else { result })
    }
}
