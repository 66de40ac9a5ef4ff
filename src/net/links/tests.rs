//! Tests name resolution, connecting and the send queue of links.

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::net::links::{Links, RESOLVE_TIMEOUT, Target};
use crate::net::resolver::{Lookup, MAX_ACTIVE_LOOKUPS};
use crate::runtime::testing::TestExecutor;
use crate::runtime::{Event, SocketId};

const RESOLVER_TOKEN: u32 = 7;
/// The send queue limit of a link in these tests.
const MAX_UNSENT_BYTES: usize = 100;

fn target_for(host: &str, port: u16) -> Target {
    Target {
        host: host.into(),
        port,
        from: None,
        keepalive: Duration::ZERO,
        max_unsent_bytes: MAX_UNSENT_BYTES,
        tls: None,
    }
}

fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    (listener, port)
}

/// Ticks until `count` links have connected or failed. Returns each link with its error text.
fn wait_for_connect_results(
    lone: &mut TestExecutor,
    links: &mut Links,
    count: usize,
) -> Vec<(SocketId, Option<String>)> {
    let mut ended = Vec::new();
    while ended.len() < count {
        lone.tick(|io, event| {
            if let Some(Event::Connected { socket, error }) = links.on_event(io, event) {
                ended.push((socket, error.map(|error| error.to_string())));
            }
        });
    }
    ended
}

/// Resolves to two addresses, of which the first has no listener.
fn two_addresses(_: &str) -> io::Result<Vec<SocketAddr>> {
    Ok([2, 1].map(|last| SocketAddr::from((Ipv4Addr::new(127, 0, 0, last), 0))).into())
}

#[test]
fn a_link_tries_all_addresses_of_a_name_and_then_sends_queued_data() {
    for mut lone in TestExecutor::with_each_driver() {
        let (listener, port) = listen();
        let mut links = Links::with_lookup(RESOLVER_TOKEN, two_addresses);
        let link = links.open(&mut lone.io, target_for("two", port));
        assert!(links.send(&mut lone.io, link, b"early"));
        assert_eq!(wait_for_connect_results(&mut lone, &mut links, 1), [(link, None)]);
        let (mut peer, address) = listener.accept().expect("the link");
        let ends = links.endpoints(link).expect("it is open").clone();
        assert_eq!((ends.peer, ends.local), (listener.local_addr().ok(), Some(address)));
        lone.tick(|io, event| drop(links.on_event(io, event)));
        let mut said = [0; 5];
        peer.read_exact(&mut said).expect("what was said");
        assert_eq!(&said, b"early");
    }
}

#[test]
fn a_link_fails_with_the_error_of_its_last_address() {
    for mut lone in TestExecutor::with_each_driver() {
        let (listener, port) = listen();
        drop(listener);
        let mut links = Links::with_lookup(RESOLVER_TOKEN, two_addresses);
        let link = links.open(&mut lone.io, target_for("two", port));
        let refused = io::Error::from_raw_os_error(libc::ECONNREFUSED).to_string();
        assert_eq!(wait_for_connect_results(&mut lone, &mut links, 1), [(link, Some(refused))]);
        links.close(&mut lone.io, link);
        assert!(links.endpoints(link).is_none() && lone.io.fd(link).is_none());
    }
}

#[test]
fn a_name_without_addresses_fails_with_a_specific_error() {
    const LOOKUPS: [(Lookup, &str); 2] = [
        (|_| Ok(Vec::new()), "the name has no address"),
        (|name| Err(io::Error::other(format!("nobody knows {name}"))), "nobody knows it"),
    ];
    for mut lone in TestExecutor::with_each_driver() {
        for (lookup, error) in LOOKUPS {
            let mut links = Links::with_lookup(RESOLVER_TOKEN, lookup);
            let link = links.open(&mut lone.io, target_for("it", 1));
            assert_eq!(wait_for_connect_results(&mut lone, &mut links, 1), [(link, Some(error.into()))]);
        }
    }
}

#[test]
fn hanging_lookups_do_not_block_other_names_or_use_extra_threads() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    fn lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
        ASKED.fetch_add(1, Ordering::SeqCst);
        if name != "good" {
            loop {
                thread::park();
            }
        }
        two_addresses(name)
    }
    let mut lone = TestExecutor::with_each_driver().next().expect("epoll");
    let (_listener, port) = listen();
    let mut links = Links::with_lookup(RESOLVER_TOKEN, lookup);
    let mut open = |links: &mut Links, name: String| links.open(&mut lone.io, target_for(&name, port));
    // A repeated name does not take another thread.
    let mut hanging: Vec<SocketId> =
        (0..2 * (MAX_ACTIVE_LOOKUPS - 1)).map(|link| open(&mut links, format!("hangs-{}", link / 2))).collect();
    let good = open(&mut links, "good".into());
    assert_eq!(wait_for_connect_results(&mut lone, &mut links, 1), [(good, None)]);

    hanging.extend(
        (0..MAX_ACTIVE_LOOKUPS).map(|link| links.open(&mut lone.io, target_for(&format!("more-{link}"), port))),
    );
    links.check_timeouts(&mut lone.io, Instant::now() + RESOLVE_TIMEOUT);
    let mut failed = wait_for_connect_results(&mut lone, &mut links, hanging.len());
    assert!(failed.iter().all(|(_, error)| error.as_deref() == Some("no resolver has answered for 30 s")));
    failed.sort_by_key(|(link, _)| link.index);
    hanging.sort_by_key(|link| link.index);
    assert!(failed.iter().map(|(link, _)| link).eq(&hanging));
    assert!(ASKED.load(Ordering::SeqCst) <= MAX_ACTIVE_LOOKUPS + 1, "one has ended");
}

#[test]
fn the_send_queue_is_bounded_and_ordered() {
    for mut lone in TestExecutor::with_each_driver() {
        let (listener, port) = listen();
        let mut links = Links::new(RESOLVER_TOKEN);
        let link = links.open(&mut lone.io, target_for("127.0.0.1", port));
        wait_for_connect_results(&mut lone, &mut links, 1);
        let (mut peer, _) = listener.accept().expect("the link");
        let mut said = Vec::new();
        // The first message is sent immediately, and the others wait until it completes.
        for byte in 0..=20 {
            let message = [byte; MAX_UNSENT_BYTES / 10];
            let has_room = byte <= 10;
            assert_eq!(links.send(&mut lone.io, link, &message), has_room);
            said.extend_from_slice(if has_room { &message } else { &[] });
        }
        while lone.io.is_sending(link) {
            lone.tick(|io, event| drop(links.on_event(io, event)));
        }
        links.close(&mut lone.io, link);
        let mut heard = Vec::new();
        peer.read_to_end(&mut heard).expect("the end");
        assert_eq!(heard, said);
    }
}

#[test]
fn a_stalled_lookup_is_replaced_by_the_last_answer_until_the_name_moves() {
    /// The last byte of the name's address, or 0 while lookups hang.
    static HOST: AtomicUsize = AtomicUsize::new(0);
    fn lookup(_: &str) -> io::Result<Vec<SocketAddr>> {
        loop {
            match HOST.load(Ordering::SeqCst) {
                0 => thread::sleep(Duration::from_millis(5)),
                last => return Ok(vec![SocketAddr::from(([127, 0, 0, last as u8], 0))]),
            }
        }
    }
    for (driver, mut lone) in TestExecutor::with_each_driver().enumerate() {
        let (_old, port) = listen();
        let new = TcpListener::bind(("127.0.0.2", port)).expect("the same port on another address");
        let connect = |lone: &mut TestExecutor, host: usize| {
            HOST.store(host, Ordering::SeqCst);
            let mut links = Links::with_lookup(RESOLVER_TOKEN + host as u32, lookup);
            let link = links.open(&mut lone.io, target_for(&format!("moves-{driver}"), port));
            assert_eq!(wait_for_connect_results(lone, &mut links, 1), [(link, None)]);
            (links, link)
        };
        let _first = connect(&mut lone, 1);
        let (mut links, link) = connect(&mut lone, 0);
        lone.io.start_receiving(link);
        HOST.store(2, Ordering::SeqCst);
        let mut has_ended = false;
        while !has_ended {
            lone.tick(|io, event| has_ended |= matches!(links.on_event(io, event), Some(Event::Ended { .. })));
        }
        let (links, link) = connect(&mut lone, 2);
        assert_eq!(links.endpoints(link).expect("it is open").peer, new.local_addr().ok());
    }
}
