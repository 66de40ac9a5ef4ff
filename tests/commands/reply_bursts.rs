//! Long replies that their clients or the SSD tier hold up may fill the headroom, and all still arrive.

use std::time::Duration;

use crate::commands::tier::move_to_disk;
use crate::common::conn::encode;
use crate::common::container::Container;
use crate::common::{Conn, Launch, Rng, info_number, skip};

const CLIENTS: usize = 80;
const BURSTS: usize = 3;
/// These values are short enough to be copied into each reply.
const WARM_KEYS: usize = 240;
const WARM_BYTES: usize = 12_000;
/// Well below the time after which a client that does not read may be closed.
const READ_DELAY: Duration = Duration::from_millis(150);

/// Each client reads the warm values between two cold ones of its own, unless `own_bytes` is 0. A PING follows.
fn read_in_bursts(shards: usize, own_bytes: usize) {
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

    let own = |number: usize| Some(WARM_KEYS + number).filter(|_| own_bytes > 0).into_iter();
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
        });
    }
    assert_eq!(info_number(&mut conn, "evicted_clients"), 0);
    assert!(!server.log().contains("has waited for memory"));
}

#[test]
fn replies_from_several_shards_stay_within_the_headroom() {
    read_in_bursts(4, 0);
}

#[test]
fn short_cold_values_do_not_double_the_replies() {
    [1, 4].into_iter().for_each(|shards| read_in_bursts(shards, WARM_BYTES));
}

#[test]
fn fetches_continue_while_their_replies_fill_the_headroom() {
    [1, 4].into_iter().for_each(|shards| read_in_bursts(shards, 200_000));
}
