//! Tests socket closing, quiet sends and executor shutdown.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use crate::resp::Out;
use crate::runtime::io::{Buffers, DriverKind, Io, SocketId};
use crate::runtime::limits::{MAILBOX_MESSAGES, SEND_BYTES};
use crate::runtime::mailbox;
use crate::runtime::ring::Wait;
use crate::runtime::testing::drivers;

/// Returns an executor's end of a connection with a receive in flight, and the peer's end.
fn connection_with_pending_receive(kind: DriverKind) -> (Io<()>, Buffers, SocketId, UnixStream) {
    let mailboxes = mailbox::mesh(0).expect("a mailbox").remove(0);
    let (mut io, buffers) = Io::new(kind, mailboxes).expect("a driver");
    let (own, peer) = UnixStream::pair().expect("a pair");
    peer.set_nonblocking(true).expect("a socket");
    let socket = io.attach(own.into());
    io.start_receiving(socket);
    io.enter(Wait::No).expect("the kernel");
    (io, buffers, socket, peer)
}

#[test]
fn a_peer_sees_eof_immediately_after_close() {
    for kind in drivers() {
        let (mut io, _, socket, mut peer) = connection_with_pending_receive(kind);
        io.close(socket);
        assert_eq!(peer.read(&mut [0]).expect("the end"), 0, "{kind:?}");
    }
}

#[test]
fn a_peer_that_waits_to_write_is_reset_by_a_close() {
    for kind in drivers() {
        let (mut io, mut buffers, ..) = connection_with_pending_receive(kind);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut peer = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let socket = io.attach(listener.accept().expect("a connection").0.into());
        peer.set_write_timeout(Some(Duration::from_millis(300))).expect("a socket");
        let mut write_until_error = || peer.write_all(&vec![0; 64 << 20]).expect_err("no reader").kind();
        assert_eq!(write_until_error(), ErrorKind::WouldBlock);
        io.receive_into(socket, Vec::with_capacity(8 << 20), 8 << 20);
        io.close(socket);
        let began = Instant::now();
        loop {
            io.enter(Wait::No).expect("the kernel");
            while io.next(&mut buffers).is_some() {}
            if write_until_error() != ErrorKind::WouldBlock {
                break;
            }
            assert!(began.elapsed() < Duration::from_secs(20), "{kind:?}: the peer still waits");
        }
    }
}

#[test]
fn most_of_an_expected_large_value_stays_in_the_socket() {
    for kind in drivers() {
        let (mut io, mut buffers, ..) = connection_with_pending_receive(kind);
        let (own, mut peer) = UnixStream::pair().expect("a pair");
        peer.write_all(&vec![0; 64 << 10]).expect("room");
        let socket = io.attach(own.into());
        io.expect_large_value(socket);
        io.start_receiving(socket);
        io.enter(Wait::No).expect("the kernel");
        while io.next(&mut buffers).is_some() {}
        assert!((48 << 10..64 << 10).contains(&io.unread_bytes(socket)), "{kind:?}");
    }
}

#[test]
fn a_quiet_send_completion_is_urgent_only_if_awaited() {
    for kind in drivers() {
        let (mut io, mut buffers, socket, _peer) = connection_with_pending_receive(kind);
        for is_awaited in [false, true] {
            io.send_quietly(socket, Out::from(b"+OK\r\n".to_vec()));
            if is_awaited {
                io.await_sent(socket);
            }
            assert_eq!(io.hand_over(), is_awaited, "{kind:?}");
            io.enter(Wait::No).expect("the kernel");
            while io.next(&mut buffers).is_some() {}
        }
    }
}

#[test]
fn senders_do_not_wait_for_the_mailbox_of_a_stopped_executor() {
    let mesh = mailbox::mesh::<usize>(1).expect("mailboxes");
    let mut made = mesh.into_iter().map(|mailboxes| Io::new(DriverKind::Epoll, mailboxes).expect("a driver"));
    let (mut ending, mut buffers) = made.next().expect("the first");
    let (mut other, _) = made.next().expect("the second");
    (0..=MAILBOX_MESSAGES).for_each(|message| other.post(ending.id(), message));
    other.flush_messages();
    assert!(other.has_unsent_messages());
    ending.shut_down(&mut buffers).expect("the kernel");
    other.flush_messages();
    assert!(!other.has_unsent_messages());
}

#[test]
fn the_last_send_completes_during_shutdown() {
    const BYTES: usize = 3 * SEND_BYTES;
    for kind in drivers() {
        let mailboxes = mailbox::mesh(0).expect("a mailbox").remove(0);
        let (mut io, mut buffers) = Io::<()>::new(kind, mailboxes).expect("a driver");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut peer = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let (own, _) = listener.accept().expect("a connection");
        let reader = thread::spawn(move || {
            let mut received = Vec::new();
            peer.read_to_end(&mut received).map(|_| received.len())
        });
        let socket = io.attach(own.into());
        io.send(socket, Out::from(vec![b'x'; BYTES]));
        io.shut_down(&mut buffers).expect("the kernel");
        assert_eq!(reader.join().expect("it ends").expect("all of it"), BYTES, "{kind:?}");
    }
}

#[test]
fn peers_see_eof_before_the_process_exits() {
    for kind in drivers() {
        let (mut io, mut buffers, _, mut peer) = connection_with_pending_receive(kind);
        io.shut_down(&mut buffers).expect("the kernel");
        assert_eq!(peer.read(&mut [0]).expect("the end"), 0, "{kind:?}");
    }
}
