//! Shows that the checker can fail: each schedule breaks linearisability without one safety rule, and keeps it with
//! all rules.
//!
//! A schedule sets `group-timeout` so that a member suspects the primary only when the schedule needs it.

use super::history::History;
use super::model::{Action, Kind, Object};
use super::requests::{Layout, Outcome, Session};
use crate::common::{WAIT_TIMEOUT, is_test_build, skip};
use crate::group::support::{Group, Route, TIMEOUT_MS, poll};
use std::time::Duration;

const REGISTER: Object = Object { kind: Kind::Register, number: 0 };
const PATIENT_MS: &str = "60000";
/// How long a schedule waits for something that an intact group must never do.
const OBSERVATION: Duration = Duration::from_secs(1);

#[test]
fn async_durability_loses_an_acknowledged_write() {
    compare(Weakness::AsyncDurability, |run| {
        run.group.isolate(run.old);
        run.attempt(run.old, Action::Set { value: 2 });
        run.group[run.old].kill();
        run.elect_another();
    });
}

#[test]
fn without_the_lease_an_old_primary_answers_a_stale_read() {
    compare(Weakness::Omit("lease"), |run| {
        run.group.isolate(run.old);
        run.write(run.elect_another(), 2);
        run.attempt(run.old, Action::Get { key: 0 });
        run.group[run.old].kill();
    });
}

#[test]
fn without_fencing_an_old_primary_takes_the_group_back() {
    compare(Weakness::Omit("fencing"), |run| {
        run.group.isolate(run.old);
        run.write(run.elect_another(), 2);
        run.group.network().heal();
        run.attempt(run.old, Action::Get { key: 0 });
    });
}

#[test]
fn without_the_empty_restart_rule_a_lagging_member_wins() {
    compare(Weakness::Omit("empty-restart"), |run| {
        let others = run.group.others(run.old);
        let (lagging, restarted) = (others[0], others[1]);
        run.group.network().set_between(&[run.old], &[lagging], Route::Blackholed);
        run.write(run.old, 2);
        run.group.isolate(run.old);
        run.group[restarted].kill();
        run.group[restarted].lose_data();
        run.group[restarted].start();
        run.suspect_old_primary();
        if let Some((new, _)) = poll(run.patience, || run.group.find_primary(&others)) {
            run.attempt(new, Action::Get { key: 0 });
        }
        run.group.network().heal();
    });
}

#[derive(Clone, Copy, Debug)]
enum Weakness {
    AsyncDurability,
    /// A value of `BASALT_GROUP_OMIT`.
    Omit(&'static str),
}

/// Runs a schedule on an intact group, and on a weakened one.
fn compare(weakness: Weakness, schedule: fn(&mut Run)) {
    let can_omit = cfg!(feature = "omit-rules") && is_test_build();
    if matches!(weakness, Weakness::Omit(_)) && !can_omit {
        return skip("needs the test build with the feature omit-rules");
    }

    let mut intact = Run::start(None);
    schedule(&mut intact);
    intact.history.read_all_objects(Layout::Group, &intact.group);
    if let Some(violation) = intact.history.find_violation() {
        panic!("{violation}");
    }
    drop(intact);

    let mut weakened = Run::start(Some(weakness));
    schedule(&mut weakened);
    // A weakened group need not recover from its violation.
    let violation = weakened.history.find_violation().or_else(|| {
        weakened.history.read_all_objects(Layout::Group, &weakened.group);
        weakened.history.find_violation()
    });
    println!("{}", violation.unwrap_or_else(|| panic!("the checker finds no violation with {weakness:?}")));
}

/// A group of three members whose register has the value 1, and its history.
struct Run {
    group: Group,
    history: History,
    /// The first primary.
    old: usize,
    /// How long to wait for something that only a weakened group does.
    patience: Duration,
}

impl Run {
    fn start(weakness: Option<Weakness>) -> Run {
        let mut group = Group::prepare_proxied(3, &[("group-timeout", PATIENT_MS)]);
        for member in group.current() {
            match weakness {
                Some(Weakness::AsyncDurability) => group[member].configure("durability", "async"),
                Some(Weakness::Omit(rule)) => group[member].set_env("BASALT_GROUP_OMIT", rule),
                None => {}
            }
        }
        let group = group.started();
        let patience = if weakness.is_some() { WAIT_TIMEOUT } else { OBSERVATION };
        let run = Run { old: group.settle(), group, history: History::new(), patience };
        run.write(run.old, 1);
        run
    }

    fn suspect_old_primary(&self) {
        for member in self.group.others(self.old) {
            self.group[member].set("group-timeout", TIMEOUT_MS);
        }
    }

    /// Lets the other members replace the first primary, which stays patient. Returns the new primary.
    fn elect_another(&self) -> usize {
        self.suspect_old_primary();
        self.group.primary_among(&self.group.others(self.old))
    }

    /// Sets the register on a member that must acknowledge the write.
    fn write(&self, member: usize, value: i64) {
        assert!(self.repeat(member, Action::Set { value }, WAIT_TIMEOUT), "member {member} accepts no write");
    }

    /// Tries an action that an intact group may refuse or leave unanswered.
    fn attempt(&self, member: usize, action: Action) {
        self.repeat(member, action, self.patience);
    }

    /// Repeats an action until a member has answered it as a primary. Returns false after `timeout`.
    fn repeat(&self, member: usize, action: Action, timeout: Duration) -> bool {
        let answered = poll(timeout, || {
            let mut session = Session::open(Layout::Group, self.group[member].port, timeout)?;
            matches!(self.history.run(&mut session, REGISTER, action), Outcome::Done(_)).then_some(())
        });
        answered.is_some()
    }
}
