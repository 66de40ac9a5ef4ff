//! Checks that function libraries are persisted and replicated with the data.

use crate::common::{Kind, Node, wait_until};
use crate::persistence::exchange::restart_as;

fn load(node: &Node, name: &str) {
    let code = format!(
        "#!lua name={name}\nredis.register_function{{function_name='{name}', callback=function() return 7 end, flags={{'no-writes'}}}}"
    );
    assert_eq!(node.conn().argv(&["FUNCTION", "LOAD", &code]).text(), name);
}

fn has(node: &Node, name: &str) -> bool {
    let reply = node.conn().argv(&["FCALL", name, "1", name]);
    !reply.is_error() && reply.int() == 7
}

#[test]
fn libraries_survive_a_restart() {
    for directive in [("save", "10000 100000000"), ("appendonly", "yes")] {
        let mut node = Node::start(Kind::Redis, &[directive]);
        let names = ["one", "two", "three"];
        for (round, kind) in [Kind::Basalt(2), Kind::Basalt(1), Kind::Redis].into_iter().enumerate() {
            load(&node, names[round]);
            node.stop();
            restart_as(&mut node, kind);
            assert!(names[..=round].iter().all(|name| has(&node, name)), "{directive:?} {kind:?}");
        }
    }
}

#[test]
fn replicas_have_their_primarys_libraries() {
    for kinds in [[Kind::Basalt(2), Kind::Basalt(3)], [Kind::Redis, Kind::Basalt(2)], [Kind::Basalt(1), Kind::Redis]] {
        let [primary, replica] = kinds.map(|kind| Node::start(kind, &[]));
        load(&replica, "own");
        load(&primary, "early");
        replica.replicate(primary.port);
        wait_until("the snapshot has brought it", || has(&replica, "early"));
        assert!(!has(&replica, "own"));
        primary.conn().ok("FUNCTION DELETE early");
        load(&primary, "late");
        wait_until("the stream has brought it", || has(&replica, "late"));
        assert!(!has(&replica, "early"));
    }
}
