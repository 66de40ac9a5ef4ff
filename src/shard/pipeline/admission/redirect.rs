//! REDIRECT replies on a replica, as in Valkey. Clients that sent CLIENT CAPA redirect are sent to the primary for
//! writes, and for reads unless they sent READONLY.

use crate::commands::{Error, Flags};
use crate::config::PrimaryAddress;
use crate::session::client::Client;
use crate::shard::Env;

/// Returns the REDIRECT error for a command with these flags, or `None` if the command is not redirected. Call this
/// only on a node that is, or is becoming, a replica. `primary` is the node's primary, if known.
pub(crate) fn redirect_error(
    env: &Env,
    primary: Option<&PrimaryAddress>,
    client: &Client,
    flags: Flags,
) -> Option<Error> {
    let needs_primary = flags.has(Flags::WRITE) || flags.has(Flags::READONLY) && !client.session.read_only;
    if !client.identity.follows_redirects || !needs_primary || env.config.cluster_enabled {
        return None;
    }
    let primary = primary.or(env.config.replicaof.as_ref()).filter(|primary| !primary.is_unknown())?;
    Some(Error::with(format!("REDIRECT {}:{}", primary.host, primary.port)))
}
