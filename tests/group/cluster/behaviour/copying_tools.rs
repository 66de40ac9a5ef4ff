//! Tools that follow the members' streams during a transfer.

use super::{SLOT_B, primary, replica, start};
use crate::common::copying_tool::CopyingTool;

#[test]
fn a_transfer_stops_a_tool_before_it_repeats_or_deletes_a_key() {
    let cluster = start(&[("shards", "2")]);
    let tools = [primary(&cluster[0]), replica(&cluster[0]), primary(&cluster[1])]
        .map(|member| CopyingTool::attach(member.conn(), &mut member.conn()));
    cluster.conn(0).ok("RPUSH {b}list item");
    cluster.move_slots(0, 1, SLOT_B);
    for (tool, mentions) in tools.into_iter().zip([1, 1, 0]) {
        tool.assert_stopped("{b}list", mentions);
    }
}
