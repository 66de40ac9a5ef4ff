//! The content of the state file, `group.state`: a format line, one line of words, and a CRC-64 of that line.
//!
//! The words may end with `serial` and the number of the write, and with `users` and the version of `group.users`. Older
//! versions ignore and drop them.

use super::catalog::Version;
use super::consensus::RaftState;
use super::position::Position;
use super::record::{ASSIGNMENT, MemberId};
use super::wire::{Wire, Words, wire_struct};

const FORMAT: &str = "basalt-group-state";
/// A later version must put its number into the checksum, or this one takes its file for a damaged one.
const VERSION: &str = "1";
/// The version of a file in which a record has an assignment.
const CLUSTER_VERSION: &str = "2";
const SERIAL: &str = "serial";
const USERS: &str = "users";

/// Why a file cannot be read. Each text completes the sentence "The file ...".
pub(super) enum Unreadable {
    Newer(String),
    Damaged(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Saved {
    pub name: String,
    pub id: MemberId,
    /// The member's address. Empty until it is a member.
    pub address: String,
    /// If the data files reach this position at the next start, they hold every write that the member has acknowledged.
    /// `None` if the member acknowledges writes that are only in memory.
    pub files_cover: Option<Position>,
    /// Whether the member acknowledges synced writes beyond `files_cover`, so that only its append-only file will do.
    pub relies_on_log: bool,
    /// The last epoch whose marker the member has received.
    pub data_epoch: u64,
    /// `None` until the node is a member.
    pub raft: Option<RaftState>,
    /// The version that `group.users` has reached.
    pub users: Version,
}
wire_struct!(Saved { name, id, address, files_cover, relies_on_log, data_epoch, raft } without users);

impl Saved {
    /// Returns the state for a start that finds no append-only file. It must be written before a new append-only file
    /// is made from a snapshot, which may be much older.
    pub(crate) fn without_log(self) -> Saved {
        Saved { files_cover: self.files_cover.filter(|_| !self.relies_on_log), relies_on_log: false, ..self }
    }

    /// Whether the member can run only with `cluster-enabled`.
    pub(crate) fn has_assignment(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.known.record.assignment.is_some())
    }

    pub(crate) fn encode(&self) -> String {
        self.encode_with("")
    }

    pub(crate) fn encode_numbered(&self, serial: u64) -> String {
        self.encode_with(&format!("{SERIAL} {serial} "))
    }

    fn encode_with(&self, last_words: &str) -> String {
        let mut line = String::new();
        self.write(&mut line);
        line.push_str(last_words);
        if self.users != Version::default() {
            line.extend([USERS, " "]);
            self.users.write(&mut line);
        }
        let line = line.trim_end();
        format!("{FORMAT} {}\n{line}\n{}\n", version_of(line), checksum(line))
    }

    /// Reads the file's text. The error completes the sentence "The file ...".
    pub(crate) fn decode(text: &str) -> Result<Saved, String> {
        match Saved::decode_numbered(text) {
            Ok((saved, _)) => Ok(saved),
            Err(Unreadable::Newer(fault) | Unreadable::Damaged(fault)) => Err(fault),
        }
    }

    /// Reads the file's text and its serial number.
    pub(super) fn decode_numbered(text: &str) -> Result<(Saved, Option<u64>), Unreadable> {
        let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let format = lines.next().and_then(|line| line.split_once(' '));
        let line = lines.next().filter(|line| lines.next() == Some(&checksum(line)));
        let content = line.ok_or("is damaged: its checksum does not match").and_then(|line| {
            let mut words = line.split_ascii_whitespace();
            let saved = Saved::read(&mut words).ok_or("is damaged: its fields cannot be read")?;
            let users = field(words.clone(), USERS).unwrap_or_default();
            Ok((Saved { users, ..saved }, field(words, SERIAL)))
        });
        let content = match format {
            Some((FORMAT, VERSION | CLUSTER_VERSION)) if line.is_none() => content,
            Some((FORMAT, version)) if Some(version) == line.map(version_of) => content,
            // The checksum does not cover the version, but a later version would not have this one's content.
            Some((FORMAT, _)) if matches!(content, Ok((_, Some(_)))) => Err("is damaged in its first line"),
            Some((FORMAT, version)) if version.parse::<u64>().is_ok() => {
                return Err(Unreadable::Newer(format!("has format version {version}, which this Basalt cannot read")));
            }
            _ if text.is_empty() => Err("is empty"),
            _ => Err("is not a group's state file"),
        };
        content.map_err(|fault| Unreadable::Damaged(fault.into()))
    }
}

/// Reads the value after the word `name`.
fn field<T: Wire>(mut words: Words<'_>, name: &str) -> Option<T> {
    words.find(|word| *word == name).and_then(|_| T::read(&mut words))
}

fn version_of(line: &str) -> &'static str {
    if line.split(' ').any(|word| word == ASSIGNMENT) { CLUSTER_VERSION } else { VERSION }
}

pub(super) fn checksum(line: &str) -> String {
    let mut digest = crc64fast::Digest::new();
    if version_of(line) != VERSION {
        digest.write(version_of(line).as_bytes());
    }
    digest.write(line.as_bytes());
    format!("{:016x}", digest.sum64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::Group;
    use crate::group::consensus::Consensus;
    use crate::group::record::tests::committed;

    fn saved() -> Saved {
        let mut consensus = Consensus::join(1, committed());
        consensus.on_timeout();
        Saved { address: "a".into(), data_epoch: 3, raft: Some(consensus.state()), ..Group::first_state("g", 1) }
    }

    fn saved_in_cluster() -> Saved {
        let mut saved = saved();
        saved.raft.as_mut().expect("a member").known.record.assignment = Some(Default::default());
        saved
    }

    #[test]
    fn only_a_file_with_an_assignment_has_version_2() {
        for (saved, version) in [(Saved { name: ASSIGNMENT.into(), ..saved() }, 1), (saved_in_cluster(), 2)] {
            assert!(saved.encode().starts_with(&format!("{FORMAT} {version}\n")));
            assert_eq!(Saved::decode_numbered(&saved.encode_numbered(7)).ok(), Some((saved, Some(7))));
        }
    }

    #[test]
    fn the_file_survives_an_editor_and_an_overwrite_in_place() {
        let text = saved().encode();
        for text in [text.clone(), format!("\u{feff}{}", text.replace('\n', "\r\n")), text + "\n\n"] {
            assert_eq!(Saved::decode(&text), Ok(saved()), "{text:?}");
        }
    }

    #[test]
    fn damage_at_any_byte_is_noticed() {
        [saved(), saved_in_cluster()].iter().for_each(assert_damage_is_noticed);
    }

    fn assert_damage_is_noticed(saved: &Saved) {
        let text = saved.encode_numbered(7);
        // Nothing depends on the last line end.
        for at in 0..text.len() - 1 {
            let (head, byte, tail) = (&text.as_bytes()[..at], text.as_bytes()[at], &text.as_bytes()[at + 1..]);
            let flips = (0..8).map(|bit| [head, &[byte ^ 1 << bit], tail].concat());
            for damaged in flips.chain([head.to_vec(), [head, tail].concat()]) {
                let read = Saved::decode_numbered(&String::from_utf8_lossy(&damaged));
                assert!(matches!(read, Err(Unreadable::Damaged(_))), "byte {at} of {saved:?}");
            }
        }
    }

    #[test]
    fn an_unusable_file_is_refused_with_its_cause() {
        for (text, cause) in [
            (String::new(), "is empty"),
            ("REDIS0011".into(), "is not a group's state file"),
            (saved().encode().replace("state 1", "state 3"), "format version 3"),
            (saved().encode().replace("'g", "'h"), "checksum"),
            (format!("{FORMAT} {VERSION}\n'g\n{}\n", checksum("'g")), "fields"),
        ] {
            assert!(Saved::decode(&text).is_err_and(|fault| fault.contains(cause)), "{text:?}");
        }
    }
}
