//! The commands of the Sentinel port.
//!
//! Discovery needs no login, because most clients send no password to a Sentinel even if the data nodes have one. No
//! command therefore shows or changes users or other connections.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Instant;

use super::session::{Session, auth, client, hello, not_available, ping, subscribe, unsubscribe};
use super::topology::Topology;
use crate::acl::{self, DEFAULT_USER};
use crate::commands::identity::reported_version;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::{Command, Error, Outcome, introspect};
use crate::config::Config;
use crate::ports::Env;
use crate::ports::limits::MAX_OUTPUT_BYTES;
use crate::resp::{Args, Out, OwnedArgs, Proto, Writer};
use crate::runtime::SocketId;
use crate::shard::{NOAUTH, is_allowed_in_subscriber_mode, is_http, subscriber_mode_error};

const NO_SUCH_PRIMARY: Error = Error::text("ERR No such master with that name");
const NOT_CONFIGURABLE: Error = Error::text(
    "ERR A member of a group reports only that group, and has no Sentinel settings. Use GROUP and CONFIG on its client \
     port.",
);
const FORCE_REFUSED: Error =
    Error::text("ERR SENTINEL FAILOVER FORCE not allowed in a group, because it can lose writes.");

/// The subcommands that describe the primary or its replicas, and therefore wait for the end of a failover.
const QUERIES: [&str; 8] = [
    "get-master-addr-by-name",
    "get-primary-addr-by-name",
    "master",
    "masters",
    "primaries",
    "primary",
    "replicas",
    "slaves",
];
const OTHER_SUBCOMMANDS: [&str; 7] =
    ["ckquorum", "failover", "help", "info-cache", "myid", "pending-scripts", "sentinels"];

/// What follows a command.
pub(super) enum Step {
    Done,
    /// The command has not run, and must be tried again.
    Wait,
    /// The group must be asked for a failover. Its verdict is the reply.
    Ask,
    Quit,
}

pub(super) struct Sentinel {
    commands: Commands,
    node_commands: Arc<Commands>,
    port: u16,
    started: Instant,
    pub topology: Topology,
    /// The client whose SENTINEL FAILOVER has no verdict yet. It may have disconnected.
    pub asking: Option<SocketId>,
    /// The number of connections, for INFO.
    pub clients: usize,
}

impl Sentinel {
    pub(super) fn new(config: &Config, node_commands: Arc<Commands>) -> Sentinel {
        Sentinel {
            commands: Commands::for_sentinel(),
            node_commands,
            port: config.sentinel_port_of_group().unwrap_or(0),
            started: Instant::now(),
            topology: Topology::default(),
            asking: None,
            clients: 0,
        }
    }

    /// Runs a command, and writes its reply if it has one yet.
    pub(super) fn execute(
        &self,
        env: &Env,
        session: &mut Session,
        args: &Args<'_>,
        may_wait: bool,
        output: &mut Out,
    ) -> Step {
        let start = output.end();
        let step = self.run(env, session, args, may_wait, output).unwrap_or_else(|error| {
            output.truncate(start);
            Writer::new(output, session.proto).error(error.message());
            Step::Done
        });
        if matches!(step, Step::Done | Step::Quit) && !session.end_command() {
            output.truncate(start);
        }
        step
    }

    fn run(
        &self,
        env: &Env,
        session: &mut Session,
        args: &Args<'_>,
        may_wait: bool,
        output: &mut Out,
    ) -> Result<Step, Error> {
        if is_http(args) {
            return Ok(Step::Quit);
        }
        let out = &mut Writer::new(output, session.proto);
        if args.is(0, "quit") {
            out.ok();
            return Ok(Step::Quit);
        }
        let (id, command) = self.commands.resolve(args)?;
        let name = self.commands.full_name(id);
        let only_listens = session.subscriptions() > 0 && session.proto == Proto::Resp2;
        if only_listens && !is_allowed_in_subscriber_mode(command) {
            return Err(subscriber_mode_error(name));
        }
        if !name.starts_with("client|") {
            session.end_caching();
        }
        match name {
            _ if self.sends_away(env, session, name, args) => return Ok(Step::Quit),
            "ping" => ping(session, args, only_listens, out)?,
            "hello" => hello(env, session, args, out)?,
            "auth" => auth(env, session, args).map(|()| out.ok())?,
            "reset" => {
                session.reset();
                out.simple("RESET");
            }
            "acl|help" | "client|help" | "command|help" => introspect::write_help(self.commands.container(id), out),
            "acl|whoami" => out.bulk_str(session.user_name()),
            "acl|cat" | "acl|genpass" => acl::utilities::execute(&self.commands, command.name, args, out)?,
            _ if name.starts_with("client|") => client(env, session, name, args, out)?,
            _ if name.starts_with("command") => self.introspect(id, args, Writer::new(output, session.proto))?,
            "subscribe" | "psubscribe" => {
                subscribe(session, name, args, out)?;
                let missed = session.named_primary.take().and_then(|named| self.topology.missed_switch(&named));
                if let Some((channel, message)) = missed {
                    session.notify(channel, &message, out);
                }
            }
            "unsubscribe" | "punsubscribe" => unsubscribe(session, name, args, out),
            "info" => out.verbatim(&self.info(env, args)),
            "role" => {
                out.array(2);
                out.bulk_str("sentinel");
                out.array(1);
                out.bulk_str(&env.status.name);
            }
            "sentinel|help" => write_help(self.commands.container(id), out),
            "sentinel|failover" => return self.check_failover(env, session, args).map(|()| Step::Ask),
            _ if !name.starts_with("sentinel|") => return Err(not_available(name)),
            _ if may_wait && self.topology.is_changing() && QUERIES.contains(&command.name) => return Ok(Step::Wait),
            _ => self.describe(env, session, command.name, args, out)?,
        }
        Ok(Step::Done)
    }

    /// Whether a command closes the connection, so that the client tries its next Sentinel.
    fn sends_away(&self, env: &Env, session: &Session, command: &str, args: &Args<'_>) -> bool {
        let is_discovery = match command {
            // A script that starts the members in turn may wait for each one. PING must pass for liveness probes.
            "hello" => !self.topology.is_forming(),
            "sentinel|get-master-addr-by-name" | "sentinel|get-primary-addr-by-name" | "sentinel|sentinels" => {
                args.opt(2) == Some(env.status.name.as_bytes()) && !session.has_pinged
            }
            _ => false,
        };
        is_discovery && session.subscriptions() == 0 && self.topology.is_cut_off()
    }

    /// Runs COMMAND, whose reply can be a thousand times as long as the request.
    fn introspect(&self, id: CommandId, args: &Args<'_>, out: Writer<'_>) -> Outcome {
        let mut out = out.with_limit(MAX_OUTPUT_BYTES);
        introspect::execute(&self.commands, id, args, &mut out)?;
        out.room().map(drop).ok_or(Error::text("ERR The reply is too long for this port. Name fewer commands."))
    }

    fn describe(
        &self,
        env: &Env,
        session: &mut Session,
        subcommand: &str,
        args: &Args<'_>,
        out: &mut Writer<'_>,
    ) -> Outcome {
        let topology = &self.topology;
        let is_own_group = args.opt(2) == Some(env.status.name.as_bytes());
        match subcommand {
            "myid" => out.bulk_str(&topology.own_id()),
            "pending-scripts" => out.array(0),
            "info-cache" if args.iter_from(2).any(|name| name == env.status.name.as_bytes()) => {
                topology.write_info_cache(out)
            }
            "info-cache" => out.array(0),
            "masters" | "primaries" => {
                out.array(1);
                topology.write_primary(out);
            }
            "get-master-addr-by-name" | "get-primary-addr-by-name" if !is_own_group => out.null_array(),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => {
                topology.write_primary_address(out)?;
                session.named_primary = env.status.primary.clone().filter(|_| session.subscriptions() == 0);
            }
            "master" | "primary" | "replicas" | "slaves" | "sentinels" | "ckquorum" if !is_own_group => {
                return Err(NO_SUCH_PRIMARY);
            }
            "master" | "primary" => topology.write_primary(out),
            "replicas" | "slaves" => topology.write_replicas(out),
            "sentinels" if topology.is_cut_off() => return Err(topology.no_primary_error()),
            "sentinels" => topology.write_sentinels(out),
            "ckquorum" => out.simple(&topology.check_quorum().map_err(Error::with)?),
            _ => return Err(NOT_CONFIGURABLE),
        }
        Ok(())
    }

    /// Checks SENTINEL FAILOVER, which a client may use if it could use FAILOVER on the client port.
    fn check_failover(&self, env: &Env, session: &Session, args: &Args<'_>) -> Outcome {
        let name = session.user.as_deref().or(env.users.allows_anonymous().then_some(DEFAULT_USER));
        let user = name.and_then(|name| env.users.get(name.as_bytes())).ok_or(NOAUTH)?;
        let commands = &*self.node_commands;
        let id = commands.find(b"failover").filter(|id| commands.full_name(*id) == "failover");
        let id = id.ok_or(Error::text("ERR SENTINEL FAILOVER not allowed, because FAILOVER is renamed."))?;
        let mut failover = OwnedArgs::default();
        failover.push(b"failover");
        if let Err(denial) = user.check(&acl::Request { commands, id, args: failover.args(), database: 0 }) {
            let error = denial.error("NOPERM ");
            session.log_denial(env, denial);
            return Err(error);
        }
        match args.len() {
            4 if args.is(3, "force") => Err(FORCE_REFUSED),
            4 if !args.is(3, "coordinated") => Err(Error::Syntax),
            5.. => Err(Error::Syntax),
            _ if args.get(2) != env.status.name.as_bytes() => Err(NO_SUCH_PRIMARY),
            _ if self.asking.is_some() => Err(Error::text("INPROG Failover already in progress")),
            _ => Ok(()),
        }
    }

    fn info(&self, env: &Env, args: &Args<'_>) -> String {
        let server = format!(
            "redis_version:{}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{}\r\n",
            reported_version(),
            self.topology.own_id(),
            self.port,
            self.started.elapsed().as_secs()
        );
        let clients = format!("connected_clients:{}\r\nmaxclients:{}\r\n", self.clients, env.config.maxclients);
        let is_wanted = |section: &str| {
            let names = [&*section.to_ascii_lowercase(), "all", "default", "everything"];
            args.len() == 1 || (1..args.len()).any(|index| names.iter().any(|name| args.is(index, name)))
        };
        let sections = [("Server", server), ("Clients", clients), ("Sentinel", self.topology.info())];
        let mut text = String::new();
        for (section, fields) in sections {
            if is_wanted(section) {
                let gap = if text.is_empty() { "" } else { "\r\n" };
                // Writing to a `String` cannot fail.
                let _ = write!(text, "{gap}# {section}\r\n{fields}");
            }
        }
        text
    }
}

/// Writes a Sentinel's help, without the subcommands and options that this port refuses.
fn write_help(sentinel: &Command, out: &mut Writer<'_>) {
    let all = introspect::help(sentinel);
    let Some((heading, entries)) = all.split_first() else { return };
    let mut lines = vec![heading.as_str()];
    for entry in entries.chunks(2) {
        let name = entry[0].split(' ').next().unwrap_or_default().to_ascii_lowercase();
        if name == "failover" {
            lines.extend([
                "FAILOVER primary-name",
                "    Hands the primary's role to another member, and loses no write.",
            ]);
        } else if QUERIES.iter().chain(&OTHER_SUBCOMMANDS).any(|known| *known == name) {
            lines.extend(entry.iter().map(String::as_str));
        }
    }
    out.array(lines.len());
    lines.iter().for_each(|line| out.simple(line));
}
