//! The `basalt_group_*` metrics, from `INFO group`. Each has the label `group_name`.

use super::text::{Exposition, Labels};
use super::{Fields, add, labels, parse_name_value_pairs, table};
use crate::observe::group::GroupState;

/// Adds nothing if the node is not a member.
pub(super) fn add_metrics(out: &mut Exposition, info: &Fields<'_>) {
    let Some(&name) = info.get("group_name") else { return };
    let group = ("group_name", name);
    let is = |field, value| info.get(field) == Some(&value);
    out.gauge("basalt_group_info", "Fields of INFO, as labels.", &labels(table::GROUP_LABELS, info), 1.0);
    add(out, "INFO", table::GROUP_METRICS, info, &[group]);
    for state in GroupState::ALL.map(GroupState::name) {
        let labels = [group, ("state", state)];
        flag(out, "basalt_group_state", "Whether this member is in this state.", &labels, is("group_state", state));
    }
    flag(out, "basalt_group_is_primary", "Whether this member is the primary.", &[group], is("group_role", "primary"));
    flag(out, "basalt_group_has_problem", "Whether group_problem of INFO is set.", &[group], !is("group_problem", ""));

    for line in (0..).map_while(|index| info.get(format!("group_member{index}").as_str())) {
        let member: Fields<'_> = parse_name_value_pairs(line).collect();
        let labels = [group, ("member", member.get("address").copied().unwrap_or_default())];
        let is = |field, value| member.get(field) == Some(&value);
        add(out, "the group_member* lines of INFO", table::GROUP_MEMBER_METRICS, &member, &labels);
        flag(out, "basalt_group_member_is_primary", "Whether the member is appointed.", &labels, is("role", "primary"));
        let help = "Whether the member is neither joining nor leaving.";
        flag(out, "basalt_group_member_is_voter", help, &labels, is("vote", "voter"));
    }
}

fn flag(out: &mut Exposition, name: &str, help: &str, labels: &Labels<'_>, is_set: bool) {
    out.gauge(name, help, labels, is_set.into());
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::observe::group::tests::{degraded, info_text};

    fn metrics(info: &str) -> String {
        let mut out = Exposition::default();
        add_metrics(&mut out, &info.lines().filter_map(|line| line.split_once(':')).collect());
        out.into_text()
    }

    #[test]
    fn a_member_reports_the_group_and_each_member() {
        let text = metrics(&info_text(&degraded()));
        for wanted in [
            r#"info{group_name="g",address="a:1",primary="a:1",durability="quorum"} 1"#,
            r#"state{group_name="g",state="ok"} 1"#,
            r#"state{group_name="g",state="no-quorum"} 0"#,
            r#"has_quorum{group_name="g"} 1"#,
            r#"has_problem{group_name="g"} 1"#,
            r#"is_primary{group_name="g"} 1"#,
            r#"epoch{group_name="g"} 3"#,
            r#"members{group_name="g"} 4"#,
            r#"voters_up{group_name="g"} 2"#,
            r#"commit_lag_bytes{group_name="g"} 24"#,
            r#"commit_lag_seconds{group_name="g"} 0.007"#,
            r#"member_is_primary{group_name="g",member="b:1"} 0"#,
            r#"member_up{group_name="g",member="c:1"} 0"#,
            r#"member_up{group_name="g",member="d:1"} 1"#,
            r#"member_caught_up{group_name="g",member="d:1"} 0"#,
            r#"member_is_voter{group_name="g",member="d:1"} 0"#,
            r#"member_offset_bytes{group_name="g",member="d:1"} 400"#,
        ] {
            assert!(text.lines().any(|line| line.strip_prefix("basalt_group_") == Some(wanted)), "{wanted} in {text}");
        }
        assert_eq!(metrics("role:master\r\n"), "");
    }

    #[test]
    fn the_alerts_and_the_dashboard_use_only_metrics_that_exist() {
        assert_alerts_and_dashboard_use_only(&metrics(&info_text(&degraded())), "basalt_group_");
    }

    /// Checks that `text` has all metrics with this prefix that the files for groups use.
    pub(crate) fn assert_alerts_and_dashboard_use_only(text: &str, prefix: &str) {
        for file in [
            include_str!("../../../deploy/monitoring/alerts-group.yml"),
            include_str!("../../../deploy/monitoring/dashboard-group.json"),
        ] {
            let words = file.split(|c: char| !c.is_ascii_lowercase() && c != '_');
            let names: Vec<&str> = words.filter(|word| word.starts_with(prefix)).collect();
            assert!(!names.is_empty());
            for name in names {
                assert!(text.contains(&format!("\n{name}{{")), "{name}");
            }
        }
    }
}
