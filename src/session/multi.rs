//! A session's MULTI block: queued, then running. `shard/transactions/multi.rs` runs it.

use super::batch::Batch;
use super::client::ReplyStart;
use crate::commands::sort::looks_elsewhere;
use crate::commands::traits::Traits;
use crate::commands::{Command, Handler, Server};
use crate::journal::log::LogBlock;
use crate::resp::{Args, Out};

/// The commands a client has queued since MULTI.
pub struct Multi {
    pub batch: Box<Batch>,
    /// The database the next command will run in.
    pub database: usize,
    /// One was refused: EXEC will refuse all.
    pub failed: bool,
    pub traits: Traits,
    pub needs: Needs,
}

/// What a block needs beyond its keys, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Needs {
    /// Only commands over keys.
    Keys,
    /// Something of the client's own core.
    Home,
    /// Other cores' answers, while the locks are held.
    Answers,
    /// Every key there is.
    Everything,
}

impl Needs {
    pub fn of(command: &Command, args: &Args<'_>) -> Needs {
        match command.handler {
            Handler::Data(_) if looks_elsewhere(command.name, args) => Needs::Everything,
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
            ) => Needs::Home,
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
            Handler::Server(_) | Handler::Container => Needs::Answers,
        }
    }
}

/// A block that is running.
pub struct Running {
    pub batch: Box<Batch>,
    pub next: usize,
    /// Of all its commands.
    pub traits: Traits,
    /// The transaction that holds its locks.
    pub transaction: Option<usize>,
    /// All keys are locked, and those of other cores are fetched for some commands at a time.
    pub fetches: bool,
    /// The keys of the commands before this one have been fetched, or are on this core.
    pub fetched: usize,
    /// It has not begun: its keys are fetched to see which of them are present in an open slot.
    pub is_probing: bool,
    pub started: u64,
    /// Messages that the client is given behind the reply.
    pub later: Out,
    /// What it propagates.
    pub log: LogBlock,
    /// In a cluster, once a block that may write has had to wait.
    pub tentative: Option<Tentative>,
}

/// The reply of a block that is void if the node loses the block's slot before the block ends.
#[derive(Clone, Copy)]
pub struct Tentative {
    pub slot: u16,
    /// `None` once a part of the reply may have been sent.
    pub start: Option<ReplyStart>,
}

impl Multi {
    /// How many commands wait.
    pub fn commands(&self) -> usize {
        self.batch.requests.len()
    }

    /// Bytes of the commands that wait.
    pub fn bytes(&self) -> usize {
        self.batch.held_bytes()
    }

    pub fn fail(&mut self) {
        self.failed = true;
    }

    /// Of all its commands.
    pub fn traits(&self) -> Traits {
        self.traits
    }
}
