//! What the control executor tells the shards about the way to the primary. All times are on the steady clock.

use std::num::NonZeroU64;

use crate::observe::group::Release;
use crate::shard::limits::{FORWARDING_GRACE_MS, FORWARDING_MS};

/// The time after this member's last hand-over in which it forwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub began_ms: u64,
    /// From this time on, idle clients are closed.
    pub end_ms: u64,
}

impl Window {
    /// Returns the part for the clients that can find the primary by themselves, or that a link serves only in part.
    pub(crate) fn short(self) -> Window {
        Window { end_ms: self.end_ms.min(self.began_ms + FORWARDING_MS), ..self }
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
    pub release: Release,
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
