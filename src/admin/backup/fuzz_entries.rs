//! The fuzz entry point for a backup's manifest.

use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use super::manifest::{Manifest, hex};
use crate::fuzzing::input::fixtures;
use crate::fuzzing::{Entry, Seeds};

/// A manifest, whose checksum is filled in.
pub(crate) const MANIFEST: Entry = Entry { name: "backup", run, seeds };

fn run(input: &[u8]) -> Option<()> {
    let text = str::from_utf8(input).ok()?;
    _ = Manifest::decode(text);
    let mut fields: Map<_, _> = serde_json::from_str(text).ok()?;
    fields.remove("checksum");
    let mut json = Value::Object(fields);
    json["checksum"] = hex(digest(&SHA256, json.to_string().as_bytes())).into();
    let manifest = Manifest::decode(&json.to_string()).ok()?;
    let loaded = Manifest::decode(&manifest.encode()).expect("a written manifest loads");
    assert!(loaded == manifest && loaded.keys() == manifest.keys(), "{json}");
    Some(())
}

fn seeds() -> Seeds {
    let part = |slots| format!(r#"{{"file":"a","keys":1,"sha256":"","slots":"{slots}","source":"","users":[]}}"#);
    let two = format!(r#"{{"began_unix_ms":1,"files":[{},{}],"format":1}}"#, part("0-6 8-16383"), part("7"));
    [fixtures("manifest.json"), vec![two.into()]].concat()
}
