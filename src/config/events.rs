//! Parses and prints the flags of `notify-keyspace-events`: the event classes, and the kinds of channels.
//! `shard/push/pubsub/events.rs` applies them.

use super::fields::Field;
use super::values::Setting;
use crate::keyspace::{EventClass, EventDetails};

/// A kind of channel on which events are published. The name of such a channel begins with `__keyspace@` and so on.
#[derive(Clone, Copy, Debug)]
pub enum EventChannel {
    Keyspace,
    Keyevent,
    Subkeyspace,
    Subkeyevent,
    SubkeyspaceItem,
    SubkeyspaceEvent,
}

const fn class(class: EventClass) -> u32 {
    1 << class as u32
}

const FIRST_CHANNEL_BIT: u32 = 24;

const fn channel(channel: EventChannel) -> u32 {
    1 << (FIRST_CHANNEL_BIT + channel as u32)
}

/// The letter and bit of each flag, in the order in which CONFIG GET shows them.
const FLAGS: [(char, u32); 21] = [
    ('g', class(EventClass::Generic)),
    ('$', class(EventClass::String)),
    ('l', class(EventClass::List)),
    ('s', class(EventClass::Set)),
    ('h', class(EventClass::Hash)),
    ('z', class(EventClass::SortedSet)),
    ('x', class(EventClass::Expired)),
    ('e', class(EventClass::Evicted)),
    ('t', class(EventClass::Stream)),
    ('d', class(EventClass::Module)),
    ('a', class(EventClass::Array)),
    ('n', class(EventClass::New)),
    ('o', class(EventClass::Overwritten)),
    ('c', class(EventClass::TypeChanged)),
    ('K', channel(EventChannel::Keyspace)),
    ('E', channel(EventChannel::Keyevent)),
    ('m', class(EventClass::KeyMiss)),
    ('S', channel(EventChannel::Subkeyspace)),
    ('T', channel(EventChannel::Subkeyevent)),
    ('I', channel(EventChannel::SubkeyspaceItem)),
    ('V', channel(EventChannel::SubkeyspaceEvent)),
];

/// The classes that the letter `A` selects: the first ten flags, `g` to `d`.
const CLASSES_OF_FLAG_A: u32 = {
    let (mut all, mut i) = (0, 0);
    while i < 10 {
        all |= FLAGS[i].1;
        i += 1;
    }
    all
};

/// The event classes to publish, and the channel types to publish them on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(u32);

impl KeyspaceEvents {
    /// Parses the flag letters of `notify-keyspace-events`. Returns `None` if a letter is unknown.
    pub(crate) fn parse(letters: &str) -> Option<KeyspaceEvents> {
        let bits = |letter: char| match letter {
            'A' => Some(CLASSES_OF_FLAG_A),
            _ => FLAGS.iter().find(|(known, _)| *known == letter).map(|(_, bit)| *bit),
        };
        letters.chars().try_fold(0, |all, letter| bits(letter).map(|bits| all | bits)).map(KeyspaceEvents)
    }

    /// Returns the letters of all enabled flags, abbreviated with `A` where possible.
    pub(crate) fn letters(self) -> String {
        let has_alias = self.0 & CLASSES_OF_FLAG_A == CLASSES_OF_FLAG_A;
        let shown = if has_alias { self.0 & !CLASSES_OF_FLAG_A } else { self.0 };
        let letters = FLAGS.iter().filter(|(_, bit)| shown & bit != 0).map(|(letter, _)| *letter);
        has_alias.then_some('A').into_iter().chain(letters).collect()
    }

    /// Returns the flag letters as CONFIG GET reports them. As in Redis, `A` hides every class but `m`.
    pub(super) fn to_config_get_string(self) -> String {
        let letters = self.letters();
        if letters.starts_with('A') { letters.replace(['a', 'n', 'o', 'c'], "") } else { letters }
    }

    /// Returns whether any kind of channel is enabled.
    pub fn any(self) -> bool {
        self.0 >> FIRST_CHANNEL_BIT != 0
    }

    pub fn has(self, wanted: EventClass) -> bool {
        self.0 & class(wanted) != 0
    }

    pub fn uses(self, wanted: EventChannel) -> bool {
        self.0 & channel(wanted) != 0
    }

    /// Returns what the keyspace must record for these flags.
    pub fn details(self) -> EventDetails {
        use EventChannel::{Subkeyevent, Subkeyspace, SubkeyspaceEvent, SubkeyspaceItem};
        let subkey_channels = [Subkeyspace, Subkeyevent, SubkeyspaceItem, SubkeyspaceEvent];
        EventDetails {
            overwrites: self.any() && (self.has(EventClass::Overwritten) || self.has(EventClass::TypeChanged)),
            fields: self.has(EventClass::Hash) && subkey_channels.into_iter().any(|kind| self.uses(kind)),
        }
    }
}

impl Field for KeyspaceEvents {
    fn load(&mut self, setting: &Setting) {
        if let Setting::Text(letters) = setting
            && let Some(events) = KeyspaceEvents::parse(letters)
        {
            *self = events;
        } else {
            panic!("the directive's kind does not match its field's type: {setting:?}");
        }
    }

    fn store(&self) -> Setting {
        Setting::Text(self.letters())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from redis-server 7.0.15.
    #[test]
    fn letters_are_shown_as_redis_shows_them() {
        for (set, shown) in [
            ("KEA", "AKE"),
            ("AKE", "AKE"),
            ("KEAmn", "AKEm"),
            ("n", "n"),
            ("Kn", "nK"),
            ("KEg$lshzxetd", "AKE"),
            ("Elg", "glE"),
            ("", ""),
            ("mK", "Km"),
            ("xx", "x"),
        ] {
            assert_eq!(KeyspaceEvents::parse(set).unwrap().to_config_get_string(), shown, "{set}");
        }
        assert_eq!(KeyspaceEvents::parse("KEq"), None);
    }

    #[test]
    fn letters_round_trip() {
        for set in ["KEAmn", "n", "gmn", "", "A", "AaocSTIV"] {
            let events = KeyspaceEvents::parse(set).unwrap();
            assert_eq!(KeyspaceEvents::parse(&events.letters()), Some(events), "{set}");
        }
    }

    #[test]
    fn an_event_class_without_k_or_e_publishes_nothing() {
        let events = KeyspaceEvents::parse("g$").unwrap();
        assert!(!events.any() && events.has(EventClass::String) && !events.has(EventClass::New));
        assert!(KeyspaceEvents::parse("K").unwrap().any());
    }
}
