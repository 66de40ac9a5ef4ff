//! A member's self-check: it tries what a failover will need from it, and what a calm group never uses.
//!
//! The member writes its state file, waits for an answer from its shards and its append-only file, and opens a new link
//! to each member that is up. Checks run periodically, so that `problem` names a fault in advance. They also run before
//! each hand-over, so that the primary gives up its role only to members that can take it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Group, Health, Trouble};

/// The interval between checks. Each costs one synced write, and one connection per member.
pub const CHECK_INTERVAL_MS: u64 = 10_000;
/// The interval while a member refuses new links, so that the warning ends soon after its cause.
const RECHECK_INTERVAL_MS: u64 = 2000;

#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    began_ms: u64,
    /// The latest check that a primary has requested, and the latest one that this member's disk and shards passed.
    requested: u64,
    passed: u64,
    /// Whether the write of the state file has yet to begin.
    pub wants_save: bool,
    /// Whether the driver has yet to start its part.
    is_new: bool,
    /// The addresses that have not answered a probe yet, each with the time of its first unanswered one.
    probing: BTreeMap<String, u64>,
    /// The reason for each address whose last probe has failed.
    refusals: BTreeMap<String, String>,
}

impl Check {
    pub(super) fn new(now_ms: u64) -> Check {
        Check { began_ms: now_ms, ..Check::default() }
    }

    pub(super) fn refusal(&self, address: &str) -> Option<&str> {
        self.refusals.get(address).map(String::as_str)
    }
}

impl Group {
    /// Returns the addresses to probe, if a check has begun. The driver must also ask the shards for a sign of life.
    pub(crate) fn take_check(&mut self) -> Option<BTreeSet<String>> {
        std::mem::take(&mut self.check.is_new).then(|| self.check.probing.keys().cloned().collect())
    }

    /// Records whether a new link to `address` could be opened and logged in to.
    pub(crate) fn on_probed(&mut self, address: &str, result: Result<(), String>) {
        self.check.probing.remove(address);
        match result {
            Ok(()) => self.check.refusals.remove(address),
            Err(reason) => self.check.refusals.insert(address.to_owned(), reason),
        };
    }

    /// Returns the check for which the primary is waiting.
    pub(super) fn requested_check(&self) -> Option<u64> {
        match &self.tenure {
            Some(tenure) => tenure.requested_check(),
            None => self.peers.up(self.appointed()?)?.health.requested_check,
        }
    }

    pub(super) fn step_check(&mut self) {
        let requested = self.requested_check().filter(|requested| *requested != self.check.requested);
        let interval_ms = if self.check.refusals.is_empty() { CHECK_INTERVAL_MS } else { RECHECK_INTERVAL_MS };
        let is_due = self.now_ms >= self.check.began_ms + interval_ms;
        // An election must not wait for the write of a periodic check.
        if requested.is_some() || is_due && self.primary_state().is_some() {
            self.begin_check(requested);
        }
        let Group { check, peers, now_ms, .. } = self;
        check.probing.retain(|address, _| peers.up_at(address).is_some());
        check.refusals.retain(|address, _| peers.up_at(address).is_some());
        for (address, _) in check.probing.iter().filter(|(_, at_ms)| *now_ms >= *at_ms + self.settings.stall_timeout_ms)
        {
            check.refusals.entry(address.clone()).or_insert_with(|| "it does not answer".to_owned());
        }
        let has_saved = !check.wants_save && self.saving.is_none() && self.save_failure.is_none();
        // A script's wait is dated by its running time, so its start moves forward while the script is suspended.
        let is_recent = |(since_ms, trouble)| since_ms >= check.began_ms && trouble != Trouble::ScriptRuns;
        if has_saved && self.data.longest_wait.is_none_or(is_recent) {
            check.passed = check.requested;
        }
    }

    fn begin_check(&mut self, requested: Option<u64>) {
        for address in self.addresses().into_iter().map(str::to_owned).collect::<Vec<_>>() {
            self.check.probing.entry(address).or_insert(self.now_ms);
        }
        let check = &mut self.check;
        (check.began_ms, check.requested) = (self.now_ms, requested.unwrap_or(check.requested));
        (check.wants_save, check.is_new) = (true, true);
    }

    /// Returns this member's statements about its health.
    pub(super) fn health(&self) -> Health {
        let is_awaited = self.requested_check().is_some();
        Health {
            trouble: self.troubles.own(),
            requested_check: self.tenure.as_ref().and_then(|tenure| tenure.requested_check()),
            passed_check: Some(if is_awaited { self.check.passed } else { 0 }),
            probing: self.check.probing.keys().filter(|_| is_awaited).cloned().collect(),
            refused_by: self.check.refusals.keys().cloned().collect(),
            clock_origin_ms: self.data.clock_origin_ms,
            users: 0,
            settings: self.settings.digests.clone(),
        }
    }
}
