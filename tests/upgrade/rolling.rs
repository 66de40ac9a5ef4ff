//! Upgrades a group and a cluster of groups one node at a time, while clients write.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::common::node::Info;
use crate::common::server::TempDir;
use crate::common::tool::run;
use crate::common::{Conn, Launch, Reply, Server, free_port, wait_until};
use crate::upgrade::{released, start_in};

/// One key in each quarter of the slots.
const KEYS: [&str; 4] = ["b", "c", "d", "a"];
/// The members' login belongs to no user.
const SETTINGS: &str = "group-sentinel-port 0\nsave 3600 1\ngroup-replicate-acl yes\nrequirepass pw\nmasterauth link\n";

/// Returns the reply, unless it is an error.
fn ask(port: u16, command: &[&str]) -> Option<Reply> {
    let mut conn = Conn::try_open(&format!("127.0.0.1:{port}")).ok()?;
    let mut run = |words: &[&str]| conn.send(words).and_then(|()| conn.read()).ok().filter(|reply| !reply.is_error());
    run(&["AUTH", "pw"]).and_then(|_| run(command))
}

/// Returns the reply of the first node that accepts a command.
#[track_caller]
fn ask_any(ports: &[u16], command: &[&str]) -> Reply {
    let mut reply = None;
    wait_until(&format!("a node accepts {command:?}"), || {
        reply = ports.iter().find_map(|port| ask(*port, command));
        reply.is_some()
    });
    reply.unwrap()
}

#[track_caller]
fn await_redundancy(ports: &[u16]) {
    let is_redundant = |reply: Reply| Info::parse(&reply.text()).number("group_redundant") == 1;
    wait_until("all groups can spare a member", || {
        ports.iter().all(|port| ask(*port, &["INFO", "group"]).is_some_and(is_redundant))
    });
}

/// Returns the values that were added to the set `key`.
fn write(ports: &[u16], key: &str, is_over: &AtomicBool) -> HashSet<String> {
    let values = (0..).map(|number: u64| number.to_string()).take_while(|_| !is_over.load(Relaxed));
    let add = |value: &String| {
        ask_any(ports, &["SADD", key, value]);
        std::thread::sleep(Duration::from_millis(5));
    };
    values.inspect(add).collect()
}

fn upgrade(groups: usize) {
    let (ports, secrets) = ((0..3 * groups).map(|_| free_port()).collect::<Vec<_>>(), TempDir::new());
    let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let folder = |node: usize| {
        let (members, is_cluster) = (addresses[node / 3 * 3..][..3].join(" "), if groups > 1 { "yes" } else { "no" });
        let config = format!("{SETTINGS}group g{} {members}\ncluster-enabled {is_cluster}\n", node / 3);
        Launch::basalt().config("node.conf", &config).shared_dir()
    };
    let folders: Vec<_> = (0..ports.len()).map(folder).collect();
    let start = |launch, node: usize| start_in(launch, &folders[node], ports[node]);
    let mut nodes: Vec<Server> = (0..ports.len()).map(|node| start(released(), node)).collect();
    let password = secrets.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    let tool = |line: String| (groups > 1).then(|| run(&format!("{line} --pass-file {}", password.display())));
    await_redundancy(&ports);
    tool(format!("create-cluster {}", addresses.join(" ")));
    ask_any(&ports, &["ACL", "SETUSER", "former", "on", ">old"]);

    let is_over = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writers = KEYS.map(|key| scope.spawn(|| write(&ports, key, &is_over)));
        // After a panic the nodes are dropped, which ends the writers.
        let mut running = std::mem::take(&mut nodes);
        for (number, node) in running.iter_mut().enumerate() {
            assert!(node.stop().success());
            *node = start(Launch::basalt(), number);
            await_redundancy(&ports);
            tool(format!("remove-group --linger 0 g{} {}", number % 2, addresses[0]));
            tool(format!(
                "add-group {} {}",
                addresses[number % 2 * 3 % ports.len()],
                addresses[(number + 1) % 2 * 3 % ports.len()]
            ));
        }
        is_over.store(true, Relaxed);
        nodes = running;
        writers.map(|writer| writer.join().unwrap())
    });
    for (key, written) in KEYS.iter().zip(written) {
        let read = ask_any(&ports, &["EVAL", "#!lua\nreturn redis.call('SMEMBERS', KEYS[1])", "1", key]);
        assert!(!written.is_empty() && written == read.items().iter().map(Reply::text).collect(), "{key}");
        println!("{key}: {} writes", written.len());
    }
    ports[..3].iter().for_each(|port| drop(ask(*port, &["ACL", "DELUSER", "former"])));
    assert!(ports.iter().all(|port| ask(*port, &["AUTH", "former", "old"]).is_none()));
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_group_loses_no_write() {
    upgrade(1);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn a_cluster_loses_no_write_while_its_slots_move() {
    upgrade(2);
}
