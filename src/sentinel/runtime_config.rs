//! Runtime configuration of a Sentinel: `SENTINEL SET`, `CONFIG` and `DEBUG`.

use super::address::format_peers;
use super::commands::ReplyState;
use super::directives::{MAX_ARGUMENT_BYTES, change_setting};
use super::group::Group;
use super::periods::MAX_PERIOD_MS;
use super::{Level, Sentinel};
use crate::commands::Error;
use crate::config::LogLevel;
use crate::observe::logging;
use crate::resp::{Args, Writer};
use crate::types::byte_text;
use crate::types::glob::{self, Case};

const SCRIPTS_DENIED: Error = Error::text(
    "ERR Reconfiguration of scripts path is denied for security reasons. Check the deny-scripts-reconfig configuration directive in \
     your Sentinel configuration",
);

/// The parameters of `SENTINEL CONFIG`, in the order in which Redis shows them. Only Basalt has `peers`.
const GLOBAL_PARAMETERS: [&str; 8] = [
    "resolve-hostnames",
    "announce-hostnames",
    "announce-ip",
    "announce-port",
    "sentinel-user",
    "sentinel-pass",
    "loglevel",
    "peers",
];

fn words(args: &Args<'_>, from: usize) -> Vec<String> {
    args.iter_from(from).map(byte_text::encode).collect()
}

impl Sentinel {
    /// Handles `SENTINEL SET name option value ...`.
    pub(super) fn set(&mut self, args: &Args<'_>) -> Result<ReplyState, Error> {
        let all = words(args, 2);
        let Some((name, mut rest)) = all.split_first() else { return Err(Error::Syntax) };
        let denies_scripts = self.deny_scripts_reconfig;
        let result = self.with_group(name, |sentinel, group| {
            while let Some((option, values)) = rest.split_first() {
                let option = option.to_ascii_lowercase();
                let count = if option == "rename-command" { 2 } else { 1 };
                let Some((values, remaining)) = values.split_at_checked(count) else {
                    return Err(unknown_option_error(&rest[0]));
                };
                if values.iter().any(|value| value.len() > MAX_ARGUMENT_BYTES) {
                    return Err(Error::with(format!("ERR The value of '{option}' is too long")));
                }
                if denies_scripts && option.ends_with("-script") {
                    return Err(SCRIPTS_DENIED);
                }
                sentinel.set_option(group, &option, values)?;
                let shown = if option == "auth-pass" { "******".to_owned() } else { values.join(" ") };
                sentinel.instance_event(Level::Warning, "+set", group, &group.primary, &format!(" {option} {shown}"));
                sentinel.unsaved = true;
                rest = remaining;
            }
            Ok(ReplyState::WhenSaved)
        });
        result.ok_or(Error::text("ERR No such master with that name"))?
    }

    fn set_option(&mut self, group: &mut Group, option: &str, values: &[String]) -> Result<(), Error> {
        if let [old, new] = values {
            if old.is_empty() || new.is_empty() {
                return Err(Error::with(format!("ERR Invalid argument '{old}' for SENTINEL SET '{option}'")));
            }
            group.settings.renamed.remove(&old.to_ascii_uppercase());
            if !old.eq_ignore_ascii_case(new) {
                group.settings.renamed.insert(old.to_ascii_uppercase(), new.clone());
            }
            return Ok(());
        }
        let value = values.first().map_or("", String::as_str);
        change_setting(&mut group.settings, option, value).map_err(|error| {
            if error == super::directives::UNKNOWN_DIRECTIVE_ERROR {
                unknown_option_error(option)
            } else if option.ends_with("-script") {
                Error::with(format!("ERR {}", error.trim_end_matches('.')))
            } else {
                Error::with(format!("ERR Invalid argument '{value}' for SENTINEL SET '{option}'"))
            }
        })?;
        if option.starts_with("auth-") {
            let nodes = std::iter::once(&group.primary).chain(group.replicas.values());
            nodes.for_each(|node| self.disconnect(node.link));
        }
        Ok(())
    }

    /// Handles `SENTINEL CONFIG GET pattern ...` and `SENTINEL CONFIG SET parameter value ...`.
    pub(super) fn config(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Result<ReplyState, Error> {
        if args.is(2, "get") {
            let patterns: Vec<&[u8]> = args.iter_from(3).collect();
            let is_wanted =
                |name: &&str| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes(), Case::Insensitive));
            let wanted: Vec<&str> = GLOBAL_PARAMETERS.into_iter().filter(is_wanted).collect();
            out.map(wanted.len());
            for name in wanted {
                out.bulk_str(name);
                out.bulk(&byte_text::decode(&self.global_parameter_value(name)));
            }
            return Ok(ReplyState::Written);
        }
        if !args.is(2, "set") || args.len() < 5 {
            return Err(Error::text(
                "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] are supported.",
            ));
        }
        self.config_set(&words(args, 3))
    }

    /// Applies all of the changes, or none if any is invalid.
    fn config_set(&mut self, words: &[String]) -> Result<ReplyState, Error> {
        let before = (self.identity.clone(), self.names.resolve, self.names.announce);
        let mut seen = Vec::new();
        let mut level = None;
        let result = words.chunks(2).try_for_each(|pair| {
            let name = pair[0].to_ascii_lowercase();
            if !GLOBAL_PARAMETERS.contains(&name.as_str()) {
                return Err(Error::with(format!("ERR Invalid argument '{}' to SENTINEL CONFIG SET", pair[0])));
            }
            if seen.contains(&name) {
                return Err(Error::with(format!("ERR Duplicate argument '{}' to SENTINEL CONFIG SET", pair[0])));
            }
            let [_, value] = pair else {
                return Err(Error::with(format!("ERR Missing argument '{}' value", pair[0])));
            };
            let invalid = || Error::with(format!("ERR Invalid value '{value}' to SENTINEL CONFIG SET '{}'", pair[0]));
            if value.len() > MAX_ARGUMENT_BYTES {
                return Err(Error::with(format!("ERR The value of '{name}' is too long")));
            }
            if name == "loglevel" {
                level = Some(LogLevel::of(value).ok_or_else(invalid)?);
            } else {
                self.load_global(&name, value).map_err(|_| invalid())?;
            }
            seen.push(name);
            Ok(())
        });
        if let Err(error) = result {
            (self.identity, self.names.resolve, self.names.announce) = before;
            return Err(error);
        }
        if let Some(level) = level {
            logging::set_level(level);
            self.log_level = level;
        }
        if seen.iter().any(|name| name == "peers") {
            self.warn_without_peers();
        }
        if seen.iter().any(|name| name == "sentinel-user" || name == "sentinel-pass") {
            let links: Vec<_> =
                self.groups.values().flat_map(|group| group.sentinels.values()).map(|sentinel| sentinel.link).collect();
            links.into_iter().for_each(|link| self.disconnect(link));
        }
        self.unsaved = true;
        Ok(ReplyState::WhenSaved)
    }

    fn global_parameter_value(&self, name: &str) -> String {
        let flag = |on: bool| if on { "yes" } else { "no" }.to_owned();
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let identity = &self.identity;
        match name {
            "resolve-hostnames" => flag(self.names.resolve),
            "announce-hostnames" => flag(self.names.announce),
            "announce-ip" => text(&identity.announce_ip),
            "announce-port" => identity.announce_port.unwrap_or(0).to_string(),
            "sentinel-user" => text(&identity.sentinel_user),
            "sentinel-pass" => text(&identity.sentinel_pass),
            "peers" => format_peers(&identity.peers),
            _ => self.log_level.name().to_owned(),
        }
    }

    /// Handles `SENTINEL DEBUG [period milliseconds ...]`.
    pub(super) fn debug(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Result<(), Error> {
        if args.len() == 2 {
            let periods = self.periods.named();
            out.map(periods.len());
            for (name, ms) in periods {
                out.bulk_str(&name.to_ascii_uppercase());
                out.bulk_int(*ms as i64);
            }
            return Ok(());
        }
        for pair in words(args, 2).chunks(2) {
            let mut periods = self.periods.named();
            let period = periods.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case(&pair[0]));
            let (Some((_, period)), [name, value]) = (period, pair) else {
                let text = format!("ERR Unknown option or number of arguments for SENTINEL DEBUG '{}'", pair[0]);
                return Err(Error::with(text));
            };
            let ms = value.parse().ok().filter(|ms| (1..=MAX_PERIOD_MS).contains(ms));
            let invalid = || Error::with(format!("ERR Invalid argument '{value}' for SENTINEL DEBUG '{name}'"));
            **period = ms.ok_or_else(invalid)?;
        }
        out.ok();
        Ok(())
    }
}

fn unknown_option_error(option: &str) -> Error {
    Error::with(format!("ERR Unknown option or number of arguments for SENTINEL SET '{option}'"))
}
