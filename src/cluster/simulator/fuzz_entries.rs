//! Fuzz entry points for the cluster bus and `nodes.conf`. A node must always start from the file that it writes.

use std::sync::LazyLock;

use super::fuzz::InputGenerator;
use crate::cluster::node::NodeId;
use crate::cluster::wire::{self, Dialect, Packet};
use crate::cluster::{Action, Cluster, Event, LinkId, Request, Viewer};
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::fuzzing::input::{fixtures, join, parts, tagged};
use crate::fuzzing::{Entry, Seeds};
use crate::resp::{Out, OwnedArgs, Proto, Writer};
use crate::types::rng::Rng;

/// One frame, in the form of [`expand`].
pub(crate) const PACKET: Entry = Entry { name: "packet", run: run_packet, seeds: packets };
/// A choice of the node, then parts. Each is a CLUSTER subcommand after `c`, or a frame after the choice of a link.
pub(crate) const BUS: Entry = Entry { name: "bus", run: run_bus, seeds: histories };
pub(crate) const NODES_FILE: Entry = Entry { name: "nodes", run: run_file, seeds: files };

const START_MS: u64 = 1_700_000_000_000;
const NODES: u8 = 4;
/// Starts a run of equal bytes in an input.
const RUN: u8 = 0xee;

static CONFIG: LazyLock<Config> = LazyLock::new(Config::default);
static TABLE: LazyLock<Commands> = LazyLock::new(Commands::for_node);

fn id(node: u8) -> String {
    node.to_string().repeat(40)
}

fn nodes_file(own: u8) -> String {
    let line = |node: u8| {
        let myself = if node == own { "myself," } else { "" };
        let role = match ["0-9", "10-19", "20"].get(usize::from(node)) {
            Some(slots) => format!("master - 0 0 {} connected {slots}", node + 1),
            None => format!("slave {} 0 0 1 connected", id(0)),
        };
        format!("{} 10.0.0.{node}:6379@16379 {myself}{role}\n", id(node))
    };
    (0..NODES).map(line).collect()
}

/// Returns the frame for an input, in which [`RUN`], a count and a byte stand for a run. Otherwise most mutations
/// would hit the bitmap of slots. A length of 0 stands for the frame's length.
fn expand(mut input: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    while let Some(&byte) = input.split_off_first() {
        if let (RUN, [count, repeated, rest @ ..]) = (byte, input) {
            frame.extend_from_slice(&[*repeated; 255][..usize::from(*count)]);
            input = rest;
        } else {
            frame.push(byte);
        }
    }
    let length = (frame.len() as u32).to_be_bytes();
    if let Some(field @ [0, 0, 0, 0]) = frame.get_mut(4..8) {
        field.copy_from_slice(&length);
    }
    frame
}

fn shorten(mut frame: Vec<u8>) -> Vec<u8> {
    frame[4..8].fill(0);
    let runs = frame.chunk_by(u8::eq).flat_map(|run| run.chunks(255));
    runs.flat_map(|run| if run.len() > 24 || run[0] == RUN { vec![RUN, run.len() as u8, run[0]] } else { run.into() })
        .collect()
}

fn run_packet(input: &[u8]) -> Option<()> {
    let frame = expand(input).into_boxed_slice();
    if let Packet::Full { header, body, .. } = wire::decode(&frame)? {
        let written = wire::encode(&header, &body, Dialect::Basalt);
        assert!(wire::decode(&written).is_some(), "{header:?} {body:?}");
    }
    Some(())
}

fn generator() -> InputGenerator {
    InputGenerator {
        rng: Rng::new(1),
        ids: (0..=NODES).filter_map(|node| NodeId::parse(id(node).as_bytes())).collect(),
    }
}

fn packets() -> Seeds {
    let mut source = generator();
    (0..200).map(|index| shorten(source.frame(source.ids[index % source.ids.len()]))).collect()
}

fn command(machine: &mut Cluster, line: &[u8]) {
    let words: OwnedArgs = [&b"cluster"[..]].into_iter().chain(line.split(|byte| *byte == b' ')).collect();
    let Ok((_, command)) = TABLE.resolve(&words.args()) else { return };
    let request = Request {
        name: command.name,
        args: words.args(),
        viewer: Viewer::default(),
        has_keys: false,
        from_primary: false,
        unsent_bytes: &|_| 0,
    };
    _ = machine.command(&request, machine.now(), &mut Writer::new(&mut Out::default(), Proto::Resp2));
}

/// Lets time pass, saves the file, and adds the connections that the node asks for to `links`.
fn advance(machine: &mut Cluster, links: &mut Vec<LinkId>) {
    machine.handle(Event::Woken, machine.now() + 400);
    if machine.take_unsaved() {
        machine.handle(Event::Saved(true), machine.now());
    }
    for action in machine.take_actions() {
        match action {
            Action::Connect { link, .. } => links.push(link),
            Action::Close { link } => links.retain(|open| *open != link),
            _ => {}
        }
    }
}

fn check_restart(machine: &mut Cluster) {
    machine.topology();
    command(machine, b"shards");
    let file = machine.nodes_conf();
    let restarted = Cluster::new(&CONFIG, Some(&file), 1, START_MS).unwrap_or_else(|error| panic!("{error}\n{file}"));
    let [before, after] = [&*machine, &restarted].map(|Cluster { table, .. }| {
        let mut owners: Vec<_> = table.voters().map(|key| (table[key].id, &table[key].slots)).collect();
        owners.sort_by_key(|(id, _)| *id);
        owners
    });
    assert_eq!(before, after, "{file}");
}

fn run_bus(input: &[u8]) -> Option<()> {
    let (own, input) = input.split_first()?;
    let machine = &mut Cluster::new(&CONFIG, Some(&nodes_file(own % NODES)), 1, START_MS).expect("a valid file");
    let mut links = vec![LinkId::Incoming(1), LinkId::Incoming(2)];
    for (&choice, bytes) in parts(input).filter_map(<[u8]>::split_first) {
        advance(machine, &mut links);
        if choice == b'c' {
            command(machine, bytes);
        } else if let Some(&link) = links.get(usize::from(choice) % links.len().max(1)) {
            if machine.bus.established_link(Some(link)).is_none() {
                let (own_ip, peer_ip) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
                machine.handle(Event::Connected { link, own_ip, peer_ip }, machine.now());
            }
            let frame = expand(bytes);
            for bytes in frame.chunks(if choice < 128 { usize::MAX } else { 1 + frame.len() / 3 }) {
                machine.handle(Event::Received { link, bytes }, machine.now());
            }
        }
    }
    advance(machine, &mut links);
    check_restart(machine);
    Some(())
}

fn histories() -> Seeds {
    let mut source = generator();
    let history = |frames: &[Vec<u8>]| {
        let [own, link, ..] = source.rng.next_u64().to_le_bytes();
        tagged(own, join([tagged(link, &frames[0]), tagged(b'c', source.command()), tagged(link, &frames[1])]))
    };
    packets().windows(2).map(history).collect()
}

fn run_file(input: &[u8]) -> Option<()> {
    let machine = &mut Cluster::new(&CONFIG, Some(&String::from_utf8_lossy(input)), 1, START_MS).ok()?;
    advance(machine, &mut Vec::new());
    check_restart(machine);
    Some(())
}

fn files() -> Seeds {
    let [a, b] = [1, 2].map(id);
    let detailed = format!(
        "{a} ::1:7@17,name,tls-port=8,nodename=n,client-ipv6=::2,shard-id={a} master,fail? - 1 2 3 disconnected 0-9 11\n\
         {b} :0@0 myself,master - 0 0 4 connected 12 [12->-{a}] [11-<-{a}]\nvars currentEpoch 5 lastVoteEpoch 4\n"
    );
    [fixtures("nodes.conf"), vec![nodes_file(3).into(), detailed.into()]].concat()
}
