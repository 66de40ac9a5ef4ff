//! Name resolution on background threads, because the system resolver can block indefinitely.
//!
//! Invariants
//! - At most [`MAX_ACTIVE_LOOKUPS`] lookups run at once, each on its own threads. A lookup that exceeds
//!   [`HUNG_LOOKUP_THRESHOLD`] is not counted, up to a total of [`MAX_LOOKUPS`].
//! - A name has one lookup at a time, unless that lookup hangs.
//! - Every result reaches [`KnownNames`] before it is reported.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use super::known_names::KnownNames;
use crate::runtime::{Signal, spawn_helper};

/// The number of concurrent lookups. A few hanging names do not block the others.
pub(crate) const MAX_ACTIVE_LOOKUPS: usize = 8;
/// A name lookup that runs for longer than this counts as hung. The system resolver normally gives up after 30 seconds.
const HUNG_LOOKUP_THRESHOLD: Duration = Duration::from_secs(60);
/// The limit on all lookups, including hung ones.
const MAX_LOOKUPS: usize = 64;
/// How long a lookup may take before the name's last answer is used.
pub const LOOKUP_PATIENCE: Duration = Duration::from_millis(100);

/// A function that resolves a name. The ports of the returned addresses are meaningless. The error is `NotFound` if the
/// service says that the name has no address.
pub(crate) type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Resolves a name with the system resolver: hosts file, name servers or whatever else is configured.
pub(crate) fn resolve_with_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    // The standard library passes on only the text of EAI_NONAME and EAI_NODATA. These are glibc's and musl's.
    const DENIALS: [&str; 4] = ["service not known", "No address associated", "does not resolve", "no usable address"];
    (name, 0).to_socket_addrs().map(Iterator::collect).map_err(|error| {
        let text = error.to_string();
        let is_denial = DENIALS.iter().any(|denial| text.contains(denial));
        io::Error::new(if is_denial { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, text)
    })
}

/// Looks a name up on a further thread, and raises `signal` if that is overdue.
fn watch_lookup(lookup: Lookup, name: String, signal: &Signal) -> io::Result<Vec<SocketAddr>> {
    let (sender, receiver) = mpsc::channel();
    spawn_helper("resolver", move || sender.send(lookup(&name)))?;
    let found = receiver.recv_timeout(LOOKUP_PATIENCE).or_else(|_| {
        signal.raise();
        receiver.recv()
    });
    found.map_err(io::Error::other)?
}

/// A name and the result of its lookup.
pub(crate) type Answer = (String, io::Result<Vec<SocketAddr>>);

pub(crate) struct Resolver {
    lookup: Lookup,
    /// Names being looked up, with their start times.
    in_flight: Vec<(String, Instant)>,
    /// Names that wait for a thread.
    waiting: VecDeque<String>,
    sender: Sender<Answer>,
    receiver: Receiver<Answer>,
    signal: Arc<Signal>,
}

impl Resolver {
    pub(crate) fn new(lookup: Lookup) -> io::Result<Resolver> {
        let (sender, receiver) = mpsc::channel();
        let signal = Arc::new(Signal::new()?);
        Ok(Resolver { lookup, in_flight: Vec::new(), waiting: VecDeque::new(), sender, receiver, signal })
    }

    /// Returns a descriptor that is readable when there are [answers](Resolver::answers), or a lookup is overdue.
    pub(crate) fn fd(&self) -> RawFd {
        self.signal.fd()
    }

    pub(crate) fn request(&mut self, name: &str) {
        if !self.active_lookups().any(|asked| asked == name) && !self.waiting.iter().any(|waiting| waiting == name) {
            self.waiting.push_back(name.to_owned());
            self.start_waiting_lookups();
        }
    }

    /// Whether the lookup of `name` has exceeded [`LOOKUP_PATIENCE`], or is queued after one that has.
    pub(crate) fn is_overdue(&self, name: &str) -> bool {
        let is_queued = self.waiting.iter().any(|waiting| waiting == name);
        self.in_flight.iter().any(|(asked, since)| (is_queued || asked == name) && since.elapsed() >= LOOKUP_PATIENCE)
    }

    /// Cancels the lookup of `name` if it has not started yet.
    pub(crate) fn cancel(&mut self, name: &str) {
        self.waiting.retain(|waiting| waiting != name);
    }

    pub(crate) fn answers(&mut self) -> Vec<Answer> {
        self.signal.take();
        let answers: Vec<Answer> = self.receiver.try_iter().collect();
        for (name, _) in &answers {
            if let Some(place) = self.in_flight.iter().position(|(asked, _)| asked == name) {
                self.in_flight.remove(place);
            }
        }
        self.start_waiting_lookups();
        answers
    }

    /// Returns the names whose lookups are running and not hung.
    fn active_lookups(&self) -> impl Iterator<Item = &str> {
        self.in_flight
            .iter()
            .filter(|(_, since)| since.elapsed() < HUNG_LOOKUP_THRESHOLD)
            .map(|(name, _)| name.as_str())
    }

    fn start_waiting_lookups(&mut self) {
        while self.active_lookups().count() < MAX_ACTIVE_LOOKUPS
            && self.in_flight.len() < MAX_LOOKUPS
            && let Some(name) = self.waiting.pop_front()
        {
            let (lookup, asked, sender, signal) = (self.lookup, name.clone(), self.sender.clone(), self.signal.clone());
            let ask = move || {
                let found = watch_lookup(lookup, asked.clone(), &signal);
                KnownNames::lock().learn(&asked, &found);
                // Sending fails if the executor has already stopped, and then the answer is not needed.
                let _ = sender.send((asked, found));
                signal.raise();
            };
            // The time is taken first, so that the lookup is overdue when its thread signals that.
            self.in_flight.push((name.clone(), Instant::now()));
            if let Err(error) = spawn_helper("resolver", ask) {
                // Cannot fail, because `self` owns the receiver.
                let _ = self.sender.send((name, Err(error)));
                self.signal.raise();
            }
        }
    }
}
