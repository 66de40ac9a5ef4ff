//! Shows that the random histories (see [`transactions`](super::transactions)) expose the lack of each safety rule of
//! sequenced commands. The same seeds pass with all rules.

use std::panic::catch_unwind;

use super::Disconnects;
use super::history::UNDECIDED;
use super::transactions::Scenario;
use crate::shard::sequenced::omission::{OMITTED, Rule};

/// Far more histories than it takes to expose any of the rules.
const MAX_HISTORIES: u64 = 1000;

fn assert_checker_notices(rule: Rule) {
    OMITTED.set(Some(rule));
    // Without a rule, the shards' own assertions may fail too. Only the checker's verdict counts.
    let objection = |seed| Some((seed, catch_unwind(|| Scenario::new(seed, Disconnects::Random).run()).ok()?.err()?));
    let found = (0..MAX_HISTORIES).filter_map(objection).find(|(_, problem)| !problem.contains(UNDECIDED));
    OMITTED.set(None);
    let (seed, problem) = found.unwrap_or_else(|| panic!("the checker accepts every history without {rule:?}"));
    println!("without {rule:?}, seed {seed}: {problem}");
}

#[test]
fn without_catching_up_a_read_misses_a_write() {
    assert_checker_notices(Rule::CatchUp);
}

#[test]
fn without_the_order_shards_disagree() {
    assert_checker_notices(Rule::Order);
}

#[test]
fn without_the_lock_check_a_bundle_cuts_into_a_transaction() {
    assert_checker_notices(Rule::LockCheck);
}
