//! Fuzz entry points for the messages between the groups of a cluster, and for `group.routes`.

use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_64;

use super::cluster::Cluster;
use super::fuzz::samples;
use super::transfers::STAGES;
use crate::cluster::groups::directory::Directory;
use crate::cluster::groups::{GroupCluster, Message, Settings};
use crate::config::Config;
use crate::fuzzing::input::{MAX_STEPS, fixtures, tagged};
use crate::fuzzing::{Entry, Seeds};
use crate::group::Group;

/// A choice of the node, then messages.
pub(crate) const GOSSIP: Entry = Entry { name: "gossip", run: run_gossip, seeds: messages };
/// The file, whose checksums are replaced.
pub(crate) const ROUTES_FILE: Entry = Entry { name: "routes", run: run_routes, seeds: routes };

static CONFIG: LazyLock<Config> = LazyLock::new(Config::default);
/// The nodes of three groups during a transfer.
static NODES: LazyLock<Vec<Node>> = LazyLock::new(|| {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[3]);
    let nodes = cluster.nodes.iter().map(|(place, node)| Node {
        group: cluster.worlds[place.0].member(place.1).expect("a running host").group().clone(),
        settings: node.machine.settings.clone(),
        routes: node.machine.directory_text(),
        now_ms: node.machine.now_ms,
    });
    nodes.collect()
});

struct Node {
    group: Group,
    settings: Settings,
    routes: String,
    now_ms: u64,
}

impl Node {
    fn run(&self, routes: &str, messages: Vec<Message>) {
        let mut group = self.group.clone();
        let mut machine = GroupCluster::new(self.settings.clone(), routes, 1, self.now_ms);
        machine.step(&mut group, self.now_ms);
        for message in messages {
            machine.on_message(message);
            machine.offer_documents(&Default::default(), b"scripts", Vec::new);
            machine.step(&mut group, machine.now_ms + 100);
        }
        machine.status();
        machine.topology(&CONFIG, &machine.node_table(&CONFIG, &[]));
    }
}

fn run_gossip(input: &[u8]) -> Option<()> {
    let (&choice, text) = input.split_first()?;
    let messages = str::from_utf8(text).ok()?.lines().take(MAX_STEPS).map(Message::decode);
    let messages: Vec<_> = messages.collect::<Option<_>>()?;
    for message in &messages {
        assert_eq!(Message::decode(&message.encode()).as_ref(), Some(message));
    }
    let node = &NODES[usize::from(choice) % NODES.len()];
    node.run(&node.routes, messages);
    Some(())
}

fn messages() -> Seeds {
    let lines = samples().into_iter().flat_map(|kind| (0..18).map(move |at| kind[at * kind.len() / 18].clone()));
    lines.zip(0..).map(|(line, choice)| tagged(choice, line)).collect()
}

fn run_routes(input: &[u8]) -> Option<()> {
    let seal = |(index, line): (usize, &str)| match line.split_once(' ') {
        Some((_, rest)) if index > 0 => format!("{:016x} {rest}\n", xxh3_64(rest.as_bytes())),
        _ => format!("{line}\n"),
    };
    let text: String = str::from_utf8(input).ok()?.lines().enumerate().map(seal).collect();
    let saved = Directory::decode(&text, 0).encode();
    assert_eq!(Directory::decode(&saved, 0).encode(), saved);
    saved.lines().nth(1).map(|_| NODES[0].run(&text, Vec::new()))
}

fn routes() -> Seeds {
    [fixtures("group.routes"), vec![NODES[0].routes.clone().into()]].concat()
}
