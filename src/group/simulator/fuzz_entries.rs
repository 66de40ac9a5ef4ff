//! Fuzz entry points for the messages between members, `group.state` and `group.bounds`.

use std::sync::LazyLock;

use super::fuzz::samples;
use crate::fuzzing::input::{Folder, MAX_STEPS, fixtures, join, parts, tagged};
use crate::fuzzing::{Entry, Seeds};
use crate::group::saved::checksum;
use crate::group::{Bounds, Group, Message, Saved, Start};
use crate::persistence::bounds_file::BoundsFile;

/// A choice of the member's state, then messages. An empty line lets time pass.
pub(crate) const MESSAGES: Entry = Entry { name: "messages", run: run_messages, seeds: messages };
/// A part with the file, whose checksum is replaced, then parts with the texts in `group.bounds`.
pub(crate) const STATE_FILE: Entry = Entry { name: "state", run: run_state, seeds: states };
pub(crate) const BOUNDS_FILE: Entry =
    Entry { name: "bounds", run: |file| read_bounds(file).map(drop), seeds: || fixtures("group.bounds") };

static SAMPLES: LazyLock<Vec<(Group, Vec<Message>)>> = LazyLock::new(samples);

fn step(machine: &mut Group, pause_ms: u64) {
    machine.step(machine.data.clone(), machine.now_ms + pause_ms);
    machine.take_messages();
    if machine.take_save().is_some() {
        machine.on_saved(Ok(()));
    }
}

fn run_messages(input: &[u8]) -> Option<()> {
    let (&choice, text) = input.split_first()?;
    let mut machine = SAMPLES[usize::from(choice) % SAMPLES.len()].0.clone();
    for line in str::from_utf8(text).ok()?.lines().take(MAX_STEPS) {
        if !line.is_empty() {
            let message = Message::decode(line)?;
            assert_eq!(Message::decode(&message.encode()).as_ref(), Some(&message));
            machine.on_message(message, machine.now_ms);
        }
        step(&mut machine, if line.is_empty() { 300 } else { 5 });
    }
    machine.status();
    Some(())
}

fn messages() -> Seeds {
    let mut seeds = Vec::new();
    for ((machine, messages), choice) in SAMPLES.iter().zip(0..) {
        let hand_over = machine.record().map(|it| Message::HandOver { generation: it.generation, epoch: it.epoch });
        let lines: Vec<_> = messages.iter().chain(&hand_over).map(Message::encode).collect();
        seeds.extend(lines.chunks(2).map(|lines| tagged(choice, lines.concat() + "\n")));
    }
    seeds
}

fn run_state(input: &[u8]) -> Option<()> {
    let mut parts = parts(input).map(String::from_utf8_lossy);
    let text = parts.next()?;
    _ = Saved::decode(&text);
    let mut lines = text.lines();
    let (format, line) = (lines.next()?, lines.next()?.trim());
    let text = format!("{format}\n{line}\n{}\n", checksum(line));
    let saved = Saved::decode(&text).ok()?;
    assert_eq!(Saved::decode(&saved.encode()), Ok(saved));

    let bounds = Bounds::decode(std::array::from_fn(|_| parts.next().unwrap_or_default().into()));
    let (sample, messages) = &SAMPLES[30];
    let start = Start::judge(&sample.settings, Some(&text), Some(&bounds), true, || 1).ok()?;
    let mut machine = Group::new(sample.settings.clone(), start.saved, 1, sample.now_ms);
    for message in messages.iter().take(2) {
        step(&mut machine, 300);
        machine.on_message(message.clone(), machine.now_ms);
    }
    step(&mut machine, 1000);
    machine.status();
    Some(())
}

fn read_bounds(file: &[u8]) -> Option<[String; 3]> {
    BoundsFile::read(&Folder::new().write("bounds", file)).expect("a readable file")
}

fn states() -> Seeds {
    let bounds = join(read_bounds(&fixtures("member-0/group.bounds")[0]).expect("valid bounds"));
    let released = fixtures("group.state").into_iter().map(|state| join([&state, &bounds]));
    SAMPLES.iter().map(|(machine, _)| machine.saved.encode_numbered(1).into()).chain(released).collect()
}
