//! JSON documents in a slot migration.

use crate::cluster::migration::{await_state, begin, begin_and_hold, digest, job};
use crate::cluster::support::Cluster;
use crate::common::json::{Generator, Size, texts};
use crate::common::{Kind, ok, seed, wait_until};

#[test]
fn documents_migrate_under_random_writes() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[], &[]);
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (mut conn, mut generator) = (source.conn(), Generator::new(seed(), "{b}"));
    generator.fill(&mut conn);
    conn.ok("COPY {b}0 {b}unchanged");
    conn.ok("PEXPIREAT {b}unchanged 4000000000000");
    conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(&cluster, 0);
    wait_until("the keys are sent", || {
        generator.run_writes(&mut conn, 2);
        job(source, "state") == "waiting-to-pause"
    });
    generator.run_writes(&mut conn, 100);
    let expected = digest(source);
    conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(source, "success");
    assert_eq!(digest(target), expected);
    assert_eq!(target.conn().ok("PEXPIRETIME {b}unchanged").int(), 4_000_000_000_000);
}

/// A large document is rebuilt by commands, whose paths must name each container on the way.
#[test]
fn large_values_migrate_at_the_root_under_odd_names_and_at_the_deepest_level() {
    let cluster = Cluster::start(&[Kind::Basalt(1), Kind::Basalt(1)], &[], &[]);
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (mut conn, long) = (source.conn(), format!(r#""{}""#, "é\\n".repeat(20_000)));
    let mut documents = vec![long.clone(), format!("{}{long}{}", "[".repeat(127), "]".repeat(127))];
    documents.push(format!("[{}]", Generator::new(seed(), "").document(Size::Large)));
    for name in ["", " lead", "*", r#"'\"\\"#, r"\u0000\n", &"n".repeat(70_000)] {
        documents.push(format!(r#"{{"lead":1,"{name}":[{long},2],"last":3}}"#));
    }
    let keys: Vec<String> = (0..documents.len()).map(|n| format!("{{b}}{n}")).collect();
    for (key, document) in keys.iter().zip(&documents) {
        assert_eq!(conn.argv(&["JSON.SET", key, "$", document]), ok());
    }
    begin_and_hold(&cluster);
    conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(source, "success");
    for ((key, text), document) in keys.iter().zip(texts(&mut target.conn(), &keys)).zip(documents) {
        assert!(text == document, "{key}");
    }
}
