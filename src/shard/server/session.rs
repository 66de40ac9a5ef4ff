//! Connection commands: PING, AUTH and HELLO (which check passwords and reply WRONGPASS), SELECT, RESET, QUIT and TIME.

use super::pubsub::round_trip;
use super::sentinel::is_sentinel;
use crate::acl::log::Context;
use crate::acl::{DEFAULT_USER, Denial, Reason, member};
use crate::base::clock;
use crate::commands::clients::{HELLO_NOAUTH, Hello, write_hello};
use crate::commands::identity::Mode;
use crate::commands::lookup::CommandId;
use crate::commands::options::database;
use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::resp::{Args, Out, Proto, Writer};
use crate::session::client::Client;
use crate::shard::pipeline::admission::acl::Authorizer;
use crate::shard::transactions::multi::forget_block;
use crate::shard::{Shard, ShardIo};

pub(crate) const WRONGPASS: Error = Error::text("WRONGPASS invalid username-password pair or user is disabled.");
pub(crate) const NO_PASSWORD: Error = Error::text(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
);

pub(super) fn ping(client: &Client, args: &Args<'_>, out: &mut Out) -> Outcome {
    let mut writer = Writer::new(out, client.session.proto);
    if client.subscribed && client.session.proto == Proto::Resp2 && args.len() <= 2 {
        writer.array(2);
        writer.bulk_str("pong");
        writer.bulk(args.opt(1).unwrap_or_default());
        return Ok(());
    }
    match args.len() {
        1 => writer.simple("PONG"),
        2 => writer.bulk_arg(args, 1),
        _ => return Err(Error::arity("ping")),
    }
    Ok(())
}

pub(super) fn time(client: &Client, out: &mut Out) -> Outcome {
    write_time(&mut Writer::new(out, client.session.proto), clock::unix_us());
    Ok(())
}

pub(crate) fn write_time(out: &mut Writer<'_>, now_us: u64) {
    out.array(2);
    out.bulk_int((now_us / 1_000_000) as i64);
    out.bulk_int((now_us % 1_000_000) as i64);
}

pub(super) fn select(config: &Config, client: &mut Client, args: &Args<'_>, out: &mut Out) -> Outcome {
    client.session.database = database(config.databases as usize, args.get(1))?;
    ok(client, out)
}

/// Returns the server mode that clients see.
pub(super) fn mode(config: &Config) -> Mode {
    match () {
        () if is_sentinel(config) => Mode::Sentinel,
        () if config.core_endpoints || config.cluster_enabled => Mode::Cluster,
        () => Mode::Standalone,
    }
}

/// Writes the reply `OK`.
pub(super) fn ok(client: &Client, out: &mut Out) -> Outcome {
    Writer::new(out, client.session.proto).ok();
    Ok(())
}

/// Runs `AUTH [username] password`.
pub(super) fn auth(
    authorizer: &mut Authorizer<'_>,
    io: &mut ShardIo,
    client: &mut Client,
    args: &Args<'_>,
    out: &mut Out,
) -> Outcome {
    let is_announced = std::mem::take(&mut client.identity.has_begun_member_login);
    if (is_announced || args.get(0) == member::AUTH) && args.len() <= 3 {
        let user = if args.len() == 3 { args.get(1) } else { DEFAULT_USER.as_bytes() };
        let password = args.get(args.len() - 1);
        client.identity.is_member = member::is_login(authorizer.config(), user, password);
        if client.identity.is_member {
            if let Some(known) = authorizer.users().authenticate(user, password) {
                client.session.log_in(known.clone());
            }
            return ok(client, out);
        }
    }
    match args.len() {
        2 if authorizer.users().default_user().takes_any_password() => return Err(NO_PASSWORD),
        2 => log_in(authorizer, io, client, args.get(0), DEFAULT_USER.as_bytes(), args.get(1))?,
        3 => log_in(authorizer, io, client, args.get(0), args.get(1), args.get(2))?,
        _ => return Err(Error::Syntax),
    }
    ok(client, out)
}

/// Runs HELLO, which may also authenticate and name the client.
pub(super) fn hello(
    authorizer: &mut Authorizer<'_>,
    io: &mut ShardIo,
    client: &mut Client,
    args: &Args<'_>,
    out: &mut Out,
) -> Outcome {
    let Hello { proto, auth, name } = Hello::parse(args)?;
    if let Some((user, password)) = auth {
        log_in(authorizer, io, client, args.get(0), user, password)?;
    }
    if !client.session.is_authenticated() {
        return Err(HELLO_NOAUTH);
    }
    client.identity.name = name.unwrap_or_else(|| std::mem::take(&mut client.identity.name));
    client.session.proto = proto.unwrap_or(client.session.proto);
    let config = authorizer.config();
    let role =
        if config.replicaof.is_some() || authorizer.env().check_quorum().is_err() { "replica" } else { "master" };
    write_hello(&mut Writer::new(out, client.session.proto), client.id, mode(config), role, &config.availability_zone);
    Ok(())
}

/// Authenticates a client. On failure it keeps its current user. `command` is for ACL LOG.
fn log_in(
    authorizer: &mut Authorizer<'_>,
    io: &mut ShardIo,
    client: &mut Client,
    command: &[u8],
    user: &[u8],
    password: &[u8],
) -> Outcome {
    let Some(known) = authorizer.users().authenticate(user, password) else {
        let context = if client.session.modes.in_block { Context::Multi } else { Context::TopLevel };
        authorizer.deny(Some(io), client, Denial::new(Reason::Auth, user, command), context);
        return Err(WRONGPASS);
    };
    client.session.log_in(known.clone());
    Ok(())
}

/// Logs in the user that a client's certificate names, without a password. If that user is missing or disabled, the
/// client keeps its current user and ACL LOG gets an entry.
pub(crate) fn log_in_as(authorizer: &mut Authorizer<'_>, client: &mut Client, user: &[u8]) -> bool {
    let Some(known) = authorizer.users().get(user).filter(|known| known.is_enabled()) else {
        authorizer.deny(None, client, Denial::new(Reason::TlsCertificate, user, b""), Context::TopLevel);
        return false;
    };
    client.session.log_in(known.clone());
    true
}

/// Runs RESET, which ends every mode of the connection.
pub(super) fn reset(shard: &mut Shard, io: &mut ShardIo, client: &mut Client, out: &mut Out) -> Outcome {
    shard.stop_monitor(io, client);
    forget_block(&mut shard.batches, client);
    shard.unwatch(io, client);
    shard.stop_tracking(io, client);
    client.reset(&shard.access.users);
    unsubscribe(shard, client);
    Writer::new(out, client.session.proto).simple("RESET");
    Ok(())
}

pub(super) fn quit(shard: &mut Shard, _: &mut ShardIo, client: &mut Client, out: &mut Out) -> Outcome {
    unsubscribe(shard, client);
    shard.clients.end(client);
    ok(client, out)
}

fn unsubscribe(shard: &mut Shard, client: &mut Client) {
    if std::mem::take(&mut client.subscribed) {
        shard.pubsub.unsubscribe_all(&shard.env, client.socket);
    }
}

impl Shard {
    /// Runs [`reset`] or [`quit`]. A subscriber first receives the messages that are on their way from other shards.
    pub(super) fn end_session(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        end: fn(&mut Shard, &mut ShardIo, &mut Client, &mut Out) -> Outcome,
    ) {
        if !(client.subscribed && self.pubsub.needs_round_trip(&self.env)) {
            return self.answer(client, id, args, |shard, client, out| end(shard, io, client, out));
        }
        self.start_call(client, id, args, move |call| async move {
            round_trip(&call.core).await;
            let mut out = Out::default();
            let outcome = call.here(|shard, io| {
                shard.with_connection(call.socket, |shard, connection| end(shard, io, &mut connection.client, &mut out))
            });
            outcome.transpose().map(|_| out)
        });
    }
}
