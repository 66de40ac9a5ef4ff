//! Two groups, a transfer between them that a test can stop at each stage, and the values that all keys must have.

use crate::common::{Conn, Reply, slot_of, wait_until};
use crate::group::support::{Cluster, Member, Route, key_in};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The slots that move back and forth. They include those of the hash tag `{b}`.
pub(super) const MOVING: RangeInclusive<u16> = 0..=5999;
const KEYS: usize = 24;
/// A busy machine must cause no failover and no abort. A kill is still noticed at once.
const PATIENT: [(&str, &str); 2] = [("group-timeout", "5000"), ("cluster-manual-failover-timeout", "60000")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The target has the snapshot, and follows the writes.
    Copy,
    /// The source has closed the slots and sent its last write.
    Closed,
    /// The source has not learnt that the target is prepared.
    Prepared,
    /// The target has not learnt that the source has given the slots.
    Given,
    /// The source has not learnt that the target serves.
    Owned,
    /// The source still has the keys, because its writes are paused.
    Purging,
}

impl Stage {
    pub(super) const ALL: [Stage; 6] =
        [Stage::Copy, Stage::Closed, Stage::Prepared, Stage::Given, Stage::Owned, Stage::Purging];
}

pub(super) struct Scene {
    pub cluster: Cluster,
    /// The group that had `MOVING` after the last `finish`, and the other one.
    pub source: usize,
    pub target: usize,
    /// `None` is a deleted key.
    expected: BTreeMap<String, Option<String>>,
    version: usize,
}

impl Scene {
    pub(super) fn start(directives: &[(&str, &str)]) -> Scene {
        let cluster = Cluster::start_proxied(2, &[&PATIENT, directives].concat());
        Scene { cluster, source: 0, target: 1, expected: BTreeMap::new(), version: 0 }
    }

    /// Sets half of the keys, deletes a quarter, and leaves the others.
    pub(super) fn write(&mut self) {
        self.version += 1;
        let (mut router, value) = (self.cluster.router(), self.version.to_string());
        for number in 0..KEYS {
            let key = format!("key{number}");
            let (reply, value) = match (number + self.version) % 4 {
                0 => (router.run(&["DEL", &key]), None),
                1 | 2 => (router.run(&["SET", &key, &value]), Some(value.clone())),
                _ => continue,
            };
            assert!(reply.as_ref().is_ok_and(|reply| !reply.is_error()), "{key}: {reply:?}");
            self.expected.insert(key, value);
        }
    }

    /// Expects the keys of these slots to be gone.
    pub(super) fn expect_empty(&mut self, is_affected: impl Fn(u16) -> bool) {
        let affected = self.expected.iter_mut().filter(|(key, _)| is_affected(slot_of(key.as_bytes())));
        affected.for_each(|(_, value)| *value = None);
    }

    /// Returns an existing key of a moving slot.
    pub(super) fn moving_key(&self) -> String {
        let mut existing = self.expected.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key);
        existing.find(|key| MOVING.contains(&slot_of(key.as_bytes()))).expect("a moving key").clone()
    }

    /// Returns a key that never leaves a group, and that the scene does not check.
    pub(super) fn staying_key(&self, group: usize) -> String {
        let last = *self.cluster.share(group).end();
        key_in(last - 1000..=last)
    }

    /// Starts a transfer, with writes before and during its copy, and stops it at `stage`.
    pub(super) fn reach(&mut self, stage: Stage) {
        println!("a transfer from g{} until {stage:?}", self.source);
        self.write();
        self.begin();
        self.write();
        self.advance(stage);
    }

    /// Starts a transfer, and stops it at `Stage::Copy`.
    pub(super) fn begin(&self) {
        self.ok(self.source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        self.ok(self.target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
        self.cluster.begin_move(self.source, self.target, MOVING);
        self.wait_for_copy("waiting-to-pause");
    }

    /// Takes a transfer from `Stage::Copy` to `stage`.
    pub(super) fn advance(&self, stage: Stage) {
        let (source, target) = (self.source, self.target);
        if stage >= Stage::Closed {
            self.ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
            self.wait_for_copy("failover-paused");
        }
        if stage >= Stage::Prepared {
            // After a round trip through its one thread, the proxy has forwarded the last write.
            Conn::try_open(&self.primary(source).address).unwrap().ok("INFO cluster");
            self.set_routes_from(source, Route::Blackholed);
            self.set_routes_from(target, Route::Blackholed);
            self.ok(target, "DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
            self.wait_for(target, "prepared");
        }
        if stage >= Stage::Given {
            self.set_routes_from(target, Route::Open);
            self.wait_for(source, "given");
        }
        if stage >= Stage::Owned {
            self.set_routes_from(target, Route::Blackholed);
            self.set_routes_from(source, Route::Open);
            self.wait_for(target, "none");
        }
        if stage >= Stage::Purging {
            self.ok(source, "CLIENT PAUSE 60000 WRITE");
            self.set_routes_from(target, Route::Open);
            self.wait_for(source, "purging");
        }
    }

    /// Takes away everything that stops the transfer.
    pub(super) fn release(&self) {
        self.cluster[0].network().heal();
        for group in &self.cluster.groups {
            for member in group.current().into_iter().filter(|&member| group[member].is_up()) {
                let mut conn = group[member].conn();
                conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
                conn.ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
                conn.ok("CLIENT UNPAUSE");
            }
        }
    }

    /// Lets the transfer end, and checks all slots and keys. Returns whether the slots have moved.
    #[track_caller]
    pub(super) fn finish(&mut self) -> bool {
        self.cluster.groups.iter().for_each(|group| _ = group.settle());
        self.release();
        self.check();
        let has_moved = self.cluster.owned_slots(self.target).contains(MOVING.start());
        if has_moved {
            (self.source, self.target) = (self.target, self.source);
        }
        has_moved
    }

    /// Finishes a transfer that must fail for this reason.
    #[track_caller]
    pub(super) fn assert_aborted(&mut self, reason: &str) {
        assert!(!self.finish(), "the slots have moved");
        let errors = [0, 1].map(|group| self.cluster.info(group).text("cluster_transfer_last_error").to_owned());
        assert!(errors.iter().any(|error| error.contains(reason)), "{errors:?}");
    }

    #[track_caller]
    pub(super) fn check(&self) {
        self.cluster.assert_ownership();
        let mut router = self.cluster.router();
        for (key, value) in &self.expected {
            let reply = router.run(&["GET", key]).unwrap();
            assert_eq!(&(!reply.is_nil()).then(|| reply.text()), value, "{key} in slot {}", slot_of(key.as_bytes()));
        }
    }

    /// Sets the routes from one group to the other.
    pub(super) fn set_routes_from(&self, group: usize, route: Route) {
        for from in self.cluster[group].nodes() {
            self.cluster[1 - group].nodes().into_iter().for_each(|to| self.cluster[0].network().set(from, to, route));
        }
    }

    /// Waits until a group's record has its transfer at `stage`.
    #[track_caller]
    pub(super) fn wait_for(&self, group: usize, stage: &str) {
        wait_until(&format!("g{group} is at '{stage}'"), || self.cluster.field(group, "transfer") == stage);
    }

    /// Waits until the source's copy is in a state of CLUSTER GETSLOTMIGRATIONS.
    #[track_caller]
    pub(super) fn wait_for_copy(&self, state: &str) {
        let mut conn = self.cluster.conn(self.source);
        wait_until(&format!("the copy is at '{state}'"), || {
            conn.ok("CLUSTER GETSLOTMIGRATIONS").items().iter().any(|job| job.get("state").unwrap().text() == state)
        });
    }

    #[track_caller]
    pub(super) fn primary(&self, group: usize) -> &Member {
        &self.cluster[group][self.cluster[group].primary()]
    }

    #[track_caller]
    pub(super) fn ok(&self, group: usize, line: &str) -> Reply {
        self.cluster.conn(group).ok(line)
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, group: usize, line: &str, text: &str) {
        let reply = self.cluster.conn(group).cmd(line);
        assert!(reply.is_error() && reply.text().contains(text), "{line} on g{group}: {reply:?}");
    }

    /// Kills all members of both groups in the same moment.
    pub(super) fn kill_all(&mut self) {
        self.on_members(&[0, 1], |member| member.server().signal(libc::SIGKILL));
        self.on_members(&[0, 1], |member| _ = member.wait_for_end());
    }

    pub(super) fn on_members(&mut self, groups: &[usize], action: impl Fn(&mut Member)) {
        for &group in groups {
            self.cluster[group].current().into_iter().for_each(|member| action(&mut self.cluster[group][member]));
        }
    }
}
