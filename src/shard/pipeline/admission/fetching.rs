//! Delays an edit, a block or a script until its declared values have been fetched from the SSD tier.
//!
//! The client pauses while a task asks the keys' owners to bring the values into memory (`data/fetching.rs`). The task
//! adds the keys of the pipeline's next commands, so that those share the round trip and the disk's delay.
//!
//! Only its owner knows whether a key is cold. Other shards are asked while the node has recently needed cold values.
//! Otherwise they are asked only for requests with many keys, and for a few *probes* per second.
//!
//! Invariants
//! - A waiting request has no place and no locks, and is admitted again from the start. So it delays only its client.
//! - After a fetch, the request passes whatever the result. A value that is still cold gets a blocking read.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashSet;

use crate::base::swarm::rare_path;
use crate::commands::fetched_keys::for_each_fetched_key;
use crate::commands::{Command, Handler, Server};
use crate::keyspace::{KeyHash, Keyspace};
use crate::resp::Args;
use crate::resp::parser::Parser;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::data::fetching::warm_keys;
use crate::shard::mesh::tasks::ask_task;
use crate::shard::pipeline::Request;
use crate::shard::pipeline::borrowing::Upcoming;
use crate::shard::pipeline::parse::request_limits;
use crate::shard::scripts::{is_script, script_keys};
use crate::shard::{Env, Shard};
use crate::tier;

/// The keys of one fetch, which bound its messages and the owners' lookups.
const MAX_FETCHED_KEYS: usize = 16 << 10;
/// The commands of a pipeline that share a fetch.
const MAX_FETCHED_COMMANDS: u8 = 64;
/// After a cold value was needed, a shard asks until that has cost about as much as the request's blocking reads.
const ASK_US: u64 = 10;
const MAX_ASKS_PER_NEED: u64 = 1000;
/// A request with this many remote keys always asks, because it could stop a shard for as many reads.
const MANY_KEYS: usize = 16;
/// Covers all requests of a quiet shard, and costs a busy one nothing noticeable.
const PROBES_PER_SECOND: u32 = 100;

/// The probes that a shard has sent in the current second.
#[derive(Default)]
pub(in crate::shard) struct Probes {
    second: u64,
    count: u32,
    /// The node's last need of a cold value, and the requests that have asked since.
    need_ms: u64,
    asks: u64,
}

impl Probes {
    /// Returns whether a request with this many keys on other shards asks their owners.
    fn should_ask(&mut self, env: &Env, remote_keys: usize) -> bool {
        let Some(tier) = tier::get().filter(|tier| remote_keys > 0 && tier.value_bytes() > 0) else { return false };
        let now_ms = env.now.steady_ms;
        let need_ms = env.shared.memory.cold_need_ms.load(Relaxed);
        if std::mem::replace(&mut self.need_ms, need_ms) != need_ms {
            self.asks = 0;
        }
        if remote_keys >= MANY_KEYS {
            return true;
        }
        if self.asks < MAX_ASKS_PER_NEED.min(remote_keys as u64 * tier.read_time_us(now_ms) / ASK_US) {
            self.asks += 1;
            return true;
        }
        if self.second != now_ms / 1000 {
            self.second = now_ms / 1000;
            self.count = 0;
        }
        self.count += 1;
        self.count <= PROBES_PER_SECOND
    }

    /// Pauses a client if its request may need cold values, and returns whether it did.
    #[inline(never)]
    pub(super) fn waits_for_fetch(
        &mut self,
        env: &Env,
        keyspace: &Keyspace,
        client: &mut Client,
        request: &Request<'_>,
    ) -> bool {
        if client.fetched_commands > 0 {
            client.fetched_commands -= 1;
            return false;
        }
        // A request that has waited for credit has had its fetch before.
        if client.session.modes.from_primary || client.credit.reply.is_granted() {
            return false;
        }
        let mut has_cold_key = false;
        let mut remote_keys = 0;
        for_each_key_of_request(env, keyspace, client, request, |db, hash| {
            remote_keys += usize::from(!keyspace.slots().contains(hash.slot));
            has_cold_key = has_cold_key || keyspace.has_cold_value(db, hash);
        });
        if !has_cold_key && !self.should_ask(env, remote_keys) {
            return false;
        }
        let Some((core, tasks)) = env.executor() else { return false };
        rare_path!("a request waits for a fetch");
        let mut wanted = WantedKeys::default();
        for_each_key_of_request(env, keyspace, client, request, |db, hash| wanted.add(env, db, hash));
        client.paused_by.add(PauseReason::FETCH);
        tasks.spawn(fetch_and_resume(core, client.socket, wanted));
        true
    }
}

/// The keys of one fetch, each with its database.
#[derive(Default)]
struct WantedKeys {
    by_owner: BTreeMap<usize, Vec<(usize, KeyHash)>>,
    /// Includes the keys that did not fit.
    count: usize,
}

impl WantedKeys {
    fn add(&mut self, env: &Env, db: usize, hash: KeyHash) {
        self.count += 1;
        if self.count <= MAX_FETCHED_KEYS {
            self.by_owner.entry(env.slots.shard_of(hash.slot)).or_default().push((db, hash));
        }
    }

    /// Adds the keys of the commands after a client's waiting one. Returns the number of commands, including the
    /// waiting one, or `None` if the client has gone.
    fn add_keys_of_pipeline(
        &mut self,
        env: &Env,
        keyspace: &Keyspace,
        clients: &mut ClientTable,
        socket: SocketId,
    ) -> Option<u8> {
        let Connection { input, client } = clients.get_mut(socket)?;
        let db = client.block.queued.as_ref().map_or(client.session.database, |multi| multi.database);
        let bytes: &[u8] = &input.bytes;
        let rest = bytes.get(input.parsed.unwrap_or(0)..).unwrap_or_default();
        let mut parser = Parser::default();
        let mut upcoming = Upcoming::new(&mut parser, rest, request_limits(&env.config, client));
        let is_after_waiting_command = input.parsed.is_some() || upcoming.next_command().is_some();
        let mut commands = 1;
        while is_after_waiting_command && commands < MAX_FETCHED_COMMANDS {
            let Some(args) = upcoming.next_command() else { break };
            let command = env.commands.lookup(&args).map(|id| env.commands.get(id));
            let Some(command) = command.filter(|it| it.accepts(&args) && may_share_fetch(it)) else { break };
            for_each_key_of_command(keyspace, command, &args, |hash| self.add(env, db, hash));
            commands += 1;
        }
        Some(commands)
    }
}

async fn fetch_and_resume(core: Rc<Core<Shard>>, socket: SocketId, mut wanted: WantedKeys) {
    let Some(commands) = core
        .with(|shard, _| wanted.add_keys_of_pipeline(&shard.env, shard.data.keyspace(), &mut shard.clients, socket))
    else {
        return;
    };
    let mut is_complete = wanted.count <= MAX_FETCHED_KEYS;
    let mut answers = Vec::new();
    for (owner, keys) in wanted.by_owner {
        answers.push(ask_task(&core, owner, move |core| warm_keys(core, keys)));
    }
    for answer in answers {
        is_complete &= answer.await == Some(true);
    }
    core.with(|shard, _| {
        if let Some(connection) = shard.clients.get_mut(socket) {
            connection.client.fetched_commands = if is_complete { commands } else { 1 };
        }
        shard.clients.resume_socket(&shard.env.commands, socket, PauseReason::FETCH);
    });
}

/// Returns whether a command is sure to keep the client's database and user.
fn may_share_fetch(command: &Command) -> bool {
    matches!(command.handler, Handler::Data(_) | Handler::Server(Server::Multi | Server::Exec)) || is_script(command)
}

/// Calls `f` with the database and hash of each key whose value a request needs. A block needs its values at EXEC.
fn for_each_key_of_request(
    env: &Env,
    keyspace: &Keyspace,
    client: &Client,
    request: &Request<'_>,
    mut f: impl FnMut(usize, KeyHash),
) {
    match &client.block.queued {
        None => {
            for_each_key_of_command(keyspace, request.command, request.args, |hash| f(client.session.database, hash))
        }
        Some(multi) if !multi.failed && matches!(request.command.handler, Handler::Server(Server::Exec)) => {
            let mut read_keys = HashSet::new();
            for queued in &multi.batch.requests {
                let command = env.commands.get(queued.command);
                let db = usize::from(queued.origin.database);
                let args = multi.batch.args(queued);
                for_each_key_of_command(keyspace, command, &args, |hash| f(db, hash));
                // Each deferred read would fetch the whole value anew.
                if command.cost().reads_one_value() && multi.batch.requests.len() >= MANY_KEYS {
                    let hash = keyspace.hasher().hash(args.get(1));
                    if !read_keys.insert(hash.hash) {
                        f(db, hash);
                    }
                }
            }
        }
        Some(_) => {}
    }
}

fn for_each_key_of_command(keyspace: &Keyspace, command: &Command, args: &Args<'_>, mut f: impl FnMut(KeyHash)) {
    let visit = |key: &[u8]| f(keyspace.hasher().hash(key));
    if is_script(command) {
        script_keys(command, args).for_each(visit);
    } else {
        for_each_fetched_key(command, args, keyspace.tiering.has_taken_collections, visit);
    }
}
