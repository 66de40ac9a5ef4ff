//! The SENTINEL command with its errors (NOQUORUM, NOGOODSLAVE, INPROG), and a Sentinel's replies to INFO and ROLE.
//! SET, CONFIG and DEBUG are in `runtime_config.rs`, and `planned.rs` carries out FAILOVER.

use std::fmt::Write as _;

use tracing::{info, warn};

use super::address::Address;
use super::group::Group;
use super::hello::{CHANNEL, Hello, is_id};
use super::instance::{Instance, Kind, Reconf};
use super::planned::Request;
use super::{Level, Sentinel, SimulatedCrashes};
use crate::commands::Error;
use crate::resp::{Args, Writer};
use crate::types::byte_text;
use crate::types::glob::{self, Case};
use crate::types::numbers::parse_i64;

const NO_SUCH_PRIMARY: Error = Error::text("ERR No such master with that name");
const NOT_AN_INTEGER: Error = Error::NotInteger;

/// The state of a command's reply. [`Sentinel::finish_reply`] completes it after the state has been saved.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReplyState {
    Written,
    /// Reply OK if the Sentinel's state was saved to disk.
    WhenSaved,
    /// Reply with whether the primary is down. If a vote was requested, `vote` names the monitored group, and the reply
    /// includes this Sentinel's vote for that group.
    Opinion {
        is_down: bool,
        vote: Option<String>,
    },
}

fn word(args: &Args<'_>, i: usize) -> String {
    byte_text::encode(args.opt(i).unwrap_or_default())
}

impl Sentinel {
    /// Executes a client command whose arity has been checked. [`Sentinel::finish_reply`] must then complete the reply.
    pub(crate) fn command(&mut self, args: &Args<'_>, now_ms: u64, out: &mut Writer<'_>) -> Result<ReplyState, Error> {
        self.set_time(now_ms);
        let before = self.actions.len();
        let result = self.execute(args, out);
        // Run the pending work only if the command had an effect. Most commands are periodic messages from other
        // Sentinels and change nothing.
        if self.unsaved || self.actions.len() > before {
            self.run_due_work();
        }
        result
    }

    /// Completes the reply after the attempt to save the state, whose outcome is `is_saved`.
    pub(crate) fn finish_reply(&self, answered: ReplyState, is_saved: bool, out: &mut Writer<'_>) -> Result<(), Error> {
        match answered {
            ReplyState::Written => {}
            ReplyState::WhenSaved if is_saved => out.ok(),
            ReplyState::WhenSaved => return Err(Error::text("ERR Failed to save config file. Check server logs.")),
            ReplyState::Opinion { is_down, vote } => {
                let voted = vote.and_then(|name| self.groups.get(&name));
                out.array(3);
                out.int(is_down.into());
                out.bulk_str(voted.and_then(|group| group.vote.as_deref()).unwrap_or("*"));
                out.int(voted.map_or(0, |group| group.vote_epoch) as i64);
            }
        }
        Ok(())
    }

    fn execute(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Result<ReplyState, Error> {
        if args.is(0, "role") {
            self.write_role(out);
            return Ok(ReplyState::Written);
        }
        if args.is(0, "info") {
            out.raw(self.info().as_bytes());
            return Ok(ReplyState::Written);
        }
        if args.is(0, "publish") {
            return self.on_publish(args, out);
        }
        let name = word(args, 2);
        match word(args, 1).to_ascii_lowercase().as_str() {
            "primaries" | "masters" => {
                out.array(self.groups.len());
                self.groups.values().for_each(|group| self.write_instance(out, group, &group.primary));
            }
            "primary" | "master" => {
                let group = self.group(&name)?;
                self.write_instance(out, group, &group.primary);
            }
            "replicas" | "slaves" => {
                let group = self.group(&name)?;
                let announced =
                    || group.replicas.values().filter(|replica| replica.info_ms.is_none() || replica.report.announced);
                out.array(announced().count());
                announced().for_each(|replica| self.write_instance(out, group, replica));
            }
            "sentinels" => {
                let group = self.group(&name)?;
                out.array(group.sentinels.len());
                group.sentinels.values().for_each(|sentinel| self.write_instance(out, group, sentinel));
            }
            "myid" => out.bulk_str(&self.identity.id),
            "get-primary-addr-by-name" | "get-master-addr-by-name" => match self.groups.get(&name) {
                None => out.null_array(),
                Some(group) => {
                    let address = &group.current_primary().address;
                    out.array(2);
                    out.bulk_str(&self.names.announced_host(address));
                    out.bulk_int(address.port.into());
                }
            },
            "is-primary-down-by-addr" | "is-master-down-by-addr" => return self.is_primary_down_by_addr(args),
            "ckquorum" => self.check_quorum(&name, out)?,
            "info-cache" => self.write_info_cache(args, out),
            "pending-scripts" => self.write_scripts(out),
            "failover" => {
                let request = match args.len() {
                    3 => Request::Planned,
                    4 if args.is(3, "force") => Request::Forced,
                    4 if args.is(3, "coordinated") => Request::Coordinated,
                    _ => return Err(Error::Syntax),
                };
                self.fail_over(&name, request)?;
                out.ok();
            }
            "reset" => {
                let reset = self.reset(name.as_bytes());
                out.int(reset as i64);
            }
            "monitor" => {
                let quorum = parse_i64(args.get(5)).ok_or(Error::text("ERR Invalid quorum"))?;
                let port = parse_i64(args.get(4)).ok_or(Error::text("ERR Invalid port"))?;
                self.add_group(&name, &word(args, 3), port, quorum)?;
                return Ok(ReplyState::WhenSaved);
            }
            "remove" => {
                self.remove(&name)?;
                return Ok(ReplyState::WhenSaved);
            }
            "flushconfig" => {
                self.unsaved = true;
                return Ok(ReplyState::WhenSaved);
            }
            "set" => return self.set(args),
            "config" => return self.config(args, out),
            "debug" => self.debug(args, out)?,
            "simulate-failure" => self.simulate_failure(args, out)?,
            _ => return Err(Error::subcommand_syntax(args)),
        }
        Ok(ReplyState::Written)
    }

    fn group(&self, name: &str) -> Result<&Group, Error> {
        self.groups.get(name).map(Box::as_ref).ok_or(NO_SUCH_PRIMARY)
    }

    // Groups

    fn add_group(&mut self, name: &str, host: &str, port: i64, quorum: i64) -> Result<(), Error> {
        let quorum = u32::try_from(quorum).ok().filter(|quorum| *quorum > 0);
        let quorum = quorum.ok_or(Error::text("ERR Quorum must be 1 or greater."))?;
        if !self.names.is_allowed(host) {
            return Err(Error::text("ERR Invalid IP address or hostname specified"));
        }
        let port = u16::try_from(port).map_err(|_| Error::text("ERR Invalid port number."))?;
        self.monitor(name, Address::new(host, port), quorum).map_err(|error| Error::with(format!("ERR {error}")))?;
        self.unsaved = true;
        self.with_group(name, |sentinel, group| {
            sentinel.instance_event(Level::Warning, "+monitor", group, &group.primary, &format!(" quorum {quorum}"));
        });
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), Error> {
        let mut group = self.groups.remove(name).ok_or(NO_SUCH_PRIMARY)?;
        if group.failover.is_handing_over() {
            self.revert_hand_over(&mut group);
        }
        self.instance_event(Level::Warning, "-monitor", &group, &group.primary, "");
        self.unsaved = true;
        let Group { primary, replicas, sentinels, .. } = *group;
        let rest = replicas.into_values().chain(sentinels.into_values());
        std::iter::once(primary).chain(rest).for_each(|instance| self.release_link(instance.link));
        Ok(())
    }

    /// Forgets the replicas and Sentinels of all groups whose names match. Returns the number of matching groups.
    fn reset(&mut self, pattern: &[u8]) -> usize {
        let matching =
            self.groups.keys().filter(|name| glob::matches(pattern, &byte_text::decode(name), Case::Sensitive));
        let names: Vec<String> = matching.cloned().collect();
        for name in &names {
            self.with_group(name, |sentinel, group| {
                if group.failover.has_promoted() {
                    // The other Sentinels already know the new primary.
                    let promoted = group.current_primary().address.clone();
                    sentinel.switch_primary(group, &promoted);
                } else {
                    sentinel.revert_hand_over(group);
                }
                let replicas = std::mem::take(&mut group.replicas).into_values();
                for instance in replicas.chain(std::mem::take(&mut group.sentinels).into_values()) {
                    sentinel.release_link(instance.link);
                }
                sentinel.disconnect(group.primary.link);
                let name = group.name.clone();
                group.primary.reset_as(Kind::Primary, name);
                group.primary.run_id = None;
                group.primary.info_ms = None;
                group.primary.info_asked_ms = None;
                group.agreed_down_since = None;
                group.vote = None;
                group.correction = None;
                group.failover = Default::default();
                if let Some(link) = sentinel.links.get_mut(&group.primary.link) {
                    link.silent_since = Some(sentinel.clock.now_ms);
                    link.refused_since = None;
                    link.retry_ms = sentinel.clock.now_ms;
                }
                sentinel.instance_event(Level::Warning, "+reset-master", group, &group.primary, "");
            });
        }
        self.unsaved |= !names.is_empty();
        names.len()
    }

    fn fail_over(&mut self, name: &str, request: Request) -> Result<(), Error> {
        let group = self.group(name)?;
        if group.failover.stage.is_some() {
            return Err(Error::text("INPROG Failover already in progress"));
        }
        if !self.has_candidate(group) {
            return Err(Error::text("NOGOODSLAVE No suitable replica to promote"));
        }
        info!("Executing user requested FAILOVER of '{name}'");
        self.with_group(name, |sentinel, group| {
            sentinel.start_failover(group);
            group.failover.request = Some(request);
        });
        Ok(())
    }

    fn check_quorum(&self, name: &str, out: &mut Writer<'_>) -> Result<(), Error> {
        let group = self.group(name)?;
        let usable = group.sentinels.values().filter(|sentinel| sentinel.down_since.is_none()).count() + 1;
        let has_quorum = usable >= group.settings.quorum as usize;
        let voters = group.sentinels.len() + 1;
        let has_majority = usable > voters / 2;
        if has_quorum && has_majority {
            out.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
            return Ok(());
        }
        let quorum = "Not enough available Sentinels to reach the specified quorum for this master";
        let majority = "Not enough available Sentinels to reach the majority and authorize a failover";
        let missing = [(!has_quorum).then_some(quorum), (!has_majority).then_some(majority)];
        let missing: Vec<&str> = missing.into_iter().flatten().collect();
        Err(Error::with(format!("NOQUORUM {usable} usable Sentinels. {}", missing.join(". "))))
    }

    // Other Sentinels

    /// Handles `SENTINEL IS-MASTER-DOWN-BY-ADDR ip port epoch candidate`.
    fn is_primary_down_by_addr(&mut self, args: &Args<'_>) -> Result<ReplyState, Error> {
        let port = parse_i64(args.get(3)).ok_or(NOT_AN_INTEGER)?;
        let epoch = parse_i64(args.get(4)).ok_or(NOT_AN_INTEGER)?;
        let epoch = u64::try_from(epoch).ok().filter(|epoch| self.is_plausible_epoch(*epoch)).unwrap_or(0);
        let candidate = word(args, 5);
        let address = Address::new(&word(args, 2), u16::try_from(port).unwrap_or(0));
        let found = self.groups.values().find(|group| self.names.same_address(&group.primary.address, &address));
        let is_down = found.is_some_and(|group| group.primary.down_since.is_some()) && self.tilt_since.is_none();
        let vote = found.filter(|_| is_id(&candidate)).map(|group| group.name.clone());
        if let Some(name) = &vote {
            self.with_group(name, |sentinel, group| sentinel.vote(group, epoch, &candidate));
        }
        Ok(ReplyState::Opinion { is_down, vote })
    }

    /// Handles PUBLISH, which Sentinels use to send hello messages to each other as well as to nodes.
    fn on_publish(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Result<ReplyState, Error> {
        if args.get(1) != CHANNEL.as_bytes() {
            return Err(Error::text("ERR Only HELLO messages are accepted by Sentinel instances."));
        }
        if let Some(hello) = Hello::parse(&word(args, 2)) {
            self.on_hello(&hello);
        }
        out.int(1);
        Ok(ReplyState::Written)
    }

    // Replies

    fn write_instance(&self, out: &mut Writer<'_>, group: &Group, instance: &Instance) {
        let fields = self.fields(group, instance);
        out.map(fields.len());
        for (name, value) in fields {
            out.bulk_str(name);
            out.bulk(&byte_text::decode(&value));
        }
    }

    /// Returns the fields that describe an instance. They are in Redis's order, because clients read some by position.
    fn fields(&self, group: &Group, instance: &Instance) -> Vec<(&'static str, String)> {
        let now_ms = self.clock.now_ms;
        let since = |at_ms: u64| now_ms.saturating_sub(at_ms).to_string();
        let link = self.links.get(&instance.link);
        let mut fields = vec![
            ("name", instance.name.clone()),
            ("ip", self.names.announced_host(&instance.address)),
            ("port", instance.address.port.to_string()),
            ("runid", instance.run_id.clone().unwrap_or_default()),
            ("flags", self.flags(group, instance).join(",")),
            ("link-pending-commands", link.map_or(0, |link| link.pending.len()).to_string()),
            ("link-refcount", link.map_or(0, |link| link.users).to_string()),
        ];
        if let Some(stage) = group.failover.stage.filter(|_| instance.kind == Kind::Primary) {
            fields.push(("failover-state", stage.name().to_owned()));
        }
        if let Some(link) = link {
            fields.push(("last-ping-sent", link.silent_since.map_or_else(|| "0".to_owned(), since)));
            fields.push(("last-ok-ping-reply", since(link.good_ms)));
            fields.push(("last-ping-reply", since(link.answered_ms)));
        }
        fields.extend(instance.down_since.map(|at_ms| ("s-down-time", since(at_ms))));
        if let Some(at_ms) = group.agreed_down_since.filter(|_| instance.kind == Kind::Primary) {
            fields.push(("o-down-time", since(at_ms)));
        }
        fields.push(("down-after-milliseconds", group.settings.down_after_ms.to_string()));
        if instance.kind != Kind::Sentinel {
            fields.push(("info-refresh", instance.info_ms.map_or_else(|| "0".to_owned(), since)));
            fields.push(("role-reported", instance.role.name().to_owned()));
            fields.push(("role-reported-time", since(instance.role_since)));
        }
        match instance.kind {
            Kind::Primary => group_fields(&mut fields, group),
            Kind::Replica => replica_fields(&mut fields, instance),
            Kind::Sentinel => {
                fields.push(("last-hello-message", since(instance.hello_ms)));
                fields.push(("voted-leader", instance.opinion.leader.clone().unwrap_or_else(|| "?".to_owned())));
                fields.push(("voted-leader-epoch", instance.opinion.leader_epoch.to_string()));
            }
        }
        fields
    }

    fn flags(&self, group: &Group, instance: &Instance) -> Vec<&'static str> {
        let is_primary = instance.kind == Kind::Primary;
        let link = self.links.get(&instance.link);
        let flags = [
            (instance.down_since.is_some(), "s_down"),
            (is_primary && group.agreed_down_since.is_some(), "o_down"),
            (true, instance.kind.name()),
            (link.is_none_or(|link| link.is_disconnected()), "disconnected"),
            (instance.opinion.is_down, "master_down"),
            (is_primary && group.failover.stage.is_some(), "failover_in_progress"),
            (instance.is_promoted, "promoted"),
            (matches!(instance.reconf, Reconf::Sent { .. }), "reconf_sent"),
            (instance.reconf == Reconf::Synchronising, "reconf_inprog"),
            (instance.reconf == Reconf::Done, "reconf_done"),
            (is_primary && group.failover.needs_no_votes(), "force_failover"),
            (link.is_some_and(|link| link.killed_script), "script_kill_sent"),
            (instance.rebooted_ms.is_some(), "master_reboot"),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
    }

    fn write_info_cache(&self, args: &Args<'_>, out: &mut Writer<'_>) {
        let asked: Vec<_> = (2..args.len()).map(|i| word(args, i)).collect();
        let groups = || self.groups.values().filter(|group| asked.contains(&group.name));
        out.array(2 * groups().count());
        for group in groups() {
            out.bulk(&byte_text::decode(&group.name));
            out.array(group.replicas.len() + 1);
            for node in std::iter::once(&group.primary).chain(group.replicas.values()) {
                out.array(2);
                match node.info_ms {
                    Some(info_ms) => {
                        out.int(self.clock.now_ms.saturating_sub(info_ms) as i64);
                        out.bulk_str(&node.info);
                    }
                    None => {
                        out.int(0);
                        out.null();
                    }
                }
            }
        }
    }

    fn write_scripts(&self, out: &mut Writer<'_>) {
        let now_ms = self.clock.now_ms;
        out.array(self.scripts.jobs.len());
        for job in &self.scripts.jobs {
            out.map(5);
            out.bulk_str("argv");
            out.array(job.words.len());
            job.words.iter().for_each(|word| out.bulk_str(word));
            let (flags, name, time) = if job.is_running {
                ("running", "run-time", now_ms.saturating_sub(job.at_ms))
            } else {
                ("scheduled", "run-delay", job.at_ms.saturating_sub(now_ms))
            };
            out.bulk_str("flags");
            out.bulk_str(flags);
            out.bulk_str("pid");
            out.bulk_int(job.pid.into());
            out.bulk_str(name);
            out.bulk_int(time as i64);
            out.bulk_str("retry-num");
            out.bulk_int(job.tries.into());
        }
    }

    fn write_role(&self, out: &mut Writer<'_>) {
        out.array(2);
        out.bulk_str("sentinel");
        out.array(self.groups.len());
        self.groups.keys().for_each(|name| out.bulk(&byte_text::decode(name)));
    }

    /// Returns the `# Sentinel` section of INFO.
    pub(crate) fn info(&self) -> String {
        let mut text = "# Sentinel\r\n".to_owned();
        let tilt_s = self.tilt_since.map_or(-1, |since| (self.clock.now_ms.saturating_sub(since) / 1000) as i64);
        let crashes = u8::from(self.crashes.after_election) | u8::from(self.crashes.after_promotion) << 1;
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "sentinel_masters:{}\r\nsentinel_tilt:{}\r\nsentinel_tilt_since_seconds:{tilt_s}\r\nsentinel_total_tilt:{}\r\nsentinel_running_scripts:{}\r\n\
             sentinel_scripts_queue_length:{}\r\nsentinel_simulate_failure_flags:{crashes}\r\n",
            self.groups.len(),
            u8::from(self.tilt_since.is_some()),
            self.tilts,
            self.scripts.running(),
            self.scripts.jobs.len()
        );
        for (number, group) in self.groups.values().enumerate() {
            let status = match (group.agreed_down_since, group.primary.down_since) {
                (Some(_), _) => "odown",
                (None, Some(_)) => "sdown",
                (None, None) => "ok",
            };
            let address = &group.primary.address;
            let _ = write!(
                text,
                "master{number}:name={},status={status},address={}:{},slaves={},sentinels={}\r\n",
                group.name,
                self.names.announced_host(address),
                address.port,
                group.replicas.len(),
                group.sentinels.len() + 1
            );
        }
        for (number, group) in
            self.groups.values().enumerate().filter(|(_, group)| group.failover.timeline.ended_ms > 0)
        {
            let course = &group.failover.timeline;
            let after = |at_ms: u64| at_ms.saturating_sub(course.started_ms);
            let _ = write!(
                text,
                "last_failover{number}:name={},to={},epoch={},seconds_ago={},silent_ms={},votes={}/{},elected_ms={},selected_ms={},\
                 promoted_ms={},ended_ms={}\r\n",
                group.name,
                course.primary,
                course.epoch,
                self.clock.now_ms.saturating_sub(course.ended_ms) / 1000,
                course.silent_ms,
                course.votes,
                course.voters,
                after(course.elected_ms),
                after(course.selected_ms),
                after(course.promoted_ms),
                after(course.ended_ms)
            );
        }
        text
    }

    fn simulate_failure(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Result<(), Error> {
        let mut crashes = SimulatedCrashes::default();
        for i in 2..args.len() {
            match word(args, i).to_ascii_lowercase().as_str() {
                "crash-after-election" => crashes.after_election = true,
                "crash-after-promotion" => crashes.after_promotion = true,
                "help" => {
                    out.array(2);
                    out.bulk_str("crash-after-election");
                    out.bulk_str("crash-after-promotion");
                    return Ok(());
                }
                _ => return Err(Error::text("ERR Unknown failure simulation specified")),
            }
        }
        warn!("Failure simulation: this Sentinel will crash in its next failover ({crashes:?})");
        self.crashes = crashes;
        out.ok();
        Ok(())
    }
}

fn group_fields(fields: &mut Vec<(&'static str, String)>, group: &Group) {
    let settings = &group.settings;
    fields.extend([
        ("config-epoch", group.config_epoch.to_string()),
        ("num-slaves", group.replicas.len().to_string()),
        ("num-other-sentinels", group.sentinels.len().to_string()),
        ("quorum", settings.quorum.to_string()),
        ("failover-timeout", settings.failover_timeout_ms.to_string()),
        ("parallel-syncs", settings.parallel_syncs.to_string()),
    ]);
    fields.extend(settings.notification_script.clone().map(|script| ("notification-script", script)));
    fields.extend(settings.client_reconfig_script.clone().map(|script| ("client-reconfig-script", script)));
    fields.extend(settings.refused_after_ms.map(|ms| ("refused-after-milliseconds", ms.to_string())));
}

fn replica_fields(fields: &mut Vec<(&'static str, String)>, replica: &Instance) {
    let report = &replica.report;
    let (host, port) = match &report.primary {
        Some(Address { host, port }) => (host.clone(), *port),
        None => ("?".to_owned(), 0),
    };
    fields.extend([
        ("master-link-down-time", report.link_down_ms.to_string()),
        ("master-link-status", if report.link_up { "ok" } else { "err" }.to_owned()),
        ("master-host", host),
        ("master-port", port.to_string()),
        ("slave-priority", replica.priority.unwrap_or(super::selection::DEFAULT_PRIORITY).to_string()),
        ("slave-repl-offset", report.offset.to_string()),
        ("replica-announced", u8::from(report.announced || replica.info_ms.is_none()).to_string()),
    ]);
}
