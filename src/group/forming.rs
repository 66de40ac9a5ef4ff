//! How a node becomes a member: it finds its own address, and then founds the group with all listed nodes or joins the
//! existing one.
//!
//! Invariants
//! - A group is founded only if every listed node is up and has never been a member. One lost volume therefore never
//!   looks like a first start.
//! - A node whose data the group would overwrite does not become a member, unless that data is part of the group's.

use std::collections::BTreeSet;

use noraft::LogPosition;
use tracing::info;

use super::message::Beacon;
use super::position::{EpochId, History};
use super::record::{Committed, Generation, Member, Record, Standing};
use super::wire::MAX_NUMBER;
use super::{Group, random_id};

/// Whether a node has data that does not come from the group of `record`. `None` while it is loading.
pub(super) fn has_foreign_data(beacon: &Beacon, record: &Record) -> Option<bool> {
    let history = beacon.history.as_ref()?;
    Some(history.has_data && EpochId::parse(&history.id, record.generation.tag).is_none())
}

impl Group {
    /// Checks the greeting of a link that a node of group `name` has made to `address`. The error is the reason for
    /// refusing the link.
    pub(crate) fn check_greeting(&self, name: &str, address: &str) -> Result<(), String> {
        if name != self.settings.name {
            Err(format!("this node belongs to group '{}', not '{name}'", self.settings.name))
        } else if self.is_member() && address != self.address {
            Err(format!("this node has the state file of member {}, not of {address}", self.address))
        } else {
            Ok(())
        }
    }

    /// Sets the addresses under which the open links have reached this node. That is how it finds itself in the list,
    /// whatever names, proxies or address translation are in between.
    pub(crate) fn set_dialled_as<'a>(&mut self, addresses: impl Iterator<Item = &'a str>) {
        if self.is_member() {
            return;
        }
        let is_listed = |address: &&str| self.settings.listed.iter().any(|listed| listed == address);
        self.dialled_as = addresses.filter(is_listed).map(str::to_owned).collect();
        if self.dialled_as.len() > 1 {
            self.address.clear();
        } else if let Some(address) = self.dialled_as.first() {
            self.address.clone_from(address);
        }
    }

    /// Becomes a member if `theirs` names this node.
    pub(super) fn join(&mut self, theirs: &Committed) {
        if let Some(own) = theirs.record.member(self.id).filter(|own| own.address == self.address) {
            info!("Group: this node is member {} ({:016x}) of group '{}'.", own.address, self.id, self.settings.name);
            self.enter_generation(theirs.clone());
        }
    }

    pub(super) fn step_forming(&mut self) {
        if let Some(record) = self.record() {
            // The place is vacant after GROUP ADD. After a recovery from an old record, it may have an earlier ID.
            let is_invited = |member: &Member| member.standing == Standing::Learner && member.address == self.address;
            if record.member(self.id).is_none() && record.members.iter().any(is_invited) {
                info!("Group: this node has been added again, and joins as a new member.");
                (self.id, self.consensus, self.has_cut_over) = (random_id(&mut self.rng), None, true);
            }
            self.requests.cuts_over &= self.holdings.data_epoch == 0;
            return;
        }
        if self.has_twin() {
            info!("Group: another node has a copy of this node's state file. This node takes a new ID.");
            self.id = random_id(&mut self.rng);
        }
        let cuts_over = self.requests.cuts_over || self.peers.all_up().any(|beacon| beacon.cuts_over);
        self.has_cut_over |= cuts_over;
        let is_founder = self.settings.listed.iter().min() == Some(&self.address);
        if let Ok(founders) = self.founders()
            && is_founder
            && !founders.iter().any(|beacon| beacon.is_importing)
        {
            let first = first_record(&founders);
            self.join(&first);
        }
    }

    /// Whether a node at another address has this node's ID, as after cloning a volume. Both would count as each other.
    fn has_twin(&self) -> bool {
        let is_elsewhere = |address: &String| !self.address.is_empty() && *address != self.address;
        self.peers.all_up().any(|beacon| {
            let member = beacon.known.as_ref().and_then(|known| known.record.member(self.id));
            beacon.id == self.id && is_elsewhere(&beacon.address) || member.is_some_and(|m| is_elsewhere(&m.address))
        })
    }

    /// Returns the beacons of all listed nodes if they can found the group, once they have stopped importing. The error
    /// is a sentence for the operator.
    pub(super) fn founders(&self) -> Result<Vec<&Beacon>, String> {
        let listed = &self.settings.listed;
        if self.dialled_as.len() > 1 {
            let addresses: Vec<&str> = self.dialled_as.iter().map(String::as_str).collect();
            return Err(format!("{} lead to this one node. Correct the 'group' directive.", addresses.join(" and ")));
        }
        if let Some((other, known)) = self.peers.all_up().find_map(|beacon| Some((beacon, beacon.known.as_ref()?))) {
            return Err(self.reason_for_waiting(other, &known.record));
        }
        if self.address.is_empty() {
            let has_failed = |address: &&String| self.peers.get(address).is_some_and(|peer| peer.refusal.is_some());
            let failures =
                listed.iter().filter(has_failed).map(|address| format!("; {}", self.describe_silence(address)));
            let failures: String = failures.collect();
            return Err(format!("No address of the 'group' directive has led to this node yet{failures}."));
        }
        let beacon_at = |address: &String| match self.peers.up_at(address) {
            _ if *address == self.beacon.address => Ok(&self.beacon),
            Some(beacon) => Ok(beacon),
            None => Err(format!("A first start needs all listed nodes, and {}.", self.describe_silence(address))),
        };
        let founders: Vec<&Beacon> = listed.iter().map(beacon_at).collect::<Result<_, _>>()?;
        founders.iter().try_for_each(|beacon| self.check_settings(beacon))?;
        if founders.iter().map(|beacon| beacon.id).collect::<BTreeSet<_>>().len() < founders.len() {
            return Err("Two nodes have copies of one group.state, and are about to choose new IDs.".into());
        }
        check_data(&founders)?;
        if let Some(damaged) = founders.iter().find(|beacon| !beacon.is_intact) {
            return Err(format!(
                "{} has set damaged files of an earlier group aside. To found a new group with the data that the nodes \
                 have now, stop it and remove its group.state.",
                damaged.address
            ));
        }
        Ok(founders)
    }

    fn check_settings(&self, other: &Beacon) -> Result<(), String> {
        let (listed, address) = (&self.settings.listed, &other.address);
        if other.listed.len() != listed.len() || !other.listed.iter().all(|address| listed.contains(address)) {
            Err(format!("{address} lists other members: {}. All nodes need the same list.", other.listed.join(" ")))
        } else if other.is_async != self.settings.is_async {
            Err(format!("{address} has another 'durability'. All nodes need the same."))
        } else if other.profile.is_some() != self.settings.is_in_cluster {
            Err(format!("{address} has another 'cluster-enabled'. All nodes need the same."))
        } else {
            Ok(())
        }
    }

    /// Explains why this node is not a member of the existing group that `other` belongs to.
    fn reason_for_waiting(&self, other: &Beacon, record: &Record) -> String {
        let address = &self.address;
        if has_foreign_data(&self.beacon, record) == Some(true) {
            "This node has data that does not come from the group, and joining would overwrite it. Move its data \
             files away and restart it."
                .into()
        } else if !self.beacon.fits(record) {
            "The group is a shard of a cluster. Restart this node with 'cluster-enabled yes'.".into()
        } else if record.members.iter().any(|member| member.address == *address) {
            "This node has no group state, and waits for a majority of the members to admit it.".into()
        } else {
            format!(
                "The group of {} exists without this node. Send it GROUP ADD {address} or GROUP REPLACE.",
                other.address
            )
        }
    }
}

/// Checks that one node has the data of all.
fn check_data(founders: &[&Beacon]) -> Result<(), String> {
    fn history<'a>(beacon: &&'a Beacon) -> Result<(&'a str, &'a History), String> {
        let history = beacon.history.as_ref().ok_or_else(|| format!("{} is loading its data.", beacon.address))?;
        Ok((&beacon.address, history))
    }
    let histories: Vec<_> = founders.iter().map(history).collect::<Result<_, _>>()?;
    let Some((best, most)) = histories.iter().max_by_key(|(_, history)| (history.has_data, history.offset)) else {
        return Ok(());
    };
    match histories.iter().find(|(_, history)| !most.contains(history)) {
        None => Ok(()),
        Some((other, _)) => Err(format!(
            "{best} and {other} have different data, and a group would overwrite one of them. Keep the data files on \
             one node only, and restart the others."
        )),
    }
}

/// Returns the group's first record. Its identity follows from the members' IDs, so founding it twice does no harm.
fn first_record(founders: &[&Beacon]) -> Committed {
    let group = founders.iter().fold(0, |sum, beacon| (sum + beacon.id) % MAX_NUMBER).max(1);
    let voter = |beacon: &&Beacon| Member {
        id: beacon.id,
        address: beacon.address.clone(),
        standing: Standing::Voter,
        replaces: None,
    };
    let record = Record {
        generation: Generation { group, recoveries: 0, tag: group },
        epoch: 0,
        primary: None,
        floor: founders.iter().filter_map(|beacon| beacon.position).max().unwrap_or_default(),
        members: founders.iter().map(voter).collect(),
        revision: 0,
        assignment: founders.iter().all(|beacon| beacon.profile.is_some()).then(Default::default),
    };
    Committed { position: LogPosition::ZERO, config: record.raft_config(), record }
}
