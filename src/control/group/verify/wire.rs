//! The texts of GROUP VERIFY: the primary's markers in the stream, and a member's reports on its replication link.
//!
//! A marker is the argument of a PING, which every other replica and every loader ignores.

use crate::keyspace::DataDigest;

pub(crate) const MARKER_PREFIX: &str = "basalt-verify ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Prepare,
    Cut,
    End,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Step::Prepare => "prepare",
            Step::Cut => "cut",
            Step::End => "end",
        }
    }

    /// Returns the marker for this step of a round. `history` is the primary's replication ID.
    pub(super) fn marker(self, history: &str, round: u64) -> String {
        format!("{MARKER_PREFIX}{history} {round} {}", self.name())
    }

    /// Returns the round and the step of a marker, unless the primary of another history has written it.
    pub(super) fn parse(marker: &[u8], history: &str) -> Option<(u64, Step)> {
        let rest = str::from_utf8(marker).ok()?.strip_prefix(MARKER_PREFIX)?.strip_prefix(history)?;
        let (round, name) = rest.trim_start().split_once(' ')?;
        let step = [Step::Prepare, Step::Cut, Step::End].into_iter().find(|step| step.name() == name)?;
        Some((round.parse().ok()?, step))
    }
}

/// How far a member is with its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Waiting for the end of another snapshot.
    Busy,
    /// Waiting for the cut, or digesting.
    Ready,
    /// The digest has given way to a snapshot.
    Interrupted,
    Done {
        offset: u64,
        digest: DataDigest,
    },
}

/// The argument of `REPLCONF group-verify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(super) round: u64,
    pub(super) progress: Progress,
}

impl Report {
    pub(super) fn encode(self) -> String {
        let round = self.round;
        match self.progress {
            Progress::Busy => format!("{round} busy"),
            Progress::Ready => format!("{round} ready"),
            Progress::Interrupted => format!("{round} interrupted"),
            Progress::Done { offset, digest } => format!("{round} done {offset} {} {}", digest.keys, digest.sum),
        }
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Report> {
        let mut words = str::from_utf8(text).ok()?.split(' ');
        let (round, name) = (words.next()?.parse().ok()?, words.next()?);
        let mut number = || words.next()?.parse::<u64>().ok();
        let progress = match name {
            "busy" => Progress::Busy,
            "ready" => Progress::Ready,
            "interrupted" => Progress::Interrupted,
            "done" => Progress::Done { offset: number()?, digest: DataDigest { keys: number()?, sum: number()? } },
            _ => return None,
        };
        Some(Report { round, progress })
    }
}
