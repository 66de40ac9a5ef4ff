//! Shows that the random histories (see [`transactions`](super::transactions)) expose the lack of each safety rule of
//! sequenced commands. The same seeds pass with all rules.

use std::panic::{RefUnwindSafe, catch_unwind};

use super::Disconnects;
use super::history::UNDECIDED;
use super::transactions::Scenario;
use crate::shard::sequenced::omission::{OMITTED, Rule};

/// Far more histories than it takes to expose any of the rules.
const MAX_HISTORIES: u64 = 1000;

/// Runs histories after `weaken` until the checker rejects one.
fn assert_checker_objects(weaken: impl Fn(&Scenario) + RefUnwindSafe) {
    let run = |seed| {
        let scenario = Scenario::new(seed, Disconnects::Random);
        weaken(&scenario);
        scenario.run()
    };
    // Without a rule, the shards' own assertions may fail too. Only the checker's verdict counts.
    let objection = |seed| Some((seed, catch_unwind(|| run(seed)).ok()?.err()?));
    let found = (0..MAX_HISTORIES).filter_map(objection).find(|(_, problem)| !problem.contains(UNDECIDED));
    OMITTED.set(None);
    let (seed, problem) = found.expect("the checker accepts every history");
    println!("seed {seed}: {problem}");
}

fn assert_checker_notices(rule: Rule) {
    assert_checker_objects(|_| OMITTED.set(Some(rule)));
}

#[test]
fn without_sequencing_a_pipeline_takes_effect_out_of_order() {
    assert_checker_objects(|scenario| scenario.world.relax_pipeline_order());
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
