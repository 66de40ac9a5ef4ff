//! Percentiles of the commands that ran between two replies to LATENCY HISTOGRAM.

use std::collections::BTreeMap;

use super::{Client, Failure, OWN_COMMANDS, entry, number, pairs, query};

const QUANTILES: [f64; 3] = [0.5, 0.99, 0.999];

/// Call counts, keyed by the bucket's upper bound in microseconds.
type Buckets = BTreeMap<u64, f64>;

#[derive(Default)]
pub(super) struct Latency {
    before: Option<Buckets>,
}

impl Latency {
    pub(super) fn sample(&mut self, client: &mut Client) -> Result<Option<[u64; 3]>, Failure> {
        let before = self.before.take();
        let commands = query(client, &["LATENCY", "HISTOGRAM"])?;
        let now = self.before.insert(Buckets::new());
        for (_, command) in
            pairs(&commands).filter(|(name, _)| !OWN_COMMANDS.contains(&name.text().unwrap_or_default()))
        {
            let mut below = 0.0;
            for (edge, cumulative) in pairs(entry(command, "histogram_usec")) {
                *now.entry(number(edge) as u64).or_default() += number(cumulative) - below;
                below = number(cumulative);
            }
        }
        Ok(before.and_then(|before| percentiles(&before, now)))
    }
}

/// Returns the latency percentiles of the commands that ran between two histogram readings. Returns `None` if no
/// command ran or the counters were reset.
fn percentiles(before: &Buckets, now: &Buckets) -> Option<[u64; 3]> {
    if before.iter().any(|(edge, calls)| now.get(edge) < Some(calls)) {
        return None;
    }
    let new = || now.iter().map(|(edge, calls)| (*edge, calls - before.get(edge).unwrap_or(&0.0)));
    let total: f64 = new().map(|(_, calls)| calls).sum();
    let [p50, p99, p999] = QUANTILES.map(|quantile| {
        let mut seen = 0.0;
        new().find_map(|(edge, calls)| {
            seen += calls;
            (seen > 0.0 && seen >= total * quantile).then_some(edge)
        })
    });
    Some([p50?, p99?, p999?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_only_calls_since_the_previous_reading() {
        let before = Buckets::from([(1, 1e6), (528, 500.0)]);
        let now = Buckets::from([(1, 1e6), (4, 900.0), (16, 95.0), (528, 505.0)]);
        assert_eq!(percentiles(&before, &now), Some([4, 16, 528]));
        assert_eq!(percentiles(&now, &now), None);
        assert_eq!(percentiles(&now, &before), None);
    }
}
