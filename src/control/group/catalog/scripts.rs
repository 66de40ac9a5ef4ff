//! The catalog's document of scripts, and its effect on the script cache.
//!
//! The document is a random number that names the last SCRIPT FLUSH, or 0, and then each body after its length. Both
//! numbers have 8 bytes, little-endian.

use std::collections::HashSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::random::random_u64;
use crate::group::catalog::{Catalog, Cursor, Document, Edit, Topic, Version};
use crate::script::{Registry, Sha};

#[derive(Default)]
pub(super) struct Scripts {
    /// The last SCRIPT FLUSH that has been applied.
    flush: [u8; 8],
    /// The scripts in the applied document.
    listed: HashSet<Sha>,
    applied: Cursor,
}

fn with_length(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u64).to_le_bytes(), body].concat()
}

impl Scripts {
    pub(super) fn flush() -> Edit {
        Edit::Replace(random_u64().to_le_bytes().to_vec())
    }

    /// Returns the edit that adds a script to `document`, which must have been applied.
    pub(super) fn load(&self, document: &Document, sha: &Sha, body: &[u8]) -> Edit {
        if self.listed.contains(sha) {
            return Edit::Append(Vec::new());
        }
        let head: &[u8] = if document.content.is_empty() { &[0; 8] } else { &[] };
        Edit::Append([head, &with_length(body)].concat())
    }

    /// Applies the document's new bytes. A shard compiles a script at its first use.
    pub(super) fn apply(&mut self, registry: &Registry, catalog: &mut Catalog) {
        let Some(applied) = catalog.outdated(Topic::Scripts) else { return };
        if applied == Version::default() {
            self.applied = Cursor::default();
        }
        let kept = catalog.advance(Topic::Scripts, &mut self.applied);
        catalog.on_applied(Topic::Scripts, catalog.document(Topic::Scripts).version);
        let document = catalog.document(Topic::Scripts);
        let Some(flush) = document.content.first_chunk::<8>() else { return };
        if std::mem::replace(&mut self.flush, *flush) != *flush {
            registry.flush_scripts();
        }
        if kept == 0 {
            self.listed = HashSet::new();
        }
        self.listed.extend(Scripts::bodies(&document.content, kept).map(|body| registry.keep(body)));
    }

    /// Returns other code in the form of this document. Its first number is a hash of the rest.
    pub(super) fn document_of(bodies: &[Bytes]) -> Vec<u8> {
        let listed = bodies.iter().map(|body| with_length(body)).collect::<Vec<_>>().concat();
        [&xxh3_64(&listed).to_le_bytes()[..], &listed].concat()
    }

    /// Iterates over the scripts in a document's content from offset `from` on.
    pub(super) fn bodies(content: &[u8], from: usize) -> impl Iterator<Item = &[u8]> {
        let mut rest = content.get(from.max(size_of::<u64>())..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (body, after) = after.split_at_checked(u64::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(body)
        })
    }
}
