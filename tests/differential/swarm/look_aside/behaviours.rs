//! What ordinary applications do beside looking items up. Each request fits into the headroom with room to spare.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;

use super::items::{COLLECTIONS, Item, MAX_ITEM_BYTES, Type};
use super::{Application, side_by_side};
use crate::common::{Reply, Rng, ok};
use crate::differential::generator::{Args, with, words};
use crate::differential::swarm::client::{Client, Interrupted};
use crate::differential::swarm::nodes::{Nodes, PATIENCE};

pub(super) const POOL_CONNECTIONS: usize = 2000;
const LOCKS: usize = 40;
const TRACKING_READERS: usize = 60;
const BURST_READERS: usize = 80;
const BURST_WRITERS: usize = 32;

#[derive(Clone, Copy, Debug)]
pub(super) enum Behaviour {
    /// Opens a pool of idle connections, or closes the open one.
    Pool,
    Locks,
    TemporaryKeysInBlock,
    TemporaryKeysInScript,
    TrackingReaders,
    BurstOfMgets,
    BurstOfCollectionReads,
    BurstOfBlocks,
    BurstOfLargeValues,
}

use Behaviour::*;

impl Behaviour {
    pub(super) const ALL: &[Behaviour] = &[
        Pool,
        Locks,
        TemporaryKeysInBlock,
        TemporaryKeysInScript,
        TrackingReaders,
        BurstOfMgets,
        BurstOfCollectionReads,
        BurstOfBlocks,
        BurstOfLargeValues,
    ];

    pub(super) fn run(self, app: &Application, rng: &mut Rng) -> Result<(), Interrupted> {
        let bytes = (app.budget.headroom_bytes() / 8).min(app.evictable_bytes / 16).min(MAX_ITEM_BYTES as i64) as usize;
        let each_bytes = rng.pick(&[2000, 4000, 12_000]);
        let strings: Vec<Item> = (0..bytes / each_bytes).map(|_| Item::new(Type::String, each_bytes, rng)).collect();
        match self {
            Pool => toggle_pool(app),
            Locks => contend_for_locks(app, rng)?,
            TemporaryKeysInBlock => _ = Client::connect(app.nodes, rng)?.ask_all(block(computation(app, rng)))?,
            TemporaryKeysInScript => _ = Client::connect(app.nodes, rng)?.ask_all(script(&computation(app, rng)))?,
            TrackingReaders => track(app, rng)?,
            BurstOfMgets => {
                app.look_up(&mut Client::connect(app.nodes, rng)?, &strings)?;
                burst(app, BURST_READERS, rng, |client| {
                    let values = client.ask_all(vec![with_keys("MGET", &strings)])?[0].items();
                    assert_eq!(values.len(), strings.len());
                    strings.iter().zip(&values).for_each(|(item, value)| _ = item.is_hit(value));
                    Ok(())
                })?;
            }
            BurstOfCollectionReads => {
                let items = [Item::new(rng.pick(COLLECTIONS), bytes, rng)];
                app.look_up(&mut Client::connect(app.nodes, rng)?, &items)?;
                burst(app, BURST_READERS, rng, |client| app.look_up(client, &items))?;
            }
            BurstOfBlocks => burst(app, BURST_WRITERS, rng, |client| client.ask_all(block(app.writes(&strings))))?,
            BurstOfLargeValues => {
                let items = [Item::new(Type::String, bytes, rng)];
                burst(app, BURST_WRITERS, rng, |client| {
                    client.ask_all(app.writes(&items))?;
                    app.look_up(client, &items)
                })?;
            }
        }
        Ok(())
    }
}

/// Lets many clients begin the same work at the same moment.
fn burst<T>(
    app: &Application,
    clients: usize,
    rng: &mut Rng,
    work: impl Fn(&mut Client) -> Result<T, Interrupted> + Sync,
) -> Result<(), Interrupted> {
    let start = Barrier::new(clients);
    side_by_side(connect(app, clients, rng)?, |mut client| {
        start.wait();
        _ = work(&mut client).and_then(|_| client.ask("PING"));
    });
    Ok(())
}

fn connect<'a>(app: &Application<'a>, count: usize, rng: &mut Rng) -> Result<Vec<Client<'a>>, Interrupted> {
    (0..count).map(|_| Client::connect(app.nodes, rng)).collect()
}

fn with_keys(command: &str, items: &[Item]) -> Args {
    with(words(command), items.iter().map(|item| item.key().into_bytes()))
}

fn block(commands: Vec<Args>) -> Vec<Args> {
    [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]).collect()
}

/// Turns a computation into a script. Its last command names all keys.
fn script(commands: &[Args]) -> Vec<Args> {
    let call = |args: &Args| [b"redis.call('", &args.join(&b"','"[..])[..], b"') "].concat();
    let keys = &commands[commands.len() - 1][1..];
    let head = vec![b"EVAL".to_vec(), commands.iter().flat_map(call).collect(), keys.len().to_string().into_bytes()];
    vec![with(head, keys.to_vec())]
}

/// Returns commands that derive keys from each other, and delete them all.
fn computation(app: &Application, rng: &mut Rng) -> Vec<Args> {
    let name = rng.pick(&["temporary", "{temporary}"]);
    let keys: Vec<String> = (0..rng.between(4, 12)).map(|number| format!("{name}:{number}")).collect();
    let each_bytes = app.budget.headroom_bytes().min(app.budget.maxmemory) / 2 / keys.len() as i64;
    let mut lines = vec![format!("SETRANGE {} {each_bytes} x", keys[0])];
    lines.extend(keys.iter().zip(&keys[1..]).map(|(from, to)| match rng.below(3) {
        0 => format!("BITOP NOT {to} {from}"),
        1 => format!("COPY {from} {to}"),
        _ => format!("SETBIT {to} {} 1", 8 * each_bytes),
    }));
    lines.push(format!("DEL {}", keys.join(" ")));
    lines.iter().map(|line| words(line)).collect()
}

fn contend_for_locks(app: &Application, rng: &mut Rng) -> Result<(), Interrupted> {
    let mut clients = connect(app, 5, rng)?;
    let mut shared = 0;
    for lock in (0..LOCKS).map(|_| rng.next()) {
        let take = |client: &mut Client| client.ask(&format!("SET lock:{lock} 1 NX EX 1000000"));
        let replies: Vec<Reply> = clients.iter_mut().map(take).collect::<Result<_, _>>()?;
        assert_eq!(replies[0], ok(), "a free lock is refused");
        shared += usize::from(replies[1..].contains(&ok()));
        clients[0].ask(&format!("DEL lock:{lock}"))?;
    }
    // Eviction samples keys, so it may meet a few locks.
    assert!(shared <= LOCKS / 4, "{shared} of {LOCKS} locks have several holders");
    Ok(())
}

/// Lets application servers with client-side caches read the same keys. EXISTS leaves the order of eviction alone.
fn track(app: &Application, rng: &mut Rng) -> Result<(), Interrupted> {
    let items: Vec<Item> = app.stock().items.iter().copied().take(rng.pick(&[3000, 6000])).collect();
    let reads: Vec<Args> = items.chunks(500).map(|items| with_keys("EXISTS", items)).collect();
    let mut readers = connect(app, TRACKING_READERS, rng)?;
    for reader in &mut readers {
        reader.ask("HELLO 3")?;
        reader.is_resp3 = true;
        reader.ask("CLIENT TRACKING ON")?;
    }
    side_by_side(&mut readers, |reader| _ = reader.ask_all(reads.clone()));
    Ok(())
}

pub(super) struct IdlePool {
    sockets: Vec<TcpStream>,
    earlier_outages: u64,
}

impl IdlePool {
    fn open(nodes: &Nodes) -> IdlePool {
        let mut pool = IdlePool { sockets: Vec::new(), earlier_outages: nodes.primary_outages.ended() };
        let opened = (0..POOL_CONNECTIONS / 100).try_for_each(|_| {
            // A hundred fit into the listener's queue.
            let connect = |_| TcpStream::connect(("127.0.0.1", nodes.primary().port));
            let sockets = (0..100).map(connect).collect::<io::Result<Vec<_>>>()?;
            ping(&sockets).map(|()| pool.sockets.extend(sockets))
        });
        pool.assert_served(nodes, opened);
        pool
    }

    pub(super) fn close(self, nodes: &Nodes) {
        self.assert_served(nodes, ping(&self.sockets));
    }

    fn assert_served(&self, nodes: &Nodes, result: io::Result<()>) {
        if let Err(error) = result {
            assert!(nodes.primary_outages.any_after(self.earlier_outages), "an idle connection fails: {error}");
        }
    }
}

fn ping(sockets: &[TcpStream]) -> io::Result<()> {
    sockets.iter().try_for_each(|mut socket| socket.write_all(b"PING\r\n"))?;
    sockets.iter().try_for_each(|mut socket| {
        let mut reply = [0; 7];
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.read_exact(&mut reply)?;
        if &reply == b"+PONG\r\n" { Ok(()) } else { Err(io::Error::other(reply.escape_ascii().to_string())) }
    })
}

fn toggle_pool(app: &Application) {
    let open = app.stock().pool.take();
    if let Some(pool) = open {
        return pool.close(app.nodes);
    }
    let pool = IdlePool::open(app.nodes);
    app.stock().pool = Some(pool);
}
