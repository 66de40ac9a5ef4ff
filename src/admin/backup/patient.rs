//! A connection for bulk data, which waits for a silent primary until a peer reports that it has been replaced.

use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use super::primaries::Node;
use crate::admin::client::Client;

/// How long a primary may be silent while it sends or stores data, unless `--timeout` is longer.
const DATA_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Patient {
    node: Node,
    client: Client,
}

impl Patient {
    pub(super) fn connect(node: &Node) -> io::Result<Patient> {
        Ok(Patient { client: node.options.connect()?, node: node.clone() })
    }

    /// Repeats `transfer` while it times out, and asks another peer each time.
    fn persist<T>(&mut self, mut transfer: impl FnMut(&mut Client) -> io::Result<T>) -> io::Result<T> {
        let start = Instant::now();
        let mut peers = self.node.peers.iter().cycle();
        loop {
            match transfer(&mut self.client) {
                Err(error) if is_timeout(&error) && start.elapsed() < DATA_TIMEOUT => {}
                result => return result,
            }
            if peers.next().is_some_and(|peer| self.node.is_replaced_according_to(peer)) {
                return Err(io::Error::other("it does not answer, and has been replaced"));
            }
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock)
}

impl Read for Patient {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.persist(|client| client.read(buffer))
    }
}

impl Write for Patient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.persist(|client| client.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.persist(Client::flush)
    }
}
