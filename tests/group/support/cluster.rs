//! A cluster of test groups, named `g0`, `g1` and so on, and a client that follows redirections.

use super::{Group, Network, poll};
use crate::common::node::Info;
use crate::common::{Conn, Reply, WAIT_TIMEOUT};
use basalt::slots::{SLOTS, cluster_slot_of};
use std::collections::HashMap;
use std::io;
use std::ops::{Index, IndexMut, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The numbers that each group has on the `Network`.
const NODES_PER_GROUP: usize = 10;

pub(crate) struct Cluster {
    pub groups: Vec<Group>,
    network: Option<Arc<Network>>,
}

impl Cluster {
    /// Starts `count` groups of three, and divides the slots evenly.
    #[track_caller]
    pub(crate) fn start(count: usize, directives: &[(&str, &str)]) -> Cluster {
        Cluster::prepare(count, directives).started().joined()
    }

    /// Starts a cluster whose nodes all dial each other through one `Network`.
    #[track_caller]
    pub(crate) fn start_proxied(count: usize, directives: &[(&str, &str)]) -> Cluster {
        Cluster::prepare_proxied(count, directives).started().joined()
    }

    /// Creates the groups without starting them.
    pub(crate) fn prepare(count: usize, directives: &[(&str, &str)]) -> Cluster {
        Cluster::new(count, directives, None)
    }

    /// Creates the groups and their `Network`, without starting them.
    pub(crate) fn prepare_proxied(count: usize, directives: &[(&str, &str)]) -> Cluster {
        Cluster::new(count, directives, Some(Arc::new(Network::new())))
    }

    fn new(count: usize, directives: &[(&str, &str)], network: Option<Arc<Network>>) -> Cluster {
        let mut cluster = Cluster { groups: Vec::new(), network };
        for index in 0..count {
            cluster.groups.push(cluster.prepare_group(&format!("g{index}"), directives));
        }
        cluster
    }

    /// Creates a further group, which the test starts and may push onto `groups`.
    pub(crate) fn prepare_group(&self, name: &str, directives: &[(&str, &str)]) -> Group {
        let directives = [&[("cluster-enabled", "yes")], directives].concat();
        Group::new(name, self.groups.len() * NODES_PER_GROUP, 3, &directives, self.network.clone())
    }

    /// Starts all members, and waits until each group has formed.
    #[track_caller]
    pub(crate) fn started(mut self) -> Cluster {
        for group in &mut self.groups {
            group.current().into_iter().for_each(|member| group[member].start());
        }
        self.groups.iter().for_each(|group| _ = group.settle());
        self
    }

    /// Joins the formed groups, and gives each its `share`.
    #[track_caller]
    pub(crate) fn joined(self) -> Cluster {
        self.ask_until_ok(0, "CLUSTER GROUPS CREATE");
        for group in 1..self.groups.len() {
            self.ask_until_ok(group, &format!("CLUSTER GROUPS JOIN {}", self[0][self[0].primary()].address));
        }
        self.settle();
        (1..self.groups.len()).for_each(|group| self.move_slots(0, group, self.share(group)));
        self
    }

    /// Returns the slots that a group has after `joined`.
    pub(crate) fn share(&self, group: usize) -> RangeInclusive<u16> {
        let bound = |group: usize| (usize::from(SLOTS) * group / self.groups.len()) as u16;
        bound(group)..=bound(group + 1) - 1
    }

    /// Returns the `Network`'s numbers of a group's present and future members.
    pub(crate) fn all_nodes(&self, group: usize) -> Vec<usize> {
        (0..NODES_PER_GROUP).map(|member| self[group].node(member)).collect()
    }

    /// Connects to a group's primary.
    #[track_caller]
    pub(crate) fn conn(&self, group: usize) -> Conn {
        self[group][self[group].primary()].conn()
    }

    /// Returns the INFO of a group's primary.
    #[track_caller]
    pub(crate) fn info(&self, group: usize) -> Info {
        self[group][self[group].primary()].info()
    }

    /// Sends a group's primary a command, again while it answers TRYAGAIN or CLUSTERDOWN.
    #[track_caller]
    pub(crate) fn ask_until_ok(&self, group: usize, line: &str) {
        let reply = poll(WAIT_TIMEOUT, || Some(self.conn(group).cmd(line)).filter(|reply| !invites_retry(reply)));
        assert_eq!(reply.map(|reply| reply.text()).as_deref(), Some("OK"), "{line}");
    }

    /// Starts a transfer, and returns once its copy has begun.
    #[track_caller]
    pub(crate) fn begin_move(&self, from: usize, to: usize, slots: RangeInclusive<u16>) {
        self.ask_until_ok(from, &format!("CLUSTER GROUPS MOVE {} {} {}", self[to].name, slots.start(), slots.end()));
    }

    /// Moves slots, and waits until the cluster has settled.
    #[track_caller]
    pub(crate) fn move_slots(&self, from: usize, to: usize, slots: RangeInclusive<u16>) {
        self.begin_move(from, to, slots);
        self.settle();
        assert_eq!(self.info(from).text("cluster_transfer_last_error"), "");
    }

    /// Waits until all nodes that are up know all groups alike, each group serves, and no transfer is left.
    #[track_caller]
    pub(crate) fn settle(&self) {
        let mut views = Vec::new();
        let settled = poll(WAIT_TIMEOUT, || {
            let members = self.groups.iter().flat_map(|group| group.current().into_iter().map(move |it| &group[it]));
            let infos = members.filter(|member| member.is_up()).map(|member| member.try_info().ok());
            views = infos.map(|info| Some(rows(&info?))).collect::<Option<_>>()?;
            views.dedup();
            let is_calm = |row: &&String| row.contains(",state=ok,") && row.contains(",transfer=none,");
            matches!(&views[..], [view] if view.iter().filter(is_calm).count() == self.groups.len()).then_some(())
        });
        assert!(settled.is_some(), "gave up waiting until the cluster has settled: {views:#?}");
    }

    /// Returns a field, such as `transfer` or `ranges`, of the line about a group in the INFO of its primary.
    #[track_caller]
    pub(crate) fn field(&self, group: usize, field: &str) -> String {
        let rows = rows(&self.info(group));
        let row =
            rows.iter().find(|row| row.starts_with(&format!("name={},", self[group].name))).expect("the own group");
        row.split(',').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')).expect("a known field").to_owned()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.groups.iter().flat_map(|group| group.current().into_iter().map(|it| group[it].address.clone())).collect()
    }

    pub(crate) fn router(&self) -> Router {
        Router { seeds: self.addresses(), owners: HashMap::new(), conns: HashMap::new() }
    }
}

fn rows(info: &Info) -> Vec<String> {
    (0..info.number("cluster_groups")).map(|index| info.text(&format!("cluster_group{index}")).to_owned()).collect()
}

fn invites_retry(reply: &Reply) -> bool {
    reply.is_error() && ["TRYAGAIN", "CLUSTERDOWN", "LOADING"].iter().any(|code| reply.text().starts_with(code))
}

/// Returns a key in one of `slots`.
pub(crate) fn key_in(slots: RangeInclusive<u16>) -> String {
    (0..).map(|number| format!("k{number}")).find(|key| slots.contains(&cluster_slot_of(key.as_bytes()))).unwrap()
}

impl Index<usize> for Cluster {
    type Output = Group;

    fn index(&self, group: usize) -> &Group {
        &self.groups[group]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, group: usize) -> &mut Group {
        &mut self.groups[group]
    }
}

/// A cluster client. It repeats a command only after a reply that says that it has not run.
pub(crate) struct Router {
    seeds: Vec<String>,
    owners: HashMap<u16, String>,
    conns: HashMap<String, Conn>,
}

impl Router {
    /// Runs a command whose key is its second word. After an error it may or may not have run.
    pub(crate) fn run(&mut self, args: &[&str]) -> io::Result<Reply> {
        let (slot, start) = (cluster_slot_of(args[1].as_bytes()), Instant::now());
        while start.elapsed() < WAIT_TIMEOUT {
            self.seeds.rotate_left(1);
            let address = self.owners.remove(&slot).unwrap_or_else(|| self.seeds[0].clone());
            if let Ok(mut conn) = self.conns.remove(&address).map_or_else(|| Conn::try_open(&address), Ok) {
                let reply = conn.send(args).and_then(|()| conn.read())?;
                self.conns.insert(address.clone(), conn);
                if reply.is_error()
                    && let ["MOVED", _, owner] = reply.text().split(' ').collect::<Vec<_>>()[..]
                {
                    self.owners.insert(slot, owner.to_owned());
                    continue;
                } else if !invites_retry(&reply) {
                    self.owners.insert(slot, address);
                    return Ok(reply);
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("no node has served {args:?}");
    }
}
