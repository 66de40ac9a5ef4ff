//! The parts of a console frame that come from `INFO group`: the headline and the table of members.

use super::Fields;
use super::frame::{Headline, Panel, Row, bytes, microseconds, printable, printable_up_to};
use super::node::{InfoSnapshot, format_or_dash};

/// The length at which `group_problem` is truncated. It has a clause for each fault of each member.
pub(super) const MAX_PROBLEM_BYTES: usize = 1000;

fn is_member(now: &InfoSnapshot) -> bool {
    !now.text("group_state").is_empty()
}

/// Summarises the group. Returns `None` if the node is not a member.
pub(super) fn headline(now: &InfoSnapshot) -> Option<Headline> {
    if !is_member(now) {
        return None;
    }
    let text = |name| printable(now.text(name));
    let has_quorum = now.text("group_has_quorum") == "1";
    let mut lag = bytes(now.number("group_commit_lag_bytes"));
    let lag_ms = now.number("group_commit_lag_ms");
    if lag_ms > 0.0 {
        lag = format!("{lag} ({})", microseconds(lag_ms * 1e3));
    }
    let facts = [
        format!("state {}", text("group_state")),
        format!("quorum {}", if has_quorum { "yes" } else { "no" }),
        format!("role {}", text("group_role")),
        format!("epoch {}", text("group_epoch")),
        format!("voters up {}/{}", text("group_voters_up"), text("group_voters")),
        format!("commit lag {lag}"),
    ];
    Some(Headline {
        text: format!("Group {}: {}", text("group_name"), facts.join(", ")),
        problem: printable_up_to(now.text("group_problem"), MAX_PROBLEM_BYTES),
        is_alarming: now.text("group_state") != "ok",
    })
}

/// Builds the table of members. Returns `None` if the node is not a member.
pub(super) fn members(now: &InfoSnapshot) -> Option<Panel> {
    // The commit offset is current only while a primary serves.
    let committed = (now.text("group_has_quorum") == "1").then(|| now.number("group_commit_offset"));
    let row = |member: Fields<'_>| {
        let (is_up, is_caught_up) = (member.text("link") == "up", member.text("caught_up") == "1");
        let state = match (is_up, is_caught_up) {
            (false, _) => "down",
            (true, false) => "not caught up",
            (true, true) => "caught up",
        };
        let lag = committed.filter(|_| is_up).map(|committed| (committed - member.number("offset")).max(0.0));
        let mark = if member.text("address") == now.text("group_address") { " *" } else { "" };
        let text = |name| printable(member.text(name));
        let cells = [
            text("address") + mark,
            text("vote"),
            text("epoch"),
            format_or_dash(lag, bytes),
            text("role"),
            state.into(),
        ];
        Row { is_alarming: !is_caught_up, ..Row::new(cells) }
    };
    is_member(now).then(|| Panel {
        note: format!("durability {}; * is this node; lag to commit", printable(now.text("group_durability"))),
        rows: now.numbered_lines("group_member").map(row).collect(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::node::replication;
    use super::*;
    use crate::admin::client::Info;
    use crate::observe::group::tests::{degraded, info_text};
    use crate::observe::group::{GroupState, GroupStatus};
    use crate::resp::reply::Reply;

    pub(in crate::admin::sample) fn snapshot(text: &str) -> InfoSnapshot {
        InfoSnapshot::of(&Info::of(Reply::Bulk(text.as_bytes().into())).unwrap())
    }

    #[test]
    fn a_primary_shows_its_lag_and_each_member() {
        let now = snapshot(&info_text(&degraded()));
        let headline = headline(&now).unwrap();
        let facts = "state ok, quorum yes, role primary, epoch 3, voters up 2/3, commit lag 24 B (7.0 ms)";
        assert_eq!(headline.text, format!("Group g: {facts}"));
        assert_eq!((headline.problem.as_str(), headline.is_alarming), ("c:1 does not answer.", false));
        let rows = members(&now).unwrap().rows;
        assert_eq!(
            rows.iter().map(|row| (row.cells.join("|"), row.is_alarming)).collect::<Vec<_>>(),
            [
                ("a:1 *|voter|3|0 B|primary|caught up".to_owned(), false),
                ("b:1|voter|3|0 B|replica|caught up".to_owned(), false),
                ("c:1|voter|2|–|replica|down".to_owned(), true),
                ("d:1|joining|3|600 B|replica|not caught up".to_owned(), true),
            ]
        );
    }

    #[test]
    fn a_member_without_a_primary_is_alarming_and_its_problem_is_bounded() {
        let status = GroupStatus { state: GroupState::NoQuorum, problem: "é".repeat(600), ..degraded() };
        let now = snapshot(&format!("role:slave\r\nmaster_host:?\r\nmaster_port:0\r\n{}", info_text(&status)));
        let headline = headline(&now).unwrap();
        assert!(headline.is_alarming && headline.text.contains("state no-quorum, quorum no"));
        assert_eq!(headline.problem, "é".repeat(MAX_PROBLEM_BYTES / 2) + "…");
        assert!(members(&now).unwrap().rows.iter().all(|row| row.cells[3] == "–"));
        assert_eq!(replication(&now).rows[0].cells[0], "no primary");
    }

    #[test]
    fn a_members_lag_and_its_unacknowledged_bytes_are_each_explained() {
        let link = "role:master\r\nmaster_repl_offset:900\r\nslave0:ip=b,port=1,state=online,offset=400,lag=0\r\n";
        let now = snapshot(&format!("{link}{}", info_text(&degraded())));
        let (group, links) = (members(&now).unwrap(), replication(&now));
        assert_eq!((group.rows[1].cells[3].as_str(), links.rows[1].cells[2].as_str()), ("0 B", "500 B"));
        assert!(group.note.contains("lag to commit") && links.note.contains("once per second"));
    }

    #[test]
    fn other_nodes_show_no_group() {
        let now = snapshot("role:master\r\n");
        assert!(headline(&now).is_none() && members(&now).is_none());
    }
}
