//! The Redis modules whose types and commands are built in. They are reported as loaded, because clients test for them.

use std::fmt::Write;

use super::{Error, Outcome};
use crate::resp::{Args, Writer};

pub(super) const JSON: &str = "ReJSON";
pub(super) const BLOOM: &str = "bf";
const NAMES: [&str; 2] = [JSON, BLOOM];

/// The version whose behaviour both follow, 8.8.0, in the notation of MODULE LIST.
const VERSION: i64 = 80_800;

/// Answers the `subcommand` of MODULE.
pub(crate) fn execute(subcommand: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let error = match subcommand {
        "list" => {
            write_list(out);
            return Ok(());
        }
        "unload" if NAMES.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(args.get(2))) => {
            "ERR Error unloading module: the module exports one or more module-side data types, can't unload"
        }
        "unload" => "ERR Error unloading module: no such module with that name",
        _ => {
            tracing::warn!("MODULE LOAD is refused: Basalt loads no modules. JSON and Bloom filters are built in.");
            // Clients match this text.
            "ERR Error loading the extension. Please check the server logs."
        }
    };
    Err(Error::text(error))
}

/// Writes the list of MODULE LIST and HELLO. As for Redis's own built-in module, the path is empty.
pub(super) fn write_list(out: &mut Writer<'_>) {
    out.array(NAMES.len());
    for name in NAMES {
        out.map(4);
        out.bulk_str("name");
        out.bulk_str(name);
        out.bulk_str("ver");
        out.int(VERSION);
        out.bulk_str("path");
        out.bulk_str("");
        out.bulk_str("args");
        out.array(0);
    }
}

/// Appends the section `modules` of INFO.
pub(crate) fn write_info(text: &mut String) {
    text.push_str("# Modules\r\n");
    for name in NAMES {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "module:name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n");
    }
}
