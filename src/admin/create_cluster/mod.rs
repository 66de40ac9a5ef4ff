//! `basalt create-cluster`: joins empty nodes into a cluster, or finishes a creation that was interrupted.
//!
//! The tool keeps no state. Each round reads all nodes, sends the steps that `plan.rs` finds missing, and checks the
//! result. It succeeds only in a round that has nothing left to do. Members of groups are left to `group_cluster`.

mod plan;

use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::client::{Address, Client, Info, NODE_PORT, Options, at, refusal, retry};
use super::{cluster_nodes, group_cluster};
use crate::base::{sys, terminal};
use crate::slots::SLOTS;
use plan::{Node, Shape};

/// With fewer primaries, those that survive a failure are no majority.
const MIN_PRIMARIES_FOR_FAILOVER: usize = 3;

pub(super) fn command() -> Command {
    let number = |name: &'static str| Arg::new(name).long(name).value_parser(value_parser!(u16));
    Command::new("create-cluster")
        .bin_name("basalt create-cluster")
        .about(
            "Joins empty nodes into a cluster. Run it again to finish an interrupted creation; it does not change a \
             formed cluster. Exits with 0 once all slots are served and all replicas are synchronised.\n\n\
             Nodes with a group line become a cluster of groups: one group may have data, and new groups are added.",
        )
        .after_help("The user, password and TLS options apply to all nodes. -u adds one. -h, -p and -s do not apply.")
        .args([
            Arg::new("nodes").value_name("HOST[:PORT]").required_unless_present("url").num_args(1..).help("All nodes"),
            number("replicas")
                .value_name("N")
                .default_value("1")
                .help("The number of replicas of each primary. Groups need no such option"),
            number("wait")
                .value_name("SECONDS")
                .default_value("300")
                .help("Fail after this time; with groups, without progress"),
            Arg::new("keep-keys")
                .long("keep-keys")
                .action(ArgAction::SetTrue)
                .help("Give each slot to the group that has its keys"),
            group_cluster::replace_lost_flag(),
        ])
        .args(group_cluster::plan_flags())
}

pub(super) fn run(matches: &ArgMatches) -> io::Result<()> {
    // PID 1 in a container receives only the signals for which it has a handler.
    sys::exit_on_signal(libc::SIGTERM);
    let number = |name| matches.get_one::<u16>(name).copied().unwrap_or_default();
    let options = Options::of(matches)?;
    let addresses = matches.get_many::<String>("nodes").into_iter().flatten();
    let mut addresses = addresses.map(|text| Address::parse(text, NODE_PORT)).collect::<io::Result<Vec<_>>>()?;
    if matches.contains_id("url") && !addresses.contains(&options.tcp_address()) {
        addresses.insert(0, options.tcp_address());
    }
    let (count, replicas) = (addresses.len(), usize::from(number("replicas")));
    let shape = Shape { primaries: count / (replicas + 1), replicas };
    let is_divisible = count.is_multiple_of(replicas + 1) && shape.primaries <= SLOTS.into();
    let given_replicas = (matches.value_source("replicas") == Some(ValueSource::CommandLine)).then_some(replicas);
    let (start, wait) = (Instant::now(), Duration::from_secs(number("wait").into()));
    let uneven = format!("{count} nodes cannot be divided evenly with --replicas {replicas}");
    let explain = |error: io::Error| match is_divisible {
        true => error,
        false => io::Error::new(error.kind(), format!("{error}. Unless they are members of groups, {uneven}")),
    };
    if (is_divisible || given_replicas.is_none())
        && retry(wait, || has_group_member(&options, &addresses).map_err(explain))?
    {
        return group_cluster::create(matches, &addresses, given_replicas);
    }
    if !is_divisible {
        return Err(io::Error::other(uneven));
    }
    if let Some(flag) = ["keep-keys", "replace-lost", "dry-run"].into_iter().find(|flag| matches.get_flag(flag)) {
        return Err(io::Error::other(format!("--{flag} needs nodes with a 'group' line")));
    }
    if shape.primaries < MIN_PRIMARIES_FOR_FAILOVER && replicas > 0 {
        writeln!(
            terminal::stderr(),
            "Warning: automatic failover needs at least {MIN_PRIMARIES_FOR_FAILOVER} primaries"
        )?;
    }
    retry(wait.saturating_sub(start.elapsed()), || round(&options, &addresses, shape))?;
    writeln!(terminal::stdout(), "The cluster is complete: {count} nodes serve all {SLOTS} slots")
}

/// Whether any node that answers has a `group` line. The first node must answer.
fn has_group_member(options: &Options, addresses: &[Address]) -> io::Result<bool> {
    let mut answers = addresses.iter().map(|address| -> io::Result<bool> {
        let info = options.connect_to(address)?.run("INFO group").and_then(Info::of);
        Ok(info.map_err(|error| at(address, error))?.get("group_name").is_some())
    });
    Ok(answers.next().unwrap_or(Ok(false))? || answers.map_while(Result::ok).any(|is_member| is_member))
}

fn round(options: &Options, addresses: &[Address], shape: Shape) -> io::Result<()> {
    let (mut clients, mut nodes) = (Vec::new(), Vec::new());
    for address in addresses {
        let mut client = options.connect_to(address)?;
        nodes.push(read_node(&mut client, address).map_err(|error| at(address, error))?);
        clients.push(client);
    }
    if let Some(reason) = plan::reason_to_leave_alone(&nodes, shape) {
        let explain = |problem| io::Error::other(format!("{problem}. Nothing is changed, because {reason}"));
        return plan::check_complete(&nodes, shape).map_err(explain);
    }
    let steps = plan::next_steps(&nodes, shape);
    for (index, step) in &steps {
        let address = &addresses[*index];
        clients[*index].run(step).map_err(|error| at(address, error))?;
        writeln!(terminal::stdout(), "{address}: {step}")?;
    }
    let outcome =
        if steps.is_empty() { plan::check_complete(&nodes, shape) } else { Err("the nodes are joining".into()) };
    outcome.map_err(io::Error::other)
}

fn read_node<'a>(client: &mut Client, address: &'a Address) -> io::Result<Node<'a>> {
    let info = Info::of(client.run("INFO server replication keyspace cluster group")?)?;
    if info.get("cluster_enabled") != Some("1") {
        return Err(refusal("start it with cluster-enabled yes"));
    } else if info.get("group_name").is_some() {
        return Err(refusal("it has a 'group' line, which other listed nodes lack"));
    }
    let (myself, others) = cluster_nodes::read(client)?;
    Ok(Node {
        address,
        place: info.get("availability_zone").filter(|zone| !zone.is_empty()).unwrap_or(&address.host).to_owned(),
        myself,
        others,
        has_keys: info.fields().any(|(_, value)| value.starts_with("keys=")),
        is_synchronised: info.get("master_link_status") == Some("up"),
        is_up: Info::of(client.run("CLUSTER INFO")?)?.get("cluster_state") == Some("ok"),
    })
}
