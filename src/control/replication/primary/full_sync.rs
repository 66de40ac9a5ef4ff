//! Full resync on the primary: runs the snapshot that `turns.rs` has planned, and takes it to the replicas
//! (`repl-diskless-sync`). The replica's side is
//! `control/replication/replica/sync.rs`.

use bytes::Bytes;
use tracing::{info, warn};

use super::join::reply_empty;
use super::link::{Link, Phase};
use super::turns::Plan;
use super::{Action, LinkId, Primary, Reason, Role};
use crate::base::random::random_hex;
use crate::base::swarm::rare_path;
use crate::journal::stream::CutAt;
use crate::rdb::StreamPosition;
use crate::snapshot::assembly::{Delivery, Snapshot, Stage};
use crate::snapshot::{Chunk, LOCAL_WRITES, SnapshotHeader};

impl Primary {
    /// Requests a snapshot if replicas are waiting and there is no reason to delay.
    pub(super) fn start_snapshot(&mut self, now_ms: u64) {
        if self.snapshot.is_some() || self.is_log_turning_off || matches!(self.role, Role::Leaving { .. }) {
            return;
        }
        let plan = if self.saving.uses_shards() { self.plan_beside_save() } else { self.plan_snapshot(now_ms) };
        let Some(Plan { readers, format, is_direct: direct, start }) = plan else { return };
        self.start = start;
        let delivery = if direct { Delivery::Direct { mark: random_hex() } } else { Delivery::Spool };
        let id = self.next_snapshot;
        self.next_snapshot += 1;
        info!("Starting BGSAVE for SYNC with target: {}", if direct { "replicas sockets" } else { "disk" });
        for link in self.links.values_mut() {
            if readers.contains(&link.id) {
                link.phase = Phase::AwaitingSnapshot;
            }
        }
        let snapshot = self.snapshot.insert(Snapshot::new(id, format, delivery));
        self.spool_sink = (!direct).then(|| snapshot.add_sink());
        self.stream.await_cut();
        self.actions.push(Action::StartSnapshot { id, format });
    }

    /// Called when all shards have started snapshot `id`.
    pub(super) fn on_snapshot_cut(&mut self, id: u64, at: CutAt, header: SnapshotHeader, now_ms: u64) {
        if self.snapshot.as_ref().is_none_or(|snapshot| snapshot.id != id) {
            warn!("Ignoring the cut of a snapshot that was not requested.");
            return;
        }
        if matches!(self.role, Role::Replica { .. }) && matches!(at, CutAt::Number(_)) {
            return; // taken before the demotion, and already abandoned
        }
        self.header = header;
        let db = match at {
            CutAt::Number(_) => 0,
            CutAt::Offset { db, .. } => db,
        };
        if let Some(offset) = self.stream.cut(at) {
            self.begin_snapshot(offset, db, now_ms);
        }
    }

    /// Starts the transfer of the snapshot once its replication offset is known, and announces it to the waiting
    /// replicas.
    pub(super) fn begin_snapshot(&mut self, offset: u64, db: u32, now_ms: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.stage == Stage::Starting) else {
            return; // no longer needed
        };
        let history = self.stream.history().id();
        self.links.values_mut().for_each(|link| super::repair::announce(link, &mut self.header, offset));
        let position = StreamPosition { db: db.into(), replication_id: history, offset };
        snapshot.begin(&self.header, Some(position));
        if snapshot.delivery == Delivery::Spool {
            self.actions.push(Action::SpoolOpen { spool: snapshot.id });
        }
        // A primary's data defines its history, so only a replica's copy can differ from it.
        let may_differ = self.header.may_have_local_writes && matches!(self.role, Role::Replica { .. });
        for link in self.links.values_mut().filter(|link| link.phase == Phase::AwaitingSnapshot) {
            if !link.uses_sync && may_differ && link.handshake.capabilities.framed {
                link.reply(&format!("+FULLRESYNC {history} {offset} {LOCAL_WRITES}\r\n"));
            } else if !link.uses_sync {
                link.reply(&format!("+FULLRESYNC {history} {offset}\r\n"));
            }
            if !link.handshake.capabilities.rdb_only {
                link.position = Some(offset);
            }
            if link.handshake.capabilities.filtered {
                reply_empty(link, &self.header, position);
            } else if let Delivery::Direct { mark } = &snapshot.delivery {
                link.reply(&format!("$EOF:{mark}\r\n"));
                link.phase = Phase::Snapshot { taken: 0 };
                link.transfer_began_ms = now_ms;
                link.progress_ms = now_ms;
            }
        }
        for chunk in snapshot.take_deferred_chunks() {
            self.on_snapshot_chunk(chunk, now_ms);
        }
        self.write_spool();
        if !self.links.values().any(Link::wants_snapshot) {
            // No replica needs the snapshot's data. It was requested only to turn the replication stream on.
            self.drop_snapshot(now_ms);
        }
    }

    pub(super) fn on_snapshot_chunk(&mut self, chunk: Chunk, now_ms: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.id == chunk.id) else { return };
        match snapshot.stage {
            Stage::Aborting => return,
            // Chunks can arrive before the snapshot's replication offset is known, so keep them until it is.
            Stage::Starting => return snapshot.defer_chunk(chunk),
            Stage::Running | Stage::Complete => {}
        }
        let had = snapshot.end();
        if snapshot.chunk(chunk) {
            info!("Background RDB transfer terminated with success");
        }
        for link in self.links.values_mut() {
            // A replica that has received all earlier chunks was idle only because this node had nothing to send.
            // Restart its timeout.
            if link.snapshot_bytes_sent() == Some(had) {
                link.progress_ms = now_ms;
            }
        }
        self.write_spool();
        self.on_snapshot_bytes_sent(now_ms);
    }

    /// Called after snapshot bytes have been sent. Allows the shards to produce more, and finishes the transfers that
    /// are complete.
    pub(super) fn on_snapshot_bytes_sent(&mut self, now_ms: u64) {
        let Some(snapshot) = &mut self.snapshot else { return };
        if let Delivery::Direct { .. } = snapshot.delivery {
            let slowest = self.links.values().filter_map(Link::snapshot_bytes_sent).min();
            let id = snapshot.id;
            let actions = &mut self.actions;
            if let Some(to) = slowest {
                snapshot.release(to, |shard, bytes| actions.push(Action::Grant { snapshot: id, shard, bytes }));
            }
        }
        let whole = |link: &&Link| link.snapshot_bytes_sent().is_some_and(|to| snapshot.ends_at(to));
        let done: Vec<LinkId> = self.links.values().filter(whole).map(|link| link.id).collect();
        for id in done {
            self.on_snapshot_delivered(id, now_ms);
        }
        self.end_snapshot(now_ms);
    }

    /// Handles a replica that has been sent the whole snapshot, including the EOF mark.
    fn on_snapshot_delivered(&mut self, id: LinkId, now_ms: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let name = link.display();
        link.ack_ms = now_ms;
        if link.handshake.capabilities.rdb_only {
            info!("RDB transfer completed, rdb only replica ({name}) should be disconnected asap");
            return self.close(id, Reason::Done, now_ms);
        }
        link.phase = Phase::Loading;
        info!(
            "Streamed RDB transfer with replica {name} succeeded (socket). Waiting for REPLCONF ACK from replica to enable streaming"
        );
        self.report_good_replicas(now_ms);
    }

    /// Releases a snapshot that all its replicas have received.
    fn end_snapshot(&mut self, now_ms: u64) {
        let Some(snapshot) = &self.snapshot else { return };
        let wanted = match snapshot.delivery {
            Delivery::Direct { .. } => self.links.values().any(|link| matches!(link.phase, Phase::Snapshot { .. })),
            Delivery::Spool | Delivery::File { .. } => {
                self.links.values().any(|link| link.phase == Phase::AwaitingSnapshot)
            }
        };
        if snapshot.stage == Stage::Complete && !wanted {
            if snapshot.delivery == Delivery::Spool {
                self.actions.push(Action::SpoolClose { spool: snapshot.id });
            }
            self.snapshot = None;
            self.start_next_snapshot(now_ms);
        }
    }

    /// Handles a closed link: drops the snapshot if no other replica needs it.
    pub(super) fn on_snapshot_reader_closed(&mut self, now_ms: u64) {
        let Some(snapshot) = &self.snapshot else { return };
        if self.links.values().any(Link::wants_snapshot) {
            return self.on_snapshot_bytes_sent(now_ms);
        }
        if matches!(snapshot.stage, Stage::Starting | Stage::Running) {
            warn!("Diskless rdb transfer, last replica dropped, killing fork child.");
        }
        self.drop_snapshot(now_ms);
    }

    /// Aborts or releases a snapshot that no replica needs.
    fn drop_snapshot(&mut self, now_ms: u64) {
        let Some(snapshot) = &mut self.snapshot else { return };
        match snapshot.stage {
            Stage::Starting | Stage::Running => {
                snapshot.stage = Stage::Aborting;
                snapshot.clear();
                self.actions.push(Action::AbortSnapshot { id: snapshot.id });
                if snapshot.delivery == Delivery::Spool {
                    self.actions.push(Action::SpoolClose { spool: snapshot.id });
                }
            }
            Stage::Complete => self.end_snapshot(now_ms),
            Stage::Aborting => {}
        }
    }

    /// Handles the end of a snapshot that was aborted, either on request or by the shards themselves.
    pub(super) fn on_snapshot_aborted(&mut self, id: u64, error: Option<String>, now_ms: u64) {
        let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.id == id) else { return };
        self.stream.cancel_cut();
        if snapshot.stage != Stage::Aborting {
            let error = error.unwrap_or_else(|| "it ended early".into());
            self.fail_snapshot(&snapshot, &error, now_ms);
        }
        self.start_next_snapshot(now_ms);
    }

    fn fail_snapshot(&mut self, snapshot: &Snapshot, error: &str, now_ms: u64) {
        warn!("BGSAVE for replication failed: {error}");
        if snapshot.delivery == Delivery::Spool && snapshot.offset.is_some() {
            self.actions.push(Action::SpoolClose { spool: snapshot.id });
        }
        for link in
            self.links.values_mut().filter(|link| link.phase == Phase::AwaitingSnapshot && link.position.is_none())
        {
            link.reply("-ERR BGSAVE failed, replication can't continue\r\n");
            link.phase = Phase::Leaving;
        }
        let failed: Vec<LinkId> =
            self.links.values().filter(|link| link.wants_snapshot()).map(|link| link.id).collect();
        for id in failed {
            self.close(id, Reason::SnapshotFailed, now_ms);
        }
    }

    // Disk-based transfer

    fn write_spool(&mut self) {
        let (Some(snapshot), Some(sink)) = (&mut self.snapshot, self.spool_sink) else { return };
        while let Some(bytes) = snapshot.next_for(sink) {
            self.actions.push(Action::SpoolWrite { spool: snapshot.id, bytes });
        }
    }

    pub(super) fn on_spool_written(&mut self, spool: u64, result: Result<usize, String>, now_ms: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.id == spool) else { return };
        let Some(sink) = self.spool_sink.filter(|_| snapshot.stage != Stage::Aborting) else { return };
        match result {
            Ok(bytes) => {
                snapshot.confirm(sink, bytes);
                let to = snapshot.confirmed(sink);
                let actions = &mut self.actions;
                snapshot.release(to, |shard, bytes| actions.push(Action::Grant { snapshot: spool, shard, bytes }));
                if snapshot.ends_at(to) {
                    self.send_spool(spool, to, now_ms);
                }
            }
            Err(error) => self.on_spool_write_failed(&error, now_ms),
        }
    }

    fn on_spool_write_failed(&mut self, error: &str, now_ms: u64) {
        warn!(
            "Writing the snapshot for replicas to a temporary file failed: {error}. Check that 'dir' is writable and has free space."
        );
        let ids: Vec<LinkId> =
            self.links.values().filter(|link| link.phase == Phase::AwaitingSnapshot).map(|link| link.id).collect();
        for id in ids {
            self.close(id, Reason::SnapshotFailed, now_ms);
        }
    }

    /// Starts sending the complete spool file (the temporary snapshot file) to the replicas that wait for it.
    fn send_spool(&mut self, spool: u64, len: u64, now_ms: u64) {
        rare_path!("a full sync is sent from disk");
        let mut readers = 0;
        for link in self.links.values_mut().filter(|link| link.phase == Phase::AwaitingSnapshot) {
            link.reply(&format!("${len}\r\n"));
            link.phase = Phase::File { spool, taken: 0, len, asked: false };
            link.transfer_began_ms = now_ms;
            link.progress_ms = now_ms;
            readers += 1;
        }
        if readers == 0 {
            self.actions.push(Action::SpoolClose { spool });
        }
        self.snapshot = None;
        self.start_snapshot(now_ms);
    }

    pub(super) fn on_spool_read(&mut self, spool: u64, id: LinkId, result: Result<Bytes, String>, now_ms: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if !matches!(link.phase, Phase::File { spool: of, .. } if of == spool) {
            return;
        }
        match result {
            Ok(part) if !part.is_empty() => link.file_part(part),
            Ok(_) => self.on_spool_read_failed(id, "premature EOF", now_ms),
            Err(error) => self.on_spool_read_failed(id, &error, now_ms),
        }
    }

    fn on_spool_read_failed(&mut self, id: LinkId, error: &str, now_ms: u64) {
        warn!("Read error sending DB to replica: {error}");
        self.close(id, Reason::SnapshotFailed, now_ms);
    }

    /// Called when the whole snapshot file has been sent to a replica. The replica knows the file's length, so the
    /// stream can follow immediately.
    pub(super) fn on_spool_file_sent(&mut self, id: LinkId, now_ms: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Phase::File { spool, .. } = link.phase else { return };
        if link.handshake.capabilities.rdb_only {
            info!("RDB transfer completed, rdb only replica ({}) should be disconnected asap", link.display());
            return self.close(id, Reason::Done, now_ms);
        }
        link.phase = Phase::Online;
        link.ack_ms = now_ms;
        info!("Synchronization with replica {} succeeded", link.display());
        self.close_spool_if_unused(spool);
        self.report_good_replicas(now_ms);
    }

    /// Closes the spool file if its last reader has left.
    pub(super) fn close_spool_if_unused(&mut self, spool: u64) {
        let reads = |link: &Link| matches!(link.phase, Phase::File { spool: of, .. } if of == spool);
        if !self.links.values().any(reads) {
            self.actions.push(Action::SpoolClose { spool });
        }
    }
}
