//! Deterministic simulation of the production [`GroupCluster`](super::GroupCluster). Each group is a world of
//! `group/simulator/`, with the production `Group`. This folder adds models of the driver ([`node`]), the [`shards`],
//! the [`copy`] and the [`network`] between groups.
//!
//! A history has random [`faults`] and requests while clients write, delete and flush, and the [`oracle`] judges every
//! read. Then all transfers must end. [`transfers`], [`losses`], [`users`] and [`limits`] have directed histories.
//!
//! `BASALT_TRANSFER_HISTORIES` (default 8) sets the number of histories. `BASALT_TEST_SEED` repeats one, or with
//! `BASALT_TRANSFER_HISTORIES` is the first.

mod cluster;
mod copy;
mod faults;
mod fuzz;
pub(crate) mod fuzz_entries;
mod limits;
mod losses;
mod network;
mod node;
mod operator;
mod oracle;
mod scale;
mod shards;
mod transfers;
mod users;

use crate::group::simulator::number_from_environment;
use crate::slots::{Ranges, SLOTS};

const MEMBERS: usize = 3;
/// Each key stands for an equal share of the slots, and lies in the first of them.
const KEYS: usize = 8;

/// A node's group, and its host in that group's world.
type Place = (usize, usize);

fn places(group: usize) -> impl Iterator<Item = Place> {
    (0..MEMBERS).map(move |host| (group, host))
}

fn name(group: usize) -> String {
    format!("g{group}")
}

fn address((group, host): Place) -> String {
    format!("g{group}:{host}")
}

fn place_at(address: &str) -> Option<Place> {
    let (group, host) = address.strip_prefix('g')?.split_once(':')?;
    Some((group.parse().ok()?, host.parse().ok()?))
}

fn slot_of(key: usize) -> u16 {
    SLOTS / KEYS as u16 * key as u16
}

fn slots_of(key: usize) -> Ranges {
    Ranges::all().within(&(slot_of(key)..slot_of(key + 1)))
}

fn keys_in(slots: &Ranges) -> impl Iterator<Item = usize> {
    (0..KEYS).filter(|key| slots.contains(slot_of(*key)))
}

#[test]
fn random_histories_keep_every_key_and_end_every_transfer() {
    let first = number_from_environment("BASALT_TEST_SEED");
    let count = number_from_environment("BASALT_TRANSFER_HISTORIES").unwrap_or(if first.is_some() { 1 } else { 8 });
    let (mut events, mut failures) = (std::collections::BTreeMap::<_, u64>::new(), Vec::new());
    for seed in (first.unwrap_or(0)..).take(count as usize) {
        match std::panic::catch_unwind(|| faults::run_history(seed)) {
            Ok(cluster) => cluster.events.iter().for_each(|(kind, count)| *events.entry(*kind).or_default() += count),
            Err(_) => failures.push(seed),
        }
    }
    println!("{count} histories: {events:?}");
    assert!(failures.is_empty(), "repeat with BASALT_TEST_SEED set to one of {failures:?}");
    assert!(
        count < 8 || ["transfers", "aborts", "failovers", "revocations"].iter().all(|kind| events.contains_key(kind))
    );
}
