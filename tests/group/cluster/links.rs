//! Which node a link between groups may reach.

use crate::group::support::Cluster;

#[test]
fn a_link_for_another_node_is_refused_but_a_join_may_use_any_name() {
    let cluster = Cluster::prepare(2, &[("group-timeout", "3000")]).started();
    let (node, other) = (&cluster[0][0], &cluster[0][1]);
    let greet = |to: &str| node.conn().cmd(&format!("REPLCONF cluster-link g1 to {to}")).text();
    assert_eq!(greet(&node.address), "OK");
    assert_eq!(greet(&other.address), format!("ERR this node is not known as {}", other.address));

    cluster.ask_until_ok(0, "CLUSTER GROUPS CREATE");
    cluster.ask_until_ok(1, &format!("CLUSTER GROUPS JOIN localhost:{}", cluster[0][cluster[0].primary()].port));
    cluster.settle();
}
