//! The catalog's messages. Each is one line on a link between members.

use super::document::{Term, Topic, Version};
use super::events::EventsChange;
use crate::group::wire::{Wire, Words, wire_enum, wire_struct};

/// A member without a catalog closes a link on an unknown kind of message. It ignores a hand-over request for a group
/// that does not exist, and the words after it.
const ENVELOPE: &str = "hand-over 0 0 0 0 catalog ";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Note {
    /// The sender's address.
    pub(super) from: String,
    pub(super) body: Body,
}
wire_struct!(Note { from, body });

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Body {
    /// `serial` orders the announcements of one run, which may take different links.
    Have {
        serial: u64,
        state: Announcement,
    },
    /// Asks for a new announcement.
    Repeat,
    Get {
        topic: Topic,
        version: Version,
        offset: u64,
        /// Asks for the content as it is stored, not for its plain form. The sender checks it against a digest.
        is_raw: bool,
    },
    Part {
        topic: Topic,
        version: Version,
        offset: u64,
        bytes: Hex,
        is_raw: bool,
    },
}
wire_enum!(Body {
    "have" => Have { serial, state },
    "repeat" => Repeat {},
    "get" => Get { topic, version, offset; is_raw },
    "part" => Part { topic, version, offset, bytes; is_raw },
});

impl Note {
    pub(crate) fn encode(&self) -> String {
        let mut line = ENVELOPE.to_owned();
        self.write(&mut line);
        line + "\n"
    }

    pub(crate) fn decode(line: &str) -> Option<Note> {
        Note::read(&mut line.strip_prefix(ENVELOPE)?.split_ascii_whitespace())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Announcement {
    pub group: u64,
    pub run: u64,
    /// The latest epoch that the sender knows.
    pub term: Term,
    /// The digest of the sender's login, if it has one and replicates users.
    pub login: Option<String>,
    /// Indexed by topic. `None` for a topic that the sender does not replicate.
    pub topics: Vec<Option<Progress>>,
    /// `None` from an earlier version, which keeps its own `notify-keyspace-events`.
    pub events: Option<Box<EventsChange>>,
    /// The digests of the held contents, indexed by topic. Empty from releases up to 0.5.0.
    pub digests: Vec<u64>,
}
wire_struct!(Announcement { group, run, term, login, topics; events, digests });

impl Announcement {
    pub(super) fn progress(&self, topic: Topic) -> Option<Progress> {
        *self.topics.get(topic as usize)?
    }
}

/// The versions of a document that a member has in memory, in effect, and on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Progress {
    pub held: Version,
    pub applied: Version,
    pub saved: Version,
}
wire_struct!(Progress { held, applied, saved });

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Hex(pub Vec<u8>);

impl Wire for Hex {
    fn write(&self, out: &mut String) {
        out.push('x');
        for byte in &self.0 {
            out.push(b"0123456789abcdef"[usize::from(byte >> 4)].into());
            out.push(b"0123456789abcdef"[usize::from(byte & 15)].into());
        }
        out.push(' ');
    }

    fn read(words: &mut Words<'_>) -> Option<Hex> {
        let digit = |digit: &u8| char::from(*digit).to_digit(16);
        let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
        words.next()?.strip_prefix('x')?.as_bytes().chunks(2).map(byte).collect::<Option<_>>().map(Hex)
    }
}
