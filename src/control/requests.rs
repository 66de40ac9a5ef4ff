//! Dispatches the `Control` requests that shards send to the control executor.

use super::Replication;
use super::replication::primary::io::Waiting;
use super::replication::replica::late_reads::DelayedRequester;
use crate::commands::Error;
use crate::runtime;
use crate::shard::control::{Control, Durability};
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

/// A continuation that the control executor runs when an asynchronous step completes.
pub type Continuation = Box<dyn FnOnce(&mut Replication, &mut ShardIo)>;

impl Replication {
    pub(super) fn on_control(&mut self, io: &mut ShardIo, control: Control) {
        match control {
            Control::Cluster(control) => self.on_cluster_control(io, control),
            Control::Migration(report) => self.on_migration_report(io, report),
            Control::Status(answer) => answer.send(io, self.status()),
            Control::ResetStats(answer) => {
                self.reset_stats();
                answer.send(io, ());
            }
            Control::Configure { config, answer } => {
                self.set_config(io, config);
                answer.send(io, ());
            }
            Control::Kill { clients, answer } => {
                let killed = self.kill(io, &clients);
                answer.send(io, killed);
            }
            Control::ShutDown { how, answer } => self.shut_down(io, how, Some(answer)),
            Control::Save { order, answer } => self.on_save(io, order, answer),
            Control::SaveNow { reloads, answer } => self.save_now(io, reloads, answer),
            Control::FlushedAll { changes, answer } => self.save_after_flushall(io, changes, answer),
            Control::SyncLog { number, answer } => self.sync_log(io, number, answer),
            Control::MayLog { dir, answer } => {
                let result = self.prepare_log(&dir);
                answer.send(io, result);
            }
            Control::AbortShutdown(answer) => {
                let aborted = self.abort_shutdown(io);
                answer.send(io, aborted);
            }
            Control::Sentinel { answer, .. } => answer.send(io, Err(Error::text("ERR This is no Sentinel."))),
            Control::Wait { who, replicas, place, target, timeout_ms } => {
                let number = self.wait_for(io, Some(replicas), place, target, timeout_ms, Waiting::Client(who));
                io.post(who.shard, Message::order(Order::WaitBegun { who, number }));
            }
            Control::WaitOver(wait) => self.cancel_wait(io, wait),
            Control::CountAcknowledged { target, answer } => {
                // Waiting for zero replicas returns the current count at once.
                self.wait_for(io, Some(0), Durability::Memory, target, 0, Waiting::Count(answer));
            }
            Control::FailOver { request, answer } => {
                let result = match request {
                    Some(request) => self.fail_over(io, request),
                    None => self.abort_failover(io),
                };
                answer.send(io, result);
            }
            Control::BeginRoleChange { target, answer } => {
                if self.cluster.is_none() && self.target() == target.as_ref() {
                    self.obey_choice_of_primary();
                }
                self.begin_change(io, target, answer);
            }
            Control::TakeRole { target, number, answer } => {
                if self.cluster.as_ref().is_none_or(|cluster| cluster.machine.has_chosen_primary()) {
                    self.obey_choice_of_primary();
                }
                self.change_role(io, target, number);
                answer.send(io, ());
            }
            Control::EndRoleChange(answer) => {
                self.end_change(io);
                answer.send(io, ());
            }
            Control::RoleChanged => match &mut self.cluster {
                Some(cluster) => cluster.role_changed(),
                None => self.end_hold(io),
            },
            Control::BarrierPassed { number } => self.barrier_passed(io, number),
            Control::PauseStream(answer) => answer.send(io, self.pause_for_slot_move()),
            Control::SlotsMoved { slots, answer } => {
                self.set_slot_map(&slots);
                if let Some(cluster) = &mut self.cluster {
                    cluster.announce_shard_endpoints(&self.config, &slots);
                }
                answer.send(io, ());
            }
            Control::AddShards { links, slots, cpus, answer } => {
                io.add_links(links);
                self.set_slot_map(&slots);
                cpus.inspect(|cpus| runtime::bind_to(cpus));
                answer.send(io, ());
            }
            Control::ResumeStream(answer) => self.resume_stream(io, answer),
            Control::LateReads { shard } => self.on_late_reads(io, DelayedRequester::Reads(shard)),
            Control::Applied => self.on_applied_alone(io),
            Control::ApplyFailed { command, error } => self.on_applied_error(&command, &error),
            Control::SnapshotFailed { id, error } => self.on_snapshot_failed(io, id, error),
            Control::SentinelsFound(are_there) => self.on_watchers_found(are_there),
            Control::KeysCounted { id, keys, expired } => self.on_keys_counted(io, id, keys, expired),
            Control::ParcelLoaded { id, bytes, result } => {
                if !self.on_restored(io, id, bytes, &result) {
                    self.on_parcel_loaded(io, id, bytes, result);
                }
            }
        }
    }
}
