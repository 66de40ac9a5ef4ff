//! The parts of a console frame that describe a cluster of groups: a headline, the groups and their transfers.

use super::Fields;
use super::frame::{Headline, Panel, Row, Topic, percent, printable, printable_up_to, share};
use super::group::MAX_PROBLEM_BYTES;
use super::node::{InfoSnapshot, format_or_dash};
use crate::base::sort::IndirectSort;
use crate::observe::cluster_groups::receives_gossip;
use crate::slots::SLOTS;

/// The length at which a list of slot ranges is truncated. A group can have a thousand.
const MAX_RANGES_BYTES: usize = 35;

/// Summarises the cluster. Returns `None` on a node of another kind.
pub(super) fn headline(now: &InfoSnapshot) -> Option<Headline> {
    let state = Some(now.text("cluster_groups_state")).filter(|state| !state.is_empty())?;
    let mut headline = Headline {
        text: format!("Cluster: state {}", printable(state)),
        problem: printable_up_to(now.text("cluster_groups_problem"), MAX_PROBLEM_BYTES),
        is_alarming: state != "alone",
    };
    if receives_gossip(state) {
        let serving = || groups(now).filter(|group| group.text("state") == "ok");
        let slots: usize = serving().map(|group| group.number("slots") as usize).sum();
        headline.text +=
            &format!(", groups up {}/{}, slots served {slots}/{SLOTS}", serving().count(), groups(now).count());
        headline.is_alarming = slots < usize::from(SLOTS);
    }
    Some(headline)
}

/// Builds the tables of groups and of transfers, if the node's group is in a cluster.
pub(super) fn panels(now: &InfoSnapshot) -> Vec<(Topic, Panel)> {
    if receives_gossip(now.text("cluster_groups_state")) {
        vec![(Topic::Groups, group_table(now)), (Topic::Transfers, transfer_table(now))]
    } else {
        Vec::new()
    }
}

fn group_table(now: &InfoSnapshot) -> Panel {
    let row = |group: Fields<'_>| {
        let text = |name| printable(group.text(name));
        // A group that is down no longer reports its members.
        let up = (group.text("state") != "down").then(|| text("members_up"));
        let up = format_or_dash(up, |up| format!("{up}/{}", text("members")));
        let cells = [name(now, group), text("primary"), ranges(group.text("ranges")), up, text("slots"), text("state")];
        Row { is_alarming: group.text("state") != "ok", ..Row::new(cells) }
    };
    let mut rows: Vec<Row> = groups(now).map(row).collect();
    // A small terminal shows only the first rows.
    rows.indirect_sort_by_key(|row| !row.is_alarming);
    Panel { note: "* is this node's group".into(), rows }
}

fn transfer_table(now: &InfoSnapshot) -> Panel {
    let row = |group: Fields<'_>| {
        let text = |name| printable(group.text(name));
        let is_sender =
            is_own(now, group) && now.text("group_role") == "primary" && group.text("transfer") == "exporting";
        let copied =
            is_sender.then(|| share(now.number("cluster_transfer_copied_slots"), group.number("transfer_slots")));
        Row::new([
            name(now, group),
            ranges(group.text("transfer_ranges")),
            format_or_dash(copied, percent),
            text("transfer_slots"),
            text("transfer_peer"),
            text("transfer"),
        ])
    };
    // A group that is down cannot report the end of its transfer.
    let is_moving = |group: &Fields<'_>| group.text("transfer") != "none" && group.text("state") != "down";
    let rows: Vec<Row> = groups(now).filter(is_moving).map(row).collect();
    let note = match now.text("cluster_transfer_last_error") {
        _ if !rows.is_empty() => "a row for each side".into(),
        "" => "No slots are moving".into(),
        reason => format!("This group's last transfer failed: {}", printable(reason)),
    };
    Panel { note, rows }
}

fn groups(now: &InfoSnapshot) -> impl Iterator<Item = Fields<'_>> {
    now.numbered_lines("cluster_group")
}

fn is_own(now: &InfoSnapshot, group: Fields<'_>) -> bool {
    group.text("name") == now.text("group_name")
}

fn name(now: &InfoSnapshot, group: Fields<'_>) -> String {
    printable(group.text("name")) + if is_own(now, group) { " *" } else { "" }
}

fn ranges(text: &str) -> String {
    printable_up_to(text.replace(';', " "), MAX_RANGES_BYTES)
}

#[cfg(test)]
mod tests {
    use super::super::group::tests::snapshot;
    use super::*;
    use crate::observe::cluster_groups::ClusterStatus;
    use crate::observe::cluster_groups::examples::{info_text, troubled};

    fn lines(panel: &Panel) -> Vec<String> {
        panel.rows.iter().map(|row| row.cells.join("|")).collect()
    }

    #[test]
    fn a_node_shows_all_groups_and_their_transfers() {
        let now = snapshot(&info_text(&troubled()));
        let headline = headline(&now).unwrap();
        assert_eq!(headline.text, "Cluster: state member, groups up 2/3, slots served 12000/16384");
        assert!(headline.is_alarming);
        assert_eq!(
            lines(&group_table(&now)),
            ["c|c:1|12000-15999|–|4000|down", "a *|a:1|0-7999|3/3|8000|ok", "b|b:1|8000-11999|3/3|4000|ok"]
        );
        assert_eq!(lines(&transfer_table(&now)), ["a *|0-99|25.0 %|100|b|exporting", "b|0-99|–|100|a|importing"]);
    }

    #[test]
    fn a_node_outside_the_cluster_shows_no_outdated_groups() {
        let now = snapshot(&info_text(&ClusterStatus { state: "left", ..troubled() }));
        assert_eq!(headline(&now).unwrap().text, "Cluster: state left");
        assert!(panels(&now).is_empty());
        assert!(headline(&snapshot("cluster_enabled:1\r\n")).is_none());
    }
}
