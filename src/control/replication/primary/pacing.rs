//! Gathers a busy group's writes into fewer sends. Each send wakes a member, which costs more than the bytes in it.
//!
//! A commit needs only the voters that are furthest ahead, and they get every write at once. The other members get the
//! writes in intervals, and take the place of a voter that falls behind them.
//!
//! Invariants
//! - A write after a quiet moment is sent to every member at once.
//! - No byte is held back for longer than [`SEND_INTERVAL`].

use std::time::{Duration, Instant};

use super::Primary;
use super::link::{Link, Phase};
use crate::group::{Commits, MemberId};

/// The interval between sends to a member that no commit waits for. It is the added latency when a voter stalls.
const SEND_INTERVAL: Duration = Duration::from_millis(2);
/// This many bytes are worth a send at any time.
const FULL_SEND_BYTES: u64 = 64 << 10;

fn member_of(link: &Link) -> Option<MemberId> {
    link.member().filter(|_| link.phase == Phase::Online)
}

impl Primary {
    /// Chooses the members that the next [`Primary::flush`] leaves out. `voters` are the other voters. Returns when the
    /// first of those members is due.
    pub(crate) fn pace_members(&mut self, voters: &[MemberId], now: Instant) -> Option<Instant> {
        let end = self.stream.offset().min(self.sendable);
        let rank = |link: &Link| member_of(link).filter(|id| voters.contains(id)).map(|id| (link.group_ack, id));
        let ranks = || self.links.values().filter_map(rank);
        let is_needed =
            |own: &(u64, MemberId)| ranks().filter(|other| other > own).count() < Commits::needed_of(voters);
        let last_needed = ranks().filter(is_needed).min()?;
        let mut first_due = None;
        for link in self.links.values_mut().filter(|link| member_of(link).is_some()) {
            let Some(position) = link.position.filter(|position| *position < end) else { continue };
            let may_wait = rank(link) < Some(last_needed) && end - position < FULL_SEND_BYTES;
            match link.paced_at.map(|at| at + SEND_INTERVAL).filter(|due| may_wait && now < *due) {
                Some(due) => (link.is_held, first_due) = (true, Some(first_due.unwrap_or(due).min(due))),
                None => link.paced_at = Some(now),
            }
        }
        first_due
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Action, Event, ReplicaHandshake, Settings};
    use super::*;
    use crate::group::{Epoch, EpochId};

    /// Returns a primary whose links 2 and 3 belong to the members with those IDs.
    fn primary() -> Primary {
        let mut primary = Primary::new("a".repeat(40), Settings::default(), 0);
        primary.next_epoch = Some(Epoch { tag: 1, number: 1 });
        primary.handle(Event::Promoted, 0);
        for link in [2, 3] {
            let request = [b"psync", primary.stream.history().id().as_bytes(), b"15"].into_iter().collect();
            let mut handshake = Box::new(ReplicaHandshake { request, ..ReplicaHandshake::default() });
            handshake.capabilities.group_member = Some((EpochId::prefix(1, 1), link));
            primary.handle(Event::Joined { link, handshake }, 0);
        }
        primary
    }

    /// Appends `bytes` to the stream at time `now`, and returns the links that get a send.
    fn write(primary: &mut Primary, bytes: usize, now: Instant) -> Vec<u64> {
        primary.stream.append(&vec![b'x'; bytes]);
        primary.pace_members(&[2, 3], now);
        primary.flush(0);
        let mut links = Vec::new();
        for action in primary.take_actions() {
            if let Action::Send { link, out } = action {
                primary.handle(Event::Sent { link, bytes: out.len() }, 0);
                links.push(link);
            }
        }
        links
    }

    #[test]
    fn only_the_member_that_a_commit_needs_gets_every_write_at_once() {
        let (mut primary, start) = (primary(), Instant::now());
        assert_eq!(write(&mut primary, 0, start), [2, 3], "the replies to PSYNC");
        assert_eq!(write(&mut primary, 1, start), [2, 3]);
        assert_eq!(write(&mut primary, 1, start), [3]);
        assert_eq!(primary.pace_members(&[2, 3], start), Some(start + SEND_INTERVAL));
        primary.flush(0);
        let later = start + SEND_INTERVAL;
        assert_eq!(write(&mut primary, 0, later), [2]);
        primary.handle(Event::Received { link: 2, bytes: b"REPLCONF GROUP-ACK 16\r\n" }, 0);
        assert_eq!(write(&mut primary, 1, later), [2, 3], "member 2 is ahead now, and member 3 is due");
        assert_eq!(write(&mut primary, 1, later), [2]);
        assert_eq!(write(&mut primary, FULL_SEND_BYTES as usize, later), [2, 3]);
    }
}
