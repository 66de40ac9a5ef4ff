//! Checks the types of a sample of keys. SCAN visits keys in the order of their hashes, so its first ones are a fair sample.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::Source;
use super::report::Findings;
use crate::admin::client::{Client, accepted, items, part, refusal};
use crate::rdb;
use crate::resp::parser::MAX_BULK_BYTES;
use crate::resp::reply::{MAX_REPLY_BYTES, Reply};
use crate::resp::write_command;
use crate::types::Encodings;
use crate::types::left_out::{Family, note};

const KEYS_PER_SCAN: &str = "250";
/// The least sample of a database, however small it is beside the others.
const MIN_SAMPLE: u64 = 1000;
/// The types that Basalt reads in every encoding. `none` is a key that has just gone.
const CORE_TYPES: [&str; 7] = ["string", "list", "set", "zset", "hash", "stream", "none"];
/// JSON and Bloom filters. Their formats vary, so a few values are decoded.
const MODULE_TYPES: [&str; 2] = ["ReJSON-RL", "MBbloom--"];
const MAX_DECODED_PER_TYPE: u32 = 100;

/// The keys that were seen, by type.
type Counts = BTreeMap<String, u32>;

pub(super) fn check(source: &mut Source, sample: u64, findings: &mut Findings<'_>) -> io::Result<()> {
    // A cluster's replicas have the keys of their primaries.
    if !source.is_primary() && source.info.number("cluster_enabled") > 0 {
        return Ok(());
    }
    let database = |(field, line): (&str, &str)| {
        Some((field.strip_prefix("db")?.parse::<u32>().ok()?, part(line, "keys")?.parse::<u64>().ok()?))
    };
    let databases = Vec::from_iter(source.info.fields().filter_map(database));
    let all = source.info.sum_over_databases("keys");
    let mut counts = Counts::new();
    let outcome = databases.into_iter().try_for_each(|(number, keys)| {
        // A user may lack SELECT, and database 0 comes first.
        if number != 0 {
            source.client.run(&format!("SELECT {number}"))?;
        }
        let share = (u128::from(sample) * u128::from(keys)).div_ceil(all.max(1).into()) as u64;
        sample_database(&mut source.client, share.max(MIN_SAMPLE.min(sample)), &mut counts, findings)
    });
    let sampled = counts.values().copied().map(u64::from).sum();
    findings.count_keys(sampled, all);
    let is_supported = |name: &&String| CORE_TYPES.iter().chain(&MODULE_TYPES).any(|known| known == name);
    for name in counts.keys().filter(|name| !is_supported(name)) {
        let note = note(Family::of_type(name));
        findings.blocks(format!("Basalt cannot load keys of the type '{name}'{note}. SCAN with TYPE finds them."));
    }
    if outcome.is_ok() && sample < all {
        findings.caveat("A rare type may be missing from the sample. A larger --sample examines more keys.");
    }
    outcome
}

fn sample_database(
    client: &mut Client,
    wanted: u64,
    counts: &mut Counts,
    findings: &mut Findings<'_>,
) -> io::Result<()> {
    let mut cursor = "0".to_owned();
    let mut seen = 0;
    while seen < wanted {
        let reply = accepted(client.request(&["SCAN", &cursor, "COUNT", KEYS_PER_SCAN])?)?;
        let [next, keys] = items(&reply) else { return Err(refusal("SCAN is malformed")) };
        let keys = Vec::from_iter(
            items(keys).iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(&key[..]) } else { None }),
        );
        for (key, name) in keys.iter().zip(types_of(client, &keys)?) {
            let is_module_type = MODULE_TYPES.contains(&name.as_str());
            let count = counts.entry(name.clone()).or_default();
            *count = count.saturating_add(1);
            if is_module_type && *count <= MAX_DECODED_PER_TYPE && !can_decode(client, key)? {
                findings.blocks(format!("Basalt cannot read a value of the type '{name}'."));
            }
        }
        // An empty reply counts too, so that the loop ends.
        seen += keys.len().max(1) as u64;
        cursor = next.text().unwrap_or("0").to_owned();
        if cursor == "0" {
            break;
        }
    }
    Ok(())
}

fn types_of(client: &mut Client, keys: &[&[u8]]) -> io::Result<Vec<String>> {
    let mut request = Vec::new();
    keys.iter().for_each(|key| write_command(&mut request, 2, [&b"TYPE"[..], key].into_iter()));
    client.write_all(&request)?;
    let replies = keys.iter().map(|_| client.reply()).collect::<io::Result<Vec<Reply>>>()?;
    let name = |reply| match reply {
        Reply::Error(text) if text.starts_with("ASK") || text.starts_with("MOVED") => Ok("none".to_owned()),
        // The error would name the key.
        Reply::Error(text) if text.starts_with("NOPERM") => Err(refusal("this user may not run TYPE on every key")),
        reply => Ok(accepted(reply)?.text().unwrap_or("?").to_owned()),
    };
    replies.into_iter().map(name).collect()
}

/// Returns true for a value that has gone or is large, because DUMP would stall the source.
fn can_decode(client: &mut Client, key: &[u8]) -> io::Result<bool> {
    let size = accepted(client.request(&[&b"MEMORY"[..], b"USAGE", key])?)?;
    if !matches!(size, Reply::Int(bytes) if bytes < MAX_REPLY_BYTES as i64 / 4) {
        return Ok(true);
    }
    Ok(match accepted(client.request(&[&b"DUMP"[..], key])?)? {
        Reply::Bulk(payload) => rdb::restore(&payload, MAX_BULK_BYTES, &Encodings::default()).is_ok(),
        _ => true,
    })
}
