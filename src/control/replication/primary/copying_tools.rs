//! Ends the stream of a copying tool where slots begin to move between nodes.
//!
//! A tool such as RedisShake replays the streams of all primaries on one target. The receiver's stream would apply the
//! moved keys and their writes a second time, and the giver's would then delete them. Omitting those commands would not
//! help, because the streams have no common order, and the tool may not follow the receiver at all.
//!
//! A follower counts as a tool unless it announces `capa psync2`, as every server since Redis 4 does, or uses SYNC, as
//! `redis-cli --replica` does.
//!
//! Invariants
//! - A tool gets the whole stream before the first sign of a move, and nothing after it.
//! - A tool that asks to resume before that sign gets a full sync.

use std::ops::Range;

use tracing::warn;

use super::link::Link;
use super::{Primary, Reason};
use crate::cluster::migration::announces_move;
use crate::commands::replication::ReplicaCapabilities;
use crate::journal::backlog::Backlog;
use crate::journal::cursor::Cursor;

/// The number of bytes that are read of an argument. It covers a note's prefix and the start of its slots.
const MAX_WORD_BYTES: usize = 24;

/// How far a tool's stream is known to be free of slot moves.
#[derive(Default)]
pub(super) struct ToolGuard {
    cleared_to: u64,
    is_at_move: bool,
}

impl ToolGuard {
    /// Returns a guard unless the follower is a server.
    pub(super) fn of(capabilities: &ReplicaCapabilities) -> Option<ToolGuard> {
        (!capabilities.psync2 && !capabilities.frames && !capabilities.framed).then(ToolGuard::default)
    }

    /// Returns the end of the part of `offsets` that may be sent.
    pub(super) fn clear(&mut self, backlog: &Backlog, offsets: Range<u64>) -> u64 {
        self.cleared_to = self.cleared_to.max(offsets.start);
        let mut cursor = Cursor::new(backlog, self.cleared_to);
        while !self.is_at_move && self.cleared_to < offsets.end {
            match read_is_move(&mut cursor) {
                Some(true) => self.is_at_move = true,
                Some(false) => self.cleared_to = cursor.offset(),
                // The tool has asked for an offset inside a command. The backlog ends between two.
                None => self.cleared_to = backlog.end(),
            }
        }
        self.cleared_to.min(offsets.end)
    }
}

/// Consumes a command, or one byte between commands, and returns whether it announces a slot move.
fn read_is_move(cursor: &mut Cursor<'_>) -> Option<bool> {
    if cursor.byte()? != b'*' {
        return Some(false);
    }
    let left = cursor.number()?.checked_sub(1)?;
    let mut word = [0; MAX_WORD_BYTES];
    if cursor.argument(&mut word)? == b"PING" && left == 1 {
        return cursor.argument(&mut word).map(announces_move);
    }
    cursor.skip_arguments(left).map(|()| false)
}

fn has_reached_move(link: &Link) -> bool {
    link.tool.as_ref().is_some_and(|tool| tool.is_at_move && link.position == Some(tool.cleared_to))
        && link.is_drained()
}

impl Primary {
    /// Closes the tools that have been sent everything before a slot move.
    pub(super) fn stop_tools(&mut self, now_ms: u64) {
        while let Some(link) = self.links.values().find(|link| has_reached_move(link)) {
            warn!(
                "Closing the link of {}, which looks like a copying tool, because slots are moving and its target would \
                 lose their keys. Start the copy again after the move.",
                link.display()
            );
            let id = link.id;
            self.tools_stopped_at = self.tools_stopped_at.max(link.position);
            self.close(id, Reason::Resync, now_ms);
        }
    }

    /// Whether a partial resync from `position` would only lead a tool to a known slot move again.
    pub(super) fn would_stop_again(&self, link: &Link, position: u64) -> bool {
        link.tool.is_some() && Some(position) <= self.tools_stopped_at
    }
}
