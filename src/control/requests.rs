//! Dispatches the `ControlRequest` requests that shards send to the control executor.

use super::ControlExecutor;
use super::persistence::Failure;
use super::replication::primary::io::WaitRequester;
use super::replication::replica::late_reads::DelayedRequester;
use super::replication::replica::link::Event as LinkEvent;
use crate::commands::Error;
use crate::runtime;
use crate::shard::control::ControlRequest;
use crate::shard::orders::Order;
use crate::shard::rebalance::slot_moves::Obstacle;
use crate::shard::{Message, ShardIo};

impl ControlExecutor {
    pub(super) fn on_control(&mut self, io: &mut ShardIo, control: ControlRequest) {
        match control {
            ControlRequest::Group { request, answer } => {
                if let Some(group) = &mut self.group {
                    group.on_request(io, request, answer);
                }
            }
            ControlRequest::Catalog(request) => {
                if let Some(group) = &mut self.group {
                    group.on_catalog_request(io, &self.env, request);
                }
            }
            ControlRequest::Sleep(duration) => std::thread::sleep(duration),
            ControlRequest::Cluster(control) => self.on_cluster_control(io, control),
            ControlRequest::Migration(report) => self.on_migration_report(io, report),
            ControlRequest::Status(answer) => self.status_requests.push(answer),
            ControlRequest::ResetStats(answer) => {
                self.reset_stats();
                answer.send(io, ());
            }
            ControlRequest::Configure { config, answer } => {
                self.set_config(io, config);
                answer.send(io, ());
            }
            ControlRequest::Kill { clients, answer } => {
                let replicas = self.primary.kill(&clients);
                self.run_primary_actions(io);
                let kills_upstream = self.replica.has_client_id_in(&clients);
                if kills_upstream {
                    // Close only the connection. The node stays a replica and reconnects to its primary.
                    self.drive_link(io, LinkEvent::Ended(Some("killed by a client")));
                }
                answer.send(io, replicas + usize::from(kills_upstream));
            }
            ControlRequest::ShutDown { how, answer } => self.shut_down(io, how, Some(answer)),
            ControlRequest::Save { order, answer } => self.on_save(io, order, answer),
            ControlRequest::SaveNow { reloads, answer } => self.save_now(io, reloads, answer),
            ControlRequest::FlushedAll { changes, answer } => self.save_after_flushall(io, changes, answer),
            ControlRequest::SyncLog { number, answer } => {
                self.files.await_sync(number, answer);
                self.pump_aof(io);
            }
            ControlRequest::MayLog { dir, answer } => {
                let result = self.files.prepare_log(&self.env.config, &dir);
                answer.send(io, result);
            }
            ControlRequest::AbortShutdown(answer) => {
                let aborted = self.abort_shutdown(io);
                answer.send(io, aborted);
            }
            ControlRequest::Sentinel { answer, .. } => answer.send(io, Err(Error::text("ERR This is no Sentinel."))),
            ControlRequest::Wait { who, replicas, place, target, timeout_ms } => {
                let number = self.wait_for(io, Some(replicas), place, target, timeout_ms, WaitRequester::Client(who));
                io.post(who.shard, Message::order(Order::WaitBegun { who, number }));
            }
            ControlRequest::WaitOver(wait) => self.cancel_wait(io, wait),
            ControlRequest::CountAcknowledged { place, target, answer } => {
                // Waiting for zero replicas returns the current count at once.
                self.wait_for(io, Some(0), place, target, 0, WaitRequester::Count(answer));
            }
            ControlRequest::FailOver { request, answer } => {
                let result = self.primary.fail_over(request);
                self.run_primary_actions(io);
                answer.send(io, result);
            }
            ControlRequest::BeginRoleChange { target, answer } => {
                if self.cluster.is_none() && self.roles.target(&self.replica) == target.as_ref() {
                    self.replica.allow_sync_from_empty_primary();
                }
                self.begin_change(io, target, answer);
            }
            ControlRequest::TakeRole { target, number, answer } => {
                if self.cluster.as_ref().is_none_or(|cluster| cluster.machine.has_chosen_primary()) {
                    self.replica.allow_sync_from_empty_primary();
                }
                self.change_role(io, target, number);
                answer.send(io, ());
            }
            ControlRequest::EndRoleChange(answer) => {
                self.end_change(io);
                answer.send(io, ());
            }
            ControlRequest::RoleChanged if self.group.is_some() => self.on_group_role_changed(),
            ControlRequest::RoleChanged => match &mut self.cluster {
                Some(cluster) => cluster.role_changed(),
                None => self.primary.resume_writes_after_failover(io, &mut self.barriers),
            },
            ControlRequest::BarrierPassed { number } => {
                if let Some(after) = self.barriers.finish() {
                    after(self, io, number);
                }
                self.barriers.start_next(io);
            }
            ControlRequest::PauseStream(answer) => {
                let is_loading = self.files.is_restoring() || self.migrations.is_importing();
                answer.send(io, if is_loading { Some(Obstacle::Loading) } else { self.replica.pause_for_slot_move() });
            }
            ControlRequest::SlotsMoved { slots, answer } => {
                self.replica.set_slot_map(&slots);
                if let Some(cluster) = &mut self.cluster {
                    cluster.announce_shard_endpoints(&self.env.config, &slots);
                } else if let Some(cluster) = &mut self.group_cluster {
                    cluster.announce_shard_endpoints(&self.env.config, &slots);
                }
                answer.send(io, ());
            }
            ControlRequest::AddShards { links, slots, cpus, answer } => {
                io.add_links(links);
                self.replica.set_slot_map(&slots);
                cpus.inspect(|cpus| runtime::bind_to(cpus));
                answer.send(io, ());
            }
            ControlRequest::ResumeStream(answer) => {
                self.replica.resume_after_slot_move();
                self.resume_applying_stream(io);
                self.late_reads.delay(io, DelayedRequester::SlotMove(answer));
            }
            ControlRequest::LateReads { shard } => self.late_reads.delay(io, DelayedRequester::Reads(shard)),
            ControlRequest::Confirmed => {
                self.replica.dispatcher.on_confirmed();
                self.dispatch_stream(io);
            }
            ControlRequest::WaveApplied => self.collect_waves(io),
            ControlRequest::LotPrepared => {} // the end of the tick takes it
            ControlRequest::Applied => {
                self.replica.applier.on_virtual_client_done();
                self.on_applied(io);
            }
            ControlRequest::ApplyFailed { command, error } => {
                self.files.on_replay_error(&self.env.config, "a script or a command over several shards", &error);
                self.replica.applier.failures.record(&error, &command);
            }
            ControlRequest::SnapshotFailed { id, error } if self.files.is_saving_snapshot(id) => {
                self.finish_save(io, Err(Failure::Broken(error)))
            }
            ControlRequest::SnapshotFailed { id, .. } if self.is_digesting(id) => self.interrupt_digest(io),
            ControlRequest::SnapshotFailed { id, error } => {
                if let Some(over) = self.primary.abort_snapshot(io, id, Some(error)) {
                    self.drive_primary(io, over);
                }
            }
            ControlRequest::LogRepair { id, commands, answer } => {
                let repair = self.replica.repair_of(id);
                answer.send(io, repair.is_some_and(|repair| repair.log(commands.as_deref())));
            }
            ControlRequest::RepairNames { id, answer } => self.primary.names_answer = Some((id, answer)),
            ControlRequest::Verify { client_id, timeout_ms, answer } => {
                self.begin_verification(io, client_id, timeout_ms, answer)
            }
            ControlRequest::CancelVerify { client_id } => self.cancel_verification(io, client_id),
            ControlRequest::Digested { id, digest } => self.on_shard_digested(id, digest),
            ControlRequest::SentinelsFound(are_there) => self.replica.on_watchers_found(are_there),
            ControlRequest::KeysCounted { id, keys, expired } => {
                if self.replica.on_keys_counted(id, keys, expired) {
                    self.choose_sync_destination(io);
                }
            }
            ControlRequest::ForwardParcel { id, shard, parcel } => {
                let loader = if self.files.is_restore(id) { self.files.loader() } else { self.replica.loader_of(id) };
                if let Some(loader) = loader {
                    loader.on_parcel_forwarded(parcel.len());
                    io.post(shard, Message::order(Order::Load { id, parcel }));
                }
            }
            ControlRequest::ParcelLoaded { id, bytes, result } if self.files.is_restore(id) => {
                self.files.on_parcel_loaded(bytes, &result);
                self.continue_restore(io);
            }
            ControlRequest::ParcelLoaded { id, bytes, result } => {
                let step = self.replica.on_parcel_loaded(io, &mut self.barriers, id, bytes, result);
                self.end_sync_if_failed(io, step);
            }
        }
    }
}
