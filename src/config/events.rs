//! Parses and prints the flags of `notify-keyspace-events`: the event classes, and keyspace or keyevent channels.
//! `shard/push/pubsub/publish.rs` applies them.

use super::fields::Field;
use super::values::Setting;
use crate::keyspace::EventClass;

/// The flag letter of each keyspace event class, in the order in which CONFIG GET shows them.
const CLASSES: [(char, EventClass); 12] = [
    ('g', EventClass::Generic),
    ('$', EventClass::String),
    ('l', EventClass::List),
    ('s', EventClass::Set),
    ('h', EventClass::Hash),
    ('z', EventClass::SortedSet),
    ('x', EventClass::Expired),
    ('e', EventClass::Evicted),
    ('t', EventClass::Stream),
    ('d', EventClass::Module),
    ('n', EventClass::New),
    ('m', EventClass::KeyMiss),
];

const fn bit(class: EventClass) -> u16 {
    1 << class as u16
}

const KEYSPACE: u16 = 1 << 14;
const KEYEVENT: u16 = 1 << 15;
/// The classes that the letter `A` selects: all except new-key and key-miss events.
const CLASSES_OF_FLAG_A: u16 = {
    let (mut all, mut i) = (0, 0);
    while i < CLASSES.len() {
        all |= bit(CLASSES[i].1);
        i += 1;
    }
    all & !bit(EventClass::New) & !bit(EventClass::KeyMiss)
};

/// The event classes to publish, and the channel types to publish them on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(u16);

impl KeyspaceEvents {
    /// Parses the flag letters of `notify-keyspace-events`. Returns `None` if a letter is unknown.
    pub(super) fn parse(letters: &str) -> Option<KeyspaceEvents> {
        let bits = |letter: char| match letter {
            'A' => Some(CLASSES_OF_FLAG_A),
            'K' => Some(KEYSPACE),
            'E' => Some(KEYEVENT),
            _ => CLASSES.iter().find(|(known, _)| *known == letter).map(|(_, class)| bit(*class)),
        };
        letters.chars().try_fold(0, |all, letter| bits(letter).map(|bits| all | bits)).map(KeyspaceEvents)
    }

    /// Returns the letters of all enabled flags, abbreviated with `A` where possible.
    pub(super) fn letters(self) -> String {
        let has_alias = self.0 & CLASSES_OF_FLAG_A == CLASSES_OF_FLAG_A;
        let mut letters: String = if has_alias { "A".into() } else { String::new() };
        let is_shown =
            |class: EventClass| self.0 & bit(class) != 0 && !(has_alias && CLASSES_OF_FLAG_A & bit(class) != 0);
        letters.extend(CLASSES.iter().filter(|(letter, class)| *letter != 'm' && is_shown(*class)).map(|(l, _)| *l));
        for (form, letter) in [(KEYSPACE, 'K'), (KEYEVENT, 'E'), (bit(EventClass::KeyMiss), 'm')] {
            if self.0 & form != 0 {
                letters.push(letter);
            }
        }
        letters
    }

    /// Returns the flag letters as CONFIG GET reports them. As in Redis, the flag `n` is omitted if the flag `A` is
    /// present.
    pub(super) fn to_config_get_string(self) -> String {
        let letters = self.letters();
        if letters.starts_with('A') { letters.replace('n', "") } else { letters }
    }

    /// Returns whether keyspace or keyevent notifications are enabled.
    pub fn any(self) -> bool {
        self.has_keyspace() || self.has_keyevent()
    }

    pub fn has(self, class: EventClass) -> bool {
        self.0 & bit(class) != 0
    }

    /// Returns whether `K` is set: the event name is published on the key's channel.
    pub fn has_keyspace(self) -> bool {
        self.0 & KEYSPACE != 0
    }

    /// Returns whether `E` is set: the key is published on the event's channel.
    pub fn has_keyevent(self) -> bool {
        self.0 & KEYEVENT != 0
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
        for set in ["KEAmn", "n", "gmn", "", "A"] {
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
