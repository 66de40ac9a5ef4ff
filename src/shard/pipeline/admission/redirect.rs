//! REDIRECT replies on a replica, as in Valkey. Clients that sent CLIENT CAPA redirect are sent to the primary for
//! writes, and for reads unless they sent READONLY.

use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags};
use crate::config::PrimaryAddress;
use crate::session::client::Client;
use crate::shard::pipeline::dispatch::Step;
use crate::shard::replication::role::Role;
use crate::shard::{Env, Hold, Shard, ShardIo};

impl Shard {
    /// Redirects a command that has just arrived. Returns `None` if this node should serve it.
    pub(in crate::shard) fn redirect_to_primary(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        flags: Flags,
    ) -> Option<Step> {
        if !matches!(self.env.role, Role::Replica { .. }) {
            return None;
        }
        let error = redirect_error(&self.env, self.replication.primary.as_ref(), client, flags)?;
        if self.pauses.is_held_for(Hold::Failover) {
            // The other node may not be the primary yet, and would send the client back.
            self.pauses.hold(client);
            return Some(Step::Wait);
        }
        Some(self.reject_with_redirect(io, client, id, &error))
    }

    /// Refuses a command with a redirection.
    pub(in crate::shard) fn reject_with_redirect(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        error: &Error,
    ) -> Step {
        if id != self.dispatch.exec_id {
            return self.reject(io, client, id, error);
        }
        // Not wrapped in EXECABORT like other refusals: the client has to recognise it.
        self.metrics.stats.record_rejected(id.index());
        self.forget_block(client);
        self.unwatch(io, client);
        self.clients.reply_error(&mut self.metrics.stats, client, error);
        Step::Done
    }
}

/// Returns the REDIRECT error for a command with these flags, if it gets one. Only for a node that is, or is
/// becoming, a replica. `primary` is the primary that it follows, if that is known.
pub fn redirect_error(env: &Env, primary: Option<&PrimaryAddress>, client: &Client, flags: Flags) -> Option<Error> {
    let needs_primary = flags.has(Flags::WRITE) || flags.has(Flags::READONLY) && !client.session.read_only;
    if !client.identity.follows_redirects || !needs_primary || env.config.cluster_enabled {
        return None;
    }
    let primary = primary.or(env.config.replicaof.as_ref())?;
    Some(Error::with(format!("REDIRECT {}:{}", primary.host, primary.port)))
}
