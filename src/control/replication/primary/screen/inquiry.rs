//! Asks a replica which commands it has, as a client at the address that it has announced.
//!
//! The question is COMMAND LIST. A Redis that wants a password refuses it, but reports an unknown command before it checks
//! the login. It is then sent each name without arguments, which cannot run.
//!
//! Behind a proxy or a mapped port, the address can lead to another server, or to this node. So the server is first asked
//! whose stream it follows.
//!
//! Invariants
//! - No password is sent, because the replica chooses the address.
//! - A replica has one inquiry at most. It ends with the answer, the next inquiry, or the replica's link.

use std::collections::HashMap;
use std::time::Duration;

use super::scan::{CommandSet, OPTIONAL};
use crate::config::Config;
use crate::control::Token;
use crate::control::replication::primary::{Event, LinkId};
use crate::net::{Links, Target};
use crate::resp::reply::{self, InvalidReply, Reply};
use crate::resp::write_command;
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::shard::ShardIo;

/// Enough for all names.
const MAX_UNSENT_BYTES: usize = 16 << 10;
const QUESTIONS: &[u8] = b"*2\r\n$4\r\nINFO\r\n$11\r\nreplication\r\n*2\r\n$7\r\nCOMMAND\r\n$4\r\nLIST\r\n";
/// A command that only Basalt has. A server that does not call it unknown reports no unknown commands, or is not the
/// replica.
const OWN_COMMAND: &str = "group";

/// The answer of the server at a replica's address.
pub(crate) struct Answer {
    commands: CommandSet,
    /// The reply to INFO replication.
    info: Reply,
}

impl Answer {
    /// Returns the server's commands, unless it has shown that it is no replica of the history `id`.
    pub(crate) fn commands_if_following(&self, id: &str) -> Option<CommandSet> {
        let has = |line: &str| self.info.text().is_none_or(|info| info.lines().any(|it| it == line));
        // A replica adopts the ID only when it has loaded its snapshot.
        let follows = has(&format!("master_replid:{id}")) || has("master_sync_in_progress:1");
        (has("role:slave") && follows).then_some(self.commands)
    }
}

struct Inquiry {
    link: LinkId,
    input: Vec<u8>,
    info: Option<Reply>,
    /// After COMMAND LIST has failed: for each name that has been answered, whether it is unknown.
    unknown: Option<Vec<bool>>,
}

impl Inquiry {
    /// Handles the complete replies, and appends any further question to `request`. Returns the answer once it is whole.
    fn advance(&mut self, request: &mut Vec<u8>) -> Result<Option<CommandSet>, InvalidReply> {
        while let Some((reply, len)) = reply::parse(&self.input)? {
            self.input.drain(..len);
            match (reply, &mut self.unknown) {
                (reply, _) if self.info.is_none() => self.info = Some(reply),
                (Reply::Array(names), None) => {
                    let has = |name: &str| names.iter().filter_map(Reply::text).any(|it| it.eq_ignore_ascii_case(name));
                    return Ok(Some(CommandSet::matching(has)));
                }
                (Reply::Error(_), None) => {
                    self.unknown = Some(Vec::new());
                    for name in [OWN_COMMAND].iter().chain(OPTIONAL.iter()) {
                        write_command(request, 1, [name.as_bytes()].into_iter());
                    }
                }
                (Reply::Error(error), Some(unknown)) => {
                    unknown.push(error.starts_with("ERR unknown command"));
                    let [true, names @ ..] = unknown.as_slice() else { return Err(InvalidReply) };
                    if names.len() == OPTIONAL.len() {
                        let mut names = names.iter();
                        return Ok(Some(CommandSet::matching(|_| names.next() == Some(&false))));
                    }
                }
                _ => return Err(InvalidReply),
            }
        }
        Ok(None)
    }
}

pub(crate) struct Inquiries {
    links: Links,
    open: HashMap<SocketId, Inquiry>,
}

impl Inquiries {
    pub(crate) fn new() -> Inquiries {
        Inquiries { links: Links::new(Token::InquiryResolver), open: HashMap::new() }
    }

    pub(crate) fn ask(&mut self, io: &mut ShardIo, config: &Config, link: LinkId, (host, port): (String, u16)) {
        self.cancel(io, link);
        let (from, tls) = (config.bind_source_addr.parse().ok(), config.replication_tls());
        let target = Target { host, port, from, keepalive: Duration::ZERO, max_unsent_bytes: MAX_UNSENT_BYTES, tls };
        let socket = self.links.open(io, target);
        self.links.send(io, socket, QUESTIONS);
        self.open.insert(socket, Inquiry { link, input: Vec::new(), info: None, unknown: None });
    }

    pub(crate) fn cancel(&mut self, io: &mut ShardIo, link: LinkId) {
        self.open.extract_if(|_, inquiry| inquiry.link == link).for_each(|(socket, _)| self.links.close(io, socket));
    }

    pub(crate) fn owns(&self, event: &SocketEvent<'_>) -> bool {
        event.is_readable(Token::InquiryResolver)
            || event.socket().is_some_and(|socket| self.open.contains_key(&socket))
    }

    /// Handles an event for which [`Inquiries::owns`] is true. Returns the result of an inquiry that has ended.
    pub(crate) fn on_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) -> Option<Event<'static>> {
        let (socket, input) = self.links.receive(io, event)?;
        let inquiry = self.open.get_mut(&socket)?;
        let commands = match input {
            Ok(data) => {
                inquiry.input.extend_from_slice(data);
                let mut request = Vec::new();
                let answer = inquiry.advance(&mut request);
                self.links.send(io, socket, &request);
                answer.transpose()?.ok()
            }
            Err(_) => None,
        };
        let link = inquiry.link;
        let answer = commands.zip(inquiry.info.take()).map(|(commands, info)| Box::new(Answer { commands, info }));
        self.cancel(io, link);
        Some(Event::Commands { link, answer })
    }
}
