//! GROUP, and the start of a link between members. `control/group/` does the work.

use std::rc::Rc;

use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::config::{Config, PrimaryAddress};
use crate::group::Change;
use crate::resp::{Args, Out};
use crate::session::client::Client;
use crate::shard::control::{ControlRequest, GroupRequest};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};

const NO_GROUP: Error = Error::text("ERR This node has no 'group' directive.");
pub(super) const REPLICAOF_IN_GROUP: Error = Error::text(
    "ERR REPLICAOF not allowed in a group, which elects its primary itself. Use FAILOVER to move the role, or GROUP \
     REMOVE to take this node out.",
);

/// Whether the command is `REPLCONF group-link NAME to ADDRESS`, which turns the connection into a link between members.
/// It belongs to REPLCONF so that a user with the rights of a replica needs no others.
pub(super) fn is_link_request(config: &Config, client: &Client, args: &Args<'_>) -> bool {
    let is_plain_client = !client.session.modes.in_block && !client.monitor && !client.subscribed;
    config.group.is_some() && is_plain_client && args.len() == 5 && args.is(1, "group-link") && args.is(3, "to")
}

pub(super) async fn group(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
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
    let address = |index: usize| {
        let address = std::str::from_utf8(args.get(index)).ok().and_then(PrimaryAddress::of_member);
        address
            .map(|address| address.to_member())
            .ok_or(Error::text("ERR A member's address is HOST:PORT or [IPV6]:PORT."))
    };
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
