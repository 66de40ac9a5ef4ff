//! The commands of the Sentinel port.
//!
//! Discovery needs no login, because most clients send no password to a Sentinel even if the data nodes have one.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Instant;

use super::Session;
use super::topology::Topology;
use crate::acl::{self, DEFAULT_USER, Denial, Reason};
use crate::commands::clients::{Hello, SetInfo, parse_name, write_hello};
use crate::commands::identity::{Mode, reported_version};
use crate::commands::lookup::Commands;
use crate::commands::{Command, Error, Outcome, introspect};
use crate::config::Config;
use crate::ports::Env;
use crate::ports::limits::{MAX_NAME_BYTES, MAX_SUBSCRIPTIONS};
use crate::resp::{Args, Out, OwnedArgs, Proto, Writer};
use crate::runtime::SocketId;
use crate::shard::{NO_PASSWORD, NOAUTH, WRONGPASS, is_allowed_in_subscriber_mode, is_http, subscriber_mode_error};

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
const OTHER_SUBCOMMANDS: [&str; 5] = ["ckquorum", "failover", "help", "myid", "sentinels"];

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
        self.run(env, session, args, may_wait, output).unwrap_or_else(|error| {
            Writer::new(output, session.proto).error(error.message());
            Step::Done
        })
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
        match name {
            "ping" => ping(args, only_listens, out)?,
            "hello" => hello(env, session, args, out)?,
            "auth" => auth(env, session, args).map(|()| out.ok())?,
            "client|id" => out.int(session.id as i64),
            "client|getname" if session.name.is_empty() => out.null(),
            "client|getname" => out.bulk_str(&session.name),
            "client|setname" => set_name(session, parse_name(args.get(2))?).map(|()| out.ok())?,
            "client|setinfo" => SetInfo::parse(args.get(2), args.get(3)).map(|_| out.ok())?,
            "subscribe" | "psubscribe" => subscribe(session, name, args, out)?,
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
            _ if !name.starts_with("sentinel|") => {
                return Err(Error::with(format!("ERR '{name}' is not available on the Sentinel port of a group.")));
            }
            _ if may_wait && self.topology.is_changing() && QUERIES.contains(&command.name) => return Ok(Step::Wait),
            _ => self.describe(env, command.name, args, out)?,
        }
        Ok(Step::Done)
    }

    fn describe(&self, env: &Env, subcommand: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
        let topology = &self.topology;
        let is_own_group = args.opt(2) == Some(env.status.name.as_bytes());
        match subcommand {
            "myid" => out.bulk_str(&topology.own_id()),
            "masters" | "primaries" => {
                out.array(1);
                topology.write_primary(out);
            }
            "get-master-addr-by-name" | "get-primary-addr-by-name" if !is_own_group => out.null_array(),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => topology.write_primary_address(out),
            "master" | "primary" | "replicas" | "slaves" | "sentinels" | "ckquorum" if !is_own_group => {
                return Err(NO_SUCH_PRIMARY);
            }
            "master" | "primary" => topology.write_primary(out),
            "replicas" | "slaves" => topology.write_replicas(out),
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
        let mut text = String::new();
        for (section, fields) in [("Server", server), ("Clients", clients), ("Sentinel", self.topology.info())] {
            if is_wanted(section) {
                let gap = if text.is_empty() { "" } else { "\r\n" };
                // Writing to a `String` cannot fail.
                let _ = write!(text, "{gap}# {section}\r\n{fields}");
            }
        }
        text
    }
}

fn ping(args: &Args<'_>, only_listens: bool, out: &mut Writer<'_>) -> Outcome {
    match args.opt(1) {
        _ if args.len() > 2 => return Err(Error::arity("ping")),
        text if only_listens => {
            out.array(2);
            out.bulk_str("pong");
            out.bulk(text.unwrap_or_default());
        }
        Some(text) => out.bulk(text),
        None => out.simple("PONG"),
    }
    Ok(())
}

fn hello(env: &Env, session: &mut Session, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let Hello { proto, auth, name } = Hello::parse(args)?;
    auth.map_or(Ok(()), |(user, password)| log_in(env, session, args, user, password))?;
    name.map_or(Ok(()), |name| set_name(session, name))?;
    session.proto = proto.unwrap_or(session.proto);
    out.set_proto(session.proto);
    write_hello(out, session.id, Mode::Sentinel, "master", "");
    Ok(())
}

fn auth(env: &Env, session: &mut Session, args: &Args<'_>) -> Outcome {
    match args.len() {
        2 if env.users.default_user().takes_any_password() => Err(NO_PASSWORD),
        2 => log_in(env, session, args, DEFAULT_USER.as_bytes(), args.get(1)),
        3 => log_in(env, session, args, args.get(1), args.get(2)),
        _ => Err(Error::Syntax),
    }
}

fn log_in(env: &Env, session: &mut Session, args: &Args<'_>, user: &[u8], password: &[u8]) -> Outcome {
    let Some(known) = env.users.authenticate(user, password) else {
        session.log_denial(env, Denial::new(Reason::Auth, user, args.get(0)));
        return Err(WRONGPASS);
    };
    session.user = Some(known.name().to_owned());
    Ok(())
}

fn set_name(session: &mut Session, name: String) -> Outcome {
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::with(format!("ERR A client name on this port has at most {MAX_NAME_BYTES} bytes.")));
    }
    session.name = name;
    Ok(())
}

/// Runs SUBSCRIBE or PSUBSCRIBE, as `command` says.
fn subscribe(session: &mut Session, command: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let is_new = |name: &&[u8]| !session.names(command).contains(*name);
    let fresh = args.iter_from(1).filter(is_new).count();
    if session.subscriptions() + fresh > MAX_SUBSCRIPTIONS || args.iter_from(1).any(|name| name.len() > MAX_NAME_BYTES)
    {
        return Err(Error::with(format!(
            "ERR A client of this port has at most {MAX_SUBSCRIPTIONS} subscriptions of {MAX_NAME_BYTES} bytes each."
        )));
    }
    for name in args.iter_from(1) {
        session.names(command).insert(name.to_vec());
        confirm(session, command, Some(name), out);
    }
    Ok(())
}

/// Runs UNSUBSCRIBE or PUNSUBSCRIBE, as `command` says.
fn unsubscribe(session: &mut Session, command: &str, args: &Args<'_>, out: &mut Writer<'_>) {
    let names: Vec<Vec<u8>> = match args.len() {
        1 => session.names(command).iter().cloned().collect(),
        _ => args.iter_from(1).map(<[u8]>::to_vec).collect(),
    };
    if names.is_empty() {
        confirm(session, command, None, out);
    }
    for name in names {
        session.names(command).remove(&name);
        confirm(session, command, Some(&name), out);
    }
}

fn confirm(session: &Session, command: &str, name: Option<&[u8]>, out: &mut Writer<'_>) {
    out.push(3);
    out.bulk_str(command);
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    out.int(session.subscriptions() as i64);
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
