//! Holds commands while a starting node loads small files, instead of refusing them with LOADING.
//!
//! Redis reads such files before it first serves its clients, so applications and test harnesses take an accepted
//! connection to mean that the server is ready.

use std::rc::Rc;

use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::{SHORT_LOAD_BYTES, SHORT_LOAD_TIMEOUT};
use crate::shard::{Env, Shard};

#[derive(Default)]
pub(in crate::shard) struct ShortLoad {
    is_running: bool,
    waiting: Vec<SocketId>,
}

impl ShortLoad {
    pub(in crate::shard) fn begin_if_small(&mut self, file_bytes: u64) {
        self.is_running = file_bytes <= SHORT_LOAD_BYTES as u64;
    }

    /// Makes a client wait if a short load is running. Returns whether it waits.
    pub(in crate::shard) fn hold(&mut self, client: &mut Client) -> bool {
        if self.is_running {
            client.paused_by.add(PauseReason::LOAD);
            self.waiting.push(client.socket);
        }
        self.is_running
    }

    pub(in crate::shard) fn end(&mut self, env: &Env, clients: &mut ClientTable) {
        for socket in std::mem::take(self).waiting {
            clients.resume_socket(&env.commands, socket, PauseReason::LOAD);
        }
    }
}

/// Ends the wait after [`SHORT_LOAD_TIMEOUT`], because even a small file can be slow to read or to replay.
pub(in crate::shard) fn start_timeout(core: &Rc<Core<Shard>>) {
    if core.with(|shard, _| shard.short_load.is_running) {
        core.tasks.spawn(end_after_timeout(core.clone()));
    }
}

async fn end_after_timeout(core: Rc<Core<Shard>>) {
    core.tasks.sleep(SHORT_LOAD_TIMEOUT).await;
    core.with(|shard, _| shard.short_load.end(&shard.env, &mut shard.clients));
}
