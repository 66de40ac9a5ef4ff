//! Finds damage in data files before anything is loaded from them. [`super::checksums`] has the format of the proofs.
//!
//! Invariants
//! - Nothing is written.
//! - A file that merely ends early is not damaged, unless another part continues it.
//! - Bytes after the last checksum are judged only by their form: a crash or another server may have left them.
//! - A file that cannot be opened, for example for lack of permission, is left for the loader to report.

use std::fmt;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use super::append_only::MAX_MANIFEST_BYTES;
use super::check::commands::{End, SECTOR_BYTES, scan_annotations};
use super::check::source::{Flaw, Source};
use super::checksums::{Checksum, PartHead, SUM_PREFIX, sum_lines};
use super::manifest::{Entry, Manifest};
use crate::base::sys::MappedFile;
use crate::rdb::crc::crc64;
use crate::rdb::{Item, Reader, has_signature, is_compressed};
use crate::resp::parser::MAX_BULK_BYTES;
use crate::types::byte_text;

/// The replication position is among the first few fields of an RDB file.
const RDB_HEAD_BYTES: u64 = 4096;

/// What an operator can do about damage in an append-only file.
pub(crate) const ADVICE: &str = "Restore the whole folder from a backup. If it was edited on purpose, run 'basalt \
    check-aof --accept-edits' on its manifest. If the damage is in the last file, 'basalt check-aof --fix' drops all \
    writes from there to the end. A member of a group needs none of this: start it, and it copies the primary.";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only the damage that the loader would not notice.
    Proofs,
    /// Also missing files, malformed commands and RDB data.
    Everything,
}

#[derive(Debug)]
pub(crate) struct Damage {
    pub path: PathBuf,
    /// In a file of commands, the bytes before `flaw.at` are sound.
    pub flaw: Flaw,
    /// For a hole in the last file, as a power loss can leave: the number of complete appends from the damage on.
    pub appends_from_hole: Option<usize>,
}

impl Damage {
    pub(crate) fn of_file(path: &Path, what: impl Into<String>) -> Damage {
        Damage::at(path, Flaw { at: 0, what: what.into() })
    }

    fn at(path: &Path, flaw: Flaw) -> Damage {
        Damage { path: path.to_owned(), flaw, appends_from_hole: None }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: at byte {}, {}", self.path.display(), self.flaw.at, self.flaw.what)
    }
}

/// Verifies the files of the manifest at `path`. Returns the checksum of the proven start of the last file.
pub(crate) fn append_only(path: &Path, scope: Scope) -> Result<Checksum, Damage> {
    let mut proven = Checksum::default();
    let manifest = match read_start(path, MAX_MANIFEST_BYTES).map(|text| Manifest::parse(&text)) {
        Some(Ok(manifest)) => manifest,
        Some(Err(bad)) if scope == Scope::Everything => return Err(Damage::of_file(path, bad.to_string())),
        Some(Err(_)) | None => return Ok(proven),
    };
    let parts = manifest.paths(path);
    if let Some(missing) = parts.iter().find(|part| matches!(part.try_exists(), Ok(false))) {
        let damage = Damage::of_file(missing, "the file is missing");
        return if scope == Scope::Everything { Err(damage) } else { Ok(proven) };
    }
    let unproven = usize::from(scope == Scope::Proofs && manifest.base.is_some());
    for (index, part) in parts.iter().enumerate().skip(unproven) {
        let is_base = index == 0 && manifest.base.is_some();
        proven = match (!is_base).then(|| quick_proof(part, scope)).flatten() {
            Some(proven) => proven,
            None => with_bytes(part, |bytes| verify_part(part, bytes, scope, index + 1 == parts.len()))?,
        };
    }
    order_of_parts(path, &manifest).map(|()| proven)
}

/// Looks for a hole after the `proven` start of the last file of the manifest at `path`. A command there can be well
/// formed although a part of its value was never written.
pub(crate) fn unproven_end(path: &Path, proven: &Checksum) -> Result<(), Damage> {
    let manifest = read_start(path, MAX_MANIFEST_BYTES).and_then(|text| Manifest::parse(&text).ok());
    let at = proven.covered_bytes();
    let has_rest = |last: &PathBuf| at > 0 && last.metadata().is_ok_and(|file| file.len() > at);
    let Some(last) = manifest.and_then(|manifest| manifest.paths(path).pop()).filter(has_rest) else { return Ok(()) };
    let flaw = Flaw { at, what: "an unfinished append has a sector of zeros".into() };
    let damage = Damage { appends_from_hole: Some(0), ..Damage::at(&last, flaw) };
    with_bytes(&last, |bytes| if has_hole(bytes, at as usize) { Err(damage) } else { Ok(()) })
}

/// Verifies an RDB file, whatever `rdbchecksum` says.
pub(crate) fn snapshot(path: &Path) -> Result<(), Damage> {
    with_bytes(path, |bytes| match rdb_end(bytes).map_err(|flaw| Damage::at(path, flaw))? {
        end if end == bytes.len() => Ok(()),
        end => Err(Damage::at(path, Flaw { at: end as u64, what: "bytes follow the end of the data".into() })),
    })
}

/// Returns the result for an increment whose last checksum is right and leaves nothing else to verify.
fn quick_proof(path: &Path, scope: Scope) -> Option<Checksum> {
    let file = File::open(path).ok()?;
    let proven = Checksum::up_to_last_line(&file).ok()??;
    (scope == Scope::Proofs || proven.covered_bytes() == file.metadata().ok()?.len()).then_some(proven)
}

fn read_start(path: &Path, max_bytes: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(max_bytes).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

fn with_bytes<T: Default>(path: &Path, verify: impl FnOnce(&[u8]) -> Result<T, Damage>) -> Result<T, Damage> {
    let Ok((mapped, file)) = File::open(path).and_then(|file| Ok((MappedFile::new(&file)?, file))) else {
        // Some file systems cannot map files.
        return fs::read(path).map_or_else(|_| Ok(T::default()), |bytes| verify(&bytes));
    };
    let mut source = Source::of_file(&mapped, &file);
    source.reach(source.len()).map_err(|flaw| Damage::at(path, flaw))?;
    verify(source.rest(0))
}

fn verify_part(path: &Path, bytes: &[u8], scope: Scope, is_last: bool) -> Result<Checksum, Damage> {
    let is_rdb = has_signature(bytes) || bytes.len() < SECTOR_BYTES && path.extension().is_some_and(|end| end == "rdb");
    let damage = |flaw: Flaw| Damage {
        appends_from_hole: (is_last && !is_rdb && has_hole(bytes, flaw.at as usize))
            .then(|| sum_lines(&bytes[flaw.at as usize..]).count()),
        ..Damage::at(path, flaw)
    };
    let proven = if is_rdb { Checksum::default() } else { proven_start(bytes).map_err(damage)? };
    if scope == Scope::Proofs {
        return Ok(proven);
    }
    let from = if is_rdb { rdb_end(bytes).map_err(damage)? } else { proven.covered_bytes() as usize };
    let zeros = bytes[from..].iter().rev().take_while(|byte| is_last && **byte == 0).count();
    let mut source = Source::of_bytes(&bytes[..bytes.len() - zeros], bytes.len());
    let scan = scan_annotations(&mut source, from, None, &mut |_| ());
    match scan.end {
        End::Damaged(flaw) if !(scan.is_torn && is_last) => Err(damage(Flaw { at: scan.valid_bytes as u64, ..flaw })),
        End::Damaged(_) | End::Whole | End::Later => Ok(proven),
    }
}

/// Returns the checksum of a file of commands up to the end of its last `#SUM:` line.
pub(super) fn proven_start(bytes: &[u8]) -> Result<Checksum, Flaw> {
    let mut proven = Checksum::default();
    if let Some(last) = sum_lines(bytes).rfind(|line| line.is_in_place) {
        proven.add(&bytes[..last.start]);
        if proven.value() != last.value {
            return Err(first_mismatch(bytes));
        }
        proven.add(&bytes[last.start..last.end]);
    }
    let (from, mut moved) = (proven.covered_bytes() as usize, None);
    if sum_lines(&bytes[from..]).next().is_some() {
        scan_annotations(&mut Source::of_bytes(bytes, bytes.len()), from, None, &mut |line| {
            moved = moved.or(bytes[line.start..].starts_with(SUM_PREFIX.as_bytes()).then_some(line.end));
        });
    }
    match moved {
        Some(at) => Err(Flaw { at: from as u64, what: format!("bytes were added or removed before byte {at}") }),
        None => Ok(proven),
    }
}

/// Locates the damage in a file whose last checksum is wrong: it follows the last line that is right.
fn first_mismatch(bytes: &[u8]) -> Flaw {
    let (mut sum, mut sound, mut wrong) = (Checksum::default(), 0, None);
    for line in sum_lines(bytes).filter(|line| line.is_in_place) {
        sum.add(&bytes[sum.covered_bytes() as usize..line.start]);
        (sound, wrong) = if sum.value() == line.value { (line.end, None) } else { (sound, wrong.or(Some(line.end))) };
    }
    let len = wrong.unwrap_or(bytes.len()) - sound;
    Flaw { at: sound as u64, what: format!("the next {len} bytes do not match their checksum") }
}

/// Whether the append at offset `from` has zeros in place of its share of a sector.
fn has_hole(bytes: &[u8], from: usize) -> bool {
    let end = sum_lines(bytes).find(|line| line.is_in_place && line.start >= from).map_or(bytes.len(), |l| l.start);
    let mut sector_ends = ((from + 1).next_multiple_of(SECTOR_BYTES)..=end).step_by(SECTOR_BYTES);
    sector_ends.any(|end| bytes[(end - SECTOR_BYTES).max(from)..end].iter().all(|byte| *byte == 0))
}

/// Returns the end of the RDB data at the start of `bytes`.
fn rdb_end(bytes: &[u8]) -> Result<usize, Flaw> {
    let is_proven = |(data, sum): (&[u8], &[u8; 8])| *sum != [0; 8] && crc64(data) == u64::from_le_bytes(*sum);
    // The checksum of data that ends with its own checksum is 0, so appended zeros do not pass.
    // The loader verifies the checksums of a compressed file while it unpacks that.
    if bytes.split_last_chunk().is_some_and(is_proven) || is_compressed(bytes) {
        return Ok(bytes.len());
    }
    let (mut reader, mut rest) = (Reader::new(MAX_BULK_BYTES, true), bytes);
    while !reader.has_ended() {
        let at = (bytes.len() - rest.len()) as u64;
        // Measuring first keeps the reader from buffering the rest of the file after a wrong length.
        reader.item_length(rest).map_err(|reason| Flaw { at, what: reason.to_string() })?;
        let item = reader.next(&mut rest).map_err(|error| Flaw { at: error.offset, what: error.reason.to_string() })?;
        if item.is_none() {
            return Err(Flaw { at, what: "the data ends too early".into() });
        }
    }
    Ok(bytes.len() - rest.len())
}

/// Checks that each part continues the one before it, and that the manifest at `path` omits no later one.
pub(super) fn order_of_parts(path: &Path, manifest: &Manifest) -> Result<(), Damage> {
    let (parts, mut has_proofs) = (manifest.paths(path), false);
    for (index, part) in parts.iter().enumerate() {
        let Some(head) = PartHead::read(part) else { continue };
        has_proofs = true;
        let Some(previous) = parts[..index].last() else {
            return Err(Damage::of_file(part, "it continues a file that the manifest does not list"));
        };
        if continues(&head, previous) == Some(false) {
            let what = format!("it does not continue {}: a file is cut, replaced or missing", previous.display());
            return Err(Damage::of_file(part, what));
        }
    }
    // A rewrite would overwrite a file whose number is above its `seq`.
    let is_misnumbered = |entry: &&Entry| number_in(&entry.name).is_some_and(|number| number != entry.sequence);
    if has_proofs && let Some(entry) = manifest.base.iter().chain(&manifest.increments).find(is_misnumbered) {
        return Err(Damage::of_file(path, format!("the 'seq' of {} is wrong", entry.name)));
    }
    for file in fs::read_dir(path.with_file_name(".")).into_iter().flatten().flatten() {
        let name = byte_text::encode(file.file_name().as_encoded_bytes());
        if name.ends_with(".incr.aof")
            && !manifest.increments.iter().any(|entry| entry.name == name)
            && let Some((head, last)) = PartHead::read(&file.path()).zip(parts.last())
            && head.has_appends
            && continues(&head, last) == Some(true)
        {
            return Err(Damage::of_file(path, format!("it lacks {name}, which has later writes (list or remove it)")));
        }
    }
    Ok(())
}

/// Returns the number in a name such as `appendonly.aof.3.incr.aof`.
fn number_in(name: &str) -> Option<u64> {
    name.rsplit('.').nth(2)?.parse().ok()
}

/// Whether the increment with `head` begins where the file `previous` ends. `None` if that cannot be read.
fn continues(head: &PartHead, previous: &Path) -> Option<bool> {
    if rdb_position(&read_start(previous, RDB_HEAD_BYTES)?).as_ref() == Some(&head.position) {
        return Some(true);
    }
    let (Some(expected), mut sum) = (head.previous, Checksum::default()) else { return Some(false) };
    sum.add_rest_of(previous).ok()?;
    Some(sum.value() == expected)
}

fn rdb_position(mut bytes: &[u8]) -> Option<(String, u64)> {
    let (mut reader, mut id, mut offset) = (Reader::new(MAX_BULK_BYTES, false), None, None);
    while id.is_none() || offset.is_none() {
        let Item::Aux { key, value } = reader.next(&mut bytes).ok()?? else { continue };
        match &key[..] {
            b"repl-id" => id = Some(String::from_utf8_lossy(&value).into_owned()),
            b"repl-offset" => offset = String::from_utf8_lossy(&value).parse().ok(),
            _ => {}
        }
    }
    id.zip(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$26\r\n\r\n#SUM:7:0123456789abcde\r\n\r\n";

    fn file(appends: usize) -> Vec<u8> {
        let mut sum = Checksum::default();
        let block = [b"*1\r\n$5\r\nMULTI\r\n", SET, b"*1\r\n$4\r\nEXEC\r\n"].concat();
        (0..appends).flat_map(|index| sum.prove(if index % 2 == 0 { SET } else { &block })).collect()
    }

    fn damage(bytes: &[u8]) -> Option<Damage> {
        verify_part(Path::new("f"), bytes, Scope::Everything, true).err()
    }

    #[test]
    fn any_flipped_bit_or_lost_byte_before_the_last_line_is_found() {
        let bytes = file(3);
        for at in 0..sum_lines(&bytes).next_back().unwrap().start {
            let flips = (0..8).map(|bit| [&bytes[..at], &[bytes[at] ^ 1 << bit], &bytes[at + 1..]].concat());
            for damaged in flips.chain([[&bytes[..at], &bytes[at + 1..]].concat()]) {
                let found = damage(&damaged).unwrap_or_else(|| panic!("byte {at}"));
                assert!(found.flaw.at <= at as u64 && found.appends_from_hole.is_none(), "byte {at}: {found}");
            }
        }
    }

    #[test]
    fn a_torn_end_is_no_damage() {
        let bytes = file(3);
        for len in 0..=bytes.len() {
            assert!(damage(&bytes[..len]).is_none() && damage(&[&bytes[..len], &[0; 600]].concat()).is_none(), "{len}");
        }
    }

    #[test]
    fn an_unwritten_sector_is_a_hole() {
        for from in [SECTOR_BYTES, file(7).len()] {
            let mut bytes = file(20);
            bytes[from..2 * SECTOR_BYTES].fill(0);
            assert!(damage(&bytes).unwrap().appends_from_hole.is_some());
        }
    }
}
