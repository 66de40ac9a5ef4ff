//! Hostile TLS peers are refused, while a well-behaved client keeps its connection.

use std::io::Read;
use std::net::TcpStream;

use rustls::ClientConnection;
use rustls::version::{TLS12, TLS13};

use super::*;
use crate::common::server::exchange;
use crate::common::tls::raw_client;
use crate::common::{WAIT_TIMEOUT, info_number};

fn records(client: &mut ClientConnection) -> Vec<u8> {
    let mut wire = Vec::new();
    client.write_tls(&mut wire).unwrap();
    wire
}

/// Completes a handshake, sends `INCR n` and QUIT in a record modified by `change`, and waits for the connection to
/// close.
fn increment(server: &Server, mut client: ClientConnection, change: fn(&mut Vec<u8>)) {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port + 1)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    if client.complete_io(&mut stream).is_ok() {
        client.writer().write_all(b"INCR n\r\nQUIT\r\n").unwrap();
        let mut wire = records(&mut client);
        change(&mut wire);
        assert_closes(Conn::over(stream).unwrap(), &wire);
    }
}

#[track_caller]
fn assert_closes(mut conn: Conn, wire: &[u8]) {
    // The server may close before it has read everything.
    let _ = conn.send_raw(wire);
    conn.read_to_end().expect("the server closes the connection");
}

#[test]
fn only_trusted_certificates_are_accepted() {
    let pki = Pki::new();
    pki.authority("foreign");
    let server = pki.basalt(&[]);
    let served = |name: &str| {
        VERSIONS.map(|version| pki.is_served(&server, &format!("{version} -cert {name}.crt -key {name}.key")))
    };
    // Without extensions, OpenSSL before 3.2 creates a version 1 certificate.
    for extensions in [LEAF, ""] {
        for (by, days, is_valid) in [("foreign", 1, false), ("ca", 0, false), ("ca", 1, true)] {
            pki.issue("bob", by, &format!("{extensions} -days {days}"));
            // A certificate for 0 days is valid during the second in which it was issued.
            let issued_s = basalt::base::clock::unix_ms() / 1000;
            crate::common::wait_until("it has expired", || {
                days > 0 || basalt::base::clock::unix_ms() / 1000 > issued_s
            });
            assert_eq!(served("bob"), [is_valid; 2], "by {by} for {days} days {extensions}");
        }
        for version in [&TLS12, &TLS13] {
            increment(&server, raw_client(&pki, "bob", "alice", version), |_| ());
            increment(&server, raw_client(&pki, "bob", "bob", version), |_| ());
            assert_eq!(server.conn().cmd("GETDEL n").text(), "1", "only with the key of the certificate");
        }
    }
    assert!(!pki.is_served(&server, ""));
    server.conn().ok("CONFIG SET tls-auth-clients optional");
    assert!(pki.is_served(&server, ""));
    assert_eq!(served("foreign"), [false; 2]);

    for line in ["mkdir trusted", "cp foreign.crt alice.crt trusted", "openssl rehash trusted"] {
        pki.run(line);
    }
    server.conn().ok(&format!("CONFIG SET tls-ca-cert-dir {}", pki.path("trusted")));
    assert_eq!(served("foreign"), [true; 2], "self-signed and trusted");
    pki.issue("bob", "alice", LEAF);
    assert_eq!(served("bob"), [false; 2], "alice is no authority");
}

#[test]
fn violations_of_the_protocol_end_only_their_connection() {
    let pki = Pki::new();
    let alice = || raw_client(&pki, "alice", "alice", &TLS13);
    for driver in DRIVERS {
        let server = pki.basalt(&["--io-driver", driver]);
        let mut good = pki.connect(server.port + 1, ALICE);
        good.ok("SET n 0");
        assert_eq!(exchange(server.port + 1, b"INCR n\r\n"), b"");
        wait_for_log(&server, "plain text on a TLS port");
        assert_closes(server.conn(), &records(&mut alice()));
        wait_for_log(&server, "a handshake on a plain port");
        assert_closes(Conn::open(server.port + 1), &[22, 3, 3, 0xff, 0xff]);
        wait_for_log(&server, "MessageTooLarge");
        assert_closes(Conn::open(server.port + 1), &[22, 3, 3, 0, 5, 1, 0xff, 0xff, 0xff, 0]);
        wait_for_log(&server, "HandshakePayloadTooLarge");
        pki.assert_handshake(&server, "-tls1_1 -cipher ALL:@SECLEVEL=0", "SSL alert number");
        let renegotiation = pki.transcript(&server, "-tls1_2", "R\n");
        assert!(renegotiation.contains("no renegotiation"), "{renegotiation}");
        increment(&server, alice(), |record| record[3] = 0xff);
        increment(&server, alice(), |record| record[10] ^= 1);
        increment(&server, alice(), |_| ());
        assert_eq!(good.cmd("GET n").text(), "1");
    }
}

#[test]
fn half_handshakes_take_bounded_memory_and_are_closed() {
    const PEERS: usize = 200;
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    let hello = records(&mut raw_client(&pki, "alice", "alice", &TLS13));
    let before = info_number(&mut server.conn(), "used_memory");
    let mut peers: Vec<Conn> = (0..PEERS).map(|_| Conn::open(server.port + 1)).collect();
    for (peer, len) in peers.iter_mut().zip([0, 20, hello.len()].into_iter().cycle()) {
        peer.send_raw(&hello[..len]).unwrap();
    }
    let during = info_number(&mut pki.connect(server.port + 1, ALICE), "used_memory");
    assert!(during < before + PEERS as u64 * 64 * 1024, "from {before} to {during} bytes");
    // The handshake timeout alone is ten seconds.
    if std::env::var_os("BASALT_TLS_SLOW").is_none() {
        server.conn().ok("CONFIG SET timeout 1");
    }
    peers.into_iter().for_each(|peer| assert_closes(peer, b""));
}

#[test]
fn a_password_that_is_set_during_a_handshake_applies() {
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    let mut admin = server.conn();
    let mut socket = TcpStream::connect(("127.0.0.1", server.port + 1)).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let listed = format!("laddr=127.0.0.1:{} ", server.port + 1);
    wait_until("the client has arrived", || admin.cmd("CLIENT LIST").text().contains(&listed));
    admin.ok("CONFIG SET requirepass secret");
    let mut client = raw_client(&pki, "alice", "alice", &TLS13);
    let mut stream = rustls::Stream::new(&mut client, &mut socket);
    stream.write_all(b"PING\r\n").unwrap();
    let mut reply = [0; 7];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"-NOAUTH");
}

#[test]
fn a_session_with_a_padded_chain_is_not_kept() {
    let pki = Pki::new();
    let server = pki.basalt(&[]);
    fs::write(pki.path("padding"), fs::read(pki.path("ca.crt")).unwrap().repeat(40)).unwrap();
    pki.assert_handshake(&server, "-tls1_2 -no_ticket -cert_chain padding -sess_out session", "+OK");
    pki.assert_handshake(&server, "-tls1_2 -no_ticket -sess_in session", "New, TLS");
    for version in VERSIONS {
        assert!(pki.is_served(&server, &format!("{ALICE} {version} -cert_chain padding")));
    }
}
