//! The CLUSTER and DEBUG subcommands that read or change the node table, such as MEET, FORGET, REPLICATE and RESET.
//! `shard/server/cluster.rs` answers those about keys.
//!
//! A command that fails changes nothing. Error texts match Redis and Valkey.

use std::net::IpAddr;

use tracing::{info, warn};

use super::handover::ManualStep;
use super::node::{Node, NodeId, Role};
use super::table::{Key, MYSELF, Table};
use super::wire::Address;
use super::{Cluster, Request};
use crate::commands::options::int;
use crate::commands::{Error, Outcome, clipped};
use crate::config::{BUS_PORT_OFFSET, Name, Secret};
use crate::resp::{Args, Writer};
use crate::types::numbers::parse_i64;

impl Cluster {
    pub(crate) fn command(&mut self, request: &Request<'_>, now_ms: u64, out: &mut Writer<'_>) -> Outcome {
        self.advance_clock(now_ms);
        let args = &request.args;
        match (request.name, args.len()) {
            _ if self.views().answer(request, out)? => {}
            ("links", 2) => self.write_links(request.unsent_bytes, out),
            ("count-failure-reports", 3) => out.int(self.count_reports(self.table.find_named(args.get(2))?) as i64),
            ("bumpepoch", 2) => {
                let word = if self.bump_epoch() { "BUMPED" } else { "STILL" };
                out.simple(&format!("{word} {}", self.myself().config_epoch));
            }
            _ => self.run_modifying_subcommand(request).map(|()| out.ok())?,
        }
        self.advance_all();
        Ok(())
    }

    /// Runs a subcommand whose reply is OK.
    fn run_modifying_subcommand(&mut self, request: &Request<'_>) -> Outcome {
        let args = &request.args;
        match (request.name, args.len()) {
            ("addslots" | "addslotsrange", 3..) => self.add_slots(request)?,
            ("delslots" | "delslotsrange", 3..) => self.delete_slots(request)?,
            ("flushslots", 2) => self.flush_slots(request)?,
            ("setslot", 4..) => self.set_slot(request)?,
            ("meet", 4 | 5) => self.meet(args)?,
            ("forget", 3) => self.forget_node_by_id(args.get(2))?,
            ("replicate", 3) => self.replicate(request)?,
            ("replicate", 4) if args.is(2, "no") && args.is(3, "one") => self.leave_shard(),
            ("failover", 2..=5) => self.failover(request)?,
            ("set-config-epoch", 3) => self.set_config_epoch(int(args.get(2))?)?,
            ("reset", 2 | 3) => self.reset(request)?,
            ("saveconfig", 2) => self.is_unsaved = true,
            ("drop-cluster-packet-filter", 3) => {
                self.bus.drop_filter = Some(int(args.get(2))?);
                // Force full heartbeats: short ones assume that the link loses no message.
                self.record_transient_change();
            }
            ("close-cluster-link-on-packet-drop", 3) => self.bus.closes_on_drop = int(args.get(2))? != 0,
            ("assume-internal-secret", 3) => {
                self.assumed_secret = Some(Secret::new(args.get(2))).filter(Secret::is_set);
                self.record_transient_change();
            }
            ("clusterlink", 5) if args.is(2, "kill") => self.kill_links(args)?,
            _ => return Err(Error::subcommand_syntax(args)),
        }
        Ok(())
    }

    fn meet(&mut self, args: &Args<'_>) -> Outcome {
        let port = parse_i64(args.get(3))
            .ok_or_else(|| error_with_argument("ERR Invalid base port specified: ", args.get(3)))?;
        let bus_port = match args.opt(4) {
            Some(word) => {
                parse_i64(word).ok_or_else(|| error_with_argument("ERR Invalid bus port specified: ", word))?
            }
            None => port.saturating_add(BUS_PORT_OFFSET.into()),
        };
        let valid = |port| u16::try_from(port).ok().filter(|port| *port != 0);
        let (Some(ip), Some(port), Some(bus_port)) = (parse_host(args.get(2)), valid(port), valid(bus_port)) else {
            return Err(Error::concat(&[
                b"ERR Invalid node address specified: ",
                clipped(args.get(2)),
                b":",
                args.get(3),
            ]));
        };
        let key = self.begin_handshake(Address { ip, port, second_port: 0, bus_port });
        self.table[key.ok_or(Error::text("ERR Too many nodes or handshakes in progress"))?].needs_meet = true;
        Ok(())
    }

    fn forget_node_by_id(&mut self, word: &[u8]) -> Outcome {
        let id = NodeId::parse(word);
        match id.and_then(|id| self.table.find_any(&id)) {
            None if id.is_some_and(|id| self.is_forgotten(&id)) => Ok(()),
            None => Err(error_with_argument("ERR Unknown node ", word)),
            Some(MYSELF) => Err(Error::text("ERR I tried hard but I can't forget myself...")),
            key if key == self.myself().primary() => Err(Error::text("ERR Can't forget my master!")),
            // Other nodes learn of the removal only with the next heartbeats, not immediately. This is deliberate:
            // tools send FORGET to each node in turn, and some server versions return an error if the node is already
            // gone.
            Some(key) => {
                self.forget(key, self.config.cluster_blacklist_ttl);
                Ok(())
            }
        }
    }

    fn replicate(&mut self, request: &Request<'_>) -> Outcome {
        let key = self.table.find_named(request.args.get(2))?;
        if key == MYSELF {
            return Err(Error::text("ERR Can't replicate myself"));
        }
        if self.table[key].is_replica() {
            return Err(Error::text("ERR I can only replicate a master, not a replica."));
        }
        if self.myself().is_primary() && (self.myself().is_voter() || request.has_keys) {
            return Err(Error::text("ERR To set a master the node must be empty and without assigned slots."));
        }
        if self.myself().primary() != Some(key) {
            self.follow(key);
        }
        self.has_chosen_primary = true;
        Ok(())
    }

    /// Turns this replica into a primary without slots, under a new cluster shard ID.
    fn leave_shard(&mut self) {
        if self.myself().is_replica() {
            info!("Stopping replication and turning myself into an empty primary");
            self.change_role(Role::Primary);
            self.table[MYSELF].shard = NodeId::random(&mut self.rng);
            self.open_slots.clear();
        }
    }

    fn failover(&mut self, request: &Request<'_>) -> Outcome {
        let args = &request.args;
        let (is_forced, is_takeover) =
            (args.len() > 2 && args.is(2, "force"), args.len() > 2 && args.is(2, "takeover"));
        let next = if is_forced || is_takeover { 3 } else { 2 };
        // A Valkey primary that shuts down names its successor in the replication stream.
        if request.from_primary && args.len() == next + 2 && args.is(next, "replicaid") {
            if args.get(next + 1) != self.myself().id.as_bytes() {
                return Ok(());
            }
        } else if args.len() != next {
            return Err(Error::Syntax);
        }
        let primary = &self.table
            [self.myself().primary().ok_or(Error::text("ERR You should send CLUSTER FAILOVER to a replica"))?];
        if is_takeover {
            info!("Taking over the primary (user request).");
            let epoch = self.next_epoch();
            self.promote(epoch);
        } else if is_forced {
            info!("Forced failover user request accepted.");
            self.begin_manual_failover(ManualStep::Forced);
        } else if primary.has_failed() || self.bus.established_link(primary.outgoing).is_none() {
            return Err(Error::text("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE"));
        } else {
            info!("Manual failover user request accepted.");
            self.begin_manual_failover(ManualStep::Requested);
        }
        Ok(())
    }

    fn set_config_epoch(&mut self, epoch: i64) -> Outcome {
        let epoch =
            u64::try_from(epoch).map_err(|_| Error::with(format!("ERR Invalid config epoch specified: {epoch}")))?;
        if self.table.len() > 1 {
            return Err(Error::text(
                "ERR The user can assign a config epoch only when the node does not know any other node.",
            ));
        }
        if self.myself().config_epoch != 0 {
            return Err(Error::text("ERR Node config epoch is already non-zero"));
        }
        info!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH");
        self.table[MYSELF].config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.record_persistent_change();
        Ok(())
    }

    fn reset(&mut self, request: &Request<'_>) -> Outcome {
        let is_hard = match request.args.len() {
            3 if request.args.is(2, "hard") => true,
            3 if !request.args.is(2, "soft") => return Err(Error::Syntax),
            _ => false,
        };
        if self.myself().is_primary() && request.has_keys {
            return Err(Error::text("ERR CLUSTER RESET can't be called with master nodes containing keys"));
        }
        self.change_role(Role::Primary);
        let others: Vec<Key> = self.table.iter().skip(1).map(|(key, _)| key).collect();
        others.into_iter().for_each(|key| self.remove_node(key));
        let id = if is_hard { NodeId::random(&mut self.rng) } else { self.myself().id };
        let old = &self.table[MYSELF];
        let mut myself = Node::new(id, Role::Primary, old.address.clone(), self.now());
        myself.set_profile(old.profile());
        (myself.shard, myself.offset, myself.no_failover) =
            (NodeId::random(&mut self.rng), old.offset, old.no_failover);
        if is_hard {
            (self.current_epoch, self.voter) = Default::default();
        } else {
            myself.config_epoch = old.config_epoch;
        }
        self.table = Table::new(myself);
        (self.open_slots, self.forgotten, self.state) = Default::default();
        warn!("Node {} reset, now I'm {id}", if is_hard { "hard" } else { "soft" });
        Ok(())
    }

    fn kill_links(&mut self, args: &Args<'_>) -> Outcome {
        let key = self.table.find_named(args.get(4))?;
        if key == MYSELF {
            return Err(Error::text("ERR Cannot free cluster link(s) to myself"));
        }
        let Node { outgoing, incoming, .. } = self.table[key];
        let links = match args.get(3).to_ascii_lowercase().as_slice() {
            b"to" => [outgoing, None],
            b"from" => [None, incoming],
            b"all" => [outgoing, incoming],
            _ => return Err(error_with_argument("ERR Unknown direction ", args.get(3))),
        };
        // As in Redis, the link stays down for a moment.
        self.table[key].dial_ms = self.now() + super::bus::REDIAL_MS;
        links.into_iter().flatten().for_each(|link| self.close(link));
        Ok(())
    }
}

impl Table {
    /// Finds the node that a command names.
    pub(super) fn find_named(&self, word: &[u8]) -> Result<Key, Error> {
        NodeId::parse(word).and_then(|id| self.find(&id)).ok_or_else(|| error_with_argument("ERR Unknown node ", word))
    }
}

/// Returns an error whose text ends with a command argument.
pub(super) fn error_with_argument(text: &str, word: &[u8]) -> Error {
    Error::concat(&[text.as_bytes(), clipped(word)])
}

/// Parses a host name, or an IP address into its canonical form. A name without letters is rejected as a mistyped
/// address.
fn parse_host(word: &[u8]) -> Option<String> {
    let text = str::from_utf8(word).ok()?;
    match text.parse::<IpAddr>() {
        Ok(ip) => Some(ip.to_canonical().to_string()),
        Err(_) => (Name::Host.check(text).is_ok() && word.iter().any(u8::is_ascii_alphabetic)).then(|| text.to_owned()),
    }
}
