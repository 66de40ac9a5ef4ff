//! Turns the committed record into orders for this member's data plane, and into its statements about the primary.

use super::message::{Beacon, Leading};
use super::record::{Member, Standing};
use super::{Access, Duty, Epoch, Group, Orders, PROMISE_MS, Rule};

impl Group {
    pub(super) fn next_orders(&mut self) -> Orders {
        let duty = self.next_duty();
        let is_active = match duty {
            Duty::Follow { .. } => true,
            Duty::Lead(_) => self.tenure.as_ref().is_some_and(|tenure| !tenure.has_resigned()),
            Duty::Idle | Duty::Import(_) => false,
        };
        let grants = self.may_grant(&duty);
        self.holdings.has_begun_granting |= grants && !self.holdings.grants;
        self.holdings.grants = grants;
        let voters = self.record().into_iter().flat_map(|record| record.voters()).map(|member| member.id);
        let (lease_until_ms, pauses_writes) = match &self.tenure {
            Some(tenure) => (tenure.lease_until_ms, tenure.pauses_writes()),
            // Paused writes must not resume before the shards have become replicas.
            None => (0, self.orders.pauses_writes && self.data.duty != Some(Duty::Idle)),
        };
        Orders {
            access: self.access(&duty),
            has_window: matches!(duty, Duty::Lead(_)) && !self.settings.is_async && !self.omits(Rule::Window),
            duty,
            acknowledges: is_active && self.may_acknowledge(),
            needs_disk: self.needs_disk(),
            voters: voters.filter(|id| *id != self.id && !self.settings.is_async).collect(),
            lease_until_ms,
            pauses_writes,
            has_handed_over: self.has_handed_over(),
        }
    }

    fn next_duty(&self) -> Duty {
        let wanted = self.wanted_duty();
        let is_idle = self.orders.duty == Duty::Idle && self.data.duty == Some(Duty::Idle);
        let may_start = is_idle && (!self.is_member() || self.is_epoch_saved());
        if wanted == self.orders.duty || may_start { wanted } else { Duty::Idle }
    }

    fn wanted_duty(&self) -> Duty {
        let Some(record) = self.record() else {
            return self.settings.import_from.clone().filter(|_| !self.has_cut_over).map_or(Duty::Idle, Duty::Import);
        };
        if let Some(tenure) = &self.tenure {
            let has_begun = self.orders.duty == Duty::Lead(tenure.epoch);
            return if has_begun || !tenure.has_resigned() { Duty::Lead(tenure.epoch) } else { Duty::Idle };
        }
        if self.omits(Rule::Fencing)
            && let Some(duty) = self.peers.all_up().filter_map(duty_to_follow).min_by_key(|(number, _)| *number)
        {
            return duty.1;
        }
        let is_member =
            record.member(self.id).is_some_and(|own| own.standing != Standing::Leaving) && self.beacon.fits(record);
        let Some(primary) = self.appointed().filter(|primary| primary.id != self.id && is_member) else {
            return Duty::Idle;
        };
        let epoch = Epoch { tag: record.generation.tag, number: record.epoch };
        let follow = Duty::Follow { epoch, address: primary.address.clone() };
        // Wait until the primary has taken its role. It would refuse the link before.
        let is_ready = matches!(self.primary_state(), Some(Leading::Active { .. }));
        if is_ready && !self.losses.must_keep || self.orders.duty == follow { follow } else { Duty::Idle }
    }

    /// Returns the member that the record appoints.
    pub(super) fn appointed(&self) -> Option<&Member> {
        let record = self.record()?;
        record.member(record.primary?.member)
    }

    /// Returns what the appointed member says about itself, if it is up and knows of its appointment.
    pub(super) fn primary_state(&self) -> Option<Leading> {
        let (record, primary) = (self.record()?, self.appointed()?);
        if primary.id == self.id {
            return self.leading();
        }
        self.peers.up(primary).filter(|beacon| beacon.agrees_with(record))?.leading
    }

    /// Returns the primary, if it answers clients.
    pub(super) fn serving_primary(&self) -> Option<&Member> {
        self.appointed().filter(|_| matches!(self.primary_state(), Some(Leading::Active { is_serving: true, .. })))
    }

    /// Whether the shards may still have the primary's role, although a later primary has committed its marker.
    pub(crate) fn is_deposed(&self) -> bool {
        self.may_be_primary() && self.serving_primary().is_some_and(|primary| primary.id != self.id)
    }

    /// Whether this member would like the epoch to be sealed.
    pub(super) fn suspects_primary(&self) -> bool {
        self.appointed().filter(|primary| primary.id != self.id).is_some_and(|primary| {
            self.is_lost(primary) || self.peers.up(primary).is_some_and(|beacon| !beacon.has_majority)
        })
    }

    /// Whether the member's position is final for the sealed epoch.
    pub(super) fn reports(&self) -> bool {
        self.record().is_some_and(|record| record.primary.is_none())
            && self.is_epoch_saved()
            && (&self.orders.duty, &self.data.duty) == (&Duty::Idle, &Some(Duty::Idle))
            && self.now_ms >= self.promised_until_ms
    }

    /// Whether this member supports its primary. With `durability quorum` it must be able to acknowledge writes, so
    /// that a primary with a lease can also commit.
    fn may_grant(&self, duty: &Duty) -> bool {
        let Duty::Follow { epoch, .. } = duty else { return false };
        let has_marker = self.acknowledgeable_position().is_some_and(|position| position.epoch == epoch.number);
        let is_following = self.data.duty.as_ref() == Some(duty) && self.data.is_streaming;
        self.settings.is_async || is_following && has_marker && self.may_acknowledge()
    }

    /// Grants a lease for the latest beacon from `address`, if that is this member's primary.
    pub(super) fn grant(&mut self, address: &str) -> bool {
        let is_primary = self.followed_address().is_some_and(|primary| primary == address);
        let Some(peer) = self.peers.get(address).filter(|_| is_primary && self.holdings.grants) else { return false };
        self.promised_until_ms = self.promised_until_ms.max(peer.received_ms + PROMISE_MS);
        true
    }

    fn access(&self, duty: &Duty) -> Access {
        match (duty, &self.tenure) {
            (Duty::Import(_), _) => Access::Open,
            (Duty::Lead(_), Some(tenure)) if tenure.has_quorum => Access::Open,
            (Duty::Lead(_), _) => Access::NoQuorum,
            (Duty::Idle | Duty::Follow { .. }, _) => match (self.may_get_primary(), self.holdings.has_caught_up) {
                (true, true) => Access::Open,
                (true, false) => Access::NotCaughtUp,
                (false, true) if self.is_listed_in_record() && !self.may_be_primary() => Access::NoQuorumForWrites,
                (false, _) => Access::NoQuorum,
            },
        }
    }

    /// Whether the shards may still have the primary's role.
    fn may_be_primary(&self) -> bool {
        matches!(self.data.duty, None | Some(Duty::Lead(_)))
    }

    pub(super) fn is_listed_in_record(&self) -> bool {
        self.record().is_some_and(|record| record.member(self.id).is_some())
    }

    /// Whether the group has a primary, or can elect one.
    pub(super) fn may_get_primary(&self) -> bool {
        // A member that has dropped its data for a full sync gets new data only from a primary.
        let has_source = matches!(self.primary_state(), Some(Leading::Active { .. }));
        let has_data =
            |beacon: &Beacon| self.settings.is_async || beacon.is_intact && (beacon.position.is_some() || has_source);
        let counts = |member: &Member| self.beacon_of(member).is_some_and(has_data);
        self.is_listed_in_record()
            && (self.serving_primary().is_some() || self.record().is_some_and(|record| record.is_majority(counts)))
    }
}

/// Returns the epoch of a node that claims to be a primary, and the duty to follow it.
fn duty_to_follow(beacon: &Beacon) -> Option<(u64, Duty)> {
    let Some(Leading::Active { .. }) = beacon.leading else { return None };
    let epoch = Epoch { tag: beacon.known.as_ref()?.record.generation.tag, number: beacon.position?.epoch };
    Some((epoch.number, Duty::Follow { epoch, address: beacon.address.clone() }))
}
