//! Keeps the Sentinel port and the primary port informed of the group's state, and takes their requests.

use std::sync::{Arc, mpsc};

use crate::control::Token;
use crate::group::Group;
use crate::observe::group::GroupStatus;
use crate::shard::limits::RELAY_EXIT_GRACE;
use crate::shard::{GroupPorts, ShardIo};

pub(super) struct PortFeed {
    ports: Arc<GroupPorts>,
    published: GroupStatus,
    /// The reply to SENTINEL FAILOVER. It is sent with the next status, so that the client's next query sees its
    /// effect.
    verdict: Option<Result<(), String>>,
}

impl PortFeed {
    pub(super) fn new(ports: Arc<GroupPorts>) -> PortFeed {
        PortFeed { ports, published: GroupStatus::default(), verdict: None }
    }

    pub(super) fn watch(&self, io: &mut ShardIo) {
        io.watch(Token::HandOverRequested, self.ports.control_fd());
    }

    pub(super) fn on_request(&mut self, machine: &mut Group) {
        if self.ports.take_hand_over_request() {
            self.verdict = Some(machine.ask_for_hand_over());
        }
    }

    /// Closes the ports before an exit. Blocks until the relays have ended, or for [`RELAY_EXIT_GRACE`].
    pub(super) fn close(&self) {
        let (exit, ended) = mpsc::channel();
        self.ports.publish(|news| news.exit = Some(exit));
        let _ = ended.recv_timeout(RELAY_EXIT_GRACE);
    }

    /// Publishes the status after a step of the machine.
    pub(super) fn publish(&mut self, status: GroupStatus, now_ms: u64) {
        if status != self.published || self.verdict.is_some() {
            self.published = status.clone();
            self.ports.publish(|news| {
                news.status = Some(status);
                news.verdict = self.verdict.take().or(news.verdict.take());
            });
        }
        // The ports distrust a status that has not been confirmed for `group-timeout`.
        if now_ms >= self.ports.confirm_status(now_ms) + self.published.timeout_ms {
            self.ports.publish(|_| ());
        }
    }
}
