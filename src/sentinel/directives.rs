//! Parses and writes the `sentinel ...` directives of a configuration file. They are read at start-up and rewritten
//! whenever the state changes.
//!
//! Files written by redis-sentinel and valkey-sentinel load unchanged. Both also load Basalt's files, except for
//! `refused-after-milliseconds` and `peers`.

use super::address::{Address, format_peers, parse_peers};
use super::group::{Group, Settings};
use super::hello::{is_id, parse_epoch};
use super::instance::{Instance, Kind};
use super::link::Owner;
use super::periods::{MAX_PERIOD_MS, Periods};
use super::{Identity, Sentinel};
use crate::types::byte_text;
use crate::types::quote::{quote, quote_if_needed};

const ID_LENGTH: usize = 40;
/// Maximum length of a name or value. All of them have to fit in the configuration file.
pub(super) const MAX_ARGUMENT_BYTES: usize = 1024;
const NO_SUCH_GROUP: &str = "No such master with specified name.";
const INVALID_PEERS_ERROR: &str = "peers takes HOST[:PORT],HOST[:PORT],... without blanks.";
const INVALID_TIME_ERROR: &str = "negative or zero time parameter.";

/// Whether the directive's first argument names a monitored group (a primary with its replicas).
pub(super) fn is_group_directive(name: &str) -> bool {
    load_pass(name) > 0
}

/// Returns the pass in which a directive is loaded, whatever its position in the file: 0 for global settings, 1 for
/// `monitor`, 2 for group settings. Later passes depend on earlier ones.
fn load_pass(name: &str) -> u8 {
    const GLOBAL: [&str; 11] = [
        "announce-ip",
        "announce-port",
        "deny-scripts-reconfig",
        "sentinel-user",
        "sentinel-pass",
        "current-epoch",
        "myid",
        "resolve-hostnames",
        "announce-hostnames",
        "state-file",
        "peers",
    ];
    if GLOBAL.iter().any(|global| global.eq_ignore_ascii_case(name)) {
        0
    } else if name.eq_ignore_ascii_case("monitor") {
        1
    } else {
        2
    }
}

fn yes_or_no(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    }
}

fn non_empty(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn quoted(value: &str) -> String {
    quote(&byte_text::decode(value))
}

fn parse_ms(value: &str) -> Result<u64, String> {
    value.parse().ok().filter(|ms| (1..=MAX_PERIOD_MS).contains(ms)).ok_or_else(|| INVALID_TIME_ERROR.to_owned())
}

/// Parses an epoch. An invalid one is an error, because reading it as 0 would forget a vote.
fn epoch(value: &str) -> Result<u64, &'static str> {
    parse_epoch(value).ok_or("Invalid epoch.")
}

impl Sentinel {
    /// Loads the valid directives, each without the leading word `sentinel`. Each error comes with the index of its
    /// line.
    pub(crate) fn load(&mut self, lines: &[Vec<String>]) -> Result<(), Vec<(usize, String)>> {
        let mut errors = Vec::new();
        for pass in 0..=2 {
            for (index, words) in lines.iter().enumerate() {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                if words.first().is_some_and(|name| load_pass(name) == pass) {
                    errors.extend(self.load_line(&words).err().map(|error| (index, error)));
                }
            }
        }
        self.unsaved = false;
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn load_line(&mut self, words: &[&str]) -> Result<(), String> {
        let name = words[0].to_ascii_lowercase();
        match (name.as_str(), &words[1..]) {
            ("monitor", [group, host, port, quorum]) => {
                let quorum = quorum.parse().ok().filter(|quorum| *quorum > 0).ok_or("Quorum must be 1 or greater.")?;
                let port = port.parse().map_err(|_| "Invalid port number.")?;
                self.monitor(group, Address::new(host, port), quorum).map_err(str::to_owned)
            }
            ("current-epoch", [value]) => {
                self.epoch = self.epoch.max(epoch(value)?);
                Ok(())
            }
            ("myid", [id]) if id.len() == ID_LENGTH && is_id(id) => {
                self.identity.id = (*id).to_owned();
                Ok(())
            }
            ("myid", [_]) => Err("Malformed Sentinel id in myid option.".to_owned()),
            // `Store::open` has already handled `state-file`.
            ("state-file", [_]) => Ok(()),
            ("deny-scripts-reconfig", [value]) => {
                let wrong = "Please specify yes or no for the deny-scripts-reconfig options.";
                self.deny_scripts_reconfig = yes_or_no(value).ok_or(wrong)?;
                Ok(())
            }
            ("peers", [_, _, ..]) => Err(INVALID_PEERS_ERROR.to_owned()),
            (_, [value]) => self.load_global(&name, value),
            (_, [group, values @ ..]) => self
                .with_group(group, |sentinel, group| sentinel.load_for_group(group, &name, values))
                .unwrap_or_else(|| Err(NO_SUCH_GROUP.to_owned())),
            _ => Err(unknown_directive_error()),
        }
    }

    /// Applies a global setting, which `SENTINEL CONFIG SET` can also change.
    pub(super) fn load_global(&mut self, name: &str, value: &str) -> Result<(), String> {
        let flag = || yes_or_no(value).ok_or_else(|| format!("Please specify yes or no for the {name} option."));
        match name {
            "announce-ip" => self.identity.announce_ip = non_empty(value),
            "announce-port" => {
                let port: u16 = value.parse().map_err(|_| "Invalid port number.".to_owned())?;
                self.identity.announce_port = (port != 0).then_some(port);
            }
            "sentinel-user" => self.identity.sentinel_user = non_empty(value),
            "sentinel-pass" => self.identity.sentinel_pass = non_empty(value),
            "peers" => self.identity.peers = parse_peers(value).ok_or(INVALID_PEERS_ERROR)?,
            "resolve-hostnames" => self.names.resolve = flag()?,
            "announce-hostnames" => self.names.announce = flag()?,
            _ => return Err(unknown_directive_error()),
        }
        Ok(())
    }

    fn load_for_group(&mut self, group: &mut Group, name: &str, values: &[&str]) -> Result<(), String> {
        match (name, values) {
            ("config-epoch", [value]) => {
                group.config_epoch = epoch(value)?;
                self.epoch = self.epoch.max(group.config_epoch);
            }
            ("leader-epoch", [value]) => {
                group.vote_epoch = epoch(value)?;
                self.epoch = self.epoch.max(group.vote_epoch);
                group.saved_vote_epoch = group.vote_epoch;
            }
            ("known-slave" | "known-replica", [host, port]) => {
                let address = Address::new(host, port.parse().map_err(|_| "Invalid port number.")?);
                // Skip duplicates. Two replicas whose host names were not resolved at first may have been saved with
                // the same address.
                if !group.replicas.contains_key(&self.names.host_port(&address)) {
                    self.add_replica(group, address);
                }
            }
            // The old form of this directive has no run ID, and is ignored.
            ("known-sentinel", [_, _]) => {}
            ("known-sentinel", [host, port, id]) => {
                if group.sentinels.contains_key(*id) {
                    return Ok(());
                }
                let address = Address::new(host, port.parse().map_err(|_| "Invalid port number.")?);
                let link = self.sentinel_link(id, &address);
                self.add_sentinel(group, id, &address, link);
            }
            ("rename-command", [old, new]) => {
                if group.settings.renamed.insert(old.to_ascii_uppercase(), (*new).to_owned()).is_some() {
                    return Err("Same command renamed multiple times with rename-command.".to_owned());
                }
            }
            (_, [value]) => return change_setting(&mut group.settings, name, value),
            _ => return Err(unknown_directive_error()),
        }
        Ok(())
    }

    /// Starts monitoring a primary and its replicas under `name`. The error texts are those that the `monitor`
    /// directive reports.
    pub(super) fn monitor(&mut self, name: &str, address: Address, quorum: u32) -> Result<(), &'static str> {
        if self.groups.contains_key(name) {
            return Err("Duplicate master name.");
        }
        if name.is_empty()
            || name.len() > MAX_ARGUMENT_BYTES
            || name.contains(|c: char| c.is_whitespace() || c.is_control() || "',\"".contains(c))
        {
            return Err("A master name has no blanks, commas or quotes.");
        }
        if !self.names.is_allowed(&address.host) {
            return Err("Can't resolve instance hostname.");
        }
        let link = self.new_link(Owner::Primary { group: name.to_owned() }, &address);
        let primary = Instance::new(Kind::Primary, name.to_owned(), address, link, self.clock.now_ms);
        let settings = Settings {
            quorum,
            down_after_ms: self.periods.default_down_after_ms,
            refused_after_ms: None,
            failover_timeout_ms: self.periods.default_failover_timeout_ms,
            parallel_syncs: 1,
            auth_user: None,
            auth_pass: None,
            notification_script: None,
            client_reconfig_script: None,
            reboot_down_after_ms: 0,
            renamed: Default::default(),
        };
        let group = Box::new(Group {
            name: name.to_owned(),
            settings,
            config_epoch: 0,
            primary,
            hints: Default::default(),
            correction: None,
            replicas: Default::default(),
            sentinels: Default::default(),
            agreed_down_since: None,
            vote: None,
            vote_epoch: 0,
            saved_vote_epoch: 0,
            failover: Default::default(),
        });
        self.groups.insert(name.to_owned(), group);
        Ok(())
    }

    /// Returns the persistent state as configuration lines, in the order in which redis-sentinel writes them.
    pub(crate) fn directives(&mut self) -> Vec<String> {
        let defaults = Periods::default();
        let Identity { id, announce_ip, announce_port, sentinel_user, sentinel_pass, peers, .. } = &self.identity;
        let mut lines = vec![format!("myid {id}")];
        if !self.deny_scripts_reconfig {
            lines.push("deny-scripts-reconfig no".to_owned());
        }
        // Keep `resolve-hostnames yes` while any primary is saved by host name, even if the option was switched off.
        // Otherwise the file would not load.
        let is_named = |group: &Group| !self.names.is_allowed(&group.current_primary().address.host);
        if self.names.resolve || self.groups.values().any(|group| is_named(group)) {
            lines.push("resolve-hostnames yes".to_owned());
        }
        if self.names.announce {
            lines.push("announce-hostnames yes".to_owned());
        }
        for group in self.groups.values() {
            self.group_directives(
                &mut lines,
                group,
                defaults.default_down_after_ms,
                defaults.default_failover_timeout_ms,
            );
        }
        lines.push(format!("current-epoch {}", self.epoch));
        lines.extend(announce_ip.as_ref().map(|ip| format!("announce-ip {}", quoted(ip))));
        lines.extend(announce_port.map(|port| format!("announce-port {port}")));
        lines.extend(sentinel_user.as_ref().map(|user| format!("sentinel-user {}", quoted(user))));
        lines.extend(sentinel_pass.as_ref().map(|password| format!("sentinel-pass {}", quoted(password))));
        if !peers.is_empty() {
            lines.push(format!("peers {}", format_peers(peers)));
        }
        lines.into_iter().map(|line| format!("sentinel {line}")).collect()
    }

    fn group_directives(&self, lines: &mut Vec<String>, group: &Group, down_after_ms: u64, timeout_ms: u64) {
        let (name, settings) = (quote_if_needed(&byte_text::decode(&group.name)), &group.settings);
        let current = &group.current_primary().address;
        let host = |address: &Address| self.names.announced_host(address);
        // A primary that was configured by host name is saved by that name, so that it is resolved again after a
        // restart.
        lines.push(format!("monitor {name} {} {} {}", current.host, current.port, settings.quorum));
        let mut emit = |directive: &str, value: Option<String>| {
            lines.extend(value.map(|value| format!("{directive} {name} {value}")));
        };
        let unless = |value: u64, default: u64| (value != default).then(|| value.to_string());
        let word = |value: &Option<String>| value.as_deref().map(quoted);
        emit("down-after-milliseconds", unless(settings.down_after_ms, down_after_ms));
        emit("refused-after-milliseconds", settings.refused_after_ms.map(|ms| ms.to_string()));
        emit("failover-timeout", unless(settings.failover_timeout_ms, timeout_ms));
        emit("parallel-syncs", unless(settings.parallel_syncs.into(), 1));
        emit("notification-script", word(&settings.notification_script));
        emit("client-reconfig-script", word(&settings.client_reconfig_script));
        emit("auth-pass", word(&settings.auth_pass));
        emit("auth-user", word(&settings.auth_user));
        emit("master-reboot-down-after-period", unless(settings.reboot_down_after_ms, 0));
        emit("config-epoch", Some(group.config_epoch.to_string()));
        emit("leader-epoch", Some(group.vote_epoch.to_string()));
        for replica in group.replicas.values() {
            // While the promoted replica is saved as the primary, the old primary is saved in its place as a replica.
            let is_current = self.names.same_address(&replica.address, current);
            let address = if is_current { &group.primary.address } else { &replica.address };
            emit("known-replica", Some(format!("{} {}", host(address), address.port)));
        }
        for sentinel in group.sentinels.values() {
            let Instance { address, name: id, .. } = sentinel;
            emit("known-sentinel", Some(format!("{} {} {id}", host(address), address.port)));
        }
        for (old, new) in &settings.renamed {
            let [old, new] = [old, new].map(|word| quoted(word));
            emit("rename-command", Some(format!("{old} {new}")));
        }
    }
}

/// Changes a group setting. Directives and `SENTINEL SET` use the same names.
pub(super) fn change_setting(settings: &mut Settings, name: &str, value: &str) -> Result<(), String> {
    let executable = |what: &str| match value {
        "" => Ok(None),
        path if is_executable(path) => Ok(Some(path.to_owned())),
        _ => Err(format!("{what} script seems non existing or non executable.")),
    };
    match name {
        "down-after-milliseconds" => settings.down_after_ms = parse_ms(value)?,
        "refused-after-milliseconds" => {
            settings.refused_after_ms = if value == "0" { None } else { Some(parse_ms(value)?) };
        }
        "failover-timeout" => settings.failover_timeout_ms = parse_ms(value)?,
        "parallel-syncs" => {
            // Reject 0, because no replica would be reconfigured and the failover could not finish.
            let syncs = value.parse().ok().filter(|syncs| *syncs > 0);
            settings.parallel_syncs = syncs.ok_or("parallel-syncs takes a number from 1 on.")?;
        }
        "quorum" => {
            settings.quorum = value.parse().ok().filter(|quorum| *quorum > 0).ok_or("Quorum must be 1 or greater.")?;
        }
        "notification-script" => settings.notification_script = executable("Notification")?,
        "client-reconfig-script" => settings.client_reconfig_script = executable("Client reconfiguration")?,
        "auth-pass" => settings.auth_pass = non_empty(value),
        "auth-user" => settings.auth_user = non_empty(value),
        "master-reboot-down-after-period" | "primary-reboot-down-after-period" => {
            settings.reboot_down_after_ms = if value == "0" { 0 } else { parse_ms(value)? };
        }
        _ => return Err(unknown_directive_error()),
    }
    Ok(())
}

pub(super) const UNKNOWN_DIRECTIVE_ERROR: &str = "Unrecognized sentinel configuration statement.";

fn unknown_directive_error() -> String {
    UNKNOWN_DIRECTIVE_ERROR.to_owned()
}

fn is_executable(path: &str) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(byte_text::decode_os(path))
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}
