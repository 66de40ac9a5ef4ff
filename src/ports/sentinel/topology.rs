//! Describes a group as a Sentinel would: one primary, its replicas and the other Sentinels, and the events between two
//! states.
//!
//! Invariants
//! - A primary that does not serve is flagged as down, and its address is given to no client that asks only for that.
//! - A replica that is unreachable, has not caught up or is leaving is flagged as down.
//! - The fields are in Redis's order, because clients read some by position. Times that a group does not measure are 0.

use crate::commands::{Error, Outcome};
use crate::config::PrimaryAddress;
use crate::observe::group::{GroupState, GroupStatus, MemberStatus};
use crate::resp::Writer;

/// A channel and a message.
pub(super) type Event = (&'static str, String);
type Fields = Vec<(&'static str, String)>;

#[derive(Clone, Default)]
pub(super) struct Topology {
    status: GroupStatus,
    /// The address of the serving primary, or else of the last one. Empty if there has been none.
    primary: String,
    /// The last epoch in which that primary served.
    primary_epoch: u64,
    /// Whether the primary has been announced as down. A planned failover passes without that.
    is_primary_lost: bool,
}

fn split(address: &str) -> PrimaryAddress {
    PrimaryAddress::of_member(address).unwrap_or_else(PrimaryAddress::unknown)
}

/// Returns an address as events spell it.
fn spaced(address: &str) -> String {
    let PrimaryAddress { host, port } = split(address);
    format!("{host} {port}")
}

/// Returns a member's ID in the form of a run ID.
fn run_id(id: u64) -> String {
    format!("{id:040x}")
}

fn is_readable(member: &MemberStatus) -> bool {
    member.is_up && member.is_caught_up && member.vote != "leaving"
}

fn write_fields(fields: &Fields, out: &mut Writer<'_>) {
    out.map(fields.len());
    for (name, value) in fields {
        out.bulk_str(name);
        out.bulk_str(value);
    }
}

impl Topology {
    /// Takes a new status, and returns the events that it means.
    pub(super) fn update(&mut self, status: &GroupStatus) -> Vec<Event> {
        let primary = status.primary.clone().unwrap_or_else(|| self.primary.clone());
        let primary_epoch = if status.primary.is_some() { status.epoch } else { self.primary_epoch };
        let is_gone = !status.members.iter().any(|member| member.address == primary && member.is_up);
        let is_primary_lost = status.primary.is_none()
            && !primary.is_empty()
            && (self.is_primary_lost || is_gone || status.state != GroupState::Electing);
        let old = std::mem::replace(self, Topology { status: status.clone(), primary, primary_epoch, is_primary_lost });
        if self.is_changing() {
            // No replica counts as caught up between two primaries, but each still has its data.
            for member in self.status.members.iter_mut().filter(|member| member.is_up) {
                member.is_caught_up |= old.member(&member.address).is_some_and(|known| known.is_caught_up);
            }
        }
        let mut events = self.primary_events(&old);
        if !self.primary.is_empty() {
            self.add_member_events(&old, &mut events);
        }
        events
    }

    fn primary_events(&self, old: &Topology) -> Vec<Event> {
        if old.primary != self.primary {
            // A member that has just started knows no earlier primary, but its subscribers may.
            return vec![self.switch_from(if old.primary.is_empty() { &self.primary } else { &old.primary })];
        }
        let subject = format!("master {} {}", self.status.name, spaced(&self.primary));
        let mut events = match (old.is_primary_lost, self.is_primary_lost) {
            (false, true) => {
                let quorum = self.quorum();
                vec![("+sdown", subject.clone()), ("+odown", format!("{subject} #quorum {quorum}/{quorum}"))]
            }
            (true, false) => vec![("-sdown", subject.clone()), ("-odown", subject)],
            (false, false) | (true, true) => Vec::new(),
        };
        if old.primary_epoch != self.primary_epoch {
            // The same member serves again, but subscribers may have followed another one meanwhile.
            events.push(self.switch_from(&self.primary));
        }
        events
    }

    fn switch_from(&self, before: &str) -> Event {
        ("+switch-master", format!("{} {} {}", self.status.name, spaced(before), spaced(&self.primary)))
    }

    /// Returns the event that a client has missed if it still takes `named` for the primary.
    pub(super) fn missed_switch(&self, named: &str) -> Option<Event> {
        (named != self.primary).then(|| self.switch_from(named))
    }

    fn add_member_events(&self, old: &Topology, events: &mut Vec<Event>) {
        let of_primary = format!("@ {} {}", self.status.name, spaced(&self.primary));
        let mut compare = |is_new: &'static str, subject: String, was_up: Option<bool>, is_up: bool| {
            events.extend(was_up.is_none().then(|| (is_new, subject.clone())));
            if was_up.unwrap_or(true) != is_up {
                events.push((if is_up { "-sdown" } else { "+sdown" }, subject));
            }
        };
        for member in self.replicas() {
            let before = old.replicas().find(|known| known.address == member.address).map(is_readable);
            let subject = format!("slave {} {} {of_primary}", member.address, spaced(&member.address));
            compare("+slave", subject, before, is_readable(member));
        }
        for member in self.sentinels() {
            let before = old.sentinels().find(|known| known.id == member.id).map(|known| known.is_up);
            let (id, host, port) = (run_id(member.id), split(&member.address).host, member.sentinel_port);
            compare("+sentinel", format!("sentinel {id} {host} {port} {of_primary}"), before, member.is_up);
        }
    }

    /// Whether another primary is about to serve.
    pub(super) fn is_changing(&self) -> bool {
        self.status.state == GroupState::Electing || self.status.awaits_successor && self.status.state.has_quorum()
    }

    /// Whether this member neither knows a serving primary nor expects one, so that clients must ask another member.
    pub(super) fn is_cut_off(&self) -> bool {
        self.status.primary.is_none() && !self.is_changing()
    }

    pub(super) fn is_forming(&self) -> bool {
        self.status.state == GroupState::Forming
    }

    /// Returns why no primary is named. The details in `problem` are not for clients without a login.
    pub(super) fn no_primary_error(&self) -> Error {
        let (code, cause) = match self.status.state {
            GroupState::Forming => ("NOQUORUM", "This node has not joined its group yet"),
            GroupState::Removed => ("NOQUORUM", "This node has been removed from its group"),
            GroupState::NoQuorum => ("NOQUORUM", "This member reaches no primary that has a majority"),
            // go-redis retries after this code.
            GroupState::Electing | GroupState::Ok | GroupState::Impaired => {
                ("MASTERDOWN", "The group is electing a primary")
            }
        };
        Error::with(format!("{code} {cause}. See GROUP STATUS on the client port."))
    }

    fn member(&self, address: &str) -> Option<&MemberStatus> {
        self.status.members.iter().find(|member| member.address == address)
    }

    fn replicas(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|member| member.address != self.primary)
    }

    fn others(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|member| member.address != self.status.address)
    }

    /// Returns the other members whose Sentinel port is known.
    fn sentinels(&self) -> impl Iterator<Item = &MemberStatus> {
        self.others().filter(|member| member.sentinel_port != 0)
    }

    fn quorum(&self) -> usize {
        self.status.members.iter().filter(|member| member.votes).count() / 2 + 1
    }

    pub(super) fn own_id(&self) -> String {
        run_id(self.member(&self.status.address).map_or(0, |member| member.id))
    }

    // Replies

    /// Writes the serving primary's address. A null would mean an unknown group, and to go-redis a missing key.
    pub(super) fn write_primary_address(&self, out: &mut Writer<'_>) -> Outcome {
        let address = self.status.primary.as_deref().ok_or_else(|| self.no_primary_error())?;
        let PrimaryAddress { host, port } = split(address);
        out.array(2);
        out.bulk_str(&host);
        out.bulk_int(port.into());
        Ok(())
    }

    pub(super) fn write_primary(&self, out: &mut Writer<'_>) {
        let flags = if self.status.primary.is_some() { "master" } else { "s_down,o_down,master,disconnected" };
        let id = self.member(&self.primary).map_or(0, |member| member.id);
        let mut fields = self.common_fields(&self.status.name, split(&self.primary), id, flags);
        fields.extend(role_fields("master"));
        fields.extend([
            ("config-epoch", self.status.epoch.to_string()),
            ("num-slaves", self.replicas().count().to_string()),
            ("num-other-sentinels", self.others().count().to_string()),
            ("quorum", self.quorum().to_string()),
            ("failover-timeout", self.status.timeout_ms.to_string()),
            ("parallel-syncs", self.replicas().count().to_string()),
        ]);
        write_fields(&fields, out);
    }

    pub(super) fn write_replicas(&self, out: &mut Writer<'_>) {
        out.array(self.replicas().count());
        let primary = split(self.status.primary.as_deref().unwrap_or_default());
        for member in self.replicas() {
            let flags = match (is_readable(member), member.is_up) {
                (true, _) => "slave",
                (false, true) => "s_down,slave",
                (false, false) => "s_down,slave,disconnected",
            };
            let has_link = is_readable(member) && self.status.primary.is_some();
            let mut fields = self.common_fields(&member.address, split(&member.address), member.id, flags);
            fields.extend(role_fields("slave"));
            fields.extend([
                ("master-link-down-time", "0".to_owned()),
                ("master-link-status", if has_link { "ok" } else { "err" }.to_owned()),
                ("master-host", primary.host.clone()),
                ("master-port", primary.port.to_string()),
                ("slave-priority", member.priority.to_string()),
                ("slave-repl-offset", member.offset.to_string()),
                ("replica-announced", "1".to_owned()),
            ]);
            write_fields(&fields, out);
        }
    }

    pub(super) fn write_sentinels(&self, out: &mut Writer<'_>) {
        out.array(self.sentinels().count());
        for member in self.sentinels() {
            let address = PrimaryAddress { port: member.sentinel_port, ..split(&member.address) };
            let flags = if member.is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
            let mut fields = self.common_fields(&run_id(member.id), address, member.id, flags);
            let votes = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
            fields.extend(votes.map(|(name, value)| (name, value.to_owned())));
            write_fields(&fields, out);
        }
    }

    /// Writes the reply to SENTINEL INFO-CACHE. A member has no INFO of any node, like a new Sentinel.
    pub(super) fn write_info_cache(&self, out: &mut Writer<'_>) {
        let nodes = 1 + self.replicas().count();
        out.array(2);
        out.bulk_str(&self.status.name);
        out.array(nodes);
        for _ in 0..nodes {
            out.array(2);
            out.int(0);
            out.null();
        }
    }

    fn common_fields(&self, name: &str, address: PrimaryAddress, id: u64, flags: &str) -> Fields {
        let mut fields = vec![
            ("name", name.to_owned()),
            ("ip", address.host),
            ("port", address.port.to_string()),
            ("runid", run_id(id)),
            ("flags", flags.to_owned()),
            ("link-pending-commands", "0".to_owned()),
            ("link-refcount", "1".to_owned()),
        ];
        let down_times = [("s_down", "s-down-time"), ("o_down", "o-down-time")];
        let down_times = down_times.into_iter().filter(|(flag, _)| flags.contains(flag)).map(|(_, name)| name);
        let times = ["last-ping-sent", "last-ok-ping-reply", "last-ping-reply"].into_iter().chain(down_times);
        fields.extend(times.map(|name| (name, "0".to_owned())));
        fields.push(("down-after-milliseconds", self.status.timeout_ms.to_string()));
        fields
    }

    /// Returns the reply to SENTINEL CKQUORUM: whether the members that count could elect a primary.
    pub(super) fn check_quorum(&self) -> Result<String, String> {
        let usable = self.status.members.iter().filter(|member| member.votes && member.is_caught_up).count();
        if usable >= self.quorum() {
            return Ok(format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
        }
        Err(format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the specified quorum for this \
             master. Not enough available Sentinels to reach the majority and authorize a failover"
        ))
    }

    /// Returns the fields of the Sentinel section of INFO.
    pub(super) fn info(&self) -> String {
        let PrimaryAddress { host, port } = split(&self.primary);
        format!(
            "sentinel_masters:1\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_total_tilt:0\r\n\
             sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n\
             master0:name={},status={},address={host}:{port},slaves={},sentinels={}\r\n",
            self.status.name,
            if self.status.primary.is_some() { "ok" } else { "odown" },
            self.replicas().count(),
            self.others().count() + 1
        )
    }
}

fn role_fields(role: &str) -> [(&'static str, String); 3] {
    [("info-refresh", "0".to_owned()), ("role-reported", role.to_owned()), ("role-reported-time", "0".to_owned())]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status that `a:1` has, given the state, the serving primary and the members that are down.
    fn status(state: GroupState, primary: Option<&str>, down: &[&str]) -> GroupStatus {
        let member = |address: &str| {
            let is_up = !down.contains(&address);
            MemberStatus { address: address.into(), votes: true, is_up, is_caught_up: is_up, ..MemberStatus::default() }
        };
        let (primary, members) = (primary.map(str::to_owned), ["a:1", "b:2", "c:3"].map(member).to_vec());
        GroupStatus { name: "g".into(), address: "a:1".into(), state, primary, members, ..GroupStatus::default() }
    }

    fn events(topology: &mut Topology, status: GroupStatus) -> Vec<String> {
        topology.update(&status).into_iter().map(|(channel, message)| format!("{channel} {message}")).collect()
    }

    #[test]
    fn a_planned_failover_reports_nothing_as_down() {
        let topology = &mut Topology::default();
        assert_eq!(events(topology, status(GroupState::Ok, Some("b:2"), &[]))[0], "+switch-master g b 2 b 2");
        assert!(events(topology, status(GroupState::Electing, None, &[])).is_empty() && topology.is_changing());
        let switched = events(topology, status(GroupState::Ok, Some("c:3"), &[]));
        assert_eq!(switched, ["+switch-master g b 2 c 3", "+slave slave b:2 b 2 @ g c 3"]);
    }

    #[test]
    fn a_primary_that_returns_in_a_later_epoch_is_announced_again() {
        let topology = &mut Topology::default();
        for (epoch, is_announced) in [(1, true), (1, false), (3, true)] {
            topology.update(&GroupStatus { epoch, ..status(GroupState::NoQuorum, None, &["b:2", "c:3"]) });
            assert!(topology.is_cut_off());
            let events = events(topology, GroupStatus { epoch, ..status(GroupState::Ok, Some("b:2"), &[]) });
            assert_eq!(events.iter().any(|event| event == "+switch-master g b 2 b 2"), is_announced);
        }
    }

    #[test]
    fn a_lost_primary_is_down_until_it_has_caught_up_as_a_replica() {
        let topology = &mut Topology::default();
        topology.update(&status(GroupState::Ok, Some("b:2"), &[]));
        let lost = events(topology, status(GroupState::Electing, None, &["b:2"]));
        assert_eq!(lost, ["+sdown master g b 2", "+odown master g b 2 #quorum 2/2"]);
        let switched = events(topology, status(GroupState::Ok, Some("c:3"), &["b:2"]));
        assert_eq!(switched[1..], ["+slave slave b:2 b 2 @ g c 3", "+sdown slave b:2 b 2 @ g c 3"]);
        assert_eq!(events(topology, status(GroupState::Ok, Some("c:3"), &[])), ["-sdown slave b:2 b 2 @ g c 3"]);
    }
}
