//! Fuzzes the cluster state machine with random and corrupted packets, commands and files.
//!
//! It must never panic, and must always be able to start from the file that it writes.

use std::collections::BTreeSet;

use super::env_number;
use super::world::{World, command};
use crate::cluster::limits::MAX_EPOCH;
use crate::cluster::node::{Direction, NodeId, Profile};
use crate::cluster::wire::{
    self, Address, Body, Dialect, Gossip, Header, Heartbeat, Mark, Packet, Payload, flag, option,
};
use crate::cluster::{Cluster, Event, LinkId};
use crate::config::Config;
use crate::slots::Ranges;
use crate::slots::{CoreEndpoint, SLOTS};
use crate::types::rng::Rng;

pub(super) struct InputGenerator {
    pub rng: Rng,
    pub ids: Vec<NodeId>,
}

impl InputGenerator {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len())].clone()
    }

    fn id(&mut self) -> NodeId {
        self.ids[self.rng.below(self.ids.len())]
    }

    fn epoch(&mut self) -> u64 {
        if self.rng.below(1000) == 0 { MAX_EPOCH } else { self.rng.below(20) as u64 }
    }

    fn slots(&mut self) -> Ranges {
        let scattered = (0..600).map(|slot| (3 * slot, 3 * slot)).collect();
        Ranges::from_valid_pairs(self.pick(&[vec![], vec![], vec![(0, 5460)], vec![(7, 7), (16000, 16383)], scattered]))
            .unwrap()
    }

    fn address(&mut self) -> Address {
        Address {
            ip: self.pick(&["", "10.0.0.2", "::1", "name"]).into(),
            port: 6379,
            second_port: self.pick(&[0, 1]),
            bus_port: self.pick(&[0, 16379]),
        }
    }

    fn heartbeat(&mut self) -> Heartbeat {
        let gossip = Gossip {
            id: self.id(),
            ping_sent_s: 0,
            pong_received_s: 1,
            address: self.address(),
            flags: self.rng.below(40) as u16,
        };
        let cores = vec![CoreEndpoint { port: 1, slots: 0..9 }, CoreEndpoint { port: 2, slots: 9..SLOTS }];
        let (hostname, human_name, client_ipv4) = ("host".into(), "eight-ch".into(), "10.1.1.1".into());
        Heartbeat {
            gossip: vec![gossip],
            profile: Profile { hostname, human_name, client_ipv4, client_port: 5, cores, ..Profile::default() },
            shard: Some(self.id()),
            forgotten: (self.rng.below(30) == 0).then(|| (self.id(), self.pick(&[0, u64::MAX]))).into_iter().collect(),
            open_slots: Some([(7, (self.pick(&[Direction::Importing, Direction::Migrating]), self.id()))].into()),
            secret: None,
        }
    }

    pub(super) fn frame(&mut self, sender: NodeId) -> Vec<u8> {
        let header = Header {
            sender,
            current_epoch: self.epoch(),
            config_epoch: self.epoch(),
            offset: self.pick(&[0, 1, u64::MAX]),
            slots: self.slots(),
            primary: Some(self.id()).filter(|id| *id != sender && self.rng.below(2) == 0),
            address: self.address(),
            flags: self.rng.next_u64() as u16 | flag::LIGHT_PUBLISH,
            is_down: false,
            options: self.rng.next_u64() as u8 | option::EXTENSIONS,
            mark: self.pick(&[None, Some(Mark::default())]),
        };
        let payload = Payload { channel: b"channel", message: b"", is_sharded: true };
        let body = match self.rng.below(16) {
            0 => return wire::encode_light(&payload).into(),
            1 => return wire::encode_short_heartbeat(self.pick(&[0, 1]), 1).into(),
            2 => Body::Publish(payload),
            3 => Body::Fail(self.id()),
            4 => Body::VoteRequest,
            5 => Body::Vote,
            6 => Body::ManualFailover,
            7 => Body::Update { node: self.id(), epoch: self.epoch(), slots: self.slots() },
            _ => Body::Heartbeat(self.pick(&[0, 1, 2]), Box::new(self.heartbeat())),
        };
        let dialect = self.pick(&[Dialect::Redis70, Dialect::Valkey, Dialect::Basalt]);
        let (frame, is_compact) = (wire::encode(&header, &body, dialect), dialect == Dialect::Basalt);
        if is_compact || !matches!(body, Body::Heartbeat(..)) {
            assert_eq!(wire::decode(&frame), Some(Packet::Full { header, body, is_compact }));
        }
        for length in [frame.len() - 1, frame.len() + 8] {
            let mut resized = frame.to_vec();
            resized.resize(length, 0);
            resized[4..8].copy_from_slice(&(length as u32).to_be_bytes());
            assert_eq!(wire::decode(&resized), None);
        }
        frame.into()
    }

    pub(super) fn command(&mut self) -> String {
        let lines = "setslot 7 node ID,setslot 7 importing ID,setslot 7 migrating ID,replicate ID,replicate no one,forget ID,failover,failover takeover,\
                     failover force,delslots 7,addslots 7,flushslots,meet 10.0.0.2 6379,bumpepoch,slots,shards,links,info,replicas ID";
        let line = if self.rng.below(100) == 0 { "reset" } else { self.pick(&lines.split(',').collect::<Vec<_>>()) };
        line.replace("ID", &self.id().to_string())
    }

    fn damage(&mut self, bytes: &mut [u8]) {
        for _ in 0..=self.rng.below(3) {
            let any = self.rng.next_u64() as u8;
            bytes[self.rng.below(bytes.len())] = self.pick(&[0, 255, b' ', b'\n', b',', b'9', b'-', any]);
        }
    }
}

#[test]
fn no_input_breaks_the_state_machine() {
    for seed in 0..env_number("BASALT_CLUSTER_HISTORIES").unwrap_or(20) {
        let mut world = World::new(seed, 2000);
        world.populate(6, 3);
        let stranger = NodeId::random(&mut world.rng);
        let mut source =
            InputGenerator { rng: Rng::new(seed), ids: (0..6).map(|host| world.id(host)).chain([stranger]).collect() };
        let mut machine = world.hosts[seed as usize % 6].machine.take().unwrap();
        for step in 0..300 {
            feed(&mut machine, &mut source, LinkId::Incoming(1000 + step));
            if step % 30 == 0 {
                let mut file = machine.nodes_conf().into_bytes();
                let start =
                    |file: &[u8]| Cluster::new(&world.config, Some(&String::from_utf8_lossy(file)), 1, machine.now());
                let owners = |machine: &Cluster| -> Vec<_> {
                    machine
                        .table
                        .voters()
                        .map(|key| (machine.table[key].id, machine.table[key].slots.clone()))
                        .collect()
                };
                assert_eq!(owners(&start(&file).unwrap()), owners(&machine), "seed {seed}");
                source.damage(&mut file);
                if let Ok(mut damaged) = start(&file) {
                    feed(&mut damaged, &mut source, LinkId::Incoming(1));
                }
            }
        }
    }
}

fn feed(machine: &mut Cluster, source: &mut InputGenerator, new_link: LinkId) {
    let (now_ms, sender) = (machine.now() + source.rng.below(100) as u64, source.id());
    machine.handle(Event::Woken, now_ms);
    let outgoing = machine
        .table
        .iter()
        .filter(|(_, node)| node.id == sender || node.pong_received_ms == 0)
        .filter_map(|(_, node)| node.outgoing);
    let link = source.pick(&outgoing.chain([new_link]).collect::<Vec<_>>());
    if machine.bus.established_link(Some(link)).is_none() {
        machine.handle(Event::Connected { link, own_ip: [10, 0, 0, 1].into(), peer_ip: [10, 0, 0, 2].into() }, now_ms);
    }
    let mut frame = source.frame(sender);
    match source.rng.below(8) {
        0 | 1 => source.damage(&mut frame),
        2 => drop(command(machine, &source.command(), now_ms)),
        3 if machine.take_unsaved() => machine.handle(Event::Saved(true), now_ms),
        4 => assert_eq!(machine.topology().primary.is_some(), machine.myself().is_replica()),
        _ => {}
    }
    machine.handle(Event::Received { link, bytes: &frame }, now_ms);
    machine.take_actions();
}

#[test]
fn nodes_conf_files_of_redis_and_valkey_are_loaded() {
    let [a, b, shard] = ["a", "b", "c"].map(|letter| letter.repeat(40));
    for (address, tls_port) in [
        ("::1:7000".to_owned(), 0),
        ("::1:7000@17000,name".to_owned(), 0),
        (format!("::1:7000@17000,,tls-port=7443,nodename=one,shard-id={shard}"), 7443),
        (format!("::1:7443@17000,,availability-zone=z,client-ipv6=::2,tcp-port=7000,shard-id={shard}"), 7443),
    ] {
        let file = format!(
            "{a} {address} master,fail? - 1 2 3 disconnected 0-9 11\n{b} :0@0 myself,slave {a} 0 0 3 connected\nvars currentEpoch 5 lastVoteEpoch 4\n"
        );
        let machine = Cluster::new(&Config::default(), Some(&file), 1, 0).unwrap();
        let (topology, primary) = (machine.topology(), machine.primary_address().unwrap());
        assert_eq!((primary.host.as_str(), primary.port, topology.nodes[1].tls_port), ("::1", 7000, tls_port));
        assert_eq!([9, 10, 11].map(|slot| topology.owner(slot)), [Some(1), None, Some(1)]);
        assert!(machine.nodes_conf().ends_with("vars currentEpoch 5 lastVoteEpoch 4\n"));
    }
}

#[test]
fn ranges_behave_like_a_set() {
    let mut rng = Rng::new(1);
    let mut sets: [(Ranges, BTreeSet<u16>); 2] = Default::default();
    for _ in 0..2000 {
        let slot = (SLOTS - 70 + rng.below(140) as u16) % SLOTS;
        let (ranges, set) = &mut sets[rng.below(2)];
        if rng.below(4) == 0 {
            ranges.remove(slot);
            set.remove(&slot);
        } else {
            ranges.insert(slot);
            set.insert(slot);
        }
        assert!(ranges.iter().eq(set.iter().copied()));
        assert_eq!(Ranges::from_bitmap(&ranges.bitmap()), *ranges);
        assert!(sets[0].0.without(&sets[1].0).iter().eq(sets[0].1.difference(&sets[1].1).copied()));
    }
}
