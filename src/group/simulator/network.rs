//! The paths between hosts. Each direction is a queue with delays, as in TCP: a cut holds packets back, and only the
//! end of a connection loses them.

use std::collections::VecDeque;

use super::data_plane::Packet;
use super::{Dice, HOSTS};
use crate::group::Message;

/// The most messages that wait on a link. The driver drops further ones too.
const MAX_WAITING: usize = 64;

/// The state of the connection that one member has dialled to another.
#[derive(Clone, Copy)]
pub(super) enum Link {
    Waiting {
        until_ms: u64,
    },
    /// Connected to one run of the other process. `worked_ms` is when the link last worked in both directions.
    Open {
        run: u64,
        worked_ms: u64,
    },
}

/// One direction between two hosts.
pub(super) struct Path {
    pub is_cut: bool,
    pub link: Link,
    /// Each with its time of arrival, and the run that it is for.
    pub messages: VecDeque<(u64, u64, Message)>,
    /// The replication link is a connection of its own. Each packet has its time of arrival and its session.
    pub packets: VecDeque<(u64, u64, Packet)>,
}

pub(super) struct Network {
    paths: Vec<Path>,
    pub max_delay_ms: u64,
    /// A host whose cut paths refuse connections to it, as a firewall may. The others then take it for dead at once.
    pub rejecting: Option<usize>,
}

impl Network {
    pub(super) fn new() -> Network {
        let link = Link::Waiting { until_ms: 0 };
        let path = |_| Path { is_cut: false, link, messages: VecDeque::new(), packets: VecDeque::new() };
        Network { paths: (0..HOSTS * HOSTS).map(path).collect(), max_delay_ms: 1, rejecting: None }
    }

    pub(super) fn path(&mut self, from: usize, to: usize) -> &mut Path {
        &mut self.paths[from * HOSTS + to]
    }

    /// Whether packets pass in both directions.
    pub(super) fn connects(&self, a: usize, b: usize) -> bool {
        !self.paths[a * HOSTS + b].is_cut && !self.paths[b * HOSTS + a].is_cut
    }

    pub(super) fn rejects(&self, from: usize, to: usize) -> bool {
        self.rejecting == Some(to) && !self.connects(from, to)
    }

    pub(super) fn set_cut(&mut self, a: usize, b: usize, is_cut: bool) {
        self.path(a, b).is_cut = is_cut;
        self.path(b, a).is_cut = is_cut;
    }

    pub(super) fn isolate(&mut self, host: usize) {
        (0..HOSTS).for_each(|other| self.set_cut(host, other, true));
    }

    pub(super) fn heal(&mut self) {
        self.paths.iter_mut().for_each(|path| path.is_cut = false);
        self.rejecting = None;
    }

    pub(super) fn arrival_ms(&self, dice: &mut Dice, now_ms: u64) -> u64 {
        now_ms + dice.between(1, self.max_delay_ms)
    }

    pub(super) fn send_message(&mut self, from: usize, to: usize, arrival_ms: u64, run: u64, message: Message) {
        let messages = &mut self.path(from, to).messages;
        if messages.len() < MAX_WAITING {
            messages.push_back((arrival_ms, run, message));
        }
    }

    pub(super) fn receive_message(&mut self, from: usize, to: usize, now_ms: u64) -> Option<(u64, Message)> {
        let path = self.path(from, to);
        take_arrived(&mut path.messages, path.is_cut, now_ms)
    }

    pub(super) fn receive_packet(&mut self, from: usize, to: usize, now_ms: u64) -> Option<(u64, Packet)> {
        let path = self.path(from, to);
        take_arrived(&mut path.packets, path.is_cut, now_ms)
    }
}

fn take_arrived<T>(queue: &mut VecDeque<(u64, u64, T)>, is_cut: bool, now_ms: u64) -> Option<(u64, T)> {
    queue.front().filter(|(arrival_ms, ..)| !is_cut && *arrival_ms <= now_ms)?;
    queue.pop_front().map(|(_, connection, item)| (connection, item))
}
