//! One member's copy of a document, and how it catches up with another member's.
//!
//! Most changes only append. A member therefore first asks for the bytes beyond its own length, and checks the result
//! against the source's digest. It copies the whole document only if that check fails.
//!
//! Releases up to 0.5.0 announce no digest, and cannot read amended users. They get the *plain* form of a document, which
//! has the same version, length and meaning.
//!
//! Invariants
//! - A copy takes effect whole or not at all, and never mixes parts of the two forms.

use xxhash_rust::xxh3::Xxh3Default;

use super::document::{Document, Term, Topic, Version};
use super::note::{Body, Hex};
use crate::group::wire::{MAX_NUMBER, wire_struct};

/// The most content in one note. One part per topic is in flight, so beacons never queue for long.
pub(super) const PART_BYTES: usize = 16 << 10;
/// The delay before an unanswered request for a part is repeated.
pub(super) const RETRY_MS: u64 = 250;

/// How far a reader has got in a content that grows, and is sometimes replaced. The default is the start of any content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Changes when the content is replaced.
    pub generation: u64,
    pub bytes: u64,
}
wire_struct!(Cursor { generation, bytes });

impl Cursor {
    /// Returns the offset at which the reader continues in the content that ends at `end`. At 0 it must start afresh.
    pub(crate) fn offset_in(self, end: Cursor) -> usize {
        if self.generation == end.generation && self.bytes <= end.bytes { self.bytes as usize } else { 0 }
    }
}

/// A document that another member has announced.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub version: Version,
    pub digest: Option<u64>,
}

#[derive(Default)]
pub(super) struct Shelf {
    pub applied: Version,
    pub saved: Version,
    document: Document,
    generation: u64,
    /// Has read the content.
    hasher: Xxh3Default,
    /// The plain form, once a member has asked for it. `Some(None)` if it equals the content.
    plain: Option<Option<Vec<u8>>>,
    transfer: Option<Transfer>,
    /// Whether the last copy has failed its check.
    has_diverged: bool,
}

/// A copy in progress. `start` is 0 or the length of the content.
struct Transfer {
    target: Offer,
    start: u64,
    bytes: Vec<u8>,
    ask_ms: u64,
}

impl Transfer {
    fn offset(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn may_continue_from(&self, offer: Offer) -> bool {
        let target = self.target.version;
        match self.target.digest {
            Some(_) => offer.digest.is_some() && target.may_be_prefix_of(offer.version),
            None => target.is_prefix_of(offer.version),
        }
    }
}

impl Shelf {
    pub(super) fn new(document: Document) -> Shelf {
        let mut shelf = Shelf { saved: document.version, ..Shelf::default() };
        shelf.set(document);
        shelf
    }

    pub(super) fn document(&self) -> &Document {
        &self.document
    }

    pub(super) fn end(&self) -> Cursor {
        Cursor { generation: self.generation, bytes: self.document.version.bytes }
    }

    pub(super) fn digest(&self) -> u64 {
        self.hasher.digest() % MAX_NUMBER
    }

    pub(super) fn is_copying(&self) -> bool {
        self.transfer.is_some()
    }

    /// Replaces the content as the primary of `term`.
    pub(super) fn replace(&mut self, term: Term, content: Vec<u8>) {
        let version = Version { term, edition: self.document.version.edition + 1, bytes: content.len() as u64 };
        self.set(Document { version, content });
    }

    /// Appends to the content as the primary of `term`.
    pub(super) fn append(&mut self, topic: Topic, term: Term, more: &[u8]) {
        let old = self.document.version;
        // An amendment of users changes earlier bytes of the plain form.
        let edition = old.edition + u64::from(old.term < term || topic == Topic::Users);
        self.extend(Version { term, edition, bytes: old.bytes + more.len() as u64 }, more);
    }

    pub(super) fn set(&mut self, document: Document) {
        let generation = self.generation + 1;
        *self = Shelf { applied: self.applied, saved: self.saved, document, generation, ..Shelf::default() };
        self.hasher.update(&self.document.content);
    }

    fn extend(&mut self, version: Version, more: &[u8]) {
        self.document.version = version;
        self.document.content.extend_from_slice(more);
        self.hasher.update(more);
        self.plain = None;
        self.transfer = None;
    }

    /// Starts, continues or abandons a copy. Returns the request for the source of `offer`, if one is due.
    pub(super) fn copy(&mut self, topic: Topic, offer: Option<Offer>, now_ms: u64) -> Option<Body> {
        self.transfer.take_if(|transfer| offer.is_none_or(|offer| !transfer.may_continue_from(offer)));
        let target = offer?;
        let own = self.document.version;
        let keeps_content = match target.digest {
            Some(_) => own.may_be_prefix_of(target.version) && !self.has_diverged,
            None => own.is_prefix_of(target.version),
        };
        let start = if keeps_content { own.bytes } else { 0 };
        let transfer = self.transfer.get_or_insert(Transfer { target, start, bytes: Vec::new(), ask_ms: 0 });
        if now_ms < transfer.ask_ms {
            return None;
        }
        transfer.ask_ms = now_ms + RETRY_MS;
        let Offer { version, digest } = transfer.target;
        Some(Body::Get { topic, version, offset: transfer.offset(), is_raw: digest.is_some() })
    }

    /// Returns the answer to a request for a part, unless this member no longer has that version.
    pub(super) fn part(&mut self, topic: Topic, version: Version, offset: u64, is_raw: bool) -> Option<Body> {
        let Document { version: own, content } = &self.document;
        let content = if is_raw && version.may_be_prefix_of(*own) {
            content
        } else if version.is_prefix_of(*own) {
            self.plain.get_or_insert_with(|| topic.plain_form(content)).as_ref().unwrap_or(content)
        } else {
            return None;
        };
        let rest = content.get(offset as usize..version.bytes as usize)?;
        Some(Body::Part { topic, version, offset, bytes: Hex(rest[..rest.len().min(PART_BYTES)].to_vec()), is_raw })
    }

    pub(super) fn on_part(&mut self, version: Version, offset: u64, bytes: &[u8], is_raw: bool) {
        let Some(transfer) = &mut self.transfer else { return };
        let awaited = (transfer.target.version, transfer.offset(), transfer.target.digest.is_some());
        if awaited != (version, offset, is_raw) || offset + bytes.len() as u64 > version.bytes {
            return;
        }
        transfer.bytes.extend_from_slice(bytes);
        transfer.ask_ms = 0;
        let Some(whole) = self.transfer.take_if(|transfer| transfer.offset() == version.bytes) else { return };
        let mut hasher = if whole.start == 0 { Xxh3Default::new() } else { self.hasher.clone() };
        hasher.update(&whole.bytes);
        if whole.target.digest.is_some_and(|digest| digest != hasher.digest() % MAX_NUMBER) {
            self.has_diverged = true;
        } else if whole.start == 0 {
            self.set(Document { version, content: whole.bytes });
        } else {
            self.extend(version, &whole.bytes);
        }
    }
}
