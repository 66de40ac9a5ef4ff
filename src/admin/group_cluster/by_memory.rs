//! `rebalance --by-memory`: measures, moves, and measures again. It reports only what it has measured last.

use std::io::{self, Write};

use super::Tool;
use super::admission::Admission;
use super::level::EVEN_PERCENT;
use super::memory::Weights;
use super::plan::Layout;
use super::view::View;
use crate::base::terminal;
use crate::observe::info::bytes_to_human;

/// The most plans in one run. A plan can miss, because clients write, targets evict, and a copy may be more compact.
const MAX_PLANS: usize = 3;

pub(super) fn rebalance(tool: &mut Tool, seed: View) -> io::Result<()> {
    let mut groups = vec![seed];
    let mut plans = 0;
    loop {
        groups = tool.await_transfers(&groups)?;
        let admission = tool.retry(|nodes| Admission::check(nodes, &groups, false))?;
        let Some(weights) = tool.retry(|nodes| nodes.measure(&groups))? else {
            return follow_estimate(tool, &groups, &admission);
        };
        let size = |group: &View| format!("'{}' has {}", group.name, bytes_to_human(weights.of(&group.own.slots)));
        writeln!(terminal::stdout(), "Measured: {}", groups.iter().map(size).collect::<Vec<_>>().join(", "))?;
        let mut layout = Layout::of(&groups);
        let moves = layout.level(&weights);
        if !moves.is_empty() && plans == MAX_PLANS {
            return Err(io::Error::other(format!(
                "The data is still uneven after {MAX_PLANS} plans, because it changes or is evicted while it moves"
            )));
        }
        tool.carry_out(&groups, &admission, &moves)?;
        if moves.is_empty() || tool.is_dry_run {
            return tool.conclude(&verdict(&layout, &weights, groups.len()));
        }
        plans += 1;
    }
}

fn verdict(layout: &Layout, weights: &Weights, groups: usize) -> String {
    match layout.obstacle(weights) {
        None => format!("The data is divided evenly among {groups} groups, within {EVEN_PERCENT} % of the mean"),
        Some(slot) => format!(
            "The data stays uneven: slot {slot} has {}, and cannot be split. CLUSTER GETKEYSINSLOT lists its keys",
            bytes_to_human(weights.of_slot(slot))
        ),
    }
}

fn follow_estimate(tool: &mut Tool, groups: &[View], admission: &Admission) -> io::Result<()> {
    writeln!(
        terminal::stderr(),
        "Warning: a primary's release cannot measure slots, so its keys count as equally large"
    )?;
    let weights = tool.retry(|nodes| nodes.weigh(groups))?;
    tool.carry_out(groups, admission, &Layout::of(groups).level(&weights))?;
    tool.conclude("The slots follow an estimate, and the result is not checked. Run this again after the upgrade")
}
