//! A core's side of replication and persistence: the node's role, what a core and the replication executor ask of each other, and the barrier at which all
//! cores do something at once. Links, PSYNC and files are in `crate::replication`.

mod apply;
pub mod barrier;
pub mod control;
mod late_reads;
pub mod orders;
mod redirect;
pub mod role;
pub mod role_change;

use crate::config::PrimaryAddress;

#[derive(Default)]
pub struct Replication {
    role: role::Role,
    /// The target of the last change of role, which the configuration learns only afterwards.
    pub primary: Option<PrimaryAddress>,
    loading: role::Loading,
    applier: apply::Applier,
    late_reads: late_reads::LateReads,
}

#[cfg(test)]
impl Replication {
    pub fn is_applying(&self) -> bool {
        self.applier.is_busy
    }
}
