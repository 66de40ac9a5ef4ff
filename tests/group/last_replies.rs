//! A planned close waits for a client that reads slowly and keeps sending, but not for one that has stopped reading.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use basalt::shard::limits::{DRAIN_TIMEOUT, LINGER_TIMEOUT, MIN_CONNECTION_MS, OUTPUT_PAUSE_BYTES};
use socket2::SockRef;

use crate::common::{WAIT_TIMEOUT, wait_until};
use crate::group::operation::make_primary;
use crate::group::primary_port::{port_of, start};
use crate::group::support::Group;

/// Fits into the kernel's send buffer.
const SMALL_BYTES: usize = 1 << 20;
const LARGE_BYTES: usize = 32 << 20;
const STEPS: usize = 180;
const STEP: Duration = Duration::from_millis(50);

/// A client that counts in its own key, and reads a value after each increment.
struct Reader {
    stream: TcpStream,
    counter: String,
    value_bytes: usize,
    received: Vec<u8>,
}

impl Reader {
    fn connect(group: &Group, port: u16, value_bytes: usize) -> Reader {
        group[group.settle()].conn().ok(&format!("SETRANGE {value_bytes} {} x", value_bytes - 1));
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        SockRef::from(&stream).set_recv_buffer_size(64 << 10).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let counter = stream.local_addr().unwrap().to_string();
        write!(stream, "SET {counter} 0\r\n").unwrap();
        stream.read_exact(&mut [0; b"+OK\r\n".len()]).unwrap();
        Reader { stream, counter, value_bytes, received: Vec::new() }
    }

    /// Returns when the first reply has arrived.
    fn request(mut self, rounds: usize) -> Reader {
        let round = format!("INCR {}\r\nGET {}\r\n", self.counter, self.value_bytes);
        self.stream.write_all(round.repeat(rounds).as_bytes()).unwrap();
        self.stream.peek(&mut [0]).unwrap();
        self
    }

    /// Reads some bytes, and sends an empty line. That would reset a closed socket.
    fn step(&mut self, bytes: usize) {
        _ = (&self.stream).take(bytes as u64).read_to_end(&mut self.received);
        _ = self.stream.write_all(b"\r\n");
    }

    /// Reads to the end, and returns whether every increment that ran was answered, and no reply was cut.
    fn gets_all_replies(mut self, group: &Group) -> bool {
        _ = self.stream.read_to_end(&mut self.received);
        let rounds: usize = group[group.settle()].conn().ok(&format!("GET {}", self.counter)).text().parse().unwrap();
        let value = format!("${}\r\n{}x\r\n", self.value_bytes, "\0".repeat(self.value_bytes - 1));
        let all = (1..=rounds).map(|round| format!(":{round}\r\n{value}")).collect::<String>().into_bytes();
        self.received == all || self.received == all[..all.len() - value.len()]
    }
}

#[test]
fn a_hand_over_waits_for_slow_readers_only() {
    let group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "1500")]);
    let old = group.settle();
    let (direct, relayed) = (port_of(&group, old), port_of(&group, (old + 2) % 3));
    let ask = |port, bytes| Reader::connect(&group, port, bytes).request(1);
    let mut readers = vec![
        ("direct, small", ask(direct, SMALL_BYTES), SMALL_BYTES),
        ("relayed, small", ask(relayed, SMALL_BYTES), SMALL_BYTES),
        ("direct, large", ask(direct, LARGE_BYTES), LARGE_BYTES / 3),
        ("relayed, large", ask(relayed, LARGE_BYTES), SMALL_BYTES / 2),
    ];
    let stalled = [ask(direct, LARGE_BYTES), ask(relayed, SMALL_BYTES)];
    let forwarded = Reader::connect(&group, direct, SMALL_BYTES);
    make_primary(&group, (old + 1) % 3);
    readers.push(("forwarded", forwarded.request(2 * OUTPUT_PAUSE_BYTES / SMALL_BYTES), LARGE_BYTES / 3));

    assert!(STEP * STEPS as u32 > LINGER_TIMEOUT + Duration::from_secs(3));
    for _ in 0..STEPS {
        readers.iter_mut().for_each(|(_, reader, bytes)| reader.step(*bytes / STEPS));
        thread::sleep(STEP);
    }
    let cut = readers.into_iter().filter_map(|(name, reader, _)| (!reader.gets_all_replies(&group)).then_some(name));
    assert_eq!(cut.collect::<Vec<_>>(), [""; 0]);
    for mut reader in stalled {
        wait_until("a stalled client is closed", || reader.stream.write_all(b"\r\n").is_err());
        assert!(!reader.gets_all_replies(&group));
    }
}

#[test]
fn a_relay_closes_a_stalled_client_that_the_primary_has_closed() {
    let group = start(&[("group-timeout", "5000")]);
    let primary = group.settle();
    let mut reader = Reader::connect(&group, port_of(&group, (primary + 1) % 3), LARGE_BYTES).request(1);
    // The buffers on the way fill, and the relay pauses.
    thread::sleep(Duration::from_secs(1));
    assert_eq!(group[primary].conn().ok(&format!("CLIENT KILL ADDR {}", reader.counter)).int(), 1);
    // The primary's close waits behind unread data, unless input turns it into a reset.
    for _ in 0..DRAIN_TIMEOUT.as_secs() {
        reader.step(0);
        thread::sleep(Duration::from_secs(1));
    }
    wait_until("the client is closed", || reader.stream.write_all(b"\r\n").is_err());
}

#[test]
fn an_exit_waits_for_a_client_that_reads_late() {
    let mut group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "100")]);
    // A slow machine may need another attempt, because the exit's wait is limited.
    wait_until("all replies arrive", || {
        let old = group.settle();
        let mut reader = Reader::connect(&group, group[old].port, SMALL_BYTES).request(1);
        // A younger connection would not be closed yet.
        thread::sleep(Duration::from_millis(MIN_CONNECTION_MS));
        group[old].server().signal(libc::SIGTERM);
        group.primary_among(&group.others(old));
        thread::sleep(Duration::from_millis(600));
        reader.step(0);
        reader.step(LARGE_BYTES);
        assert!(group[old].wait_for_end().success());
        group[old].start();
        reader.gets_all_replies(&group)
    });
}
