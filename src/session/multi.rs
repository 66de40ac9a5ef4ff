//! A session's MULTI block, while queued and while running. `shard/transactions/multi.rs` runs it.

use super::batch::Batch;
use super::client::ReplyStart;
use super::hold::UnloggedWrite;
use crate::base::clock;
use crate::commands::sort::uses_pattern_keys;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Handler, Server};
use crate::journal::log::LogBlock;
use crate::pubsub::Audience;
use crate::resp::{Args, Out};

/// The commands a client has queued since MULTI.
pub(crate) struct Multi {
    pub batch: Box<Batch>,
    /// The database the next command will run in.
    pub database: usize,
    /// Whether a command was rejected while queueing, which makes EXEC fail.
    pub failed: bool,
    pub traits: CombinedFlags,
    pub needs: Needs,
    /// What the commands are expected to store beyond what they carry, if the node has `maxmemory`.
    pub growth_bytes: usize,
    /// The number of copies and stored results, if the node has `maxmemory`.
    pub new_values: usize,
    /// Whether a command may find the room used up by earlier ones.
    pub may_outgrow: bool,
}

/// What a MULTI block must have access to while it runs. The variants are ordered from least to most demanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Needs {
    /// Only the keys that its commands name.
    Keys,
    /// State on the client's own shard.
    HomeShard,
    /// Replies from other shards, or eviction, which the MULTI block must wait for while it holds its key locks.
    RemoteReplies,
    /// The whole keyspace.
    Everything,
}

impl Needs {
    pub(crate) fn of(command: &Command, args: &Args<'_>) -> Needs {
        match command.handler {
            Handler::Data(_) if uses_pattern_keys(command.name, args) => Needs::Everything,
            Handler::Data(_) => Needs::Keys,
            Handler::Server(
                Server::Echo
                | Server::LastSave
                | Server::Lolwut
                | Server::Ping
                | Server::PubSub
                | Server::Publish
                | Server::Select
                | Server::Spublish
                | Server::Time
                | Server::Unwatch,
            ) => Needs::HomeShard,
            Handler::Server(
                Server::Cluster
                | Server::ClusterScan
                | Server::DbSize
                | Server::Debug
                | Server::Eval
                | Server::EvalSha
                | Server::Fcall
                | Server::Function
                | Server::FlushAll
                | Server::FlushDb
                | Server::Info
                | Server::Keys
                | Server::Memory
                | Server::Migrate
                | Server::RandomKey
                | Server::Scan
                | Server::SwapDb,
            ) => Needs::Everything,
            Handler::Server(_) | Handler::Container => Needs::RemoteReplies,
        }
    }
}

/// A MULTI block that EXEC is running.
pub(crate) struct Running {
    pub batch: Box<Batch>,
    pub next: usize,
    /// The combined flags of all commands in the MULTI block.
    pub traits: CombinedFlags,
    /// The ID of the transaction that holds the MULTI block's locks.
    pub transaction: Option<usize>,
    /// Whether the MULTI block locks the whole keyspace and borrows other shards' keys while it runs. Each fetch gets
    /// the keys for the next few commands.
    pub fetches: bool,
    /// The index of the first command whose keys are not yet fetched or known to be local.
    pub fetched: usize,
    /// Whether the MULTI block is still in its preliminary check. For a slot that is migrating or importing, the
    /// block's keys are first fetched to find out which of them exist on this node.
    pub is_probing: bool,
    /// As in [`Multi`]. If it runs on this shard, it takes locks unless its keys are small.
    pub may_outgrow: bool,
    /// Whether such a block still waits for eviction between its commands.
    pub waits_for_room: bool,
    /// The size of the node's data at EXEC, from which the block's growth counts.
    pub base_bytes: usize,
    pub started: u64,
    /// The time of day for all its commands, so that no key expires while the block is suspended.
    pub unix_ms: u64,
    /// The subscriptions that existed when the MULTI block began to run.
    pub audience: Audience,
    /// Push messages to send after the EXEC reply.
    pub deferred_pushes: Out,
    /// The MULTI block's writes, collected for replication and the append-only file.
    pub log: LogBlock,
    /// Set once the MULTI block has been suspended while the reply gate is on.
    pub unlogged: Option<UnloggedWrite>,
    /// The reply that must be withdrawn if the node loses the MULTI block's cluster slot. Set in cluster mode when a
    /// block that may write is suspended.
    pub tentative: Option<TentativeReply>,
}

impl Running {
    pub(crate) fn new(batch: Box<Batch>, traits: CombinedFlags, base_bytes: usize) -> Running {
        Running {
            batch,
            next: 0,
            traits,
            transaction: None,
            fetches: false,
            fetched: 0,
            is_probing: false,
            may_outgrow: false,
            waits_for_room: true,
            base_bytes,
            started: clock::ticks(),
            unix_ms: 0,
            audience: Audience::default(),
            deferred_pushes: Out::default(),
            log: LogBlock::default(),
            unlogged: None,
            tentative: None,
        }
    }
}

/// The slot and reply position of a running MULTI block in cluster mode. The reply becomes invalid if the node loses
/// the slot before the block finishes.
#[derive(Clone, Copy)]
pub(crate) struct TentativeReply {
    pub slot: u16,
    /// The start of the reply, or `None` once part of it may have been sent.
    pub start: Option<ReplyStart>,
}

impl Multi {
    /// Returns the number of queued commands.
    pub(crate) fn commands(&self) -> usize {
        self.batch.requests.len()
    }

    /// Returns the size of the queued commands, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.batch.held_bytes()
    }

    pub(crate) fn fail(&mut self) {
        self.failed = true;
    }

    /// Returns the combined flags of all queued commands.
    pub(crate) fn traits(&self) -> CombinedFlags {
        self.traits
    }
}
