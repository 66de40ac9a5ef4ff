//! Repairs between simulated nodes: a fault at each step, and proof that the checks notice a wrong repair.

use std::collections::BTreeSet;

use super::node::{Node, Role, World};
use super::{Fault, Faults, Simulation, interrupt_at_every_step};
use crate::base::transit::Headroom;
use crate::keyspace::take_name;
use crate::resp::write_command;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The replica keeps the keys that the primary lacks.
    NoDeletions,
    /// The replica does not list its own writes.
    EmptyList,
}

pub(super) fn names_in(mut blocks: &[u8]) -> BTreeSet<Vec<u8>> {
    std::iter::from_fn(|| take_name(&mut blocks)).map(<[u8]>::to_vec).collect()
}

pub(super) fn ample_headroom() -> Headroom {
    let mut headroom = Headroom::default();
    headroom.bytes = 1 << 30;
    headroom
}

impl Node {
    /// Does one step of the search for keys that differ. Returns whether more is left.
    pub(super) fn advance_repairs(&mut self, world: &mut World) -> bool {
        let has_work = self.machine.has_repairs() && self.machine.advance_repairs(&world.commands, world.now_ms);
        let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.link.is_listing()) else {
            return has_work;
        };
        let mut bytes = upstream.link.list_written_keys(self.machine.stream(), &world.commands, world.now_ms);
        if world.flaw == Some(Flaw::EmptyList) {
            bytes.clear();
            write_command(&mut bytes, 3, ["REPLCONF", "repair-end", "0"].into_iter().map(str::as_bytes));
        }
        self.send_upstream(&bytes, world);
        true
    }
}

impl Simulation {
    /// Lets nodes 0 and 1 take different writes, and runs until node 1 has refused node 0 a partial resync.
    pub(super) fn diverge(&mut self) {
        self.prepare_operation();
        self.nodes[1].promote(&mut self.world);
        self.step_until("node 1 is not promoted", |it| it.nodes[1].role == Role::Primary);
        for node in [0, 1, 0, 0] {
            self.written += 1;
            self.nodes[node].write(&mut self.world, self.setting.value_bytes, self.written);
        }
        // Otherwise most histories would have a FLUSHDB, or a write to every key.
        self.setting.write_every = 30;
        self.run_replicaof(0, 1);
        self.step_until("node 0 does not connect", |it| it.nodes[1].machine.counters().sync_partial_err > 0);
    }
}

#[test]
fn a_repair_may_be_interrupted_at_every_step() {
    let faults = |after, fault, victim| Faults::InRepair { after, fault, victim };
    interrupt_at_every_step(120, faults, |summary| summary.repairs > 0 && summary.held_frames > 0);
}

#[test]
fn the_checks_notice_a_broken_repair() {
    let fails = |seed, flaw| {
        let run = || {
            let mut simulation = Simulation::new(seed, Faults::InRepair { after: 200, fault: Fault::Cut, victim: 0 });
            simulation.world.flaw = flaw;
            simulation.run()
        };
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err()
    };
    for flaw in [Flaw::NoDeletions, Flaw::EmptyList] {
        assert!((0..50).any(|seed| fails(seed, Some(flaw)) && !fails(seed, None)), "{flaw:?}");
    }
}
