//! Handles PSYNC and SYNC: admits a connection as a replica, with a partial resync (CONTINUE), a repair (`repair.rs`)
//! or a full resync (`full_sync.rs`), or refuses it (NOMASTERLINK). `journal/history.rs` has the rule for the first.

use tracing::{info, warn};

use super::failover::Failover;
use super::link::{Link, Phase};
use super::screen::Screen;
use super::{LinkId, Primary, ReplicaHandshake, Role};
use crate::base::random::random_hex;
use crate::journal::history::{NO_ID, Refusal};
use crate::rdb::StreamPosition;
use crate::resp::OwnedArgs;
use crate::snapshot::SnapshotHeader;
use crate::snapshot::assembly::empty_rdb;
use crate::types::numbers::parse_i64;

/// The kind of sync that a connection requests.
enum Request {
    /// A snapshot.
    Sync,
    /// A partial resync from byte `offset` of replication ID `id`. If that is impossible, the replica gets a full
    /// resync.
    Psync { id: Vec<u8>, offset: i64 },
}

impl Primary {
    pub(super) fn join(&mut self, id: LinkId, handshake: ReplicaHandshake, now_ms: u64) {
        let takeover = self.check_takeover(&handshake);
        if let Some(Ok(())) = takeover {
            return self.take_over(id, handshake);
        }
        let request = match takeover {
            Some(Err(error)) => Err(error.to_owned()),
            _ => self.read_request(&handshake),
        };
        if request.is_ok() {
            self.close_earlier_links(&handshake, now_ms);
        }
        let old = matches!(request, Ok(Request::Sync));
        // Free the parsed request, which would otherwise live as long as the link.
        let handshake = ReplicaHandshake { request: OwnedArgs::default(), ..handshake };
        let mut link = Link::new(id, handshake, old, now_ms);
        match request {
            Ok(request) => {
                self.admit(&mut link, request, now_ms);
                link.screen = self.screen_for(&link);
            }
            Err(error) => {
                link.reply(&format!("-{error}\r\n"));
                link.phase = Phase::Leaving;
            }
        }
        self.links.insert(id, link);
        self.start_snapshot(now_ms);
        self.report_good_replicas(now_ms);
    }

    /// Returns the screen for an admitted replica, with the loss of its earlier link if it resumes after that.
    fn screen_for(&mut self, link: &Link) -> Option<Box<Screen>> {
        let (name, capabilities) = (link.display(), &link.handshake.capabilities);
        // The earlier link may not have timed out yet.
        let open = self.links.values().filter(|other| other.display() == name);
        let gaps = open.filter_map(|other| other.screen.as_ref()?.first_gap()).chain(self.losses.take(&name));
        let lost_at = gaps.min().filter(|offset| link.phase == Phase::Online && Some(*offset) < link.position);
        let is_needed = lost_at.is_some() || !capabilities.frames && !link.uses_sync;
        let mut screen = is_needed.then(|| Box::new(Screen::new(name, capabilities, lost_at)))?;
        screen.set_counts_unverified(self.counts_unverified);
        Some(screen)
    }

    fn read_request(&self, handshake: &ReplicaHandshake) -> Result<Request, String> {
        let args = handshake.request.args();
        if self.failover != Failover::None || self.is_fenced {
            return Err("NOMASTERLINK Can't SYNC while failing over".into());
        }
        if self.is_for_other_epoch(handshake) {
            return Err("NOMASTERLINK This node is not the primary of that epoch".into());
        }
        match self.role {
            Role::Primary | Role::Replica { up: true } => {}
            Role::Replica { up: false } if self.catch_up_offset.is_some() => {}
            Role::Leaving { .. } | Role::Replica { up: false } => {
                return Err("NOMASTERLINK Can't SYNC while not connected with my master".into());
            }
        }
        if handshake.capabilities.filtered && !handshake.capabilities.eof {
            return Err("ERR Filtered replica requires EOF capability".into());
        }
        if args.is(0, "sync") {
            return Ok(Request::Sync);
        }
        let (Some(id), Some(offset)) = (args.opt(1), args.opt(2)) else {
            return Err("ERR wrong number of arguments for 'psync' command".into());
        };
        match parse_i64(offset) {
            Some(offset) => Ok(Request::Psync { id: id.to_vec(), offset }),
            None => Err("ERR value is not an integer or out of range".into()),
        }
    }

    fn admit(&mut self, link: &mut Link, request: Request, now_ms: u64) {
        info!("Replica {} asks for synchronization", link.display());
        if let Request::Psync { id, offset } = &request {
            match self.stream.can_continue(id, *offset) {
                Ok(position) if self.would_stop_again(link, position) => self.counters.sync_partial_err += 1,
                Ok(position) => return self.accept_partial_resync(link, position),
                Err(refusal) => {
                    self.log_refusal(link, id, *offset, &refusal);
                    self.counters.sync_partial_err += u64::from(refusal != Refusal::FullSyncRequested);
                    if self.begin_repair(link, id, *offset, &refusal, now_ms) {
                        return;
                    }
                }
            }
        }
        self.counters.sync_full += 1;
        // A filtered snapshot (one without keys) can usually be sent immediately. The exception is a replica that also
        // wants the replication stream while there is no backlog: it must wait for a real snapshot, which turns the
        // stream on.
        if link.handshake.capabilities.filtered
            && (link.handshake.capabilities.rdb_only || self.stream.backlog().is_some())
        {
            self.send_empty(link);
        } else {
            link.phase = Phase::Waiting { since_ms: now_ms };
        }
    }

    /// Accepts a partial resync from `position`.
    fn accept_partial_resync(&mut self, link: &mut Link, position: u64) {
        link.phase = Phase::Online;
        link.position = Some(position);
        // The request shows that the replica has loaded a snapshot of this history.
        link.ack = Some(0);
        if self.settings.backlog_grows {
            link.missed_bytes = self.stream.offset() - position;
        }
        if link.handshake.capabilities.framed {
            // The offset lets a Basalt replica know when it has caught up. Older versions ignore it.
            let end = self.stream.offset().max(self.catch_up_offset.unwrap_or(0));
            link.reply(&format!("+CONTINUE {} {end}\r\n", self.stream.history().id()));
        } else if link.handshake.capabilities.psync2 {
            link.reply(&format!("+CONTINUE {}\r\n", self.stream.history().id()));
        } else {
            link.reply("+CONTINUE\r\n");
        }
        self.counters.sync_partial_ok += 1;
        info!(
            "Partial resynchronization request from {} accepted. Sending {} bytes of backlog starting from offset {}.",
            link.display(),
            self.stream.offset() - position,
            position + 1
        );
    }

    /// Sets the function libraries for a replica that requests only functions.
    pub(crate) fn set_libraries(&mut self, libraries: Vec<bytes::Bytes>) {
        self.header.libraries = libraries;
    }

    /// Sends an empty RDB file to a replica that wants no keys, without taking a snapshot.
    fn send_empty(&mut self, link: &mut Link) {
        let offset = self.stream.offset();
        let id = self.stream.history().id();
        if !link.uses_sync {
            link.reply(&format!("+FULLRESYNC {id} {offset}\r\n"));
        }
        // Only a primary can add a SELECT to its stream.
        let db = if self.is_primary() { 0 } else { self.upstream_database.into() };
        reply_empty(link, &self.header, StreamPosition { db, replication_id: id, offset });
        if link.handshake.capabilities.rdb_only {
            link.phase = Phase::Leaving;
        } else {
            link.position = Some(offset);
            self.stream.select_again();
        }
    }

    fn log_refusal(&self, link: &Link, id: &[u8], asked: i64, refusal: &Refusal) {
        let name = link.display();
        match refusal {
            Refusal::FullSyncRequested => info!("Full resync requested by replica {name}"),
            Refusal::OtherId => {
                let history = self.stream.history();
                info!(
                    "Partial resynchronization not accepted: Replication ID mismatch (Replica asked for '{}', my replication IDs are '{}' and '{}')",
                    String::from_utf8_lossy(&id[..id.len().min(64)]),
                    history.id(),
                    history.second().map_or(NO_ID, |(id, _)| id)
                );
            }
            Refusal::BeyondSecond { valid_to } => info!(
                "Partial resynchronization not accepted: Requested offset for second ID was {asked}, but I can reply up to {valid_to}"
            ),
            Refusal::Backlog { ahead } => {
                info!(
                    "Unable to partial resync with replica {name} for lack of backlog (Replica request was: {asked})."
                );
                if *ahead {
                    warn!(
                        "Warning: replica {name} tried to PSYNC with an offset that is greater than the master replication offset."
                    );
                }
            }
        }
    }
}

/// Sends a snapshot without keys for the given stream position.
pub(super) fn reply_empty(link: &mut Link, header: &SnapshotHeader, position: StreamPosition<'_>) {
    let mark = random_hex();
    link.reply(&format!("$EOF:{mark}\r\n"));
    link.reply_bytes(&empty_rdb(header, position));
    link.reply(&mark);
    link.phase = Phase::Loading;
}
