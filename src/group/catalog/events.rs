//! Spreads a primary's `CONFIG SET notify-keyspace-events`. Applications such as Spring Session send it once, and
//! silently miss their events on a primary without it.
//!
//! The latest change travels in the members' announcements and is never stored, so it lasts while any member runs.
//!
//! Invariants
//! - A member takes each change at most once per run, so a later CONFIG SET on a replica stays in effect.
//! - A member takes it if it has started with the same value as that primary, or with none and before the change. Its
//!   own configuration therefore wins, and the change is forgotten once all members have restarted with an edited one.

use super::document::Term;
use super::{Catalog, Roster, STRAGGLER_WAIT_MS};
use crate::group::wire::wire_struct;

/// One CONFIG SET on a primary. The default precedes all others and changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct EventsChange {
    term: Term,
    serial: u64,
    letters: String,
    /// The value with which the primary had started.
    configured: String,
    /// The runs of the members that were up.
    runs: Vec<u64>,
}
wire_struct!(EventsChange { term, serial, letters, configured, runs });

impl EventsChange {
    fn rank(&self) -> (Term, u64) {
        (self.term, self.serial)
    }

    fn was_made_during(&self, run: u64) -> bool {
        self.runs.contains(&run)
    }
}

#[derive(Default)]
pub(super) struct Events {
    /// The value with which this member has started.
    configured: String,
    latest: EventsChange,
    is_unapplied: bool,
}

impl Events {
    pub(super) fn latest(&self) -> &EventsChange {
        &self.latest
    }

    fn accept(&mut self, change: EventsChange) {
        self.latest = change;
        self.is_unapplied = true;
    }
}

impl Catalog {
    pub(crate) fn set_configured_events(&mut self, letters: String) {
        self.events.configured = letters;
    }

    /// Records a CONFIG SET if this member is the primary, and returns whether it is. A call of `step` must follow.
    pub(crate) fn change_events(&mut self, roster: &Roster<'_>, letters: String) -> bool {
        if roster.leads {
            // The primary applies its own change again, so that concurrent commands take effect in one order.
            self.events.accept(EventsChange {
                term: roster.term,
                serial: self.events.latest.serial + 1,
                letters,
                configured: self.events.configured.clone(),
                runs: roster.seats.iter().filter_map(|seat| seat.run).collect(),
            });
            self.has_input = true;
        }
        roster.leads
    }

    /// Whether a CONFIG SET that has waited for `waited_ms` must wait longer for a member that is up.
    pub(crate) fn awaits_events(&self, roster: &Roster<'_>, waited_ms: u64) -> bool {
        let latest = &self.events.latest;
        let concerned = roster.seats.iter().filter(|seat| seat.run.is_some_and(|run| latest.was_made_during(run)));
        let mut announced = concerned.filter_map(|seat| self.announcement_of(seat)?.events.as_ref());
        waited_ms < STRAGGLER_WAIT_MS && announced.any(|change| change.rank() < latest.rank())
    }

    pub(crate) fn has_unapplied_events(&self) -> bool {
        self.events.is_unapplied
    }

    /// Returns the latest change's value, which the caller must apply.
    pub(crate) fn take_events(&mut self) -> &str {
        self.events.is_unapplied = false;
        &self.events.latest.letters
    }

    /// Takes the latest change that another member has announced for this one.
    pub(super) fn copy_events(&mut self, roster: &Roster<'_>) {
        let members = self.peers.values().filter(|(_, state)| Some(state.group) == roster.group);
        for change in members.filter_map(|(_, state)| state.events.as_deref()) {
            let configured = &self.events.configured;
            let applies =
                *configured == change.configured || configured.is_empty() && change.was_made_during(roster.run);
            if applies && change.rank() > self.events.latest.rank() {
                self.events.accept(change.clone());
            }
        }
    }
}
