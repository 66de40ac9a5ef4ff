//! Replicates the [`Record`] with the `noraft` crate, which decides every vote, append and commit. This module gives it
//! timers, storage and the records' content.
//!
//! Invariants
//! - No Raft message leaves, and no commit counts, before the state that it depends on is saved. The leader's own copy of
//!   a proposal matters only for the commit.
//! - The log holds only entries after the latest known commit. A member that lacks earlier ones gets the [`Committed`]
//!   record from a beacon, as its snapshot.
//! - The leader has at most one proposal in flight, so each proposal is based on the committed record.
//! - A `noraft` node that has returned an error is dropped, with its pending messages.

use std::collections::BTreeMap;

use noraft::{Action, ClusterConfig, Log, LogEntries, LogEntry, LogIndex, LogPosition, Message, Node, NodeId, Term};
use tracing::error;

use super::record::{Committed, MemberId, Record};
use super::wire::{wire_enum, wire_struct};

/// A Raft log entry with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Term { term: Term },
    Config { config: ClusterConfig },
    Record { record: Record },
}
wire_enum!(Entry { "term" => Term { term }, "config" => Config { config }, "record" => Record { record } });

/// A [`noraft::Message`] with the content of its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RaftMessage {
    AskVote { term: Term, last: LogPosition },
    Vote { term: Term, is_granted: bool },
    Append { term: Term, commit: LogIndex, after: LogPosition, entries: Vec<Entry> },
    Appended { term: Term, last: LogPosition },
}
wire_enum!(RaftMessage {
    "ask-vote" => AskVote { term, last },
    "vote" => Vote { term, is_granted },
    "append" => Append { term, commit, after, entries },
    "appended" => Appended { term, last },
});

/// Raft's persistent state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaftState {
    pub known: Committed,
    term: Term,
    voted_for: Option<NodeId>,
    base: LogPosition,
    base_config: ClusterConfig,
    entries: Vec<Entry>,
}
wire_struct!(RaftState { known, term, voted_for, base, base_config, entries });

type Proposals = BTreeMap<LogPosition, Record>;

#[derive(Clone, Debug)]
pub(super) struct Consensus {
    node: Node,
    known: Committed,
    /// The content of the log's commands.
    proposals: Proposals,
    /// The term whose leader has contradicted `known`, and that leader.
    contradiction: Option<(Term, MemberId)>,
}

impl Consensus {
    /// Starts from a committed record, as a member that has never voted in its generation.
    pub(super) fn join(id: MemberId, known: Committed) -> Consensus {
        let (base, base_config) = (known.position, known.config.clone());
        let state = RaftState { known, term: base.term, voted_for: None, base, base_config, entries: Vec::new() };
        Consensus::restore(id, state)
    }

    pub(super) fn restore(id: MemberId, state: RaftState) -> Consensus {
        let mut proposals = Proposals::new();
        let log = Log::new(state.base_config, split(state.base, state.entries, &mut proposals));
        let node = Node::restart(id.into(), state.term, state.voted_for, log);
        Consensus { node, known: state.known, proposals, contradiction: None }
    }

    pub(super) fn state(&self) -> RaftState {
        let log = self.node.log();
        RaftState {
            known: self.known.clone(),
            term: self.node.current_term(),
            voted_for: self.node.voted_for(),
            base: log.snapshot_position(),
            base_config: log.snapshot_config().clone(),
            entries: self.with_content(log.entries()).unwrap_or_default(),
        }
    }

    pub(super) fn known(&self) -> &Committed {
        &self.known
    }

    pub(super) fn config(&self) -> &ClusterConfig {
        self.node.config()
    }

    pub(super) fn last_position(&self) -> LogPosition {
        self.node.log().last_position()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.role().is_leader()
    }

    /// Returns the leader of the current term, if its log contradicts the committed record.
    pub(super) fn contradicting_leader(&self) -> Option<MemberId> {
        self.contradiction.filter(|(term, _)| *term == self.node.current_term()).map(|(_, leader)| leader)
    }

    /// Whether this is the leader, and `known` reflects its whole log.
    pub(super) fn may_propose(&self) -> bool {
        self.is_leader() && self.known.position == self.last_position()
    }

    pub(super) fn propose(&mut self, record: Record) {
        assert!(self.may_propose(), "a proposal is not based on the committed record");
        self.proposals.insert(self.node.propose_command(), record);
    }

    /// Proposes the next step towards the configuration that the record calls for. Returns false if none is needed.
    pub(super) fn propose_config(&mut self) -> bool {
        assert!(self.may_propose(), "a proposal is not based on the committed record");
        let (current, mut next) = (self.node.config(), self.known.record.raft_config());
        if *current == next {
            return false;
        }
        if current.voters != next.voters {
            next.new_voters = std::mem::replace(&mut next.voters, current.voters.clone());
        }
        !self.node.propose_config(next).is_invalid()
    }

    /// Sends a heartbeat if this is the leader, and campaigns otherwise.
    pub(super) fn on_timeout(&mut self) {
        // A sole voter appends at once, and a snapshot may have replaced the log that the pending append belongs to.
        self.node.actions_mut().append_log_entries = None;
        self.node.handle_election_timeout();
    }

    /// Handles a message. Returns whether it came from the current leader, or won this member's vote.
    pub(super) fn on_message(&mut self, from: MemberId, message: RaftMessage) -> bool {
        let from = NodeId::new(from);
        let mut proposals = Proposals::new();
        let message = match message {
            RaftMessage::AskVote { term, last } => Message::RequestVoteCall { from, term, last_position: last },
            RaftMessage::Vote { term, is_granted } => {
                Message::RequestVoteReply { from, term, vote_granted: is_granted }
            }
            RaftMessage::Append { term, commit, after, entries } => {
                let entries = split(after, entries, &mut proposals);
                Message::AppendEntriesCall { from, term, commit_index: commit, entries }
            }
            RaftMessage::Appended { term, last } => Message::AppendEntriesReply { from, term, last_position: last },
        };
        if self.contradicting_leader().is_some() && message.term() == self.node.current_term() {
            return false;
        }
        // The state is saved as a whole. `noraft` expects the last append to be taken before one that overwrites it.
        self.node.actions_mut().append_log_entries = None;
        match self.node.handle_message(&message) {
            Ok(()) => {}
            Err(noraft::Error::LocalSnapshotMismatch) => {
                self.leave_term(from.get());
                return false;
            }
        }
        if self.node.log().snapshot_position().index < self.known.position.index {
            // It was declined while this member was the leader. No other member may have the entries any more.
            self.node.handle_snapshot_installed(self.known.position, self.known.config.clone());
        }
        self.proposals.append(&mut proposals);
        self.forget_unused_proposals();
        message.term() == self.node.current_term() && self.node.voted_for() == Some(from)
    }

    /// Replaces the node as a restart would, and ignores the current term, whose leader has another entry at the
    /// position of the committed record. A later term or a later committed record ends that.
    ///
    /// One of the two state files may be wrong. But the leader may also just be deposed without knowing it, because a
    /// beacon carries a record without the term that committed it. So the member must not stop for good.
    fn leave_term(&mut self, leader: MemberId) {
        error!("Group: the Raft log of member {leader:016x} contradicts this member's state file, and is ignored.");
        let term = self.node.current_term();
        self.node = Node::restart(self.node.id(), term, self.node.voted_for(), self.node.log().clone());
        self.contradiction = Some((term, leader));
    }

    /// Adopts a later record of the same generation.
    pub(super) fn learn(&mut self, known: Committed) {
        assert!(known.position.index > self.known.position.index, "the committed record goes back");
        if known.position.term > self.node.current_term() {
            self.node = Node::restart(self.node.id(), known.position.term, None, self.node.log().clone());
        }
        // A leader declines if it has not committed that far itself. `on_message` tries again.
        self.node.handle_snapshot_installed(known.position, known.config.clone());
        (self.known, self.contradiction) = (known, None);
        self.forget_unused_proposals();
    }

    /// Returns the latest record that Raft has committed, if it is later than `known`. The state must be saved.
    pub(super) fn newly_committed(&self) -> Option<Committed> {
        let index = Some(self.node.commit_index()).filter(|index| *index > self.known.position.index)?;
        let (position, config) = self.node.log().get_position_and_config(index)?;
        let is_new = |at: &LogPosition| self.known.position.index < at.index && at.index <= index;
        let record = self.proposals.iter().rfind(|(at, _)| is_new(at)).map_or(&self.known.record, |(_, record)| record);
        Some(Committed { position, config: config.clone(), record: record.clone() })
    }

    /// Whether the pending messages may leave while the state file has `saved`.
    ///
    /// A leader sends a proposal while it saves it, so that a commit takes the time of one save. `noraft` counts the
    /// leader's copy at once, so everything that follows from the commit must wait again.
    pub(super) fn may_send(&self, saved: &RaftState) -> bool {
        let known = self.known.position.index;
        let is_proposing = self.is_leader() && self.node.commit_index() <= known && known < self.last_position().index;
        let is_term_saved =
            (saved.term, saved.known.record.generation) == (self.node.current_term(), self.known.record.generation);
        (is_proposing && is_term_saved) || *saved == self.state()
    }

    /// Takes the pending messages with their recipients, once [`Consensus::may_send`] is true. Until then `noraft` merges
    /// the messages, so at most two per member wait.
    pub(super) fn take_messages(&mut self) -> Vec<(MemberId, RaftMessage)> {
        let mut messages = Vec::new();
        while let Some(action) = self.node.actions_mut().next() {
            match action {
                Action::BroadcastMessage(message) => messages.extend(self.node.peers().map(|to| (to, message.clone()))),
                Action::SendMessage(to, message) => messages.push((to, message)),
                // The state is saved as a whole, beacons carry the snapshot, and `leadership` has the timers.
                Action::SaveCurrentTerm
                | Action::SaveVotedFor
                | Action::AppendLogEntries(_)
                | Action::InstallSnapshot(_)
                | Action::SetElectionTimeout => {}
            }
        }
        messages.into_iter().filter_map(|(to, message)| Some((to.get(), self.to_wire(message)?))).collect()
    }

    fn to_wire(&self, message: Message) -> Option<RaftMessage> {
        Some(match message {
            Message::RequestVoteCall { term, last_position: last, .. } => RaftMessage::AskVote { term, last },
            Message::RequestVoteReply { term, vote_granted: is_granted, .. } => RaftMessage::Vote { term, is_granted },
            Message::AppendEntriesCall { term, commit_index: commit, entries, .. } => RaftMessage::Append {
                term,
                commit,
                after: entries.prev_position(),
                entries: self.with_content(&entries)?,
            },
            Message::AppendEntriesReply { term, last_position: last, .. } => RaftMessage::Appended { term, last },
        })
    }

    /// Adds the records to `entries`. Returns `None` if an entry is no longer in the log.
    fn with_content(&self, entries: &LogEntries) -> Option<Vec<Entry>> {
        let entry = |(at, entry)| match entry {
            LogEntry::Term(term) => Some(Entry::Term { term }),
            LogEntry::ClusterConfig(config) => Some(Entry::Config { config }),
            LogEntry::Command => Some(Entry::Record { record: self.proposals.get(&at)?.clone() }),
        };
        entries.iter_with_positions().map(entry).collect()
    }

    fn forget_unused_proposals(&mut self) {
        let entries = self.node.log().entries();
        self.proposals.retain(|at, _| at.index > entries.prev_position().index && entries.contains(*at));
    }
}

/// Separates `entries`, which follow position `after`, into Raft's part and the records.
fn split(after: LogPosition, entries: Vec<Entry>, proposals: &mut Proposals) -> LogEntries {
    let mut log = LogEntries::new(after);
    for entry in entries {
        match entry {
            Entry::Term { term } => log.push(LogEntry::Term(term)),
            Entry::Config { config } => log.push(LogEntry::ClusterConfig(config)),
            Entry::Record { record } => {
                log.push(LogEntry::Command);
                proposals.insert(log.last_position(), record);
            }
        }
    }
    log
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::record::tests::committed;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition::new(Term::new(term), LogIndex::new(index))
    }

    /// Returns a leader's message that appends the first entry of its term, or else a record.
    fn append(term: u64, after: LogPosition) -> RaftMessage {
        let term = Term::new(term);
        let entry = if after.term < term { Entry::Term { term } } else { Entry::Record { record: committed().record } };
        RaftMessage::Append { term, commit: LogIndex::ZERO, after, entries: vec![entry] }
    }

    #[test]
    fn a_new_leader_may_overwrite_entries_that_are_not_saved_yet() {
        let mut follower = Consensus::join(1, committed());
        follower.on_message(2, append(1, at(0, 0)));
        follower.take_messages();
        follower.on_message(2, append(1, at(1, 1)));
        follower.on_message(3, append(2, at(0, 0)));
        assert_eq!(follower.last_position(), at(2, 1));
    }

    #[test]
    fn a_deposed_leader_installs_the_record_that_it_had_to_decline() {
        let mut member = Consensus::join(1, committed());
        (0..3).for_each(|_| member.on_timeout());
        member.on_message(2, RaftMessage::Vote { term: Term::new(3), is_granted: true });
        member.learn(Committed { position: at(2, 2), ..committed() });
        assert!(member.is_leader());
        (0..2).for_each(|_| _ = member.on_message(3, append(5, at(2, 2))));
        assert_eq!(member.last_position(), at(5, 3));
    }

    #[test]
    fn a_leader_sends_an_unsaved_proposal_but_not_its_commit() {
        let (mut member, term) = (Consensus::join(1, committed()), Term::new(1));
        let before_campaign = member.state();
        member.on_timeout();
        let saved = member.state();
        member.on_message(2, RaftMessage::Vote { term, is_granted: true });
        assert!(member.may_send(&saved) && !member.may_send(&before_campaign));
        member.on_message(2, RaftMessage::Appended { term, last: member.last_position() });
        assert!(!member.may_send(&saved) && member.may_send(&member.state()));
    }

    #[test]
    fn a_follower_confirms_only_saved_entries() {
        let mut follower = Consensus::join(1, committed());
        follower.on_message(2, append(1, at(0, 0)));
        let saved = follower.state();
        follower.on_message(2, append(1, at(1, 1)));
        assert!(!follower.may_send(&saved));
    }

    /// Returns a member whose committed record the leader of term 2 has contradicted.
    fn contradicted() -> Consensus {
        let mut member = Consensus::join(1, Committed { position: at(1, 2), ..committed() });
        assert!(!member.on_message(2, append(2, at(2, 2))));
        assert_eq!(member.contradicting_leader(), Some(2));
        member
    }

    #[test]
    fn a_contradicted_member_ignores_the_term_and_keeps_its_vote() {
        let mut member = contradicted();
        let before = member.state();
        assert_eq!((before.term, before.voted_for), (Term::new(2), Some(NodeId::new(2))));
        assert!(!member.on_message(2, append(2, at(1, 2))));
        assert!(member.take_messages().is_empty());
        assert_eq!(member.state(), before);
    }

    #[test]
    fn a_later_term_or_record_ends_a_contradiction() {
        let mut member = contradicted();
        assert!(member.on_message(3, append(3, at(1, 2))));
        assert_eq!((member.contradicting_leader(), member.last_position()), (None, at(3, 3)));

        let mut member = contradicted();
        member.learn(Committed { position: at(2, 3), ..committed() });
        assert!(member.on_message(2, append(2, at(2, 3))));
        assert_eq!((member.contradicting_leader(), member.last_position()), (None, at(2, 4)));
    }
}
