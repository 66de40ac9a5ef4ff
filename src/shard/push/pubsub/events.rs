//! Keyspace notifications: filters the events that `shard/data/key_changes.rs` raises by `notify-keyspace-events`, and
//! names their channels, from `__keyspace@` and `__keyevent@` to the four `__subkey` channels of Redis 8.8.

use super::publish::Publisher;
use crate::config::EventChannel;
use crate::keyspace::EventClass;
use crate::pubsub::Kind;
use crate::shard::ShardIo;

pub(crate) struct KeyEvent<'a> {
    pub db: u16,
    pub class: EventClass,
    pub name: &'a str,
    pub key: &'a [u8],
    /// The hash fields that the event is about. Empty unless a subkey channel is on.
    pub fields: &'a [&'a [u8]],
}

impl Publisher<'_> {
    /// Publishes a keyspace event on the channels that `notify-keyspace-events` enables.
    pub(crate) fn publish_event(&mut self, io: &mut ShardIo, event: &KeyEvent<'_>) {
        let wanted = self.env.config.notify_keyspace_events;
        if !wanted.has(event.class) {
            return;
        }
        self.pubsub.receive_announcements(self.env);
        if self.pubsub.registry.is_empty() {
            return;
        }
        let (name, key, db) = (event.name.as_bytes(), event.key, event.db.to_string());
        let mut publish = |form: &str, subject: &[u8], payload: &[u8]| {
            let channel = [b"__", form.as_bytes(), b"@", db.as_bytes(), b"__:", subject].concat();
            self.publish_now(io, Kind::Channel, &channel, payload);
        };
        if wanted.uses(EventChannel::Keyspace) {
            publish("keyspace", key, name);
        }
        if wanted.uses(EventChannel::Keyevent) {
            publish("keyevent", name, key);
        }
        if event.fields.is_empty() {
            return;
        }
        let fields = with_lengths(event.fields);
        if wanted.uses(EventChannel::Subkeyspace) {
            publish("subkeyspace", key, &[name, &fields].join(&b'|'));
        }
        if wanted.uses(EventChannel::Subkeyevent) {
            publish("subkeyevent", name, &[&with_lengths(&[key])[..], &fields].join(&b'|'));
        }
        // A line feed in the key would make the channel ambiguous, so Redis leaves these messages out.
        if wanted.uses(EventChannel::SubkeyspaceItem) && !key.contains(&b'\n') {
            event.fields.iter().for_each(|field| publish("subkeyspaceitem", &[key, field].join(&b'\n'), name));
        }
        if wanted.uses(EventChannel::SubkeyspaceEvent) {
            publish("subkeyspaceevent", &[name, key].join(&b'|'), &fields);
        }
    }
}

/// Formats names as in `1:a,2:bc`.
fn with_lengths(names: &[&[u8]]) -> Vec<u8> {
    let mut text = Vec::new();
    for name in names {
        text.extend_from_slice(itoa::Buffer::new().format(name.len()).as_bytes());
        text.push(b':');
        text.extend_from_slice(name);
        text.push(b',');
    }
    text.pop();
    text
}
