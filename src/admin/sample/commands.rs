//! The time by command, from the difference between two readings of `INFO commandstats`.

use super::frame::{Panel, Row, count, microseconds, printable};
use super::{InfoSnapshot, MAX_ROWS, OWN_COMMANDS};
use crate::base::sort::IndirectSort;

pub(super) fn time_by_command(now: &InfoSnapshot, before: Option<&InfoSnapshot>) -> Panel {
    let rates = |name| {
        let rate = |part| now.rate_in_line(before, &format!("cmdstat_{name}"), part);
        (name, rate("calls"), rate("rejected_calls") + rate("failed_calls"), rate("usec"))
    };
    let used = now.names_after("cmdstat_").filter(|name| !OWN_COMMANDS.contains(name)).map(rates);
    let mut used: Vec<_> = used.filter(|(_, calls, errors, _)| calls + errors > 0.0).collect();
    used.indirect_sort_by(|a, b| b.3.total_cmp(&a.3));
    let total_us = used.iter().map(|it| it.3).sum();
    let row = |&(name, calls, errors, us): &(&str, f64, f64, f64)| {
        let mean = microseconds(if calls > 0.0 { us / calls } else { 0.0 });
        Row::new([printable(name), count(errors), count(calls), mean, microseconds(us)]).with_bar(us, total_us)
    };
    let note = if used.is_empty() { "No commands" } else { "since the last sample" };
    Panel { note: note.into(), rows: used.iter().take(MAX_ROWS).map(row).collect() }
}
