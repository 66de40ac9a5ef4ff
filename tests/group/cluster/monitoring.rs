//! The health check, the metrics, the console and `basalt top` in a cluster of groups.

use crate::common::wait_until;
use crate::group::monitoring::{assert_shows, get, open_http_ports, tool};
use crate::group::support::Cluster;

#[test]
fn the_tools_follow_a_cluster_through_its_creation_a_transfer_and_the_loss_of_a_group() {
    let mut cluster = Cluster::prepare(2, &[("group-timeout", "3000"), ("metrics-console", "yes")]);
    cluster.groups.iter_mut().for_each(open_http_ports);
    let cluster = cluster.started();
    assert_shows(&tool(&cluster[0][0], "--healthcheck").unwrap(), &["ready\n", "Cluster: state new", "create-cluster"]);
    assert_shows(&get(&cluster[0][0], "/metrics"), &[r#"_cluster_info{cluster_id="",group_name="g0",state="new"} 1"#]);

    let mut cluster = cluster.joined();
    let (primary, id) = (cluster[0].primary(), cluster.info(0).text("cluster_groups_id").to_owned());
    let sample = |short: &str| {
        format!("\nbasalt_cluster_{}\n", short.replace('{', &format!("{{cluster_id=\"{id}\",group_name=")))
    };
    cluster.conn(0).ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    cluster.begin_move(0, 1, 0..=99);
    let node = &cluster[0][primary];
    let importing = sample(r#"group_transfer_slots{"g1",stage="importing",peer="g0"} 100"#);
    assert_shows(
        &get(node, "/metrics"),
        &[&importing, &sample(r#"group_slots{"g1"} 8192"#), &sample(r#"unowned_slots{"g0"} 0"#)],
    );
    assert_shows(
        &get(node, "/console.json"),
        &["slots served 16384/16384", "\"8192-16383\"", "\"0-99\"", "\"exporting\""],
    );
    assert_shows(&tool(node, "top").unwrap(), &["groups up 2/2", "\ng0 * ", "\ng1 ", "importing"]);

    (0..3).for_each(|member| cluster[1][member].kill());
    let node = &cluster[0][primary];
    for wanted in [r#"group_down{"g1"} 1"#, r#"transfers_failed_total{"g0"} 1"#].map(sample) {
        wait_until(&wanted, || get(node, "/metrics").contains(&wanted));
    }
    assert_shows(&tool(node, "--healthcheck redundant").unwrap(), &["groups up 1/2, slots served 8192/16384", ": g1."]);
    assert_shows(&tool(node, "top").unwrap(), &["last transfer failed"]);
    assert_shows(&get(node, "/metrics"), &["\nredis_cluster_state 1\n", "_group_has_problem{group_name=\"g0\"} 0\n"]);
}
