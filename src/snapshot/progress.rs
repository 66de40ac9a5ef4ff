//! How far the transfer of a snapshot is, and how long the rest will take.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub done_bytes: u64,
    /// The exact or estimated size, or 0 if it is unknown.
    pub total_bytes: u64,
    pub elapsed_ms: u64,
}

impl Transfer {
    pub(crate) fn percent(self) -> f64 {
        if self.total_bytes == 0 { 0.0 } else { (self.done_bytes as f64 / self.total_bytes as f64).min(1.0) * 100.0 }
    }

    /// Returns the remaining time at the average rate so far, if the rate and the size are known.
    pub(crate) fn remaining_ms(self) -> Option<u64> {
        scale(self.elapsed_ms, self.total_bytes.checked_sub(self.done_bytes)?, self.done_bytes)
    }
}

/// Estimates the size of a snapshot of `total_keys` keys whose first `keys` took `bytes`. Returns 0 if that is unknown.
pub(crate) fn estimate_size(bytes: u64, keys: u64, total_keys: u64) -> u64 {
    scale(bytes, total_keys.max(keys), keys).filter(|_| total_keys > 0).unwrap_or(0)
}

/// Returns `value * numerator / denominator`, if INFO can show that as a signed number.
fn scale(value: u64, numerator: u64, denominator: u64) -> Option<u64> {
    let scaled = (u128::from(value) * u128::from(numerator)).checked_div(denominator.into())?;
    i64::try_from(scaled).ok().map(i64::unsigned_abs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_follow_the_keys_and_survive_any_announced_count() {
        let at = |keys, total_keys| {
            let transfer =
                Transfer { done_bytes: 500, total_bytes: estimate_size(500, keys, total_keys), elapsed_ms: 10 };
            (transfer.percent(), transfer.remaining_ms())
        };
        assert_eq!([at(5, 20), at(30, 20)], [(25.0, Some(30)), (100.0, Some(0))]);
        assert_eq!([at(0, 20), at(5, 0), at(1, u64::MAX)], [(0.0, None); 3]);
    }
}
