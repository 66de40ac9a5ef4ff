//! `loadmodule`: accepted for the modules that are built in or known to be left out. Any other may guard the node, and is
//! refused. No file is opened.

use super::directives::Config;
use super::table;
use super::values::Reason;
use crate::types::left_out::{Family, note};

/// The names in MODULE LIST of the modules whose commands Basalt has.
pub(crate) const BUILT_IN_MODULES: [&str; 4] = ["ReJSON", "json", "bf", "lua"];
/// The names under which Redis, Redis Stack, Valkey and a build from source ship a JSON module.
const JSON_FILES: [&str; 3] = ["rejson.so", "librejson.so", "libjson.so"];
const BLOOM_FILE: &str = "redisbloom.so";
const LUA_FILE: &str = "libvalkeylua.so";

/// The arguments of RedisBloom from before it had directives, each with its directive.
const OLD_BLOOM_ARGUMENTS: [(&str, &str); 3] =
    [("ERROR_RATE", "bf-error-rate"), ("INITIAL_SIZE", "bf-initial-size"), ("CF_MAX_EXPANSIONS", "cf-max-expansions")];

/// Applies a `loadmodule` line. Returns the text to log.
pub(super) fn load(config: &mut Config, path: &str, arguments: &[String]) -> Result<String, Reason> {
    let file = path.rsplit('/').next().unwrap_or_default();
    if JSON_FILES.contains(&file) {
        let rest = if arguments.is_empty() { "" } else { " Its arguments have no effect." };
        return Ok(format!("'{file}' is not loaded, because JSON is built in.{rest}"));
    }
    if file == BLOOM_FILE {
        arguments.chunks(2).try_for_each(|pair| apply_bloom_argument(config, pair))?;
        return Ok(format!(
            "'{file}' is not loaded, because Bloom filters are built in. Its other types (CF, CMS, TOPK and TDIGEST) \
             are not supported."
        ));
    }
    if file == LUA_FILE {
        return Ok(format!("'{file}' is not loaded, because Lua is built in."));
    }
    if let Some(family) = Family::of_module_file(file).filter(|family| !family.is_protection || arguments.is_empty()) {
        return Ok(format!("'{file}' is not loaded{}.", note(Some(family))));
    }
    Err(format!(
        "the module '{}' cannot be loaded: Basalt loads no modules, and has only RedisJSON and RedisBloom's Bloom \
         filters built in. If no client uses its commands, leave 'loadmodule' out",
        file.escape_debug()
    )
    .into())
}

/// Handles a directive of a module that is left out. Returns the text to log.
pub(super) fn ignore_directive(name: &str, arguments: &[String]) -> Result<String, Reason> {
    match Family::switched_on_by(name, &arguments.concat()).filter(|family| family.is_protection) {
        Some(family) => Err(format!("a protection is never ignored{}", note(Some(family))).into()),
        None => Ok(format!("'{}' has no effect{}.", name.escape_debug(), note(Family::of_directive(name)))),
    }
}

/// Applies a name and its value. As in Redis, a line with the directive itself takes precedence.
fn apply_bloom_argument(config: &mut Config, pair: &[String]) -> Result<(), Reason> {
    let [name, value] = pair else { return Err("the arguments of the module must be pairs of name and value".into()) };
    let old = OLD_BLOOM_ARGUMENTS.iter().find(|(old, _)| old.eq_ignore_ascii_case(name));
    let directive = table::find(old.map_or(name, |(_, directive)| directive))
        .filter(|directive| directive.is_bloom_argument())
        .ok_or_else(|| format!("the module has no argument '{}'", name.escape_debug()))?;
    if config.is_set(directive.name) {
        return Ok(());
    }
    directive.assign(config, std::slice::from_ref(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_bloom(config: &mut Config, arguments: &str) -> Result<String, Reason> {
        load(config, "/lib/redisbloom.so", &arguments.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn arguments_set_the_directives_that_are_not_set() {
        let mut config = Config::default();
        table::find("bf-initial-size").unwrap().assign(&mut config, &["77".to_owned()]).unwrap();
        load_bloom(&mut config, "error_rate 0.5 INITIAL_SIZE 400 bf-expansion-factor 4 CF_MAX_EXPANSIONS 8").unwrap();
        assert_eq!((config.bf_error_rate, config.bf_initial_size, config.bf_expansion_factor), (0.25, 77, 4));
        for wrong in ["ERROR_RATE", "ERROR_RATE 1", "port 1", "other 1"] {
            assert!(load_bloom(&mut Config::default(), wrong).is_err(), "{wrong}");
        }
    }
}
