//! Long replies that their clients or the SSD tier hold up may fill the headroom, and all still arrive. A reply that
//! cannot fit costs only its own client.

use std::time::Duration;

use crate::commands::tier::move_to_disk;
use crate::common::conn::encode;
use crate::common::container::Container;
use crate::common::{Conn, Launch, Rng, info_number, proc, skip};

const CLIENTS: usize = 80;
const BURSTS: usize = 3;
/// These values are short enough to be copied into each reply.
const WARM_KEYS: usize = 240;
const WARM_BYTES: usize = 12_000;
/// Well below the time after which a client that does not read may be closed.
const READ_DELAY: Duration = Duration::from_millis(150);

/// Each client reads the warm values between two cold ones of its own, unless `own_bytes` is 0. A PING follows.
/// The node does not run for `pause` while the clients read.
fn read_in_bursts(shards: usize, own_bytes: usize, pause: Duration) {
    let Some(container) = Container::new(128 << 20) else { return skip("unshare cannot create a mount namespace") };
    let args = format!("--shards {shards} --shards-balance no --maxmemory 8mb --tier-dir . --tier-size 1gb");
    let args = Vec::from_iter(args.split(' ').chain(["--enable-debug-command", "yes"]));
    let server = Launch::basalt().through(&container.wrapper()).with_unix_socket().args(&args).start();
    let (mut conn, noise) = (server.conn(), Rng::new(1).bytes(own_bytes + 2 * WARM_BYTES));
    let value = |key: usize| &noise[key..][..if key < WARM_KEYS { WARM_BYTES } else { own_bytes }];
    let set = |conn: &mut Conn, key: usize| {
        assert!(!conn.argv(&[b"SET", format!("k{key}").as_bytes(), value(key)]).is_error());
    };
    (WARM_KEYS..WARM_KEYS + 2 * CLIENTS).for_each(|key| set(&mut conn, key));
    move_to_disk(&mut conn, if own_bytes > 0 { 2 * CLIENTS as u64 } else { 0 });
    (0..WARM_KEYS).for_each(|key| set(&mut conn, key));
    conn.ok("DEBUG TIER-FAULTS 10000 0 0");

    let own = |number: usize| (own_bytes > 0).then_some(WARM_KEYS + number).into_iter();
    let keys = |client: usize| own(client).chain(0..WARM_KEYS).chain(own(CLIENTS + client));
    for _ in 0..BURSTS {
        // A Unix socket has a small buffer, so the replies wait in the node.
        let mut readers = Vec::from_iter((0..CLIENTS).map(|_| Conn::open_unix(&server.unix_socket()).unwrap()));
        readers.iter_mut().for_each(|reader| _ = reader.ok("PING"));
        server.signal(libc::SIGSTOP);
        for (client, reader) in readers.iter_mut().enumerate() {
            let mget = Vec::from_iter(["MGET".to_owned()].into_iter().chain(keys(client).map(|key| format!("k{key}"))));
            reader.send_raw(&[encode(&mget), encode(&["PING"])].concat()).unwrap();
        }
        server.signal(libc::SIGCONT);
        std::thread::scope(|scope| {
            for (client, mut reader) in readers.into_iter().enumerate() {
                scope.spawn(move || {
                    std::thread::sleep(READ_DELAY);
                    reader.set_timeout(Duration::from_secs(90));
                    let values = reader.read().unwrap().items();
                    assert!(values.iter().map(|found| found.bytes()).eq(keys(client).map(value)));
                    assert_eq!(reader.read().unwrap().text(), "PONG");
                });
            }
            if !pause.is_zero() {
                std::thread::sleep(2 * READ_DELAY);
                server.signal(libc::SIGSTOP);
                std::thread::sleep(pause);
                server.signal(libc::SIGCONT);
            }
        });
    }
    assert_eq!(info_number(&mut conn, "evicted_clients"), 0);
    assert_eq!(info_number(&mut conn, "keyspace_hits") as usize, BURSTS * CLIENTS * keys(0).count());
    assert!(!server.log().contains("has waited for memory"));
}

#[test]
fn replies_from_several_shards_stay_within_the_headroom() {
    read_in_bursts(4, 0, Duration::ZERO);
}

#[test]
fn short_cold_values_do_not_double_the_replies() {
    [1, 4].into_iter().for_each(|shards| read_in_bursts(shards, WARM_BYTES, Duration::ZERO));
}

#[test]
fn fetches_continue_while_their_replies_fill_the_headroom() {
    [1, 4].into_iter().for_each(|shards| read_in_bursts(shards, 200_000, Duration::ZERO));
}

#[test]
fn a_pause_of_the_node_closes_no_reader() {
    [1, 4].into_iter().for_each(|shards| read_in_bursts(shards, 200_000, Duration::from_millis(1200)));
}

#[test]
fn parts_that_grow_on_several_shards_stay_within_the_container() {
    const LIMIT: u64 = 128 << 20;
    let Some(container) = Container::new(LIMIT) else { return skip("unshare cannot create a mount namespace") };
    let mget = |keys: usize| {
        encode(&Vec::from_iter(["MGET".to_owned()].into_iter().chain((0..keys).map(|key| format!("k{}", key % 500)))))
    };
    let block = |commands: Vec<u8>| [encode(&["MULTI"]), commands, encode(&["EXEC"])].concat();
    for keys in [50_000, 65_000, 80_000, 110_000] {
        let requests = [(mget(keys), 1), (block(mget(keys)), 3), (block(mget(100).repeat(keys / 100)), keys / 100 + 2)];
        for (request, replies) in requests {
            let server = container.start(&["--shards", "4", "--shards-balance", "no", "--maxmemory", "16mb"]);
            let (mut conn, mut reader) = (server.conn(), server.conn());
            (0..500).for_each(|key| _ = conn.ok(&format!("SET k{key} {}", "v".repeat(1000))));
            reader.send_raw(&request).unwrap();
            let is_answered = (0..replies).all(|_| reader.read().is_ok_and(|reply| !reply.is_error()));
            assert!(is_answered || (keys, replies) != (50_000, 1), "a reply that fits was refused");
            let peak = proc::peak_anonymous_rss(server.pid());
            assert!(peak < LIMIT, "{keys} keys in {replies} commands took {} MiB", peak >> 20);
            assert_eq!(conn.ok("GET k0").bytes().len(), 1000);
        }
    }
}
