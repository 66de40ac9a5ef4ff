//! A planned close waits for a client that reads slowly and keeps sending, but not for one that has stopped reading.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use basalt::shard::limits::{DRAIN_TIMEOUT, LINGER_TIMEOUT, MIN_CONNECTION_MS, OUTPUT_PAUSE_BYTES};
use socket2::SockRef;

use crate::common::{WAIT_TIMEOUT, is_test_build, skip, wait_until};
use crate::group::operation::make_primary;
use crate::group::primary_port::{port_of, start, with_ports};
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

    fn read(&mut self, bytes: usize) {
        _ = (&self.stream).take(bytes as u64).read_to_end(&mut self.received);
    }

    /// Reads some bytes, and sends an empty line. That would reset a closed socket.
    fn step(&mut self, bytes: usize) {
        self.read(bytes);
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
fn a_relay_closes_only_a_stalled_client_that_the_primary_has_closed() {
    const STALL: Duration = Duration::from_secs(4);
    if !is_test_build() {
        return skip("needs the test build to lower the limit");
    }
    let mut group = with_ports(Group::prepare(3, &[("group-timeout", "5000")]));
    for member in group.current() {
        group[member].set_env("BASALT_SWARM", &format!("RELAY_STALL_SECONDS={}", STALL.as_secs()));
    }
    let group = group.started();
    let primary = group.settle();
    let relayed = port_of(&group, (primary + 1) % 3);
    let [mut killed, mut late] = [(); 2].map(|()| Reader::connect(&group, relayed, LARGE_BYTES).request(1));
    // The buffers on the way fill, and the relays pause.
    thread::sleep(Duration::from_secs(1));
    let mut slow = quitting_readers(&group, relayed);
    assert_eq!(group[primary].conn().ok(&format!("CLIENT KILL ADDR {}", killed.counter)).int(), 1);

    assert!(STEP * STEPS as u32 > 2 * STALL);
    for _ in 0..STEPS {
        // The primary's close waits behind unread data, unless input turns it into a reset.
        killed.step(0);
        slow.iter_mut().for_each(|reader| reader.read(SMALL_BYTES / STEPS));
        thread::sleep(STEP);
    }
    assert_all_have_quit(slow, &group);
    late.stream.write_all(b"QUIT\r\n").unwrap();
    assert_all_have_quit(vec![late], &group);
    wait_until("the stalled client is closed", || killed.stream.write_all(b"\r\n").is_err());
}

#[test]
fn a_relay_keeps_the_replies_before_quit_for_a_late_reader() {
    let group = start(&[("group-timeout", "5000")]);
    let readers = quitting_readers(&group, port_of(&group, (group.settle() + 1) % 3));
    thread::sleep(DRAIN_TIMEOUT + Duration::from_secs(2));
    assert_all_have_quit(readers, &group);
}

/// Returns clients that have sent QUIT after a read. At some of their sizes, the reply fits into the buffers up to the
/// relay, which thus receives the primary's close, but not into those after it.
fn quitting_readers(group: &Group, port: u16) -> Vec<Reader> {
    let sizes = (2 << 20..6 << 20).step_by(256 << 10);
    let mut readers: Vec<Reader> = sizes.map(|bytes| Reader::connect(group, port, bytes)).collect();
    for reader in &mut readers {
        write!(reader.stream, "INCR {}\r\nGET {}\r\nQUIT\r\n", reader.counter, reader.value_bytes).unwrap();
    }
    readers
}

/// Checks that each reader gets the replies to one round and to QUIT.
fn assert_all_have_quit(mut readers: Vec<Reader>, group: &Group) {
    for reader in &mut readers {
        reader.read(usize::MAX);
        let (bytes, value_bytes) = (reader.received.len(), reader.value_bytes);
        assert!(reader.received.ends_with(b"x\r\n+OK\r\n"), "{bytes} bytes have arrived for a value of {value_bytes}");
        reader.received.truncate(bytes - b"+OK\r\n".len());
    }
    assert!(readers.into_iter().all(|reader| reader.gets_all_replies(group)));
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
