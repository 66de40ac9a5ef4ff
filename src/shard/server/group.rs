//! GROUP, and the start of a link between members or of a forwarded client. `control/group/` does the work.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::rc::{Rc, Weak};
use std::time::Duration;

use subtle::ConstantTimeEq;

use crate::acl::{Users, member};
use crate::commands::lookup::CommandId;
use crate::commands::options::{database, int, member_address};
use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::group::Change;
use crate::net::Endpoints;
use crate::resp::{Args, Out, Proto};
use crate::runtime::Core;
use crate::session::Routing;
use crate::session::client::Client;
use crate::session::upstream::{PackedId, Path, Purpose};
use crate::shard::clients::reserve::MAX_CLIENTS_ERROR;
use crate::shard::control::{ControlRequest, GroupRequest};
use crate::shard::failover::Failover;
use crate::shard::limits::{VERIFIED_COLD_BYTES_PER_MS, VERIFY_TIMEOUT_MS};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::{Env, Shard, is_refused_by_protected_mode, send_to_control};

const NO_GROUP: Error = Error::text("ERR This node has no 'group' directive.");
pub(crate) const NOT_THE_PRIMARY: &str = "TRYAGAIN This member is not the primary.";
pub(super) const DELEGATED: Error = Error::text("NOPERM A forwarded session cannot use administrative commands.");
const OTHER_GROUP: Error = Error::text("ERR This node belongs to another group.");
pub(super) const REPLICAOF_IN_GROUP: Error = Error::text(
    "ERR REPLICAOF not allowed in a group, which elects its primary itself. Use FAILOVER to move the role, or GROUP \
     REMOVE to take this node out.",
);

/// Whether the command is `REPLCONF group-link NAME to ADDRESS`, which turns the connection into a link between
/// members, or one of the two requests with which the groups of a cluster open their links. They belong to REPLCONF so
/// that a user with the rights of a replica needs no others.
pub(super) fn is_link_request(config: &Config, client: &Client, args: &Args<'_>) -> bool {
    let is = |option, preposition| args.len() == 5 && args.is(1, option) && args.is(3, preposition);
    let is_for_cluster = config.cluster_enabled && (is("cluster-link", "to") || is("cluster-copy", "for"));
    may_change_purpose(config, client) && (is("group-link", "to") || is_for_cluster)
}

/// Checks that the caller could also replicate from this node, so that it learns of a missing right before a failover.
pub(super) fn check_link_request(env: &Env, client: &Client) -> Outcome {
    let may_link =
        client.identity.is_member || client.session.user().is_none_or(|user| member::may_link(&env.commands, user));
    may_link.then_some(()).ok_or(Error::text("NOPERM A member needs the 'psync' command"))
}

fn may_change_purpose(config: &Config, client: &Client) -> bool {
    config.group.is_some() && !client.session.modes.in_block && !client.monitor && !client.subscribed
}

/// Returns the address in `REPLCONF group-client NAME from ADDRESS`, with which another member turns its connection
/// into that of a client of its primary port.
pub(in crate::shard) fn forwarded_peer(args: &Args<'_>) -> Option<SocketAddr> {
    let is_request = args.len() == 5 && args.is(1, "group-client") && args.is(3, "from");
    std::str::from_utf8(args.opt(4).filter(|_| is_request)?).ok()?.parse().ok()
}

pub(super) fn is_forward_request(config: &Config, client: &Client, args: &Args<'_>) -> bool {
    may_change_purpose(config, client) && forwarded_peer(args).is_some()
}

/// Checks that this node can take the client that another member forwards.
pub(super) fn check_forward_request(env: &Env, client: &Client, args: &Args<'_>) -> Outcome {
    if env.config.group.as_ref().is_none_or(|line| line.name.as_bytes() != args.get(2)) {
        Err(OTHER_GROUP)
    } else if client.routing.has(Routing::TLS) != env.config.replication_tls().is_some() {
        Err(Error::text("ERR The members differ in 'tls-replication'."))
    } else if !env.leads_group() {
        Err(Error::text(NOT_THE_PRIMARY))
    } else {
        Ok(())
    }
}

/// Whether the command is `REPLCONF group-session NAME ADDRESS USER DIGEST DATABASE PROTOCOL touch|no-touch MEMBER`,
/// with which a former primary continues the session of one of its clients.
pub(super) fn is_session_request(config: &Config, client: &Client, args: &Args<'_>) -> bool {
    may_change_purpose(config, client) && args.len() == 10 && args.is(1, "group-session")
}

/// Replaces a member's session with that of its client. The user must be the same on both members, so that the client
/// gains no right. The member gains none either, because it could take over the data anyway.
pub(super) fn begin_session(
    env: &Env,
    users: &Users,
    failover: &mut Failover,
    client: &mut Client,
    args: &Args<'_>,
) -> Outcome {
    check_link_request(env, client)?;
    if env.config.group.as_ref().is_none_or(|line| line.name.as_bytes() != args.get(2)) {
        return Err(OTHER_GROUP);
    } else if !failover.is_gateway(env) {
        return Err(Error::text(NOT_THE_PRIMARY));
    } else if client.session.is_reserved() {
        return Err(MAX_CLIENTS_ERROR);
    }
    let member = String::from_utf8_lossy(args.get(9)).parse::<NonZeroU64>().ok().filter(|id| !failover.is_down(*id));
    let member = member.ok_or(Error::text("ERR The primary does not reach this member."))?;
    // A client of a Unix socket has no address.
    let peer = String::from_utf8_lossy(args.get(3)).parse().ok().or(client.identity.ends.peer);
    let ends = Endpoints { peer, ..client.identity.ends };
    let user = users
        .get(args.get(4))
        .filter(|user| user.is_enabled() && member::user_digest(user).as_bytes().ct_eq(args.get(5)).into())
        .filter(|_| !is_refused_by_protected_mode(&env.config, users, &ends))
        .ok_or(Error::text("NOPERM The user is disabled, or the members differ in its rules or in protected mode."))?;
    client.session.database = database(env.config.databases as usize, args.get(6))?;
    client.session.proto = if args.is(7, "3") { Proto::Resp3 } else { Proto::Resp2 };
    client.session.no_touch = args.is(8, "no-touch");
    client.session.log_in(user.clone());
    client.identity.ends = ends;
    client.identity.is_member = false;
    client.identity.path = Path::Delegated(PackedId(member));
    // WAIT must cover the client's writes on the former primary.
    client.wrote = true;
    failover.set_purpose(env, client, Purpose::Primary);
    Ok(())
}

pub(super) async fn group(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    if name == "verify" {
        return verify(call).await;
    }
    let Some(request) = parse(name, &call.args())? else {
        let status = ask_control(&call.core, ControlRequest::Status).await.ok_or(SHUTTING_DOWN)?;
        let status = status.group.ok_or(NO_GROUP)?;
        return build_reply(call.proto, |out| {
            status.write_reply(out);
            Ok(())
        });
    };
    ask(&call, request).await
}

/// GROUP VERIFY [TIMEOUT milliseconds]
async fn verify(call: Rc<TaskCall>) -> Result<Out, Error> {
    let (args, client_id) = (call.args(), call.client_id);
    let timeout_ms = match args.len() {
        2 => VERIFY_TIMEOUT_MS + crate::tier::plain_bytes() as u64 / VERIFIED_COLD_BYTES_PER_MS,
        4 if args.is(2, "timeout") => u64::try_from(int(args.get(3))?).unwrap_or(0),
        _ => return Err(Error::Syntax),
    };
    if timeout_ms == 0 {
        return Err(Error::text("ERR GROUP VERIFY timeout must be greater than 0"));
    }
    if call.here(|shard, _| shard.env.config.group.is_none()) {
        return Err(NO_GROUP);
    }
    call.core.tasks.spawn(cancel_when_client_leaves(call.core.clone(), Rc::downgrade(&call)));
    let done = ask_control(&call.core, |answer| ControlRequest::Verify { client_id, timeout_ms, answer });
    let result = done.await.ok_or(SHUTTING_DOWN)?.map_err(Error::with)?;
    build_reply(call.proto, |out| {
        result.write_reply(out);
        Ok(())
    })
}

/// Watches the client of a GROUP VERIFY, for as long as the command runs.
async fn cancel_when_client_leaves(core: Rc<Core<Shard>>, call: Weak<TaskCall>) {
    const INTERVAL: Duration = Duration::from_millis(100);
    loop {
        core.tasks.sleep(INTERVAL).await;
        let Some(call) = call.upgrade() else { return };
        call.here(|shard, io| {
            if shard.clients.get_mut(call.socket).is_none_or(|connection| connection.input.ended) {
                send_to_control(io, ControlRequest::CancelVerify { client_id: call.client_id });
            }
        });
    }
}

/// Passes a request to the group, and returns its reply.
pub(super) async fn ask(call: &TaskCall, request: GroupRequest) -> Result<Out, Error> {
    if call.here(|shard, _| shard.env.config.group.is_none()) {
        return Err(NO_GROUP);
    }
    let done = ask_control(&call.core, |answer| ControlRequest::Group { request, answer });
    done.await.ok_or(SHUTTING_DOWN)?.map_err(Error::with)?;
    call.ok()
}

/// Parses a subcommand. Returns `None` for STATUS.
fn parse(name: &str, args: &Args<'_>) -> Result<Option<GroupRequest>, Error> {
    let address = |index| member_address(args.get(index));
    Ok(Some(match name {
        "add" => GroupRequest::Change(Change::Add { address: address(2)? }),
        "remove" => GroupRequest::Change(Change::Remove { address: address(2)? }),
        "replace" => GroupRequest::Change(Change::Replace { old: address(2)?, new: address(3)? }),
        "form" => GroupRequest::Form,
        "recover" if args.len() == 2 => GroupRequest::Recover { is_forced: false },
        "recover" if args.len() == 3 && args.is(2, "force") => GroupRequest::Recover { is_forced: true },
        "status" => return Ok(None),
        _ => return Err(Error::Syntax),
    }))
}
