//! Keeps the stream beyond `repl-backlog-size` for nodes that may come back, so that they need no full sync.
//!
//! A connected replica needs the stream from its last acknowledgement, because what was sent since may never arrive. For
//! any other node there is a *reservation*. The same bytes tell a deposed primary which of its writes the others lack.
//!
//! Invariants
//! - These bytes never slow a writer or close a client. They are given up while a part of the headroom is still free.
//! - A reservation ends when its node is back, when it costs more than a full sync, or after `repl-backlog-ttl`.
//! - If the operator has set `repl-backlog-size`, only the running members of a group have reservations.

use std::collections::BTreeMap;
use std::fmt;

use tracing::info;

use super::Primary;
use super::link::{Link, Phase};
use crate::base::transit::Headroom;
use crate::observe::group::MemberStatus;
use crate::snapshot::SnapshotFormat;

/// The most reservations for replicas. A replica that leaves after that gets none.
pub(super) const MAX_RESERVATIONS: usize = 64;
/// A node that restarts from its append-only file can be this far before the offset that it has reported.
const RESTART_MARGIN_BYTES: u64 = 512 << 10;
/// A promoted node does not know how many nodes will follow it, so it expects them for this long.
pub(super) const PROMOTION_RESERVATION_MS: u64 = 300_000;
/// A replica acknowledges once per second. While it does, at most about a socket's buffers are kept of the sent bytes.
const ACK_OVERDUE_MS: u64 = 1500;
const MAX_UNACKNOWLEDGED_BYTES: u64 = 16 << 20;
/// The fraction of the headroom that must be free.
const FREE_HEADROOM_DIVISOR: usize = 4;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Absentee {
    Replica(String),
    Member(String),
    FormerPeers,
}

impl fmt::Display for Absentee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Absentee::Replica(address) => write!(f, "replica {address}"),
            Absentee::Member(address) => write!(f, "member {address}"),
            Absentee::FormerPeers => f.write_str("the former master and its replicas"),
        }
    }
}

#[derive(Clone, Copy)]
struct Reservation {
    offset: u64,
    since_ms: u64,
    /// Whether this is a running member that could resume, which may lag as far as a connected replica.
    is_up: bool,
}

#[derive(Default)]
pub(super) struct Absences {
    reservations: BTreeMap<Absentee, Reservation>,
    /// The bytes beyond the backlog that are cheaper than a full sync, and the bytes that the node can spare.
    worthwhile_bytes: u64,
    affordable_bytes: u64,
}

impl Absences {
    /// Ends all reservations, because the node has taken another history.
    pub(super) fn clear(&mut self) {
        self.reservations.clear();
    }

    /// Ends the reservations for replicas, which have a new primary now.
    pub(super) fn forget_replicas(&mut self) {
        self.reservations.retain(|who, _| matches!(who, Absentee::Member(_)));
    }
}

/// Returns the offset from which a replica would resume after a lost link or a restart. Members report theirs in beacons.
fn resume_offset(link: &Link) -> Option<u64> {
    let is_known = link.handshake.capabilities.listening_port > 0 && !link.uses_sync && link.member().is_none();
    let offset = if link.fsynced > Some(0) { link.ack.min(link.fsynced) } else { link.ack };
    (is_known && link.is_online()).then_some(offset.unwrap_or(0))
}

impl Primary {
    /// Returns the offset from which the stream is kept for nodes that may come back.
    pub(super) fn reserved_offset(&self, now_ms: u64) -> Option<u64> {
        let Absences { reservations, worthwhile_bytes, affordable_bytes } = &self.absences;
        let max_bytes = self.settings.backlog_bytes.saturating_add(*worthwhile_bytes.min(affordable_bytes));
        let backlog = self.stream.backlog()?;
        let lowest = backlog.end().saturating_sub(max_bytes);
        let unacknowledged = |link: &Link| {
            let max_bytes = if now_ms - link.ack_ms < ACK_OVERDUE_MS { MAX_UNACKNOWLEDGED_BYTES } else { u64::MAX };
            // A replica acknowledges nothing while it loads, and may lack all that is still kept.
            let offset =
                resume_offset(link).map(|offset| if link.ack <= Some(0) { backlog.start() } else { offset })?;
            Some(offset.max(link.position?.saturating_sub(max_bytes)))
        };
        let links = self.links.values().filter(|_| self.settings.backlog_grows).filter_map(unacknowledged);
        let offsets = links.filter(|offset| *offset >= lowest).chain(reservations.values().map(|kept| kept.offset));
        let margin_bytes = if self.settings.backlog_grows { RESTART_MARGIN_BYTES } else { 0 };
        offsets.min().map(|offset| offset.saturating_sub(margin_bytes))
    }

    /// Keeps the stream for a replica whose link has closed.
    pub(super) fn reserve_for_replica(&mut self, link: &Link, now_ms: u64) {
        if let Some(offset) = resume_offset(link) {
            self.counters.replica_disconnections += 1;
            self.reserve(Absentee::Replica(link.display()), offset, now_ms);
        }
    }

    /// Keeps the backlog of a promoted node for its former primary and that node's other replicas.
    pub(super) fn reserve_for_former_peers(&mut self, now_ms: u64) {
        self.reserve(Absentee::FormerPeers, 0, now_ms);
    }

    fn reserve(&mut self, who: Absentee, offset: u64, now_ms: u64) {
        if let Some(backlog) = self.stream.backlog()
            && self.settings.backlog_grows
            && self.absences.reservations.len() < MAX_RESERVATIONS
        {
            let offset = offset.clamp(backlog.start(), backlog.end());
            self.absences.reservations.insert(who, Reservation { offset, since_ms: now_ms, is_up: false });
        }
    }

    /// Keeps the stream for the other members of a group. Every member does, so that they can resume after a failover.
    pub(crate) fn reserve_for_members(&mut self, own: &MemberStatus, members: &[MemberStatus], now_ms: u64) {
        let Some(backlog) = self.stream.backlog() else { return };
        let copying: Vec<_> = self.links_in_full_sync().filter_map(Link::member).collect();
        let reservations = &mut self.absences.reservations;
        let earlier: BTreeMap<_, _> =
            reservations.extract_if(.., |who, _| matches!(who, Absentee::Member(_))).collect();
        for member in members.iter().filter(|member| member.id != own.id && !copying.contains(&member.id)) {
            let who = Absentee::Member(member.address.clone());
            let is_kept = member.is_up && member.offset >= backlog.start();
            let reported = is_kept.then(|| member.offset.min(backlog.end()));
            let (offset, since_ms) = match earlier.get(&who) {
                Some(kept) if !member.is_up => (Some(kept.offset), kept.since_ms),
                // An offset in another epoch may belong to writes that this member lacks.
                Some(kept) if member.epoch != own.epoch => {
                    (Some(kept.offset.min(reported.unwrap_or(u64::MAX))), now_ms)
                }
                Some(_) | None => (reported, now_ms),
            };
            reservations.extend(offset.map(|offset| (who, Reservation { offset, since_ms, is_up: is_kept })));
        }
    }

    /// Returns the replicas that receive all data, and so have no use for a reservation.
    fn links_in_full_sync(&self) -> impl Iterator<Item = &Link> {
        let is_full = self.snapshot.as_ref().is_some_and(|snapshot| snapshot.format != SnapshotFormat::Selection);
        self.links.values().filter(move |link| is_full && link.wants_snapshot())
    }

    /// Ends the reservations that are no longer needed or worthwhile. Call it periodically.
    pub(crate) fn review_reservations(&mut self, data_bytes: usize, headroom: Headroom, now_ms: u64) {
        for who in self.links_in_full_sync().map(|link| Absentee::Replica(link.display())).collect::<Vec<_>>() {
            self.absences.reservations.remove(&who);
        }
        let Absences { reservations, worthwhile_bytes, affordable_bytes } = &mut self.absences;
        *worthwhile_bytes = if self.settings.backlog_grows { data_bytes as u64 } else { 0 };
        *affordable_bytes = headroom.half() as u64;
        for link in self.links.values().filter(|link| link.phase == Phase::Online) {
            let who = Absentee::Replica(link.display());
            if reservations
                .get(&who)
                .is_some_and(|kept| link.ack_ms > kept.since_ms && link.ack.unwrap_or(0) >= kept.offset)
            {
                reservations.remove(&who);
            }
        }
        let (worthwhile_bytes, lag_bytes) = (*worthwhile_bytes, self.hard_limit_bytes());
        let why = if self.settings.backlog_grows { "a full sync is cheaper now" } else { "'repl-backlog-size' is set" };
        self.end_reservations(why, |_, kept, bytes| bytes > worthwhile_bytes && !(kept.is_up && bytes <= lag_bytes));
        let ttl_ms = self.settings.reservation_ttl_s.saturating_mul(1000);
        self.end_reservations("the time for a return is over", |who, kept, _| {
            let age_ms = now_ms - kept.since_ms;
            ttl_ms > 0 && age_ms > ttl_ms || *who == Absentee::FormerPeers && age_ms > PROMOTION_RESERVATION_MS
        });
        self.fit_reservations(headroom, 0);
    }

    /// Gives up the stream for absent nodes before the headroom runs out, or lacks room for a value of `wanted_bytes`.
    pub(super) fn fit_reservations(&mut self, headroom: Headroom, wanted_bytes: usize) {
        if headroom.shortage(wanted_bytes + headroom.bytes / FREE_HEADROOM_DIVISOR) > 0 {
            self.absences.affordable_bytes = 0;
        }
        let (max_bytes, is_short) = (self.absences.affordable_bytes, headroom.shortage(wanted_bytes) > 0);
        let max_lag_bytes = if is_short { 0 } else { headroom.half() as u64 };
        self.end_reservations("the headroom is running out", |_, kept, bytes| {
            bytes > if kept.is_up { max_lag_bytes } else { max_bytes }
        });
        if is_short {
            self.links.values_mut().for_each(|link| link.missed_bytes = 0);
        }
    }

    /// Ends the reservations for which `is_over` is true. It also gets the bytes that each keeps beyond the backlog.
    fn end_reservations(&mut self, why: &str, is_over: impl Fn(&Absentee, &Reservation, u64) -> bool) {
        let backlog_start = self.stream.offset().saturating_sub(self.settings.backlog_bytes);
        self.absences.reservations.retain(|who, kept| {
            let bytes = backlog_start.saturating_sub(kept.offset);
            let ends = is_over(who, kept, bytes);
            if ends && bytes > 0 {
                info!("Giving up {bytes} bytes of the replication stream that were kept for {who}: {why}.");
            }
            !ends
        });
    }

    /// Reduces the lag that is forgiven to returning replicas as they catch up.
    pub(super) fn note_catching_up(&mut self) {
        for link in self.links.values_mut().filter(|link| link.missed_bytes > 0) {
            link.missed_bytes = link.missed_bytes.min(link.unsent_stream_bytes(self.stream.offset()));
        }
    }
}
