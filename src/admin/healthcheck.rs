//! `basalt --healthcheck`: a health probe for container engines, Kubernetes and keepalived.

use std::io::{self, Write};
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use clap::{Arg, ArgMatches, Command, value_parser};

use super::arguments;
use super::client::{Address, Client, Info, NODE_PORT, Options};
use super::sample::headlines;
use crate::base::terminal;
use crate::resp::reply::Reply;

const LEVELS: [&str; 4] = ["alive", "ready", "primary", "redundant"];
const LEVELS_HELP: &str = "Levels:
  alive      The node responds, even if with an error.
  ready      Its data is loaded, no script blocks it, its cluster is up, and if it is a replica it is in sync. \
A member of a group also needs a quorum, and must have caught up and got its vote. \
In a cluster of groups only its own group counts, which needs no slots unless it has lost them.
  primary    It is ready and is not a replica.
  redundant  It is ready, and its group would keep serving after the loss of any one member.";

const SERVICE_HELP: &str = "A StatefulSet's headless Service. While it lists this pod but fewer than --pods, a node \
that responds counts as ready, so that Kubernetes creates the missing pods.";

pub(super) fn command() -> Command {
    Command::new("healthcheck")
        .bin_name("basalt --healthcheck")
        .about(
            "Checks a node or Sentinel. Exits with 0 if it is healthy; otherwise prints the reason and exits with 1.",
        )
        .after_help(LEVELS_HELP)
        .arg(Arg::new("level").default_value("ready").help("One of the levels below"))
        .arg(arguments::node("The node. Without a level, it needs its port"))
        .arg(Arg::new("service").long("service").value_name("NAME").requires("pods").help(SERVICE_HELP))
        .arg(
            Arg::new("pods")
                .long("pods")
                .value_name("N")
                .requires("service")
                .value_parser(value_parser!(usize))
                .help("The number of pods in the StatefulSet"),
        )
}

pub(super) fn run(matches: &ArgMatches) -> io::Result<()> {
    let (level, options) = level_and_node(matches)?;
    if level == "alive" {
        check_alive(options)?;
        return writeln!(terminal::stdout(), "{level}");
    }
    let mut client = options.connect()?;
    let info = read_info(&mut client)?;
    let is_redundant = info.get("group_redundant") == Some("1");
    let outcome = check_ready(&mut client, &info)
        .and_then(|()| require(level != "primary" || is_primary(&info), "it is not a primary"))
        .and_then(|()| require(level != "redundant" || is_redundant, "it has no group that can spare a member"));
    if let (Err(reason), "ready") = (&outcome, level)
        && let Some((service, pods)) = matches.get_one::<String>("service").zip(matches.get_one("pods"))
        && are_pods_missing(service, *pods)
    {
        return writeln!(terminal::stdout(), "waiting for other pods: {reason}");
    }
    let group = describe_group(&info);
    outcome.map_err(|reason| io::Error::other(format!("{reason}{group}")))?;
    writeln!(terminal::stdout(), "{level}{group}")
}

/// Accepts a node in place of the level. It needs a colon there, so that a misspelt level is not taken for a host.
fn level_and_node(matches: &ArgMatches) -> io::Result<(&str, Options)> {
    let options = Options::of_node(matches)?;
    match matches.get_one::<String>("level").map_or("ready", String::as_str) {
        level if LEVELS.contains(&level) => Ok((level, options)),
        node if node.contains(':') && !matches.contains_id("node") => {
            Ok(("ready", options.at(&Address::parse(node, NODE_PORT)?)))
        }
        other => Err(io::Error::other(format!("'{other}' is no level; possible values: {}", LEVELS.join(", ")))),
    }
}

/// Whether `service` resolves to this machine, and to fewer than `pods` addresses of that family.
///
/// An ordered StatefulSet creates a pod only when those before it are ready, but a node may need the later pods to
/// become ready. Passing is safe then, because neither an update nor an eviction ends a pod while another is missing.
/// An answer without this machine proves nothing: it may have been cached while this very pod was the missing one.
fn are_pods_missing(service: &str, pods: usize) -> bool {
    let addresses: Vec<SocketAddr> = (service, 0).to_socket_addrs().into_iter().flatten().collect();
    let own = addresses.iter().find(|address| UdpSocket::bind(address).is_ok());
    own.is_some_and(|own| addresses.iter().filter(|address| address.is_ipv4() == own.is_ipv4()).count() < pods)
}

/// Returns the lines that follow the verdict on a member of a group. Each starts with a line break.
fn describe_group(info: &Info) -> String {
    let lines = headlines(info).into_iter().flat_map(|headline| [headline.text, headline.problem]);
    lines.filter(|line| !line.is_empty()).flat_map(|line| ["\n".to_owned(), line]).collect()
}

/// Checks that the node responds. Makes up to two attempts, which share the timeout.
///
/// The state of a group is ignored on purpose: restarting the members of a group without a quorum could lose its data.
fn check_alive(mut options: Options) -> io::Result<()> {
    options.timeout /= 2;
    match options.connect().and_then(|mut client| client.request(&["PING"])) {
        Ok(_) => Ok(()),
        // A changed password is no reason to restart a node.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // CLIENT PAUSE delays AUTH and PING, but ECHO without arguments still gets an immediate arity error. ECHO is
        // only the second attempt, because its error is counted in INFO errorstats.
        Err(_) => options.connect_anonymously()?.request(&["ECHO"]).map(drop),
    }
}

fn read_info(client: &mut Client) -> io::Result<Info> {
    match client.request(&["INFO", "persistence", "replication", "group", "cluster"])? {
        Reply::Error(text) if text.starts_with("NOAUTH") => {
            Err(io::Error::other("it wants a password: use --pass-file or REDISCLI_AUTH"))
        }
        reply => Info::of(reply),
    }
}

fn check_ready(client: &mut Client, info: &Info) -> io::Result<()> {
    require(info.get("loading") != Some("1"), "it is loading its data")?;
    check_member(info)?;
    require(info.get("master_link_status") != Some("down"), "it is not synchronised with its primary")?;
    let is_busy = matches!(client.request(&["PING"])?, Reply::Error(text) if text.starts_with("BUSY"));
    require(!is_busy, "it is busy running a script")?;
    if let Some(state) = info.get("cluster_groups_state") {
        check_place_in_cluster(state)?;
        require(info.get("cluster_groups_miss_this_group") != Some("1"), "its group has lost its slots")?;
    } else if info.get("cluster_enabled") == Some("1") {
        let cluster = Info::of(client.request(&["CLUSTER", "INFO"])?)?;
        require(cluster.get("cluster_state") == Some("ok"), "its cluster is down")?;
    }
    Ok(())
}

/// Checks that a cluster of groups lets the node's group serve.
///
/// A group without slots passes, so that a deployment can wait for its nodes before it creates the cluster. Other
/// groups are ignored, because their outage would otherwise take all nodes out of service.
fn check_place_in_cluster(state: &str) -> io::Result<()> {
    require(state != "recovering", "the other groups have not confirmed its group's slots")?;
    require(state != "forgotten", "the cluster has forgotten its group")
}

/// Checks that a member of a group has a quorum, has caught up and votes. Any other node passes.
fn check_member(info: &Info) -> io::Result<()> {
    let Some(state) = info.get("group_state") else { return Ok(()) };
    let reason = match state {
        "forming" => "it has not formed or joined its group",
        "electing" => "its group is electing a primary",
        "removed" => "it has been removed from its group",
        _ => "it has no quorum",
    };
    require(info.get("group_has_quorum") == Some("1"), reason)?;
    require(state != "impaired" || !is_primary(info), "it cannot serve as its group's primary")?;
    require(info.get("group_caught_up") == Some("1"), "it has not caught up with its group")?;
    // Until a replica that has lost its state votes again, a group of three cannot spare another member.
    let own = format!("address={},", info.get("group_address").unwrap_or_default());
    let is_joining = info.fields().any(|(_, member)| member.starts_with(&own) && member.contains(",vote=joining,"));
    require(!is_joining || is_primary(info), "it does not vote in its group yet")
}

/// Whether the node is a primary. A member must also be the group's serving primary, because `role` changes a moment
/// after the group has decided.
fn is_primary(info: &Info) -> bool {
    info.get("role") == Some("master") && info.get("group_primary") == info.get("group_address")
}

fn require(holds: bool, otherwise: &'static str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::group::tests::{degraded, info_text};
    use crate::observe::group::{GroupState, GroupStatus};

    fn info(status: &GroupStatus) -> Info {
        Info::of(Reply::Bulk(format!("role:master\r\n{}", info_text(status)).as_bytes().into())).unwrap()
    }

    #[test]
    fn a_member_is_ready_only_with_a_quorum_and_the_data() {
        for state in GroupState::ALL {
            assert_eq!(check_member(&info(&GroupStatus { state, ..degraded() })).is_ok(), state == GroupState::Ok);
        }
        let behind = check_member(&info(&GroupStatus { is_caught_up: false, ..degraded() }));
        assert_eq!(behind.unwrap_err().to_string(), "it has not caught up with its group");
    }

    #[test]
    fn a_member_that_has_caught_up_is_not_ready_until_it_votes() {
        let joining = check_member(&info(&GroupStatus { address: "d:1".into(), ..degraded() }));
        assert_eq!(joining.unwrap_err().to_string(), "it does not vote in its group yet");
    }

    #[test]
    fn a_group_that_its_cluster_bars_is_not_ready() {
        let mut states = vec!["alone", "new", "member", "recovering", "left", "forgotten"];
        states.retain(|state| check_place_in_cluster(state).is_err());
        assert_eq!(states, ["recovering", "forgotten"]);
    }

    #[test]
    fn a_deposed_member_is_no_primary_whatever_its_role() {
        assert!(is_primary(&info(&degraded())));
        assert!(!is_primary(&info(&GroupStatus { primary: Some("b:1".into()), ..degraded() })));
    }
}
