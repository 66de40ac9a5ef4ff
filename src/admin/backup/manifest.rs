//! A backup's `manifest.json`: its files with their slots and checksums, and its users.
//!
//! The manifest's own checksum covers its values, so line ends and indentation may change.

use std::path::Path;
use std::{fs, io};

use ring::digest::{Digest, SHA256, digest};
use serde_json::{Value, json};

use crate::admin::client::refusal;
use crate::slots::{Ranges, SLOTS};

pub(super) const MANIFEST: &str = "manifest.json";
const FORMAT: u64 = 1;

#[derive(PartialEq)]
pub(super) struct Manifest {
    pub began_unix_ms: u64,
    pub parts: Vec<Part>,
}

/// One RDB file.
#[derive(PartialEq)]
pub(super) struct Part {
    pub file: String,
    /// The group or the node from which it was taken.
    pub source: String,
    pub slots: Ranges,
    pub keys: u64,
    pub sha256: String,
    /// The source's ACL LIST.
    pub users: Vec<String>,
}

pub(super) fn hex(digest: Digest) -> String {
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Part {
    fn to_json(&self) -> Value {
        let Part { file, source, slots, keys, sha256, users } = self;
        let slots = slots.to_string();
        json!({"file": file, "keys": keys, "sha256": sha256, "slots": slots.trim(), "source": source, "users": users})
    }

    fn from_json(part: &Value) -> Option<Part> {
        let text = |value: &Value| value.as_str().map(String::from);
        Some(Part {
            file: text(&part["file"]).filter(|name| !name.contains('/'))?,
            source: text(&part["source"])?,
            slots: Ranges::parse(part["slots"].as_str()?.split_whitespace())?,
            keys: part["keys"].as_u64()?,
            sha256: text(&part["sha256"])?,
            users: part["users"].as_array()?.iter().map(text).collect::<Option<_>>()?,
        })
    }
}

impl Manifest {
    fn to_json(&self) -> Value {
        let files: Vec<Value> = self.parts.iter().map(Part::to_json).collect();
        json!({"began_unix_ms": self.began_unix_ms, "files": files, "format": FORMAT})
    }

    /// Also identifies the backup.
    pub(super) fn checksum(&self) -> String {
        hex(digest(&SHA256, self.to_json().to_string().as_bytes()))
    }

    pub(super) fn encode(&self) -> String {
        let mut json = self.to_json();
        json["checksum"] = self.checksum().into();
        format!("{json:#}\n")
    }

    pub(super) fn missing_slots(&self) -> Ranges {
        self.parts.iter().fold(Ranges::all(), |rest, part| rest.without(&part.slots))
    }

    pub(super) fn keys(&self) -> u64 {
        self.parts.iter().map(|part| part.keys).fold(0, u64::saturating_add)
    }

    pub(super) fn read(folder: &Path) -> io::Result<Manifest> {
        let path = folder.join(MANIFEST);
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("{error}. This is no backup, or an unfinished one"),
            _ => error.to_string(),
        });
        text.and_then(|text| Manifest::decode(&text)).map_err(|why| refusal(format!("{}: {why}", path.display())))
    }

    pub(super) fn decode(text: &str) -> Result<Manifest, String> {
        let json: Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("it is damaged: {error}"))?;
        if let Some(format) = json["format"].as_u64().filter(|format| *format != FORMAT) {
            return Err(format!("it has format {format}, which needs a newer Basalt"));
        }
        let parts = json["files"].as_array().and_then(|files| files.iter().map(Part::from_json).collect());
        let manifest =
            json["began_unix_ms"].as_u64().zip(parts).map(|(began_unix_ms, parts)| Manifest { began_unix_ms, parts });
        let is_whole = |it: &Manifest| {
            let slots: usize = it.parts.iter().map(|part| part.slots.len()).sum();
            json["checksum"] == it.checksum() && it.missing_slots().is_empty() && slots == usize::from(SLOTS)
        };
        manifest.filter(is_whole).ok_or("it is damaged or has been edited".into())
    }
}
