//! Server commands: those that need the client, the shard or the node, and not only their keys. Each group of commands
//! has its own file.
//!
//! A command that touches only the client or this shard replies at once. One that involves several shards runs as a
//! coordinator task (`mesh::tasks`).

mod acl;
mod client_info;
mod clients;
mod cluster;
mod cluster_scan;
mod config;
mod debug;
mod debug_crashes;
mod group;
pub(super) mod group_events;
pub(super) mod group_users;
mod hotkeys;
mod info;
pub(super) mod keys;
mod logs;
mod migrate;
mod pubsub;
pub(super) mod reconfigure;
mod replication;
mod saving;
mod scan;
mod script_scan;
mod sentinel;
mod session;
mod shared_calls;
mod shutdown;
mod slot_stats;
mod sort;
mod tracking;
mod usage;

pub(super) use client_info::{describe, describe_connection};
pub(super) use config::may_debug;
pub(crate) use group::NOT_THE_PRIMARY;
pub(super) use group::forwarded_peer;
pub(super) use migrate::MigratePool;
pub(crate) use pubsub::is_allowed_in_subscriber_mode;
pub(super) use pubsub::joins_unconfirmed;
pub(super) use script_scan::HeldDatabase;
pub(crate) use session::{NO_PASSWORD, WRONGPASS};
pub(super) use session::{log_in_as, write_time};
pub(super) use shared_calls::SharedCalls;
pub(super) use usage::slot_sizes;

use std::rc::Rc;
use std::sync::atomic::Ordering;

use super::transactions::watch;
use super::{Shard, ShardIo};
use crate::acl::member::begins_login;
use crate::base::clock;
use crate::base::random::random_u64;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags, Handler};
use crate::commands::{Outcome, Server, introspect, modules};
use crate::config::Config;
use crate::observe::stats::CallResult;
use crate::observe::{crash, lolwut};
use crate::pubsub::Kind;
use crate::resp::{Args, Out, Writer};
use crate::session::client::Client;
use crate::session::upstream::Path;
use crate::shard::failover::note_role_query;
use crate::shard::mesh::tasks::TaskCall;
use crate::shard::scripts::check_no_busy_locks;

impl Shard {
    /// Runs a server command, or starts its task.
    pub(super) fn execute_server(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        server: Server,
        args: &Args<'_>,
    ) {
        crash::note_command(id);
        if self.env.commands.is_help(id) {
            let container = self.env.commands.container(id);
            return self.answer(client, id, args, |_, client, out| {
                introspect::write_help(container, &mut Writer::new(out, client.session.proto));
                Ok(())
            });
        }
        if matches!(client.identity.path, Path::Delegated(_)) && self.env.commands.get(id).flags.has(Flags::ADMIN) {
            return self.answer(client, id, args, |_, _, _| Err(group::DELEGATED));
        }
        if sentinel::is_sentinel(&self.env.config) && matches!(server, Server::Role | Server::Publish) {
            if matches!(server, Server::Publish)
                && let Err(error) = sentinel::check_peer(&self.env, client)
            {
                return self.answer(client, id, args, |_, _, _| Err(error));
            }
            return self.start_call(client, id, args, sentinel::command);
        }
        if self.gates.cluster
            && !client.session.modes.from_primary
            && let Some(error) = refusal_in_cluster(&self.env.config, server)
        {
            return self.answer(client, id, args, |_, _, _| Err(error));
        }
        if matches!(server, Server::Save | Server::ReplicaOf | Server::Failover)
            && let Err(error) = check_no_busy_locks(&self.env)
        {
            return self.answer(client, id, args, |_, _, _| Err(error));
        }
        note_role_query(&self.env, client, server);
        match server {
            Server::Eval | Server::EvalSha | Server::Fcall => self.eval(io, client, id, args),
            Server::Script => self.script_command(client, id, args),
            Server::Function => self.function_command(client, id, args),
            Server::Ping => self.answer(client, id, args, |shard, client, out| {
                shard.env.check_can_persist()?;
                if !client.session.modes.in_block {
                    shard.env.shared.scripting.long.check_not_busy()?;
                }
                session::ping(client, args, out)
            }),
            Server::Echo => self.answer(client, id, args, |_, client, out| {
                Writer::new(out, client.session.proto).bulk_arg(args, 1);
                Ok(())
            }),
            Server::Auth if super::migration::is_internal_login(args) => self.internal_login(io, client, id, args),
            Server::Auth => self.answer(client, id, args, |shard, client, out| {
                session::auth(&mut shard.authorizer(), io, client, args, out)
            }),
            Server::Hello => self.answer(client, id, args, |shard, client, out| {
                session::hello(&mut shard.authorizer(), io, client, args, out)
            }),
            Server::Select => self
                .answer(client, id, args, |shard, client, out| session::select(&shard.env.config, client, args, out)),
            Server::Reset => self.end_session(io, client, id, args, session::reset),
            Server::Quit => self.end_session(io, client, id, args, session::quit),
            Server::Client => self.client_command(io, client, id, args),
            Server::Monitor => self.start_monitor(io, client, id, args),
            Server::Subscribe | Server::Psubscribe if self.cluster.has_left() => {
                self.answer(client, id, args, |_, _, _| Err(super::cluster::HAS_LEFT))
            }
            Server::Subscribe => self.subscribe(client, id, Kind::Channel, args),
            Server::Psubscribe => self.subscribe(client, id, Kind::Pattern, args),
            Server::Ssubscribe => self.subscribe(client, id, Kind::ShardChannel, args),
            Server::Unsubscribe => self.unsubscribe(client, id, Kind::Channel, args),
            Server::Punsubscribe => self.unsubscribe(client, id, Kind::Pattern, args),
            Server::Sunsubscribe => self.unsubscribe(client, id, Kind::ShardChannel, args),
            Server::Publish => self.publish(io, client, id, Kind::Channel, args),
            Server::Spublish => self.publish(io, client, id, Kind::ShardChannel, args),
            Server::PubSub => self.answer(client, id, args, |shard, client, out| {
                let name = shard.env.commands.get(id).name;
                shard.pubsub.receive_announcements(&shard.env);
                pubsub::query(shard.pubsub.registry(), name, args, &mut Writer::new(out, client.session.proto))
            }),
            Server::Wait => self.wait(io, client, id, args, replication::parse_wait(&self.env, args)),
            Server::WaitAof => self.wait(io, client, id, args, replication::parse_wait_aof(&self.env, args)),
            Server::Time => self.answer(client, id, args, |_, client, out| session::time(client, out)),
            Server::LastSave => self.answer(client, id, args, |shard, client, out| {
                Writer::new(out, client.session.proto)
                    .int(shard.env.shared.persistence.last_save_s.load(Ordering::Relaxed) as i64);
                Ok(())
            }),
            Server::Lolwut => self.answer(client, id, args, |_, client, out| {
                lolwut::lolwut(&mut Writer::new(out, client.session.proto), args, random_u64())
            }),
            Server::Acl => self.acl_command(client, id, args),
            Server::Modules => self.answer(client, id, args, |shard, client, out| {
                modules::execute(shard.env.commands.get(id).name, args, &mut Writer::new(out, client.session.proto))
            }),
            Server::Command => self.answer(client, id, args, |shard, client, out| {
                let mut out = Writer::new(out, client.session.proto).with_limit(shard.dispatch.max_reply_bytes);
                introspect::execute(&shard.env.commands, id, args, &mut out)
            }),
            Server::Discard | Server::Exec | Server::Multi | Server::Unwatch | Server::Watch => {
                self.transaction_command(io, client, id, server, args);
            }
            Server::SwapDb => self.start_call(client, id, args, watch::swap_db),
            Server::DbSize => self.dbsize_command(io, client, id, args),
            Server::FlushAll => self.start_call(client, id, args, keys::flush_all),
            Server::FlushDb => self.start_call(client, id, args, keys::flush_db),
            Server::Keys => self.start_call(client, id, args, keys::keys),
            Server::Migrate => self.start_call(client, id, args, move |call| migrate::migrate(call, id)),
            Server::RandomKey => self.random_key_command(io, client, id, args),
            Server::Scan => self.scan_command(io, client, id, args),
            Server::Cluster => self.start_call(client, id, args, move |call| cluster::cluster(call, id)),
            Server::ClusterScan => self.start_call(client, id, args, move |call| cluster_scan::cluster_scan(call, id)),
            Server::SlotMigration => self.migration_command(client, id, args),
            Server::TrimSlots => self.start_call(client, id, args, super::migration::trim_slots),
            Server::Config => self.start_call(client, id, args, move |call| config::config(call, id)),
            Server::Debug => self.start_call(client, id, args, debug::debug),
            Server::Info => self.info_command(client, id, args),
            Server::Latency => self.start_call(client, id, args, move |call| logs::latency(call, id)),
            Server::SlowLog => self.start_call(client, id, args, move |call| logs::slowlog(call, id)),
            Server::CommandLog => self.start_call(client, id, args, move |call| logs::commandlog(call, id)),
            Server::HotKeys => self.start_call(client, id, args, move |call| hotkeys::hotkeys(call, id)),
            Server::Memory if args.is(1, "prefixes") => {
                let user = client.session.user().cloned();
                self.start_call(client, id, args, move |call| usage::prefixes(call, user))
            }
            Server::Memory => self.start_call(client, id, args, move |call| info::memory(call, id)),
            Server::Psync => replication::psync(&mut self.clients, client, args),
            Server::Failover => self.start_call(client, id, args, replication::failover),
            Server::Group => self.start_call(client, id, args, move |call| group::group(call, id)),
            Server::ReplConf if begins_login(&self.env.config, args) => {
                client.identity.has_begun_member_login = true;
                self.answer(client, id, args, |_, client, out| session::ok(client, out))
            }
            Server::ReplConf if group::is_link_request(&self.env.config, client, args) => {
                match group::check_link_request(&self.env, client) {
                    Ok(()) => self.clients.hand_over(client, args, Default::default()),
                    refused => self.answer(client, id, args, |_, _, _| refused),
                }
            }
            Server::ReplConf if group::is_forward_request(&self.env.config, client, args) => {
                match group::check_forward_request(&self.env, client, args) {
                    Ok(()) => self.clients.hand_over(client, args, Default::default()),
                    refused => self.answer(client, id, args, |_, _, _| refused),
                }
            }
            Server::ReplConf if group::is_session_request(&self.env.config, client, args) => {
                self.answer(client, id, args, |shard, client, out| {
                    group::begin_session(&shard.env, &shard.access.users, &mut shard.failover, client, args)?;
                    session::ok(client, out)
                })
            }
            Server::ReplConf => {
                self.answer(client, id, args, |_, client, out| replication::replconf(client, args, out))
            }
            Server::ReplicaOf => self.start_call(client, id, args, replication::replica_of),
            Server::Role => self.start_call(client, id, args, replication::role),
            Server::Sentinel => self.start_call(client, id, args, sentinel::command),
            Server::BgRewriteAof => self.start_call(client, id, args, saving::rewrite),
            Server::BgSave => self.start_call(client, id, args, saving::save_in_background),
            Server::Save => self.start_call(client, id, args, saving::save),
            Server::Shutdown => self.start_call(client, id, args, shutdown::shutdown),
        }
    }

    /// Runs a command that replies at once, and records its statistics.
    pub(super) fn answer(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        command: impl FnOnce(&mut Shard, &mut Client, &mut Out) -> Outcome,
    ) {
        let started = clock::ticks();
        let mut out = self.clients.take_buffer();
        let outcome = command(self, client, &mut out);
        self.finish_answer(client, id, args, out, outcome, started);
    }

    /// Records a command's statistics and queues its reply. It is not generic, so that it is compiled once.
    fn finish_answer(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        mut out: Out,
        outcome: Outcome,
        started: u64,
    ) {
        let result = match &outcome {
            Ok(()) => CallResult::Ok,
            Err(error) => {
                out.clear();
                Writer::new(&mut out, client.session.proto).error(error.message());
                self.metrics.stats.record_error(error.message());
                CallResult::Failed
            }
        };
        let overflow = self.dispatch.overflow_of(client, &out);
        if overflow.is_some() {
            out.clear();
            client.note_overflow(overflow);
        }
        // CLIENT REPLY OFF has no reply, and UNSUBSCRIBE has one per channel.
        out.debug_assert_values(Default::default(), ..);
        let nanoseconds = self.metrics.nanoseconds_since(started);
        self.metrics.stats.record_call(id.index(), nanoseconds, result);
        if self.metrics.charge_and_should_observe(nanoseconds) {
            self.metrics.observe(&self.env, client, id, args, nanoseconds, out.len());
        }
        self.clients.write(client, |output| output.append(&out));
        self.clients.recycle(out);
    }
}

fn refusal_in_cluster(config: &Config, server: Server) -> Option<Error> {
    match server {
        Server::ReplicaOf | Server::Failover if config.group.is_some() => None,
        Server::ReplicaOf => Some(Error::text("ERR REPLICAOF not allowed in cluster mode.")),
        Server::Failover => {
            Some(Error::text("ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."))
        }
        Server::SwapDb => Some(Error::text("ERR SWAPDB is not allowed in cluster mode")),
        _ => None,
    }
}

/// Runs a command that queries other shards, on behalf of a script. Returns `None` if the command needs a client.
pub(super) async fn run_task(call: Rc<TaskCall>, id: CommandId) -> Option<Result<Out, Error>> {
    let Handler::Server(server) = call.here(|shard, _| shard.env.commands.get(id).handler) else {
        return Some(sort::sort(call, id).await);
    };
    if call.here(|shard, _| shard.gates.cluster)
        && let Some(error) = call.here(|shard, _| refusal_in_cluster(&shard.env.config, server))
    {
        return Some(Err(error));
    }
    Some(match server {
        Server::Cluster => cluster::cluster(call, id).await,
        Server::ClusterScan => cluster_scan::cluster_scan(call, id).await,
        Server::DbSize => keys::dbsize(call).await,
        Server::Debug => debug::debug(call).await,
        Server::FlushAll => keys::flush_all(call).await,
        Server::FlushDb => keys::flush_db(call).await,
        Server::Info => info::info(call).await,
        Server::Keys => keys::keys(call).await,
        Server::Memory => info::memory(call, id).await,
        Server::Migrate => migrate::migrate(call, id).await,
        Server::RandomKey => keys::random_key(call).await,
        Server::SlowLog => logs::slowlog(call, id).await,
        Server::SwapDb => watch::swap_db(call).await,
        Server::Wait => replication::count_acknowledged(call).await,
        Server::WaitAof => replication::count_fsynced(call).await,
        _ => return None,
    })
}
