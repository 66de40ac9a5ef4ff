//! The value of `server-cpulist`, in the syntax of taskset(1).

use super::directives::Config;

/// The number of CPUs that an affinity mask can name.
const MAX_CPUS: usize = libc::CPU_SETSIZE as usize;

/// Parses a list such as `0,4-7,8-15:2`. The empty text is the empty list.
pub(super) fn parse(text: &str) -> Option<Vec<usize>> {
    let number = |digits: &str| digits.trim().parse::<usize>().ok().filter(|number| *number < MAX_CPUS);
    let mut is_listed = [false; MAX_CPUS];
    for part in text.split_terminator(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last, step) = (number(first)?, number(last)?, number(step)?);
        if first > last || step == 0 {
            return None;
        }
        (first..=last).step_by(step).for_each(|cpu| is_listed[cpu] = true);
    }
    Some((0..MAX_CPUS).filter(|cpu| is_listed[*cpu]).collect())
}

impl Config {
    /// Returns the CPUs of `server-cpulist` in ascending order. The result is empty if the directive is not set.
    pub(crate) fn listed_cpus(&self) -> Vec<usize> {
        parse(&self.server_cpulist).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_ranges_and_steps_are_parsed() {
        assert_eq!(parse(""), Some(Vec::new()));
        assert_eq!(parse("9,0-7:2,2-3"), Some(vec![0, 2, 3, 4, 6, 9]));
        for invalid in ["a", "3-1", "0-7:0", "1,,2", "-1", "0-", "1024"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
