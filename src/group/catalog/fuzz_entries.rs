//! Fuzz entry points for the catalog's notes and files.

use super::document::{Term, checksum};
use super::roster::Seat;
use super::{Catalog, Document, Edit, Note, Roster, Topic, UserList};
use crate::fuzzing::input::{MAX_STEPS, fixtures, join, parts, tagged};
use crate::fuzzing::{Entry, Seeds};

/// A choice of the primary or its replica, then the notes that it receives.
pub(crate) const NOTES: Entry = Entry { name: "notes", run: run_notes, seeds: notes };
/// The records of a document's file as parts, without their checksums.
pub(crate) const FILE: Entry = Entry { name: "document", run: run_file, seeds: files };

const ADDRESSES: [&str; 2] = ["a", "b"];

struct Member {
    catalog: Catalog,
    roster: Roster<'static>,
}

impl Member {
    fn new(index: u8) -> Member {
        let roster = Roster {
            address: ADDRESSES[usize::from(index)],
            run: 1,
            group: Some(1),
            term: Term { recoveries: 0, tag: 1, epoch: 1 },
            leads: index == 0,
            seats: ADDRESSES.map(|address| Seat { address, votes: true, run: Some(1), link: Some(1) }).into(),
            ..Roster::default()
        };
        Member { catalog: Catalog::new(true, Default::default(), &roster), roster }
    }

    /// Handles notes, and returns those that the member sends. The primary writes a document as soon as it may.
    fn receive(&mut self, lines: &str) -> Option<String> {
        let Member { catalog, roster } = self;
        let mut sent = catalog.step(roster, 0);
        for line in lines.lines().take(MAX_STEPS) {
            let note = Note::decode(line)?;
            assert_eq!(Note::decode(&note.encode()).as_ref(), Some(&note));
            catalog.on_note(note);
            if catalog.document(Topic::Users).version.bytes == 0 {
                _ = catalog.write(roster, Topic::Users, Edit::Replace(b"user u on\n".into()), 0);
            }
            for topic in Topic::ALL {
                let version = catalog.document(topic).version;
                catalog.on_applied(topic, version);
                catalog.on_saved(topic, version);
            }
            sent.extend(catalog.step(roster, 0));
        }
        Some(sent.iter().map(|(_, note)| note.encode()).collect())
    }
}

fn run_notes(input: &[u8]) -> Option<()> {
    let (choice, text) = input.split_first()?;
    Member::new(choice % 2).receive(str::from_utf8(text).ok()?).map(drop)
}

fn notes() -> Seeds {
    let mut members = [0, 1].map(|index| (Member::new(index), tagged(index, "")));
    let mut lines = String::new();
    let mut seeds = Vec::new();
    for turn in 0..12 {
        let (member, received) = &mut members[turn % 2];
        received.extend(lines.bytes());
        seeds.push(received.clone());
        lines = member.receive(&lines).expect("valid notes");
    }
    assert!(members[1].0.catalog.document(Topic::Users).version.bytes > 0, "no document was copied");
    seeds
}

fn run_file(input: &[u8]) -> Option<()> {
    /// The ID in the stamps of the sample files.
    const CLUSTER: u64 = 1_601_509_599_943_180_000;
    // Another group sends its users without the file around them.
    let users = UserList::parse(input, CLUSTER);
    let mut merged = UserList::parse(b"user default on\n", CLUSTER);
    merged.amend(&merged.merge(&users, false));
    Topic::Users.plain_form(input);
    assert_eq!(UserList::parse(&merged.encode(), CLUSTER).encode(), merged.encode());

    Document::decode(input);
    let seal = |record| [record, checksum(record).as_bytes()].concat();
    let (document, _) = Document::decode(&parts(input).flat_map(seal).collect::<Vec<_>>())?;
    assert_eq!(Document::decode(&document.encode()).map(|(it, _)| it).as_ref(), Some(&document));
    document.logins().for_each(drop);
    Some(())
}

fn files() -> Seeds {
    let without_checksums = |file: Vec<u8>| {
        let lines: Vec<_> = file.split(|byte| *byte == b'\n').collect();
        let is_checksum = |line: &&[u8]| line.len() == 16 && line.iter().all(u8::is_ascii_hexdigit);
        join(lines.split(is_checksum).map(|record| record.join(&b'\n')))
    };
    let files = ["group.users", "group.scripts", "group.logins"].into_iter().flat_map(fixtures);
    files.map(without_checksums).collect()
}
