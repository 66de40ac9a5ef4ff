//! GROUP VERIFY: compares the members' data at one offset of the stream, while they serve.
//!
//! The primary leads a *round* with three markers in its stream ([`wire`]):
//! 1. **Prepare.** Each member waits until no snapshot runs on it, and reports that it is ready ([`own`]).
//! 2. **Cut.** The primary starts a snapshot and logs this marker in the same barrier. A replica starts one when it has
//!    applied the stream up to the marker. These snapshots yield only a digest, which the members report.
//! 3. **End.** The primary has replied ([`round`]), and the members drop what is left.
//!
//! Invariants
//! - One round runs at a time. It ends at its timeout, with its client, or with the primary's epoch.
//! - A replica takes part only while its link lasts, and only for its current primary. A released primary would close
//!   the link at a report.
//! - No marker enters the stream while a hand-over or a shutdown waits for the stream's end.

mod own;
mod round;
mod wire;

use tracing::warn;

use crate::base::clock;
use crate::control::ControlExecutor;
use crate::group::Duty;
use crate::observe::verification::Verification;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;
use own::OwnDigest;
pub(crate) use round::MemberLink;
use round::Round;
use wire::Step;
pub(crate) use wire::{MARKER_PREFIX, Report};

type VerifyAnswer = Answer<Result<Verification, String>>;

#[derive(Default)]
pub(in crate::control) struct Verifier {
    own: Option<OwnDigest>,
    /// On the primary: the running round.
    request: Option<Request>,
    /// On the primary: the last marker of a round, until the stream takes it.
    end_marker: Option<String>,
}

struct Request {
    round: Round,
    /// The duty under which the round began, which names the epoch.
    duty: Duty,
    client_id: u64,
    answer: VerifyAnswer,
}

impl ControlExecutor {
    pub(in crate::control) fn begin_verification(
        &mut self,
        io: &mut ShardIo,
        client_id: u64,
        timeout_ms: u64,
        answer: VerifyAnswer,
    ) {
        let Some(group) = &self.group else { return };
        let (status, duty) = (group.status(), group.machine.orders().duty.clone());
        let number = self.primary.machine.stream().offset();
        let marker = self.marker(Step::Prepare, number);
        let refusal = match status.primary {
            None => "NOQUORUM The group has no primary with a majority of its members. GROUP STATUS says why.".into(),
            Some(primary) if !status.is_primary => format!("ERR Send GROUP VERIFY to the primary, {primary}."),
            Some(_) if self.verifier.request.is_some() => "ERR GROUP VERIFY already in progress".into(),
            Some(_) if !self.primary.machine.add_marker(&marker) => "TRYAGAIN The primary is changing.".into(),
            Some(_) => {
                let round = Round::new(number, status.members, clock::lease_ms(), timeout_ms);
                self.verifier.request = Some(Request { round, duty, client_id, answer });
                return self.prepare_digest(io, number);
            }
        };
        answer.send(io, Err(refusal));
    }

    pub(in crate::control) fn cancel_verification(&mut self, io: &mut ShardIo, client_id: u64) {
        if self.verifier.request.as_ref().is_some_and(|request| request.client_id == client_id) {
            self.end_round(io, Err("ERR GROUP VERIFY was cancelled, because its connection is closing.".into()));
        }
    }

    /// Handles the markers of this tick, and advances a round. Beacons cause enough ticks for its timeouts.
    #[inline]
    pub(in crate::control) fn end_verification_tick(&mut self, io: &mut ShardIo) {
        if self.replica.applier.marker.is_some() | self.verifier.own.is_some() | self.verifier.end_marker.is_some() {
            self.step_verification(io);
        }
    }

    #[cold]
    fn step_verification(&mut self, io: &mut ShardIo) {
        while let Some(marker) = self.replica.applier.marker.take() {
            self.on_marker(io, &marker);
            self.resume_applying_stream(io);
        }
        self.step_digest(io);
        if self.verifier.request.is_some() {
            self.step_round(io);
        } else if !self.replica.is_streaming() {
            self.drop_digest(io);
        } else if let Some(own) = self.verifier.own.as_mut().filter(|own| own.sent != Some(own.report))
            && self.replica.report_to_group(io, b"GROUP-VERIFY", own.report.encode().as_bytes())
        {
            own.sent = Some(own.report);
        }
        let is_replica = self.roles.is_replica(&self.replica);
        self.verifier.end_marker.take_if(|marker| is_replica || self.primary.machine.add_marker(marker));
    }

    fn on_marker(&mut self, io: &mut ShardIo, marker: &[u8]) {
        if self.replica.group_member.is_none() || !self.replica.is_streaming() {
            return;
        }
        let Some((round, step)) = Step::parse(marker, self.primary.machine.stream().history().id()) else { return };
        let is_current = self.verifier.own.as_ref().is_some_and(|own| own.report.round == round);
        match step {
            Step::Prepare => self.prepare_digest(io, round),
            Step::Cut if is_current => self.cut_digest(io, None),
            Step::End if is_current => self.drop_digest(io),
            Step::Cut | Step::End => {}
        }
    }

    fn step_round(&mut self, io: &mut ShardIo) {
        let (Some(Request { round, duty, .. }), Some(group)) = (&mut self.verifier.request, &self.group) else {
            return;
        };
        if group.machine.orders().duty != *duty {
            return self.end_round(io, Err("TRYAGAIN The primary has changed.".into()));
        }
        let (primary, now_ms) = (&self.primary.machine, clock::lease_ms());
        let own = self.verifier.own.as_ref().map(|own| own.report.progress);
        round.observe(own, |address| group.machine.is_up(address), |member| primary.link_of_member(member));
        if round.is_over(now_ms) {
            let result = round.result();
            for address in result.different() {
                warn!("Group: GROUP VERIFY has found that the data of {address} differs from this member's.");
            }
            self.end_round(io, Ok(result));
        } else if primary.takes_markers() && round.take_cut(now_ms) {
            let number = round.number();
            self.cut_digest(io, Some(self.marker(Step::Cut, number)));
        }
    }

    fn end_round(&mut self, io: &mut ShardIo, result: Result<Verification, String>) {
        let Some(Request { round, duty, answer, .. }) = self.verifier.request.take() else { return };
        answer.send(io, result);
        self.drop_digest(io);
        // After the epoch, a marker would be a tail that the next primary lacks.
        let is_leading = self.group.as_ref().is_some_and(|group| group.machine.orders().duty == duty);
        self.verifier.end_marker = is_leading.then(|| self.marker(Step::End, round.number()));
    }

    fn marker(&self, step: Step, round: u64) -> String {
        step.marker(self.primary.machine.stream().history().id(), round)
    }
}
