//! Checks that each shipped alert has a test that fires it. `tests/long.sh alerts` runs those tests with promtool.

use std::fs;

use crate::root;

/// Joins the files of `folder` whose names end with `suffix`.
fn read_all(folder: &str, suffix: &str) -> String {
    let paths = fs::read_dir(root().join(folder)).expect("a folder").map(|entry| entry.expect("an entry").path());
    let matching = paths.filter(|path| path.to_string_lossy().ends_with(suffix));
    matching.map(|path| fs::read_to_string(path).expect("a file")).collect()
}

#[test]
fn each_alert_has_a_test_that_fires_it() {
    let rules = read_all("deploy/monitoring", ".yml");
    let tests = read_all("tests/deploy", "-alerts.yml");
    let mut alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(!alerts.is_empty());
    alerts.retain(|alert| !tests.contains(&format!("labels: '{{alertname=\"{alert}\"")));
    assert!(alerts.is_empty(), "no test in tests/deploy/*-alerts.yml expects {alerts:?}");
}
