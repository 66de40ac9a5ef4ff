//! Fake replication peers: a primary with a scripted answer to PSYNC, and a replica that only fetches a snapshot.

use crate::common::Conn;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(2);
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The replication ID of every fake history.
pub(crate) const ID: &str = "0123456789abcdef0123456789abcdef01234567";

/// The fake primary's answer to PSYNC.
pub(crate) struct Answer {
    pub bytes: Vec<u8>,
    /// Whether the fake primary closes the connection after sending, instead of waiting for the replica to close it.
    pub hang_up: bool,
}

/// Called with the ID and the offset that a replica asks for.
type Script = dyn FnMut(&str, i64) -> Answer + Send;

pub(crate) struct FakePrimary {
    pub port: u16,
    stopping: Arc<AtomicBool>,
    /// Number of links that either side has closed.
    ended: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl FakePrimary {
    pub(crate) fn start(script: impl FnMut(&str, i64) -> Answer + Send + 'static) -> FakePrimary {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port for the fake primary");
        listener.set_nonblocking(true).expect("a listener that can be polled");
        let port = listener.local_addr().expect("a bound listener").port();
        let (stopping, ended) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop, count) = (Arc::clone(&stopping), Arc::clone(&ended));
        let script: Arc<Mutex<Script>> = Arc::new(Mutex::new(script));
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                match listener.accept() {
                    Ok((stream, _)) => serve(stream, &script, &stop, &count),
                    Err(e) if e.kind() == ErrorKind::WouldBlock => std::thread::sleep(POLL),
                    Err(e) => panic!("accepting as a fake primary: {e}"),
                }
            }
        });
        FakePrimary { port, stopping, ended, thread: Some(thread) }
    }

    pub(crate) fn ended(&self) -> u64 {
        self.ended.load(Ordering::SeqCst)
    }
}

impl Drop for FakePrimary {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
            && !std::thread::panicking()
        {
            panic!("the fake primary has panicked");
        }
    }
}

fn serve(stream: TcpStream, script: &Arc<Mutex<Script>>, stop: &Arc<AtomicBool>, ended: &Arc<AtomicU64>) {
    let (script, stop, ended) = (Arc::clone(script), Arc::clone(stop), Arc::clone(ended));
    std::thread::spawn(move || {
        // Link errors are expected in these tests.
        drop(link(stream, &script, &stop));
        ended.fetch_add(1, Ordering::SeqCst);
    });
}

/// Answers a replica's handshake up to PSYNC. Returns the requested replication ID and offset.
pub(crate) fn await_psync(conn: &mut Conn) -> io::Result<(String, i64)> {
    loop {
        let words = conn.read()?.items();
        match words[0].text().to_ascii_uppercase().as_str() {
            "PING" => conn.send_raw(b"+PONG\r\n")?,
            "PSYNC" => return Ok((words[1].text(), words[2].text().parse().unwrap_or(i64::MIN))),
            _ => conn.send_raw(b"+OK\r\n")?,
        }
    }
}

/// Answers the handshake until PSYNC, then as the script says; ends when either side hangs up.
fn link(stream: TcpStream, script: &Mutex<Script>, stop: &AtomicBool) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    let mut conn = Conn::over(stream)?;
    let (id, offset) = await_psync(&mut conn)?;
    let answer = (script.lock().unwrap_or_else(|e| e.into_inner()))(&id, offset);
    conn.send_raw(&answer.bytes)?;
    if answer.hang_up {
        return Ok(());
    }
    // Discard acknowledgements until the replica disconnects.
    conn.set_timeout(Duration::from_millis(20));
    while !stop.load(Ordering::SeqCst) {
        match conn.skip() {
            Ok(_) => {}
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// How a snapshot is announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFraming {
    Length,
    EofMark,
}

/// Builds a full resync answer: the snapshot at `offset`, then `stream`. After an end mark, a real primary sends no
/// stream until the replica acknowledges the snapshot, because the replica may read past the mark.
pub(crate) fn full_resync(offset: i64, form: SnapshotFraming, snapshot: &[u8], stream: &[u8]) -> Vec<u8> {
    const MARK: &str = "fedcba9876543210fedcba9876543210fedcba98";
    let mut bytes = format!("+FULLRESYNC {ID} {offset}\r\n").into_bytes();
    match form {
        SnapshotFraming::Length => bytes.extend_from_slice(format!("${}\r\n", snapshot.len()).as_bytes()),
        SnapshotFraming::EofMark => bytes.extend_from_slice(format!("$EOF:{MARK}\r\n").as_bytes()),
    }
    bytes.extend_from_slice(snapshot);
    if form == SnapshotFraming::EofMark {
        bytes.extend_from_slice(MARK.as_bytes());
    }
    bytes.extend_from_slice(stream);
    bytes
}

/// Fetches the RDB snapshot that a node sends to a replica.
pub(crate) fn take_snapshot(port: u16) -> io::Result<Vec<u8>> {
    take_snapshot_with(port, "")
}

/// Fetches the snapshot that a node sends to a replica with these further REPLCONF options.
pub(crate) fn take_snapshot_with(port: u16, options: &str) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.write_all(format!("REPLCONF capa eof capa psync2 {options}\r\n").as_bytes())?;
    let mut reader = BufReader::new(stream.try_clone()?);
    // PSYNC is refused while an earlier reply is pending.
    reader.read_line(&mut String::new())?;
    stream.write_all(b"PSYNC ? -1\r\n")?;
    let header = loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        match line.trim_end() {
            // Bare newlines are keep-alives for the waiting replica.
            "" | "+OK" => {}
            said if said.starts_with("+FULLRESYNC") => {}
            said if said.starts_with('$') => break said[1..].to_owned(),
            said => return Err(io::Error::other(format!("PSYNC was answered with {said:?}"))),
        }
    };
    let mut snapshot = Vec::new();
    match header.strip_prefix("EOF:") {
        None => {
            let length: usize = header.parse().map_err(|_| io::Error::other(format!("a length of {header:?}")))?;
            snapshot.resize(length, 0);
            reader.read_exact(&mut snapshot)?;
        }
        Some(mark) => {
            let mut byte = [0];
            while !snapshot.ends_with(mark.as_bytes()) {
                reader.read_exact(&mut byte)?;
                snapshot.push(byte[0]);
            }
            snapshot.truncate(snapshot.len() - mark.len());
        }
    }
    Ok(snapshot)
}
