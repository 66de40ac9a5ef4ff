//! One client of the Sentinel port: its state, and the commands that concern only its own connection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use crate::acl::{DEFAULT_USER, Denial, Reason};
use crate::commands::clients::{
    ClientFlags, ClientInfo, FilterContext, Hello, ListRequest, NO_SUCH_REDIRECT, ReplyMode, SetInfo, Switch,
    TrackingRequest, TrackingWanted, UnblockRequest, parse_name, redirect_client_id, set_caching, write_hello,
    write_tracking_info,
};
use crate::commands::identity::Mode;
use crate::commands::{Error, Outcome};
use crate::ports::Env;
use crate::ports::limits::{MAX_NAME_BYTES, MAX_SUBSCRIPTIONS, OUTPUT_PAUSE_BYTES};
use crate::resp::{Args, Proto, Writer};
use crate::shard::{NO_PASSWORD, WRONGPASS};
use crate::tracking::Settings;
use crate::types::glob::{self, Case};

pub(super) struct Session {
    id: u64,
    pub peer: SocketAddr,
    local: SocketAddr,
    created: Instant,
    name: String,
    lib_name: String,
    lib_ver: String,
    pub proto: Proto,
    /// The user that the client has logged in as. Only SENTINEL FAILOVER needs one.
    pub user: Option<String>,
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// Such a client maintains its connection, and would repeat a query on this member after a close.
    pub has_pinged: bool,
    /// The primary whose address the client got last before it subscribed.
    pub named_primary: Option<String>,
    /// The port has no keys, so these settings are only reported back.
    tracking: Option<Settings>,
    reply_mode: ReplyMode,
    /// Whether the current command follows CLIENT REPLY SKIP.
    skips_reply: bool,
}

impl Session {
    pub(super) fn new(id: u64, peer: SocketAddr, local: SocketAddr, created: Instant) -> Session {
        Session {
            id,
            peer,
            local,
            created,
            name: String::new(),
            lib_name: String::new(),
            lib_ver: String::new(),
            proto: Proto::Resp2,
            user: None,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            has_pinged: false,
            named_primary: None,
            tracking: None,
            reply_mode: ReplyMode::On,
            skips_reply: false,
        }
    }

    pub(super) fn reset(&mut self) {
        *self = Session::new(self.id, self.peer, self.local, self.created);
    }

    pub(super) fn user_name(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }

    pub(super) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Whether the client listens to one Sentinel at a time, and needs a close to choose another. rueidis does, and is
    /// recognised by the channel on which it collects the alternatives.
    pub(super) fn relies_on_one_sentinel(&self) -> bool {
        self.channels.contains(b"+sentinel".as_slice())
    }

    /// Returns the patterns or the channels, whichever `command` concerns.
    fn names(&mut self, command: &str) -> &mut BTreeSet<Vec<u8>> {
        if command.starts_with('p') { &mut self.patterns } else { &mut self.channels }
    }

    /// Writes an event once for each subscription that it matches.
    pub(super) fn notify(&self, channel: &str, message: &str, out: &mut Writer<'_>) {
        let mut push = |head: &[&[u8]]| {
            out.push(head.len() + 2);
            head.iter().chain(&[channel.as_bytes(), message.as_bytes()]).for_each(|word| out.bulk(word));
        };
        if self.channels.contains(channel.as_bytes()) {
            push(&[b"message"]);
        }
        for pattern in
            self.patterns.iter().filter(|pattern| glob::matches(pattern, channel.as_bytes(), Case::Sensitive))
        {
            push(&[b"pmessage", pattern]);
        }
    }

    /// Ends a command, and returns whether CLIENT REPLY lets its reply be sent.
    pub(super) fn end_command(&mut self) -> bool {
        let is_sent = self.reply_mode == ReplyMode::On && !self.skips_reply;
        self.skips_reply = self.reply_mode == ReplyMode::Skip;
        if self.skips_reply {
            self.reply_mode = ReplyMode::On;
        }
        is_sent
    }

    /// Ends the effect of CLIENT CACHING.
    pub(super) fn end_caching(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.caching = false;
        }
    }

    pub(super) fn log_denial(&self, env: &Env, denial: Denial) {
        let user = self.user_name();
        env.exchange.log_denial(denial, format!("id={} addr={} name={} user={user}", self.id, self.peer, self.name));
    }

    fn info(&self, now: Instant, command: &str) -> ClientInfo {
        let flag = |is_set: bool, flag: ClientFlags| if is_set { flag } else { ClientFlags::NONE };
        ClientInfo {
            id: self.id,
            addr: self.peer.to_string(),
            laddr: self.local.to_string(),
            name: self.name.clone(),
            age: now.saturating_duration_since(self.created).as_secs(),
            flags: flag(self.subscriptions() > 0, ClientFlags::PUBSUB)
                .with(flag(self.tracking.is_some(), ClientFlags::TRACKING)),
            subscriptions: self.channels.len(),
            pattern_subscriptions: self.patterns.len(),
            command: Some(command.to_owned()),
            user: Some(self.user_name().to_owned()),
            redirect: self.tracking.is_some().then_some(0),
            proto: self.proto,
            lib_name: self.lib_name.clone(),
            lib_ver: self.lib_ver.clone(),
            ..ClientInfo::default()
        }
    }
}

pub(super) fn not_available(command: &str) -> Error {
    Error::with(format!("ERR '{command}' is not available on the Sentinel port of a group."))
}

/// Runs a subcommand of CLIENT as if the caller were the only client.
pub(super) fn client(
    env: &Env,
    session: &mut Session,
    command: &str,
    args: &Args<'_>,
    out: &mut Writer<'_>,
) -> Outcome {
    match command {
        "client|id" => out.int(session.id as i64),
        "client|getname" if session.name.is_empty() => out.null(),
        "client|getname" => out.bulk_str(&session.name),
        "client|setname" => set_name(session, parse_name(args.get(2))?).map(|()| out.ok())?,
        "client|setinfo" => {
            match SetInfo::parse(args.get(2), args.get(3))? {
                SetInfo::LibName(name) => session.lib_name = name,
                SetInfo::LibVer(version) => session.lib_ver = version,
            }
            out.ok();
        }
        "client|info" | "client|list" => {
            // Every name passes as a user's, so that the filter does not reveal which users exist.
            let request = ListRequest::parse(args, &FilterContext { databases: 1, is_user: &|_| true })?;
            let lines = request.render([&session.info(env.now, command)], session.id, OUTPUT_PAUSE_BYTES);
            out.verbatim(&lines.ok_or(Error::text("ERR The reply is too long for this port. Name fewer IDs."))?);
        }
        "client|tracking" => set_tracking(session, args).map(|()| out.ok())?,
        "client|caching" => set_caching(args.get(2), session.tracking.as_mut()).map(|()| out.ok())?,
        "client|getredir" => out.int(redirect_client_id(session.tracking.as_ref())),
        "client|trackinginfo" => write_tracking_info(out, session.tracking.as_ref()),
        "client|reply" => {
            let mode = ReplyMode::parse(args.get(2))?;
            if mode == ReplyMode::On || session.reply_mode != ReplyMode::Off {
                session.reply_mode = mode;
            }
            session.skips_reply = false;
            out.ok();
        }
        // The port never evicts, blocks, redirects or pauses a client.
        "client|no-evict" => Switch::parse(args.get(2)).map(|_| out.ok())?,
        "client|unblock" => UnblockRequest::parse(args).map(|_| out.int(0))?,
        "client|capa" | "client|unpause" => out.ok(),
        _ => return Err(not_available(command)),
    }
    Ok(())
}

/// Runs CLIENT TRACKING. REDIRECT to any possible ID is accepted and ignored, because no invalidation is ever sent.
fn set_tracking(session: &mut Session, args: &Args<'_>) -> Outcome {
    let request = TrackingRequest::parse(args);
    if request.redirect.is_some_and(|id| id <= 0) {
        return Err(NO_SUCH_REDIRECT);
    }
    let TrackingWanted::On(options) = request.wanted? else {
        session.tracking = None;
        return Ok(());
    };
    let settings = options.apply(session.tracking.as_ref())?;
    let prefixes = &settings.prefixes;
    if prefixes.len() > MAX_SUBSCRIPTIONS || prefixes.iter().any(|prefix| prefix.len() > MAX_NAME_BYTES) {
        return Err(Error::with(format!(
            "ERR A client of this port has at most {MAX_SUBSCRIPTIONS} prefixes of {MAX_NAME_BYTES} bytes each."
        )));
    }
    session.tracking = Some(settings);
    Ok(())
}

pub(super) fn ping(session: &mut Session, args: &Args<'_>, only_listens: bool, out: &mut Writer<'_>) -> Outcome {
    session.has_pinged = true;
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

pub(super) fn hello(env: &Env, session: &mut Session, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let Hello { proto, auth, name } = Hello::parse(args)?;
    auth.map_or(Ok(()), |(user, password)| log_in(env, session, args, user, password))?;
    name.map_or(Ok(()), |name| set_name(session, name))?;
    session.proto = proto.unwrap_or(session.proto);
    out.set_proto(session.proto);
    write_hello(out, session.id, Mode::Sentinel, "master", "");
    Ok(())
}

pub(super) fn auth(env: &Env, session: &mut Session, args: &Args<'_>) -> Outcome {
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
pub(super) fn subscribe(session: &mut Session, command: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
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
pub(super) fn unsubscribe(session: &mut Session, command: &str, args: &Args<'_>, out: &mut Writer<'_>) {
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
