//! Access control (ACL) on one shard: its copy of the users, `requirepass`, the login and permission checks (NOAUTH,
//! NOPERM), and the effect of user changes on clients. `acl/check.rs` evaluates the rules. The ACL command is in
//! `shard/server/acl.rs`, and AUTH in `shard/server/session.rs`.
//!
//! A command is checked on its client's shard when it arrives, and again when EXEC runs it or a key unblocks it. A
//! script's commands are checked where the script runs, against the user as it was when the script arrived there. The
//! commands of an unrestricted user are not checked (`Session::needs_acl_check`).

use std::rc::Rc;
use std::sync::atomic::Ordering;

use crate::acl::limits::LOGGED_NAME_BYTES;
use crate::acl::log::{Context, Log};
use crate::acl::member::begins_login;
use crate::acl::{Change, Denial, User, Users, list};
use crate::commands::clients::ClientInfo;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags, Handler, Outcome, Server};
use crate::config::Config;
use crate::group::short_digest;
use crate::pubsub::{Kind, Registry};
use crate::resp::{Args, Proto};
use crate::session::batch::Batch;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::clients::reserve::is_link_command;
use crate::shard::pipeline::Request;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::server::{describe, is_allowed_in_subscriber_mode};
use crate::shard::{Env, Shard, ShardIo};

pub(crate) const NOAUTH: Error = Error::text("NOAUTH Authentication required.");
const SUBSCRIBER_MODE_ERROR_TEXT: &[u8] =
    b"': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
const SELECT_DENIED_ERROR: Error = Error::text("NOPERM The SELECT before this command in the transaction was denied");

pub(crate) struct Access {
    pub users: Users,
    /// The sum of the users' digests, on the first shard of a group's member that keeps its own users.
    digest: Option<u16>,
    /// Denials on this shard since the last ACL LOG.
    pub recent: Log,
    /// The node-wide ACL log. Used only on the first shard.
    pub log: Log,
}

impl Access {
    pub(crate) fn new(config: &Config) -> Access {
        Access { users: Users::new(&config.requirepass), digest: None, recent: Log::default(), log: Log::default() }
    }

    /// Looks up the ACL user of a script that another shard has sent. If this shard does not know the user, because an
    /// ACL change is in progress, returns a user without permissions.
    pub(crate) fn user_of_script(&self, name: &str) -> Rc<User> {
        self.users.get(name.as_bytes()).cloned().unwrap_or_else(|| Rc::new(User::without_permissions(name)))
    }

    /// Changes the users, also on a group's ports. Users that are not replicated are compared with the other members'.
    fn apply(&mut self, env: &Env, change: &Change) {
        if let Some(ports) = env.group_ports() {
            ports.publish_users(change);
        }
        if env.id == 0 && env.config.group.is_some() && !env.config.replicates_users() {
            let sum = |users: &Users| {
                users.iter().map(|user| short_digest(&list::describe([user]))).fold(0, u16::wrapping_add)
            };
            let (old, new) = self.users.preview(change);
            let digest = self.digest.get_or_insert_with(|| sum(&self.users));
            *digest = digest.wrapping_sub(sum(&old)).wrapping_add(sum(&new));
            env.shared.replication.users_digest.store(*digest, Ordering::Relaxed);
        }
        self.users.apply(change);
    }

    /// Applies a configuration change: a new `requirepass` replaces the passwords of the default user.
    pub(crate) fn configure(&mut self, clients: &mut ClientTable, env: &Env, new: &Config) {
        if new.requirepass != env.config.requirepass {
            let default = self.users.default_user().with_password(&new.requirepass);
            self.apply(env, &Change { set: vec![default], ..Change::default() });
            clients.update_users(&self.users);
        }
    }

    /// Returns whether a client's user was deleted, or has lost a channel that the client subscribes to.
    fn is_revoked(&self, registry: &Registry, client: &Client) -> bool {
        let Some(old) = client.session.user() else { return false };
        let Some(new) = self.users.get(old.name().as_bytes()) else { return true };
        let loses = |kind: Kind| {
            let names = registry.subscriptions(kind, client.socket);
            names.iter().any(|name| !new.may_stay_subscribed(kind, name))
        };
        client.subscribed && !Rc::ptr_eq(old, new) && Kind::ALL.into_iter().any(loses)
    }

    /// Adds a script's ACL denials to the ACL log. `client` describes the calling client in the format of CLIENT LIST.
    pub(crate) fn log_script_denials(&mut self, config: &Config, denials: Vec<Denial>, client: &str) {
        denials.into_iter().for_each(|denial| self.log_denial(config, denial, Context::Script, client.to_owned()));
    }

    fn log_denial(&mut self, config: &Config, denial: Denial, context: Context, client: String) {
        self.recent.record(denial, context, client, config.acllog_max_len as usize);
    }
}

/// Returns the error for a command that a RESP2 subscriber may not use.
pub(crate) fn subscriber_mode_error(command: &str) -> Error {
    Error::concat(&[b"ERR Can't execute '", command.as_bytes(), SUBSCRIBER_MODE_ERROR_TEXT])
}

/// Returns whether all commands of a MULTI block are still allowed.
pub(crate) fn allows_block(env: &Env, user: &User, batch: &Batch) -> bool {
    batch.requests.iter().all(|queued| {
        let request = env.acl_request(queued.command, &batch.args(queued), queued.origin.database.into());
        user.check(&request).is_ok() && user.check_sort(&request).is_ok()
    })
}

/// Describes a client for the ACL log, in the format of CLIENT LIST.
pub(crate) fn client_line(env: &Env, registry: &Registry, io: Option<&mut ShardIo>, client: &Client) -> String {
    loggable_line(describe(env, registry, client, io.and_then(|io| io.fd(client.socket)).unwrap_or(-1), 0))
}

/// Formats a CLIENT LIST entry for a log, with its names truncated.
pub(crate) fn loggable_line(mut info: ClientInfo) -> String {
    for name in [&mut info.name, &mut info.lib_name, &mut info.lib_ver] {
        *name = name.chars().take(LOGGED_NAME_BYTES).collect();
    }
    let mut line = String::new();
    info.write_line(&mut line);
    line.truncate(line.trim_end().len());
    line
}

/// Checks a client's permissions, and counts and logs the denials.
pub(crate) struct Authorizer<'a> {
    env: &'a Env,
    access: &'a mut Access,
    metrics: &'a mut Metrics,
    /// The pub/sub registry, needed because ACL log entries show a client's subscription counts.
    registry: &'a Registry,
    exec_id: CommandId,
}

impl Authorizer<'_> {
    pub(crate) fn users(&self) -> &Users {
        &self.access.users
    }

    pub(crate) fn env(&self) -> &Env {
        self.env
    }

    pub(crate) fn config(&self) -> &Config {
        &self.env.config
    }

    /// Checks that an unauthenticated, restricted or subscribed client may use a command.
    #[inline(never)]
    pub(crate) fn may_run(&mut self, io: &mut ShardIo, client: &mut Client, request: &Request<'_>) -> Outcome {
        let Request { id, command, args, .. } = *request;
        let opens_link =
            client.identity.is_member && is_link_command(client, args) || begins_login(&self.env.config, args);
        if opens_link && !client.subscribed {
            return Ok(());
        }
        if !client.session.is_authenticated() && !command.flags.has(Flags::NO_AUTH) {
            return Err(NOAUTH);
        }
        self.authorize(io, client, id, args)?;
        if client.subscribed && client.session.proto == Proto::Resp2 && !is_allowed_in_subscriber_mode(command) {
            return Err(subscriber_mode_error(self.env.commands.full_name(id)));
        }
        Ok(())
    }

    /// Checks that a client may run or queue a command.
    pub(crate) fn authorize(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) -> Outcome {
        let Some(user) = client.session.restricted_user() else { return Ok(()) };
        let (database, context) = match &client.block.queued {
            Some(multi) => (multi.database, Context::Multi),
            None => (client.session.database, Context::TopLevel),
        };
        let request = self.env.acl_request(id, args, database);
        match user.check(&request) {
            Ok(()) if context == Context::Multi => Ok(()),
            Ok(()) => user.check_sort(&request),
            Err(denial) => {
                let error = denial.error("NOPERM ");
                client.traffic.last_command = Some(id);
                self.deny(Some(io), client, denial, context);
                Err(error)
            }
        }
    }

    /// Checks that EXEC may run a command that was queued for `database`.
    #[inline]
    pub(crate) fn authorize_in_block(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        database: usize,
    ) -> Outcome {
        // If an earlier SELECT in the MULTI block was refused, the command would run in the wrong database. Its keys
        // were not borrowed for that database, so refuse it.
        if database != client.session.database
            && !client.session.modes.from_primary
            && !matches!(self.env.commands.get(id).handler, Handler::Server(Server::Select))
        {
            return Err(SELECT_DENIED_ERROR);
        }
        let Some(user) = client.session.restricted_user() else { return Ok(()) };
        let request = self.env.acl_request(id, args, database);
        let Err(denial) = user.check(&request) else { return user.check_sort(&request) };
        let error = denial.error_at_exec();
        client.traffic.last_command = Some(self.exec_id);
        self.deny(Some(io), client, denial, Context::Multi);
        Err(error)
    }

    /// Counts and logs an ACL denial. If `io` is `None`, the log entry omits the client's file descriptor.
    #[cold]
    pub(crate) fn deny(&mut self, io: Option<&mut ShardIo>, client: &Client, denial: Denial, context: Context) {
        self.metrics.count_denial(denial.reason);
        let client = client_line(self.env, self.registry, io, client);
        self.access.log_denial(&self.env.config, denial, context, client);
    }

    /// Counts and logs an ACL denial of a client that no shard serves. `client` describes it.
    pub(crate) fn deny_outside(&mut self, denial: Denial, client: String) {
        self.metrics.count_denial(denial.reason);
        self.access.log_denial(&self.env.config, denial, Context::TopLevel, client);
    }
}

impl Shard {
    #[inline]
    pub(in crate::shard) fn authorizer(&mut self) -> Authorizer<'_> {
        let Shard { env, access, metrics, pubsub, dispatch, .. } = self;
        Authorizer { env, access, metrics, registry: pubsub.registry(), exec_id: dispatch.exec_id }
    }

    /// Applies an ACL change, and closes each client whose user was deleted or may no longer use a subscribed channel.
    /// The client with ID `asking`, which made the change, gets its reply before it is closed.
    pub(crate) fn change_users(&mut self, io: &mut ShardIo, change: &Change, asking: Option<u64>) {
        self.access.apply(&self.env, change);
        let clients = self.clients.iter().map(|connection| &connection.client);
        // A member that has just started may have accepted a password that its group has revoked.
        let is_late = self.env.config.replicates_users() && self.env.is_catching_up() && asking.is_none();
        let is_changed = |user: &Rc<User>| change.set.iter().any(|new| new.name() == user.name());
        let is_doubtful =
            |client: &Client| client.session.is_authenticated() && client.session.user().is_some_and(is_changed);
        let revoked: Vec<_> = clients
            .filter(|client| self.access.is_revoked(self.pubsub.registry(), client) || is_late && is_doubtful(client))
            .map(|client| (client.id, client.socket))
            .collect();
        self.clients.update_users(&self.access.users);
        for (id, socket) in revoked {
            self.clients.with_client(socket, ClientTable::end);
            if Some(id) != asking {
                self.close(io, socket);
            }
        }
    }
}
