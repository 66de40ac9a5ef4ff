//! `basalt check-config`: runs the steps of a start that depend only on the configuration, and reports all their errors
//! and warnings.
//!
//! It opens no port, writes no file and reads no data, so it is safe beside a node that runs with the same files.

use std::io::Write;
use std::process::ExitCode;

use super::{check_tier, enter_dir, keep_to_listed_cpus, load_tls, password_warnings, renamed_commands, tier_dir};
use crate::acl::{self, Compiler};
use crate::base::terminal;
use crate::config::Review;
use crate::control::{cluster, group};
use crate::observe::logging;
use crate::sentinel;
use crate::shard::listeners;

/// Prints the report. The exit code is 1 if a start would fail.
pub(super) fn main(review: &Review) -> ExitCode {
    let (errors, warnings) = check(review);
    let mut report = String::new();
    report.extend(errors.iter().map(|error| format!("error: {error}\n")));
    report.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));
    report += &format!(
        "The configuration is {} for a {}: {}, {}.\n",
        if errors.is_empty() { "valid" } else { "not valid" },
        if review.config.sentinel.is_some() { "Sentinel" } else { "node" },
        terminal::count_of(errors.len(), "error"),
        terminal::count_of(warnings.len(), "warning"),
    );
    // The exit code also holds if the reader of the report has gone.
    let _ = write!(terminal::stdout(), "{report}");
    if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the errors and the warnings, one line each.
fn check(review: &Review) -> (Vec<String>, Vec<String>) {
    let config = &review.config;
    // Prefixes a text with the last line of the first of these directives that the configuration has.
    let at = |names: &[&str], text: &dyn ToString| {
        with_place(names.iter().find_map(|name| review.places_of(name).last()), &text.to_string())
    };
    let (mut errors, mut warnings) = (review.errors.clone(), config.warnings.clone());
    errors.extend(enter_dir(config).err().map(|error| at(&["dir"], &error)));
    warnings.extend(keep_to_listed_cpus(config).map(|warning| at(&["server-cpulist"], &warning)));
    errors.extend(logging::check_file(config).err().map(|error| at(&["logfile"], &error)));

    let (commands, renames) = renamed_commands(config);
    errors
        .extend(renames.iter().map(|(index, error)| with_place(review.places_of("rename-command").nth(*index), error)));
    let users = acl::file::load_valid(Compiler { commands: &commands, config }, &mut errors);
    warnings.extend(password_warnings(config, &users).iter().map(|text| at(&["requirepass", "protected-mode"], text)));
    warnings.extend(acl::absent::warning(users.values()).map(|text| at(&["aclfile"], &text)));

    let tls_switches = ["tls-port", "tls-replication", "tls-cluster", "metrics-tls"];
    errors.extend(load_tls(config).err().map(|error| at(&tls_switches, &error)));
    errors.extend(listeners::unix_socket_group(config).err().map(|error| at(&["unixsocketgroup"], &error)));
    errors.extend(sentinel::driver::check(config));
    if config.group.is_some() {
        errors.extend(group::check_config(config).err().map(|error| at(&["group"], &error)));
    } else if config.cluster_enabled {
        errors.extend(cluster::check_config(config).err().map(|error| at(&["cluster-enabled"], &error)));
    }
    match tier_dir(config) {
        Ok(None) => {}
        Ok(Some(dir)) => match check_tier(config, dir) {
            Ok(found) => warnings.extend(found.iter().map(|warning| at(&["tier-dir"], warning))),
            Err(error) => errors.push(at(&["tier-dir"], &error)),
        },
        Err(error) => errors.push(at(&["tier-size"], &error)),
    }
    (errors, warnings)
}

fn with_place(place: Option<&str>, text: &str) -> String {
    place.map_or_else(|| text.to_owned(), |place| format!("{place}: {text}"))
}
