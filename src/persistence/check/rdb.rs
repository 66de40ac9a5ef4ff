//! `basalt check-rdb`: reads RDB data from start to end and reports its contents.

use std::io::{self, Write};

use super::contents::Contents;
use super::conversion::{CONVERSION_ADVICE, detect_conversion};
use super::source::{Flaw, Source};
use crate::config::Config;
use crate::rdb::{Item, Reader, Reason, Record, Supplement};
use crate::resp::parser::MAX_BULK_BYTES;
use crate::types::quote::quote;

/// The maximum number of bytes shown of a key or of damaged data.
const MAX_EXCERPT_BYTES: usize = 32;

#[derive(Default)]
struct Counts {
    keys: u64,
    expires: u64,
    expired: u64,
}

impl Counts {
    fn add(&mut self, record: &Record<'_>, now_ms: u64) {
        self.keys += 1;
        if let Some(at_ms) = record.expire_at_ms {
            self.expires += 1;
            self.expired += u64::from(at_ms < now_ms);
        }
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "[info] {} keys read", self.keys)?;
        writeln!(out, "[info] {} expires", self.expires)?;
        writeln!(out, "[info] {} already expired", self.expired)
    }
}

/// The conditions under which RDB data is checked.
pub(super) struct Rules<'a> {
    pub config: &'a Config,
    pub now_ms: u64,
    /// Whether the data starts an append-only file, so that commands may follow it.
    pub is_preamble: bool,
}

/// Checks the RDB data at the start of `source`. Returns its end offset, or `None` if it is damaged. Errors come from
/// writing to `out`.
pub fn check(name: &str, source: &mut Source<'_>, now_ms: u64, out: &mut dyn Write) -> io::Result<Option<usize>> {
    check_under(&Rules { config: &Config::default(), now_ms, is_preamble: true }, name, source, out)
}

/// Runs [`check`] under other rules than those for the start of an append-only file with default directives.
pub(super) fn check_under(
    rules: &Rules<'_>,
    name: &str,
    source: &mut Source<'_>,
    out: &mut dyn Write,
) -> io::Result<Option<usize>> {
    let mut contents = Contents::new(rules.config);
    writeln!(out, "[offset 0] Checking RDB file {name}")?;
    let mut reader = Reader::new(MAX_BULK_BYTES, rules.config.rdbchecksum);
    let (mut counts, mut at) = (Counts::default(), 0);
    let (flaw, is_unsupported) = loop {
        let length = match item_length(source, &mut reader, at) {
            Ok(length) => length,
            Err(failure) => break failure,
        };
        let mut bytes = &source.rest(at)[..length];
        let end_offset = at + length;
        match reader.next(&mut bytes) {
            Ok(Some(Item::End)) if end_offset < source.len() && !rules.is_preamble => {
                let what = "unexpected bytes follow the end of the data (for an append-only file, use check-aof)";
                break (Flaw { at: end_offset as u64, what: what.to_owned() }, false);
            }
            Ok(Some(Item::End)) => {
                if let Err(flaw) = contents.finish() {
                    at = flaw.at as usize;
                    break (flaw, false);
                }
                let is_summed = source.rest(at)[..length].iter().skip(1).any(|&byte| byte != 0);
                let sum = if is_summed {
                    if rules.config.rdbchecksum { "Checksum OK" } else { "The checksum is ignored" }
                } else {
                    "It was saved without a checksum"
                };
                writeln!(out, "[offset {end_offset}] {sum}")?;
                writeln!(out, "[offset {end_offset}] \\o/ RDB looks OK! \\o/")?;
                counts.print(out)?;
                if let Some(databases) = contents.databases_above_default() {
                    writeln!(out, "A node loads this file only with 'databases {databases}' or more.")?;
                }
                return Ok(Some(end_offset));
            }
            Ok(Some(Item::Record { record, .. })) => {
                if let Err(reason) = contents.add_record(at as u64, &record) {
                    let what = format!("the value of {}: {reason}", quote_excerpt(&record.key));
                    break (Flaw { at: at as u64, what }, reason.is_unsupported());
                }
                counts.add(&record, rules.now_ms);
            }
            Ok(Some(Item::Aux { key, value })) if Supplement::record_in(&key, &value).is_some() => {}
            Ok(Some(Item::Aux { key, value })) => {
                let (key, value) = (String::from_utf8_lossy(&key), String::from_utf8_lossy(&value));
                writeln!(out, "[offset {end_offset}] AUX FIELD {key} = '{value}'")?;
            }
            Ok(Some(Item::ModuleAux(id))) => writeln!(out, "[offset {end_offset}] MODULE AUX for: {id} (not loaded)")?,
            Ok(Some(Item::SelectDb(db))) => {
                writeln!(out, "[offset {end_offset}] Selecting DB ID {db}")?;
                if let Err(flaw) = contents.select(at as u64, db) {
                    break (flaw, false);
                }
            }
            Ok(Some(Item::FunctionLibrary { code })) => contents.add_library(at as u64, &code),
            Ok(Some(Item::Version(_) | Item::Resize { .. } | Item::SlotInfo { .. } | Item::SlotImport { .. })) => {}
            Ok(None) => {
                break (Flaw { at: at as u64, what: "unexpected bytes follow the end of the data".to_owned() }, false);
            }
            Err(error) => {
                break (Flaw { at: error.offset, what: error.reason.to_string() }, error.reason.is_unsupported());
            }
        }
        at = end_offset;
    };
    writeln!(out, "--- RDB ERROR DETECTED ---")?;
    writeln!(out, "[offset {}] {name}: {}", flaw.at, flaw.what)?;
    let begins = source.rest(at);
    if !begins.is_empty() {
        writeln!(out, "[additional info] The item being read begins at byte {at}: {}", quote_excerpt(begins))?;
    }
    counts.print(out)?;
    if let Some(conversion) = detect_conversion(source.rest(0)) {
        writeln!(out, "The file cannot be read because {conversion}. {CONVERSION_ADVICE}")?;
    } else if is_unsupported {
        writeln!(out, "The file may be sound, but has data that Basalt does not support.")?;
    } else {
        writeln!(out, "Restore the file from a backup, or copy one from a replica: redis-cli -h REPLICA --rdb FILE")?;
    }
    Ok(None)
}

/// Returns the length of the item at offset `at`. An error also says whether the item is merely unsupported.
fn item_length(source: &mut Source<'_>, reader: &mut Reader, at: usize) -> Result<usize, (Flaw, bool)> {
    loop {
        let mut rest = source.rest(at);
        match reader.item_length(rest) {
            Ok(length) => return Ok(length),
            Err(reason @ Reason::Incomplete { missing }) => {
                // Read ahead by at least half the bytes seen so far, so that a long item is not rescanned too often.
                let wanted = usize::try_from(missing).unwrap_or(usize::MAX).max(rest.len() / 2);
                if !source.more(wanted).map_err(|flaw| (flaw, false))? {
                    return Err((Flaw { at: source.len() as u64, what: reason.to_string() }, false));
                }
            }
            Err(reason) => {
                // Call `Reader::next`, which fails on the same item and reports the exact offset of the error.
                let at = reader.next(&mut rest).err().map_or(at as u64, |error| error.offset);
                return Err((Flaw { at, what: reason.to_string() }, reason.is_unsupported()));
            }
        }
    }
}

pub(super) fn quote_excerpt(bytes: &[u8]) -> String {
    let more = if bytes.len() > MAX_EXCERPT_BYTES { "..." } else { "" };
    quote(&bytes[..bytes.len().min(MAX_EXCERPT_BYTES)]) + more
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{Access, Compression, Header, StreamWriter, write_record};
    use crate::types::value::Value;
    use proptest::prelude::*;

    fn file(keys: usize) -> Vec<u8> {
        let mut writer = StreamWriter::new(true);
        let header = Header {
            is_base: false,
            redis_version: "7.0.0",
            created_s: 1,
            used_memory_bytes: 1,
            position: None,
            sizes: &[],
        };
        let mut file = writer.header(&header);
        let mut records = Vec::new();
        for number in 0..keys {
            let value = Value::Str(vec![b'v'; number * 17].into());
            let expiry = (number % 3 == 0).then_some(number as u64);
            write_record(
                &mut records,
                format!("key{number}").as_bytes(),
                value.as_ref(),
                expiry,
                Access::Unknown,
                Compression::Lzf,
            );
        }
        file.extend(writer.chunk(3, &records));
        file.extend(records);
        file.extend(writer.finish());
        file
    }

    fn check_bytes(bytes: &[u8], step: usize) -> (Option<usize>, String) {
        let mut out = Vec::new();
        let end = check("x.rdb", &mut Source::of_bytes(bytes, step), 5, &mut out).unwrap();
        (end, String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn a_valid_file_is_summarised() {
        let mut bytes = file(10);
        let len = bytes.len();
        bytes.extend_from_slice(b"*1\r\n");
        for step in [1, 100, usize::MAX] {
            let (end, said) = check_bytes(&bytes, step);
            assert_eq!(end, Some(len), "{said}");
            for line in
                ["Checksum OK", "RDB looks OK!", "Selecting DB ID 3", "10 keys read", "4 expires", "2 already expired"]
            {
                assert!(said.contains(line), "{line}: {said}");
            }
        }
    }

    #[test]
    fn damage_is_reported_with_its_offset() {
        let bytes = file(10);
        let (end, said) = check_bytes(&bytes[..bytes.len() - 20], 7);
        assert!(end.is_none() && said.contains("RDB ERROR DETECTED") && said.contains("too early"), "{said}");
        assert!(said.contains(&format!("[offset {}] x.rdb: ", bytes.len() - 20)), "{said}");
        let mut wrong = bytes.clone();
        let at = bytes.windows(4).position(|window| window == b"key7").unwrap();
        wrong[at] = b'K';
        let (end, said) = check_bytes(&wrong, 7);
        assert!(end.is_none() && said.contains("wrong checksum"), "{said}");
        wrong[at - 2] = 99;
        let (end, said) = check_bytes(&wrong, 7);
        assert!(end.is_none() && said.contains("unknown RDB type 99"), "{said}");
    }

    /// Checks a file of its own. In a preamble, an end marker and eight zeros are an end without a checksum.
    fn is_sound_file(bytes: &[u8], step: usize) -> bool {
        let rules = Rules { config: &Config::default(), now_ms: 5, is_preamble: false };
        check_under(&rules, "x.rdb", &mut Source::of_bytes(bytes, step), &mut io::sink()).unwrap().is_some()
    }

    #[test]
    fn an_early_end_marker_is_found_at_every_offset() {
        let sound = file(6);
        for at in 0..sound.len() {
            let mut bytes = sound.clone();
            bytes[at] = 0xff;
            assert_eq!(is_sound_file(&bytes, 100), bytes == sound, "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn any_damage_is_found(at: prop::sample::Index, byte: u8, cut: prop::sample::Index, step in 1..500usize) {
            let (sound, mut bytes) = (file(6), file(6));
            let at = at.index(bytes.len());
            bytes[at] = byte;
            prop_assert_eq!(is_sound_file(&bytes, step), bytes == sound, "byte {}", at);
            bytes.truncate(cut.index(bytes.len()));
            let ends_without_checksum = bytes.ends_with(&[0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
            prop_assert!(ends_without_checksum || !is_sound_file(&bytes, step));
        }

        #[test]
        fn any_bytes_are_refused(bytes: Vec<u8>, step in 1..50usize) {
            prop_assert!(check_bytes(&[&b"REDIS0011"[..], &bytes].concat(), step).0.is_none() || bytes.contains(&0xff));
        }
    }
}
