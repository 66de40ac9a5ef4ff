//! Clients that write during a test, and remember which writes were acknowledged.

use crate::common::{Conn, wait_until};
use crate::group::support::Group;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const WRITERS: usize = 2;
const PAUSE: Duration = Duration::from_millis(5);
/// A writer leaves a node that does not answer within this time, such as a paused one.
const PATIENCE: Duration = Duration::from_millis(500);
const KEY: &str = "written";

#[derive(Default)]
struct Shared {
    acknowledged: Mutex<Vec<(String, Instant)>>,
    is_over: AtomicBool,
}

pub(crate) struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts writers that try the current members in turn.
    #[track_caller]
    pub(crate) fn on(group: &Group) -> Writers {
        Writers::on_ports(group.current().into_iter().map(|member| group[member].port).collect())
    }

    /// Starts writers that move to the next port after each error, and waits for their first writes.
    #[track_caller]
    pub(crate) fn on_ports(ports: Vec<u16>) -> Writers {
        let shared = Arc::new(Shared::default());
        let spawn = |writer| {
            let (shared, ports) = (Arc::clone(&shared), ports.clone());
            thread::spawn(move || write(writer, &ports, &shared))
        };
        let writers = Writers { threads: (0..WRITERS).map(spawn).collect(), shared };
        writers.wait_for_progress();
        writers
    }

    /// Waits until writes that begin after this call are acknowledged.
    #[track_caller]
    pub(crate) fn wait_for_progress(&self) {
        let count = || self.shared.acknowledged.lock().unwrap().len();
        let before = count();
        wait_until("further writes are acknowledged", || count() > before + 2 * WRITERS);
    }

    /// Returns the longest time between two acknowledgements so far.
    pub(crate) fn longest_gap(&self) -> Duration {
        self.shared.acknowledged.lock().unwrap().windows(2).map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }

    /// Checks that writes still succeed, and that the group's primary has all that were acknowledged.
    #[track_caller]
    pub(crate) fn assert_nothing_lost(self, group: &Group) {
        self.assert_all_on(|| group[group.primary()].conn());
    }

    #[track_caller]
    pub(crate) fn assert_all_on(mut self, connect: impl FnOnce() -> Conn) {
        self.wait_for_progress();
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        let stored = connect().ok(&format!("SMEMBERS {KEY}")).items();
        let stored: HashSet<String> = stored.iter().map(|value| value.text()).collect();
        let acknowledged = self.shared.acknowledged.lock().unwrap();
        let lost: Vec<&String> =
            acknowledged.iter().map(|(value, _)| value).filter(|value| !stored.contains(*value)).collect();
        assert!(lost.is_empty(), "lost {lost:?} of {} acknowledged writes", acknowledged.len());
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

fn write(writer: usize, ports: &[u16], shared: &Shared) {
    let mut values = (0..).map(|number: u64| format!("{writer}-{number}"));
    for port in ports.iter().cycle().take_while(|_| !shared.is_over.load(Ordering::Relaxed)) {
        thread::sleep(PAUSE);
        let Ok(mut conn) = Conn::try_open(&format!("127.0.0.1:{port}")) else { continue };
        conn.set_timeout(PATIENCE);
        for value in values.by_ref().take_while(|_| !shared.is_over.load(Ordering::Relaxed)) {
            if !conn.send(&["SADD", KEY, &value]).and_then(|()| conn.read()).is_ok_and(|reply| !reply.is_error()) {
                break;
            }
            shared.acknowledged.lock().unwrap().push((value, Instant::now()));
            thread::sleep(PAUSE);
        }
    }
}
