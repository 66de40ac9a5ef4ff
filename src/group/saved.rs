//! The content of the state file, `group.state`: a format line, one line of words, and a CRC-64 of that line.

use super::consensus::RaftState;
use super::position::Position;
use super::record::MemberId;
use super::wire::{Wire, wire_struct};

const FORMAT: &str = "basalt-group-state";
const VERSION: &str = "1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Saved {
    pub name: String,
    pub id: MemberId,
    /// The member's address. Empty until it is a member.
    pub address: String,
    /// If the data files reach this position at the next start, they hold every write that the member has acknowledged.
    /// `None` if the member acknowledges writes that are only in memory.
    pub files_cover: Option<Position>,
    /// The last epoch whose marker the member has received.
    pub data_epoch: u64,
    /// `None` until the node is a member.
    pub raft: Option<RaftState>,
}
wire_struct!(Saved { name, id, address, files_cover, data_epoch, raft });

impl Saved {
    pub(crate) fn encode(&self) -> String {
        let mut line = String::new();
        self.write(&mut line);
        let line = line.trim_end();
        format!("{FORMAT} {VERSION}\n{line}\n{}\n", checksum(line))
    }

    /// Reads the file's text. The error completes the sentence "The file ...".
    pub(crate) fn decode(text: &str) -> Result<Saved, String> {
        let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        match lines.next().and_then(|line| line.split_once(' ')) {
            Some((FORMAT, VERSION)) => {}
            Some((FORMAT, version)) => {
                return Err(format!("has format version {version}, which this Basalt cannot read"));
            }
            _ if text.is_empty() => return Err("is empty".into()),
            _ => return Err("is not a group's state file".into()),
        }
        let line = lines.next().filter(|line| lines.next() == Some(&checksum(line)));
        let line = line.ok_or("is damaged: its checksum does not match")?;
        Ok(Saved::read(&mut line.split_ascii_whitespace()).ok_or("is damaged: its fields cannot be read")?)
    }
}

fn checksum(line: &str) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(line.as_bytes());
    format!("{:016x}", digest.sum64())
}
