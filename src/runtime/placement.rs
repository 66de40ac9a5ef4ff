//! Chooses the CPU of each executor for `pin yes`, from the topology that glommio reads.
//!
//! The control executor's core is the last core of the first NUMA node. The executor is bound to the last CPU of the
//! order, if there are [`MIN_CPUS_FOR_CONTROL_CPU`] and no shard needs that CPU.
//!
//! Invariants
//! - Shards take whole cores first, NUMA node by NUMA node, and only then the cores' other hyperthreads.
//! - The control executor has a core of its own, which shards take only when no other CPU is left.
//! - A shard's CPU does not depend on the number of shards, so adding shards moves none.
//!
//! glommio's pool placements give other orders: `MaxPack` fills a core's hyperthreads first, and `MaxSpread` alternates
//! between nodes, although often only the first few shards are active.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use glommio::{CpuLocation, CpuSet};
use tracing::warn;

use super::Cpus;
use crate::base::sort::IndirectSort;

/// With fewer CPUs, the control executor is not pinned.
const MIN_CPUS_FOR_CONTROL_CPU: usize = 4;
/// With fewer cores, none is kept from the shards.
const MIN_CORES_FOR_CONTROL_CORE: usize = 4;

/// The CPUs in the order in which shards take them. The last is for the control executor. The default pins nothing.
#[derive(Default)]
pub(crate) struct CpuOrder(Vec<usize>);

impl CpuOrder {
    /// Orders the `available` CPUs by this host's topology. If that is unknown, they keep their order.
    pub(crate) fn of_host(available: &[usize]) -> CpuOrder {
        read_topology().and_then(|topology| CpuOrder::new(topology, available)).unwrap_or_else(|reason| {
            warn!("'pin' takes the CPUs by number, because /sys does not show their topology: {reason}");
            CpuOrder(available.to_vec())
        })
    }

    fn new(topology: CpuSet, available: &[usize]) -> Result<CpuOrder, String> {
        let mut cores: BTreeMap<_, Vec<&CpuLocation>> = BTreeMap::new();
        for cpu in available {
            let at = topology.iter().find(|at| at.cpu == *cpu).ok_or_else(|| format!("CPU {cpu} is missing"))?;
            // A core's number can repeat in another package.
            cores.entry((at.numa_node, at.package, at.cache_domain, at.core)).or_default().push(at);
        }
        let mut cores: Vec<_> = cores.into_values().collect();
        // The control executor reads the writes of all active shards, so it stays on the node of the first ones.
        let on_first_node = cores.iter().take_while(|core| core[0].numa_node == cores[0][0].numa_node).count();
        let control_core = (cores.len() >= MIN_CORES_FOR_CONTROL_CORE).then(|| cores.remove(on_first_node - 1));
        let mut threads: Vec<_> = cores.into_iter().flat_map(|core| core.into_iter().enumerate()).collect();
        threads.indirect_sort_by_key(|(rank_in_core, _)| *rank_in_core);
        let order = threads.into_iter().map(|(_, at)| at).chain(control_core.unwrap_or_default());
        Ok(CpuOrder(order.map(|at| at.cpu).collect()))
    }

    /// Returns the CPUs for `shards` shards. More shards than CPUs are not pinned, because the kernel's scheduler is
    /// better at sharing CPUs.
    pub(crate) fn place(&self, shards: usize) -> Cpus {
        let cpus = &self.0;
        Cpus {
            shards: (0..shards).map(|shard| (shards <= cpus.len()).then(|| cpus[shard])).collect(),
            replication: cpus.last().copied().filter(|_| shards < cpus.len() && cpus.len() >= MIN_CPUS_FOR_CONTROL_CPU),
        }
    }
}

fn read_topology() -> Result<CpuSet, String> {
    match malformed_cache_list() {
        Some(path) => Err(format!("{} is not a list of CPUs", path.display())),
        None => CpuSet::online().map_err(|error| error.to_string()),
    }
}

/// Finds a `shared_cpu_list` on which glommio's parser would loop forever, such as one that a sandbox has emptied.
fn malformed_cache_list() -> Option<PathBuf> {
    let children = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_list = |line: &str| line.is_empty() || line.split(',').flat_map(|range| range.splitn(2, '-')).all(is_number);
    children(Path::new("/sys/devices/system/cpu"))
        .flat_map(|cpu| children(&cpu.join("cache")))
        .map(|cache| cache.join("shared_cpu_list"))
        .find(|path| fs::read_to_string(path).is_ok_and(|text| !text.strip_suffix('\n').is_some_and(is_list)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a host with `cpus` CPUs, for each of which `locate` gives the NUMA node, the package and the core.
    fn host(cpus: usize, locate: fn(usize) -> [usize; 3]) -> CpuSet {
        let location = |cpu| {
            let [numa_node, package, core] = locate(cpu);
            CpuLocation { cpu, core, package, numa_node, cache_domain: 0 }
        };
        (0..cpus).map(location).collect()
    }

    fn order(cpus: usize, locate: fn(usize) -> [usize; 3]) -> CpuOrder {
        CpuOrder::new(host(cpus, locate), &Vec::from_iter(0..cpus)).unwrap()
    }

    #[test]
    fn whole_cores_come_first_and_the_control_core_last() {
        assert_eq!(order(8, |cpu| [0, 0, cpu / 2]).0, [0, 2, 4, 1, 3, 5, 6, 7]);
        assert_eq!(order(8, |cpu| [0, 0, cpu % 4]).0, [0, 1, 2, 4, 5, 6, 3, 7]);
        assert_eq!(order(7, |cpu| [0, 0, if cpu < 4 { cpu / 2 } else { cpu }]).0, [0, 2, 4, 5, 1, 3, 6], "hybrid");
        assert_eq!(order(8, |cpu| [0, cpu / 2, 0]).0, [0, 2, 4, 1, 3, 5, 6, 7], "one core per package");
        assert_eq!(order(4, |cpu| [0, 0, cpu / 2]).0, [0, 2, 1, 3], "too few cores to keep one");
    }

    #[test]
    fn nodes_fill_one_after_another() {
        assert_eq!(order(12, |cpu| [cpu % 2, cpu % 2, cpu % 6]).0, [0, 2, 1, 3, 5, 6, 8, 7, 9, 11, 4, 10]);
    }

    #[test]
    fn only_available_cpus_are_used() {
        let within = |available| CpuOrder::new(host(8, |cpu| [0, 0, cpu / 2]), available).map(|order| order.0);
        assert_eq!(within(&[2, 3, 5]), Ok(vec![2, 5, 3]));
        assert_eq!(within(&[]), Ok(vec![]));
        assert!(within(&[7, 8]).is_err());
    }

    #[test]
    fn adding_shards_moves_no_executor_until_the_cpus_run_out() {
        let large = order(8, |cpu| [0, 0, cpu / 2]);
        for shards in 1..8 {
            assert_eq!(large.place(shards).shards, large.place(8).shards[..shards]);
            assert_eq!(large.place(shards).replication, Some(7));
        }
        assert_eq!(large.place(8).replication, None);
        assert_eq!(large.place(9).shards, [None; 9]);
        assert_eq!(order(2, |cpu| [0, 0, cpu]).place(1).replication, None);
    }
}
