//! The harness of this suite: a group of real members on loopback, each in its own folder.
//!
//! ```text
//! let mut group = Group::start_proxied(3, &[("shards", "3")]);
//! let old = group.primary();
//! group.isolate(old);
//! let new = group.primary_among(&group.others(old));
//! group[old].kill();
//! group[old].lose_data();
//! group[old].start();
//! group.network().heal();
//! group.settle();
//! ```
//!
//! A member is named by its index, which never changes. Members have one shard, no data files and `group-timeout 300`
//! unless the test says otherwise. A failing test prints each member's INFO and log.
#![allow(dead_code)] // a general harness, of which the tests use a part

mod cluster;
mod impairments;
mod member;
mod network;
mod ownership;

#[allow(unused_imports)]
pub(crate) use crate::common::faketime::faketime_library;
#[allow(unused_imports)]
pub(crate) use cluster::{Cluster, Router, key_in};
pub(crate) use impairments::HungThreads;
pub(crate) use member::{Member, STATE_FILE, port_behind_proxy};
pub(crate) use network::{Network, Route};

use crate::common::node::Info;
use crate::common::{WAIT_TIMEOUT, wait_until};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) const GROUP_NAME: &str = "g";
/// The members' `group-timeout`, unless a test sets another.
pub(crate) const TIMEOUT_MS: &str = "300";
/// The directives with which a member keeps its acknowledged writes through kill -9.
pub(crate) const DURABLE: [(&str, &str); 2] = [("appendonly", "yes"), ("appendfsync", "always")];
/// Longer than the interval of `wait_until`, because each poll asks every member for INFO.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) struct Group {
    pub name: String,
    /// The number by which the `Network` knows member 0.
    first_node: usize,
    /// All members that the test has created, also retired ones.
    members: Vec<Member>,
    /// The members that the group should have now.
    current: Vec<usize>,
    directives: Vec<(String, String)>,
    network: Option<Arc<Network>>,
}

impl Group {
    /// Starts `size` members that dial each other directly, and waits until the group has settled.
    #[track_caller]
    pub(crate) fn start(size: usize, directives: &[(&str, &str)]) -> Group {
        Group::prepare(size, directives).started()
    }

    /// Starts `size` members that dial each other through a `Network`, and waits until the group has settled.
    #[track_caller]
    pub(crate) fn start_proxied(size: usize, directives: &[(&str, &str)]) -> Group {
        Group::prepare_proxied(size, directives).started()
    }

    /// Creates the members without starting them, so that the test can configure each one.
    pub(crate) fn prepare(size: usize, directives: &[(&str, &str)]) -> Group {
        Group::new(GROUP_NAME, 0, size, directives, None)
    }

    /// Creates the members and their `Network`, without starting them.
    pub(crate) fn prepare_proxied(size: usize, directives: &[(&str, &str)]) -> Group {
        Group::new(GROUP_NAME, 0, size, directives, Some(Arc::new(Network::new())))
    }

    fn new(
        name: &str,
        first_node: usize,
        size: usize,
        directives: &[(&str, &str)],
        network: Option<Arc<Network>>,
    ) -> Group {
        let directives = directives.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut group =
            Group { name: name.to_owned(), first_node, members: Vec::new(), current: Vec::new(), directives, network };
        for _ in 0..size {
            group.add_member();
        }
        group
    }

    /// Starts all members of a prepared group, and waits until it has settled.
    #[track_caller]
    pub(crate) fn started(mut self) -> Group {
        for member in self.current() {
            self[member].start();
        }
        self.settle();
        self
    }

    /// Creates a further member and returns its index. The test starts it, and sends GROUP ADD or GROUP REPLACE.
    pub(crate) fn add_member(&mut self) -> usize {
        let index = self.members.len();
        let mut member = Member::new(self.node(index), self.network.clone());
        self.directives.iter().for_each(|(name, value)| member.configure(name, value));
        self.members.push(member);
        self.current.push(index);
        self.configure_group_lines();
        index
    }

    /// Stops expecting a member in the group. The test sends GROUP REMOVE or GROUP REPLACE, and may end the process.
    pub(crate) fn retire(&mut self, member: usize) {
        self.current.retain(|&other| other != member);
        self.configure_group_lines();
    }

    /// Configures each current member's `group` line from the members' `address` fields.
    pub(crate) fn configure_group_lines(&mut self) {
        // A line has 3 or 5 addresses, so with 4 or 6 members it leaves out one of the others.
        let len = if self.current.len() >= 5 { 5 } else { 3 };
        for member in self.current() {
            let mut listed: Vec<usize> = self.others(member).into_iter().take(len - 1).chain([member]).collect();
            listed.sort_unstable();
            let addresses: Vec<&str> = listed.iter().map(|&other| self[other].address.as_str()).collect();
            let line = format!("{} {}", self.name, addresses.join(" "));
            self[member].configure("group", &line);
        }
    }

    /// Returns the members that the group should have now, whether they run or not.
    pub(crate) fn current(&self) -> Vec<usize> {
        self.current.clone()
    }

    /// Returns the number by which the `Network` knows a member. Outside a cluster that is its index.
    pub(crate) fn node(&self, member: usize) -> usize {
        self.first_node + member
    }

    /// Returns the `Network`'s numbers of the current members.
    pub(crate) fn nodes(&self) -> Vec<usize> {
        self.current.iter().map(|&member| self.node(member)).collect()
    }

    /// Returns the current members except one.
    pub(crate) fn others(&self, member: usize) -> Vec<usize> {
        self.current.iter().copied().filter(|&other| other != member).collect()
    }

    #[track_caller]
    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("a group that was created with proxies")
    }

    /// Blackholes both directions between a member and all others, until `network().heal()`.
    #[track_caller]
    pub(crate) fn isolate(&self, member: usize) {
        self.network().set_between(&[self.node(member)], &self.nodes(), Route::Blackholed);
    }

    /// Waits until a member serves as the primary, and returns it. An isolated primary still counts until it times out.
    #[track_caller]
    pub(crate) fn primary(&self) -> usize {
        self.primary_among(&self.current)
    }

    /// Waits until one of `candidates` serves as the primary, and returns it.
    #[track_caller]
    pub(crate) fn primary_among(&self, candidates: &[usize]) -> usize {
        let found = poll(WAIT_TIMEOUT, || self.find_primary(candidates));
        found.unwrap_or_else(|| panic!("gave up waiting until one of {candidates:?} is the primary")).0
    }

    /// Returns the serving primary with the highest epoch among `candidates`, and that epoch, without waiting.
    pub(crate) fn find_primary(&self, candidates: &[usize]) -> Option<(usize, i64)> {
        let infos = candidates.iter().filter_map(|&member| Some((member, self[member].try_info().ok()?)));
        let primaries = infos.filter(|(_, info)| is_serving_primary(info));
        primaries.map(|(member, info)| (member, info.number("group_epoch"))).max_by_key(|&(_, epoch)| epoch)
    }

    /// Waits until all current members are caught-up voters that agree on the primary, and returns the primary.
    #[track_caller]
    pub(crate) fn settle(&self) -> usize {
        poll(WAIT_TIMEOUT, || self.settled_primary()).expect("gave up waiting until the group has settled")
    }

    /// Returns the primary if the group has settled, without waiting.
    pub(crate) fn settled_primary(&self) -> Option<usize> {
        let size = self.current.len() as i64;
        let is_complete = |info: &Info| {
            info.text("group_state") == "ok"
                && info.number("group_caught_up") == 1
                && ["group_members", "group_voters", "group_voters_up"].iter().all(|field| info.number(field) == size)
        };
        let infos = self.current.iter().map(|&member| self[member].try_info().ok().filter(is_complete));
        let infos: Vec<Info> = infos.collect::<Option<_>>()?;
        let position = infos.iter().position(is_serving_primary)?;
        let agrees = |info: &Info| {
            ["group_epoch", "group_primary"].iter().all(|field| info.text(field) == infos[position].text(field))
                && (is_serving_primary(info) || info.link_up())
        };
        infos.iter().all(agrees).then(|| self.current[position])
    }

    /// Runs CONFIG SET on all members that are up, also retired ones.
    #[track_caller]
    pub(crate) fn set_on_all(&self, directive: &str, value: &str) {
        for member in self.members.iter().filter(|member| member.is_up()) {
            member.set(directive, value);
        }
    }

    /// Waits until an INFO field of a member has a value.
    #[track_caller]
    pub(crate) fn wait_for_field(&self, member: usize, field: &str, value: &str) {
        wait_until(&format!("member {member} shows {field}:{value}"), || {
            self[member].try_info().is_ok_and(|info| info.has(field) && info.text(field) == value)
        });
    }
}

fn is_serving_primary(info: &Info) -> bool {
    info.text("group_role") == "primary"
        && info.text("group_state") == "ok"
        && info.text("group_primary") == info.text("group_address")
}

/// Calls `attempt` until it returns a value, or `timeout` has passed.
pub(crate) fn poll<T>(timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let result = attempt();
        if result.is_some() || start.elapsed() >= timeout {
            return result;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Index<usize> for Group {
    type Output = Member;

    fn index(&self, member: usize) -> &Member {
        &self.members[member]
    }
}

impl IndexMut<usize> for Group {
    fn index_mut(&mut self, member: usize) -> &mut Member {
        &mut self.members[member]
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let is_involved = |&member: &usize| self.current.contains(&member) || self[member].is_up();
            (0..self.members.len()).filter(is_involved).for_each(|member| self[member].print_diagnosis());
        }
    }
}
