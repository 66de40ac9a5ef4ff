//! What the control executor tells the shards about the way to the primary. All times are on the steady clock.

use std::num::NonZeroU64;

use crate::shard::limits::{FORWARDING_GRACE_MS, FORWARDING_MS};

/// The time after this member's last hand-over in which it forwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub began_ms: u64,
    /// From this time on, idle clients are closed.
    pub end_ms: u64,
}

impl Window {
    /// A time that never comes, and leaves room for sums.
    const NEVER_MS: u64 = u64::MAX / 2;

    pub(crate) fn open_from(began_ms: u64) -> Window {
        Window { began_ms, end_ms: Window::NEVER_MS }
    }

    /// Returns the part for the clients that can find the primary by themselves, or that a link serves only in part.
    pub(crate) fn short(self) -> Window {
        Window { end_ms: self.end_ms.min(self.began_ms + FORWARDING_MS), ..self }
    }

    /// Ends the window at `end_ms` at the latest, but not in the past.
    pub(crate) fn limit(&mut self, now_ms: u64, end_ms: u64) {
        self.end_ms = self.end_ms.min(now_ms.max(end_ms));
    }

    /// Returns the time from which no further command is forwarded.
    pub(crate) fn deadline_ms(self) -> u64 {
        if self.end_ms == 0 { 0 } else { self.end_ms + FORWARDING_GRACE_MS }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberView {
    pub id: u64,
    pub address: String,
    pub is_up: bool,
    /// Since when the member is known to be shutting down.
    pub exit_ms: Option<u64>,
    /// See [`MemberStatus::ends_relays`](crate::observe::group::MemberStatus::ends_relays).
    pub ends_relays: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrimaryView {
    /// The serving primary.
    pub primary: Option<String>,
    /// When `primary` last changed.
    pub changed_ms: u64,
    /// See [`GroupStatus::gateways`](crate::observe::group::GroupStatus::gateways).
    pub gateways: Vec<String>,
    pub window: Window,
    /// The same window without the limit of `group-forwarding-time`.
    pub unlimited_window: Window,
    pub own_id: u64,
    pub members: Vec<MemberView>,
}

impl PrimaryView {
    pub(crate) fn member(&self, id: NonZeroU64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id.get())
    }

    pub(crate) fn is_down(&self, id: NonZeroU64) -> bool {
        self.member(id).is_some_and(|member| !member.is_up)
    }
}
