//! The state machine that leads one client to the primary. It does no I/O and reads no clock: `mod.rs` feeds it and
//! carries out its answers, and so does `simulator.rs`.
//!
//! ```text
//! served here ──▶ New ──▶ Held ──▶ Greeting ──▶ Open ──▶ ending ──▶ served here, or New again
//!      │           └───────┴──────────┴──────────┴──▶ dismissed ──▶ closed after its last reply
//!      └────────────────────────────────────────────────▲
//! ```
//!
//! The middle states are the [`Stage`]s of the client's session on the primary.
//!
//! | event | function |
//! |---|---|
//! | a command of a client without a session | [`Situation::admit`] |
//! | a command of a client with a session | [`Situation::route`] |
//! | the timer, or a new view | [`Situation::check`] |
//! | the end of a tick in which the client was due | [`Situation::advance`] |
//! | a reply on the link | [`Upstream::take_reply`] |
//!
//! Invariants
//! - A command is sent to the successor only if it has not run here, and at most once.
//! - No command is sent before the primary has accepted the session, because it would run with the member's rights.
//! - A command runs here only when no reply of the primary is outstanding, so commands and replies stay in order.
//! - If a link fails, its client is closed. An unanswered command may have run.
//! - A link is not read while its client does not read. After its window, a client is closed if it reads nothing for
//!   too long ([`linger_timeout_of`]), and at the latest after [`DRAIN_TIMEOUT`].

use super::places::Place;
use super::view::{PrimaryView, Window};
use crate::resp::Proto;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::upstream::{Path, Purpose, Stage, Upstream};
use crate::shard::clients::lingering::linger_timeout_of;
use crate::shard::limits::{
    DRAIN_TIMEOUT, FORWARDING_GRACE_MS, FORWARDING_MS, IDLE_BEFORE_CLOSE_MS, LINGER_TIMEOUT, MIN_CONNECTION_MS,
    NOTICE_DELAY_MS, RESUBSCRIPTION_MS, SLOW_SWITCH_NOTICE_MS, STALE_ADDRESS_MS, SWITCH_NOTICE_MS,
};
use crate::tracking::Mode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Primary,
    PrimaryWithoutQuorum,
    Replica,
}

/// What a member knows at one moment.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub view: &'a PrimaryView,
    pub now_ms: u64,
    pub standing: Standing,
    pub is_in_cluster: bool,
    pub primary_port: u16,
}

/// What the command of a client without a session asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    /// The result of [`for_client`](super::places::for_client), if the client needs another member.
    pub place: Option<Place>,
    pub needs_primary: bool,
    pub may_write: bool,
    pub is_scan: bool,
    /// Whether this member would answer NOQUORUM.
    pub lacks_quorum: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The usual checks decide.
    Here,
    /// The command runs here, unless this primary is resigning.
    AsPrimary,
    /// The cluster redirects the command.
    AsClusterNode,
    AfterEarlierCommands,
    BeginSession,
    Dismiss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Here,
    Primary,
    AfterEarlierCommands,
    /// The command waits for the primary's replies, or for the end of the session.
    AfterSession,
    Dismiss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// The client is where it belongs.
    Settled,
    /// The client needs further checks, and a call of [`Situation::advance`].
    Pending,
    Dismiss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advance {
    Nothing,
    BeginSession,
    OpenLink,
    /// Sends the queued commands, and reads the replies as far as the client does.
    Exchange {
        /// Whether to end the link's output. The primary then drops a command that is still blocked or paused, answers
        /// the others, and closes the link.
        is_last: bool,
        reading: Reading,
    },
    /// The client is due again after this many milliseconds.
    Wait(u64),
    EndSession,
    Dismiss,
    Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    On,
    /// The client lags, and is due again soon.
    Paused,
    /// The client has stopped reading, so the periodic check is enough.
    Stopped,
}

impl Situation<'_> {
    pub(super) fn admit(&self, client: &mut Client, demand: Demand) -> Admission {
        let forwards = self.now_ms < self.window_of(client).deadline_ms() && !self.view.gateways.is_empty();
        if demand.place == Some(Place::Nowhere) {
            return Admission::Dismiss;
        } else if !(demand.needs_primary || forwards && demand.place.is_some()) {
            return Admission::Here;
        } else if self.standing == Standing::Primary {
            return Admission::AsPrimary;
        } else if self.is_in_cluster {
            return Admission::AsClusterNode;
        }
        if demand.lacks_quorum && !(forwards && self.needs_other_member(client)) {
            // Other members may have a primary, which the client looks for only after a close.
            if client.identity.purpose != Purpose::Primary {
                client.identity.purpose = Purpose::Astray;
            }
            return Admission::Here;
        }
        let may_be_misled = client.identity.purpose == Purpose::Unknown && !client.identity.follows_redirects;
        if may_be_misled && demand.may_write {
            client.identity.purpose = if forwards { Purpose::Primary } else { Purpose::Astray };
        }
        let reads_from_primary =
            may_be_misled && forwards && self.has_just_handed_over() && !client.session.read_only && !demand.is_scan;
        if !self.needs_other_member(client) && !reads_from_primary {
            Admission::Here
        } else if !client.output.replies.is_empty() {
            Admission::AfterEarlierCommands
        } else if forwards {
            Admission::BeginSession
        } else {
            Admission::Dismiss
        }
    }

    /// Routes a command. `place` is `None` if the command is invalid.
    pub(super) fn route(&self, client: &mut Client, place: Option<Place>) -> Route {
        let is_late = self.now_ms >= self.window_of(client).deadline_ms();
        if !self.review_session(client) {
            return Route::Dismiss;
        }
        let Some(upstream) = &mut client.upstream else { return Route::Here };
        let place = match place {
            _ if upstream.is_ending => Place::BetweenLinks,
            _ if is_late => Place::Nowhere,
            Some(place) => place,
            // The error must abort the block, but a command that is disabled here must not run there.
            None if upstream.in_multi => Place::Nowhere,
            None => Place::Here,
        };
        let only_listens = client.subscribed && client.session.proto == Proto::Resp2;
        match place {
            Place::Nowhere => Route::Dismiss,
            Place::BetweenLinks => {
                upstream.is_ending = true;
                Route::AfterSession
            }
            _ if upstream.is_full() => Route::AfterSession,
            Place::Primary if !only_listens && client.output.replies.is_empty() => Route::Primary,
            Place::Primary if !only_listens => Route::AfterEarlierCommands,
            Place::Primary | Place::Here if upstream.owed.is_empty() => Route::Here,
            Place::Primary | Place::Here => Route::AfterSession,
        }
    }

    pub(super) fn check(&self, connection: &Connection) -> Check {
        let client = &connection.client;
        let serves = self.standing == Standing::Primary;
        let is_over = if self.is_orphan(client) {
            true
        } else if self.wants_primary(client) && (!serves || client.upstream.is_some()) {
            let window = self.window_of(client);
            // A replica delivers published messages, but not all keyspace events, and the primary does not count them.
            let misses_events = client.subscribed
                && client.upstream.is_none()
                && client.identity.connected_ms <= window.began_ms
                && self.view.primary.is_some();
            let idle_ms = if misses_events { self.view.changed_ms } else { window.end_ms };
            self.is_time_to_close(connection, idle_ms, window.deadline_ms())
        } else if client.upstream.is_some() || client.paused_by.has(PauseReason::DISMISSED) {
            false
        } else if client.identity.was_told_replica && serves && client.replica_handover.is_none() {
            self.is_time_to_close(connection, 0, self.view.changed_ms + FORWARDING_GRACE_MS)
        } else {
            return Check::Settled;
        };
        if is_over { Check::Dismiss } else { Check::Pending }
    }

    pub(super) fn advance(&self, connection: &mut Connection) -> Advance {
        // A frozen member has lost its clients. Its blocked commands would take elements, and its writes come late.
        if self.is_orphan(&connection.client) {
            return Advance::Close;
        } else if self.lacks_link(connection) {
            return Advance::BeginSession;
        }
        let Connection { input, client } = connection;
        // The client may have sent its held commands to the new primary itself.
        let has_left = input.ended && client.upstream.take_if(|it| matches!(it.stage, Stage::Held)).is_some();
        if has_left || !self.review_session(client) {
            return Advance::Dismiss;
        }
        let deadline_ms = self.window_of(client).deadline_ms();
        let can_open = self.view.primary.is_some() && !self.awaits_switch(client);
        let Some(upstream) = &mut client.upstream else { return Advance::Nothing };
        let is_in_time = self.now_ms < deadline_ms.min(upstream.began_ms + FORWARDING_MS);
        let resubscribed_ms = self.view.changed_ms + RESUBSCRIPTION_MS;
        match &upstream.stage {
            _ if upstream.is_ending && upstream.owed.is_empty() => Advance::EndSession,
            Stage::New | Stage::Held if !is_in_time || self.view.gateways.is_empty() => Advance::Close,
            Stage::New | Stage::Held if can_open => Advance::OpenLink,
            Stage::New | Stage::Held => {
                upstream.stage = Stage::Held;
                Advance::Nothing
            }
            Stage::Greeting { link, .. } | Stage::Open(link) if !self.view.gateways.contains(&link.member) => {
                Advance::Close
            }
            Stage::Greeting { .. } if is_in_time => Advance::Nothing,
            Stage::Greeting { .. } => Advance::Close,
            Stage::Open(_)
                if upstream.has_published && !upstream.unsent.is_empty() && self.now_ms < resubscribed_ms =>
            {
                Advance::Wait(resubscribed_ms - self.now_ms)
            }
            Stage::Open(_) => self.exchange(client, deadline_ms),
        }
    }

    fn exchange(&self, client: &Client, deadline_ms: u64) -> Advance {
        let linger_ms = LINGER_TIMEOUT.as_millis() as u64;
        // The sweep of clients advances `sent_ms` for a slow reader too.
        let stalled_ms = deadline_ms.max(client.output.sent_ms) + linger_timeout_of(client).as_millis() as u64;
        let reading = if !(client.paused_by.has(PauseReason::OUTPUT) && client.awaits_upstream()) {
            Reading::On
        } else if self.now_ms >= stalled_ms.min(deadline_ms + DRAIN_TIMEOUT.as_millis() as u64) {
            return Advance::Close;
        } else if self.now_ms < client.traffic.active_ms + linger_ms {
            Reading::Paused
        } else {
            Reading::Stopped
        };
        Advance::Exchange { is_last: is_half_close_due(client), reading }
    }

    /// Whether a planned event will close the client, and load balancers have had time to notice that event.
    pub(super) fn is_time_for_notice(&self, client: &Client) -> bool {
        let window = self.window_of(client);
        let ends_soon = self.needs_other_member(client) && self.now_ms + FORWARDING_MS >= window.end_ms;
        let hand_over_ms = ends_soon.then_some(window.began_ms);
        let exit_ms = client.identity.path.member().and_then(|relay| self.view.member(relay)?.exit_ms);
        // A later client may come back by the same way, and would be asked again and again.
        let is_due = |event_ms| client.identity.connected_ms <= event_ms && self.now_ms >= event_ms + NOTICE_DELAY_MS;
        hand_over_ms.is_some_and(is_due) || exit_ms.is_some_and(is_due)
    }

    /// Whether a transaction that begins now might be cut in two. Libraries that resend commands would run its rest alone.
    pub(super) fn is_too_late_for_transaction(&self, client: &Client) -> bool {
        self.now_ms >= self.window_of(client).end_ms + FORWARDING_GRACE_MS / 2
    }

    /// Whether this member has just handed over, so that clients may still mistake it for the primary.
    pub(super) fn has_just_handed_over(&self) -> bool {
        self.standing == Standing::Replica && self.now_ms < self.view.window.short().end_ms
    }

    /// Whether a new client can reach the primary through this member.
    pub(super) fn is_gateway(&self) -> bool {
        self.standing != Standing::Replica || self.has_just_handed_over() && !self.is_in_cluster
    }

    /// Whether the clients have had time to learn which member is the primary.
    pub(super) fn is_settled(&self) -> bool {
        self.view.primary.is_some()
            && self.now_ms >= self.view.changed_ms + STALE_ADDRESS_MS
            && !self.has_just_handed_over()
    }

    /// Returns which node a client that connects to the ordinary port now has come for.
    pub(super) fn purpose_of_new_client(&self) -> Purpose {
        match self.standing {
            Standing::Primary => Purpose::Primary,
            _ if self.is_settled() => Purpose::ThisNode,
            Standing::PrimaryWithoutQuorum | Standing::Replica => Purpose::Unknown,
        }
    }

    pub(super) fn needs_other_member(&self, client: &Client) -> bool {
        client.identity.purpose == Purpose::Primary && self.standing == Standing::Replica
    }

    /// A session that another member forwards counts too. That member decides when it ends.
    pub(super) fn uses_primary_port(&self, client: &Client) -> bool {
        client.identity.path != Path::Direct
            || client.identity.ends.local.is_some_and(|end| end.port() == self.primary_port)
    }

    /// Whether a client has no other way to the primary, and a link can give it all that it gets there.
    pub(super) fn is_fully_forwarded(&self, client: &Client) -> bool {
        self.uses_primary_port(client)
            && !client.is_listening()
            && (client.tracking.is_none() || has_portable_tracking(client))
    }

    /// Returns the time in which a client's commands are forwarded.
    fn window_of(&self, client: &Client) -> Window {
        if self.may_lose_relay(client) {
            Window::default()
        } else if !self.is_fully_forwarded(client) {
            self.view.window.short()
        } else if matches!(client.identity.path, Path::Delegated(_) | Path::RelayedByEarlierRelease) {
            // A former primary applies its own limit. After a close, a member with 0.5.0 would drop unread replies.
            self.view.unlimited_window
        } else {
            self.view.window
        }
    }

    /// Whether the client's relay may end just after a hand-over, and lose the reply to a forwarded command.
    fn may_lose_relay(&self, client: &Client) -> bool {
        client.identity.path == Path::RelayedByEarlierRelease
            && self.view.members.iter().any(|member| member.ends_relays)
    }

    fn wants_primary(&self, client: &Client) -> bool {
        let is_early = self.view.primary.is_none()
            || client.identity.connected_ms < self.view.changed_ms.max(self.view.window.short().end_ms);
        match client.identity.purpose {
            Purpose::ThisNode => false,
            Purpose::Unknown => client.subscribed && is_early,
            Purpose::Primary | Purpose::Astray => client.replica_handover.is_none(),
        }
    }

    fn is_orphan(&self, client: &Client) -> bool {
        matches!(client.identity.path, Path::Delegated(member) if self.view.is_down(member.0))
    }

    /// Begins to end a session if the primary has changed again, or if the client has only read and stays here. Until a
    /// session can end, the other member forwards it. Returns false if the client must be dismissed instead.
    fn review_session(&self, client: &mut Client) -> bool {
        let Some(upstream) = &mut client.upstream else { return true };
        let stays_as_reader = client.identity.purpose == Purpose::Unknown && !self.has_just_handed_over();
        let is_detour = self.is_detour(upstream);
        upstream.is_ending |= (stays_as_reader || is_detour) && !upstream.has_state();
        // An open cursor would skip keys on the next primary.
        !is_detour || upstream.cursors.is_empty() || client.paused_by.has(PauseReason::DISMISSED)
    }

    fn is_detour(&self, upstream: &Upstream) -> bool {
        let is_other = |member: &String| self.view.primary.as_ref().is_some_and(|primary| primary != member);
        upstream.stage.link().is_some_and(|link| self.standing == Standing::Primary || is_other(&link.member))
    }

    /// Whether a client that stays beyond the short window should get a link, so that the primary lists it and can close it.
    fn lacks_link(&self, connection: &Connection) -> bool {
        let client = &connection.client;
        let extension = self.view.window.short().end_ms..self.window_of(client).end_ms;
        is_between_commands(connection)
            && client.upstream.is_none()
            && client.session.user().is_some()
            && self.standing == Standing::Replica
            && extension.contains(&self.now_ms)
    }

    /// Whether a client may be about to leave because of `+switch-master`. Those of the primary port get no such notice.
    fn awaits_switch(&self, client: &Client) -> bool {
        let is_slow = client.identity.lib_name.starts_with("node-redis");
        let wait_ms = if is_slow { SLOW_SWITCH_NOTICE_MS } else { SWITCH_NOTICE_MS };
        // The commands must still be forwarded before the window's deadline.
        let until_ms = (self.view.changed_ms + wait_ms).min(self.view.window.end_ms + FORWARDING_GRACE_MS / 2);
        !self.uses_primary_port(client) && client.identity.connected_ms < self.view.changed_ms && self.now_ms < until_ms
    }

    /// Returns whether to close a client that may be closed from `idle_ms` on while it is idle, and from `busy_ms` on anyway.
    fn is_time_to_close(&self, connection: &Connection, idle_ms: u64, busy_ms: u64) -> bool {
        let client = &connection.client;
        let is_idle = is_between_commands(connection)
            && !client.upstream.as_deref().map_or(client.session.modes.in_multi, Upstream::has_state)
            && self.now_ms >= client.traffic.active_ms + IDLE_BEFORE_CLOSE_MS;
        let close_ms = if is_idle { idle_ms } else { busy_ms };
        self.now_ms >= close_ms.max(client.identity.connected_ms + MIN_CONNECTION_MS)
    }
}

/// Whether to half-close a client's link. A primary with 0.5.0 would drop earlier replies together with the blocked
/// command, so a dismissal waits for them. A cancellation cannot wait, because the client may be gone.
fn is_half_close_due(client: &Client) -> bool {
    let is_dismissed_while_blocked =
        client.paused_by.has(PauseReason::DISMISSED) && client.paused_by.has(PauseReason::BLOCKED);
    client.upstream.as_ref().is_some_and(|it| it.is_cancelled || is_dismissed_while_blocked && it.owed.len() == 1)
}

/// Whether a dismissed client has all its replies.
pub(super) fn is_finished(client: &Client) -> bool {
    client.paused_by.has(PauseReason::DISMISSED) && !is_owed_reply(client)
}

/// Whether a link can carry the client's invalidations. Without BCAST, its own reads limit their number.
pub(super) fn has_portable_tracking(client: &Client) -> bool {
    client.session.proto == Proto::Resp3
        && client.tracking.as_ref().is_some_and(|it| it.redirect.is_none() && it.mode != Mode::Broadcast)
}

fn is_between_commands(Connection { input, client }: &Connection) -> bool {
    input.is_empty() && !client.paused_by.any() && !is_owed_reply(client)
}

fn is_owed_reply(client: &Client) -> bool {
    !client.output.replies.is_empty() || client.paused_by.has(PauseReason::WORKING) || client.awaits_upstream()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::config::Config;
    use crate::session::client::{Input, tests::client};
    use crate::session::upstream::{Link, Owed, PackedId};
    use crate::shard::MemberView;

    const PRIMARY_PORT: u16 = 6380;

    /// Returns a former primary's view, and a client with a new session.
    fn after_hand_over(port: u16) -> (PrimaryView, Connection) {
        let window = Window { began_ms: 1, end_ms: FORWARDING_MS };
        let view = PrimaryView {
            primary: Some("b".into()),
            changed_ms: 1,
            gateways: vec!["b".into()],
            window,
            unlimited_window: Window::open_from(1),
            ..Default::default()
        };
        let mut client = client(0);
        client.identity.ends.local = Some(([127, 0, 0, 1], port).into());
        client.identity.purpose = Purpose::Primary;
        client.upstream = Some(Box::default());
        (view, Connection { input: Input::default(), client })
    }

    fn advance_after(view: &PrimaryView, after_ms: u64, connection: &mut Connection) -> Advance {
        let now_ms = view.changed_ms + after_ms;
        Situation { view, now_ms, standing: Standing::Replica, is_in_cluster: false, primary_port: PRIMARY_PORT }
            .advance(connection)
    }

    #[test]
    fn a_forwarded_publish_waits_for_the_subscribers_to_reconnect() {
        let (view, mut connection) = after_hand_over(PRIMARY_PORT);
        let upstream = connection.client.upstream.as_mut().expect("a session");
        upstream.stage = Stage::Open(Link { socket: connection.client.socket, member: "b".into() });
        upstream.has_published = true;
        upstream.push(&[b"PUBLISH", b"channel", b"message"], Owed::Deliver);
        assert_eq!(advance_after(&view, 1, &mut connection), Advance::Wait(RESUBSCRIPTION_MS - 1));
        assert!(matches!(advance_after(&view, RESUBSCRIPTION_MS, &mut connection), Advance::Exchange { .. }));
    }

    #[test]
    fn a_slow_library_gets_more_time_to_leave_the_ordinary_port() {
        for (library, port, hold_ms) in [
            ("go-redis", 6379, SWITCH_NOTICE_MS),
            ("node-redis", 6379, SLOW_SWITCH_NOTICE_MS),
            ("node-redis", PRIMARY_PORT, 0),
        ] {
            let (view, mut connection) = after_hand_over(port);
            connection.client.identity.lib_name = library.into();
            let mut opens = |after_ms| advance_after(&view, after_ms, &mut connection) == Advance::OpenLink;
            assert_eq!((0..2000).find(|after_ms| opens(*after_ms)), Some(hold_ms), "{library}");
        }
    }

    #[test]
    fn that_time_ends_within_a_short_window() {
        let (mut view, mut connection) = after_hand_over(6379);
        view.window.end_ms = view.window.began_ms;
        connection.client.identity.lib_name = "node-redis".into();
        assert_eq!(advance_after(&view, FORWARDING_GRACE_MS / 2, &mut connection), Advance::OpenLink);
    }

    #[test]
    fn a_client_is_not_forwarded_if_its_relay_may_end_at_the_hand_over() {
        for (path, ends_relays, expected) in [
            (Path::RelayedByEarlierRelease, true, Advance::Close),
            (Path::RelayedByEarlierRelease, false, Advance::OpenLink),
            (Path::Direct, true, Advance::OpenLink),
        ] {
            let (mut view, mut connection) = after_hand_over(PRIMARY_PORT);
            view.members.push(MemberView { ends_relays, ..Default::default() });
            connection.client.identity.path = path;
            assert_eq!(advance_after(&view, 1, &mut connection), expected, "{path:?} {ends_relays}");
        }
    }

    #[test]
    fn the_forwarding_time_spares_old_relays_and_the_sessions_of_former_primaries() {
        let member = PackedId(NonZeroU64::MIN);
        for (path, expected) in [
            (Path::RelayedByEarlierRelease, Advance::OpenLink),
            (Path::Delegated(member), Advance::OpenLink),
            (Path::Relayed(member), Advance::Close),
            (Path::Direct, Advance::Close),
        ] {
            let (view, mut connection) = after_hand_over(PRIMARY_PORT);
            connection.client.identity.path = path;
            connection.client.upstream.as_mut().unwrap().began_ms = 10 * FORWARDING_MS;
            assert_eq!(advance_after(&view, 10 * FORWARDING_MS, &mut connection), expected, "{path:?}");
        }
    }

    #[test]
    fn the_default_forwarding_time_is_that_of_the_ordinary_port() {
        assert_eq!(Config::default().group_forwarding_time, FORWARDING_MS);
    }
}
