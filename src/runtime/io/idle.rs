//! The sleep of a nearly idle executor on kernels before 6.15, which count a sleep in the ring as waiting for a disk.
//!
//! The executor waits with `ppoll` for the descriptors that its ring waits for. They stay ready, because the ring does
//! its work only when it is entered. Not all kernels report that deferred work on the ring's own descriptor.
//!
//! Invariants
//! - Other executors end such a sleep through the eventfd, which also ends a sleep in the ring.
//! - The cost grows with the sockets, so frequent sleeps are in the ring.

use std::os::fd::{AsRawFd, RawFd};
use std::ptr;
use std::time::{Duration, Instant};

use super::socket_table::SocketTable;
use crate::base::swarm::rare_path;
use crate::base::transit::{Transit, capacity_of};
use crate::runtime::ring::Wait;

/// The least mean time between two idle sleeps, and its increase per socket: some hundred times their cost.
const INTERVAL: Duration = Duration::from_millis(1);
const INTERVAL_PER_SOCKET: Duration = Duration::from_micros(20);
/// The time over which that mean is taken.
const WINDOW: Duration = Duration::from_millis(100);

/// A leaky bucket of an executor's sleeps.
pub(super) struct SleepRate {
    empty_at: Instant,
}

impl SleepRate {
    pub(super) fn new(now: Instant) -> SleepRate {
        SleepRate { empty_at: now }
    }

    /// Counts a sleep, and returns whether the executor is nearly idle.
    pub(super) fn count(&mut self, now: Instant, sockets: usize) -> bool {
        let level = self.empty_at.saturating_duration_since(now) + INTERVAL + INTERVAL_PER_SOCKET * sockets as u32;
        self.empty_at = now + level.min(WINDOW + WINDOW / 2);
        level <= WINDOW
    }
}

/// Sleeps until a socket or listener is ready, or one of `others` is readable. Returns false if that has failed.
#[cold]
pub(super) fn sleep(open: &SocketTable, others: impl Iterator<Item = RawFd>, wait: Wait) -> bool {
    rare_path!("an idle executor sleeps outside its ring");
    let listeners = open.listeners.iter().filter_map(|(_, listener)| Some(listener.fd.as_ref()?.as_raw_fd()));
    let sockets = open.sockets().map(|socket| {
        let input = if socket.is_receiving() { libc::POLLIN } else { 0 };
        let output = if socket.sending.is_some() || socket.connecting.is_some() { libc::POLLOUT } else { 0 };
        (socket.fd, input | output)
    });
    let wanted = listeners.chain(others).map(|fd| (fd, libc::POLLIN)).chain(sockets).filter(|(_, events)| *events != 0);
    let mut fds: Vec<_> = wanted.map(|(fd, events)| libc::pollfd { fd, events, revents: 0 }).collect();
    let _transit = Transit::of(capacity_of(&fds));
    let limit = match wait {
        Wait::No => Some(Duration::ZERO),
        Wait::Event => None,
        Wait::EventOr(limit) => Some(limit),
    };
    let limit =
        limit.map(|limit| libc::timespec { tv_sec: limit.as_secs() as _, tv_nsec: limit.subsec_nanos().into() });
    let limit = limit.as_ref().map_or(ptr::null(), ptr::from_ref);
    // SAFETY: the list and the limit outlive the call, which writes only within the list.
    unsafe { libc::ppoll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, limit, ptr::null()) >= 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rare_sleeps_are_idle() {
        let mut now = Instant::now();
        let mut rate = SleepRate::new(now);
        for (gap_us, sockets, is_idle) in
            [(2000, 10, true), (500, 10, false), (50_000, 1000, true), (10_000, 1000, false)]
        {
            for sleep in 0..400 {
                now += Duration::from_micros(gap_us);
                assert!(rate.count(now, sockets) == is_idle || sleep < 200, "{gap_us} µs, {sockets} sockets");
            }
        }
    }
}
