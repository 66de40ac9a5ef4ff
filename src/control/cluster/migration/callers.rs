//! The connections on which a Redis node has logged in with the cluster's internal secret, until they become a channel
//! of an export.
//!
//! Such a connection is never a client. It can only ask for slots, with the commands in this file.

use super::Migrations;
use super::link::Link;
use super::task::{Export, Side, write_functions};
use crate::cluster::migration::redis::{self, MAIN_ACCEPTED, SNAPSHOT_ACCEPTED};
use crate::cluster::migration::{Direction, Input, Phase, Protocol, requests};
use crate::commands::{Error, clipped};
use crate::control::Env;
use crate::control::cluster::ClusterSide;
use crate::resp::{Args, Out, Proto, Writer};
use crate::runtime::Event;
use crate::shard::{Handover, ShardIo};
use crate::slots::NodeIndex;

/// The maximum number of connections that have not asked for slots yet. A further one replaces the oldest.
const MAX_CALLERS: usize = 64;
/// The time in which a connection must ask for slots.
const HANDSHAKE_TIMEOUT_MS: u64 = 10_000;

pub(super) struct Caller {
    pub link: Link,
    /// The node ID given with CONF NODE-ID.
    node: Option<String>,
    since_ms: u64,
    /// Whether a command has failed. The connection is closed once the error is sent.
    has_failed: bool,
}

impl Caller {
    pub(super) fn on_event(&mut self, event: &Event<'_>) {
        match event {
            Event::Received { data, .. } if !self.has_failed => self.link.received.extend_from_slice(data),
            Event::Ended { .. } | Event::SendFailed { .. } => self.link.is_lost = true,
            _ => {}
        }
    }

    fn reply(&mut self, line: &str) {
        self.link.unsent.extend_from_slice(format!("{line}\r\n").as_bytes());
    }
}

impl Migrations {
    /// Takes over a connection whose internal login a shard has accepted.
    pub(crate) fn accept_caller(&mut self, io: &mut ShardIo, handover: Handover) {
        if self.callers.len() == MAX_CALLERS {
            self.callers.remove(0).link.close(&mut self.links, io);
        }
        let mut link = Link::accepted(io.attach(handover.connection));
        link.received = handover.rest;
        link.set_receiving(io, true);
        let mut caller = Caller { link, node: None, since_ms: self.now_ms(), has_failed: false };
        caller.reply("+OK");
        self.callers.push(caller);
    }

    /// Answers the commands that have arrived. The first error ends a connection.
    pub(super) fn serve_callers(&mut self, io: &mut ShardIo, env: &Env, cluster: &mut ClusterSide) {
        for mut caller in std::mem::take(&mut self.callers) {
            while !caller.has_failed
                && let Some(command) = redis::take_command(&mut caller.link.received).transpose()
            {
                let served = match command {
                    Ok(command) => self.serve(env, cluster, &mut caller, &command.args()),
                    Err(reason) => Err(Error::with(format!("ERR {reason}"))),
                };
                if let Err(error) = served {
                    let mut out = Out::default();
                    Writer::new(&mut out, Proto::Resp2).error(error.message());
                    caller.link.unsent.extend_from_slice(&out.buf);
                    caller.has_failed = true;
                }
            }
            caller.link.flush(&mut self.links, io);
            let is_done = caller.has_failed && caller.link.socket.is_some_and(|socket| !io.is_sending(socket));
            if is_done || caller.link.is_lost || self.now_ms() - caller.since_ms > HANDSHAKE_TIMEOUT_MS {
                caller.link.close(&mut self.links, io);
            } else if caller.link.socket.is_some() {
                self.callers.push(caller);
            }
        }
    }

    /// Runs one command. SYNC and RDBCHANNEL move the caller's link to a task.
    fn serve(
        &mut self,
        env: &Env,
        cluster: &mut ClusterSide,
        caller: &mut Caller,
        args: &Args<'_>,
    ) -> Result<(), Error> {
        if args.len() < 4 || !args.is(0, "cluster") || !args.is(1, "syncslots") {
            Err(Error::text("ERR An internal connection can only migrate slots"))
        } else if args.is(2, "conf") && caller.node.is_none() {
            caller.node = Some(requests::target_id(args, &self.topology)?);
            caller.reply("+OK");
            Ok(())
        } else if args.is(2, "sync") {
            self.begin_requested_export(env, cluster, caller, args)
        } else if args.is(2, "rdbchannel") && args.len() == 4 {
            self.begin_snapshot(env, caller, args.get(3))
        } else {
            Err(Error::Syntax)
        }
    }

    fn begin_requested_export(
        &mut self,
        env: &Env,
        cluster: &mut ClusterSide,
        caller: &mut Caller,
        args: &Args<'_>,
    ) -> Result<(), Error> {
        let target = self.topology.nodes.iter().position(|node| Some(&node.id) == caller.node.as_ref());
        let target = target.ok_or(Error::text("ERR CLUSTER SYNCSLOTS CONF NODE-ID must come first"))?;
        let (name, wanted) = requests::sync(args, &self.topology, target as NodeIndex)?;
        let exporting = self.slots(Direction::Export);
        if self.tasks.iter().any(|task| task.job.name == name) || !wanted.slots.intersection(&exporting).is_empty() {
            return Err(Error::text("ERR Another ASM task is already in progress"));
        }
        cluster.send_event(crate::cluster::Event::Exporting(&wanted.slots));
        let mut job = self.new_job(&env.config, Direction::Export, name, wanted).speaking(Protocol::Redis, &env.config);
        // A Redis target retries a failed task under the same ID.
        if let Some(at) = self.ended.iter().position(|earlier| earlier.id == job.id) {
            job.retries = self.ended.remove(at).map_or(0, |earlier| earlier.retries + 1);
        }
        caller.reply(MAIN_ACCEPTED);
        let mut export = Export::new(env, &job);
        export.progress.start = caller.link.written();
        self.add(job, std::mem::take(&mut caller.link), Side::Export(export));
        Ok(())
    }

    fn begin_snapshot(&mut self, env: &Env, caller: &mut Caller, name: &[u8]) -> Result<(), Error> {
        let now_ms = self.now_ms();
        let task = self.tasks.iter_mut().find(|task| {
            task.job.protocol == Protocol::Redis
                && task.job.phase() == Phase::Establishing
                && task.job.name.as_bytes() == name
        });
        let task = task.ok_or_else(|| Error::concat(&[b"ERR No slot migration task in progress: ", clipped(name)]))?;
        caller.reply(SNAPSHOT_ACCEPTED);
        write_functions(env, &mut caller.link.unsent);
        task.snapshot_link = std::mem::take(&mut caller.link);
        task.job.last_received_ms = now_ms;
        task.job.handle(Input::Established, now_ms);
        Ok(())
    }
}
