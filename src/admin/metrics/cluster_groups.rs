//! The `basalt_cluster_*` metrics of a cluster of groups, from `INFO cluster`.
//!
//! Each has the labels `cluster_id` and `group_name`. The name is that of the node's own group, except in
//! `basalt_cluster_group_*`, which describe all groups.

use super::text::{Exposition, Labels};
use super::{Fields, add, number, parse_name_value_pairs, table};
use crate::observe::cluster_groups::receives_gossip;

/// Adds nothing on a node of another kind.
pub(super) fn add_metrics(out: &mut Exposition, info: &Fields<'_>) {
    let Some(&state) = info.get("cluster_groups_state") else { return };
    let text = |field| info.get(field).copied().unwrap_or_default();
    let (cluster, own) = (("cluster_id", text("cluster_groups_id")), ("group_name", text("group_name")));
    out.gauge("basalt_cluster_info", "Fields of INFO, as labels.", &[cluster, own, ("state", state)], 1.0);
    if !receives_gossip(state) {
        return;
    }
    add(out, "INFO", table::GROUP_CLUSTER_METRICS, info, &[cluster, own]);
    let (help, has_problem) =
        ("Whether cluster_groups_problem of INFO is set.", !text("cluster_groups_problem").is_empty());
    out.gauge("basalt_cluster_has_problem", help, &[cluster, own], has_problem.into());
    for line in (0..).map_while(|index| info.get(format!("cluster_group{index}").as_str())) {
        add_group(out, cluster, &parse_name_value_pairs(line).collect());
    }
}

fn add_group(out: &mut Exposition, cluster: (&str, &str), group: &Fields<'_>) {
    let text = |field| group.get(field).copied().unwrap_or_default();
    let name = ("group_name", text("name"));
    add(out, "the cluster_group* lines of INFO", table::CLUSTER_GROUP_LINE_METRICS, group, &[cluster, name]);
    for state in ["down", "recovering"] {
        let (metric, help) = (format!("basalt_cluster_group_{state}"), format!("Whether the group is {state}."));
        out.gauge(&metric, &help, &[cluster, name], (text("state") == state).into());
    }
    // A group that is down cannot report the end of its transfer.
    let is_moving = text("transfer") != "none" && text("state") != "down";
    if let Some(slots) = number(group, "transfer_slots").filter(|_| is_moving) {
        let labels: &Labels<'_> = &[cluster, name, ("stage", text("transfer")), ("peer", text("transfer_peer"))];
        out.gauge("basalt_cluster_group_transfer_slots", "The slots of the group's running transfer.", labels, slots);
    }
}

#[cfg(test)]
mod tests {
    use super::super::group::tests::assert_alerts_and_dashboard_use_only;
    use super::*;
    use crate::observe::cluster_groups::ClusterStatus;
    use crate::observe::cluster_groups::examples::{info_text, troubled};

    fn metrics(info: &str) -> String {
        let mut out = Exposition::default();
        add_metrics(&mut out, &info.lines().filter_map(|line| line.split_once(':')).collect());
        out.into_text()
    }

    #[test]
    fn a_node_reports_all_groups_and_their_transfers() {
        let text = metrics(&info_text(&troubled()));
        assert_alerts_and_dashboard_use_only(&text, "basalt_cluster_");
        for wanted in [
            r#"info{"a",state="member"} 1"#,
            r#"groups{"a"} 3"#,
            r#"unowned_slots{"a"} 384"#,
            r#"has_problem{"a"} 1"#,
            r#"transfers_failed_total{"a"} 1"#,
            r#"transfer_copied_slots{"a"} 25"#,
            r#"transfer_last_pause_seconds{"a"} 0.012"#,
            r#"group_slots{"b"} 4000"#,
            r#"group_down{"b"} 0"#,
            r#"group_down{"c"} 1"#,
            r#"group_recovering{"c"} 0"#,
            r#"group_transfer_slots{"a",stage="exporting",peer="b"} 100"#,
        ] {
            let wanted = wanted.replace('{', r#"{cluster_id="00000000000000ab",group_name="#);
            assert!(text.contains(&format!("\nbasalt_cluster_{wanted}\n")), "{wanted} in {text}");
        }
        assert_eq!(text.matches("group_transfer_slots{").count(), 2);
        assert_eq!(metrics("cluster_enabled:1\r\n"), "");
    }

    #[test]
    fn a_node_outside_the_cluster_reports_only_that() {
        let text = metrics(&info_text(&ClusterStatus { state: "left", ..troubled() }));
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(samples, [r#"basalt_cluster_info{cluster_id="00000000000000ab",group_name="a",state="left"} 1"#]);
    }
}
