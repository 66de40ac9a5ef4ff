//! Informs the shards where to lead the clients of the primary (`shard/failover/`), and delays an exit for them.

use std::mem::replace;

use crate::base::clock;
use crate::control::{Env, order_all};
use crate::group::Orders;
use crate::observe::group::{GroupStatus, MemberStatus};
use crate::shard::limits::EXIT_FORWARDING_MS;
use crate::shard::orders::Order;
use crate::shard::{MemberView, PrimaryView, ShardIo, Window};

/// How long an exit waits for the replies to the last forwarded commands.
const LAST_REPLIES_MS: u64 = 200;

#[derive(Default)]
pub(super) struct ClientFeed {
    published: PrimaryView,
    /// The number of shards that have it.
    shards: usize,
    has_handed_over: bool,
    /// When this member began to shut down.
    exit_ms: Option<u64>,
    /// An exit closes the shards' links before their clients have received the last replies.
    had_links_in_exit: bool,
}

impl ClientFeed {
    pub(super) fn publish(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        orders: &Orders,
        status: &GroupStatus,
        is_exiting: bool,
    ) {
        let (config, now_ms) = (&env.config, clock::steady_ms());
        self.had_links_in_exit = is_exiting && (self.had_links_in_exit || env.shared.has_forwarded_clients());
        self.exit_ms = is_exiting.then(|| self.exit_ms.unwrap_or(now_ms));
        let PrimaryView { mut window, mut unlimited_window, .. } = self.published;
        let has_just_handed_over =
            !replace(&mut self.has_handed_over, orders.has_handed_over) && orders.has_handed_over;
        if has_just_handed_over {
            (window, unlimited_window) = (Window::open_from(now_ms), Window::open_from(now_ms));
        }
        if is_exiting {
            unlimited_window.limit(now_ms, window.began_ms + EXIT_FORWARDING_MS.min(config.group_forwarding_time));
        } else if now_ms >= window.short().end_ms && !status.gateways.contains(&status.address) {
            // The member has been removed, or a primary has failed.
            unlimited_window.limit(now_ms, 0);
        }
        window.limit(now_ms, unlimited_window.end_ms.min(window.began_ms + config.group_forwarding_time));
        let changed_ms = if status.primary == self.published.primary { self.published.changed_ms } else { now_ms };
        let own = status.members.iter().find(|member| member.address == status.address);
        let view = PrimaryView {
            primary: status.primary.clone(),
            changed_ms,
            gateways: status.gateways.clone(),
            window,
            unlimited_window,
            own_id: own.map_or(self.published.own_id, |member| member.id),
            members: status.members.iter().map(|member| self.view_of(member, now_ms)).collect(),
        };
        if replace(&mut self.shards, io.shards()) != io.shards() || view != self.published {
            order_all(io, || Order::PrimaryView(view.clone()));
            self.published = view;
        }
        if has_just_handed_over {
            order_all(io, || Order::HandedOver);
        }
    }

    fn view_of(&self, member: &MemberStatus, now_ms: u64) -> MemberView {
        let known_ms = || self.published.members.iter().find(|known| known.id == member.id)?.exit_ms;
        MemberView {
            id: member.id,
            address: member.address.clone(),
            is_up: member.is_up,
            exit_ms: member.is_exiting.then(|| known_ms().unwrap_or(now_ms)),
            ends_relays: member.ends_relays,
        }
    }

    /// Whether clients may still need this member to reach its successor.
    pub(super) fn is_forwarding(&self, env: &Env) -> bool {
        let view = &self.published;
        let has_links = self.had_links_in_exit || env.shared.has_forwarded_clients();
        let window = if has_links { view.unlimited_window } else { view.window };
        view.primary.is_some() && clock::steady_ms() < window.deadline_ms() + LAST_REPLIES_MS
    }

    /// Whether an exit should wait, so that the clients that this member relays can act on the primary's notice.
    pub(super) fn awaits_relayed_clients(&self, env: &Env) -> bool {
        let relays = env.shared.process.group_ports.as_ref().map_or(0, |ports| ports.relays());
        let is_early = self.exit_ms.is_none_or(|exit_ms| clock::steady_ms() < exit_ms + EXIT_FORWARDING_MS);
        env.config.sends_notices() && self.published.primary.is_some() && relays > 0 && is_early
    }
}
