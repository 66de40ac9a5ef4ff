//! Parses the shebang line of a script (`#!lua flags=...`) or a library (`#!lua name=...`).

use super::libraries::{INVALID_NAME_ERROR, is_valid_name};
use crate::commands::{Error, c_string};
use crate::types::quote::split_quoted;

/// The length limit for the shebang line. A longer line is rejected as invalid.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScriptFlags {
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    fn by_name(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("no-writes", &mut self.no_writes),
            ("allow-oom", &mut self.allow_oom),
            ("allow-stale", &mut self.allow_stale),
            ("no-cluster", &mut self.no_cluster),
            ("allow-cross-slot-keys", &mut self.allow_cross_slot_keys),
        ]
    }

    /// Sets the flag whose name satisfies `wanted`. Returns whether there is such a flag.
    pub(super) fn set(&mut self, wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.by_name().into_iter().find(|(name, _)| wanted(name.as_bytes())).map(|(_, flag)| *flag = true).is_some()
    }

    pub(super) fn names(mut self) -> Vec<&'static str> {
        self.by_name().into_iter().filter_map(|(name, flag)| flag.then_some(name)).collect()
    }
}

/// Splits off the first line. The rest keeps the line break, so that line numbers are preserved.
fn split_line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    c_string(&text[..text.len().min(MAX_LINE_BYTES)])
        .iter()
        .position(|byte| *byte == b'\n')
        .map(|end| text.split_at(end))
}

/// Returns the flags of a script, if it has a shebang, and its Lua source.
pub(super) fn parse_script(body: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), Error> {
    if !body.starts_with(b"#!") {
        return Ok((None, body));
    }
    let (line, source) = split_line(body).ok_or(Error::text("ERR Invalid script shebang"))?;
    let words = split_quoted(line).unwrap_or_default();
    let (engine, options) = words.split_first().ok_or(Error::text("ERR Invalid engine in script shebang"))?;
    if engine != b"#!lua" {
        return Err(Error::concat(&[b"ERR Unexpected engine in script shebang: ", engine]));
    }
    let mut flags = ScriptFlags::default();
    for option in options {
        let Some(list) = option.strip_prefix(b"flags=") else {
            return Err(Error::concat(&[b"ERR Unknown lua shebang option: ", option]));
        };
        for given in list.split(|byte| *byte == b',').filter(|_| !list.is_empty()) {
            if !flags.set(|name| name == given) {
                return Err(Error::concat(&[b"ERR Unexpected flag in script shebang: ", given]));
            }
        }
    }
    Ok((Some(flags), source))
}

/// Returns the name and the Lua source of a library.
pub(super) fn parse_library(code: &[u8]) -> Result<(Box<[u8]>, &[u8]), Error> {
    const INVALID_METADATA_ERROR: Error = Error::text("ERR Invalid library metadata");
    if !code.starts_with(b"#!") {
        return Err(Error::text("ERR Missing library metadata"));
    }
    let (line, source) = split_line(code).ok_or(INVALID_METADATA_ERROR)?;
    let words = split_quoted(line).ok_or(INVALID_METADATA_ERROR)?;
    let (engine, options) = words.split_first().ok_or(INVALID_METADATA_ERROR)?;
    let mut name = None;
    for option in options {
        let Some((_, value)) = option.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(Error::concat(&[b"ERR Invalid metadata value given: ", option]));
        };
        if name.replace(value).is_some() {
            return Err(Error::text("ERR Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or(Error::text("ERR Library name was not given"))?;
    if !is_valid_name(name) {
        return Err(Error::with(format!("ERR {INVALID_NAME_ERROR}")));
    }
    if !engine.eq_ignore_ascii_case(b"#!lua") {
        return Err(Error::concat(&[b"ERR Engine '", &engine[2..], b"' not found"]));
    }
    Ok((name.into(), source))
}
