//! What a group's member knows of a client that needs the primary. `shard/failover/` acts on it.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use super::limits::{MAX_FORWARDED_BYTES, MAX_FORWARDED_COMMANDS, MAX_OPEN_CURSORS, MAX_SENT_SCRIPTS};
use crate::acl::login::{Login, Progress};
use crate::base::swarm::threshold;
use crate::resp::framing::Framer;
use crate::resp::write_command;
use crate::runtime::SocketId;

pub(crate) const UNEXPECTED_REPLY: &str = "an unexpected reply";

/// How a client has reached this node. Unless it has come directly, its address is another member's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    Direct,
    /// Through the primary port of the member with this ID.
    Relayed(PackedId),
    RelayedByRemovedMember,
    /// Through the primary port of a member that does not announce itself.
    RelayedByEarlierRelease,
    /// Through the former primary with this ID, which has checked the client's login itself.
    Delegated(PackedId),
}

/// A member's ID without alignment. Padding would push a connection into the allocator's next size class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub(crate) struct PackedId(pub NonZeroU64);

impl Path {
    /// Returns the ID of the member on the path, if that is known.
    pub(crate) fn member(self) -> Option<NonZeroU64> {
        match self {
            Path::Relayed(member) | Path::Delegated(member) => Some(member.0),
            Path::Direct | Path::RelayedByRemovedMember | Path::RelayedByEarlierRelease => None,
        }
    }
}

/// Which node a client has come for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    ThisNode,
    /// It connected while it could have mistaken this member for the primary, and has not written since.
    Unknown,
    Primary,
    /// It needs the primary, which this member has not been for it. It is served as by any replica until it is closed.
    Astray,
}

/// What becomes of a reply from the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owed {
    Deliver,
    /// The client has had its reply, or wants none.
    Discard,
    /// The reply is delivered, and begins with a cursor.
    Scan,
    /// The command restores a part of the session. The client is closed if it fails.
    Setup,
    /// The command was a DISCARD in place of EXEC. The client gets the null of a changed key.
    NullArray,
    /// The command changes the database if it succeeds. The commands that run here must then use that one too.
    Select {
        database: usize,
        is_muted: bool,
    },
}

#[derive(Clone)]
pub(crate) struct Link {
    pub socket: SocketId,
    pub member: String,
}

#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    New,
    /// The link could not be opened yet, so the client's commands wait.
    Held,
    Greeting {
        link: Link,
        login: Login,
    },
    Open(Link),
}

impl Stage {
    pub(crate) fn link(&self) -> Option<&Link> {
        match self {
            Stage::New | Stage::Held => None,
            Stage::Greeting { link, .. } | Stage::Open(link) => Some(link),
        }
    }
}

/// A client's session on the successor of its primary.
#[derive(Default)]
pub(crate) struct Upstream {
    pub stage: Stage,
    pub began_ms: u64,
    /// Whether the session ends after the replies that are owed. The next command starts another, or runs here.
    pub is_ending: bool,
    /// Whether the client's input has ended behind a blocking command. The primary must then drop whatever still waits.
    /// After any other end of input, the commands run even if a pause holds them, because a hand-over is a pause too.
    pub is_cancelled: bool,
    pub unsent: Vec<u8>,
    /// Where the last command in `unsent` begins.
    last_command_at: usize,
    pub owed: VecDeque<Owed>,
    /// The bytes of the commands since `owed` was last empty.
    request_bytes: usize,
    /// A partly received reply. A push must not get into the middle of it.
    pub input: Vec<u8>,
    pub framer: Framer,
    pub in_multi: bool,
    /// The database that the queued block selects.
    pub block_database: Option<usize>,
    /// Whether the client has watched keys on this node, of which the primary knows nothing.
    pub has_broken_watch: bool,
    pub is_watching: bool,
    /// Whether the primary tracks the client's reads, and sends their invalidations on the link.
    pub is_tracked: bool,
    /// Whether CLIENT CACHING awaits the command that it applies to.
    pub has_caching_flag: bool,
    pub has_published: bool,
    /// The primary's cursors that the client has yet to continue. Any other may be from another node.
    pub cursors: VecDeque<u64>,
    /// The digests of the latest scripts that the link has carried.
    scripts: VecDeque<Box<[u8]>>,
}

impl Upstream {
    pub(crate) fn push(&mut self, words: &[&[u8]], owed: Owed) {
        if self.owed.is_empty() {
            self.request_bytes = 0;
        }
        self.last_command_at = self.unsent.len();
        write_command(&mut self.unsent, words.len(), words.iter().copied());
        self.request_bytes += self.unsent.len() - self.last_command_at;
        self.owed.push_back(owed);
    }

    /// Takes back the command that was pushed last. Returns false if it has been sent.
    pub(crate) fn withdraw_last_command(&mut self) -> bool {
        let is_unsent = self.last_command_at < self.unsent.len();
        if is_unsent {
            self.unsent.truncate(self.last_command_at);
            self.owed.pop_back();
        }
        is_unsent
    }

    pub(crate) fn note_scan_reply(&mut self, cursor: Option<u64>) {
        self.cursors.extend(cursor.filter(|cursor| *cursor != 0));
        if self.cursors.len() > MAX_OPEN_CURSORS {
            self.cursors.pop_front();
        }
    }

    /// Returns what becomes of the link's next reply. The error is the reason for closing the link and its client.
    pub(crate) fn take_reply(&mut self, reply: &[u8]) -> Result<Owed, String> {
        if let Stage::Greeting { link, login } = &mut self.stage {
            let line = reply.trim_ascii_end().escape_ascii().to_string();
            match login.on_reply(&line) {
                Progress::Pending => {}
                Progress::Accepted => self.stage = Stage::Open(link.clone()),
                Progress::Refused => return Err(line),
            }
            return Ok(Owed::Discard);
        }
        if reply.starts_with(b"-") {
            // The command may have failed before it loaded its script.
            self.scripts.clear();
        }
        if reply.starts_with(b">") { Ok(Owed::Deliver) } else { self.owed.pop_front().ok_or(UNEXPECTED_REPLY.into()) }
    }

    pub(crate) fn has_script(&self, sha: &[u8]) -> bool {
        self.scripts.iter().any(|sent| sent.eq_ignore_ascii_case(sha))
    }

    pub(crate) fn note_script(&mut self, sha: &[u8]) {
        self.scripts.truncate(MAX_SENT_SCRIPTS - 1);
        self.scripts.push_front(sha.into());
    }

    /// Whether the client's next command depends on this session.
    pub(crate) fn has_state(&self) -> bool {
        self.in_multi || self.is_watching || self.has_broken_watch || self.has_caching_flag
    }

    /// Whether further commands must wait for the replies.
    pub(crate) fn is_full(&self) -> bool {
        self.owed.len() >= threshold!(MAX_FORWARDED_COMMANDS)
            || !self.owed.is_empty() && self.request_bytes >= MAX_FORWARDED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_remembers_its_latest_scripts() {
        let mut upstream = Upstream::default();
        (0..=MAX_SENT_SCRIPTS).for_each(|sha| upstream.note_script(sha.to_string().as_bytes()));
        assert!(upstream.has_script(b"1") && !upstream.has_script(b"0"));
    }
}
