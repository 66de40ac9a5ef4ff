//! Replication between simulated nodes: streams, full syncs, and the FAILOVER command.

use super::node::{FailoverSupport, Node, Upstream};
use crate::sentinel::address::Address;

/// How long a replica needs to load a snapshot.
const LOAD_MS: u64 = 1500;

/// The nodes at one moment, and the network between them.
pub(super) struct Replication<'a> {
    pub nodes: &'a mut [Node],
    /// Whether each node is partitioned.
    pub is_cut: Vec<bool>,
    /// How long a snapshot takes to arrive.
    pub sync_ms: u64,
    pub now_ms: u64,
}

impl Replication<'_> {
    pub(super) fn step(&mut self) {
        for number in 0..self.nodes.len() {
            if self.nodes[number].is_running {
                self.hand_over(number);
                self.follow(number);
            }
        }
    }

    /// Returns the index of the node at `address`, if it is another node and node `number` can reach it.
    fn reach(&self, number: usize, address: &Address) -> Option<usize> {
        let other = self.nodes.iter().position(|node| node.address == *address && node.is_running)?;
        (other != number && !self.is_cut[number] && !self.is_cut[other]).then_some(other)
    }

    /// Advances the node's FAILOVER command by one step, so that a Sentinel can die or act between any two steps.
    fn hand_over(&mut self, number: usize) {
        let node = &self.nodes[number];
        let Some(hand_over) = node.hand_over.clone() else { return };
        if hand_over.deadline_ms <= self.now_ms {
            return self.nodes[number].abort_hand_over();
        }
        let Some(target) = self.reach(number, &hand_over.to) else { return };
        let has_all = self.nodes[target].primary.is_some() && self.nodes[target].history().contains(&node.history());
        match (node.primary.is_some(), has_all) {
            (false, false) => {}
            (false, true) => self.nodes[number].follow(Some(hand_over.to)),
            (true, _) if self.now_ms < self.nodes[target].lags_until_ms => {}
            (true, false) => self.nodes[number].abort_hand_over(),
            (true, true) => {
                self.nodes[target].follow(None);
                self.nodes[number].hand_over = None;
            }
        }
    }

    fn follow(&mut self, number: usize) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[number];
        if let Upstream::Loading { until_ms, snapshot, history } = &mut node.upstream {
            if *until_ms <= now_ms {
                node.data = std::mem::take(snapshot);
                let history = history.clone();
                node.adopt(&history);
            }
            return;
        }
        let Some(primary) = node.primary.clone().filter(|_| node.hand_over.is_none()) else { return };
        let Some(from) = self.reach(number, &primary) else {
            self.nodes[number].upstream = Upstream::Down;
            return;
        };
        let [node, source] = self.nodes.get_disjoint_mut([number, from]).expect("two nodes");
        let history = source.history();
        let is_continued = history.contains(&node.history());
        let stays_up = matches!(&node.upstream, Upstream::Up { id } if *id == history.id)
            && is_continued
            && (source.primary.is_none() || source.support != FailoverSupport::Ancient);
        let accepts = source.hand_over.is_none() && (source.primary.is_none() || source.is_linked());
        let is_emptied = source.started_empty && history.shared_offset(&node.history()).is_none();
        match node.upstream {
            _ if stays_up && now_ms < node.lags_until_ms => {}
            _ if stays_up => node.data.extend_from_slice(&source.data[node.data.len()..]),
            _ if !accepts => node.upstream = Upstream::Down,
            _ if is_continued => node.adopt(&history),
            Upstream::Syncing { until_ms } if now_ms < until_ms => {}
            Upstream::Syncing { .. }
                if !is_emptied || !node.guards_data || node.is_sync_forced || node.data.is_empty() =>
            {
                node.lose_data();
                node.upstream =
                    Upstream::Loading { until_ms: now_ms + LOAD_MS, snapshot: source.data.clone(), history };
            }
            _ if is_emptied && node.guards_data && !node.is_sync_forced && !node.data.is_empty() => {
                node.upstream = Upstream::Refused;
            }
            _ => node.upstream = Upstream::Syncing { until_ms: now_ms + self.sync_ms },
        }
    }
}
