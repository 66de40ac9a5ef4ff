//! Tests of pub/sub, tracking and MONITOR on a client table, without a shard.

use std::sync::{Arc, mpsc};

use bytes::Bytes;

use super::monitor::Monitors;
use super::pubsub::{PubSub, Publisher};
use super::tracking::{Cause, Invalidator, Tracking};
use crate::acl::Users;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::net::Endpoints;
use crate::observe::slot_stats::SlotStats;
use crate::pubsub::Kind;
use crate::resp::{Out, Proto};
use crate::runtime::{SocketId, testing};
use crate::session::Session;
use crate::session::client::{Client, Connection, Input};
use crate::session::table::ClientTable;
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, ShardIo, Shared};
use crate::slots::SlotMap;
use crate::tracking::{Place, Reader, Settings};

const SOCKET: SocketId = SocketId { index: 0, generation: 0 };

/// Returns the environment and the I/O of the only shard of a node, and a table with one RESP3 client.
fn setup_with_one_client() -> (Env, ShardIo, ClientTable) {
    let (config, shared) = (Config::default(), Shared::new(1, String::new(), mpsc::channel().0));
    let session = Session::new(&Users::new(&config.requirepass));
    let mut client = Client::new(1, SOCKET, Endpoints { peer: None, local: None }, None, session, 0);
    client.session.proto = Proto::Resp3;
    let mut clients = ClientTable::default();
    clients.insert(Box::new(Connection { input: Input::default(), client }));
    let env = Env::new(0, SlotMap::even(1), Arc::new(shared), Arc::new(config), Arc::new(Commands::new()));
    (env, testing::mesh(1).expect("rings").remove(1), clients)
}

fn take_output(clients: &mut ClientTable) -> String {
    let output = &mut clients.get_mut(SOCKET).expect("the client").client.output;
    String::from_utf8(std::mem::take(&mut output.ready).buf).expect("text")
}

#[test]
fn a_message_to_the_running_client_follows_its_reply() {
    let (env, mut io, mut clients) = setup_with_one_client();
    let (mut pubsub, mut slot_stats) = (PubSub::new(0), SlotStats::default());
    pubsub.set_shards(1);
    clients.with_client(SOCKET, |clients, client| {
        pubsub.subscribe(&env, client, Kind::Channel, &[Bytes::from("c")], &mut Out::default());
        let mut publisher = Publisher { pubsub: &mut pubsub, env: &env, clients, slot_stats: &mut slot_stats };
        assert_eq!(publisher.publish_now(&mut io, Kind::Channel, b"c", b"m"), 1);
        clients.write(client, |out| out.buf.extend(b":1\r\n"));
        pubsub.flush_deferred(clients, client);
    });
    assert_eq!(take_output(&mut clients), ":1\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
    assert!(!pubsub.has_deferred());
}

#[test]
fn a_read_is_invalidated_once() {
    let (env, mut io, mut clients) = setup_with_one_client();
    let mut tracking = Tracking::new(1);
    tracking.set_shards(1);
    let mut gates = Gates::default();
    clients.with_client(SOCKET, |_, client| tracking.enable(&env, &mut gates, &mut io, client, Settings::default()));
    assert!(gates.tracking);
    tracking.remember_keys(&env, &[b"k"[..].into()], Reader::new(0, SOCKET, 0));
    for expected in [">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n", ""] {
        let mut invalidator = Invalidator { tracking: &mut tracking, env: &env, clients: &mut clients };
        invalidator.invalidate(b"k", None, Place::Last, Cause::Command);
        assert_eq!(take_output(&mut clients), expected);
    }
    assert!(!tracking.watches_keys());
}

#[test]
fn a_monitor_gets_each_line_once_until_it_is_removed() {
    let (env, _, mut clients) = setup_with_one_client();
    let (mut monitors, mut pubsub, line) = (Monitors::default(), PubSub::new(0), Out::from(b"+line\r\n".to_vec()));
    for is_new in [true, false] {
        assert_eq!(clients.with_client(SOCKET, |_, client| monitors.add(client)), Some(is_new));
    }
    monitors.write_to_local_monitors(&env, &mut clients, &mut pubsub, &line);
    assert_eq!(clients.with_client(SOCKET, |_, client| monitors.remove(client)), Some(true));
    monitors.write_to_local_monitors(&env, &mut clients, &mut pubsub, &line);
    assert_eq!(take_output(&mut clients), "+line\r\n");
}
