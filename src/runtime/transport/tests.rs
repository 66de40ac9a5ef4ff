//! Sockets with a transport, on both drivers. The test transport imitates TLS: a handshake, records of any length,
//! control messages.

use std::io::{self, IoSlice, Read, Write};
use std::mem;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread;

use bytes::Bytes;
use socket2::{Domain, Socket, Type};

use crate::resp::Out;
use crate::runtime::descriptor::send_now;
use crate::runtime::limits::SEALED_BYTES;
use crate::runtime::testing::{TestExecutor, drivers, generated_attachment};
use crate::runtime::{Event, Progress, SocketId, Transport};

/// The kinds of records.
const GREETING: u8 = 0;
const DATA: u8 = 1;
const QUESTION: u8 = 2;
const ANSWER: u8 = 3;
const END: u8 = 4;
const ALERT: u8 = 5;

const RECORD_BYTES: usize = 16 * 1024;

/// A test transport. Each record has a kind, a length and bytes, scrambled with its sequence number so that a lost or
/// reordered record is invalid.
#[derive(Default)]
struct ScramblingTransport {
    unread: Vec<u8>,
    sent: u8,
    received: u8,
    has_greeted: bool,
    is_open: bool,
    has_ended: bool,
    answers: usize,
}

impl ScramblingTransport {
    fn record(&mut self, kind: u8, bytes: &[u8], wire: &mut Vec<u8>) {
        let key = self.sent ^ 0x50;
        self.sent = self.sent.wrapping_add(1);
        wire.push(kind ^ key);
        wire.extend((bytes.len() as u16).to_be_bytes());
        wire.extend(bytes.iter().map(|byte| byte ^ key));
    }
}

impl Transport for ScramblingTransport {
    fn receive(&mut self, wire: &[u8], plain: &mut Vec<u8>, answer: &mut Vec<u8>) -> io::Result<Progress> {
        if !mem::replace(&mut self.has_greeted, true) {
            self.record(GREETING, b"good day", answer);
        }
        let mut unread = mem::take(&mut self.unread);
        unread.extend_from_slice(wire);
        let mut rest = &unread[..];
        while let Some(([kind, high, low], behind)) = rest.split_first_chunk::<3>()
            && let Some((bytes, behind)) = behind.split_at_checked(u16::from_be_bytes([*high, *low]).into())
        {
            let key = self.received ^ 0x50;
            self.received = self.received.wrapping_add(1);
            match kind ^ key {
                GREETING => self.is_open = true,
                DATA => plain.extend(bytes.iter().map(|byte| byte ^ key)),
                QUESTION => self.record(ANSWER, b"", answer),
                ANSWER => self.answers += 1,
                END if self.is_open => self.has_ended = true,
                _ => {
                    self.record(ALERT, b"", answer);
                    return Err(io::Error::other("rubbish"));
                }
            }
            rest = behind;
        }
        self.unread = rest.to_vec();
        Ok(match (self.has_ended, self.is_open) {
            (true, _) => Progress::Ended,
            (false, true) => Progress::Open,
            (false, false) => Progress::Handshake,
        })
    }

    fn send(&mut self, plain: &[IoSlice<'_>], wire: &mut Vec<u8>) {
        assert!(self.is_open, "nothing can be said before the handshake");
        let plain: Vec<u8> = plain.iter().flat_map(|piece| piece.iter().copied()).collect();
        plain.chunks(RECORD_BYTES).for_each(|bytes| self.record(DATA, bytes, wire));
    }

    fn end(&mut self, wire: &mut Vec<u8>) {
        self.record(END, b"", wire);
    }
}

/// The other end of a connection.
struct Peer<S> {
    stream: S,
    transport: ScramblingTransport,
    plaintext: Vec<u8>,
}

impl<S: Read + Write> Peer<S> {
    fn new(stream: S) -> Peer<S> {
        Peer { stream, transport: ScramblingTransport::default(), plaintext: Vec::new() }
    }

    /// Returns the peer's greeting, and treats the other side's greeting as received.
    fn greeting(&mut self) -> Vec<u8> {
        let mut wire = Vec::new();
        self.transport.receive(b"", &mut Vec::new(), &mut wire).expect("a beginning");
        self.transport.is_open = true;
        wire
    }

    fn send_record(&mut self, kind: u8, bytes: &[u8]) {
        let mut wire = Vec::new();
        self.transport.record(kind, bytes, &mut wire);
        self.stream.write_all(&wire).expect("an open connection");
    }

    /// Receives once, and returns whether any bytes arrived.
    fn receive(&mut self) -> io::Result<bool> {
        let mut wire = [0; 10_000];
        let received = self.stream.read(&mut wire)?;
        let mut answer = Vec::new();
        self.transport.receive(&wire[..received], &mut self.plaintext, &mut answer)?;
        self.stream.write_all(&answer)?;
        Ok(received > 0)
    }
}

fn attach_test_peer(lone: &mut TestExecutor) -> (SocketId, Peer<UnixStream>) {
    let (own, peer) = UnixStream::pair().expect("a pair");
    let socket = lone.io.attach(own.into());
    lone.io.set_transport(socket, Box::new(ScramblingTransport::default()));
    (socket, Peer::new(peer))
}

fn attach_test_peer_and_receive(lone: &mut TestExecutor) -> (SocketId, Peer<UnixStream>) {
    let (socket, peer) = attach_test_peer(lone);
    lone.io.start_receiving(socket);
    (socket, peer)
}

/// Appends the received bytes, and returns whether the input has ended.
fn take(event: Event<'_>, heard: &mut Vec<u8>) -> bool {
    match event {
        Event::Received { data, .. } => {
            assert!(!data.is_empty());
            heard.extend_from_slice(data);
        }
        Event::ReceivedInto { buffer, .. } => {
            assert!(!buffer.is_empty());
            heard.extend(buffer);
        }
        Event::Ended { error, .. } => {
            assert!(error.is_none(), "{error:?}");
            return true;
        }
        _ => {}
    }
    false
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at ^ at >> 8) as u8).collect()
}

#[test]
fn records_are_decoded_in_any_chunking() {
    for mut lone in TestExecutor::with_each_driver() {
        for step in [1, 5, usize::MAX] {
            let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
            let mut wire = peer.greeting();
            for message in ["one", "", "two", "three"] {
                peer.transport.record(DATA, message.as_bytes(), &mut wire);
            }
            let mut heard = Vec::new();
            for part in wire.chunks(step) {
                peer.stream.write_all(part).expect("room");
                while lone.io.unread_bytes(socket) > 0 {
                    lone.tick(|_, event| assert!(!take(event, &mut heard)));
                }
            }
            while heard.len() < "onetwothree".len() {
                lone.tick(|_, event| assert!(!take(event, &mut heard)));
            }
            assert_eq!(heard, b"onetwothree");
            // The peer closes with unread data. Close the socket so that the next iteration does not see that error.
            lone.io.close(socket);
        }
    }
}

#[test]
fn sent_bytes_are_counted_as_plaintext() {
    let large = Bytes::from(pattern(5 * SEALED_BYTES + 1));
    let out = || {
        Out::with(
            b"headtail",
            [(4, large.clone().into()), (4, generated_attachment(50_000)), (8, large.clone().into())],
        )
    };
    let whole = out().to_vec();
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
        // The send must wait for the handshake, and control replies to the peer must wait for the send.
        lone.io.send_quietly(socket, out());
        let len = whole.len();
        let peer = thread::spawn(move || {
            let greeting = peer.greeting();
            peer.stream.write_all(&greeting).expect("room");
            let mut questions = 0;
            // The transport's control messages are interleaved with the service's output.
            while peer.plaintext.len() < len || peer.transport.answers < questions {
                assert!(peer.receive().expect("records"));
                if peer.plaintext.len() < len {
                    peer.send_record(QUESTION, b"");
                    questions += 1;
                }
            }
            peer.plaintext
        });
        let (mut counted, mut last_held, mut is_sent, mut has_ended) = (0, usize::MAX, false, false);
        while !has_ended {
            lone.tick(|_, event| match event {
                Event::SentPart { bytes, held, .. } => {
                    assert!(held <= last_held, "what has left is held no more");
                    (counted, last_held) = (counted + bytes, held);
                }
                Event::Sent { bytes, buffer, .. } => {
                    assert!(buffer.is_empty() && !is_sent);
                    (counted, is_sent) = (counted + bytes, true);
                }
                event => has_ended |= matches!(event, Event::Ended { .. }),
            });
        }
        assert!(is_sent);
        assert_eq!(counted, len);
        assert!(peer.join().expect("it ends") == whole);
    }
}

#[test]
fn a_connection_moves_with_its_buffered_plaintext() {
    let whole = pattern(1_000_000);
    for kind in drivers() {
        let mut lones = [0, 1].map(|_| TestExecutor::new(kind).expect("a driver"));
        let (mut socket, mut peer) = attach_test_peer_and_receive(&mut lones[0]);
        let said = whole.clone();
        let peer = thread::spawn(move || {
            let greeting = peer.greeting();
            peer.stream.write_all(&greeting).expect("room");
            said.chunks(RECORD_BYTES - 1).for_each(|bytes| peer.send_record(DATA, bytes));
            peer.send_record(END, b"");
            while peer.receive().expect("records") {}
            assert!(peer.transport.has_ended, "the last word");
        });
        let (mut heard, mut has_ended, mut turn) = (Vec::new(), false, 0);
        while !has_ended {
            let lone = &mut lones[turn % 2];
            // Receive continuously, and then some bytes directly into a buffer.
            lone.io.start_receiving(socket);
            let before = heard.len();
            while heard.len() == before && !has_ended {
                lone.tick(|_, event| has_ended |= take(event, &mut heard));
            }
            lone.io.stop_receiving(socket);
            while lone.io.is_receiving(socket) {
                lone.tick(|_, event| has_ended |= take(event, &mut heard));
            }
            if has_ended {
                break;
            }
            let max = turn * 97 % 5000 + 1;
            lone.io.receive_into(socket, Vec::with_capacity(max), max);
            while lone.io.is_receiving(socket) {
                lone.tick(|_, event| has_ended |= take(event, &mut heard));
            }
            if !has_ended {
                let connection = lone.io.detach(socket).expect("nothing is under way");
                turn += 1;
                socket = lones[turn % 2].io.attach(connection);
            }
        }
        assert!(heard == whole, "{kind:?}");
        lones[turn % 2].io.close(socket);
        peer.join().expect("it ends");
    }
}

#[test]
fn invalid_input_ends_a_connection_once_and_alerts_the_peer() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
        let mut wire = peer.greeting();
        peer.transport.record(99, b"what?", &mut wire);
        peer.transport.record(DATA, b"never mind", &mut wire);
        // Make the input larger than a single receive can deliver.
        wire.resize(100_000, 0);
        peer.stream.write_all(&wire).expect("room");
        let mut errors = Vec::new();
        while lone.io.is_receiving(socket) {
            lone.tick(|_, event| match event {
                Event::Ended { error, .. } => errors.push(error.expect("a reason").to_string()),
                _ => panic!("unexpected event"),
            });
        }
        assert_eq!(errors, ["rubbish"]);
        assert_eq!(peer.receive().expect_err("an alert").to_string(), "rubbish");
        assert_eq!(peer.stream.read(&mut [0]).expect("the end"), 0);
    }
}

#[test]
fn a_disconnect_during_the_handshake_leaks_nothing() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
        lone.io.send(socket, Out::from(b"welcome".to_vec()));
        let greeting = peer.greeting();
        peer.stream.write_all(&greeting[..5]).expect("room");
        peer.stream.shutdown(Shutdown::Write).expect("a connection");
        let mut outcome = None;
        while outcome.is_none() {
            lone.tick(|_, event| match event {
                Event::Ended { error, .. } => outcome = Some(error),
                _ => panic!("unexpected event"),
            });
        }
        assert_eq!(outcome.flatten().expect("no handshake").kind(), io::ErrorKind::UnexpectedEof);
        lone.io.close(socket);
        assert!(lone.io.fd(socket).is_none(), "the kernel has nothing of it");
        let mut heard = Vec::new();
        peer.stream.read_to_end(&mut heard).expect("the end");
        assert_eq!(heard.len(), greeting.len(), "nothing but the answer to a greeting");
    }
}

#[test]
fn a_client_that_has_left_gets_no_handshake() {
    for mut lone in TestExecutor::with_each_driver() {
        let (own, peer) = UnixStream::pair().expect("a pair");
        let mut peer = Peer::new(peer);
        let greeting = peer.greeting();
        peer.stream.write_all(&greeting).expect("room");
        peer.stream.shutdown(Shutdown::Write).expect("a connection");
        let socket = lone.io.attach(own.into());
        lone.io.accept_handshake(socket, Box::new(ScramblingTransport::default()));
        let mut has_ended = false;
        while !has_ended {
            lone.tick(|_, event| match event {
                Event::Ended { .. } => has_ended = true,
                _ => panic!("unexpected event"),
            });
        }
        lone.io.close(socket);
        assert_eq!(peer.stream.read(&mut [0]).expect("the end"), 0);
    }
}

#[test]
fn the_end_is_reported_after_buffered_plaintext() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer(&mut lone);
        let mut wire = peer.greeting();
        peer.transport.record(DATA, b"first", &mut wire);
        peer.stream.write_all(&wire).expect("room");
        let mut heard = Vec::new();
        lone.io.receive_into(socket, Vec::with_capacity(1), 1);
        while lone.io.is_receiving(socket) {
            lone.tick(|_, event| assert!(!take(event, &mut heard)));
        }
        // Within one tick, input on a second connection makes the service resume receiving on the first, and the first
        // connection reaches EOF.
        let (own, mut other) = UnixStream::pair().expect("a pair");
        let second = lone.io.attach(own.into());
        lone.io.start_receiving(second);
        other.write_all(b"go on").expect("room");
        peer.stream.shutdown(Shutdown::Write).expect("a connection");
        let mut has_ended = false;
        while !has_ended {
            lone.tick(|io, event| {
                if event.socket() == Some(second) {
                    io.start_receiving(socket);
                } else {
                    has_ended |= take(event, &mut heard);
                }
            });
        }
        assert_eq!(heard, b"first");
    }
}

#[test]
fn the_output_ends_only_after_its_close_notification() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
        let mut wire = peer.greeting();
        peer.transport.record(DATA, b"open", &mut wire);
        peer.stream.write_all(&wire).expect("room");
        let mut heard = Vec::new();
        while heard.is_empty() {
            lone.tick(|_, event| assert!(!take(event, &mut heard)));
        }
        assert!(peer.receive().expect("the greeting"));

        let fd = lone.io.fd(socket).expect("a descriptor");
        let filling = std::iter::repeat_with(|| send_now(fd, &[0; 1000])).take_while(|sent| *sent > 0).sum();
        assert!(!lone.io.end_output(socket));
        peer.stream.read_exact(&mut vec![0; filling]).expect("the filling");
        assert!(lone.io.end_output(socket));
        while peer.receive().expect("valid records") {}
        assert!(peer.transport.has_ended);
    }
}

#[test]
fn a_peer_that_never_reads_its_control_replies_is_disconnected() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, mut peer) = attach_test_peer_and_receive(&mut lone);
        let mut wire = peer.greeting();
        let mut error = None;
        while error.is_none() {
            (0..1000).for_each(|_| peer.transport.record(QUESTION, b"", &mut wire));
            peer.stream.write_all(&mem::take(&mut wire)).expect("room");
            while lone.io.unread_bytes(socket) > 0 {
                lone.tick(|_, event| {
                    if let Event::Ended { error: why, .. } = event {
                        error = why;
                    }
                });
            }
        }
        assert!(error.is_some_and(|error| error.to_string().contains("does not read")));
    }
}

/// Connects to a peer that runs `serve`, and returns the socket and the connect error.
fn connect(
    lone: &mut TestExecutor,
    serve: impl FnOnce(Peer<TcpStream>) + Send + 'static,
) -> (SocketId, Option<io::Error>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let server = thread::spawn(move || serve(Peer::new(listener.accept().expect("a connection").0)));
    let socket = lone.io.new_socket();
    lone.io.set_transport(socket, Box::new(ScramblingTransport::default()));
    let fd = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    lone.io.connect(socket, fd.into(), address);
    let mut outcome = None;
    while outcome.is_none() {
        lone.tick(|_, event| match event {
            Event::Connected { error, .. } | Event::Ended { error, .. } => outcome = Some(error),
            _ => panic!("nothing comes before that"),
        });
    }
    server.join().expect("it ends");
    (socket, outcome.flatten())
}

#[test]
fn connected_is_reported_only_after_the_handshake() {
    for mut lone in TestExecutor::with_each_driver() {
        let (socket, error) = connect(&mut lone, |mut peer| {
            while !peer.transport.is_open {
                assert!(peer.receive().expect("a greeting"));
            }
            peer.send_record(DATA, b"at once");
            peer.send_record(END, b"");
        });
        assert!(error.is_none(), "{error:?}");
        let (mut heard, mut has_ended) = (Vec::new(), false);
        lone.io.start_receiving(socket);
        while !has_ended {
            lone.tick(|_, event| has_ended |= take(event, &mut heard));
        }
        assert_eq!(heard, b"at once");

        let (_, error) = connect(&mut lone, |mut peer| {
            assert!(peer.stream.read(&mut [0; 100]).expect("a greeting") > 0);
        });
        assert_eq!(error.expect("no handshake").kind(), io::ErrorKind::UnexpectedEof);
    }
}
