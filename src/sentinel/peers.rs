//! Keeps the list of the other Sentinels, and adopts newer configurations from the hellos that they send to this
//! Sentinel's port. The sender has logged in there with the right to ask for votes. `hints.rs` checks all other hellos.
//! `claims.rs` checks each configuration against the nodes first.

use super::address::Address;
use super::group::Group;
use super::hello::Hello;
use super::instance::{Instance, Kind};
use super::link::{LinkId, Owner};
use super::{Level, Sentinel};

/// The maximum number of other Sentinels per group. It exceeds any real deployment.
const MAX_SENTINELS: usize = 100;

impl Sentinel {
    /// Handles a hello message, which identifies its sender and the sender's current primary.
    pub(super) fn on_hello(&mut self, hello: &Hello) {
        if hello.run_id == self.identity.id {
            // If this Sentinel's own address were listed under another ID, it would query itself and count its vote
            // twice.
            return self.forget_other_sentinels_at(&hello.sentinel, &hello.run_id);
        }
        if !self.names.is_allowed(&hello.primary.host) {
            return;
        }
        if !self.is_plausible_epoch(hello.epoch.max(hello.config_epoch)) {
            self.with_group(&hello.group, |machine, group| machine.advance_epoch_by_max_jump(group));
            return;
        }
        let is_known = self.groups.get(&hello.group).map(|group| {
            let same = |sentinel: &Instance| self.names.same_address(&sentinel.address, &hello.sentinel);
            group.sentinels.get(&hello.run_id).is_some_and(same)
        });
        match is_known {
            None => return, // this Sentinel does not monitor the group
            Some(true) => {}
            Some(false) => self.register_sentinel(&hello.group, &hello.run_id, &hello.sentinel),
        }
        self.with_group(&hello.group, |machine, group| {
            // The Sentinel may have been found under another form of the address that it announces.
            if let Some(known) = group.sentinels.get_mut(&hello.run_id).filter(|it| it.address != hello.sentinel) {
                known.address = hello.sentinel.clone();
                machine.unsaved = true;
            }
            machine.learn_epoch(group, hello.epoch.max(hello.config_epoch));
            if hello.config_epoch > group.config_epoch {
                machine.on_claim(group, &hello.run_id, &hello.primary, hello.config_epoch);
            }
            if hello.config_epoch <= group.config_epoch
                && let Some(sentinel) = group.sentinels.get_mut(&hello.run_id)
            {
                sentinel.hello_ms = machine.clock.now_ms;
            }
        });
    }

    /// Whether a Redis or Valkey Sentinel of the group is connected.
    pub(super) fn has_redis_peer(&self, group: &Group) -> bool {
        let mut links = group.sentinels.values().filter_map(|peer| self.links.get(&peer.link));
        links.any(|link| link.is_up() && !link.is_basalt)
    }

    /// Registers a Sentinel that is new or has changed its address.
    pub(super) fn register_sentinel(&mut self, name: &str, id: &str, address: &Address) {
        self.forget_other_sentinels_at(address, id);
        let moved = self.groups.get(name).is_some_and(|group| group.sentinels.contains_key(id));
        if moved {
            return self.move_sentinel(name, id, address);
        }
        if self.groups.get(name).is_some_and(|group| group.sentinels.len() >= MAX_SENTINELS) {
            return;
        }
        let link = self.sentinel_link(id, address);
        self.with_group(name, |machine, group| {
            machine.add_sentinel(group, id, address, link);
            machine.instance_event(Level::Notice, "+sentinel", group, &group.sentinels[id], "");
        });
        self.unsaved = true;
    }

    /// Removes all Sentinels at `address` whose ID is not `id`.
    fn forget_other_sentinels_at(&mut self, address: &Address, id: &str) {
        let mut all = Vec::new();
        for group in self.groups.values() {
            let is_gone =
                |sentinel: &&Instance| sentinel.name != id && self.names.same_address(&sentinel.address, address);
            all.extend(group.sentinels.values().filter(is_gone).map(|gone| (group.name.clone(), gone.name.clone())));
        }
        for (name, gone) in all {
            self.with_group(&name, |machine, group| {
                let Some(gone) = group.sentinels.remove(&gone) else { return };
                machine.instance_event(Level::Notice, "+sentinel-invalid-addr", group, &gone, "");
                machine.release_link(gone.link);
                machine.unsaved = true;
            });
        }
    }

    pub(super) fn add_sentinel(&mut self, group: &mut Group, id: &str, address: &Address, link: LinkId) {
        let mut sentinel = Instance::new(Kind::Sentinel, id.to_owned(), address.clone(), link, self.clock.now_ms);
        sentinel.run_id = Some(id.to_owned());
        group.sentinels.insert(id.to_owned(), sentinel);
    }

    /// Returns the link to another Sentinel. Reuses the link of another monitored group if one exists.
    pub(super) fn sentinel_link(&mut self, id: &str, address: &Address) -> LinkId {
        let known = self.groups.values().find_map(|group| group.sentinels.get(id)).map(|sentinel| sentinel.link);
        if let Some((known, link)) = known.and_then(|known| Some((known, self.links.get_mut(&known)?))) {
            link.users += 1;
            return known;
        }
        self.new_link(Owner::Sentinel { run_id: id.to_owned() }, address)
    }

    /// Updates a Sentinel's address in all groups.
    fn move_sentinel(&mut self, name: &str, run_id: &str, address: &Address) {
        let mut link = None;
        for group in self.groups.values_mut() {
            if let Some(sentinel) = group.sentinels.get_mut(run_id) {
                sentinel.address = address.clone();
                link = Some(sentinel.link);
            }
        }
        if let Some(id) = link {
            self.disconnect(id);
            if let Some(link) = self.links.get_mut(&id) {
                link.address = address.clone();
                link.retry_ms = self.clock.now_ms;
            }
        }
        let more = format!(" ip {} port {} for {run_id}", address.host, address.port);
        self.with_group(name, |machine, group| {
            machine.instance_event(Level::Notice, "+sentinel-address-switch", group, &group.primary, &more);
        });
        self.unsaved = true;
    }

    /// Adopts the newer configuration of the Sentinel `id`.
    pub(super) fn adopt_configuration(&mut self, group: &mut Group, id: &str, primary: &Address, epoch: u64) {
        group.config_epoch = epoch;
        self.unsaved = true;
        if self.names.same_address(&group.current_primary().address, primary) {
            if epoch == group.vote_epoch {
                // The election has kept the primary, so there is no failover to wait for.
                group.failover.attempted_ms = None;
            }
            return;
        }
        if let Some(sentinel) = group.sentinels.get(id) {
            self.instance_event(Level::Warning, "+config-update-from", group, sentinel, "");
        }
        self.adopt_primary(group, primary);
    }

    /// Switches to a primary that another Sentinel has promoted.
    pub(super) fn adopt_primary(&mut self, group: &mut Group, address: &Address) {
        let old = group.current_primary().address.clone();
        self.switch_primary(group, address);
        self.queue_client_reconfig_script(group, "observer", &old, address);
    }
}
