//! The primary's parsed copy of the document of users. It spares each change from reading the whole document.

use crate::base::clock;
use crate::group::catalog::{Catalog, Cursor, Receipt, Refusal, Roster, Topic, UserList};

#[derive(Default)]
pub(super) struct ParsedUsers {
    /// The users of the configuration, which count while there is no document.
    configured: Vec<u8>,
    list: UserList,
    /// The end of the document that `list` equals.
    parsed: Option<Cursor>,
}

impl ParsedUsers {
    pub(super) fn new(configured: Vec<u8>) -> ParsedUsers {
        ParsedUsers { configured, ..ParsedUsers::default() }
    }

    /// Returns the current users with the stamps of `cluster`, and their text.
    pub(super) fn read<'a>(&'a mut self, catalog: &'a Catalog, cluster: u64) -> (&'a UserList, &'a [u8]) {
        let document = catalog.document(Topic::Users);
        let content = if document.exists() { &document.content } else { &self.configured };
        let end = catalog.end(Topic::Users);
        if self.parsed.replace(end) != Some(end) || self.list.cluster() != cluster {
            self.list = UserList::parse(content, cluster);
        }
        (&self.list, content)
    }

    /// Amends the users that [`ParsedUsers::read`] has just returned.
    pub(super) fn write(
        &mut self,
        catalog: &mut Catalog,
        roster: &Roster<'_>,
        amendments: Vec<u8>,
    ) -> Result<Receipt, Refusal> {
        let edit = self.list.edit(amendments, catalog.document(Topic::Users).content.len());
        let written = catalog.write(roster, Topic::Users, edit, clock::lease_ms());
        self.parsed = written.is_ok().then(|| catalog.end(Topic::Users));
        written
    }
}
