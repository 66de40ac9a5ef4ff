//! Three catalogs that learn of epochs late, over links that delay and lose notes.

use super::shelf::{PART_BYTES, RETRY_MS};
use super::*;
use crate::group::Message;
use crate::types::rng::Rng;

const ADDRESSES: [&str; 3] = ["0", "1", "2"];

struct World {
    members: [Catalog; 3],
    /// The epoch that each member knows. Member `epoch % 3` leads it.
    epochs: [u64; 3],
    /// The member that is cut off.
    absent: Option<usize>,
    /// Whether each member applies and saves its documents.
    works: [bool; 3],
    in_flight: Vec<(usize, String)>,
    /// The member that knows no digests, like releases up to 0.5.0.
    earlier: Option<usize>,
    delivered_bytes: usize,
    link: u64,
    now_ms: u64,
}

impl World {
    fn new() -> World {
        let members = [(); 3].map(|()| Catalog::new(true, Default::default(), &Roster::default()));
        let in_flight = Vec::new();
        let mut world = World {
            members,
            epochs: [3; 3],
            absent: None,
            works: [true; 3],
            in_flight,
            earlier: None,
            delivered_bytes: 0,
            link: 0,
            now_ms: 0,
        };
        world.settle();
        world
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        from == to || self.absent.is_none_or(|absent| absent != from && absent != to)
    }

    fn roster(&self, own: usize) -> Roster<'static> {
        let seat = |other: usize| {
            let run = self.reaches(own, other).then_some(other as u64 + 1);
            Seat { address: ADDRESSES[other], votes: true, run, link: Some(self.link) }
        };
        Roster {
            address: ADDRESSES[own],
            run: own as u64 + 1,
            group: Some(1),
            term: Term { recoveries: 0, tag: 1, epoch: self.epochs[own] },
            leads: self.epochs[own] % 3 == own as u64,
            primary: None,
            recorded_users: self.members[own].document(Topic::Users).version,
            seats: (0..3).map(seat).collect(),
        }
    }

    fn step(&mut self, own: usize) {
        let (roster, member) = (self.roster(own), &mut self.members[own]);
        for topic in Topic::ALL.into_iter().filter(|_| self.works[own]) {
            let version = member.document(topic).version;
            member.on_applied(topic, version);
            member.on_saved(topic, version);
        }
        for (to, note) in member.step(&roster, self.now_ms) {
            let to = to.parse().expect("an index");
            if self.reaches(own, to) {
                self.in_flight.push((to, note.encode()));
            }
        }
    }

    fn deliver(&mut self, index: usize) {
        let (to, line) = self.in_flight.remove(index);
        assert!(matches!(Message::decode(&line), Some(Message::HandOver { .. })), "{line}");
        self.delivered_bytes += line.len();
        let mut note = Note::decode(&line).expect("a note");
        if let Body::Have { state, .. } = &mut note.body
            && self.earlier.is_some_and(|earlier| earlier == to || ADDRESSES[earlier] == note.from)
        {
            state.digests.clear();
        }
        self.members[to].on_note(note);
        self.step(to);
    }

    fn settle(&mut self) {
        (0..3).for_each(|member| self.step(member));
        while !self.in_flight.is_empty() {
            self.deliver(0);
        }
    }

    fn write(&mut self, own: usize, edit: Edit) -> Result<Receipt, Refusal> {
        let roster = self.roster(own);
        self.members[own].write(&roster, Topic::Users, edit, self.now_ms)
    }

    fn verdict(&mut self, own: usize, receipt: Receipt) -> Option<bool> {
        let roster = self.roster(own);
        self.members[own].verdict(&roster, receipt, self.now_ms)
    }
}

#[test]
fn no_confirmed_write_is_lost_and_all_members_converge() {
    let mut total = 0;
    let histories = std::env::var("BASALT_GROUP_HISTORIES").ok().and_then(|text| text.parse().ok()).unwrap_or(200);
    for seed in 1..=histories {
        let (mut world, mut rng) = (World::new(), Rng::new(seed));
        let mut below = |limit: usize| rng.next_u64() as usize % limit;
        let (mut latest, mut open, mut confirmed) = (3, Vec::new(), Vec::new());
        for turn in 0..600_u16 {
            let member = below(3);
            world.now_ms += 10;
            match below(50) {
                0 => latest += 1,
                1 => (world.absent, world.link) = ((below(2) == 0).then_some(member), world.link + 1),
                2..=5 => world.epochs[member] = latest,
                6..=10 => {
                    let added = turn.to_le_bytes().to_vec();
                    let edit = match below(4) {
                        0 => Edit::Replace(
                            [added, world.members[member].document(Topic::Users).content.clone()].concat(),
                        ),
                        _ => Edit::Append(added),
                    };
                    let written = world.write(member, edit);
                    open.extend(written.map(|receipt| (member, receipt, turn)));
                }
                _ if world.in_flight.is_empty() => {}
                _ => world.deliver(below(world.in_flight.len())),
            }
            world.step(member);
            open.retain(|&(member, receipt, turn)| {
                let verdict = world.verdict(member, receipt);
                confirmed.extend((verdict == Some(true)).then_some(turn));
                verdict.is_none()
            });
        }
        (world.epochs, world.absent) = ([latest; 3], None);
        for _ in 0..2 {
            world.now_ms += RETRY_MS;
            world.settle();
        }
        let document = world.members[0].document(Topic::Users);
        assert!(world.members.iter().all(|member| member.document(Topic::Users) == document), "seed {seed}");
        let is_kept = |turn: &u16| document.content.chunks(2).any(|pair| pair == turn.to_le_bytes());
        assert!(confirmed.iter().all(is_kept), "seed {seed}");
        total += confirmed.len();
    }
    assert!(total as u64 > histories, "only {total} writes were confirmed");
}

#[test]
fn a_stuck_member_delays_one_change_and_a_stuck_majority_fails_it() {
    let mut world = World::new();
    let write = |world: &mut World| {
        let receipt = world.write(0, Edit::Replace(vec![7; 2 * PART_BYTES + 1])).expect("the primary");
        world.settle();
        receipt
    };
    world.works[2] = false;
    let first = write(&mut world);
    assert_eq!(world.verdict(0, first), None);
    world.now_ms += STRAGGLER_WAIT_MS;
    assert_eq!(world.verdict(0, first), Some(true));
    let second = write(&mut world);
    assert_eq!(world.verdict(0, second), Some(true));
    world.works[1] = false;
    let third = write(&mut world);
    assert_eq!(world.verdict(0, third), None);
    world.now_ms += MAJORITY_WAIT_MS;
    assert_eq!(world.verdict(0, third), Some(false));
}

#[test]
fn a_write_needs_the_primary_a_majority_and_room() {
    let mut world = World::new();
    assert_eq!(world.write(1, Edit::Append(vec![0])), Err(Refusal::NotPrimary));
    assert_eq!(world.write(0, Edit::Replace(vec![0; MAX_DOCUMENT_BYTES + 1])), Err(Refusal::TooLarge));
    assert!(world.write(0, Edit::Replace(vec![0; MAX_DOCUMENT_BYTES])).is_ok());
    assert_eq!(world.write(0, Edit::Append(vec![0])), Err(Refusal::TooLarge));
    world.absent = Some(0);
    assert_eq!(world.write(0, Edit::Replace(Vec::new())), Err(Refusal::NoMajority));
}

#[test]
fn every_cut_and_flip_of_a_file_is_noticed() {
    let mut shelf = Shelf::default();
    let mut file = Vec::new();
    let mut states = Vec::new();
    for (more, epoch) in [&b"user a\nuser b\n"[..], b"", b"-a\n"].into_iter().zip(2..) {
        shelf.append(Topic::Users, Term { recoveries: 1, tag: 1, epoch }, more);
        let document = shelf.document();
        file.extend(if file.is_empty() { document.encode() } else { encode_record(document.version, more) });
        states.push((document.clone(), file.len()));
    }
    assert_eq!(Document::decode(&file).as_ref(), states.last());
    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1;
        let before = states.iter().rfind(|(_, end)| *end <= at);
        assert_eq!((Document::decode(&flipped).as_ref(), Document::decode(&file[..at]).as_ref()), (before, before));
    }
}

#[test]
fn only_appended_bytes_travel_even_after_an_absence_and_a_failover() {
    let mut world = World::new();
    world.write(0, Edit::Replace(vec![7; 100_000])).expect("the primary");
    world.settle();
    for (epoch, absent) in [(3, None), (3, Some(2)), (4, Some(2)), (5, None)] {
        world.delivered_bytes = 0;
        world.epochs = [epoch; 3];
        world.absent = absent;
        world.settle();
        world.write(epoch as usize % 3, Edit::Append(vec![1])).expect("the primary");
        world.settle();
        assert!(world.delivered_bytes < 10_000, "{}", world.delivered_bytes);
    }
    assert!(world.members.iter().all(|member| member.document(Topic::Users).content.ends_with(&[7, 1, 1, 1, 1])));
}

#[test]
fn a_deposed_primary_drops_its_unconfirmed_change_whatever_its_length() {
    for length in 1..=3 {
        let mut world = World::new();
        world.write(0, Edit::Append(vec![1; length])).expect("the primary");
        world.absent = Some(0);
        world.epochs = [4; 3];
        world.settle();
        world.write(1, Edit::Append(vec![2, 2])).expect("the successor");
        world.absent = None;
        world.settle();
        assert!(world.members.iter().all(|member| member.document(Topic::Users).content == [2, 2]));
    }
}

#[test]
fn a_member_of_an_earlier_release_gets_no_amendments() {
    let mut world = World::new();
    world.earlier = Some(2);
    for more in ["user a on\nuser b on\n", "user a off\n", "-b\n"] {
        world.write(0, Edit::Append(more.into())).expect("the primary");
        world.settle();
    }
    let [first, second, earlier] = world.members.each_ref().map(|member| member.document(Topic::Users));
    assert_eq!(first, second);
    assert_eq!((earlier.version, earlier.content.trim_ascii()), (first.version, &b"user a off"[..]));
}

#[test]
fn an_announcement_of_another_run_does_not_hide_a_member() {
    let mut world = World::new();
    let body = Body::Have { serial: 1, state: Announcement { run: 99, ..Announcement::default() } };
    world.absent = Some(2);
    world.settle();
    world.members[0].on_note(Note { from: ADDRESSES[1].to_owned(), body });
    world.settle();
    assert!(world.write(0, Edit::Replace(Vec::new())).is_ok());
}

#[test]
fn a_confirmed_write_returns_with_the_last_member_that_has_it() {
    let mut world = World::new();
    for (content, absent) in [(1, None), (2, Some(2))] {
        world.absent = absent;
        world.write(0, Edit::Replace(vec![content])).expect("the primary");
        world.settle();
    }
    world.members[1].shelves = Default::default();
    world.epochs = [5; 3];
    for absent in [Some(0), None] {
        (world.absent, world.now_ms) = (absent, world.now_ms + RETRY_MS);
        world.settle();
    }
    assert!(world.members.iter().all(|member| member.document(Topic::Users).content == [2]));
}

#[test]
fn changes_keep_waiting_for_an_earlier_release_that_is_behind() {
    let mut world = World::new();
    world.earlier = Some(2);
    world.link += 1;
    world.settle();
    for _ in 0..2 {
        let receipt = world.write(0, Edit::Append(b"more".to_vec())).expect("a primary");
        for _ in 0..3 {
            (0..2).for_each(|member| world.step(member));
            while let Some(index) = world.in_flight.iter().position(|(to, _)| *to != 2) {
                world.deliver(index);
            }
        }
        assert_eq!(world.verdict(0, receipt), None);
        world.now_ms += STRAGGLER_WAIT_MS + 1;
        assert_eq!(world.verdict(0, receipt), Some(true));
    }
}
