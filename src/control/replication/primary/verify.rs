//! What GROUP VERIFY (`control/group/verify/`) needs from the stream and from the links to the members.

use super::Primary;
use super::link::Phase;
use crate::control::group::verify::MemberLink;
use crate::group::MemberId;
use crate::resp::write_command;

impl Primary {
    pub(crate) fn takes_markers(&self) -> bool {
        self.is_primary() && !self.stands_still()
    }

    /// Appends a PING with `marker` to the stream. Returns false if the stream takes none now.
    pub(crate) fn add_marker(&mut self, marker: &str) -> bool {
        if !self.takes_markers() {
            return false;
        }
        let mut ping = Vec::new();
        write_command(&mut ping, 2, ["PING", marker].into_iter().map(str::as_bytes));
        self.stream.append(&ping);
        true
    }

    pub(crate) fn link_of_member(&self, member: MemberId) -> Option<MemberLink> {
        self.links.values().find(|link| link.member() == Some(member)).map(|link| MemberLink {
            id: link.id,
            is_online: link.phase == Phase::Online,
            can_verify: link.handshake.capabilities.verifies,
            report: link.verify_report,
        })
    }

    /// Whether a replica waits for the start of a snapshot.
    pub(crate) fn has_waiting_replicas(&self) -> bool {
        self.links.values().any(|link| matches!(link.phase, Phase::Waiting { .. }))
    }
}
