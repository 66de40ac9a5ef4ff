//! A mutable view of a hash in either encoding. It converts a compact (listpack) hash to a full (hash table) one when
//! the hash exceeds the compact size limits.
//!
//! A compact hash is modified in a copy of its bytes, which is stored once at the end. Nothing is stored if nothing
//! changed, a command that adds no field creates no key, and a hash without fields is deleted.

use crate::commands::scratch::with_scratch;
use crate::commands::{Ctx, Error};
use crate::keyspace::CollectionMut;
use crate::resp::Writer;
use crate::types::hash::{FieldState, Hash, Limits, Ttl, compact};

enum EditorEncoding<'a> {
    Compact(&'a mut Vec<u8>),
    /// A hash that this command converted from the compact to the full encoding because it exceeded the compact limits.
    Grown(Hash),
    Full(&'a mut Hash),
}

/// The hash that a command is modifying.
pub(super) struct HashEditor<'a> {
    form: EditorEncoding<'a>,
    limits: Limits,
    changed: bool,
    cursor: compact::Cursor,
    /// The number of fields in the compact encoding, once it is known. Counting a long hash reads all of it.
    compact_len: Option<usize>,
}

/// The effect of a command on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyEffect {
    Unchanged,
    Changed,
    /// The last field was removed, so the key was deleted.
    Removed,
}

impl<'a> HashEditor<'a> {
    fn new(form: EditorEncoding<'a>, limits: Limits) -> Self {
        HashEditor { form, limits, changed: false, cursor: compact::Cursor::default(), compact_len: None }
    }

    /// Converts to the full encoding up front if the field count `fields`, or the length of a name or value in `texts`,
    /// exceeds the compact encoding's limits.
    pub(super) fn reserve<'n>(&mut self, fields: usize, mut texts: impl Iterator<Item = &'n [u8]>) {
        let fits = self.limits.allow_fields(fields) && texts.all(|text| text.len() <= self.limits.max_bytes);
        if !fits {
            self.convert_to_full_encoding();
        }
    }

    fn convert_to_full_encoding(&mut self) {
        if let EditorEncoding::Compact(bytes) = &self.form {
            self.form = EditorEncoding::Grown(Hash::from_compact(bytes));
        }
    }

    /// Returns the current metadata of a field, or `None` if it does not exist.
    pub(super) fn field_state(&self, field: &[u8]) -> Option<FieldState> {
        match &self.form {
            EditorEncoding::Compact(bytes) => self.cursor.field_state(bytes, field),
            EditorEncoding::Grown(full) => full.field_state(field),
            EditorEncoding::Full(full) => full.field_state(field),
        }
    }

    /// Passes the value of a field to `read`, even if it has expired.
    pub(super) fn value<R>(&self, field: &[u8], read: impl FnOnce(Option<&[u8]>) -> R) -> R {
        match &self.form {
            EditorEncoding::Compact(bytes) => match self.cursor.get(bytes, field, 0) {
                Some(item) => read(Some(item.text(&mut [0; _]))),
                None => read(None),
            },
            EditorEncoding::Grown(full) => read(full.get(field, 0)),
            EditorEncoding::Full(full) => read(full.get(field, 0)),
        }
    }

    /// Sets a field. Returns its previous metadata, or `None` if it is new.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8], ttl: Ttl) -> Option<FieldState> {
        self.changed = true;
        if let EditorEncoding::Compact(bytes) = &mut self.form {
            if self.limits.allow(field, value) {
                let prior = self.cursor.set(bytes, field, value, ttl);
                let len =
                    self.compact_len.map_or_else(|| compact::len(bytes), |len| len + usize::from(prior.is_none()));
                self.compact_len = Some(len);
                // As in Redis, check the field count even if no field was added, because `hash-max-listpack-entries`
                // may have been lowered.
                if !self.limits.allow_fields(len) {
                    self.convert_to_full_encoding();
                }
                return prior;
            }
            self.convert_to_full_encoding();
        }
        self.full()?.set(field, value, ttl)
    }

    /// Returns the full hash, or `None` if the encoding is compact.
    fn full(&mut self) -> Option<&mut Hash> {
        match &mut self.form {
            EditorEncoding::Compact(_) => None,
            EditorEncoding::Grown(full) => Some(full),
            EditorEncoding::Full(full) => Some(full),
        }
    }

    /// Deletes a field. Returns whether it existed.
    pub(super) fn delete(&mut self, field: &[u8]) -> bool {
        let prior = match &mut self.form {
            EditorEncoding::Compact(bytes) => self.cursor.delete(bytes, field),
            EditorEncoding::Grown(full) => full.delete(field),
            EditorEncoding::Full(full) => full.delete(field),
        };
        self.compact_len = None;
        self.changed |= prior.is_some();
        prior.is_some()
    }

    /// Sets or clears the expiry of a field. Returns whether the field exists.
    pub(super) fn set_expiry(&mut self, field: &[u8], expire_at_ms: Option<u64>) -> bool {
        let prior = match &mut self.form {
            EditorEncoding::Compact(bytes) => self.cursor.set_expiry(bytes, field, expire_at_ms),
            EditorEncoding::Grown(full) => full.set_expiry(field, expire_at_ms),
            EditorEncoding::Full(full) => full.set_expiry(field, expire_at_ms),
        };
        self.changed |= prior.is_some();
        prior.is_some()
    }

    fn effect(&self) -> KeyEffect {
        let is_empty = match &self.form {
            // Checks for a first field, to avoid counting them all.
            EditorEncoding::Compact(bytes) => compact::fields(bytes).next().is_none(),
            EditorEncoding::Grown(full) => full.is_empty(),
            EditorEncoding::Full(full) => full.is_empty(),
        };
        match (self.changed, is_empty) {
            (false, _) => KeyEffect::Unchanged,
            (true, false) => KeyEffect::Changed,
            (true, true) => KeyEffect::Removed,
        }
    }
}

impl Ctx<'_> {
    /// Runs `work`, which modifies the hash at `key` and writes the reply. `fields` names the fields that `work`
    /// modifies. A missing key is treated as an empty hash. If `work` fails, it must not have modified the hash or
    /// written a reply.
    pub(super) fn change_hash<'n, R>(
        &mut self,
        key: &[u8],
        fields: impl Iterator<Item = &'n [u8]>,
        work: impl FnOnce(&mut HashEditor<'_>, &mut Writer<'_>) -> Result<R, Error>,
    ) -> Result<(R, KeyEffect), Error> {
        self.keys.expire_fields(key, fields);
        let limits = self.encodings.hash;
        with_scratch(|scratch| {
            match self.keys.collection_for_write::<Hash>(key)? {
                None => scratch.extend_from_slice(compact::EMPTY),
                Some(CollectionMut::Packed(bytes)) => scratch.extend_from_slice(bytes),
                Some(CollectionMut::Full(full)) => {
                    let before = full.earliest_expiry();
                    let mut draft = HashEditor::new(EditorEncoding::Full(full), limits);
                    let result = work(&mut draft, &mut self.out)?;
                    let key_effect = draft.effect();
                    let after = full.earliest_expiry();
                    if before != after {
                        self.keys.field_expiry_changed(key, before, after);
                    }
                    match key_effect {
                        KeyEffect::Unchanged => {}
                        KeyEffect::Changed => self.keys.changed(key),
                        KeyEffect::Removed => drop(self.keys.remove(key)),
                    }
                    return Ok((result, key_effect));
                }
            }
            let mut draft = HashEditor::new(EditorEncoding::Compact(scratch), limits);
            let result = work(&mut draft, &mut self.out)?;
            let key_effect = draft.effect();
            match (key_effect, draft.form) {
                (KeyEffect::Unchanged, _) | (KeyEffect::Changed, EditorEncoding::Full(_)) => {}
                (KeyEffect::Removed, _) => drop(self.keys.remove(key)),
                (KeyEffect::Changed, EditorEncoding::Compact(bytes)) => self.keys.set_packed::<Hash>(key, bytes),
                (KeyEffect::Changed, EditorEncoding::Grown(full)) => self.keys.set_full(key, full),
            }
            Ok((result, key_effect))
        })
    }

    /// Emits the keyspace event `name` for a modified hash, followed by `del` if the key was removed.
    pub(super) fn notify_hash_change(
        &mut self,
        key: &[u8],
        name: &'static str,
        fields: &[&[u8]],
        key_effect: KeyEffect,
    ) {
        self.hash_event(key, name, fields.iter().copied());
        if key_effect == KeyEffect::Removed {
            self.event(key, "del");
        }
    }
}
