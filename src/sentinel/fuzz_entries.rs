//! Fuzz entry points for what a Sentinel reads: hellos, INFO, the replies and commands of its peers, and directives.

use super::hello::{CHANNEL, Hello};
use super::info::Report;
use super::link::{ConnectionKind, Owner, Pending};
use super::{Action, Event, Sentinel};
use crate::commands::lookup::Commands;
use crate::fuzzing::input::{join, parts};
use crate::fuzzing::{Entry, Seeds};
use crate::resp::reply::{self, Reply};
use crate::resp::{Out, OwnedArgs, Proto, Writer};
use crate::types::byte_text;
use crate::types::quote::split_quoted;

/// A hello or an INFO reply.
pub(crate) const TEXTS: Entry =
    Entry { name: "text", run: run_text, seeds: || [HELLO, PRIMARY_INFO, REPLICA_INFO].map(Vec::from).into() };
/// A part with directives, then one for each second. Its first letter says what it is: see [`Network::step`].
pub(crate) const SESSION: Entry = Entry { name: "sentinel", run: run_session, seeds: sessions };

const DIRECTIVES: &str = "monitor g 10.0.0.1 1 1\nknown-replica g 10.0.0.2 1\nknown-sentinel g 10.0.1.1 2 peer\n\
    down-after-milliseconds g 1500";
const HELLO: &str = "10.0.1.1,2,peer,3,g,10.0.0.2,1,3";
const PRIMARY_INFO: &str = "run_id:0123456789012345678901234567890123456789\nrole:master\n\
    slave0:ip=10.0.0.2,port=1,state=online\nslave1:::1,2,online\nmaster_replid:a\nmaster_repl_offset:9\n\
    master_failover_state:no-failover\nrdb_last_load_keys_loaded:1\naof_enabled:0\n# Keyspace\ndb0:keys=1";
const REPLICA_INFO: &str = "role:slave\nmaster_host:10.0.0.1\nmaster_port:1\nmaster_link_status:up\n\
    master_link_down_since_seconds:1\nslave_priority:9\nslave_repl_offset:9\nmaster_replid:a\nmaster_replid2:b\n\
    second_repl_offset:2\nloading:0\nslave_read_only:1\nmaster_sync_in_progress:0\nreplica_announced:1";

thread_local! {
    static TABLE: Commands = Commands::for_sentinel();
}

fn run_text(input: &[u8]) -> Option<()> {
    let text = String::from_utf8_lossy(input);
    let Some(hello) = Hello::parse(&text) else { return Report::parse(&text).role.map(drop) };
    assert_eq!(Hello::parse(&hello.text()), Some(hello));
    Some(())
}

/// A Sentinel, with what the other processes currently answer.
struct Network<'a> {
    sentinel: Sentinel,
    now_ms: u64,
    /// Empty while the primary is down.
    primary_info: &'a [u8],
    replica_info: &'a [u8],
    ping_reply: Reply,
    other_reply: Reply,
}

impl<'a> Network<'a> {
    fn step(&mut self, part: &'a [u8]) -> Option<()> {
        match part {
            [b'p', info @ ..] => self.primary_info = info,
            [b'r', info @ ..] => self.replica_info = info,
            [b'g', bytes @ ..] => self.ping_reply = reply::parse(bytes).ok()??.0,
            [b'o', bytes @ ..] => self.other_reply = reply::parse(bytes).ok()??.0,
            [b'h', hello @ ..] => {
                let reply =
                    &Reply::Array([b"message", CHANNEL.as_bytes(), hello].map(|it| Reply::Bulk(it.into())).into());
                let (&link, state) = self.sentinel.links.iter_mut().min_by_key(|(id, _)| **id)?;
                state.handshake_replies = 0;
                self.sentinel.handle(Event::Replied { link, line: ConnectionKind::Hellos, reply }, self.now_ms);
            }
            [b'c', line @ ..] => {
                let args: OwnedArgs = [&b"sentinel"[..]].into_iter().chain(line.split(|byte| *byte == b' ')).collect();
                TABLE.with(|table| table.resolve(&args.args())).ok()?;
                _ = self.sentinel.command(
                    &args.args(),
                    self.now_ms,
                    &mut Writer::new(&mut Out::default(), Proto::Resp2),
                );
            }
            _ => {}
        }
        self.now_ms += 1000;
        self.sentinel.handle(Event::Woken, self.now_ms);
        (0..2).for_each(|_| self.answer());
        Some(())
    }

    fn answer(&mut self) {
        if self.sentinel.take_unsaved() {
            self.sentinel.saved(true);
        }
        for action in self.sentinel.take_actions() {
            if let Action::Connect { link, line, .. } = action {
                let own_ip = Some([10, 0, 1, 9].into());
                self.sentinel.handle(Event::Connected { link, line, own_ip, peer_ip: None }, self.now_ms);
            } else if let Action::Resolve { name } = &action {
                self.sentinel.handle(Event::Resolved { name, ip: [10, 0, 0, 2].into() }, self.now_ms);
            }
        }
        let mut replies = Vec::new();
        for (id, link) in &self.sentinel.links {
            let info = match link.owner {
                Owner::Primary { .. } => self.primary_info,
                Owner::Replica { .. } => self.replica_info,
                Owner::Sentinel { .. } | Owner::Candidate { .. } => b"\nbasalt_version:1",
            };
            replies.extend(link.pending.iter().filter(|_| !info.is_empty()).map(|asked| match asked {
                Pending::Ping => (*id, self.ping_reply.clone()),
                Pending::Info { .. } => (*id, Reply::Bulk(info.into())),
                _ => (*id, self.other_reply.clone()),
            }));
        }
        for (link, reply) in &replies {
            self.sentinel.handle(Event::Replied { link: *link, line: ConnectionKind::Commands, reply }, self.now_ms);
        }
    }
}

fn run_session(input: &[u8]) -> Option<()> {
    // The settings for scripts look at the file that they name.
    if input.windows(7).any(|word| word.eq_ignore_ascii_case(b"-script")) {
        return None;
    }
    let mut parts = parts(input);
    let directives = byte_text::encode(parts.next()?);
    let lines = DIRECTIVES.lines().chain(directives.lines());
    let mut sentinel = Sentinel::new(1, 0);
    sentinel.identity.id = "0".repeat(40);
    sentinel.load(&lines.map(|line| line.split(' ').map(String::from).collect()).collect::<Vec<_>>()).ok()?;
    let [primary_info, replica_info] = [PRIMARY_INFO, REPLICA_INFO].map(str::as_bytes);
    let ping_reply = Reply::Simple("PONG".into());
    let mut network = Network { sentinel, ping_reply, now_ms: 0, primary_info, replica_info, other_reply: Reply::Null };
    parts.try_for_each(|part| network.step(part))?;
    network.sentinel.info();

    let saved = network.sentinel.directives();
    let words = |line: &String| {
        let words = split_quoted(&byte_text::decode(line)).unwrap_or_else(|| panic!("quotes in {line:?}"));
        words[1..].iter().map(|word| byte_text::encode(word)).collect()
    };
    assert_eq!(Sentinel::new(1, 0).load(&saved.iter().map(words).collect::<Vec<_>>()), Ok(()), "{saved:?}");
    Some(())
}

fn sessions() -> Seeds {
    let id = "1".repeat(40);
    let configuration = "*8 +ip +10.0.0.2 +port +1 +config-epoch +3 +flags +master ".replace(' ', "\r\n");
    let sessions = [
        format!("|p{PRIMARY_INFO}|r{REPLICA_INFO}|cmasters|creplicas g|csentinels g|cinfo-cache g"),
        format!("|o{configuration}|h{HELLO}|rrole:master||cget-master-addr-by-name g"),
        format!("|o{configuration}|h10.0.1.2,2,new,0,g,10.0.0.1,1,0|o+new\r\n|cckquorum g"),
        format!("myid {id}|o*3\r\n:1\r\n+{id}\r\n:1\r\n|p|||r{REPLICA_INFO}||rrole:master|||"),
        "|g-LOADING\r\n|g-BUSY\r\n|||g-NOAUTH\r\n|".into(),
        "|o+OK\r\n|cfailover g||rrole:master||creset *".into(),
        "|cis-master-down-by-addr 10.0.0.1 1 5 peer|cset g quorum 2 failover-timeout 9|cremove g".into(),
        "resolve-hostnames yes\npeers a:1,b:2|cmonitor h name 1 2|cconfig set announce-port 1|cconfig get *".into(),
        "auth-pass g p\nrename-command g PING P\nconfig-epoch g 1\nleader-epoch g 1\nparallel-syncs g 2|".into(),
    ];
    sessions.map(|session| join(session.split('|'))).into()
}
