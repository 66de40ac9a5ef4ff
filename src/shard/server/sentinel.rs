//! Sentinel commands, which are forwarded to the Sentinel's own executor and answered in `sentinel/commands.rs`.

use std::rc::Rc;

use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::resp::{Out, OwnedArgs};
use crate::session::client::Client;
use crate::shard::Env;
use crate::shard::control::ControlRequest;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control};

/// Returns whether this process is a Sentinel: it has clients and no keys.
pub(super) fn is_sentinel(config: &Config) -> bool {
    config.sentinel.is_some()
}

/// Checks that the client may ask for votes, as every Sentinel must. A hello on this port is believed, so the right to
/// PUBLISH is not enough to send one.
pub(super) fn check_peer(env: &Env, client: &Client) -> Outcome {
    let words = ["sentinel", "is-master-down-by-addr", "", "0", "0", "*"];
    let owned: OwnedArgs = words.iter().map(|word| word.as_bytes()).collect();
    let args = owned.args();
    let (Some(user), Some(id)) = (client.session.restricted_user(), env.commands.lookup(&args)) else { return Ok(()) };
    user.check(&env.acl_request(id, &args, 0)).map_err(|denial| denial.error("NOPERM "))
}

/// Runs SENTINEL, or another command that a Sentinel answers differently from a data node.
pub(super) async fn command(call: Rc<TaskCall>) -> Result<Out, Error> {
    ask(&call, call.args.clone()).await
}

/// Returns the Sentinel section of INFO.
pub(super) async fn info(call: &TaskCall) -> Result<String, Error> {
    let mut args = OwnedArgs::default();
    args.push(b"info");
    ask(call, args).await.map(|text| String::from_utf8_lossy(&text.buf).into_owned())
}

async fn ask(call: &TaskCall, args: OwnedArgs) -> Result<Out, Error> {
    let proto = call.proto;
    ask_control(&call.core, |answer| ControlRequest::Sentinel { args, proto, answer }).await.ok_or(SHUTTING_DOWN)?
}
