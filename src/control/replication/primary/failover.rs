//! FAILOVER: this primary and one of its replicas swap roles without losing a write.
//!
//! The shards pause writes. Once a replica has acknowledged all earlier writes, this node becomes its replica and asks
//! it with `PSYNC ... FAILOVER` to become the primary. The target's side is here too: a replica that gets this request
//! promotes itself first.
//!
//! Invariants
//! - Writes are paused for the whole failover, whatever its outcome.
//! - No new replica is accepted meanwhile.
//! - Unless the failover is forced, a target that has lost writes since it acknowledged them refuses to take over.
//! - Both states terminate: the wait when no replica is left to wait for, and the takeover at a deadline.

use tracing::info;

use super::link::Link;
use super::{Action, LinkId, Primary, Reason, ReplicaHandshake};
use crate::commands::replication::FailoverRequest;
use crate::observe;
use crate::types::numbers::parse_i64;

/// The minimum time that the failover target gets to become primary, even if the TIMEOUT of the FAILOVER command
/// expires earlier.
const MIN_TAKEOVER_MS: u64 = 5000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Failover {
    #[default]
    None,
    WaitForSync {
        to: Option<(String, i64)>,
        deadline_ms: Option<u64>,
        force: bool,
        /// All writes are in journal batches below this number. `None` until writes are paused.
        number: Option<u64>,
    },
    InProgress {
        to: (String, i64),
        /// If the target has not answered by this time, this node becomes the primary again.
        deadline_ms: u64,
        /// Whether the target has acknowledged every write. False in a forced failover.
        is_synced: bool,
    },
}

/// A connection that has requested this node's promotion and waits for it.
pub(super) type Successor = (LinkId, ReplicaHandshake);

/// Whether the replica listens at this address.
fn listens_at(link: &Link, (host, port): &(String, i64)) -> bool {
    i64::from(link.handshake.capabilities.listening_port) == *port
        && link.ip().is_some_and(|ip| ip.eq_ignore_ascii_case(host))
}

impl Primary {
    pub(crate) fn failover_status(&self) -> observe::replication::Failover {
        match self.failover {
            Failover::None => observe::replication::Failover::None,
            Failover::WaitForSync { .. } => observe::replication::Failover::WaitingForSync,
            Failover::InProgress { .. } => observe::replication::Failover::InProgress,
        }
    }

    /// Starts a FAILOVER, or returns the error reply.
    pub(crate) fn fail_over(&mut self, request: FailoverRequest, now_ms: u64) -> Result<(), &'static str> {
        let FailoverRequest { to, timeout_ms, force } = request;
        if self.failover != Failover::None {
            return Err("ERR FAILOVER already in progress.");
        }
        if !self.is_primary() {
            return Err("ERR FAILOVER is not valid when server is a replica.");
        }
        if self.links.is_empty() {
            return Err("ERR FAILOVER requires connected replicas.");
        }
        if force && (timeout_ms.is_none() || to.is_none()) {
            return Err("ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
        }
        match &to {
            Some(target) => {
                let replica = self.find(target).ok_or("ERR FAILOVER target HOST and PORT is not a replica.")?;
                if !replica.is_online() {
                    return Err("ERR FAILOVER target replica is not online.");
                }
                info!("FAILOVER requested to {}:{}.", target.0, target.1);
            }
            None => info!("FAILOVER requested to any replica."),
        }
        let deadline_ms = timeout_ms.map(|timeout_ms| now_ms.saturating_add(timeout_ms));
        self.failover = Failover::WaitForSync { to, deadline_ms, force, number: None };
        self.actions.push(Action::PauseWrites);
        Ok(())
    }

    /// Handles FAILOVER ABORT. Returns the error reply if there is nothing to abort.
    pub(crate) fn abort_failover(&mut self) -> Result<(), &'static str> {
        if self.failover == Failover::None {
            return Err("ERR No failover in progress.");
        }
        self.end_failover("Failover manually aborted");
        Ok(())
    }

    fn find(&self, target: &(String, i64)) -> Option<&Link> {
        self.links.values().find(|link| listens_at(link, target))
    }

    /// Aborts the failover, if any.
    fn end_failover(&mut self, why: &str) {
        match std::mem::take(&mut self.failover) {
            Failover::None => return,
            Failover::WaitForSync { to: None, .. } => info!("FAILOVER to any replica aborted: {why}"),
            Failover::WaitForSync { to: Some((host, port)), .. } => info!("FAILOVER to {host}:{port} aborted: {why}"),
            Failover::InProgress { to: (host, port), .. } => {
                info!("FAILOVER to {host}:{port} aborted: {why}");
                return self.actions.push(Action::RevertToPrimary);
            }
        }
        self.actions.push(Action::ResumeWrites);
    }

    /// Records that client writes are paused, and that all earlier writes are in journal batches numbered below
    /// `below`.
    pub(super) fn on_writes_paused(&mut self, below: u64, now_ms: u64) {
        if let Failover::WaitForSync { number, .. } = &mut self.failover {
            *number = Some(below);
        }
        self.advance_failover(now_ms);
    }

    /// Handles the failover target's reply to PSYNC FAILOVER.
    pub(super) fn on_failover_answered(&mut self, accepted: bool) {
        if !matches!(self.failover, Failover::InProgress { .. }) {
            return;
        }
        if accepted {
            self.failover = Failover::None;
            self.actions.push(Action::ResumeWrites);
        } else {
            self.end_failover("Failover target rejected psync request");
        }
    }

    /// Advances the failover when its deadline passes or a replica has caught up.
    pub(super) fn advance_failover(&mut self, now_ms: u64) {
        let (to, deadline_ms, force, number) = match &self.failover {
            Failover::WaitForSync { to, deadline_ms, force, number } => (to, *deadline_ms, *force, *number),
            Failover::InProgress { deadline_ms, .. } if *deadline_ms <= now_ms => {
                return self.end_failover("Failover target did not take over before timeout");
            }
            Failover::InProgress { .. } | Failover::None => return,
        };
        if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            match to.clone().filter(|_| force) {
                Some(to) => {
                    info!("FAILOVER to {}:{} time out exceeded, failing over.", to.0, to.1);
                    self.swap_roles(to, None, false, now_ms);
                }
                None => self.end_failover("Replica never caught up before timeout"),
            }
            return;
        }
        let wanted = |link: &&Link| to.as_ref().is_none_or(|to| listens_at(link, to));
        if !force && !self.links.values().any(|link| wanted(&link)) {
            // Abort instead of waiting, because a replica cannot reconnect during the failover.
            return self.end_failover("Replica disconnected");
        }
        if number.is_none_or(|number| self.stream.next_number() < number) {
            return;
        }
        let end = self.stream.offset();
        let wanted = |link: &&Link| wanted(link) && !link.has_gap_before(end);
        if !force && !self.links.values().any(|link| wanted(&link)) {
            return self.end_failover("Replica has lost a write that it could not apply");
        }
        let has_all = |link: &&Link| link.is_online() && link.ack == Some(end) && link.ip().is_some();
        let Some(replica) = self.links.values().filter(wanted).find(has_all) else { return };
        let to = (replica.ip().unwrap_or_default(), i64::from(replica.handshake.capabilities.listening_port));
        info!("Failover target {}:{} is synced, failing over.", to.0, to.1);
        self.swap_roles(to, deadline_ms, true, now_ms);
    }

    /// Makes this node a replica of `to`, and asks that node to become the primary. If `deadline_ms` is `None`, the
    /// target has `repl-timeout` to do so.
    fn swap_roles(&mut self, to: (String, i64), deadline_ms: Option<u64>, is_synced: bool, now_ms: u64) {
        let deadline_ms = deadline_ms.unwrap_or(now_ms + self.settings.timeout_s * 1000).max(now_ms + MIN_TAKEOVER_MS);
        self.actions.push(Action::FollowTarget { host: to.0.clone(), port: to.1 as u16 });
        self.failover = Failover::InProgress { to, deadline_ms, is_synced };
    }

    /// Whether the node that is asked to take over has acknowledged every write.
    pub(crate) fn is_successor_synced(&self) -> bool {
        matches!(self.failover, Failover::InProgress { is_synced: true, .. })
    }

    // The target's side

    /// Validates a PSYNC FAILOVER request. Returns `None` if the handshake carries any other request.
    pub(super) fn check_takeover(&self, handshake: &ReplicaHandshake) -> Option<Result<(), &'static str>> {
        let args = handshake.request.args();
        if !(args.is(0, "psync") && args.len() > 3 && args.is(3, "failover")) {
            return None;
        }
        let id = args.get(1);
        info!("Failover request received for replid {}.", String::from_utf8_lossy(&id[..id.len().min(64)]));
        // Compare the offsets as well as the ID: a restart from files keeps the ID, but may lose the latest writes.
        let next_byte = i64::try_from(self.stream.offset() + 1).ok();
        let lacks_writes = args.len() > 4 && args.is(4, "synced") && parse_i64(args.get(2)) > next_byte;
        Some(if self.is_primary() {
            Err("ERR PSYNC FAILOVER can't be sent to a master.")
        } else if !id.eq_ignore_ascii_case(self.stream.history().id().as_bytes()) {
            Err("ERR PSYNC FAILOVER replid must match my replid.")
        } else if lacks_writes {
            Err("ERR PSYNC FAILOVER offset is ahead of my offset.")
        } else {
            Ok(())
        })
    }

    /// Requests this node's promotion and parks the connection until it completes.
    pub(super) fn take_over(&mut self, id: LinkId, handshake: ReplicaHandshake) {
        if let Some((before, _)) = self.successor.replace((id, handshake)) {
            self.actions.push(Action::Close { link: before, reason: Reason::Resync });
        }
        self.actions.push(Action::PromoteSelf);
    }
}
