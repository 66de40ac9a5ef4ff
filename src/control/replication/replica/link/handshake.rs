//! The replica's handshake after its PING: AUTH (`masterauth`, `masteruser`), REPLCONF (`replica-announce-ip`,
//! `replica-announce-port`) and PSYNC, with SYNC as the fallback.

use tracing::{info, warn};

use super::{Action, Link, Position, State, send};
use crate::commands::replication::{FRAMED_CAPABILITY, PIECES_CAPABILITY, VERIFY_CAPABILITY};
use crate::resp::parser::UNAUTHENTICATED_MAX_MULTIBULK;
use crate::resp::write_command;
use crate::snapshot::LOCAL_WRITES;

/// Length of a replication ID.
const ID_BYTES: usize = 40;
/// The highest initial offset accepted from a primary. The protocol uses signed 64-bit offsets, and no stream is long
/// enough to overflow from here.
pub(super) const MAX_FIRST_OFFSET: u64 = 1 << 62;

/// The most words after a REPLCONF, in whole pairs. A primary closes the link for a longer command unless a user has
/// logged in, which a member's own login does not do.
const MAX_OPTION_WORDS: usize = (UNAUTHENTICATED_MAX_MULTIBULK as usize - 1) / 2 * 2;

/// An answer that the handshake waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Ping,
    Auth,
    /// The reply to the REPLCONF option with this name. An error reply is tolerated.
    Replconf(&'static str),
    Psync,
}

impl Link {
    pub(super) fn on_handshake_reply(&mut self, step: Step, line: &[u8], now_ms: u64, actions: &mut Vec<Action>) {
        let text = String::from_utf8_lossy(line);
        match step {
            Step::Ping => {
                // An authentication error also shows that the primary is alive.
                let fine = ["+", "-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
                if !fine.iter().any(|start| text.starts_with(start)) {
                    warn!("Error reply to PING from master: '{text}'");
                    return self.fail_attempt(now_ms, actions);
                }
                info!("Master replied to PING, replication can continue...");
                self.send_handshake(now_ms, actions);
            }
            Step::Auth if line[0] == b'-' => {
                warn!("Unable to AUTH to MASTER: {text}");
                self.fail_attempt(now_ms, actions);
            }
            Step::Auth => {}
            Step::Replconf("group-member") if line[0] == b'-' => {
                warn!("The node at the primary's address is not a member of a group: {text}");
                self.fail_attempt(now_ms, actions);
            }
            Step::Replconf(name) => {
                if line[0] == b'-' {
                    info!("(Non critical) Master does not understand REPLCONF {name}: {text}");
                }
                if matches!(&self.state, State::Handshake(steps) if steps.is_empty()) {
                    self.send_psync(now_ms, actions);
                }
            }
            Step::Psync if self.on_repair_line(&text, now_ms, actions) => {}
            Step::Psync => self.on_psync_reply(&text, now_ms, actions),
        }
    }

    /// Sends AUTH and the REPLCONF commands with this node's address and capabilities.
    fn send_handshake(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let settings = &self.settings;
        let mut out = Vec::new();
        let mut steps = Vec::new();
        let mut enqueue = |step: Step, words: &[&[u8]]| {
            write_command(&mut out, words.len(), words.iter().copied());
            steps.push(step);
        };
        if let Some(credentials) = &settings.credentials {
            if self.group_member.is_some() {
                let [login, auth] = credentials.member_commands();
                enqueue(Step::Replconf("group-login"), &login);
                enqueue(Step::Auth, &auth);
            } else {
                enqueue(Step::Auth, &credentials.auth_command());
            }
        }
        let port = settings.listening_port.to_string();
        enqueue(Step::Replconf("listening-port"), &[b"REPLCONF", b"listening-port", port.as_bytes()]);
        if !settings.announce_ip.is_empty() {
            enqueue(Step::Replconf("ip-address"), &[b"REPLCONF", b"ip-address", settings.announce_ip.as_bytes()]);
        }
        let mut capabilities: Vec<&[u8]> = vec![b"capa", b"eof", b"capa", b"psync2"];
        if settings.frames {
            capabilities.extend([&b"capa"[..], b"basalt-frames", b"capa", PIECES_CAPABILITY]);
        }
        if let Some(offer) = self.repair.offer().filter(|_| settings.repairs && self.position().is_some()) {
            capabilities.extend([b"capa", offer.as_bytes()]);
        }
        if settings.framed {
            capabilities.extend([b"capa", FRAMED_CAPABILITY]);
        }
        for words in capabilities.chunks(MAX_OPTION_WORDS) {
            enqueue(Step::Replconf("capa"), &[&[&b"REPLCONF"[..]], words].concat());
        }
        enqueue(Step::Replconf("version"), &[b"REPLCONF", b"version", settings.version.as_bytes()]);
        if let Some(member) = &self.group_member {
            enqueue(Step::Replconf("group-member"), &[b"REPLCONF", b"group-member", member.as_bytes()]);
            enqueue(Step::Replconf("capa"), &[b"REPLCONF", b"capa", VERIFY_CAPABILITY]);
        }
        actions.push(Action::Send(out));
        steps.reverse();
        self.enter(State::Handshake(steps), now_ms);
    }

    /// Sends PSYNC.
    fn send_psync(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let offset;
        let mut words: Vec<&[u8]> = match self.position() {
            Some(position) => {
                // PSYNC takes the number of the first missing byte, counted from 1.
                offset = (position.offset + 1).to_string();
                info!("Trying a partial resynchronization (request {}:{offset}).", position.id);
                vec![b"PSYNC", position.id.as_bytes(), offset.as_bytes()]
            }
            None => {
                info!("Partial resynchronization not possible (no cached master)");
                vec![b"PSYNC", b"?", b"-1"]
            }
        };
        if self.failover {
            words.push(b"FAILOVER");
            words.extend(self.is_synced.then_some(&b"SYNCED"[..]));
        }
        actions.push(send(&words));
        self.enter(State::Handshake(vec![Step::Psync]), now_ms);
    }

    fn on_psync_reply(&mut self, text: &str, now_ms: u64, actions: &mut Vec<Action>) {
        let mut words = text.split_ascii_whitespace();
        let accepted = match words.next() {
            Some("+FULLRESYNC") => {
                self.full_resync(words.next(), words.next(), now_ms, actions);
                self.brings_local_writes = words.next() == Some(LOCAL_WRITES);
                true
            }
            Some("+CONTINUE") if self.position().is_some() => {
                self.on_partial_resync_accepted(words.next(), now_ms, actions);
                self.catch_up_to(words.next().and_then(|end| end.parse().ok()));
                true
            }
            _ => false,
        };
        if std::mem::take(&mut self.failover) {
            actions.push(Action::Failover { accepted });
        }
        if accepted {
            return;
        }
        // A replica cannot acknowledge after SYNC, so that is only for a primary that lacks PSYNC. It would also give a
        // member no position in the group's history.
        let lacks_psync = ["-ERR", "-NOPERM"].iter().any(|start| text.starts_with(start));
        if self.group_member.is_some() || !lacks_psync {
            info!("Master is currently unable to PSYNC but should be in the future: {text}");
            return self.fail_attempt(now_ms, actions);
        }
        info!("Master does not support PSYNC or is in error state (reply: {text})");
        info!("Retrying with SYNC...");
        actions.push(Action::Send(b"SYNC\r\n".to_vec()));
        self.await_snapshot(None, now_ms, actions);
    }

    fn full_resync(&mut self, id: Option<&str>, offset: Option<&str>, now_ms: u64, actions: &mut Vec<Action>) {
        let id = id.filter(|id| id.len() == ID_BYTES);
        let offset = offset.and_then(|offset| offset.parse().ok()).filter(|offset| *offset <= MAX_FIRST_OFFSET);
        let position = id.zip(offset).map(|(id, offset)| Position { id: id.to_owned(), offset });
        match &position {
            Some(Position { id, offset }) => info!("Full resync from master: {id}:{offset}"),
            None => warn!("Master replied with wrong +FULLRESYNC syntax."),
        }
        self.await_snapshot(position, now_ms, actions);
    }

    fn await_snapshot(&mut self, position: Option<Position>, now_ms: u64, actions: &mut Vec<Action>) {
        self.knows_positions = position.is_some();
        self.incoming.clone_from(&position);
        actions.push(Action::FullResync(position));
        self.enter(State::Announcement, now_ms);
    }

    fn on_partial_resync_accepted(&mut self, id: Option<&str>, now_ms: u64, actions: &mut Vec<Action>) {
        info!("Successful partial resynchronization with master.");
        let old = self.resume.as_ref().map(|position| position.id.as_str());
        let new_id = id.filter(|id| id.len() == ID_BYTES && Some(*id) != old).map(str::to_owned);
        if let Some(id) = &new_id {
            info!("Master replication ID changed to {id}");
        }
        info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
        self.knows_positions = true;
        if let (Some(id), Some(position)) = (&new_id, &mut self.resume) {
            position.id.clone_from(id);
        }
        actions.push(Action::Continue { new_id });
        self.begin_stream(now_ms);
        self.last_ack_ms = now_ms;
    }
}
